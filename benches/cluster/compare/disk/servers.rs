//! The servers, each in a temporary directory: a Pontoon node with a proxy, and Kvrocks.

use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::MIB;
use crate::compare::{from_environment, programs};
use crate::resp::Client;
use crate::support::processes::{Running, free_port, listens, wait};

/// Nodes are `n0` and, while a replica is added, `n1`.
pub struct Pontoon {
    pub node: Running,
    proxy: Option<Running>,
    pub node_ports: [u16; 2],
    pub proxy_port: u16,
    pub program: String,
    shards: usize,
    /// `None` for a cluster without `disk`.
    pub limit: Option<u64>,
    version: u64,
    pub dir: TempDir,
}

/// What a comparison needs to know about either server.
pub struct Subject<'a> {
    pub name: &'static str,
    pub process: &'a Running,
    pub read_port: u16,
    pub write_port: u16,
    /// Where its cold data is.
    pub files: PathBuf,
}

fn new_dir() -> TempDir {
    fs::create_dir_all(programs::store_dir()).expect("a folder below target");
    tempfile::tempdir_in(programs::store_dir()).expect("a folder below target")
}

fn spawn(dir: &TempDir, name: &str, line: &[&str]) -> Running {
    Running::start("", &dir.path().join(format!("{name}.log")), line[0], &line[1..])
        .unwrap_or_else(|error| panic!("{}: {error}", line[0]))
}

fn await_port(process: &mut Running, port: u16) {
    wait("a server", || {
        assert!(process.is_running(), "a server has exited: {}", process.last_words());
        listens(port)
    });
}

fn absolute(program: &str) -> String {
    fs::canonicalize(program).unwrap_or_else(|error| panic!("{program}: {error}")).to_string_lossy().into_owned()
}

/// A `shards.toml` of these nodes, of which the first `replicas` have every shard.
fn config(version: u64, ports: &[u16], [shards, replicas]: [usize; 2], limit: Option<u64>) -> String {
    let mut text = format!("version = {version}\n[catalog]\nnodes = [\"n0\"]\n[balance]\nauto = false\n");
    if let Some(limit) = limit {
        writeln!(text, "[memory]\nlimit = {limit}\ndisk = {}", limit * 1000).expect("a String");
    }
    for (node, port) in ports.iter().enumerate() {
        writeln!(text, "[[node]]\nname = \"n{node}\"\naddr = \"127.0.0.1:{port}\"").expect("a String");
    }
    for shard in 0..shards {
        writeln!(text, "[[shard]]\nname = \"s{shard}\"\nnodes = {:?}", &["n0", "n1"][..replicas]).expect("a String");
    }
    text
}

impl Pontoon {
    /// Returns when every shard answers.
    pub fn start(program: &str, shards: usize, limit: Option<u64>) -> Self {
        let mut this = Self::before_init(program, shards, limit);
        wait("init", || this.command(&["init", "--if-new"]).output().is_ok_and(|output| output.status.success()));
        let listen = format!("127.0.0.1:{}", this.proxy_port);
        let mut proxy = this.spawn("proxy", &["proxy", "--workers=1", "--deadline-ms=30000", "--listen", &listen]);
        await_port(&mut proxy, this.proxy_port);
        this.proxy = Some(proxy);
        this.await_shards();
        this
    }

    /// Only a node, which belongs to no cluster yet.
    pub fn before_init(program: &str, shards: usize, limit: Option<u64>) -> Self {
        let (program, dir, node_ports) = (absolute(program), new_dir(), [free_port(), free_port()]);
        fs::write(dir.path().join("shards.toml"), config(1, &node_ports[..1], [shards, 1], limit)).expect("a file");
        let mut node = spawn(&dir, "n0", &[&program, "node", "--name=n0", "--data=n0"]);
        await_port(&mut node, node_ports[0]);
        Self { node, proxy: None, node_ports, proxy_port: free_port(), program, shards, limit, version: 1, dir }
    }

    /// Starts the program in the cluster's directory.
    pub fn spawn(&self, name: &str, args: &[&str]) -> Running {
        spawn(&self.dir, name, &[&[self.program.as_str()], args].concat())
    }

    pub fn terminate(&mut self) {
        self.node.terminate();
        assert!(self.node.succeeds(), "{}", self.node.last_words());
    }

    /// Starts the stopped node, and waits until it listens. Under a `wrapper` it has one thread.
    pub fn start_node(&mut self, wrapper: &[&str]) {
        let mut line = [wrapper, &[&self.program, "node", "--name=n0", "--data=n0"]].concat();
        line.extend((!wrapper.is_empty()).then_some("--threads=1"));
        self.node = spawn(&self.dir, "n0", &line);
        await_port(&mut self.node, self.node_ports[0]);
    }

    /// Afterwards, all keys of a cluster with `disk` are cold.
    pub fn restart(&mut self, wrapper: &[&str]) {
        self.terminate();
        self.start_node(wrapper);
        self.await_shards();
    }

    pub fn await_shards(&self) {
        wait("all shards", || Client::connect(self.proxy_port).ask("DBSIZE").starts_with(':'));
    }

    /// Waits until the cluster matches the file that was saved with these numbers.
    pub fn await_shape(&self, nodes: usize, replicas: usize) {
        let is_caught_up = |it: &Value| it["lag"] == 0 && (it["role"] == "leader" || it["role"] == "follower");
        self.await_status("the new replicas", |status| {
            let is_done = |shard: &Value| {
                list(&shard["replicas"]).len() == replicas && list(&shard["replicas"]).iter().all(is_caught_up)
            };
            let alive = list(&status["nodes"]).iter().filter(|node| node["alive"] == true).count();
            let is_accepted = status["version"] == self.version && list(&status["changes"]).is_empty();
            is_accepted && alive == nodes && list(&status["shards"]).iter().all(is_done)
        });
    }

    /// Changes the number of nodes, and of each shard's replicas, in the file.
    pub fn save(&mut self, nodes: usize, replicas: usize) {
        self.version += 1;
        let text = config(self.version, &self.node_ports[..nodes], [self.shards, replicas], self.limit);
        let [new, file] = ["shards.toml.new", "shards.toml"].map(|name| self.dir.path().join(name));
        fs::write(&new, text).and_then(|()| fs::rename(new, file)).expect("a file");
    }

    /// The size of the data as `limit` and `disk` count it, once the status has this many keys.
    pub fn counted_bytes(&self, keys: u64) -> u64 {
        let sum = |status: &Value, name: &str| -> u64 {
            list(&status["shards"]).iter().filter_map(|shard| shard[name].as_u64()).sum()
        };
        sum(&self.await_status("all keys in the status", |status| sum(status, "keys") == keys), "bytes")
    }

    pub fn subject(&self) -> Subject<'_> {
        let is_direct = from_environment::<u8>("DIRECT").is_some_and(|value| value > 0);
        let read_port = if is_direct { self.node_ports[0] } else { self.proxy_port };
        let files = self.dir.path().join("n0/stores");
        Subject { name: "Pontoon", process: &self.node, read_port, write_port: self.proxy_port, files }
    }

    fn await_status(&self, what: &str, is_done: impl Fn(&Value) -> bool) -> Value {
        let mut status = Value::Null;
        wait(what, || {
            // Each look starts a process, which takes CPU time from the node.
            std::thread::sleep(Duration::from_millis(100));
            let output = self.command(&["status", "--json"]).output().expect("the program starts");
            status = serde_json::from_slice(&output.stdout).unwrap_or_default();
            is_done(&status)
        });
        status
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(args).current_dir(&self.dir);
        command
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub struct Kvrocks {
    process: Running,
    pub port: u16,
    dir: TempDir,
}

impl Kvrocks {
    /// Syncs every write, has a block cache of `limit`, and keeps no old logs for replicas.
    pub fn start(limit: u64, has_blobs: bool) -> Self {
        let program = programs::from_conda("kvrocks", "kvrocks=2.14").unwrap_or_else(|why| panic!("{why}"));
        let (dir, port, cache_mb) = (new_dir(), free_port(), limit / MIB);
        let blobs = if has_blobs { "yes" } else { "no" };
        // A worker blocks while it reads or syncs, so there are as many as Pontoon has threads for fetches.
        let text = format!(
            "bind 127.0.0.1\nport {port}\ndir data\nlog-dir stdout\nworkers 32\nrocksdb.write_options.sync yes\n\
             rocksdb.compression no\nrocksdb.block_cache_size {cache_mb}\nrocksdb.enable_blob_files {blobs}\n\
             rocksdb.min_blob_size 2048\nrocksdb.wal_ttl_seconds 0\nrocksdb.wal_size_limit_mb 0\n"
        );
        fs::write(dir.path().join("kvrocks.conf"), text).expect("a file");
        let mut process = spawn(&dir, "kvrocks", &[&absolute(&program), "-c", "kvrocks.conf"]);
        await_port(&mut process, port);
        Self { process, port, dir }
    }

    pub fn subject(&self) -> Subject<'_> {
        let files = self.dir.path().join("data");
        Subject { name: "Kvrocks", process: &self.process, read_port: self.port, write_port: self.port, files }
    }
}
