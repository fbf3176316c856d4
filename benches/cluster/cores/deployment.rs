//! A running cluster of any shape, of today's program or of an earlier one.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use crate::resp::Client;
use crate::support::cluster::{baseline, binary, binary_before, binary_of_release};
use crate::support::processes::{Running, free_port, free_ports, listens, wait};

const COMMIT_BEFORE: &str = "9882649c";

/// How to run a node.
#[derive(Clone)]
pub struct Program {
    path: String,
    /// `None` for programs without the flag.
    threads: Option<usize>,
    /// The command that the node runs under, in the cluster's directory.
    pub wrapper: &'static [&'static str],
}

impl Program {
    pub fn with_threads(threads: usize) -> Self {
        Self::at(&binary(), Some(threads))
    }

    pub fn before() -> Self {
        Self::at(&binary_before().unwrap_or_else(|| baseline("BEFORE", COMMIT_BEFORE)), None)
    }

    pub fn release() -> Self {
        Self::at(&binary_of_release(), None)
    }

    fn at(path: &str, threads: Option<usize>) -> Self {
        let path = std::fs::canonicalize(path).unwrap_or_else(|error| panic!("{path}: {error}"));
        Self { path: path.to_string_lossy().into_owned(), threads, wrapper: &[] }
    }
}

#[derive(Clone, Copy)]
pub struct Shape {
    pub nodes: usize,
    pub shards: usize,
    /// Of each shard, whose list of nodes starts at the node after the previous shard's.
    pub replicas: usize,
}

impl Shape {
    /// Every node has every shard.
    pub const fn full(nodes: usize, shards: usize) -> Self {
        Self { nodes, shards, replicas: nodes }
    }
}

/// Nodes `n0`, `n1` and so on, shards `s0`, `s1` and so on, and a proxy with one worker.
pub struct Deployment {
    pub nodes: Vec<Running>,
    pub node_ports: Vec<u16>,
    pub admin_ports: Vec<u16>,
    pub proxy: Option<Running>,
    pub proxy_port: u16,
    program: Program,
    dir: tempfile::TempDir,
}

impl Deployment {
    /// Returns when every shard answers.
    pub fn start(program: Program, shape: Shape) -> Self {
        let (node_ports, admin_ports) = (free_ports(shape.nodes), free_ports(shape.nodes));
        let mut text = "version = 1\n".to_owned();
        for (node, port) in node_ports.iter().enumerate() {
            writeln!(text, "[[node]]\nname = \"n{node}\"\naddr = \"127.0.0.1:{port}\"").expect("a String");
        }
        for shard in 0..shape.shards {
            let nodes: Vec<_> =
                (0..shape.replicas).map(|place| format!("n{}", (shard + place) % shape.nodes)).collect();
            writeln!(text, "[[shard]]\nname = \"s{shard}\"\nnodes = {nodes:?}").expect("a String");
        }
        let (dir, proxy_port) = (tempfile::tempdir().expect("a directory"), free_port());
        let mut this = Self { nodes: Vec::new(), node_ports, admin_ports, proxy: None, proxy_port, program, dir };
        std::fs::write(this.path("shards.toml"), text).expect("a file");
        this.nodes = (0..shape.nodes).map(|node| this.start_node(&this.program, node, &format!("n{node}"))).collect();
        for (node, port) in this.nodes.iter_mut().zip(&this.node_ports) {
            wait("a node", || {
                assert!(node.is_running(), "a node has exited: {}", node.last_words());
                listens(*port)
            });
        }
        wait("init", || this.run(&["init", "--if-new"]).status.success());
        let args =
            ["proxy", "--workers", "1", "--deadline-ms", "30000", "--listen", &format!("127.0.0.1:{proxy_port}")];
        this.proxy = Some(Running::start("", &this.path("proxy.log"), &this.program.path, &args).expect("a proxy"));
        wait("the proxy", || listens(proxy_port));
        wait("all shards", || this.client().ask("DBSIZE") == ":0");
        this
    }

    /// Starts a node on the data directory of this name.
    pub fn start_node(&self, program: &Program, node: usize, data: &str) -> Running {
        let (name, admin) = (format!("n{node}"), format!("127.0.0.1:{}", self.admin_ports[node]));
        let threads = program.threads.map(|threads| format!("--threads={threads}"));
        let mut line: Vec<&str> = program.wrapper.to_vec();
        line.extend([&program.path, "node", "--name", &name, "--data", data, "--admin-listen", &admin]);
        line.extend(threads.as_deref());
        Running::start("", &self.path(&format!("{name}.log")), line[0], &line[1..])
            .unwrap_or_else(|error| panic!("{}: {error}", line[0]))
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// A connection to the proxy.
    pub fn client(&self) -> Client {
        Client::connect(self.proxy_port)
    }

    /// The CPU time of all nodes.
    pub fn cpu(&self) -> Duration {
        self.nodes.iter().map(super::counters::process_cpu).sum()
    }

    /// The port of the node that leads the first shard.
    pub fn leader_port(&self) -> u16 {
        let status = self.json(&["status"]);
        let leader = status["shards"][0]["leader"].as_str().expect("a leader");
        self.node_ports[leader[1..].parse::<usize>().expect("a node's number")]
    }

    /// A key of this shard.
    pub fn key_of(&self, shard: usize) -> String {
        let is_there = |key: &String| self.json(&["where", key])["shard"] == format!("s{shard}");
        (0..10_000).map(|number| format!("{{{number}}}")).find(is_there).expect("every shard has keys")
    }

    fn json(&self, args: &[&str]) -> Value {
        let output = self.run(&[args, &["--json"]].concat());
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{args:?}: {output:?}"))
    }

    fn run(&self, args: &[&str]) -> Output {
        Command::new(&self.program.path).args(args).current_dir(self.dir()).output().expect("the program starts")
    }
}
