//! A cluster of real processes in a temporary directory: start, kill, stop, edit and query it.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Process, config_text, free_ports, pontoon, program, until};

/// The flag that gives a proxy's requests as much time as it allows.
pub const LONGEST_DEADLINE: &str = "--deadline-ms=30000";

/// A cluster.
pub struct Cluster {
    /// The directory that holds all of the cluster's files.
    pub dir: tempfile::TempDir,
    /// The running nodes.
    pub nodes: BTreeMap<String, Process>,
    /// The running proxies.
    pub proxies: Vec<Process>,
    /// The program used for processes started from now on.
    pub program: String,
    /// The bug that nodes and commands have from now on (`keyspace/poison/failpoint.rs`).
    pub failpoint: Option<String>,
    node_args: Vec<String>,
    verified: bool,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let fine = self.verified || std::thread::panicking();
        assert!(fine, "a story about a cluster ends with `cluster.end()`");
    }
}

impl Cluster {
    /// `nodes` nodes, and for each shard the numbers of its nodes; one proxy. Ready to serve.
    pub fn start(nodes: usize, shards: &[&[usize]], node_args: &[&str]) -> Self {
        Self::start_with(nodes, &config_text(1, &free_ports(nodes), shards), node_args)
    }

    /// The same, of the nodes and shards of this file.
    pub fn start_with(nodes: usize, text: &str, node_args: &[&str]) -> Self {
        Self::start_by(program(), nodes, text, node_args)
    }

    /// Like `start_with`, but runs another release.
    pub fn start_by(program: &str, nodes: usize, text: &str, node_args: &[&str]) -> Self {
        let mut cluster = Self::before_init(program, nodes, text, node_args);
        cluster.init();
        cluster.start_proxy(&[]);
        cluster
    }

    /// Like `start`, with the longest deadline, for requests that need seconds of CPU time.
    pub fn start_patient(nodes: usize, shards: &[&[usize]], node_args: &[&str]) -> Self {
        let mut cluster = Self::before_init(program(), nodes, &config_text(1, &free_ports(nodes), shards), node_args);
        cluster.init();
        cluster.start_proxy(&[LONGEST_DEADLINE]);
        cluster
    }

    /// Only the nodes, which belong to no cluster yet.
    pub fn before_init(program: &str, nodes: usize, text: &str, node_args: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("shards.toml"), text).unwrap();
        std::fs::write(dir.path().join("operators.toml"), text).unwrap();
        let node_args = node_args.iter().map(|a| (*a).to_owned()).collect();
        let (nodes_running, proxies, program) = (BTreeMap::new(), Vec::new(), program.to_owned());
        let mut cluster =
            Self { dir, nodes: nodes_running, proxies, program, failpoint: None, node_args, verified: false };
        (1..=nodes).for_each(|number| cluster.start_node(&format!("n{number}")));
        cluster
    }

    /// Creates the cluster.
    pub fn init(&self) {
        let output = self.run(&["init"]);
        assert!(output.status.success(), "init: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// The path of the file that all processes watch.
    pub fn config(&self) -> PathBuf {
        self.dir.path().join("shards.toml")
    }

    /// A process's log.
    pub fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(format!("{name}.log"))).unwrap_or_default()
    }

    /// A node's data directory.
    pub fn data(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a node, again or for the first time.
    pub fn start_node(&mut self, name: &str) {
        let process = self.try_start_node(name).unwrap_or_else(|error| panic!("node {name}: {error}"));
        self.nodes.insert(name.to_owned(), process);
    }

    /// Starts a node with an extra flag.
    pub fn start_node_with(&mut self, name: &str, flag: &str) {
        let process = self.try_start_node_as(&[], name, &[flag]).unwrap_or_else(|error| panic!("node {name}: {error}"));
        self.nodes.insert(name.to_owned(), process);
    }

    /// Starts a node, or returns the reason why it did not start.
    pub fn try_start_node(&self, name: &str) -> Result<Process, String> {
        self.try_start_node_as(&[], name, &[])
    }

    /// Like `try_start_node`, but under the wrapper command `under`.
    pub fn try_start_node_under(&self, under: &[&str], name: &str) -> Result<Process, String> {
        self.try_start_node_as(under, name, &[])
    }

    fn try_start_node_as(&self, under: &[&str], name: &str, flags: &[&str]) -> Result<Process, String> {
        let (config, data) = (self.config(), self.data(name));
        let (config, data) = (config.to_str().unwrap(), data.to_str().unwrap());
        let mut args = vec!["node", "--config", config, "--name", name, "--data", data];
        args.extend(self.node_args.iter().map(String::as_str).chain(flags.iter().copied()));
        let variable = self.failpoint.as_ref().map(|failpoint| format!("PONTOON_FAILPOINT={failpoint}"));
        // Resolving the backtrace of a contained panic can stall an engine for longer than an election takes.
        let env = Vec::from_iter(variable.iter().flat_map(|variable| ["env", "RUST_LIB_BACKTRACE=0", variable]));
        Process::start_line(
            &[under, &env, &[&self.program], &args].concat(),
            &self.dir.path().join(format!("{name}.log")),
        )
    }

    /// Starts a proxy on a free port.
    pub fn start_proxy(&mut self, args: &[&str]) {
        self.start_proxy_with(&self.config(), args);
    }

    /// The same, with a copy of the file that is its own.
    pub fn start_proxy_with(&mut self, config: &Path, args: &[&str]) {
        let mut all = vec!["proxy", "--config", config.to_str().unwrap(), "--listen", "127.0.0.1:0"];
        all.extend(["--workers", "1"].into_iter().filter(|_| !args.contains(&"--workers")));
        all.extend(args);
        let log = self.dir.path().join(format!("proxy{}.log", self.proxies.len()));
        let started = Process::start_line(&[&[self.program.as_str()], &*all].concat(), &log);
        self.proxies.push(started.unwrap_or_else(|error| panic!("proxy: {error}")));
    }

    /// Runs an operator's command, with the operator's own copy of the first file.
    pub fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(&self.program);
        command.envs(self.failpoint.iter().map(|failpoint| ("PONTOON_FAILPOINT", failpoint)));
        command.args(args).arg("--config").arg(self.dir.path().join("operators.toml")).output().unwrap()
    }

    /// `pontoon status --json`.
    pub fn status(&self) -> Value {
        let output = self.run(&["status", "--json"]);
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)))
    }

    /// The shard of this name in `status`.
    pub fn shard(&self, name: &str) -> Value {
        let status = self.status();
        let found = status["shards"].as_array().unwrap().iter().find(|s| s["name"] == name).cloned();
        found.unwrap_or_else(|| panic!("no shard {name} in {status}"))
    }

    /// The name of the shard that has a key.
    pub fn shard_of(&self, key: &str) -> String {
        let place: Value = serde_json::from_slice(&self.run(&["where", key, "--json"]).stdout).unwrap();
        place["shard"].as_str().unwrap_or_else(|| panic!("no shard in {place}")).to_owned()
    }

    /// The node that leads a shard.
    pub fn leader(&self, shard: &str) -> String {
        until("a leader", || {
            let found = self.shard(shard);
            found["leader"].as_str().map(str::to_owned).ok_or_else(|| found.to_string())
        })
    }

    /// Waits until every replica is alive and has applied everything.
    pub fn await_health(&self) {
        until("all replicas in step", || {
            let status = self.status();
            let behind = status["shards"].as_array().unwrap().iter().any(|shard| {
                shard["leader"].is_null()
                    || shard["replicas"].as_array().unwrap().iter().any(|r| r["alive"] != true || r["lag"] != 0)
            });
            if behind { Err(status.to_string()) } else { Ok(()) }
        });
    }

    /// The same while clients write. All replicas are then rarely in step at one moment, so it waits for each in turn.
    pub fn await_health_under_writes(&self) {
        for shard in self.status()["shards"].as_array().unwrap() {
            for at in 0..shard["replicas"].as_array().unwrap().len() {
                until("a replica in step", || {
                    let found = self.shard(shard["name"].as_str().unwrap());
                    let replica = &found["replicas"][at];
                    let is_in_step = found["leader"].is_string() && replica["alive"] == true && replica["lag"] == 0;
                    if is_in_step { Ok(()) } else { Err(found.to_string()) }
                });
            }
        }
    }

    /// Ends a test: restarts the nodes that are down, and checks that all replicas of every shard are identical.
    pub fn end(mut self) {
        let gone = |process: &mut Process| process.ended().is_some();
        let down: Vec<String> =
            self.nodes.iter_mut().filter_map(|(name, process)| gone(process).then(|| name.clone())).collect();
        down.iter().for_each(|name| self.start_node(name));
        verify(&self.dir.path().join("operators.toml"));
        self.verified = true;
    }

    /// Ends a test in which a shard was lost, so that its replicas cannot be compared.
    pub fn abandon(mut self) {
        self.verified = true;
    }

    /// A connection to a proxy. Its read timeout outlasts the longest deadline.
    pub fn connect_to(&self, proxy: usize) -> redis::Connection {
        connect(&self.proxies[proxy].address)
    }

    /// A connection to the first proxy.
    pub fn connect(&self) -> redis::Connection {
        self.connect_to(0)
    }
}

/// A connection to a proxy whose answers may take long.
pub fn connect(address: &str) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{address}/")).unwrap();
    let connection = until("a connection", || client.get_connection().map_err(|e| e.to_string()));
    connection.set_read_timeout(Some(Duration::from_secs(40))).unwrap();
    connection
}

/// `pontoon verify` finds all replicas identical. The command waits for those that lag.
pub fn verify(config: &Path) {
    let output = pontoon().arg("verify").arg("--config").arg(config).output().unwrap();
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(0), "{text}\n{errors}");
}

/// Kills the node with `kill -9` and deletes its data.
pub fn wipe(cluster: &mut Cluster, node: &str) {
    cluster.nodes.get_mut(node).unwrap().kill();
    fs::remove_dir_all(cluster.data(node)).unwrap();
}

pub fn replica<'a>(shard: &'a Value, node: &str) -> &'a Value {
    shard["replicas"].as_array().unwrap().iter().find(|r| r["node"] == node).unwrap()
}

/// Waits until the node's replicas of these shards and of the catalog vote and have everything.
pub fn await_rebuilt(cluster: &Cluster, node: &str, shards: &[&str]) {
    until("the node is rebuilt", || {
        let status = cluster.status();
        let groups = status["shards"].as_array().unwrap().iter().chain([&status["catalog"]]);
        let here = groups.filter(|g| g["name"] == "catalog" || shards.iter().any(|name| g["name"] == *name));
        let votes = |r: &Value| r["role"] == "follower" || r["role"] == "leader";
        let done = here.map(|g| replica(g, node)).all(|r| votes(r) && r["lag"] == 0);
        if done && status["changes"].as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(status.to_string()) }
    });
}

/// The only or newest file of a kind.
pub fn newest(dir: &Path, suffix: &str) -> PathBuf {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    names.filter(|path| path.to_str().unwrap().ends_with(suffix)).max().unwrap()
}
