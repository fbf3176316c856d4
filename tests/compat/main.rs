//! Backward compatibility: data from earlier releases opens and gives the same replies, and every name that scripts and
//! dashboards may use still exists. `README.md` describes the samples and how to add one.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[path = "../support/mod.rs"]
mod support;

use std::collections::BTreeSet;
use std::io::BufReader;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redis::Value as Reply;
use serde_json::Value as Json;

use crate::support::{Process, connect, free_ports, metrics, pontoon, until, until_true, until_within, verify};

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
    /// The nodes, then a proxy.
    processes: Vec<Process>,
    /// The addresses of their metrics.
    admin: Vec<String>,
}

impl Revived {
    fn start(dir: &Path) -> Self {
        let path = |name: &str| dir.join(name).to_str().unwrap().to_owned();
        let config = path("shards.toml");
        let admin: Vec<String> = free_ports(4).iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let start = |args: &[&str], name: &str, admin: &str| {
            let args = [args, &["--config", &config, "--admin-listen", admin]].concat();
            Process::start(&args, &dir.join(format!("{name}.log"))).unwrap_or_else(|error| panic!("{name}: {error}"))
        };
        let node =
            |(name, admin): (&&str, &String)| start(&["node", "--name", name, "--data", &path(name)], name, admin);
        let mut processes: Vec<Process> = NODES.iter().zip(&admin).map(node).collect();
        // The first requests wait until the nodes have loaded their data and elected leaders.
        let proxy = ["proxy", "--listen", "127.0.0.1:0", "--workers", "1", "--deadline-ms", "30000"];
        processes.push(start(&proxy, "proxy", &admin[3]));
        Self { processes, admin }
    }

    fn connect(&self) -> redis::Connection {
        connect(&self.processes[NODES.len()].address)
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

#[test]
fn a_backup_of_format_1_is_continued_and_compressed_only_after_the_upgrade() {
    let (dir, _ports) = (unpack(&samples().join("2"), &[]), lock_ports());
    let run = |args: &[&str]| succeed(dir.path(), args);
    let first_ms = || {
        let found: Json = serde_json::from_str(&run(&["backup", "backup", "--check", "--json"])).unwrap();
        found["spans"][0]["from_ms"].as_u64().unwrap()
    };
    let (before, cluster) = (first_ms(), Revived::start(dir.path()));
    redis::cmd("DBSIZE").exec(&mut cluster.connect()).unwrap();
    let continue_in = |format: &str| {
        run(&["backup", "backup", "--keep", "36500d"]);
        assert!(std::fs::read(dir.path().join("backup/manifest")).unwrap().starts_with(format.as_bytes()));
    };
    continue_in("pontoon backup 1\n");
    until("the upgrade is finished", || {
        let output = pontoon().args(["upgrade", "--finish"]).current_dir(&dir).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    });
    continue_in("pontoon backup 2\n");
    assert_eq!(first_ms(), before);
}

/// Runs a command in this directory, and returns its output.
fn succeed(dir: &Path, args: &[&str]) -> String {
    let output = pontoon().args(args).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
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
    let restore = pontoon().args(["restore", "backup"]).current_dir(&dir).output().unwrap();
    assert!(restore.status.success(), "{}", String::from_utf8_lossy(&restore.stderr));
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
    still_there("metrics.txt", &[], || first.admin.iter().flat_map(|address| metric_types(address)).collect());
    // The list is that of the plain samples. In the releases too, these keys depend on the feature level and on the configuration.
    let absent: &[&str] = if sample.to_string_lossy().ends_with("-plain") {
        &[]
    } else {
        &[".proxies[].users", ".tls.processes[].links"]
    };
    // Proxies report their offer from level 2, which came with format 3.
    let is_below_level_2 = sample.file_name().unwrap().to_string_lossy().starts_with(['1', '2']);
    let absent_until_upgrade: &[&str] = if is_below_level_2 { &[".proxies[].offered_level"] } else { &[] };
    still_there("status-keys.txt", &[absent, absent_until_upgrade].concat(), || status_keys(&config));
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
    until("the upgrade is finished", || {
        let mut command = pontoon();
        let output = command.args(["upgrade", "--finish", "--config"]).arg(&config).output().unwrap();
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
    });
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
