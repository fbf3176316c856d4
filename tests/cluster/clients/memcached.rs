//! Behaviour that memcached lacks: Redis clients on the same keys, shards, leader failures and slot moves.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::support::memcached::{Client, start_proxy};
use crate::support::{Cluster, LONGEST_DEADLINE, Stop, config_text, free_ports, until};

fn redis(connection: &mut redis::Connection, words: &[&str]) -> String {
    redis::Cmd::new().arg(words).query(connection).unwrap_or_else(|error| error.to_string())
}

fn await_reply(client: &mut Client, line: &str, wanted: &str) {
    until(wanted, || Some(client.ask(line)).filter(|reply| reply != wanted).map_or(Ok(()), Err));
}

#[test]
fn both_protocols_see_the_same_strings() {
    let mut cluster = Cluster::start_patient(1, &[&[1], &[1]], &[]);
    let mut client = Client::connect(&start_proxy(&mut cluster, &[LONGEST_DEADLINE]));
    let mut connection = cluster.connect();
    let mut say = |line: &str| redis(&mut connection, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(client.ask("set k 7 0 2|10|decr k 1"), "STORED|9");
    assert_eq!([say("INCR k"), say("GET k"), say("MC.FLAGS k")], ["10", "10", "7"]);
    let token = client.token("k");
    assert_eq!(client.ask("touch k 100|gat 200 k|mg k T300 R400"), "TOUCHED|VALUE k 7 2|10|END|HD W");
    assert_eq!(client.token("k"), token);
    say("EXPIRE k 500");
    assert_eq!(client.ask(&format!("cas k 0 0 1 {token}|x")), "EXISTS");

    // Some of these keys are of the other shard.
    for key in ["a", "b", "c", "d", "e"] {
        assert_eq!([say(&format!("COPY k {key}")), say(&format!("RENAME {key} {key}{key}"))], ["1", "OK"]);
        assert_eq!(client.ask(&format!("mg {key}{key} f v")), "VA 2 f7 Z|10");
    }
    let script = "redis.call('SET', KEYS[1], 'new') while true do end";
    assert_ne!(redis(&mut cluster.connect(), &["EVAL", script, "1", "k"]), "OK");
    assert_eq!(client.ask("mg k f v"), "VA 2 f7 Z|10", "a script that is stopped has changed nothing");
    say("SET k plain");
    assert_eq!(client.ask("get k"), "VALUE k 0 5|plain|END");

    say("RPUSH list x");
    assert_eq!(client.ask("get list|gat 1 list|mg list v|mg list T1|me list"), "END|END|EN|EN|EN");
    for line in ["set list 0 0 1|x", "delete list", "touch list 1", "incr list 1", "mg list N1", "md list", "ma list"] {
        assert_eq!(client.ask(line), "SERVER_ERROR this key holds no string", "{line}");
    }
    assert_eq!([say("LLEN list"), say("TTL list")], ["1", "-1"]);
    assert_eq!(client.ask("ms eCB5 1 b|v|mg eCB5 b k"), "HD|HD keCB5 b");
    assert!(client.ask("me eCB5 b").starts_with("ME eCB5 exp=-1 la="));
    assert_eq!(client.ask("flush_all"), "CLIENT_ERROR flush_all not allowed");
    cluster.end();
}

#[test]
fn a_connection_keeps_its_order_and_its_limits() {
    let mut cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    let address = start_proxy(
        &mut cluster,
        &["--admin-listen", &admin, "--memcached-flush", "--memcached-max-value", "3mb", "--workers", "2"],
    );
    let mut client = Client::connect(&address);
    let keys: Vec<String> = (0..500).map(|number| format!("k{number}")).collect();
    let sets: String = keys.iter().map(|key| format!("set {key} 1 0 {} noreply|{key}|", key.len())).collect();
    let values: String = keys.iter().map(|key| format!("VALUE {key} 1 {}|{key}|", key.len())).collect();
    let all = keys.join(" absent ");
    let replies = client.ask(&format!("{sets}version|get {all}|x|gat 0 {all}"));
    assert!(replies == format!("VERSION 1.6.18|{values}END|ERROR|{values}END"), "{replies}");
    let stats = client.ask("stats");
    for line in ["curr_items 500", "get_hits 500", "get_misses 499", "cmd_set 500", "version 1.6.18"] {
        assert!(stats.contains(&format!("STAT {line}|")) && stats.ends_with("|END"), "{line}: {stats}");
    }
    let metrics = Client::connect(&admin).last_words(b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    for line in ["hits_total 1000", "misses_total 998", "bad_requests_total 1", "requests_total 507"] {
        assert!(String::from_utf8_lossy(&metrics).contains(&format!("pontoon_proxy_memcached_{line}\n")), "{line}");
    }
    assert!(client.ask("stats reset|stats").contains("STAT get_hits 0|"));
    assert!(client.ask("stats conns").contains(&format!(":listen_addr tcp:{address}|")));
    assert!(client.ask("stats settings").contains("STAT flush_enabled yes|"));
    assert_eq!(client.ask("md k0 I q|mg k0 s|mg k0 s|mg k1 s"), "HD s2 X W|HD s2 Z X|HD s2");

    let large = "x".repeat(3 << 20);
    let replies = client.ask(&format!("set k0 1 0 {}|{large}|get k0", large.len()));
    assert!(replies == format!("STORED|VALUE k0 1 {}|{large}|END", large.len()));
    let too_large = "x".repeat((3 << 20) + 1);
    write!(client.0, "set k0 0 0 {}\r\n{too_large}\r\n", too_large.len()).unwrap();
    assert_eq!(client.ask("get k0"), "SERVER_ERROR object too large for cache|END");

    assert_eq!(client.ask("flush_all 1000|mg k1|flush_all 1"), "OK|HD|OK");
    await_reply(&mut client, "get k1 k2 k3 k4", "END");
    assert_eq!(client.ask("set k 0 0 1|v|flush_all noreply|get k"), "STORED|END");

    assert_eq!(Client::connect(&address).last_words(b"get k\r\nquit\r\nget k\r\n"), b"END\r\n");
    assert_eq!(Client::connect(&address).last_words(b"POST / HTTP/1.1\r\n\r\nset k 0 0 1\r\nv\r\n"), b"");
    let binary = Client::connect(&address).last_words(&[&[0x80, 0x0b][..], &[0; 22]].concat());
    assert_eq!(
        (&binary[..2], &binary[6..8], usize::from(binary[11]) + 24),
        (&[0x81, 0x0b][..], &[0, 0x83][..], binary.len())
    );
    crate::support::await_text(&["binary protocol", "127.0.0.1:"], || {
        cluster.log(&format!("proxy{}", cluster.proxies.len() - 1))
    });
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn flags_marks_and_tokens_outlive_leaders_moves_and_restarts() {
    let (ports, all) = (free_ports(3), &[1, 2, 3][..]);
    let mut cluster = Cluster::start_with(3, &config_text(1, &ports, &[all]), &["--snapshot-entries", "300"]);
    let address = start_proxy(&mut cluster, &[]);
    let mut client = Client::connect(&address);
    let keys: Vec<String> = (0..12).map(|number| format!("k{number}")).collect();
    for (number, key) in keys.iter().enumerate() {
        let data = "x".repeat([0, 100, 100_000][number % 3]);
        assert_eq!(
            client.ask(&format!("set {key} {number} 0 {}|{data}|md {key} I|mg {key}", data.len())),
            "STORED|HD|HD X W"
        );
        assert_eq!(client.ask(&format!("set n{key} 5 0 1|0")), "STORED");
    }
    let look = |client: &mut Client| keys.iter().map(|key| client.ask(&format!("mg {key} f c s"))).collect::<Vec<_>>();
    let (before, stop) = (look(&mut client), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| {
            let mut client = Client::connect(&address);
            let lines: Vec<String> =
                keys.iter().map(|key| format!("touch {key} <count> noreply|incr n{key} 1")).collect();
            for count in (1..).take_while(|_| !stop.load(Relaxed)) {
                let replies = client.ask(&lines.join("|").replace("<count>", &(1000 + count).to_string()));
                assert_eq!(replies, vec![count.to_string(); keys.len()].join("|"), "each once");
            }
        });
        let leader = cluster.leader("a");
        cluster.nodes.get_mut(&leader).unwrap().kill();
        assert_eq!(look(&mut client), before);
        cluster.start_node(&leader);
        let fresh = cluster.dir.path().join("new.toml");
        std::fs::write(&fresh, config_text(2, &ports, &[all, all])).unwrap();
        std::fs::rename(fresh, cluster.config()).unwrap();
        // A busy machine may take long for all of them, but not for the next.
        let mut left = u64::MAX;
        while left > 0 {
            left = until("more slots have moved", || {
                let status = cluster.status();
                let now = status["progress"]["slots_left"].as_u64().filter(|now| status["version"] == 2 && *now < left);
                now.ok_or_else(|| status["progress"].to_string())
            });
        }
    });
    assert_eq!(look(&mut client), before);
    cluster.nodes.values_mut().for_each(|node| node.kill());
    ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.start_node(name));
    assert_eq!(look(&mut client), before);
    assert_eq!(client.ask("mg nk0 f"), "HD f5");
    cluster.end();
}
