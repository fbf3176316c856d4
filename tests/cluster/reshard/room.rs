//! Moves and restores into nodes that are nearly full.

use pontoon::topology::Slot;

use super::{put, settle};
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, config_text, free_ports, printed, until_true};

fn fill(client: &mut Client, tag: &str, count: usize) {
    let value = "v".repeat(100_000);
    for number in 0..count {
        assert_eq!(client.ask_words(&["set", &format!("{{{tag}}}{number}"), &value, "ex", "9000"]), "+OK");
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_large_slot_waits_for_room_on_every_node_and_holds_back_no_other() {
    let tables = "[placement]\nshards = 1\nreplicas = 3\n[memory]\nlimit = '20mb'\n";
    let text = config_text(1, &free_ports(3), &[]) + tables;
    let mut cluster = Cluster::start_with(3, &text, &["--move-bytes-per-second", "200mb"]);
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    for is_high in [false, true] {
        let mut tags = (0..).map(|number: u32| number.to_string());
        fill(&mut client, &tags.find(|tag| (Slot::of_key(tag.as_bytes()).number() >= 8192) == is_high).unwrap(), 55);
    }
    let mut small = Client::open(&cluster.nodes["n3"].address, PATIENCE).unwrap();
    assert_eq!(small.ask("config set maxmemory 15mb"), "+OK");
    let plan = printed(&cluster.run(&["reshard", "add-shard", "more", "--dry-run"]));
    assert!(plan.contains("node `n3` has no room for a second copy") && plan.contains("will wait"), "{plan}");
    put(&cluster.config(), &text.replace("version = 1", "version = 2").replace("shards = 1", "shards = 2"));
    until_true("all other slots move", || cluster.status()["progress"]["slots_left"] == 1);
    let says_why = |cluster: &Cluster| printed(&cluster.run(&["status"])).contains("node n3 has no room for a copy");
    until_true("the move waits", || says_why(&cluster));
    cluster.nodes.get_mut("n1").unwrap().kill();
    cluster.start_node("n1");
    until_true("it still waits", || says_why(&cluster));
    let total = cluster.status()["progress"]["slots_done"].as_u64().unwrap() + 1;
    assert!(plan.contains(&format!(" {total} ")), "{total} slots in all, but: {plan}");
    assert_eq!(small.ask("config set maxmemory 0"), "+OK");
    settle(&cluster, 2);
    assert_eq!(client.ask("dbsize"), ":110");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_copy_is_undone_when_clients_use_its_room() {
    let cluster = Cluster::start(2, &[&[1], &[2]], &["--max-memory", "20mb", "--move-bytes-per-second", "100kb"]);
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    let tag_in = |slot: u16| (0_u32..).map(|it| it.to_string()).find(|it| Slot::of_key(it.as_bytes()).number() == slot);
    fill(&mut client, &tag_in(0).unwrap(), 100);
    let first = cluster.status()["shards"][0]["name"].as_str().unwrap().to_owned();
    let edit = cluster.run(&["reshard", "remove-shard", &first, "--yes"]);
    assert!(edit.status.success(), "{edit:?}");
    let sent_bytes = || cluster.status()["progress"]["moves"][0]["bytes_moved"].as_u64();
    until_true("the large slot is being copied", || sent_bytes() > Some(100_000));
    fill(&mut client, &tag_in(16_000).unwrap(), 140);
    until_true("the move waits", || printed(&cluster.run(&["status"])).contains("node n2 has no room for a copy"));
    assert_eq!(client.ask("dbsize"), ":240");
    cluster.end();
}

#[test]
fn a_forced_restore_stops_when_the_cluster_is_full() {
    let cluster = Cluster::start(1, &[&[1]], &["--max-memory", "8mb"]);
    let proxy = &cluster.proxies[0].address;
    let mut client = Client::open(proxy, PATIENCE).unwrap();
    fill(&mut client, "old", 60);
    let backup = cluster.data("backup");
    assert!(cluster.run(&["backup", backup.to_str().unwrap()]).status.success());
    client.ask("flushall");
    fill(&mut client, "new", 60);
    let mut restore = crate::support::pontoon();
    let output = restore.arg("restore").arg(&backup).args(["--to", proxy, "--force"]).output().unwrap();
    assert!(!output.status.success() && printed(&output).contains("the memory of the cluster is full"), "{output:?}");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_volatile_cache_evicts_for_a_move_that_cannot_proceed_otherwise() {
    let tables = "[placement]\nshards = 3\nreplicas = 1\n[memory]\nlimit = '12mb'\npolicy = 'volatile-lru'\n";
    let cluster = Cluster::start_with(1, &(config_text(1, &free_ports(1), &[]) + tables), &[]);
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    let tag_in = |slot: u16| (0_u32..).map(|it| it.to_string()).find(|it| Slot::of_key(it.as_bytes()).number() == slot);
    assert_eq!(client.ask("set lasting 1"), "+OK");
    fill(&mut client, &tag_in(16_000).unwrap(), 60);
    fill(&mut client, &tag_in(0).unwrap(), 50);
    // It is the oldest automatic shard, and has no table.
    let plan = printed(&cluster.run(&["reshard", "remove-shard", "s1", "--yes"]));
    assert!(plan.contains("the move will evict keys"), "{plan}");
    settle(&cluster, 2);
    assert!(cluster.shard("s2")["slots"] == 8192 && cluster.shard("s3")["slots"] == 8192);
    let keys: u32 = client.ask("dbsize")[1..].parse().unwrap();
    assert!((50..111).contains(&keys), "{keys} keys are left");
    assert_eq!(client.ask("exists lasting"), ":1");
    cluster.end();
}
