//! Backward compatibility: data from earlier releases opens and gives the same replies, and every name that scripts and
//! dashboards may use still exists. `README.md` describes the samples and how to add one.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[path = "../support/mod.rs"]
mod support;
mod unraised;

use std::collections::BTreeSet;
use std::io::BufReader;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::Value as Reply;
use serde_json::Value as Json;

use crate::support::{
    Process, connect, free_ports, metrics, pontoon, printed, until, until_true, until_within, verify,
};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn here() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat")
}

fn samples() -> PathBuf {
    here().join("samples")
}

/// The lines of a list.
fn listed(name: &str) -> Vec<String> {
    let text = std::fs::read_to_string(here().join("interfaces").join(name)).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// Takes the lock on the nodes' ports, 17101 to 17103, which are stored in the data. The lock is the port below them, so it also holds against
/// other test processes. Unpack first, so that another test can use the ports meanwhile.
fn lock_ports() -> (TcpListener, MutexGuard<'static, ()>) {
    // This process's tests queue without a timeout, because each may have to wait for all the others.
    static QUEUE: Mutex<()> = Mutex::new(());
    let turn = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
    let bind = || TcpListener::bind("127.0.0.1:17100").map_err(|error| error.to_string());
    (until_within(Duration::from_secs(600), "port 17100", bind).unwrap(), turn)
}

/// The processes over a copy of stored data.
struct Revived {
    dir: PathBuf,
    nodes: Vec<Process>,
    proxy: Option<Process>,
    /// The addresses of their metrics.
    admin: Vec<String>,
}

impl Revived {
    fn start(dir: &Path) -> Self {
        Self::start_only(dir, &NODES)
    }

    /// Starts these nodes, and a proxy.
    fn start_only(dir: &Path, nodes: &[&str]) -> Self {
        let mut revived = Self { dir: dir.to_owned(), nodes: Vec::new(), proxy: None, admin: Vec::new() };
        nodes.iter().for_each(|name| revived.start_node(name));
        // The first requests wait until the nodes have loaded their data and elected leaders.
        let proxy = ["proxy", "--listen", "127.0.0.1:0", "--workers", "1", "--deadline-ms", "30000"];
        revived.proxy = Some(revived.start_process(&proxy, "proxy"));
        revived
    }

    fn start_node(&mut self, name: &str) {
        let data = self.dir.join(name);
        let node = self.start_process(&["node", "--name", name, "--data", data.to_str().unwrap()], name);
        self.nodes.push(node);
    }

    fn start_process(&mut self, args: &[&str], name: &str) -> Process {
        let (config, admin) = (self.dir.join("shards.toml"), format!("127.0.0.1:{}", free_ports(1)[0]));
        let args = [args, &["--config", config.to_str().unwrap(), "--admin-listen", &admin]].concat();
        let started = Process::start(&args, &self.dir.join(format!("{name}.log")));
        self.admin.push(admin);
        started.unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    fn connect(&self) -> redis::Connection {
        connect(&self.proxy.as_ref().unwrap().address)
    }
}

/// A reply as `expected.json` has it.
fn as_json(reply: &Reply) -> Json {
    match reply {
        Reply::Nil => Json::Null,
        Reply::Int(number) => Json::from(*number),
        Reply::BulkString(bytes) => Json::from(String::from_utf8_lossy(bytes)),
        Reply::SimpleString(text) => Json::from(text.as_str()),
        Reply::Okay => Json::from("OK"),
        Reply::Array(items) => items.iter().map(as_json).collect(),
        other => panic!("no such reply was written down: {other:?}"),
    }
}

/// The requests and replies that a sample has recorded.
fn answers_of(sample: &Path) -> Vec<Json> {
    serde_json::from_slice(&std::fs::read(sample.join("expected.json")).unwrap()).unwrap()
}

/// Asks everything that is written down.
fn answers_are_as_written(connection: &mut redis::Connection, expected: &[Json]) {
    let mut all = redis::pipe();
    for exchange in expected {
        let words = exchange["command"].as_array().unwrap();
        let words: Vec<String> =
            words.iter().map(|w| w.as_str().map_or_else(|| w.to_string(), str::to_owned)).collect();
        all.add_command(redis::cmd(&words[0])).arg(&words[1..]);
    }
    let replies: Vec<Reply> = all.query(connection).unwrap();
    assert_eq!(replies.len(), expected.len());
    for (exchange, reply) in expected.iter().zip(&replies) {
        assert_eq!(as_json(reply), exchange["reply"], "{}", exchange["command"]);
    }
}

/// The metrics that a process serves, each with its kind.
fn metric_types(address: &str) -> BTreeSet<String> {
    metrics(address).unwrap().lines().filter_map(|line| line.strip_prefix("# TYPE ")).map(str::to_owned).collect()
}

/// The paths of all keys, like `.nodes[].name`.
fn keys(value: &Json, path: &str, found: &mut BTreeSet<String>) {
    match value {
        Json::Object(fields) => fields.iter().for_each(|(name, value)| {
            let path = format!("{path}.{name}");
            keys(value, &path, found);
            found.insert(path);
        }),
        Json::Array(items) => items.iter().for_each(|item| keys(item, &format!("{path}[]"), found)),
        _ => {}
    }
}

fn status(config: &Path) -> Json {
    let asked = pontoon().args(["status", "--json", "--config"]).arg(config).output();
    serde_json::from_slice(&asked.unwrap().stdout).unwrap()
}

/// The keys in the output of `pontoon status --json`.
fn status_keys(config: &Path) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    keys(&status(config), "", &mut found);
    found
}

/// Waits until everything of a list is there, except names that begin with one of `absent`.
fn still_there(list: &str, absent: &[&str], mut look: impl FnMut() -> BTreeSet<String>) {
    let mut wanted = listed(list);
    wanted.retain(|name| !absent.iter().any(|start| name.starts_with(start)));
    until(list, || {
        let found = look();
        let missing: Vec<_> = wanted.iter().filter(|name| !found.contains(*name)).collect();
        if missing.is_empty() { Ok(()) } else { Err(format!("without {missing:?}")) }
    });
}

#[test]
fn stored_data_opens_and_answers_as_it_did() {
    let numbered = (1..).map(|format| samples().join(format!("{format}"))).take_while(|path| path.is_dir());
    // Each sample was made from the one before, so it must give that one's answers too.
    let mut expected = Vec::new();
    for sample in numbered {
        expected.extend(answers_of(&sample));
        opens_and_answers(&sample, &expected);
        // Format 1 had no backups.
        if !sample.ends_with("1") {
            restores_and_answers(&sample, &expected);
        }
    }
    assert!(!expected.is_empty());
}

#[test]
fn plain_samples_open_and_give_their_own_answers() {
    let in_memory = ["2-plain", "3-plain", "4-plain", "5-plain", "6-plain", "7-plain", "8-plain", "9-plain"];
    let on_disk = [
        "3-disk-plain",
        "4-disk-plain",
        "5-disk-plain",
        "6-disk-plain",
        "7-disk-plain",
        "8-disk-plain",
        "9-disk-plain",
    ];
    for name in in_memory.into_iter().chain(on_disk) {
        let sample = samples().join(name);
        let expected = answers_of(&sample);
        assert!(!expected.is_empty());
        opens_and_answers(&sample, &expected);
    }
}

#[test]
fn tiered_shards_open_and_answer_as_they_did() {
    let sample = samples().join("3-disk");
    let expected = ["1", "2", "3", "3-disk"].map(|name| answers_of(&samples().join(name))).concat();
    opens_and_answers(&sample, &expected);
}

#[test]
fn samples_of_backup_format_2_restore() {
    let (sample, _ports) = (samples().join("backup-2"), lock_ports());
    let expected = answers_of(&sample);
    for backup in [&["plain"][..], &["encrypted", "--key-file", "backup.key"]] {
        let dir = unpack(&sample, &[]);
        let run = |command: &[&str]| succeed(dir.path(), &[command, backup].concat());
        std::fs::write(dir.path().join("shards.toml"), run(&["backup", "--print-config"])).unwrap();
        let empty = Revived::start(dir.path());
        run(&["restore"]);
        answers_are_as_written(&mut empty.connect(), &expected);
    }
}

/// Runs a command in this directory, and returns its output or its error.
fn attempt(dir: &Path, args: &[&str]) -> Result<String, String> {
    let output = pontoon().args(args).current_dir(dir).output().unwrap();
    if output.status.success() { Ok(String::from_utf8(output.stdout).unwrap()) } else { Err(printed(&output)) }
}

fn succeed(dir: &Path, args: &[&str]) -> String {
    attempt(dir, args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
}

/// What a command prints, whether or not it succeeds.
fn told(dir: &Path, args: &[&str]) -> String {
    attempt(dir, args).unwrap_or_else(|error| error)
}

fn await_level(dir: &Path, level: u8) {
    until("the feature level", || {
        let found = status(&dir.join("shards.toml"));
        if found["level"] == level { Ok(()) } else { Err(told(dir, &["status"])) }
    });
}

/// These parts of a sample's data in a new directory; none: all.
fn unpack(sample: &Path, parts: &[&str]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let file = BufReader::new(std::fs::File::open(sample.join("data.tar.xz")).unwrap());
    for entry in tar::Archive::new(lzma_rust2::XzReader::new(file, true)).entries().unwrap() {
        let mut entry = entry.unwrap();
        if parts.is_empty() || parts.iter().any(|part| entry.path().unwrap().starts_with(part)) {
            entry.unpack_in(&dir).unwrap();
        }
    }
    dir
}

fn restores_and_answers(sample: &Path, expected: &[Json]) {
    let dir = unpack(sample, &["shards.toml", "backup"]);
    let _ports = lock_ports();
    let empty = Revived::start(dir.path());
    succeed(dir.path(), &["restore", "backup"]);
    // Parameters and holds are not restored.
    let of_data: Vec<Json> = expected
        .iter()
        .filter(|it| it["command"][0] != "CONFIG" && it["command"][0] != "IMPORT.HOLDER")
        .cloned()
        .collect();
    answers_are_as_written(&mut empty.connect(), &of_data);
}

fn opens_and_answers(sample: &Path, expected: &[Json]) {
    let dir = unpack(sample, &[]);
    let _ports = lock_ports();
    let config = dir.path().join("shards.toml");

    let first = Revived::start(dir.path());
    let mut connection = first.connect();
    answers_are_as_written(&mut connection, expected);
    await_level(dir.path(), if sample.ends_with("10") { 9 } else { 8 });
    still_there("metrics.txt", &[], || first.admin.iter().flat_map(|address| metric_types(address)).collect());
    // The list is that of the plain samples. In the releases too, these keys depend on the feature level and on the configuration.
    let absent: &[&str] = if sample.to_string_lossy().ends_with("-plain") {
        &[]
    } else {
        &[".proxies[].users", ".tls.processes[].links"]
    };
    still_there("status-keys.txt", absent, || status_keys(&config));
    if sample.ends_with("8") {
        // One is in the catalog's snapshot, and one in its log.
        until_true("both refused backups", || status(&config)["refused_backups"].as_array().map(Vec::len) == Some(2));
    }
    // Written in turn by the old release and this one.
    let names: Vec<String> = (0..100).map(|number| format!("now:{number}")).collect();
    let pairs: Vec<(&String, &str)> = names.iter().map(|name| (name, "new")).collect();
    redis::cmd("MSET").arg(&pairs).exec(&mut connection).unwrap();
    drop(first);

    let again = Revived::start(dir.path());
    let mut connection = again.connect();
    let removed: usize = redis::cmd("DEL").arg(&names).query(&mut connection).unwrap();
    assert_eq!(removed, names.len());
    answers_are_as_written(&mut connection, expected);
    // From here on the state is of the newest level.
    until("the upgrade is finished", || attempt(dir.path(), &["upgrade", "--finish"]));
    still_there("status-keys.txt", absent, || status_keys(&config));
    redis::cmd("MSET").arg(&pairs).exec(&mut connection).unwrap();
    redis::cmd("DEL").arg(&names).exec(&mut connection).unwrap();
    answers_are_as_written(&mut connection, expected);
    verify(&config);
}

#[test]
fn flags_and_subcommands_are_still_there() {
    let mut wrong = Vec::new();
    let (mut asked, mut help) = (None, String::new());
    for line in listed("flags.txt") {
        let (flags, subcommand): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.starts_with("--"));
        if asked.as_ref() != Some(&subcommand.join(" ")) {
            let output = pontoon().args(&subcommand).arg("--help").output().unwrap();
            help = String::from_utf8(output.stdout).unwrap();
            asked = Some(subcommand.join(" "));
        }
        let mut options = help.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
        let known = match flags.first() {
            Some(flag) => options.any(|line| line.split_whitespace().any(|word| word == *flag)),
            None => help.contains(&format!("Usage: pontoon {line}")),
        };
        if !known {
            wrong.push(line);
        }
    }
    assert!(wrong.is_empty(), "gone: {wrong:?}");
}
