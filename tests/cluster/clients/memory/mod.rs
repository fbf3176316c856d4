//! A node with a memory limit.

mod arrivals;
pub mod growth;

use redis::{Connection, RedisResult};

use crate::support::resp::Client;
use crate::support::{Cluster, LONGEST_DEADLINE, PATIENCE, config_text, free_ports, program, until, until_true};

fn leader_of(cluster: &Cluster, key: &str) -> String {
    cluster.leader(&cluster.shard_of(key))
}

fn tag_of(cluster: &Cluster, shard: &str) -> String {
    let is_there = |tag: &String| cluster.shard_of(&format!("{{{tag}}}")) == shard;
    (0..).map(|number| format!("t{number}")).find(is_there).unwrap()
}

fn set(connection: &mut Connection, key: &str) -> RedisResult<String> {
    redis::cmd("SET").arg(key).arg(vec![b'v'; 1000]).query(connection)
}

#[test]
fn a_full_node_refuses_what_adds_and_goes_on_with_all_else() {
    let cluster = Cluster::start(4, &[&[1, 2, 3], &[4]], &["--max-memory", "200kb"]);
    let mut connection = cluster.connect();
    let (full, roomy) = (tag_of(&cluster, "a"), tag_of(&cluster, "b"));
    let key = |number: usize| format!("{{{full}}}{number}");
    let mut taken = 0;
    let error = loop {
        match set(&mut connection, &key(taken)) {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
        assert!(taken < 300, "there is no limit");
    };
    assert_eq!(error.code(), Some("OOM"), "{error}");
    assert!(error.to_string().contains("command not allowed when used memory > 'maxmemory'."), "{error}");
    assert!(taken > 100, "{taken} were taken");

    // Commands that add no data still work.
    let length: usize = redis::cmd("STRLEN").arg(key(0)).query(&mut connection).unwrap();
    let expiring: i64 = redis::cmd("EXPIRE").arg(key(0)).arg(1000).query(&mut connection).unwrap();
    assert_eq!((length, expiring), (1000, 1));
    assert!(redis::cmd("APPEND").arg(key(0)).arg("x").query::<i64>(&mut connection).is_err());
    assert!(set(&mut connection, &format!("{{{roomy}}}")).is_ok(), "the other shard is on a node with room");

    let shard = cluster.shard("a");
    assert_eq!(shard["types"]["string"]["keys"], taken, "{shard}");
    let [price, footprint] = [&shard["types"]["string"], &shard].map(|it| it["bytes"].as_u64().unwrap());
    assert!(price.abs_diff(footprint) < price / 10, "{shard}");

    // It is seen: the leader's node, and those that follow it.
    until("three full nodes", || {
        let status = cluster.status();
        let is_full = |node: &&serde_json::Value| {
            node["memory_limit_bytes"] == 200 << 10 && node["memory_bytes"].as_u64() > Some(200 << 10)
        };
        match status["nodes"].as_array().unwrap().iter().filter(is_full).count() {
            3 => Ok(()),
            _ => Err(status.to_string()),
        }
    });
    let client = redis::Client::open(format!("redis://{}/", cluster.nodes[&cluster.leader("a")].address)).unwrap();
    let mut direct = client.get_connection().unwrap();
    let info: String = redis::cmd("INFO").arg("memory").query(&mut direct).unwrap();
    assert!(info.contains("maxmemory:204800\r\n"), "{info}");
    let limit: (String, String) = redis::cmd("CONFIG").arg("GET").arg("maxmemory").query(&mut direct).unwrap();
    assert_eq!(limit.1, "204800");

    // Deletes make room.
    for number in 0..10 {
        redis::cmd("DEL").arg(key(number)).query::<i64>(&mut connection).unwrap();
    }
    assert!(set(&mut connection, &key(0)).is_ok());

    // As redis-server does, a node takes another limit until it ends.
    redis::cmd("CONFIG").arg("SET").arg("maxmemory").arg("100kb").query::<String>(&mut direct).unwrap();
    assert!(set(&mut connection, &key(1)).is_err());
    redis::cmd("CONFIG").arg("SET").arg("maxmemory").arg("0").query::<String>(&mut direct).unwrap();
    for number in 0..300 {
        set(&mut connection, &key(number)).unwrap();
    }
    cluster.end();
}

/// A limit that fits at most this many copies of the large set.
const LIMIT: &str = "[memory]\nlimit = '8mb'\n";
const COPIES_MAX: usize = 8;

fn client_of(address: &str) -> Client {
    Client::open(address, PATIENCE).unwrap()
}

/// Two shards on the same nodes, and a set of 1 MiB. The tags `{a}` and `{d}` belong to different shards.
fn with_large_set(memory: &str) -> (Cluster, Client) {
    let text = config_text(1, &free_ports(3), &[&[1, 2, 3], &[1, 2, 3]]) + memory;
    let mut cluster = Cluster::before_init(program(), 3, &text, &[]);
    cluster.init();
    cluster.start_proxy(&[LONGEST_DEADLINE]);
    let mut client = client_of(&cluster.proxies[0].address);
    for member in 0..64 {
        assert_eq!(client.ask(&format!("SADD {{a}}set {member:x<16000}")), ":1");
    }
    (cluster, client)
}

fn pipeline(client: &mut Client, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let commands: Vec<_> = lines.into_iter().map(|line| line.split(' ').map(Vec::from).collect()).collect();
    let replies = client.exchange(&commands);
    replies.iter().map(|reply| String::from_utf8_lossy(reply).trim_end().to_owned()).collect()
}

/// The number of copies that were stored. All other requests must have been refused for lack of memory.
fn stored(replies: &[String]) -> usize {
    assert!(replies.iter().all(|reply| reply == ":64" || reply.starts_with("-OOM ")), "{replies:?}");
    replies.iter().filter(|reply| *reply == ":64").count()
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_pipeline_of_large_results_stops_at_the_limit_and_stays_there_after_a_crash() {
    for memory in [LIMIT, "[memory]\nlimit = '8mb'\ndisk = '9mb'\n"] {
        let (mut cluster, mut client) = with_large_set(memory);
        let replies = pipeline(&mut client, (0..100).map(|number| format!("SINTERSTORE {{a}}{number} {{a}}set")));
        let count = stored(&replies);
        assert!((COPIES_MAX / 2..=COPIES_MAX + 1).contains(&count), "{count} with {memory}");
        assert_eq!(stored(&replies[..count]), count, "the first ones were stored");

        for name in ["n1", "n2", "n3"] {
            cluster.nodes.get_mut(name).unwrap().kill();
        }
        ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.start_node(name));
        cluster.await_health();
        assert_eq!(client.ask("DBSIZE"), format!(":{}", count + 1));
        cluster.end();
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn many_clients_stop_at_the_limit_whichever_way_they_write() {
    let (cluster, mut client) = with_large_set(LIMIT);
    let proxy = &cluster.proxies[0].address;
    let own_port = &cluster.nodes[&leader_of(&cluster, "{a}set")].address;
    for (address, request, most) in [
        (proxy, "SINTERSTORE {a}# {a}set", COPIES_MAX),
        (proxy, "EVAL return(redis.call('SINTERSTORE',KEYS[1],KEYS[2])) 2 {a}# {a}set", COPIES_MAX),
        (proxy, "SINTERSTORE {d}# {a}set", COPIES_MAX + 2),
        (own_port, "SINTERSTORE {a}# {a}set", COPIES_MAX + 1),
    ] {
        let keys = |sender: usize| (0..4).map(move |number| format!("{sender}:{number}"));
        let send = |sender| pipeline(&mut client_of(address), keys(sender).map(|key| request.replace('#', &key)));
        let replies: Vec<String> = std::thread::scope(|scope| {
            let senders: Vec<_> = (0..16).map(|sender| scope.spawn(move || send(sender))).collect();
            senders.into_iter().flat_map(|sender| sender.join().unwrap()).collect()
        });
        let count = stored(&replies);
        assert!((COPIES_MAX / 2..=most).contains(&count), "{count} of {request}");
        pipeline(&mut client, (0..16).flat_map(keys).map(|key| format!("DEL {{a}}{key} {{d}}{key}")));
        cluster.await_health();
    }
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn paused_writes_wait_for_eviction_and_keep_their_order_when_the_leader_is_killed() {
    const ROUNDS: usize = 100;
    let (mut cluster, mut client) = with_large_set(&format!("{LIMIT}policy = 'volatile-lru'\n"));
    let (leader, mut observer) = (leader_of(&cluster, "{a}set"), client_of(&cluster.proxies[0].address));
    let script = "redis.call('SINTERSTORE',KEYS[1],KEYS[2])return(redis.call('EXPIRE',KEYS[1],1000))";
    let round = |number| [format!("EVAL {script} 2 {{a}}{number} {{a}}set"), "INCR {a}count".to_owned()];
    let replies = std::thread::scope(|scope| {
        let sender = scope.spawn(|| pipeline(&mut client, (0..ROUNDS).flat_map(round)));
        until_true("the pipeline has begun", || observer.ask("EXISTS {a}count") == ":1");
        cluster.nodes.get_mut(&leader).unwrap().kill();
        sender.join().unwrap()
    });
    let expected: Vec<String> = (1..=ROUNDS).flat_map(|count| [":1".to_owned(), format!(":{count}")]).collect();
    assert_eq!(replies, expected);
    cluster.start_node(&leader);
    cluster.end();
}

#[test]
fn a_script_that_copies_a_large_value_in_a_loop_is_rolled_back() {
    let (cluster, mut client) = with_large_set("[memory]\nlimit = '128mb'\n");
    assert_eq!(client.ask("SETRANGE {a}big 62914559 x"), ":62914560");
    let script = "redis.call('INCR', KEYS[2]) for i = 1, 1000 do redis.call('COPY', KEYS[1], KEYS[1] .. i) end";
    // Across shards, a participant also stops at its free memory.
    for (counter, error) in [("{a}calls", "-ERR the request added more than 256 MiB"), ("{d}calls", "-OOM ")] {
        let reply = client.ask_words(&["EVAL", script, "2", "{a}big", counter]);
        assert!(reply.starts_with(error), "{reply}");
        assert_eq!(client.ask("DBSIZE"), ":2");
    }
    cluster.end();
}

#[test]
fn total_memory_acts_like_the_limit_of_a_cgroup() {
    let cluster = Cluster::start(1, &[&[1]], &["--total-memory", "192mb"]);
    let limit: (String, u64) = redis::cmd("CONFIG").arg("GET").arg("maxmemory").query(&mut cluster.connect()).unwrap();
    assert_eq!(limit.1, 64 << 20);
    let status = String::from_utf8(cluster.run(&["status"]).stdout).unwrap();
    assert!(status.contains("derived from --total-memory of 192"), "{status}");
    let refused = cluster.run(&["node", "--name=n1", "--data=unused", "--total-memory=1gb", "--max-memory=0"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("remove one of them"), "{refused:?}");
    cluster.end();
}
