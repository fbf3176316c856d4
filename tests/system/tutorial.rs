//! Runs the examples of the manual, each page in one shell, and compares their output with the page's.
//!
//! The tutorial and the guide to the way back start their own clusters. Readers paste their `sh` blocks, and a `text`
//! block shows the output of the `sh` block before it.
//!
//! On the other pages, the `console` blocks run against a fresh `pontoon dev`. There, `> ` starts a command for the
//! page's one `redis-cli` session, `$ ` starts a shell command, and the remaining lines are output.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::network;
use crate::support::{Process, pontoon, program, until_within};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs");
const SEPARATOR: &str = "-- next command --";

/// Pages whose `console` blocks set up several machines.
const NOT_FOR_DEV: [&str; 1] = ["operations/production.md"];

/// Starts a `redis-cli`, and defines `in_session`, which sends it a command and prints the reply.
///
/// To find the end of the reply, it also sends an unbalanced quote, which `redis-cli` rejects without contacting the
/// server. A real command would become part of an open `MULTI`.
const START_SESSION: &str = r#"
coproc SESSION { redis-cli --no-raw; }
in_session() {
  local line
  printf '%s\n"\n' "$1" >&"${SESSION[1]}"
  while IFS= read -r line <&"${SESSION[0]}" && [ "$line" != 'Invalid argument(s)' ]; do
    printf '%s\n' "$line"
  done
}"#;

/// Shell commands, and lines that they must print in this order.
struct Step<'a> {
    commands: String,
    expected: Vec<&'a str>,
}

impl Step<'_> {
    fn new(commands: &str) -> Self {
        Self { commands: commands.to_owned(), expected: Vec::new() }
    }
}

/// The language and the text of each fenced block.
fn blocks(page: &str) -> Vec<(&str, &str)> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n')).collect()
}

/// A step for each `sh` block.
fn pasted_steps(page: &str) -> Vec<Step<'_>> {
    let mut steps: Vec<Step<'_>> = Vec::new();
    for (language, text) in blocks(page) {
        match language {
            "sh" => steps.push(Step::new(text)),
            "text" => steps.last_mut().expect("commands before their output").expected.extend(text.lines()),
            _ => panic!("a `{language}` block is neither commands to paste nor their output:\n{text}"),
        }
    }
    assert!(!steps.is_empty(), "the page has no `sh` block");
    steps
}

/// A step that starts the session, and one for each command of the `console` blocks.
fn console_steps(page: &str) -> Vec<Step<'_>> {
    let mut steps = vec![Step::new(START_SESSION)];
    let consoles = blocks(page).into_iter().filter(|(language, _)| *language == "console");
    for line in consoles.flat_map(|(_, text)| text.lines()) {
        if let Some(command) = line.strip_prefix("$ ") {
            steps.push(Step::new(command));
        } else if let Some(command) = line.strip_prefix("> ") {
            let escaped = command.replace('\'', r"'\''");
            steps.push(Step::new(&format!("in_session '{escaped}'")));
        } else {
            steps.last_mut().unwrap().expected.push(line);
        }
    }
    steps
}

/// Whether a line is the expected one, in which `...` stands for any text.
fn is_like(line: &str, expected: &str) -> bool {
    match expected.split_once("...") {
        None => line == expected,
        Some((start, rest)) => line.strip_prefix(start).is_some_and(|line| {
            (0..=line.len()).filter_map(|skipped| line.get(skipped..)).any(|tail| is_like(tail, rest))
        }),
    }
}

/// Runs the steps in one shell in `dir`. The error describes the first step that prints something else.
fn run(steps: &[Step<'_>], dir: &Path) -> Result<(), String> {
    let script: String = steps.iter().map(|step| format!("{}\necho '{SEPARATOR}'\n", step.commands)).collect();
    let path = format!("{}:{}", Path::new(program()).parent().unwrap().display(), std::env::var("PATH").unwrap());
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new("bash");
    command.args(["-c", &script]).env("PATH", path).env("PONTOON_DEADLINE_MS", "10000").current_dir(dir);
    let mut shell = Process::spawn(command.stdin(Stdio::null()).stdout(output.reopen().unwrap()).process_group(0));
    let printed = || std::fs::read_to_string(&output).unwrap();
    let ended = until_within(Duration::from_secs(180), "the last command", || shell.ended().ok_or_else(printed));
    // SAFETY: the call takes no pointers, and the shell was started in a process group of its own.
    unsafe { libc::killpg(shell.id() as libc::pid_t, libc::SIGKILL) };
    ended?;
    let all = printed();
    if all.matches(SEPARATOR).count() != steps.len() {
        return Err(format!("the shell ended early:\n{all}"));
    }
    for (step, printed) in steps.iter().zip(all.split(SEPARATOR)) {
        let mut lines = printed.lines();
        for expected in step.expected.iter().filter(|line| **line != "...") {
            if !lines.any(|line| is_like(line, expected)) {
                return Err(format!("{}\nprints no `{expected}`:{printed}", step.commands));
            }
        }
    }
    Ok(())
}

/// Runs the `sh` blocks of a page in an empty directory.
fn paste(name: &str) {
    let page = std::fs::read_to_string(Path::new(DOCS).join(name)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    if let Err(error) = run(&pasted_steps(&page), dir.path()) {
        panic!("{name}: {error}");
    }
}

/// Starts `pontoon dev` in `dir` as the README does, on port 6379.
fn start_dev(dir: &Path) -> Process {
    let mut command = pontoon();
    command.arg("dev").env("PONTOON_DEADLINE_MS", "10000").current_dir(dir);
    Process::start_command(&mut command, &dir.join("dev.log")).unwrap()
}

/// The pages whose `console` blocks must run against `pontoon dev`.
fn pages_with_examples() -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for folder in ["", "guides", "operations"] {
        for entry in std::fs::read_dir(Path::new(DOCS).join(folder)).unwrap() {
            let path = entry.unwrap().path();
            let is_page = path.extension().is_some_and(|extension| extension == "md");
            let is_excluded = NOT_FOR_DEV.iter().any(|name| path.ends_with(name));
            if is_page && !is_excluded && std::fs::read_to_string(&path).unwrap().contains("```console\n") {
                pages.push(path);
            }
        }
    }
    pages.sort();
    pages
}

#[test]
fn its_commands_print_what_it_shows() {
    // For the fixed ports, here and below.
    network::enter();
    paste("tutorial.md");
}

#[test]
fn it_uses_its_own_cluster_while_dev_still_runs() {
    network::enter();
    let dir = tempfile::tempdir().unwrap();
    let _dev = start_dev(dir.path());
    // The page's `pontoon verify` counts the keys on the tutorial's own nodes.
    paste("tutorial.md");
    let dev_is_empty = console_steps("```console\n> DBSIZE\n(integer) 0\n```");
    run(&dev_is_empty, dir.path()).unwrap();
}

#[test]
fn the_guide_leads_from_redis_to_pontoon_and_back() {
    network::enter();
    paste("guides/way-back.md");
}

#[test]
fn the_examples_of_the_other_pages_print_what_they_show() {
    let pages = pages_with_examples();
    assert!(!pages.is_empty(), "no page has a `console` block");
    let mut failures = Vec::new();
    for path in pages {
        network::enter();
        let page = std::fs::read_to_string(&path).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let _dev = start_dev(dir.path());
        if let Err(error) = run(&console_steps(&page), dir.path()) {
            failures.push(format!("{}: {error}", path.display()));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
