//! Scripts that take seconds of CPU time, and that must still end within the longest deadline.

use std::time::Duration;

use pontoon::protocol::deadlines;
use redis::cmd;

use crate::failures::distance::{ask, start_far};
use crate::support::line::Line;
use crate::support::{Alone, Cluster, until};

#[test]
fn scripts_with_ten_thousand_calls_on_undeclared_keys_meet_the_deadline() {
    let _alone = Alone::wait();
    let round_trip = Duration::from_millis(4);
    // As many as fit in the default deadline. One for each call would be over 3,000 for each shard.
    let round_trips_max = (deadlines::SHORT.as_millis() / round_trip.as_millis()) as usize;
    // No node can lead all shards, so each script has a participant behind a relay.
    let (cluster, prepares) = start_far(&[&[1, 2], &[2, 3], &[3, 1]], round_trip);
    let client = &mut cluster.connect();
    until("a leader of each shard", || cmd("DBSIZE").exec(client).map_err(|error| error.to_string()));
    let mut eval = |source: &str| -> u64 {
        let reply = cmd("EVAL").arg(source).arg(1).arg("jobs").query::<u64>(client);
        let round_trips = prepares.take_round_trips();
        println!("{round_trips} round trips: {source}");
        assert!((1..=round_trips_max).contains(&round_trips), "{round_trips} round trips, {reply:?}: {source}");
        reply.unwrap_or_else(|error| panic!("{source}: {error}"))
    };
    let fill = "for i = 1, 10000 do redis.call('HSET', 'job:' .. i, 'next', i + 1) redis.call('ZADD', KEYS[1], i, i) end \
                return redis.call('ZCARD', KEYS[1])";
    assert_eq!(eval(fill), 10_000);
    let walk = "local id, hops = 1, 0 while id do id, hops = redis.call('HGET', 'job:' .. id, 'next'), hops + 1 end return hops";
    assert_eq!(eval(walk), 10_001);
    let clean = "local n = 0 for _, id in ipairs(redis.call('ZRANGE', KEYS[1], 0, -1)) do \
                 if redis.call('HGET', 'job:' .. id, 'next') then n = n + redis.call('DEL', 'job:' .. id, 'log:' .. id) end end return n";
    assert_eq!(eval(clean), 10_000);
    assert_eq!(ask::<u64>(client, "DBSIZE"), 1);
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn an_endless_script_leaves_documents_and_filters_unchanged() {
    let _alone = Alone::wait();
    let cluster = Cluster::start_patient(2, &[&[1], &[2]], &[]);
    let mut client = Line::to(&cluster.proxies[0].address);
    client.send("JSON.MSET {a}j $ [3] {d}j $ [2];BF.ADD {a}f x").gets("OK; 1");
    let script = "redis.call('JSON.ARRAPPEND', KEYS[1], '$', 7) redis.call('BF.ADD', KEYS[2], 'y')";
    for keys in ["{a}j {a}f", "{d}j {a}f"] {
        client.send(&format!(r#"EVAL "{script} while true do redis.call('JSON.GET', KEYS[1], '$..*') end" 2 {keys}"#));
        client.gets("ERR Script ran for too long");
    }
    client.send("JSON.MGET {a}j {d}j .;BF.CARD {a}f;BF.MEXISTS {a}f x y").gets("[[3] [2]]; 1; [1 0]");
    cluster.end();
}

#[test]
#[cfg(target_os = "linux")]
fn m9_scripts_in_all_shards_share_one_pool() {
    use crate::clients::memory::growth::{from_all, node_with};

    let _alone = Alone::wait();
    let cluster = node_with("20mb");
    let script =
        "EVAL local\tall={}for\ti=1,100\tdo\tall[i]=(i..''):rep(5e5)end;for\ti=1,1e7\tdo\tend;return(1) 1 key:#";
    assert_eq!(from_all(&cluster, 24, &[script]), [":1"; 24]);
    let repeats = "EVAL local\tall={('x'):rep(1e6)}for\ti=2,100\tdo\tall[i]=all[1]end;return(redis.call('SMISMEMBER',KEYS[1],unpack(all))[1]) 1 key:#";
    assert_eq!(from_all(&cluster, 24, &[repeats]), [":0"; 24]);
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes["n1"].id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")).unwrap();
    assert!(peak.trim().parse::<u64>().unwrap() < 900 << 10, "{peak} KiB");
    cluster.end();
}
