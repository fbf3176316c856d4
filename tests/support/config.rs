//! `shards.toml` files for tests, and free ports for their nodes.

use std::collections::btree_map::{BTreeMap, Entry};
use std::fmt::Write as _;
use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::sync::Mutex;

use serde_json::Value;

use super::{Cluster, until};

/// The `shards.toml` section that turns off leader balancing, so that leaders stay where a test puts them.
pub const NO_BALANCE: &str = "[balance]\nauto = false\n";

/// Free local ports, below the ephemeral range.
pub fn free_ports(count: usize) -> Vec<u16> {
    use std::sync::atomic::{AtomicU16, Ordering};
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let spread = (std::process::id() % 64) as u16 * 150;
    std::iter::repeat_with(|| 20_000 + (spread + NEXT.fetch_add(1, Ordering::Relaxed)) % 10_000)
        .filter(|&port| claim_block_of(port) && TcpListener::bind(("127.0.0.1", port)).is_ok())
        .take(count)
        .collect()
}

/// Claims the ports around this one until the process ends, so that a concurrent test program cannot take the port of a node that is down.
/// The claim is a UDP socket on the block's first port. Returns `false` if another process has it.
fn claim_block_of(port: u16) -> bool {
    const BLOCK_PORTS: u16 = 50;
    static CLAIMS: Mutex<BTreeMap<u16, UdpSocket>> = Mutex::new(BTreeMap::new());
    let first = port - port % BLOCK_PORTS;
    match CLAIMS.lock().unwrap().entry(first) {
        Entry::Occupied(_) => true,
        Entry::Vacant(entry) => UdpSocket::bind(("127.0.0.1", first)).map(|socket| entry.insert(socket)).is_ok(),
    }
}

/// A `shards.toml` of shards `a`, `b`, ... over nodes `n1`, `n2`, ...
pub fn config_text(version: u64, ports: &[u16], shards: &[&[usize]]) -> String {
    let mut text = format!("version = {version}\n{NO_BALANCE}");
    for (number, port) in (1..).zip(ports) {
        writeln!(text, "[[node]]\nname = \"n{number}\"\naddr = \"127.0.0.1:{port}\"").unwrap();
    }
    for (letter, nodes) in ('a'..).zip(shards) {
        let nodes: Vec<_> = nodes.iter().map(|n| format!("\"n{n}\"")).collect();
        writeln!(text, "[[shard]]\nname = \"{letter}\"\nnodes = [{}]", nodes.join(", ")).unwrap();
    }
    text
}

/// A `shards.toml` that a test edits: nodes by number, shards with their nodes, and the catalog's nodes.
pub struct ConfigFile {
    pub version: u64,
    pub ports: Vec<u16>,
    pub nodes: Vec<usize>,
    pub shards: Vec<(&'static str, Vec<usize>)>,
    pub catalog: Option<Vec<usize>>,
    /// The `[memory]` table, if any.
    pub memory: &'static str,
}

impl ConfigFile {
    /// The file that a cluster of all these nodes was started with.
    pub fn of(cluster: &Cluster, nodes: usize, shards: &[(&'static str, &[usize])]) -> Self {
        let text = fs::read_to_string(cluster.config()).unwrap();
        let addresses = text.lines().filter_map(|line| line.strip_prefix("addr = \"127.0.0.1:")?.strip_suffix('"'));
        let ports = addresses.map(|port| port.parse().unwrap()).collect();
        let shards = shards.iter().map(|(name, nodes)| (*name, nodes.to_vec())).collect();
        Self { version: 1, ports, nodes: (1..=nodes).collect(), shards, catalog: None, memory: "" }
    }

    /// Changes the file of the cluster, with a higher version.
    pub fn save(&mut self, cluster: &Cluster) {
        self.version += 1;
        self.save_as_it_is(cluster);
    }

    pub fn save_as_it_is(&self, cluster: &Cluster) {
        let temporary = cluster.dir.path().join("shards.toml.new");
        fs::write(&temporary, self.text()).unwrap();
        fs::rename(&temporary, cluster.config()).unwrap();
        fs::write(cluster.dir.path().join("operators.toml"), self.text()).unwrap();
    }

    pub fn text(&self) -> String {
        let list = |nodes: &[usize]| nodes.iter().map(|n| format!("\"n{n}\"")).collect::<Vec<_>>().join(", ");
        let mut text = format!("version = {}\n", self.version);
        if let Some(nodes) = &self.catalog {
            writeln!(text, "catalog = {{ nodes = [{}] }}", list(nodes)).unwrap();
        }
        for number in &self.nodes {
            writeln!(text, "[[node]]\nname = \"n{number}\"\naddr = \"127.0.0.1:{}\"", self.ports[number - 1]).unwrap();
        }
        for (name, nodes) in &self.shards {
            writeln!(text, "[[shard]]\nname = \"{name}\"\nnodes = [{}]", list(nodes)).unwrap();
        }
        text + NO_BALANCE + self.memory
    }

    /// Waits until the cluster matches the file: exactly these members exist and vote, and no work is pending.
    pub fn await_done(&self, cluster: &Cluster) {
        until("the members are those of the file", || {
            let status = cluster.status();
            let mut done = status["version"] == self.version && status["changes"].as_array().is_some_and(Vec::is_empty);
            for (name, nodes) in &self.shards {
                let shard = status["shards"].as_array().unwrap().iter().find(|s| s["name"] == *name);
                done &= shard.is_some_and(|shard| are_members(shard, nodes));
            }
            if let Some(nodes) = &self.catalog {
                done &= are_members(&status["catalog"], nodes);
            }
            let alive: Vec<_> = status["nodes"].as_array().unwrap().iter().map(|node| node["name"].clone()).collect();
            done &= alive.len() == self.nodes.len();
            let logs = || self.nodes.iter().map(|n| cluster.log(&format!("n{n}"))).collect::<Vec<_>>().join("\n\n");
            if done { Ok(()) } else { Err(format!("{status}\n{}", logs())) }
        });
    }
}

fn are_members(group: &Value, nodes: &[usize]) -> bool {
    let mut found: Vec<String> = Vec::new();
    for replica in group["replicas"].as_array().unwrap() {
        let votes = replica["role"] == "leader" || replica["role"] == "follower";
        if !votes || replica["lag"] != 0 {
            return false;
        }
        found.push(replica["node"].as_str().unwrap().to_owned());
    }
    let mut wanted: Vec<String> = nodes.iter().map(|n| format!("n{n}")).collect();
    found.sort();
    wanted.sort();
    found == wanted && group["leader"].is_string()
}
