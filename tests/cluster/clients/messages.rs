//! Pub/sub messages, keyspace events and invalidations across proxies.

use std::io::{Read, Write};
use std::time::Instant;

use crate::support::line::Line;
use crate::support::{Cluster, PATIENCE, until};

const ALL: &[usize] = &[1, 2, 3];

fn two_proxies() -> (Cluster, [String; 2]) {
    let mut cluster = Cluster::start_patient(3, &[ALL, ALL], &[]);
    cluster.start_proxy(&["--workers", "3"]);
    let addresses = [0, 1].map(|proxy| cluster.proxies[proxy].address.clone());
    (cluster, addresses)
}

#[test]
fn listeners_at_one_proxy_hear_what_happens_at_another() {
    let (cluster, [here, there]) = two_proxies();
    let mut writer = Line::to(&here);
    // A node that is applying an entry when the first client starts tracking has all caches flushed. So one tracks from the start.
    let mut first_cache = Line::resp3(&there);
    first_cache.send("CLIENT TRACKING ON").gets("OK");
    subscribers(&mut writer, &there);
    events(&mut writer, &there);
    redirects(&mut writer, &there);
    own_messages(&there);
    undeclared_keys(&mut writer, &there);
    // It ends with a flush, which a participant reports again when it commits. That may be after the next step has begun.
    caches(&mut writer, &there);
    drop(first_cache);
    limits(&mut writer, &there);
    Line::to(&cluster.nodes["n1"].address).send("SUBSCRIBE a").gets("ERR messages need a proxy");

    let mut deaf = Line::to(&there);
    deaf.send("SUBSCRIBE flood").gets("[subscribe flood 1]");
    until("status counts it", || {
        let text = String::from_utf8(cluster.run(&["status"]).stdout).unwrap();
        if text.contains("subscribers: 1 subscriptions and tracking clients at 1 of 2 proxies") {
            Ok(())
        } else {
            Err(text)
        }
    });
    let (mut publisher, body) = (cluster.connect(), vec![b'x'; 4 << 20]);
    let mut publish = || redis::cmd("PUBLISH").arg("flood").arg(&body).query::<u32>(&mut publisher).unwrap();
    assert!((0..40).any(|_| publish() == 0), "a subscriber that does not read is kept");
    deaf.0.read_to_end(&mut Vec::new()).unwrap();
    cluster.end();
}

fn subscribers(writer: &mut Line, there: &str) {
    let (mut old, mut new) = (Line::to(there), Line::resp3(there));
    old.send("SUBSCRIBE a b;SSUBSCRIBE a;GET k;PING")
        .gets("[subscribe a 1]; [subscribe b 2]; [ssubscribe a 1]; ERR Can't execute 'get'; [pong ]");
    new.send("PSUBSCRIBE a*;GET k").gets(">[psubscribe a* 1]; nil");
    writer
        .send("PUBSUB CHANNELS;PUBSUB NUMSUB a c;PUBSUB NUMPAT;PUBSUB SHARDCHANNELS")
        .gets("[a b]; [a 1 c 0]; 1; [a]");
    writer.send("PUBLISH a 1;PUBLISH b 2;SPUBLISH a 3;PUBLISH c 4").gets("2; 1; 1; 0");
    old.gets("[message a 1]; [message b 2]; [smessage a 3]");
    new.gets(">[pmessage a* a 1]");

    writer.send("WATCH k;SET k 0;MULTI;PUBLISH b no;EXEC").gets("OK; OK; OK; QUEUED; nil");
    writer.send("MULTI;PUBLISH b 5;INCR k;PUBLISH c 6;EXEC").gets("OK; QUEUED; QUEUED; QUEUED; [1 1 0]");
    old.gets("[message b 5]");
    writer.send(r#"EVAL "redis.call('publish','b','no') while true do end" 1 k"#).gets("ERR Script ran for too long");
    writer.send(r#"EVAL "return redis.call('publish','b',7)" 1 k"#).gets("1");
    old.gets("[message b 7]");

    new.send("PUBLISH aa own").gets("1; >[pmessage a* aa own]");
    new.send("PING;BLPOP {k}list 0").gets("PONG");
    writer.send("PUBLISH aa 8").gets("1");
    new.gets(">[pmessage a* aa 8]");
    old.send("UNSUBSCRIBE;RESET;GET k").gets("[unsubscribe a 1]; [unsubscribe b 0]; RESET; 1");
    drop(new);
    until("nobody listens", || Some(writer.send("PUBLISH a 9").read()).filter(|it| it != "0").map_or(Ok(()), Err));
}

fn events(writer: &mut Line, there: &str) {
    let (mut named, mut all) = (Line::to(there), Line::to(there));
    named.send("SUBSCRIBE __keyevent@0__:expired").gets("[subscribe __keyevent@0__:expired 1]");
    all.send("PSUBSCRIBE *").gets("[psubscribe * 1]");
    writer.send("SET brief 1 PX 1").gets("OK");
    named.gets("[message __keyevent@0__:expired brief]");
    writer.send("PUBLISH after 1").gets("1");
    all.gets("[pmessage * after 1]");
}

/// This has its own cluster, because each worker learns of the flood at its own time, and would invalidate a later client's keys.
#[test]
fn listeners_learn_that_an_entry_had_too_many_events() {
    let (cluster, [here, there]) = two_proxies();
    let mut writer = Line::to(&here);
    let mut named = Line::to(&there);
    named.send("SUBSCRIBE __keyevent@0__:expired").gets("[subscribe __keyevent@0__:expired 1]");
    // The subscriber's event comes after more than an entry can tell. The cache's key does too.
    let mut cache = Line::resp3(&there);
    cache.send("CLIENT TRACKING ON;GET {k}last").gets("OK; nil");
    named.send("SUBSCRIBE __keyspace@0__:{k}last").gets("[subscribe __keyspace@0__:{k}last 2]");
    let flood = "local long = string.rep('x', 60000) .. KEYS[1] for n = 1, 300 do redis.call('incr', long) end";
    writer.send(&format!(r#"EVAL "{flood} return redis.call('incr', KEYS[1])" 1 {{k}}last"#)).gets("1");
    cache.gets(">[invalidate nil]");
    assert_eq!(named.0.read_to_end(&mut Vec::new()).unwrap(), 0, "it is disconnected");
    cluster.end();
}

fn caches(writer: &mut Line, there: &str) {
    let mut cache = Line::resp3(there);
    cache.send("CLIENT TRACKING ON NOLOOP;MGET k x y z;SET x 1").gets("OK; [1 nil nil nil]; OK");
    cache.send(r#"EVAL "return 1" 1 {k}unread;EVAL_RO "return redis.call('get',KEYS[1])" 1 {k}read"#).gets("1; nil");
    writer.send("INCR k;INCR k;SET {k}unread 1;SET {k}read 1").gets("2; 3; OK; OK");
    cache.gets(">[invalidate [k]]; >[invalidate [{k}read]]");

    cache
        .send("CLIENT TRACKING OFF;CLIENT TRACKING ON OPTIN;CLIENT CACHING YES;GET {k}in;GET k")
        .gets("OK; OK; OK; nil; 3");
    writer.send("INCR k;SET {k}in 1").gets("4; OK");
    cache.gets(">[invalidate [{k}in]]");
    cache.send("MULTI;CLIENT CACHING YES;GET {k}in;EXEC").gets("OK; QUEUED; QUEUED; [OK 1]");
    writer.send("SET {k}in 2").gets("OK");
    cache.gets(">[invalidate [{k}in]]");

    cache
        .send("CLIENT TRACKING ON BCAST;CLIENT TRACKING OFF;CLIENT TRACKING ON BCAST PREFIX {k}")
        .gets("ERR You can't; OK; OK");
    writer.send("MSET k 1 {k}a 1 {k}b 1").gets("OK");
    cache.gets(">[invalidate [{k}a {k}b]]");
    writer.send("FLUSHALL").gets("OK");
    cache.gets(">[invalidate nil]");
}

/// As with Redis, a change of subscriptions takes effect after the requests before it.
fn own_messages(there: &str) {
    let mut client = Line::resp3(there);
    let script = r#"EVAL "return redis.call('publish','own','x')" 1 k"#;
    for (prefix, publish, replies) in [
        ("", "PUBLISH own x", "1; >[message own x]"),
        ("p", "PUBLISH own x", "1; >[pmessage own own x]"),
        ("s", "SPUBLISH own x", "1; >[smessage own x]"),
        ("", script, "1; >[message own x]"),
        ("", "MULTI;PUBLISH own x;EXEC", "OK; QUEUED; [1]; >[message own x]"),
    ] {
        for (end, confirmation) in [
            (format!("{prefix}unsubscribe own"), format!(">[{prefix}unsubscribe own 0]")),
            ("RESET".into(), "RESET".into()),
        ] {
            client.send(&format!("{prefix}subscribe own;{publish};{end};HELLO 3"));
            client.gets(&format!(">[{prefix}subscribe own 1]; {replies}; {confirmation}"));
            client.read();
        }
    }
    for publish in ["PUBLISH own x", script] {
        client.send(&format!("SUBSCRIBE own;MULTI;{publish};UNSUBSCRIBE own;PUBLISH own late;EXEC"));
        client.gets(">[subscribe own 1]; OK; QUEUED; QUEUED; QUEUED");
        client.gets("[1 >[unsubscribe own 0] 0]; >[message own x]");
    }
    client.send("MULTI;PUBLISH own early;SUBSCRIBE own;PUBLISH own x;EXEC");
    client.gets("OK; QUEUED; QUEUED; QUEUED; [0 >[subscribe own 1] 1]; >[message own x]");
    client.send("PUBLISH own x;QUIT").gets("1; >[message own x]; OK");

    let mut client = Line::resp3(there);
    client.send("SUBSCRIBE half;PUBLISH half x").0.get_ref().shutdown(std::net::Shutdown::Write).unwrap();
    client.gets(">[subscribe half 1]; 1; >[message half x]");
}

/// Some of the keys are on the shard of the declared one, and some on the other.
fn undeclared_keys(writer: &mut Line, there: &str) {
    let mut cache = Line::resp3(there);
    cache.send("CLIENT TRACKING ON").gets("OK");
    let get = r#""return redis.call('get',ARGV[1])""#;
    for number in 0..6 {
        for (way, (before, after, replies)) in [
            (format!("EVAL {get} 1 declared"), "", "nil"),
            (format!("EVAL_RO {get} 1 declared"), "", "nil"),
            (format!("EVAL_RO {get} 0"), "", "nil"),
            (format!("MULTI;EVAL {get} 1 declared"), ";PING;EXEC", "OK; QUEUED; QUEUED; [nil PONG]"),
        ]
        .iter()
        .enumerate()
        {
            let key = format!("undeclared{way}:{number}");
            cache.send(&format!("{before} {key}{after}")).gets(replies);
            writer.send(&format!("SET {key} 1")).gets("OK");
            cache.gets(&format!(">[invalidate [{key}]]"));
        }
    }
}

fn limits(writer: &mut Line, there: &str) {
    let send = |line: &mut Line, words: &[&str]| {
        line.0.get_mut().write_all(&redis::cmd(words[0]).arg(&words[1..]).get_packed_command()).unwrap();
    };
    let mut client = Line::resp3(there);
    let (name, too_long) = ("a".repeat(5_000), "a".repeat(70_000));
    let costly = format!("*{}b", "a".repeat(1_000));
    let numbers: Vec<String> = (0..=10_000).map(|number| number.to_string()).collect();
    let patterns: Vec<&str> = ["PSUBSCRIBE"].into_iter().chain(numbers.iter().map(String::as_str)).collect();
    let slow = "ERR the pattern takes too long to match";
    let class = format!("*[{}]!", "!".repeat(1 << 20));
    for (words, reply) in [
        (&patterns[..], "ERR too many subscriptions: the limit of one connection is 10000 patterns"),
        (&["PSUBSCRIBE", "fine", &costly], "ERR a part of the pattern after a '*' is larger"),
        (&["SUBSCRIBE", &too_long], "ERR the channel's name is larger"),
        (&["PUBLISH", &too_long, "x"], "ERR the channel's name is larger"),
        (&["EVAL", "return redis.call('publish',ARGV[1],'x')", "0", &too_long], "ERR the channel's name is larger"),
        (&["SUBSCRIBE", &name], &format!(">[subscribe {name} 1]")),
        (&["PUBSUB", "CHANNELS", &costly], slow),
        (&["CONFIG", "GET", &class], slow),
        (&["SADD", &name, &name], "1"),
        (&["SSCAN", &name, "0", "MATCH", &costly], slow),
    ] {
        send(&mut client, words);
        client.gets(reply);
    }
    send(writer, &["KEYS", &costly]);
    assert!(writer.read().contains("the pattern takes too long to match"));
}

/// With this many connections, some belong to a different worker than the one that receives their notifications.
fn redirects(writer: &mut Line, there: &str) {
    let mut hearer = Line::to(there);
    let id = hearer.send("CLIENT ID;SUBSCRIBE __redis__:invalidate").read();
    hearer.gets("[subscribe __redis__:invalidate 1]");
    let mut readers: Vec<Line> = (0..8).map(|_| Line::resp3(there)).collect();
    for reader in &mut readers {
        reader.send(&format!("CLIENT TRACKING ON REDIRECT 99999;CLIENT TRACKING ON REDIRECT {id};MGET p q"));
        reader.gets("ERR The client ID; OK; [nil nil]");
    }
    writer.send("SET p 1").gets("OK");
    readers.iter().for_each(|_| hearer.gets("[message __redis__:invalidate [p]]"));
    hearer.send("QUIT").gets("OK");
    writer.send("SET q 1").gets("OK");
    readers.iter_mut().for_each(|reader| reader.gets(&format!(">[tracking-redir-broken {id}]")));
}

#[test]
fn no_message_is_lost_or_doubled_while_each_node_dies_in_turn() {
    const EACH: usize = 300;
    let (mut cluster, [here, there]) = two_proxies();
    let ways = [("plain", "PUBLISH plain"), ("logged", r#"EVAL "return redis.call('publish','logged',ARGV[1])" 1 k"#)];
    let mut pairs = ways.map(|(channel, request)| {
        let mut subscriber = Line::to(&there);
        subscriber.send(&format!("SUBSCRIBE {channel}")).read();
        (channel, request, Line::to(&here), subscriber)
    });
    for node in ["n1", "n2", "n3"] {
        for number in 0..EACH {
            pairs.iter_mut().for_each(|(_, request, publisher, _)| _ = publisher.send(&format!("{request} {number}")));
            if number == EACH / 2 {
                cluster.nodes.get_mut(node).unwrap().kill();
            }
        }
        for (channel, _, publisher, subscriber) in &mut pairs {
            for number in 0..EACH {
                assert!(matches!(publisher.read().as_str(), "0" | "1"));
                subscriber.gets(&format!("[message {channel} {number}]"));
            }
        }
        cluster.start_node(node);
        cluster.await_health();
    }
    cluster.end();
}

#[test]
fn a_proxy_that_has_just_started_sends_invalidations_before_messages() {
    let mut cluster = Cluster::start(3, &[&[1], &[2], &[3]], &[]);
    let mut writer = Line::to(&cluster.proxies[0].address);
    cluster.await_health();
    // Each proxy has its own key, because a new one may also be sent the invalidations of recent writes.
    for key in ('a'..='l').map(|letter| format!("key:{letter}")) {
        cluster.start_proxy(&[]);
        let mut cache = Line::resp3(&cluster.proxies[1].address);
        cache.send(&format!("CLIENT TRACKING ON BCAST PREFIX {key};SUBSCRIBE news")).gets("OK; >[subscribe news 1]");
        writer.send(&format!("SET {key} new")).gets("OK");
        writer.send("PUBLISH news changed").gets("1");
        cache.gets(&format!(">[invalidate [{key}]]; >[message news changed]"));
        cache.send("UNSUBSCRIBE").gets(">[unsubscribe news 0]");
        cluster.proxies.pop();
    }
    cluster.end();
}

/// One shard runs its part of a round before the other. The second shard commits more slowly here, because it has followers.
#[test]
fn a_cache_never_keeps_the_half_of_an_mset_whose_other_half_it_has_read() {
    let mut cluster = Cluster::start(4, &[&[1], &[2, 3, 4]], &[]);
    cluster.start_proxy(&[]);
    cluster.await_health();
    let [mut writer, mut cache] = [0, 1].map(|proxy| Line::resp3(&cluster.proxies[proxy].address));
    cache.send("CLIENT TRACKING ON").gets("OK");
    // Returns the next reply, and whether the key was invalidated before it.
    let mut get = |key: &str, watched: &str| {
        let mut is_invalidated = false;
        cache.send(&format!("GET {key}"));
        loop {
            match cache.read() {
                push if push.starts_with('>') => is_invalidated |= push.contains(watched) || push.contains("nil"),
                reply => return (reply, is_invalidated),
            }
        }
    };
    for (number, [read, cached]) in (0..400).zip([["{a}1", "{d}2"], ["{d}2", "{a}1"]].into_iter().cycle()) {
        get(cached, cached);
        writer.send(&format!("MSET {read} {number} {cached} {number}"));
        let (mut value, mut is_invalidated) = (String::new(), false);
        // Without the pauses of `until`, because the second half follows very soon.
        let deadline = Instant::now() + PATIENCE;
        while value != number.to_string() {
            assert!(Instant::now() < deadline, "{read} is {value} instead of {number}");
            let (reply, was_invalidated) = get(read, cached);
            (value, is_invalidated) = (reply, is_invalidated || was_invalidated);
        }
        assert!(is_invalidated, "{read} is {number}, and the cache still has the old {cached}");
        writer.gets("OK");
    }
    cluster.end();
}

/// Django Channels subscribes without waiting for the confirmation, and publishes on another connection at once.
#[test]
fn a_subscription_does_not_wait_for_the_confirmation_of_an_earlier_one() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    cluster.proxies.clear();
    // Without its node, a proxy cannot ask the others.
    cluster.start_proxy(&["--client-list=proxy"]);
    let (mut subscriber, mut other) = (Line::to(&cluster.proxies[0].address), cluster.connect());
    subscriber.send("SUBSCRIBE first").gets("[subscribe first 1]");
    cluster.nodes["n1"].signal("STOP");
    subscriber.send("SUBSCRIBE second;SUBSCRIBE third");
    let clients = until("the requests are taken", || {
        let clients: String = redis::cmd("CLIENT").arg("LIST").query(&mut other).unwrap();
        if clients.contains(" sub=1 ") { Err(clients) } else { Ok(clients) }
    });
    assert!(clients.contains(" sub=3 "), "{clients}");
    cluster.nodes["n1"].signal("CONT");
    subscriber.gets("[subscribe second 2]; [subscribe third 3]");
    cluster.end();
}
