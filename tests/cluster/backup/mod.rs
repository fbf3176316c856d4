//! Backups of real clusters, and restores into others.

mod bucket;
mod clones;
mod defaults;
mod directory;
mod disk;
mod followers;
mod moments;
#[cfg(debug_assertions)]
mod poison;
mod recovery;
mod reverts;
mod secrets;
mod stopping;
mod takeover;
mod watched;

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::support::{Cluster, Process, config_text, free_ports, pontoon, printed, program, until};

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

/// What a command printed that succeeded.
fn done(output: &Output) -> String {
    assert!(output.status.success(), "{}", printed(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn refused(output: &Output, reason: &str) {
    assert!(output.status.code() == Some(1) && printed(output).contains(reason), "not `{reason}`: {}", printed(output));
}

/// Nodes that belong to no cluster yet.
fn empty_nodes(nodes: usize, shards: &[&[usize]]) -> Cluster {
    Cluster::before_init(program(), nodes, &config_text(1, &free_ports(nodes), shards), &[])
}

/// `pontoon backup --check`, which needs no cluster.
fn check(url: &str) -> Output {
    pontoon().args(["backup", url, "--check", "--json"]).output().unwrap()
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
    process: Process,
    log: PathBuf,
}

impl Follower {
    /// Returns when the present can be restored.
    fn start(cluster: &Cluster, url: &Path, flags: &[&str]) -> Self {
        let follower = Self::spawn(cluster, url, flags);
        follower.catch_up(cluster);
        follower
    }

    fn spawn(cluster: &Cluster, url: &Path, flags: &[&str]) -> Self {
        let log = cluster.dir.path().join("backup.log");
        let file = std::fs::OpenOptions::new().create(true).append(true).open(&log).unwrap();
        let mut command = pontoon();
        command.arg("backup").arg(url).args(["--follow", "--every", "300ms"]).args(flags);
        let process = Process::spawn(command.arg("--config").arg(cluster.config()).stdout(Stdio::null()).stderr(file));
        Self { process, log }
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
        self.process.signal("TERM");
        assert_eq!(self.process.wait(), Some(0), "{}", self.log());
    }
}
