//! JSON documents and Bloom filters where they meet other features. The keys with the tags `{a}` and `{d}` are in different shards.

mod copies;
mod search;

use redis::{Commands, Connection, cmd};

use crate::support::line::Line;
use crate::support::{Cluster, await_stored, config_text, free_ports, until_bulk, until_true};

const ALL: &[usize] = &[1, 2, 3];

fn document(number: usize, bytes: usize) -> String {
    format!(r#"{{"n":{number},"text":"{}"}}"#, "x".repeat(bytes))
}

/// Writes this many documents and filters, each of about `bytes`.
fn fill(client: &mut Connection, count: usize, bytes: usize) {
    let mut pipeline = redis::pipe();
    for number in 0..count {
        pipeline.cmd("JSON.SET").arg(format!("doc:{number}")).arg("$").arg(document(number, bytes));
        pipeline.cmd("BF.INSERT").arg(format!("seen:{number}")).arg("CAPACITY").arg(bytes / 2).arg("ITEMS").arg(number);
    }
    pipeline.exec(client).unwrap();
}

fn check(client: &mut Connection, count: usize, bytes: usize) {
    for number in 0..count {
        let mut pipeline = redis::pipe();
        pipeline.cmd("JSON.GET").arg(format!("doc:{number}"));
        pipeline.cmd("BF.MEXISTS").arg(format!("seen:{number}")).arg(number).arg("other");
        assert!(pipeline.query(client) == Ok((document(number, bytes), vec![true, false])), "{number}");
    }
}

#[test]
fn they_work_across_shards_in_transactions_and_scripts_and_with_caches() {
    let cluster = Cluster::start_patient(2, &[&[1], &[2]], &[]);
    let address = &cluster.proxies[0].address;
    let [mut client, mut other] = [(); 2].map(|()| Line::to(address));
    client.send("MODULE LIST").gets("[[name ReJSON ver 80800 path  args []] [name bf ver 80800 path  args []] [name search ver 80800 path  args []]]");
    client.send("JSON.MSET {a}j $ [1] {d}j $ [2];JSON.MGET {d}j none {a}j $[0]").gets("OK; [[2] nil [1]]");
    client.send("JSON.MSET {a}j $[0] 5 {d}none $[0] 5;JSON.GET {a}j").gets("ERR new objects; [1]");
    client.send(
        "MULTI;JSON.NUMINCRBY {a}j [0] 2;BF.ADD {d}f x;JSON.MGET {a}j {d}j [0];RENAME {d}f {a}f;BF.EXISTS {a}f x;EXEC",
    );
    client.gets("OK; QUEUED; QUEUED; QUEUED; QUEUED; QUEUED; [3 1 [3 2] OK 1]");

    let script = "redis.call('JSON.ARRAPPEND', KEYS[1], '$', 7) redis.call('BF.ADD', KEYS[2], 'y')";
    client.send("JSON.MGET {a}j {d}j .;BF.CARD {a}f;BF.MEXISTS {a}f x y").gets("[[3] [2]]; 1; [1 0]");
    client.send(&format!(r#"EVAL "{script} return redis.call('JSON.MGET', KEYS[1], '{{a}}j', '.')" 2 {{d}}j {{a}}f"#));
    client.gets("[[2,7] [3]]");

    for (key, no_change, change) in
        [("{a}j", "JSON.DEL {a}j $[9]", "JSON.CLEAR {a}j"), ("{a}f", "BF.ADD {a}f x", "BF.ADD {a}f z")]
    {
        for (write, count, outcome) in [(no_change, "0", "[PONG]"), (change, "1", "nil")] {
            client.send(&format!("WATCH {key}")).gets("OK");
            other.send(write).gets(count);
            client.send("MULTI;PING;EXEC").gets(&format!("OK; QUEUED; {outcome}"));
        }
    }

    // The first tracking client loses its whole cache if a shard was just applying an entry (C5).
    let mut first = Line::resp3(address);
    first.send("CLIENT TRACKING ON BCAST");
    until_true("it tracks", || first.read() == "OK");
    for key in ["{a}first", "{d}first"] {
        until_true("the shard records its changes", || {
            other.send(&format!("SET {key} 1")).gets("OK");
            first.read().contains(key)
        });
    }
    let mut cache = Line::resp3(address);
    cache
        .send("CLIENT TRACKING ON;JSON.MGET {a}j {d}j $;BF.EXISTS {a}f w;JSON.TYPE {d}j $[0]")
        .gets("OK; [[[]] [[2,7]]]; f; [[integer]]");
    other.send("BF.ADD {a}f w").gets("1");
    cache.gets(">[invalidate [{a}f]]");
    other.send("JSON.ARRPOP {d}j").gets("7");
    cache.gets(">[invalidate [{d}j]]");

    other
        .send("CONFIG SET notify-keyspace-events Kd;PSUBSCRIBE __keyspace@0__:{d}*")
        .gets("OK; [psubscribe __keyspace@0__:{d}* 1]");
    client.send("BF.ADD {d}f x;JSON.MSET {a}j $ 1 {d}j $ 1").gets("1; OK");
    other.gets("[pmessage __keyspace@0__:{d}* __keyspace@0__:{d}j json.mset]");

    let deepest = "[".repeat(127) + &"]".repeat(127);
    client.send(&format!("JSON.SET deep $ {deepest};JSON.RESP deep $")).gets("OK");
    assert_eq!(client.read().matches(']').count(), 128);

    // One transaction, because a `BF.ADD` after the expiry would create a lasting key.
    client.send("MULTI;PEXPIRE {a}j 100;PEXPIRE {a}f 100;JSON.NUMINCRBY {a}j . 1;BF.ADD {a}f v;EXEC");
    client.gets("OK; QUEUED; QUEUED; QUEUED; QUEUED; [1 1 2 1]");
    until_true("both have expired", || cluster.connect().exists(&["{a}j", "{a}f"]) == Ok(0));
    cluster.end();
}

#[test]
fn they_count_toward_the_memory_limit_and_are_evicted() {
    let text = config_text(1, &free_ports(1), &[&[1]]) + "[memory]\nlimit = '2mb'\n";
    let cluster = Cluster::start_with(1, &text, &[]);
    let client = &mut cluster.connect();
    let mut pipeline = redis::pipe();
    (0..50).for_each(|number| _ = pipeline.cmd("BF.RESERVE").arg(number).arg(0.01).arg(500_000));
    assert!(pipeline.exec(client).unwrap_err().to_string().contains("OOM"));
    let keys: usize = cmd("DBSIZE").query(client).unwrap();
    assert!((1..=4).contains(&keys), "{keys} filters of 0.9 MB");

    cmd("CONFIG").arg(&["SET", "maxmemory-policy", "allkeys-lru"]).exec(client).unwrap();
    fill(client, 200, 20_000);
    until_true("both types are evicted", || {
        ["doc:*", "seen:*"].iter().all(|pattern| client.keys::<_, Vec<String>>(pattern).unwrap().len() < 100)
    });
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn they_survive_the_disk_a_slot_move_and_kills_while_they_are_written() {
    const COUNT: usize = 200;
    const BYTES: usize = 30_000;
    let ports = free_ports(3);
    let text = |version, shards| config_text(version, &ports, shards) + "[memory]\nlimit = '2mb'\ndisk = '1gb'\n";
    let mut cluster = Cluster::start_with(3, &text(1, &[ALL]), &["--move-bytes-per-second", "16mb"]);
    let client = &mut cluster.connect();
    fill(client, COUNT, BYTES);
    await_stored(&cluster, 1);

    std::fs::write(cluster.config(), text(2, &[ALL, ALL])).unwrap();
    let mut rounds = 0;
    until_bulk("the new shard has its half of the slots", || {
        for tag in ["{a}", "{d}"] {
            cmd("JSON.SET").arg(format!("{tag}log")).arg(&["$", "[]", "NX"]).exec(client).unwrap();
            cmd("JSON.ARRAPPEND").arg(format!("{tag}log")).arg("$").arg(rounds).exec(client).unwrap();
            let items = Vec::from_iter((0..50).map(|item| rounds * 50 + item));
            cmd("BF.MADD").arg(format!("{tag}filter")).arg(items).exec(client).unwrap();
        }
        rounds += 1;
        let status = cluster.status();
        let has_half = status["shards"]
            .as_array()
            .unwrap()
            .iter()
            .any(|shard| shard["name"] == "b" && shard["slots"].as_u64() >= Some(8191));
        if has_half { Ok(()) } else { Err(status.to_string()) }
    });
    for name in ["n1", "n2", "n3"] {
        cluster.nodes.get_mut(name).unwrap().kill();
    }
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.start_node(name));
    cluster.await_health();

    let client = &mut cluster.connect();
    check(client, COUNT, BYTES);
    for tag in ["{a}", "{d}"] {
        assert_eq!(cmd("JSON.ARRLEN").arg(format!("{tag}log")).query(client), Ok(rounds));
        let found: Vec<bool> =
            cmd("BF.MEXISTS").arg(format!("{tag}filter")).arg(Vec::from_iter(0..rounds * 50)).query(client).unwrap();
        assert!(found.iter().all(|is_there| *is_there));
    }
    cluster.end();
}
