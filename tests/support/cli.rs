//! Running operator commands against a `shards.toml` in a temporary directory.

use std::net::SocketAddr;
use std::process::Output;

use serde_json::Value;

use super::fake_cluster::FakeCluster;
use super::pontoon;

/// Runs `pontoon` with these arguments in an empty environment.
pub fn run(arguments: &[&str]) -> Output {
    pontoon().args(arguments).env_clear().output().unwrap()
}

pub fn out(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).unwrap().trim_end()
}

pub fn err(output: &Output) -> &str {
    std::str::from_utf8(&output.stderr).unwrap().trim_end()
}

pub fn json_of(output: &Output) -> Value {
    serde_json::from_str(out(output)).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// A file of these nodes, with a shard on all of them and one on the last alone.
pub fn file(version: u64, nodes: &[SocketAddr]) -> String {
    let mut text = format!("version = {version}\n");
    for (i, addr) in nodes.iter().enumerate() {
        text += &format!("[[node]]\nname = \"n{}\"\naddr = \"{addr}\"\n", i + 1);
    }
    let all: Vec<String> = (1..=nodes.len()).map(|i| format!("\"n{i}\"")).collect();
    text + &format!(
        "[[shard]]\nname = \"a\"\nnodes = [{}]\n[[shard]]\nname = \"b\"\nnodes = [\"n{}\"]\n",
        all.join(", "),
        nodes.len()
    )
}

/// A cluster bootstrapped from version 5 of the file, and that file.
pub fn founded() -> (FakeCluster, ConfigDir) {
    let (cluster, nodes) = FakeCluster::start(3);
    let home = ConfigDir::with(&file(5, &nodes));
    assert_eq!(run(&["init", "--config", &home.config()]).status.code(), Some(0));
    (cluster, home)
}

pub struct ConfigDir(pub tempfile::TempDir);

impl ConfigDir {
    pub fn with(text: &str) -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        std::fs::write(home.path("shards.toml"), text).unwrap();
        home
    }

    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    pub fn config(&self) -> String {
        self.path("shards.toml")
    }
}
