//! With default flags, a command covers all proxies, and replies are those of one Redis.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::{client, key, start};
use crate::support::{LONGEST_DEADLINE, PATIENCE, free_ports, until_true};

fn connect(address: &str) -> BufReader<TcpStream> {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    BufReader::new(stream)
}

/// Sends a request of a text protocol, and returns the first line of its reply.
fn ask(connection: &mut BufReader<TcpStream>, request: &str) -> String {
    connection.get_mut().write_all(format!("{request}\r\n").as_bytes()).unwrap();
    let mut line = String::new();
    connection.read_line(&mut line).unwrap();
    line.trim_end().to_owned()
}

#[test]
fn clients_are_listed_paused_and_killed_at_every_proxy() {
    let cluster = start("", 2, &[LONGEST_DEADLINE]);
    let [mut admin, mut worker] = [0, 1].map(|proxy| client(&cluster, proxy));
    assert_eq!([worker.ask("client setname worker"), worker.ask("set k old")], ["+OK"; 2]);
    until_true("the worker is listed", || admin.ask("client list").contains("name=worker "));
    assert_eq!(admin.ask("client pause 600000 write"), "+OK");
    worker.send("set k new");
    assert_eq!(admin.ask("get k"), "$3 old");
    assert_eq!([admin.ask("client unpause"), worker.reply()], ["+OK"; 2]);
    assert_ne!(admin.ask("client kill type normal"), ":0");
    assert!(worker.read().is_err());
    cluster.end();
}

#[test]
fn event_classes_and_functions_change_at_every_proxy() {
    let mut cluster = start("", 2, &[LONGEST_DEADLINE]);
    let [mut admin, mut other] = [0, 1].map(|proxy| client(&cluster, proxy));
    assert_eq!([other.ask("set k v"), admin.ask("set k v")], ["+OK"; 2]);
    assert!(admin.ask("config set notify-keyspace-events Km").starts_with("-ERR"));
    assert_eq!(admin.ask("config set notify-keyspace-events Ex"), "+OK");
    assert!(other.ask("config get notify-keyspace-events").ends_with(" xE"));
    for version in 0..20 {
        let library = format!("#!lua name=lib\nredis.register_function('version', function() return {version} end)");
        assert_eq!(admin.ask_words(&["function", "load", "replace", &library]), "$3 lib");
        assert_eq!(other.ask("fcall version 1 k"), format!(":{version}"));
    }
    assert_eq!(admin.ask("function delete lib"), "+OK");
    assert_eq!(other.ask("fcall version 1 k"), "-ERR Function not found");
    cluster.start_proxy(&[]);
    until_true("a new proxy has them", || {
        client(&cluster, 2).ask("config get notify-keyspace-events").ends_with(" xE")
    });
    cluster.end();
}

#[test]
fn a_tube_has_its_watchers_at_every_proxy() {
    let mut cluster = start("", 0, &[]);
    let addresses = Vec::from_iter(free_ports(2).into_iter().map(|port| format!("127.0.0.1:{port}")));
    for address in &addresses {
        cluster.start_proxy(&["--beanstalk-listen", address, LONGEST_DEADLINE]);
    }
    let mut worker = connect(&addresses[0]);
    assert_eq!(ask(&mut worker, "watch mail"), "WATCHING 2");
    until_true("the other proxy counts the worker", || {
        let mut monitor = connect(&addresses[1]);
        let length = ask(&mut monitor, "stats-tube mail").strip_prefix("OK ").map_or(0, |it| it.parse().unwrap());
        let mut stats = String::new();
        monitor.take(length).read_to_string(&mut stats).unwrap();
        stats.contains("current-watching: 1")
    });
    cluster.end();
}

#[test]
fn a_failure_that_gets_no_reply_closes_the_connection() {
    let mut cluster = start("", 0, &[]);
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_proxy(&["--memcached-listen", &address, "--deadline-ms=500"]);
    let (mut cache, mut muted, price) = (connect(&address), connect(&cluster.proxies[0].address), key(0, "price"));
    until_true("the shard serves", || ask(&mut cache, &format!("set {price} 0 0 1\r\n1")) == "STORED");
    assert!(ask(&mut cache, &format!("add {price} 0 0 1 noreply\r\n2\r\nversion")).starts_with("VERSION"));
    cluster.nodes.get_mut("n1").unwrap().kill();
    assert_eq!(ask(&mut cache, &format!("delete {price} noreply")), "");
    assert_eq!(ask(&mut muted, &format!("client reply off\r\ndel {price}")), "");
    cluster.abandon();
}

#[test]
fn the_messages_of_a_transaction_keep_their_order_and_a_script_counts_any_channel() {
    let cluster = start("", 2, &[LONGEST_DEADLINE]);
    let [mut publisher, mut subscriber] = [0, 1].map(|proxy| client(&cluster, proxy));
    subscriber.ask("subscribe user:7");
    let script = "redis.call('incr', KEYS[1]) return redis.call('publish', 'user:' .. ARGV[1], 'result')";
    let keys = [0, 1].map(|shard| key(shard, "results"));
    for key in &keys {
        until_true("the script counts the subscriber", || {
            let count = publisher.ask_words(&["eval", script, "1", key, "7"]);
            assert!(subscriber.reply().ends_with("result"));
            count == ":1"
        });
    }
    for key in keys.iter().cycle().take(20) {
        let transaction: [&[&str]; 6] = [
            &["multi"],
            &["publish", "user:7", "started"],
            &["eval", script, "1", key, "7"],
            &["publish", "user:7", "finished"],
            &["exec"],
            &["publish", "user:7", "later"],
        ];
        publisher.write(&transaction).unwrap();
        assert_eq!(transaction.map(|_| publisher.reply())[4], "*3 :1 :1 :1");
        for expected in ["started", "result", "finished", "later"] {
            assert!(subscriber.reply().ends_with(expected), "{expected}");
        }
    }
    let idle = publisher.ask_words(&[
        "eval",
        "redis.call('incr', KEYS[1]) return redis.call('object', 'idletime', KEYS[1])",
        "1",
        &keys[0],
    ]);
    assert!(idle.starts_with("-ERR OBJECT IDLETIME is not available"), "{idle}");
    assert!(publisher.ask("bgsave").contains("pontoon backup"));
    cluster.end();
}

#[test]
fn a_list_that_a_stalled_proxy_fails_leaves_its_connection_open() {
    let cluster = start("", 2, &[]);
    let [mut admin, mut worker] = [0, 1].map(|proxy| client(&cluster, proxy));
    assert_eq!(worker.ask("client setname worker"), "+OK");
    until_true("the worker is listed", || admin.ask("client list").contains("name=worker "));
    cluster.proxies[1].signal("STOP");
    assert!(admin.ask("client list").starts_with("-TIMEOUT"));
    assert_eq!(admin.ask("ping"), "+PONG");
    cluster.proxies[1].signal("CONT");
    cluster.end();
}
