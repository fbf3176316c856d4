//! What `status`, the metrics and the readiness probe show of a node's threads and engines.

use crate::support::resp::Client;
use crate::support::{
    Cluster, PATIENCE, await_text, config_text, free_ports, metric, probe, program, until, until_true,
};

/// One node with two threads and one shard, and the address of its metrics.
fn start() -> (Cluster, String) {
    let ports = free_ports(2);
    let admin = format!("127.0.0.1:{}", ports[1]);
    let flags = ["--threads", "2", "--admin-listen", &admin];
    let mut cluster = Cluster::before_init(program(), 0, &config_text(1, &ports[..1], &[&[1]]), &flags);
    let node = cluster.try_start_node_under(&["env", "PONTOON_STALL_KEY=stall-here"], "n1").unwrap();
    cluster.nodes.insert("n1".to_owned(), node);
    cluster.init();
    cluster.start_proxy(&[]);
    until("the node is ready", || probe(&admin, "/readyz"));
    (cluster, admin)
}

fn status_text(cluster: &Cluster) -> String {
    String::from_utf8(cluster.run(&["status", "--verbose"]).stdout).unwrap()
}

fn of_a(admin: &str, name: &str) -> Option<u64> {
    metric(admin, &format!("pontoon_node_{name}{{shard=\"a\"}} "))
}

#[test]
fn a_busy_shard_and_its_slow_commands_are_shown() {
    let (cluster, admin) = start();
    let mut client = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
    let items: Vec<String> = (0..10_000).map(|number| number.to_string()).collect();
    until_true("a share of a CPU, and a slow read", || {
        client.ask(&format!("RPUSH list {}", items.join(" ")));
        client.ask("SORT_RO list LIMIT 0 1");
        let shard = cluster.shard("a");
        shard["cpu_percent"].as_u64() > Some(0) && shard["slow_reads"].as_u64() > Some(0)
    });
    assert_eq!(cluster.status()["nodes"][0]["threads"], 2);
    await_text(&["CPU of n1: 2 threads, longest turn ", "slow commands by shard: a ("], || status_text(&cluster));
    assert_eq!((metric(&admin, "pontoon_node_threads "), of_a(&admin, "cpu_limited")), (Some(2), Some(0)));
    assert!(of_a(&admin, "busy_microseconds_total") > Some(0) && of_a(&admin, "slow_reads_total") > Some(0));
    cluster.end();
}

/// Only debug builds know `PONTOON_STALL_KEY`.
#[cfg(debug_assertions)]
#[test]
fn a_node_reports_a_stalled_engine_while_it_lasts() {
    use std::sync::atomic::{AtomicBool, Ordering};

    let (cluster, admin) = start();
    let (mut client, is_seen) = (Client::open(&cluster.proxies[0].address, PATIENCE).unwrap(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let began = std::time::Instant::now();
            while !is_seen.load(Ordering::Relaxed) && began.elapsed() < PATIENCE {
                client.ask("GET stall-here");
            }
        });
        crate::support::await_unready(&admin, "/readyz", "the replica of shard a is not responding");
        until_true("not readable", || of_a(&admin, "readable") == Some(0));
        until_true("stalled", || of_a(&admin, "stalled_milliseconds") > Some(1000));
        await_text(&["shard a is not responding on n1"], || status_text(&cluster));
        is_seen.store(true, Ordering::Relaxed);
    });
    until("the node is ready again", || probe(&admin, "/readyz"));
    until_true("the long turn", || metric(&admin, "pontoon_node_longest_turn_microseconds ") >= Some(3_000_000));
    cluster.end();
}

#[cfg(debug_assertions)]
#[test]
fn info_on_the_port_of_a_node_counts_the_keys_of_a_stalled_engine() {
    let (cluster, admin) = start();
    let [mut stalled, mut other] = [(); 2].map(|()| Client::open(&cluster.nodes["n1"].address, PATIENCE).unwrap());
    assert_eq!(other.ask("SET key value"), "+OK");
    stalled.send("GET stall-here");
    crate::support::await_unready(&admin, "/readyz", "the replica of shard a is not responding");
    let info = other.ask("INFO keyspace");
    assert!(info.contains("db0:keys=1,"), "{info}");
    cluster.end();
}
