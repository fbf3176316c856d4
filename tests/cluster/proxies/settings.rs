//! What a proxy reports about itself, the nodes and other proxies.

use super::client;
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, until_true};

fn field(client: &mut Client, name: &str) -> f64 {
    let info = client.ask("info");
    let rest = info.split_once(name).unwrap_or_else(|| panic!("{name}: {info}")).1;
    rest.split(|it: char| it != '.' && !it.is_ascii_digit()).next().unwrap().parse().unwrap()
}

#[test]
fn info_measures_expiry_and_memory() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3], &[1, 2, 3]], &[]);
    cluster.await_health();
    let mut proxy = client(&cluster, 0);
    for number in 0..200 {
        proxy.ask(&format!("set short:{number} v px 1"));
        proxy.ask(&format!("set long:{number} v ex {}", 100_000 + number * 1000));
    }
    until_true("each key is counted once", || field(&mut proxy, "expired_keys:") as u64 == 200);
    let mut node = Client::open(&cluster.nodes["n1"].address, PATIENCE).unwrap();
    for client in [&mut proxy, &mut node] {
        until_true("the mean is near", || (field(client, "avg_ttl=") / 2e8 - 1.0).abs() < 0.1);
        assert!(client.ask("info memory").contains("mem_allocator:jemalloc-5."));
        assert!(field(client, "tcp_port:") > 0.0 && field(client, "maxclients:") > 0.0);
    }
    assert!((0.1..1000.0).contains(&field(&mut proxy, "mem_fragmentation_ratio:")));
    until_true("a proxy reports the resident memory of a node", || {
        let reported = field(&mut proxy, "used_memory_rss:");
        let mut nodes = cluster.nodes.values().map(|node| Client::open(&node.address, PATIENCE).unwrap());
        nodes.any(|mut node| (reported / field(&mut node, "used_memory_rss:") - 1.0).abs() < 0.01)
    });
    until_true("the ratio is that of the node's fields", || {
        let ratio = field(&mut node, "used_memory_rss:") / field(&mut node, "used_memory:");
        (field(&mut node, "mem_fragmentation_ratio:") / ratio - 1.0).abs() < 0.01
    });
    proxy.ask("config resetstat");
    assert_eq!(field(&mut proxy, "expired_keys:") as u64, 0);
    cluster.nodes.values_mut().for_each(|node| node.kill());
    ["n1", "n2", "n3"].into_iter().for_each(|node| cluster.start_node(node));
    cluster.await_health();
    let restarted = field(&mut proxy, "expired_keys:");
    assert_eq!(proxy.ask("set short v px 1"), "+OK");
    until_true("it counts again", || field(&mut proxy, "expired_keys:") > restarted);
    cluster.end();
}

#[test]
fn a_new_proxy_is_announced_and_has_its_parameters_and_zone() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.proxies.clear();
    cluster.start_proxy(&["--cluster-clients=shared"]);
    let [mut told, mut plain] = [0, 0].map(|proxy| client(&cluster, proxy));
    for client in [&mut told, &mut plain] {
        client.ask("hello 3");
        assert_eq!(client.ask("client maint_notifications on moving-endpoint-type none"), "+OK");
    }
    plain.ask("client maint_notifications off");
    told.ask("cluster slots");
    cluster.start_proxy(&[
        "--cluster-clients=shared",
        "--zone=moon",
        "--parameter=timeout=900,tcp-keepalive=9",
        "--parameter=slowlog-max-len=3",
    ]);
    let push = told.reply();
    assert!(push.starts_with(">3 $9 SMIGRATED :") && push.contains(&cluster.proxies[0].address), "{push}");
    assert_eq!(plain.ask("ping"), "+PONG");
    assert_eq!(
        client(&cluster, 1).ask("config get timeout tcp-keepalive slowlog-max-len"),
        "*6 $7 timeout $3 900 $13 tcp-keepalive $1 9 $15 slowlog-max-len $1 3"
    );
    plain.ask("script load return(1)");
    let status = String::from_utf8(cluster.run(&["status"]).stdout).unwrap();
    assert!(status.contains(&format!("proxies in zone moon: {}", cluster.proxies[1].address)), "{status}");
    assert!(status.contains("no node is in zone moon") && status.contains("such as the script cache"), "{status}");
    cluster.end();
}

#[test]
fn a_list_of_clients_that_is_too_long_is_an_error() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.start_proxy(&[]);
    let label = "x".repeat(64 << 10);
    let mut clients = Vec::from_iter((0..180).map(|_| client(&cluster, 0)));
    for client in &mut clients {
        for option in ["setname", "setinfo lib-name", "setinfo lib-ver"] {
            assert_eq!(client.ask(&format!("client {option} {label}")), "+OK");
        }
    }
    let mut asker = client(&cluster, 1);
    until_true("the list is refused", || asker.ask("client list").starts_with("-ERR the list of another proxy's"));
    cluster.end();
}
