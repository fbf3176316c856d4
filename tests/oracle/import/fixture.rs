//! Importers, and a comparison that shares no code with theirs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;

use redis::{Connection, RedisResult, Value};

use crate::support::{Cluster, Process, RedisServer, await_text, pontoon, until};

/// A running `pontoon import`.
pub struct Importer {
    process: Process,
    log: PathBuf,
}

impl Importer {
    /// With the directory `state` of the cluster's, and into its first proxy unless the line names another.
    pub fn start(cluster: &Cluster, line: &str) -> Self {
        Self::reading(cluster, line, Stdio::null())
    }

    pub fn reading(cluster: &Cluster, line: &str, input: Stdio) -> Self {
        let log = tempfile::NamedTempFile::new_in(&cluster.dir).unwrap().keep().unwrap();
        let mut command = pontoon();
        command.arg("import").args(line.split_whitespace()).current_dir(&cluster.dir);
        command.env("PONTOON_TO", &cluster.proxies[0].address).env("PONTOON_STATE", "state");
        command.stdin(input);
        Self { process: Process::spawn(command.stdout(log.0.try_clone().unwrap()).stderr(log.0)), log: log.1 }
    }

    pub fn said(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub fn await_words(&self, words: &str) {
        await_text(&[words], || self.said());
    }

    pub fn is_running(&mut self) -> bool {
        self.process.ended().is_none()
    }

    /// kill -9.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    pub fn terminate(self) -> Self {
        self.signal("TERM")
    }

    pub fn signal(self, name: &str) -> Self {
        self.process.signal(name);
        self
    }

    /// Waits for its end, which has this code and these words. Returns all that it has said.
    #[track_caller]
    pub fn ends(mut self, code: i32, words: &str) -> String {
        // Debug builds on a busy machine take their time, so the timeout restarts with each line.
        while self.is_running() {
            let before = self.said();
            assert!(before.lines().count() < 150, "it does not end:\n{before}");
            until("the importer", || {
                if !self.is_running() || self.said() != before { Ok(()) } else { Err(before.clone()) }
            });
        }
        let said = self.said();
        assert!(self.process.wait() == Some(code) && said.contains(words), "not {code}, {words:?}:\n{said}");
        said
    }
}

pub fn command(line: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(line.split(' ').collect::<Vec<_>>());
    command
}

pub fn ask(connection: &mut Connection, line: &str) -> RedisResult<Value> {
    command(line).query(connection)
}

/// Commands that succeed, with `; ` between them.
#[track_caller]
pub fn say(connection: &mut Connection, lines: &str) {
    for line in lines.split("; ") {
        ask(connection, line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

/// Waits until a command has this text or number as its answer.
pub fn await_answer(connection: &mut Connection, line: &str, wanted: &str, importer: &Importer) {
    until(line, || match command(line).query::<Option<String>>(connection) {
        Ok(Some(found)) if found == wanted => Ok(()),
        found => Err(format!("{found:?}\n{}", importer.said())),
    });
}

/// By database and name, what plain commands say of each key.
pub type Contents = BTreeMap<(u8, String), String>;

/// The keys of some databases.
pub fn contents(connection: &mut Connection, databases: std::ops::Range<u8>) -> Contents {
    let mut all = Contents::new();
    for database in databases.rev() {
        say(connection, &format!("SELECT {database}"));
        let names: Vec<String> = command("KEYS *").query(connection).unwrap();
        let mut each = |line: &dyn Fn(usize, &str) -> String| -> Vec<Value> {
            let mut pipe = redis::pipe();
            for (at, name) in names.iter().enumerate() {
                pipe.add_command(command(&line(at, name)));
            }
            if names.is_empty() { Vec::new() } else { pipe.query(connection).unwrap() }
        };
        let types = each(&|_, name| format!("TYPE {name}"));
        let types: Vec<String> = types.into_iter().map(|it| redis::from_redis_value(it).unwrap()).collect();
        let values = each(&|at, name| match types[at].as_str() {
            "string" => format!("GET {name}"),
            "list" => format!("LRANGE {name} 0 -1"),
            "set" => format!("SORT {name} ALPHA"),
            "hash" => format!("HMGET {name} f0 f1 f2"),
            "zset" => format!("ZRANGE {name} 0 -1 WITHSCORES"),
            _ => format!("XRANGE {name} - +"),
        });
        let expires = each(&|_, name| format!("PTTL {name}")).into_iter().map(|left| left != Value::Int(-1));
        for ((name, value), expires) in names.iter().zip(values).zip(expires) {
            all.insert((database, name.clone()), format!("{value:?}, expires: {expires}"));
        }
    }
    all
}

/// The same keys as they would be in later databases.
pub fn shifted(contents: Contents, databases: u8) -> Contents {
    contents.into_iter().map(|((database, name), value)| ((database + databases, name), value)).collect()
}

/// A server that, like a hosted one, accepts neither replicas nor `CONFIG`.
pub fn hosted(more: &str) -> RedisServer {
    let renamed = ["PSYNC", "SYNC", "REPLCONF", "CONFIG"].map(|name| format!("rename-command {name} \"\"\n"));
    RedisServer::configured(&(renamed.concat() + more))
}

#[track_caller]
pub fn assert_equal(theirs: &Contents, ours: &Contents) {
    let differs = theirs.keys().chain(ours.keys()).find(|key| theirs.get(key) != ours.get(key));
    if let Some(key) = differs {
        panic!("{key:?}: the source has {:.500?}, the cluster {:.500?}", theirs.get(key), ours.get(key));
    }
    assert!(!theirs.is_empty());
}
