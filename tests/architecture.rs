//! Keeps the code in order: imports follow the layers, also inside the larger folders, folders and files stay small, and the
//! documentation names only paths that exist. `docs/internals/architecture.md` describes the layers.

#[allow(dead_code, reason = "no page here has a table")]
#[path = "support/generated.rs"]
mod generated;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The folders of `src/` from the top to the ground. Those in one row do not import each other.
const LAYERS: &[&[&str]] = &[
    &["cli"],
    &["tools"],
    &["node"],
    &["proxy"],
    &["cluster"],
    &["net", "storage"],
    &["consensus"],
    &["keyspace"],
    &["protocol"],
    &["topology"],
    &["lua", "random"],
    &["planted", "memory_hook", "reclaim", "test_size", "generated", "metrics_page"],
];
/// The same inside some of those folders. `*` stands for all other modules of the folder, which may import each other.
const INNER_LAYERS: &[(&str, &[&[&str]])] = &[
    ("cli", &[&["*"], &["dashboard"], &["diagnosis"], &["status"]]),
    ("tools", &[&["import"], &["backup"], &["workspace"]]),
    ("node", NODE_LAYERS),
    ("proxy", PROXY_LAYERS),
    ("cluster", &[&["*"], &["client"], &["scheduler"]]),
];
/// The files that may import a layer above their own, and that layer. This list may only shrink.
const UPWARD_IMPORTS: &[(&str, &str)] =
    &[("proxy/clients/client.rs", "routing"), ("proxy/clients/request/mod.rs", "routing")];
const PROXY_LAYERS: &[&[&str]] = &[
    &["tarantool"],
    &["server"],
    &["frontend"],
    &["features"],
    &["commands"],
    &["forward", "redis"],
    &["leaders"],
    &["routing"],
    &["clients"],
    &["process"],
];
/// A node's shell is on top.
const NODE_LAYERS: &[&[&str]] = &[
    &["shell/server"],
    &["shell/control"],
    &["shell/telemetry"],
    &["shell/own_port"],
    &["shell/runtime"],
    &["shell/data_dir"],
    &["supervisor"],
    &["workers"],
    &["engine"],
    &["reports"],
    &["replica"],
    &["options", "actions"],
    &["forks", "tier"],
    &["txn", "reads", "migration", "members", "spool", "audit"],
    &["machine", "parking"],
    &["answers"],
    &["pubsub"],
    &["limits"],
    &["memory"],
];
/// The modules of `keyspace`, from the top. `state` holds the state of every module, so it may import all of them.
const KEYSPACE_LAYERS: &[&[&str]] = &[
    &["aof", "cut"],
    &["rdb"],
    &["snapshot"],
    &["apply"],
    &["txn"],
    &["scripts"],
    &["tier"],
    &["fork"],
    &["search", "migration", "eviction"],
    &["blocking"],
    &["poison", "cost"],
    &["context", "outcome"],
    &["entry", "reply_cache"],
    &["state"],
    &["commands"],
    &["call"],
    &["store"],
    &["value"],
    &["collections"],
    &["error"],
];
/// The files that may import a module above their own, and that module. This list may only shrink.
///
/// `DUMP` and `RESTORE` call the codec that exports use too. `call` borrows the whole state, so that commands need not know its parts.
const KEYSPACE_EXCEPTIONS: &[(&str, &str)] = &[
    ("keyspace/commands/keys/dump", "rdb"),
    ("keyspace/call", "state"),
    ("keyspace/call/events", "state"),
    ("keyspace/call/keys", "state"),
    ("keyspace/call/scope", "scripts"),
    ("keyspace/call/undo", "migration"),
    // `FUNCTION DUMP` and `FUNCTION RESTORE` call that codec too.
    ("keyspace/scripts/registry", "rdb"),
    // A waiter's command runs again through the table of handlers.
    ("keyspace/blocking/commands", "apply"),
    // Scripts and cross-shard transactions share the limits of a request, and the rule of `WATCH`.
    ("keyspace/scripts/budget", "apply"),
    ("keyspace/txn/member", "apply"),
    ("keyspace/txn/scratch", "apply"),
    // A contained panic resets the interpreters, and a skipped entry caches its replies as `apply` does.
    ("keyspace/poison/containment", "scripts"),
    ("keyspace/poison/skip", "apply"),
    // A checkpoint's root is a snapshot without keys.
    ("keyspace/tier/checkpoint", "snapshot"),
];
/// The number of files outside `keyspace/store/` that add methods to `Store`. It may only fall.
const STORE_EXTENSIONS_MAX: usize = 32;
/// The only files outside the core that know of the gates of old releases: log time, the raise of an old catalog, and restores.
const HISTORY_READERS: [&str; 4] = [
    "src/cli/commands/backup/restore.rs",
    "src/node/replica/leader_time/mod.rs",
    "src/node/shell/control/preflight/mod.rs",
    "src/node/shell/control/upgrade.rs",
];
/// A folder with more entries needs subfolders.
const FOLDER_ENTRIES_MAX: usize = 30;
const FORBIDDEN_NAMES: [&str; 11] =
    ["common", "util", "utils", "helper", "helpers", "manager", "managers", "service", "services", "misc", "types"];
/// Of code; the tests at its end do not count.
const FILE_LINES_MAX: usize = 700;
/// The types with the most methods, by top-level folder. These limits may only fall, and no other type may outgrow the last.
const LARGEST_TYPES: &[(&str, usize)] = &[
    ("node::Replica", 191),
    ("keyspace::Keyspace", 187),
    ("proxy::Frontend", 164),
    ("proxy::Router", 154),
    ("keyspace::Store", 150),
];
/// The longest functions, by file, and their lines. These limits may only fall, and no other function may outgrow the last.
const LONGEST_FUNCTIONS: &[(&str, usize)] = &[
    ("src/core/lua/machine/straight.rs: run_straight", 138),
    ("src/node/shell/control/mod.rs: dispatch", 135),
    ("src/core/keyspace/entry/mod.rs: decode", 115),
    ("src/proxy/frontend/intake.rs: parse_requests", 103),
    ("src/core/keyspace/txn/prepare.rs: prepare_one", 103),
    ("src/node/txn/coordinator.rs: hear", 95),
];
/// The codes of errors that say something about the cluster, so that a hand-written page must explain each of them.
const EXPLAINED_CODES: [&str; 9] =
    ["BUSY", "CROSSSLOT", "DENIED", "FULL", "MISCONF", "MOVED", "OOM", "TIMEOUT", "UNAVAILABLE"];
/// The other codes with which an error for clients begins.
#[rustfmt::skip]
const OTHER_CODES: [&str; 16] = [
    "BUSYGROUP", "BUSYKEY", "ERR", "EXECABORT", "INVALIDOBJ", "NOAUTH", "NOGROUP", "NOMASTERLINK", "NOPERM", "NOPROTO",
    "NOSCRIPT", "NOTBUSY", "READONLY", "UNBLOCKED", "WRONGPASS", "WRONGTYPE",
];
/// So many characters of an explained error must be on its page.
const ERROR_START_CHARS: usize = 24;
const ERROR_TEXTS_INTRO: &str = "\
# Error texts

These are the error texts in Pontoon's source, in alphabetical order. `...` stands for a variable part. [Errors](errors.md) explains those
that need advice, including those without a code, such as most errors of search.
";
/// Errors that no client gets: a test finds the mistake that would cause them.
const IMPOSSIBLE_ERRORS: [&str; 3] = [
    "ERR this command needs a shard",
    "ERR this command is not one of a shard",
    "ERR this subcommand is not about keys",
];
const LEFT_OVERS: [&str; 5] = ["TODO", "FIXME", "todo!(", "unimplemented!(", "dbg!("];

fn layer(folder: &str) -> Option<usize> {
    LAYERS.iter().position(|row| row.contains(&folder))
}

/// All Rust files under a folder of the repository, with their text.
fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut waiting, mut found) = (vec![root.join(folder)], Vec::new());
    while let Some(directory) = waiting.pop() {
        let Ok(entries) = fs::read_dir(&directory) else { continue };
        for path in entries.map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                waiting.push(path);
            } else if path.extension().is_some_and(|ext| ext == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path.strip_prefix(root).unwrap().to_owned(), text));
            }
        }
    }
    found
}

/// The folder of `src/` or `src/core/` that a file belongs to; none for `main.rs` and `lib.rs`.
fn folder_of(path: &Path) -> Option<&str> {
    let mut parts = path.iter().skip(1).skip_while(|part| *part == "core");
    let folder = parts.next()?.to_str()?;
    (parts.next().is_some() || layer(folder).is_some()).then_some(folder)
}

/// The top-level folders that a text names through `crate::`, with the lines.
fn imports(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (start, _) in text.match_indices("crate::") {
        let is_path = !text[..start].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == '$');
        let line = text[..start].matches('\n').count() + 1;
        let in_comment = text.lines().nth(line - 1).is_some_and(|text| text.trim_start().starts_with("//"));
        if is_path && !in_comment {
            let rest = &text[start + "crate::".len()..];
            found.extend(first_names(rest).into_iter().map(|name| (line, name)));
        }
    }
    found
}

/// `a::b` gives `a`; `{a::{b, c}, d}` gives `a` and `d`.
fn first_names(path: &str) -> Vec<String> {
    let word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let Some(group) = path.strip_prefix('{') else { return vec![word(path)] };
    let (mut depth, mut names, mut at_start) = (0, Vec::new(), true);
    for (i, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => at_start = true,
            c if at_start && c.is_alphabetic() => {
                names.push(word(&group[i..]));
                at_start = false;
            }
            _ => {}
        }
    }
    names
}

/// The code of a file without the tests at its end.
fn without_tests(text: &str) -> &str {
    let starts_tests = |at: &usize| text[*at..].lines().nth(2).is_some_and(|line| line.ends_with('{'));
    let end = text.match_indices("\n#[cfg(test)]\nmod ").map(|(at, _)| at).find(starts_tests);
    &text[..end.unwrap_or(text.len())]
}

/// Whether a file has nothing but tests.
fn is_test(path: &Path) -> bool {
    path.iter().any(|part| ["tests", "tests.rs", "golden"].contains(&part.to_str().unwrap_or_default()))
}

/// The paths of source files that a text names, and of folders where they stand in backticks.
fn named_paths(text: &str) -> Vec<&str> {
    let is_of_path = |c: char| c.is_alphanumeric() || "_-./".contains(c);
    let words = text.split(|c: char| !is_of_path(c)).map(|word| word.trim_end_matches('.'));
    let files = words.filter(|word| word.ends_with(".rs") && word.len() > 3);
    let folders = text.split('`').skip(1).step_by(2);
    let folders =
        folders.filter(|span| span.ends_with('/') && !span.starts_with(['/', '.']) && span.chars().all(is_of_path));
    files.chain(folders).collect()
}

/// The pages of the documentation, with their text.
fn pages() -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = vec![root.join("README.md")];
    for folder in ["docs", "docs/alerts", "docs/guides", "docs/internals", "docs/operations", "docs/reference"] {
        let entries = fs::read_dir(root.join(folder)).unwrap().map(|entry| entry.unwrap().path());
        paths.extend(entries.filter(|path| path.extension().is_some_and(|ext| ext == "md")));
    }
    let read = |path: PathBuf| (path.strip_prefix(root).unwrap().to_owned(), fs::read_to_string(&path).unwrap());
    paths.into_iter().map(read).collect()
}

fn hand_written_pages() -> Vec<(PathBuf, String)> {
    pages().into_iter().filter(|(_, text)| !text.starts_with("Generated")).collect()
}

/// The first line of the string literal whose content starts `code`, with `...` for each placeholder.
fn literal_text(code: &str) -> String {
    let mut text = String::new();
    let mut chars = code.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '"' => break,
            '\\' => match chars.next() {
                Some('\n') => while chars.next_if(|c| c.is_whitespace()).is_some() {},
                Some('r' | 'n') | None => break,
                Some(escaped) => text.push(escaped),
            },
            '{' | '}' if chars.next_if_eq(&c).is_some() => text.push(c),
            '{' => {
                while chars.next().is_some_and(|c| c != '}') {}
                text.push_str("...");
            }
            _ => text.push(c),
        }
    }
    // The code appends the rest to such a text.
    if text.ends_with(' ') || text.ends_with(" '") {
        text.push_str("...");
    }
    text.replace("......", "...")
}

/// The errors for clients in `src/` that begin with one of these codes.
fn error_texts(codes: &[&str]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (_, text) in sources("src").into_iter().filter(|(path, _)| !is_test(path)) {
        let text = without_tests(&text);
        for code in codes {
            let start = format!("\"{code} ");
            let is_pattern = |at: usize| text[..at].ends_with("starts_with(") || text[..at].ends_with("_matches(");
            let quotes = text.match_indices(&start).map(|(at, _)| at).filter(|at| !is_pattern(*at));
            let errors = quotes.map(|at| literal_text(&text[at + 1..]));
            found.extend(errors.filter(|error| error[code.len()..].contains(char::is_alphabetic)));
        }
    }
    found.retain(|error| !IMPOSSIBLE_ERRORS.iter().any(|known| error.starts_with(known)));
    found
}

fn complain(what: &[String]) {
    assert!(what.is_empty(), "\n{}\n", what.join("\n"));
}

#[test]
fn imports_go_down_only() {
    let mut wrong = Vec::new();
    for (path, text) in sources("src") {
        let Some(folder) = folder_of(&path) else { continue };
        let Some(own) = layer(folder) else {
            wrong.push(format!("{}: the folder `{folder}` has no layer in tests/architecture.rs", path.display()));
            continue;
        };
        for (line, name) in imports(&text) {
            if name != folder && layer(&name).is_none_or(|other| other <= own) {
                wrong.push(format!("{}:{line}: `{folder}` may not import `{name}`", path.display()));
            }
        }
    }
    complain(&wrong);
}

/// The entry of `layers` that a path like `shell/server/run` belongs to, with its row.
fn inner_layer(layers: &[&[&'static str]], path: &str) -> Option<(&'static str, usize)> {
    let entries = || layers.iter().enumerate().flat_map(|(row, names)| names.iter().map(move |name| (*name, row)));
    let named = entries().find(|(name, _)| Path::new(path).starts_with(name));
    named.or_else(|| entries().find(|(name, _)| *name == "*"))
}

/// The paths that the code of a module names through `crate::` or `super::`, with the lines. Slashes separate their parts.
fn resolved_paths(module: &str, text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let starts = text.match_indices("crate::").chain(text.match_indices("super::"));
    for (start, _) in starts.filter(|(at, _)| !text[..*at].ends_with([':', '$'])) {
        let line = text[..start].matches('\n').count() + 1;
        if text.lines().nth(line - 1).is_some_and(|text| text.trim_start().starts_with("//")) {
            continue;
        }
        let (mut parts, mut rest) = (Vec::from_iter(module.split('/')), &text[start..]);
        while let Some((part, after)) =
            rest.split_once("::").filter(|(part, _)| part.chars().all(|c| c.is_alphanumeric() || c == '_'))
        {
            match part {
                "crate" => parts.clear(),
                "super" => drop(parts.pop()),
                _ => parts.push(part),
            }
            rest = after;
        }
        found.extend(first_names(rest).into_iter().map(|name| (line, format!("{}/{name}", parts.join("/")))));
    }
    found
}

#[test]
fn imports_inside_folders_go_down_only() {
    let mut wrong = Vec::new();
    let mut exceptions = BTreeSet::from_iter(UPWARD_IMPORTS);
    for (folder, layers) in INNER_LAYERS {
        let prefix = format!("{folder}/");
        for (path, text) in sources(&format!("src/{folder}")).into_iter().filter(|(path, _)| !is_test(path)) {
            let file = path.to_str().unwrap().trim_start_matches("src/");
            let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
            let Some(inner) = module.strip_prefix(&prefix).filter(|inner| *inner != "shell") else { continue };
            let Some((own, own_row)) = inner_layer(layers, inner) else {
                wrong.push(format!("{}: `{inner}` has no layer in tests/architecture.rs", path.display()));
                continue;
            };
            for (line, imported) in resolved_paths(module, without_tests(&text)) {
                // The constants of the folder's own `mod.rs` are for all layers.
                let imported = imported.strip_prefix(&prefix).filter(|name| name.contains(char::is_lowercase));
                let Some(imported) = imported.filter(|name| *name != "shell") else { continue };
                let (other, row) = inner_layer(layers, imported).unwrap_or((imported, 0));
                if let Some(exception) = UPWARD_IMPORTS.iter().find(|it| **it == (file, other)) {
                    exceptions.remove(exception);
                } else if other != own && row <= own_row {
                    wrong.push(format!("{}:{line}: `{own}` may not import `{other}`", path.display()));
                }
            }
        }
    }
    wrong.extend(exceptions.iter().map(|unused| format!("remove {unused:?} from `UPWARD_IMPORTS`")));
    complain(&wrong);
}

/// The module of `keyspace` that a path leads to. `root` is the text of `keyspace/mod.rs`, which re-exports many names.
fn keyspace_module<'a>(path: &'a str, root: &'a str) -> Option<&'a str> {
    let name = path.strip_prefix("keyspace/")?.split('/').next()?;
    let statements = root.split(';').filter_map(|statement| statement.rsplit_once("use ")?.1.split_once("::"));
    let mut exporters = statements.filter(|(_, rest)| {
        !root.contains(&format!("mod {name};"))
            && rest.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == name)
    });
    Some(exporters.next().map_or(name, |(module, _)| module))
}

#[test]
fn imports_inside_the_keyspace_go_down_only() {
    let layer = |module: &str| KEYSPACE_LAYERS.iter().position(|row| row.contains(&module));
    let root = include_str!("../src/core/keyspace/mod.rs");
    assert_eq!(keyspace_module("keyspace/Store", root), Some("store"));
    assert_eq!(keyspace_module("keyspace/Keyspace", root), Some("state"));
    assert_eq!(keyspace_module("keyspace/contained", root), Some("poison"));
    let mut wrong = Vec::new();
    let mut exceptions = BTreeSet::from_iter(KEYSPACE_EXCEPTIONS);
    for (path, text) in sources("src/core/keyspace").into_iter().filter(|(path, _)| !is_test(path)) {
        let module =
            path.to_str().unwrap().trim_start_matches("src/core/").trim_end_matches(".rs").trim_end_matches("/mod");
        let Some(own) = keyspace_module(module, root) else { continue };
        if own == "state" || module.ends_with("_tests") {
            continue;
        }
        let Some(own_layer) = layer(own) else {
            wrong.push(format!("{}: `{own}` has no layer in tests/architecture.rs", path.display()));
            continue;
        };
        for (line, imported) in resolved_paths(module, without_tests(&text)) {
            let Some(other) = keyspace_module(&imported, root) else { continue };
            if other == own || layer(other).is_some_and(|other| other > own_layer) {
                continue;
            }
            if let Some(exception) = KEYSPACE_EXCEPTIONS.iter().find(|it| **it == (module, other)) {
                exceptions.remove(exception);
            } else {
                wrong.push(format!("{}:{line}: `{own}` may not import `{other}`", path.display()));
            }
        }
    }
    wrong.extend(exceptions.iter().map(|unused| format!("remove {unused:?} from `KEYSPACE_EXCEPTIONS`")));
    complain(&wrong);
}

#[test]
fn ever_fewer_files_add_methods_to_the_store() {
    let mut files = sources("src/core/keyspace");
    files.retain(|(path, _)| !is_test(path) && !path.starts_with("src/core/keyspace/store"));
    let count = files.iter().filter(|(_, text)| without_tests(text).contains("\nimpl Store {")).count();
    assert!(count <= STORE_EXTENSIONS_MAX, "write a function that takes a `&Store`, or put the method into `store/`");
    assert_eq!(count, STORE_EXTENSIONS_MAX, "lower `STORE_EXTENSIONS_MAX`");
}

#[test]
fn only_replay_knows_the_gates_of_old_releases() {
    let mut files = sources("src");
    files.retain(|(path, text)| {
        !is_test(path) && !path.starts_with("src/core") && without_tests(text).contains("topology::history")
    });
    let readers = BTreeSet::from_iter(files.iter().map(|(path, _)| path.to_str().unwrap()));
    assert_eq!(readers, BTreeSet::from(HISTORY_READERS), "a cluster serves only at `Level::OLDEST` or above");
}

/// The name of the function that a line begins, if it does.
fn function_name(line: &str) -> Option<&str> {
    let (before, rest) = line.split_once("fn ")?;
    let is_qualifier =
        |word: &str| word.starts_with("pub") || word.ends_with(')') || ["const", "async", "unsafe"].contains(&word);
    let name = rest.split(['(', '<']).next()?;
    (before.split_whitespace().all(is_qualifier) && !before.contains("//")).then_some(name)
}

/// The functions of formatted code that have a body, each with its number of lines.
fn function_lines(text: &str) -> Vec<(&str, usize)> {
    let lines = Vec::from_iter(text.lines());
    let indent = |line: &str| line.len() - line.trim_start().len();
    let measure = |start: usize| {
        let name = function_name(lines[start])?;
        let is_last = |line: &&str| indent(line) == indent(lines[start]) && line.ends_with(['}', ';']);
        let last = lines[start..].iter().position(is_last)?;
        lines[start + last].ends_with('}').then_some((name, last + 1))
    };
    (0..lines.len()).filter_map(measure).collect()
}

/// The name of its type for each method of formatted code, except those that implement a trait.
fn method_owners(text: &str) -> Vec<&str> {
    let (mut owner, mut owners) = (None, Vec::new());
    for line in text.lines() {
        if line.starts_with("impl") && !line.contains(" for ") {
            let mut depth = 0;
            let mut words = line.split(|c| {
                depth += i32::from(c == '<') - i32::from(c == '>');
                depth > 0 || " >:".contains(c)
            });
            owner = words.find(|word| word.starts_with(char::is_uppercase));
        } else if line == "}" {
            owner = None;
        } else if !line.starts_with("     ") && function_name(line).is_some() {
            owners.extend(owner);
        }
    }
    owners
}

/// Checks sizes against limits that may only fall. A limit must follow once its size is a tenth lower.
fn check_limits(sizes: &BTreeMap<String, usize>, limits: &[(&str, usize)]) {
    let others_max = limits.iter().map(|(_, limit)| *limit).min().unwrap_or(0);
    let limit_of = |name: &str| limits.iter().find(|it| it.0 == name).map_or(others_max, |it| it.1);
    let grown = sizes.iter().filter(|(name, size)| **size > limit_of(name));
    let mut wrong =
        Vec::from_iter(grown.map(|(name, size)| format!("{name}: {size} exceeds {}; split it", limit_of(name))));
    let shrunk = limits.iter().filter(|(name, limit)| sizes.get(*name).is_none_or(|size| size * 10 <= limit * 9));
    wrong.extend(shrunk.map(|(name, _)| format!("{name}: lower its limit, or list the next largest in its place")));
    complain(&wrong);
}

#[test]
fn the_largest_types_only_shrink() {
    let mut methods = BTreeMap::new();
    for (path, text) in sources("src").into_iter().filter(|(path, _)| !is_test(path)) {
        for owner in method_owners(without_tests(&text)) {
            *methods.entry(format!("{}::{owner}", folder_of(&path).unwrap_or("main"))).or_default() += 1;
        }
    }
    check_limits(&methods, LARGEST_TYPES);
}

#[test]
fn the_longest_functions_only_shrink() {
    let mut lines = BTreeMap::new();
    for (path, text) in sources("src").into_iter().filter(|(path, _)| !is_test(path)) {
        for (name, count) in function_lines(without_tests(&text)) {
            let longest = lines.entry(format!("{}: {name}", path.display())).or_default();
            *longest = count.max(*longest);
        }
    }
    check_limits(&lines, LONGEST_FUNCTIONS);
}

#[test]
fn methods_and_functions_are_measured() {
    let text = "impl<B: Backend> Router<B> {\n    /// The fn of it.\n    pub(in crate::a) const fn one(\n        &self,\n    ) {\n        \
                fn inner() {}\n    }\n}\nimpl Drop for Router {\n    fn drop() {}\n}\ntrait T {\n    fn declared();\n}\n";
    assert_eq!(method_owners(text), ["Router"]);
    assert_eq!(function_lines(text), [("one", 5), ("inner", 1), ("drop", 1)]);
}

#[test]
fn relative_paths_are_resolved() {
    let text = "use super::super::{a::B, c};\n// super::none\nlet x = crate::node::d::e(super::f);\n";
    let mut found =
        Vec::from_iter(resolved_paths("node/g/h", text).into_iter().map(|(line, path)| format!("{line} {path}")));
    found.sort();
    assert_eq!(found, ["1 node/a", "1 node/c", "3 node/d/e", "3 node/g/f"]);
    assert_eq!(inner_layer(NODE_LAYERS, "shell/control/status"), Some(("shell/control", 1)));
}

#[test]
fn folders_can_be_read_at_a_glance() {
    let files = ["src", "tests", "benches"].map(sources).concat();
    let folders: BTreeSet<&Path> = files.iter().filter_map(|(path, _)| path.parent()).collect();
    let entries = |folder: &Path| fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).unwrap().count();
    let crowded = folders.into_iter().filter(|folder| entries(folder) > FOLDER_ENTRIES_MAX);
    complain(&crowded.map(|folder| format!("{}: {} entries", folder.display(), entries(folder))).collect::<Vec<_>>());
}

#[test]
fn imports_are_found_in_all_their_forms() {
    let text = "use crate::net::Clock;\nuse crate::{proxy::{a, b}, cli};\n// crate::none\nlet x = crate::node::run($crate::x);\n";
    let found: Vec<_> = imports(text).into_iter().map(|(line, name)| format!("{line} {name}")).collect();
    assert_eq!(found, ["1 net", "2 proxy", "2 cli", "4 node"]);
    assert_eq!(folder_of(Path::new("src/net/clock.rs")), Some("net"));
    assert_eq!(folder_of(Path::new("src/core/lua/mod.rs")), Some("lua"));
    assert_eq!(folder_of(Path::new("src/main.rs")), None);
    let text = "a\n#[cfg(test)]\nmod tests;\nb\n#[cfg(test)]\nmod more {\nc\n}\n";
    assert_eq!(without_tests(text), "a\n#[cfg(test)]\nmod tests;\nb");
}

#[test]
fn only_net_and_disk_ask_which_system_it_is() {
    let signs = ["target_os", "\"/proc/", "os::linux", "epoll_", "inotify"];
    let mut wrong = Vec::new();
    for (path, text) in sources("src") {
        let is_seam =
            path.starts_with("src/net") || path.starts_with("src/storage/disk") || path.ends_with("storage/disk.rs");
        for (i, line) in text.lines().enumerate().filter(|(_, line)| !is_seam && !line.trim_start().starts_with("//")) {
            if let Some(sign) = signs.iter().find(|sign| line.contains(*sign)) {
                wrong.push(format!("{}:{}: `{sign}` belongs into `net` or `storage/disk`", path.display(), i + 1));
            }
        }
    }
    complain(&wrong);
}

#[test]
fn names_say_something() {
    let mut wrong = Vec::new();
    for (path, _) in sources("src").into_iter().chain(sources("tests")) {
        let named = |part: &std::ffi::OsStr| {
            let part = part.to_str().unwrap_or_default();
            FORBIDDEN_NAMES.contains(&part.trim_end_matches(".rs"))
        };
        if path.iter().any(named) {
            wrong.push(format!("{}: a name that says nothing", path.display()));
        }
    }
    complain(&wrong);
}

#[test]
fn files_say_why_they_exist_and_can_be_read_at_once() {
    let mut wrong = Vec::new();
    for (path, text) in sources("src") {
        let path = path.display();
        if !text.starts_with("//!") {
            wrong.push(format!("{path}:1: the file does not open with `//!`"));
        }
        let code = without_tests(&text).lines().count();
        if code > FILE_LINES_MAX {
            wrong.push(format!("{path}: {code} lines of code; {FILE_LINES_MAX} are the most"));
        }
        for (i, line) in text.lines().enumerate() {
            if let Some(left) = LEFT_OVERS.iter().find(|left| line.contains(*left)) {
                wrong.push(format!("{path}:{}: `{left}` is left over", i + 1));
            }
        }
    }
    complain(&wrong);
}

#[test]
fn paths_that_are_named_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let code = ["src", "tests", "benches"].map(sources).concat();
    let mut known = BTreeSet::new();
    for (path, _) in &code {
        known.extend(path.ancestors().map(|path| format!("/{}", path.display())));
    }
    let mut texts = pages();
    let comments = |text: &str| {
        text.lines().map(|line| line.split_once("//").map_or("", |line| line.1)).collect::<Vec<_>>().join("\n")
    };
    texts.extend(code.iter().map(|(path, text)| (path.clone(), comments(text))));
    let mut wrong = Vec::new();
    for (page, text) in &texts {
        for (i, line) in text.lines().enumerate() {
            for path in named_paths(line) {
                let end = format!("/{}", path.trim_start_matches("../").trim_end_matches('/'));
                if !known.iter().any(|known| known.ends_with(&end)) && !root.join(path).exists() {
                    wrong.push(format!("{}:{}: there is no `{path}`", page.display(), i + 1));
                }
            }
        }
    }
    complain(&wrong);
}

#[test]
fn literals_are_read_as_clients_see_them() {
    assert_eq!(literal_text(r#"ERR no \"{name}\" in {{tag}}\r\n", x"#), r#"ERR no "..." in {tag}"#);
    assert_eq!(literal_text("ERR a \\\n    b: \", x"), "ERR a b: ...");
}

#[test]
fn the_generated_page_of_error_texts_is_current() {
    let mut errors = Vec::from_iter(error_texts(&[&EXPLAINED_CODES[..], &OTHER_CODES].concat()));
    errors.sort_by_key(|error| error.to_lowercase());
    generated::check("error-texts", &format!("{ERROR_TEXTS_INTRO}\n```text\n{}\n```", errors.join("\n")));
}

#[test]
fn every_error_about_the_cluster_is_explained() {
    let explained: String = hand_written_pages().into_iter().map(|(_, text)| text).collect();
    let mut missing = Vec::new();
    for error in error_texts(&EXPLAINED_CODES) {
        let fixed = error.split("...").next().unwrap_or_default();
        let start: String = fixed.chars().take(ERROR_START_CHARS).collect();
        if !explained.contains(start.trim_end()) {
            missing.push(format!("`{error}` is not in docs/reference/errors.md"));
        }
    }
    complain(&missing);
}

#[test]
fn only_the_page_on_mixed_releases_names_feature_levels() {
    let mut wrong = Vec::new();
    for (page, text) in hand_written_pages().into_iter().filter(|(page, _)| !page.ends_with("mixed-releases.md")) {
        // The phrase may span two lines.
        let text = text.to_lowercase();
        let words = Vec::from_iter(text.split_whitespace());
        for phrase in words.windows(3) {
            let is_feature_level = phrase[0].ends_with("feature") && ["level", "levels"].contains(&phrase[1]);
            if is_feature_level && phrase[2].starts_with(|c: char| c.is_ascii_digit()) {
                let phrase = phrase.join(" ");
                wrong.push(format!("{}: `{phrase}` belongs in docs/reference/mixed-releases.md", page.display()));
            }
        }
    }
    complain(&wrong);
}

#[test]
fn only_one_folder_of_a_node_decides_about_memory() {
    let marks = ["tight_bytes()", "critical_bytes()", "reclaiming_bytes()", "net::gauge"];
    let flags = [" Pressure::", "ffer.pressure", "ffer.is_critical", "stays_critical()", ".has_frozen_copy"];
    let is_exempt = |path: &Path| ["src/node/memory", "src/node/shell/telemetry"].iter().any(|it| path.starts_with(it));
    let mut wrong = Vec::new();
    for (path, text) in sources("src/node").into_iter().filter(|(path, _)| !is_test(path) && !is_exempt(path)) {
        let found = marks.iter().chain(&flags).filter(|it| without_tests(&text).contains(*it));
        wrong.extend(found.map(|it| format!("{}: `{it}`: ask `node::memory` instead", path.display())));
    }
    complain(&wrong);
}

/// Each constant of 8 MiB or more in a node, and why the node's memory suffices all the same (docs/internals/containers.md).
#[rustfmt::skip]
const LARGE_LIMITS: &[(&str, &str, &str)] = &[
    ("node/pubsub/feed.rs", "KEPT_BYTES_MAX", "a `Reclaim`"),
    ("node/replica/writing/scripts.rs", "SOURCES_BYTES_MAX", "a `Reclaim`"),

    ("node/parking.rs", "BYTES_MAX", "covered by permits"),
    ("node/replica/writing/backpressure.rs", "HELD_BYTES_MAX", "covered by permits"),
    ("node/txn/queue.rs", "WAITING_BYTES_MAX", "covered by permits"),
    ("node/txn/waiting.rs", "WAITING_BYTES_MAX", "covered by permits"),

    ("node/memory/pools/fork_pool.rs", "SCRIPT_BYTES", "the plan lowers it"),
    ("node/memory/pools/fork_pool.rs", "SMALL_BYTES_MAX", "the plan lowers it"),
    ("node/memory/data/mod.rs", "INDEX_COPY_BYTES_MAX", "the plan lowers it"),
    ("node/memory/data/mod.rs", "OVERSHOOT_BYTES_MAX", "the plan lowers it"),
    ("node/shell/data_dir/mod.rs", "LOADED_BYTES_MAX", "the plan lowers it"),
    ("node/shell/own_port/mod.rs", "OUTPUT_BYTES_MAX", "the plan limits all clients of the own port together"),
    ("node/workers/outlet.rs", "BACKLOG_BYTES_MAX", "the plan limits all connections together"),
    ("node/workers/replies.rs", "READ_REPLIES_BYTES_MAX", "the plan limits all connections together"),
    ("node/workers/router.rs", "MESSAGE_BYTES_MAX", "the plan limits the length of requests, and so of entries"),
    ("node/workers/inbox.rs", "MESSAGE_BYTES_MAX", "the plan limits what leaders have in flight"),
    ("node/replica/apply/backlog.rs", "BYTES_MAX", "a short node lowers it"),

    ("consensus/spool.rs", "UNWRITTEN_BYTES_MAX", "it grows only by admitted writes, which stop when the node is short"),
    ("node/engine/eviction.rs", "BACKLOG_BYTES_MAX", "it only drops small messages"),
    ("node/engine/snapshots.rs", "LOGGED_AGAIN_BYTES_MAX", "it holds entries of the log windows, which the plan limits"),
    ("node/migration/target.rs", "WAITING_BYTES_MAX", "the pieces become data, for which the move has reserved room"),
    ("node/shell/control/catalog_fetch.rs", "CATALOG_BYTES_MAX", "a node has one catalog, whose size no client decides"),
    ("node/shell/data_dir/orphans.rs", "BYTES_MAX", "it grows by small results, only while a shard has no leader"),
    ("node/shell/data_dir/snapshots.rs", "BATCH_BYTES", "it lasts for one commit of an arriving snapshot"),
    ("node/tier/budget.rs", "SLACK_BYTES", "fetches of large values need permits, and a short node drops clean records"),
    ("node/txn/coordinator.rs", "DECISION_BYTES_MAX", "it grows only by admitted writes, which stop when the node is short"),
    ("node/txn/rounds/mod.rs", "PARTS_BYTES_MAX", "it grows only by admitted writes, which stop when the node is short"),

    ("node/engine/defragmenter.rs", "WASTE_BYTES_MIN", "no limit on memory"),
    ("node/engine/spools.rs", "SPARE_BYTES", "no limit on memory"),
    ("node/engine/spools.rs", "SPARE_BYTES_MIN", "no limit on memory"),
    ("node/limits/disk_room.rs", "AGAIN_BYTES", "no limit on memory"),
    ("node/limits/disk_room.rs", "LEAST_BYTES", "no limit on memory"),
    ("node/migration/pace.rs", "LONG_WAY_BYTES_PER_SECOND", "no limit on memory"),
    ("node/replica/snapshots.rs", "DATA_BYTES_PER_SECOND", "no limit on memory"),
    ("node/shell/runtime/background.rs", "DISK_BYTES_PER_SECOND", "no limit on memory"),
    ("node/supervisor/disks.rs", "KEPT_BYTES", "no limit on memory"),
    ("node/tier/budget.rs", "LOG_BYTES_MAX", "no limit on memory"),
];

/// The name of a constant that this line defines as `N << SHIFT`, if it is a size of 8 MiB or more.
fn large_size(line: &str) -> Option<&str> {
    let (name, rest) = line.split_once("const ")?.1.split_once(':')?;
    let (number, shift) = rest.split_once("= ")?.1.strip_suffix(';')?.split_once(" << ")?;
    let bytes = number.parse::<u64>().ok()? << shift.parse::<u32>().ok()?;
    (name.contains("BYTES") && bytes >= 8 << 20).then_some(name)
}

#[test]
fn every_large_limit_of_a_node_says_why_its_memory_suffices() {
    let mut found = BTreeSet::new();
    for (path, text) in ["src/node", "src/consensus"].into_iter().flat_map(sources).filter(|(path, _)| !is_test(path)) {
        let file = path.strip_prefix("src").unwrap().display();
        found.extend(without_tests(&text).lines().filter_map(large_size).map(|name| format!("{file}: {name}")));
    }
    let listed = BTreeSet::from_iter(LARGE_LIMITS.iter().map(|(file, name, _)| format!("{file}: {name}")));
    let cure =
        "make it a `Reclaim`, cover it by permits or derive it from the plan, and keep `LARGE_LIMITS` up to date";
    complain(&Vec::from_iter(found.symmetric_difference(&listed).map(|limit| format!("{limit}: {cure}"))));
}
