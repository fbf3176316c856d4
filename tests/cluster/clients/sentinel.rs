//! Clients that are configured for Sentinel.

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, until_true};

#[test]
fn a_sentinel_client_finds_a_proxy_and_another_when_that_is_killed() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.start_proxy(&["--sentinel-name", "orders,mymaster"]);
    let addresses = Vec::from_iter(cluster.proxies.iter().map(|proxy| proxy.address.clone()));
    let ports = Vec::from_iter(addresses.iter().map(|address| address.rsplit(':').next().unwrap()));
    let mut second = Client::open(&addresses[1], PATIENCE).unwrap();
    assert!(second.ask("sentinel get-master-addr-by-name any").ends_with(&format!(" {}", ports[1])));
    assert!(second.ask("sentinel masters").contains("orders"));
    until_true("the other proxy", || second.ask("sentinel sentinels any").contains(&format!(" {} ", ports[0])));

    // What a client library does: ask each Sentinel in turn, and check the role of the server that it names.
    let increment = || {
        let mut sentinel = addresses.iter().find_map(|address| Client::open(address, PATIENCE).ok()).unwrap();
        let reply = sentinel.ask("sentinel get-master-addr-by-name mymaster");
        let words: Vec<&str> = reply.split(' ').collect();
        let mut master = Client::open(&format!("{}:{}", words[2], words[4]), PATIENCE).unwrap();
        assert!(master.ask("role").contains("master"));
        master.ask("incr n")
    };
    assert_eq!(increment(), ":1");
    cluster.proxies.remove(0).kill();
    assert_eq!(increment(), ":2");
    cluster.end();
}
