//! Other ways to reach a proxy: Unix sockets, and discovery by Sentinel clients.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, until, until_true};

/// Sends a request on a new connection, and returns the first line of the reply.
fn ask(path: &Path, request: &str) -> String {
    let (mut stream, mut line) = (UnixStream::connect(path).unwrap(), String::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    BufReader::new(stream).read_line(&mut line).unwrap();
    line
}

#[test]
fn all_protocols_are_served_and_a_killed_proxy_takes_its_sockets_back() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let paths = ["redis", "memcached", "beanstalk"].map(|name| cluster.dir.path().join(name));
    let [redis, memcached, beanstalk] = paths.each_ref().map(|path| path.to_str().unwrap());
    let args = ["--unix-socket", redis, "--memcached-unix-socket", memcached, "--beanstalk-unix-socket", beanstalk];
    for round in 1..=2 {
        cluster.start_proxy(&args);
        assert_eq!(ask(&paths[0], "INCR n\r\n"), format!(":{round}\r\n"));
        assert_eq!(ask(&paths[1], "get n\r\n"), "VALUE n 0 1\r\n");
        assert!(ask(&paths[2], "put 0 0 60 1\r\nx\r\n").starts_with("INSERTED "));
        let second = cluster.run(&["proxy", "--listen", "127.0.0.1:0", "--unix-socket", redis]);
        assert!(String::from_utf8_lossy(&second.stderr).contains("choose another path with --unix-socket"));
        cluster.proxies.pop().unwrap().kill();
    }
    cluster.end();
}

#[test]
fn a_sentinel_client_finds_a_proxy_and_another_when_that_is_killed() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.start_proxy(&["--sentinel-name", "orders,mymaster"]);
    let addresses = Vec::from_iter(cluster.proxies.iter().map(|proxy| proxy.address.clone()));
    let ports = Vec::from_iter(addresses.iter().map(|address| address.rsplit(':').next().unwrap()));
    let mut second = Client::open(&addresses[1], PATIENCE).unwrap();
    let mut first = Client::open(&addresses[0], PATIENCE).unwrap();
    until_true("an agreed master", || {
        let [one, other] = [&mut first, &mut second].map(|it| it.ask("sentinel get-master-addr-by-name any"));
        assert!(ports.iter().any(|port| other.ends_with(&format!(" {port}"))), "{other}");
        one == other
    });
    assert!(second.ask("sentinel masters").contains("orders"));
    until_true("the other proxy", || second.ask("sentinel sentinels any").contains(&format!(" {} ", ports[0])));

    // What a client library does: ask each Sentinel in turn, and check the role of the server that it names.
    let increment = || {
        let mut master = until("a master that runs", || {
            let mut sentinel = addresses.iter().find_map(|address| Client::open(address, PATIENCE).ok()).unwrap();
            let reply = sentinel.ask("sentinel get-master-addr-by-name mymaster");
            let words: Vec<&str> = reply.split(' ').collect();
            Client::open(&format!("{}:{}", words[2], words[4]), PATIENCE).map_err(|error| error.to_string())
        });
        assert!(master.ask("role").contains("master"));
        master.ask("incr n")
    };
    assert_eq!(increment(), ":1");
    cluster.proxies.remove(0).kill();
    assert_eq!(increment(), ":2");
    let mut node = Client::open(&cluster.nodes["n1"].address, PATIENCE).unwrap();
    assert!(node.ask("sentinel masters").starts_with("-ERR SENTINEL needs a proxy"));
    cluster.end();
}
