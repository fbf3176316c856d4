//! A replica that arrives on a node with too little memory (M26).

use redis::Connection;

use crate::support::{
    Cluster, LONGEST_DEADLINE, await_rebuilt, await_text, config_text, free_ports, printed, program, wipe,
};

const KEYS: u64 = 100;

/// Stores 100 MiB, and replaces one node by an empty one that is short at less than that.
fn with_small_new_node(policy: &str) -> (Cluster, Connection) {
    let text = format!("{}[memory]\npolicy = '{policy}'\n", config_text(1, &free_ports(3), &[&[1, 2, 3]]));
    let mut cluster = Cluster::before_init(program(), 3, &text, &[]);
    cluster.init();
    cluster.start_proxy(&[LONGEST_DEADLINE]);
    let mut client = cluster.connect();
    for number in 0..KEYS {
        redis::cmd("SETRANGE").arg(number).arg((1 << 20) - 1).arg("x").exec(&mut client).unwrap();
    }
    wipe(&mut cluster, "n3");
    cluster.start_node_with("n3", "--total-memory=128mb");
    (cluster, client)
}

fn count_keys(client: &mut Connection) -> u64 {
    redis::cmd("DBSIZE").query(client).unwrap()
}

#[test]
fn m26_a_replica_that_does_not_fit_waits_and_status_says_what_is_missing() {
    let (mut cluster, mut client) = with_small_new_node("noeviction");
    for _ in ["at first", "after a crash"] {
        await_text(&["the replica of shard a waits for", "more memory"], || printed(&cluster.run(&["status"])));
        cluster.nodes.get_mut("n3").unwrap().kill();
        cluster.start_node_with("n3", "--total-memory=128mb");
    }
    assert_eq!(count_keys(&mut client), KEYS);
    redis::cmd("DEL").arg(Vec::from_iter(20..KEYS)).exec(&mut client).unwrap();
    await_rebuilt(&cluster, "n3", &["a"]);
    cluster.end();
}

#[test]
fn a_cache_evicts_until_its_new_replica_fits() {
    let (cluster, mut client) = with_small_new_node("allkeys-lru");
    await_rebuilt(&cluster, "n3", &["a"]);
    let keys = count_keys(&mut client);
    assert!((16..=32).contains(&keys), "{keys} keys are left for a limit of 32 MiB");
    cluster.end();
}
