//! Several proxies, shards and workers look like one Redis: client IDs, caches, ordered reads, and `INFO memory`.

mod libraries;
mod masters;
mod once;
mod one_redis;
mod sentinel;
mod settings;

use std::sync::atomic::{AtomicBool, Ordering};

use pontoon::topology::Slot;

use crate::support::resp::Client;
use crate::support::{Cluster, LONGEST_DEADLINE, PATIENCE, Stop, TINY_MEMORY, config_text, free_ports, until_true};

/// Two shards with different leaders, and this many proxies with three workers each.
fn start(settings: &str, proxies: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(2, &(config_text(1, &free_ports(2), &[&[1], &[2]]) + settings), &[]);
    cluster.proxies.clear();
    (0..proxies).for_each(|_| cluster.start_proxy(&[&["--workers", "3"], flags].concat()));
    cluster
}

fn client(cluster: &Cluster, proxy: usize) -> Client {
    Client::open(&cluster.proxies[proxy].address, PATIENCE).unwrap()
}

/// A key of the first or the second shard.
fn key(shard: usize, name: &str) -> String {
    let mut keys = (0..).map(|number| format!("{name}{number}"));
    keys.find(|key| Slot::of_key(key.as_bytes()).index() / 8192 == shard).unwrap()
}

fn id_of(client: &mut Client) -> String {
    client.ask("client id")[1..].to_owned()
}

#[test]
fn a_client_id_names_one_connection_at_any_proxy() {
    let cluster = start("", 2, &["--client-list=proxy"]);
    let (mut here, mut there, mut bystander) = (client(&cluster, 0), client(&cluster, 1), client(&cluster, 1));
    let id = id_of(&mut there);
    assert!(id.parse::<u64>().unwrap() < 1 << 53);
    assert_eq!(here.ask(&format!("client unblock {id}")), ":0");
    there.send("blpop jobs 0");
    until_true("it is blocked", || here.ask(&format!("client list id {id}")).contains("flags=b"));
    assert_eq!(here.ask(&format!("client unblock {id} error")), ":1");
    assert!(there.reply().starts_with("-UNBLOCKED"));

    assert!(!here.ask("client list").contains(&format!("id={id} ")));
    here.ask("client kill type normal");
    assert_eq!(here.ask(&format!("client kill id {id} type pubsub")), ":0");
    assert!(here.ask(&format!("client tracking on redirect {id}")).starts_with("-ERR"));
    assert_eq!(there.ask("ping"), "+PONG");
    assert_eq!(here.ask(&format!("client kill id {id}")), ":1");
    assert!(there.read().is_err());
    assert_eq!([here.ask(&format!("client kill id {id}")), bystander.ask("ping")], [":0", "+PONG"]);
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_hung_proxy_makes_lists_and_unknown_ids_time_out() {
    let mut cluster = start("", 3, &[]);
    let mut clients = [0, 1, 2].map(|proxy| client(&cluster, proxy));
    clients.iter_mut().for_each(|client| assert_eq!(client.ask("client setname worker"), "+OK"));
    let ids = clients.each_mut().map(id_of);
    let count = |client: &mut Client| client.ask("client list").matches("name=worker ").count();
    until_true("all proxies are listed", || count(&mut clients[0]) == 3);

    cluster.proxies[2].signal("STOP");
    assert!(clients[0].ask("client list").starts_with("-TIMEOUT another proxy"));
    assert_eq!(clients[0].ask(&format!("client unblock {}", ids[1])), ":0");
    assert!(clients[0].ask(&format!("client unblock {}", ids[2])).starts_with("-TIMEOUT another proxy"));
    cluster.proxies.remove(2).kill();
    // A command with effects that times out closes its connection.
    until_true("the dead proxy is forgotten", || {
        client(&cluster, 0).ask(&format!("client kill id {}", ids[2])) == ":0"
    });
    cluster.end();
}

#[test]
fn a_client_sees_its_own_cross_shard_transaction_despite_its_cache() {
    for memory in ["", TINY_MEMORY] {
        let cluster = start(memory, 1, &[]);
        let (mut client, edits, price) = (client(&cluster, 0), key(0, "edits"), key(1, "price"));
        client.ask("hello 3");
        client.ask("client tracking on");
        let writes = [format!("set {price} 1"), format!("copy {edits} {price} replace"), "flushall".to_owned()];
        for write in writes.iter().cycle().take(30) {
            // This waits for the last transaction, and for its second invalidation.
            for line in [&format!("strlen {price}"), "unsubscribe none", &format!("get {price}")] {
                client.send(line);
                while client.reply().contains("invalidate") {}
            }
            ["multi", &format!("incr {edits}"), write].iter().for_each(|line| _ = client.ask(line));
            let first = client.ask("exec");
            assert!(first.contains("invalidate") || client.ask("ping").contains("invalidate"), "{write}");
            client.send("echo end");
            while !client.reply().ends_with("end") {}
        }
        cluster.end();
    }
}

/// Reads a flag and its data in one pipeline, while a writer sets the data first.
#[test]
fn ordered_reads_never_show_a_flag_without_its_data() {
    for memory in crate::support::one_or_all(0, &["", TINY_MEMORY]) {
        let cluster = start(memory, 1, &["--order", "all"]);
        let (flag, data, stop) = (key(0, "flag"), key(1, "data"), AtomicBool::new(false));
        let (mut writer, mut reader) = (client(&cluster, 0), client(&cluster, 0));
        // Without validation, the flag would be read after the data, because it waits for a slow read.
        let text = format!("{{{flag}}}text");
        let slow = format!("lcs {text} {text} len");
        let filler = (0..59).map(|number| format!("get {}", key(0, &format!("filler{number}:"))));
        let lines = Vec::from_iter(filler.chain([slow, format!("get {flag}"), format!("mget {data} {data}")]));
        let reads = Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.split(' '))));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for count in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    [&data, &flag].iter().for_each(|key| assert_eq!(writer.ask(&format!("set {key} {count}")), "+OK"));
                }
            });
            let _stop = Stop(&stop);
            for round in 0..300 {
                if round == 150 {
                    let text = std::fs::read_to_string(cluster.config()).unwrap();
                    let text =
                        text.replace("version = 1", "version = 2").replace("name = \"b\"", "name = \"b\"\nweight = 2");
                    std::fs::write(cluster.config(), text).unwrap();
                }
                let length = if round % 10 == 0 { 3000 } else { 1 };
                assert_eq!(reader.ask_words(&["set", &text, &"x".repeat(length)]), "+OK");
                reader.write(&reads).unwrap();
                let counts = reads.iter().map(|_| reader.reply().rsplit(' ').next().unwrap().parse().unwrap_or(0));
                let counts: Vec<u64> = counts.collect();
                assert!(counts[60] <= counts[61], "flag {}, data {}", counts[60], counts[61]);
            }
        });
        cluster.end();
    }
}

#[test]
fn info_memory_describes_the_data_without_a_limit() {
    let cluster = start("", 1, &[]);
    let mut client = client(&cluster, 0);
    let figure = |client: &mut Client, name: &str| -> u64 {
        let info = client.ask("info memory");
        info.split(' ').find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
    };
    assert!(figure(&mut client, "used_memory") < 1 << 20);
    client.ask("setrange large 40000000 x");
    until_true("the value is counted", || figure(&mut client, "used_memory") > 40_000_000);
    assert!(figure(&mut client, "total_system_memory") > 40_000_000);
    client.ask("del large");
    until_true("the value is gone", || figure(&mut client, "used_memory") < 1 << 20);
    assert!(figure(&mut client, "used_memory_peak") > 40_000_000);
    cluster.end();
}

#[test]
fn each_item_of_a_batch_uses_its_own_database() {
    let cluster = start("", 1, &["--order", "all", LONGEST_DEADLINE]);
    let mut client = client(&cluster, 0);
    let [a, b] = [key(0, "a"), key(1, "b")];
    let script = "return redis.call('incr', KEYS[1])";
    let in_database = |number| {
        let call = vec!["eval", script, "1", &b];
        [vec!["select", number], vec!["exists", &a, &b], vec!["incr", &a], call]
    };
    let databases = ["0", "1", "2"].repeat(20);
    client.write(&Vec::from_iter(databases.iter().copied().flat_map(in_database))).unwrap();
    for at in 0..databases.len() {
        let existing = if at < 3 { ":0" } else { ":2" };
        let count = format!(":{}", at / 3 + 1);
        assert_eq!([(); 4].map(|()| client.reply()), ["+OK", existing, &count, &count], "{at}");
    }
    cluster.end();
}

#[test]
fn a_select_behind_a_read_only_transaction_does_not_change_what_it_reads() {
    let cluster = start("", 1, &[LONGEST_DEADLINE]);
    let mut client = client(&cluster, 0);
    let [a, b] = [key(0, "a"), key(1, "b")];
    assert_eq!(client.ask_words(&["mset", &a, "one", &b, "three"]), "+OK");
    let transaction = [vec!["multi"], vec!["strlen", &a], vec!["strlen", &b], vec!["exec"]];
    client.write(&[&transaction[..], &[vec!["select", "1"]]].concat()).unwrap();
    assert_eq!([(); 5].map(|()| client.reply()), ["+OK", "+QUEUED", "+QUEUED", "*2 :3 :5", "+OK"]);
    cluster.end();
}

#[test]
fn a_heavy_script_in_one_shard_also_runs_in_a_batch() {
    let cluster = start("", 1, &["--order", "all", LONGEST_DEADLINE]);
    let (mut client, a, b) = (client(&cluster, 0), key(0, "a"), key(1, "b"));
    let script = "redis.call('incr', KEYS[1]) for i = 1, 3e7 do end return redis.call('incr', KEYS[#KEYS])";
    let increments = [vec!["incr", &a], vec!["incr", &b]];
    let pipeline = [&increments[..], &increments, &[vec!["eval", script, "1", &a]], &increments].concat();
    client.write(&pipeline).unwrap();
    assert_eq!(Vec::from_iter(pipeline.iter().map(|_| client.reply())), [":1", ":1", ":2", ":2", ":4", ":5", ":3"]);
    assert!(client.ask_words(&["eval", script, "2", &a, &b]).starts_with("-ERR Script ran for too long"));
    cluster.end();
}
