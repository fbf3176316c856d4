//! Upgrades and restores of full nodes of release 0.8.0, whose limits counted prices instead of footprints.

use redis::Connection;

use crate::releases;
use crate::support::{Cluster, LONGEST_DEADLINE, config_text, free_ports, program, until, until_bulk, until_true};
use crate::upgrade::{restart_by, run};

/// Its limit on data is 48 MiB.
const CONTAINER: &str = "--total-memory=160mb";
/// The footprint of these is far above their price.
const SHORT_VALUE: &str = "redis.call('SET', key, 'twenty bytes of text', 'EX', 9999)";
/// The footprint of these is below their price.
const SMALL_HASH: &str =
    "redis.call('HSET', key, 'a', 'value', 'b', 'value', 'c', 'value', 'd', 'value', 'e', 'value')";

struct FullNode {
    cluster: Cluster,
    policy: &'static str,
    keys: u64,
}

fn one_node(program: &str, policy: &str) -> Cluster {
    let text = format!("{}[memory]\npolicy = '{policy}'\n", config_text(1, &free_ports(1), &[&[1], &[1]]));
    Cluster::before_init(program, 1, &text, &[CONTAINER])
}

fn count_keys(cluster: &Cluster) -> u64 {
    until_bulk("a count", || redis::cmd("DBSIZE").query(&mut cluster.connect()).map_err(|error| error.to_string()))
}

/// Adds 1000 keys.
fn add_keys(client: &mut Connection, write: &str, batch: u64) -> redis::RedisResult<()> {
    let script = format!("for i = 1, 1000 do local key = KEYS[1] .. i; {write} end");
    redis::cmd("EVAL").arg(script).arg(1).arg(format!("{{user:{batch:05}}}:")).exec(client)
}

impl FullNode {
    /// Fills a node of 0.8.0 until it evicts keys or refuses writes.
    fn of_old_release(policy: &'static str, write: &str) -> Self {
        let mut cluster = one_node(&releases::program_of("0.8.0"), policy);
        cluster.init();
        cluster.start_proxy(&[LONGEST_DEADLINE]);
        let mut client = cluster.connect();
        let is_full =
            |batch: &u64| add_keys(&mut client, write, *batch).is_err() || count_keys(&cluster) <= batch * 1000;
        (0..).find(is_full);
        // A cache may still be evicting.
        let keys = until("a steady count", || {
            let node = &cluster.status()["nodes"][0];
            let is_steady =
                policy == "noeviction" || node["memory_bytes"].as_u64() <= node["memory_limit_bytes"].as_u64();
            if is_steady { Ok(count_keys(&cluster)) } else { Err(node.to_string()) }
        });
        assert!(keys > 100_000, "{keys}");
        Self { cluster, policy, keys }
    }

    fn start_new_release(&mut self) {
        self.cluster.proxies.clear();
        restart_by(&mut self.cluster, program());
        self.cluster.start_proxy(&[LONGEST_DEADLINE]);
        assert_eq!(count_keys(&self.cluster), self.keys);
    }

    /// Restores its backup with today's release, into a container of the same size. Returns what the command has printed.
    fn restored_twin(self) -> (Self, String) {
        let backup = self.cluster.data("backup").display().to_string();
        assert!(run(&self.cluster, &["backup", &backup]).0);
        let mut cluster = one_node(program(), self.policy);
        let (is_restored, text) = run(&cluster, &["restore", &backup]);
        assert!(is_restored, "{text}");
        // Today's `verify` does not talk to the old release.
        self.cluster.abandon();
        cluster.start_proxy(&[LONGEST_DEADLINE]);
        assert_eq!(count_keys(&cluster), self.keys);
        (Self { cluster, ..self }, text)
    }

    /// Returns why the cluster stays below feature level 8.
    fn refusal(&self) -> String {
        let text = until("a refusal that names a limit", || {
            let (is_finished, text) = run(&self.cluster, &["upgrade", "--finish"]);
            assert!(!is_finished, "{text}");
            if text.contains("configure a limit of") { Ok(text) } else { Err(text) }
        });
        assert_eq!(count_keys(&self.cluster), self.keys);
        text
    }

    fn await_raise(&self) {
        until_true("feature level 8", || self.cluster.status()["level"] == 8);
    }

    /// Checks that it takes writes, also after a crash. Returns how many of its old keys are left.
    fn end(mut self) -> u64 {
        let write = |cluster: &Cluster| {
            let set = || redis::cmd("SET").arg("new").arg(1).exec(&mut cluster.connect());
            until_bulk("a write", || set().map_err(|error| error.to_string()));
        };
        write(&self.cluster);
        self.cluster.nodes.clear();
        self.cluster.start_node("n1");
        write(&self.cluster);
        let keys = count_keys(&self.cluster) - 1;
        self.cluster.end();
        keys
    }
}

#[test]
fn a_full_cache_of_short_values_evicts_only_if_its_operator_accepts_that() {
    let mut node = FullNode::of_old_release("allkeys-lru", SHORT_VALUE);
    node.start_new_release();
    let refusal = node.refusal();
    assert!(refusal.contains("evict") && refusal.contains("--allow-eviction"), "{refusal}");
    until_true("the end of the upgrade", || run(&node.cluster, &["upgrade", "--finish", "--allow-eviction"]).0);
    let keys = node.keys;
    until_bulk("eviction", || {
        let left = count_keys(&node.cluster);
        if left < keys * 2 / 3 { Ok(()) } else { Err(format!("{left} of {keys} keys")) }
    });
    assert!(node.end() > keys / 2);
}

#[test]
fn a_full_store_of_small_hashes_keeps_its_keys_and_gains_room() {
    let mut node = FullNode::of_old_release("noeviction", SMALL_HASH);
    node.start_new_release();
    node.await_raise();
    let keys = node.keys;
    assert_eq!(node.end(), keys);
}

#[test]
fn a_full_backup_restores_whole_into_a_container_of_the_same_size() {
    let (twin, text) = FullNode::of_old_release("allkeys-lru", SHORT_VALUE).restored_twin();
    assert!(text.contains("evicts nothing"), "{text}");
    let refusal = twin.refusal();
    let limit = refusal.split("a limit of ").last().and_then(|rest| rest.split(' ').next()).unwrap();
    redis::cmd("CONFIG").arg("SET").arg("maxmemory").arg(limit).exec(&mut twin.cluster.connect()).unwrap();
    twin.await_raise();
    let keys = twin.keys;
    assert_eq!(twin.end(), keys);

    let (twin, text) = FullNode::of_old_release("noeviction", SMALL_HASH).restored_twin();
    assert!(!text.contains("evicts nothing"), "{text}");
    let keys = twin.keys;
    assert_eq!(twin.end(), keys);
}
