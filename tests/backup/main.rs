//! Backups of real clusters, and restores into others.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[allow(dead_code, reason = "these stories need a part of it")]
#[path = "../cluster/harness.rs"]
mod harness;

mod bucket;
mod directory;
mod moments;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use harness::{Cluster, PONTOON, config_text, free_ports, until};
use serde_json::Value;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// What a command printed that succeeded.
fn done(output: &Output) -> String {
    assert!(output.status.success(), "{}", said(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn refused(output: &Output, reason: &str) {
    assert!(output.status.code() == Some(1) && said(output).contains(reason), "not `{reason}`: {}", said(output));
}

/// Nodes that belong to no cluster yet.
fn empty_nodes(nodes: usize, shards: &[&[usize]]) -> Cluster {
    Cluster::before_init(PONTOON, nodes, &config_text(1, &free_ports(nodes), shards), &[])
}

/// `pontoon backup --check`, which needs no cluster.
fn check(url: &str) -> Output {
    Command::new(PONTOON).args(["backup", url, "--check", "--json"]).output().unwrap()
}

/// The moments that a backup without damage can restore.
fn spans(url: &str) -> Vec<(u64, u64)> {
    let found: Value = serde_json::from_str(&done(&check(url))).unwrap();
    let of = |span: &Value| (span["from_ms"].as_u64().unwrap(), span["until_ms"].as_u64().unwrap());
    found["spans"].as_array().unwrap().iter().map(of).collect()
}

fn at(ms: u64) -> String {
    format!("--at=@{}.{:03}", ms / 1000, ms % 1000)
}

/// `pontoon backup --follow`, while it runs.
struct Follower {
    child: Child,
    log: PathBuf,
}

impl Follower {
    /// Returns when the present can be restored.
    fn start(cluster: &Cluster, url: &Path, flags: &[&str]) -> Self {
        let log = cluster.dir.path().join("backup.log");
        let file = std::fs::OpenOptions::new().create(true).append(true).open(&log).unwrap();
        let mut command = Command::new(PONTOON);
        command.arg("backup").arg(url).args(["--follow", "--every", "300ms"]).args(flags);
        let child = command.arg("--config").arg(cluster.config()).stdout(Stdio::null()).stderr(file).spawn().unwrap();
        let follower = Self { child, log };
        follower.catch_up(cluster);
        follower
    }

    fn catch_up(&self, cluster: &Cluster) {
        let now = now_ms();
        until("a backup of the present", || {
            if cluster.status()["backup"]["until_ms"].as_u64() >= Some(now) { Ok(()) } else { Err(self.log()) }
        });
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// As a service manager does it.
    fn stop(mut self) {
        assert!(Command::new("kill").arg(self.child.id().to_string()).status().unwrap().success());
        assert!(self.child.wait().unwrap().success(), "{}", self.log());
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
