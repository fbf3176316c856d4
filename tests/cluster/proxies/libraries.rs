//! What Java, Go and .NET libraries rely on. `tests/clients` runs most of the libraries themselves.

use std::io::{Read, Write};

use super::{client, id_of, key, start};
use crate::support::resp::Client;
use crate::support::{Cluster, LONGEST_DEADLINE, PATIENCE, TINY_MEMORY, await_text, one_or_all, until_true};

fn await_blocked(client: &mut Client, id: &str) {
    until_true("it is blocked", || client.ask(&format!("client list id {id}")).contains("flags=b"));
}

#[test]
fn a_proxy_is_standalone_or_a_cluster_for_every_client() {
    let mut cluster = Cluster::start_patient(1, &[&[1]], &[]);
    cluster.start_proxy(&["--cluster-enabled", LONGEST_DEADLINE]);
    for greeting in ["client setinfo lib-name SE.Redis", "client setinfo lib-name rueidis", "select 1"] {
        let [mut plain, mut clustered] = [0, 1].map(|proxy| client(&cluster, proxy));
        assert_eq!([plain.ask(greeting), clustered.ask(greeting)], ["+OK"; 2]);
        for line in ["cluster nodes", "cluster slots", "cluster info"] {
            assert_eq!(plain.ask(line), "-ERR This instance has cluster support disabled");
            assert!(clustered.ask(line).contains("1638"), "{greeting}: {line}");
        }
        assert!(plain.ask("hello").contains("standalone") && clustered.ask("hello").contains("cluster"));
    }
    let log = await_text(&["--cluster-enabled"], || cluster.log("proxy0"));
    assert_eq!(log.matches("--cluster-enabled").count(), 1, "{log}");
    cluster.end();
}

#[test]
fn a_subscriber_can_read_what_a_long_pipeline_wrote_before_each_message() {
    const PAIRS: usize = 40;
    let cluster = start("", 2, &[LONGEST_DEADLINE]);
    let [mut writer, mut subscriber, mut reader] = [0, 1, 1].map(|proxy| client(&cluster, proxy));
    subscriber.ask("subscribe news");
    let forms = ["set KEY 1;publish news KEY", "multi;set KEY 1;incr count;publish news KEY;exec;select 0"];
    for (round, (limit, form)) in ["4", "all"].into_iter().flat_map(|limit| forms.map(|form| (limit, form))).enumerate()
    {
        assert_eq!(writer.ask(&format!("client order {limit}")), "+OK");
        let keys = Vec::from_iter((0..PAIRS).map(|number| format!("item:{round}:{number}")));
        let lines = Vec::from_iter(keys.iter().map(|key| form.replace("KEY", key))).join(";");
        let requests = Vec::from_iter(lines.split(';').map(|line| Vec::from_iter(line.split(' '))));
        writer.write(&requests).unwrap();
        for key in &keys {
            assert!(subscriber.reply().ends_with(key), "{key}");
            assert_eq!(reader.ask(&format!("get {key}")), "$1 1");
        }
        assert_eq!(requests.iter().filter(|_| writer.reply().ends_with(":1")).count(), PAIRS);
    }
    cluster.end();
}

#[test]
fn readonly_reads_are_current_until_their_shard_has_no_leader() {
    let mut cluster = Cluster::start_patient(3, &[&[1, 2, 3]], &["--max-staleness-ms=600000"]);
    cluster.start_proxy(&["--deadline-ms=500"]);
    let mut reader = client(&cluster, 0);
    assert_eq!([reader.ask("readonly"), reader.ask("client reads")], ["+OK", "$6 strong"]);
    assert_eq!([reader.ask("set k v"), reader.ask("get k")], ["+OK", "$1 v"]);
    let leader = cluster.leader("a");
    let survivor = if leader == "n1" { "n2" } else { "n1" };
    let mut node = Client::open(&cluster.nodes[survivor].address, PATIENCE).unwrap();
    node.ask("readonly");
    until_true("the survivor has the value", || node.ask("get k") == "$1 v");
    cluster.nodes.iter_mut().filter(|(name, _)| *name != survivor).for_each(|(_, node)| node.kill());
    assert_eq!([reader.ask("get k"), reader.ask("mget k other")], ["$1 v", "*2 $1 v $-1"]);
    for end in ["readwrite", "reset", "client reads strong", "client tracking on"] {
        let mut strict = client(&cluster, 1);
        ["hello 3", "readonly", end].iter().for_each(|line| _ = strict.ask(line));
        assert!(strict.ask("get k").starts_with('-'), "{end}");
    }
    cluster.abandon();
}

#[test]
fn client_unblock_replies_1_only_if_the_wait_got_nothing() {
    let cluster = start("", 2, &[LONGEST_DEADLINE]);
    let mut worker = client(&cluster, 0);
    let mut producer = client(&cluster, 0);
    let id = id_of(&mut worker);
    let queues = [key(0, "jobs"), key(1, "jobs")];
    let mut cancellers = [0, 1].map(|proxy| client(&cluster, proxy));
    for round in 0..30 {
        worker.send(&format!("blpop {} 0", queues[..=round % 2].join(" ")));
        await_blocked(&mut producer, &id);
        producer.send(&if round % 3 == 0 { "ping".to_owned() } else { format!("rpush {} job", queues[0]) });
        cancellers.iter_mut().for_each(|canceller| canceller.send(&format!("client unblock {id}")));
        let mut replies = cancellers.each_mut().map(Client::reply);
        replies.sort_unstable();
        assert_eq!(replies, [":0", if worker.reply() == "*-1" { ":1" } else { ":0" }], "round {round}");
        producer.reply();
        producer.ask(&format!("del {}", queues[0]));
    }
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn client_unblock_times_out_while_the_shard_hangs() {
    let cluster = start("", 1, &[]);
    let [mut worker, mut canceller] = [0, 0].map(|proxy| client(&cluster, proxy));
    let id = id_of(&mut worker);
    until_true("the shard serves", || worker.ask(&format!("del {}", key(0, "jobs"))) == ":0");
    worker.send(&format!("blpop {} 0", key(0, "jobs")));
    await_blocked(&mut canceller, &id);
    cluster.nodes["n1"].signal("STOP");
    assert!(canceller.ask(&format!("client unblock {id}")).starts_with("-TIMEOUT"));
    cluster.nodes["n1"].signal("CONT");
    cluster.end();
}

#[test]
fn a_drain_gives_nil_only_to_a_wait_that_expects_it() {
    let mut cluster = start("", 1, &[]);
    cluster.start_proxy(&["--outage-errors=redis"]);
    let across = format!("blpop {} {} 0", key(0, "jobs"), key(1, "jobs"));
    let waits = [
        (0, "blpop jobs 0", None),
        (0, &across, None),
        (0, "xread block 0 streams events $", None),
        (0, "blpop jobs 600", Some(&b"*-1\r\n"[..])),
        (1, "blpop jobs 600", None),
    ];
    let workers = waits.map(|(proxy, line, _)| {
        let mut worker = client(&cluster, proxy);
        let id = id_of(&mut worker);
        worker.send(line);
        await_blocked(&mut client(&cluster, proxy), &id);
        worker
    });
    for mut proxy in cluster.proxies.drain(..) {
        proxy.signal("TERM");
        assert_eq!(proxy.wait(), Some(0));
    }
    for (mut worker, (_, line, reply)) in workers.into_iter().zip(waits) {
        assert_eq!(worker.read().ok().as_deref(), reply, "{line}");
    }
    cluster.end();
}

#[test]
fn scripts_count_the_subscribers_at_all_proxies() {
    for memory in one_or_all(0, &["", TINY_MEMORY]) {
        let cluster = start(memory, 2, &[LONGEST_DEADLINE]);
        let _subscribers =
            [(0, "subscribe news"), (1, "psubscribe ne*"), (1, "ssubscribe news")].map(|(proxy, line)| {
                let mut subscriber = client(&cluster, proxy);
                subscriber.ask(line);
                subscriber
            });
        let mut caller = client(&cluster, 0);
        let [a, b] = [0, 1].map(|shard| key(shard, "counter"));
        let constant = format!("return redis.call('publish', [[news]], '') --{}", " ".repeat(300));
        for key in [&a, &b] {
            until_true("the node knows the subscribers", || caller.ask_words(&["eval", &constant, "1", key]) == ":2");
        }
        let sha = caller.ask_words(&["script", "load", &constant]).split_off(4);
        let library = format!("#!lua name=news\nredis.register_function('tell', function() {constant}\nend)");
        assert_eq!(caller.ask_words(&["function", "load", &library]), "$4 news");
        let named = "for _, key in ipairs(KEYS) do redis.call('incr', key) end return redis.call(ARGV[1], ARGV[2], '')";
        let calls: [(&[&str], &str); 8] = [
            (&["eval", "return redis.call('PUBLISH', KEYS[1], '')", "1", "news"], ":2"),
            (&["evalsha", &sha, "0"], ":2"),
            (&["fcall", "tell", "1", &a], ":2"),
            (&["fcall", "tell", "2", &a, &b], ":2"),
            (&["eval", named, "1", &a, "Publish", "net"], ":1"),
            (&["eval", named, "1", &a, "SPUBLISH", "net"], ":0"),
            (&["eval", named, "2", &a, &b, "SPUBLISH", "news"], ":1"),
            (&["eval", named, "2", &a, &b, "PUBLISH", "news"], ":2"),
        ];
        for (call, count) in calls {
            assert_eq!(caller.ask_words(call), count, "{call:?}");
            assert_eq!([caller.ask("multi"), caller.ask_words(call)], ["+OK", "+QUEUED"]);
            assert_eq!(caller.ask("exec"), format!("*1 {count}"), "{call:?}");
        }
        caller.write(&calls.map(|(call, _)| call)).unwrap();
        assert_eq!(calls.map(|_| caller.reply()), calls.map(|(_, count)| count));
        cluster.end();
    }
}

/// The expected bytes are those of Redis 8.8.
#[test]
fn client_reply_takes_effect_inside_a_transaction() {
    let cluster = start("", 1, &[LONGEST_DEADLINE]);
    for (lines, expected) in [
        ("MULTI;SET a 1;CLIENT REPLY OFF;SET b 1;EXEC;GET a;CLIENT REPLY ON", "+OK *3 +OK +OK"),
        ("MULTI;SET a 1;CLIENT REPLY SKIP;GET b;PING;EXEC;ECHO 1;ECHO 2", "+OK *4 +OK $1 1 +PONG $1 2"),
        ("CLIENT REPLY OFF;MULTI;GET a;CLIENT REPLY ON;GET a;EXEC;PING", "+OK $1 1 +PONG"),
        ("MULTI;PUBLISH a b;CLIENT REPLY OFF;PUBLISH a b;EXEC;CLIENT REPLY ON", "+OK *3 :0 +OK"),
    ] {
        let mut stream = std::net::TcpStream::connect(&cluster.proxies[0].address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.write_all(format!("{lines};QUIT;").replace(';', "\r\n").as_bytes()).unwrap();
        let mut replies = String::new();
        stream.read_to_string(&mut replies).unwrap();
        assert_eq!(replies.replace("\r\n", " ").replace("+QUEUED ", ""), format!("{expected} +OK "), "{lines}");
    }
    cluster.end();
}

#[test]
fn a_new_user_passes_the_checks_of_libraries() {
    let cluster = start("", 1, &[LONGEST_DEADLINE]);
    let ids = Vec::from_iter((0..30).map(|_| id_of(&mut client(&cluster, 0)).parse::<u64>().unwrap()));
    assert!(ids.is_sorted_by(|earlier, later| earlier < later), "{ids:?}");
    let password = String::from_utf8(cluster.run(&["user", "add", "shop"]).stdout).unwrap();
    let mut shop = client(&cluster, 0);
    until_true("the user exists", || shop.ask(&format!("auth shop {}", password.trim())) == "+OK");
    assert_eq!(shop.ask("role"), "*3 $6 master :0 *0");
    assert!(shop.ask("config get notify-keyspace-events").ends_with(" AKE"));
    let info = shop.ask("info");
    for field in ["multiplexing_api", "lru_clock", "used_memory_peak_perc", "aof_base_size", "latest_fork_usec"] {
        assert!(info.contains(&format!(" {field}:")), "{field}");
    }
    cluster.end();
}

#[test]
fn rules_from_newer_servers_are_accepted_and_a_group_has_no_negative_lag() {
    let rules =
        "on nopass sanitize-payload ~* &* alldbs +@all -@array -@search -hotkeys|start (~a resetchannels alldbs -@all)";
    let cluster = start(&format!("[[user]]\nname = \"default\"\nrules = \"{rules}\"\n"), 1, &[LONGEST_DEADLINE]);
    let mut client = client(&cluster, 0);
    client.ask("xadd events * field value");
    for line in ["xgroup create events group $ entriesread 5", "xgroup setid events group $ entriesread 9"] {
        assert_eq!(client.ask(line), "+OK");
        assert!(client.ask("xinfo groups events").ends_with("entries-read :1 $3 lag :0"), "{line}");
    }
    for line in
        ["xadd events 9999999999999-1 a b", "xreadgroup group group reader streams events >", "xtrim events maxlen 1"]
    {
        assert!(!client.ask(line).starts_with('-'), "{line}");
    }
    assert_eq!(client.ask("xsetid events 9999999999999-1 entriesadded 1"), "+OK");
    assert!(client.ask("xinfo groups events").ends_with("entries-read :1 $3 lag :0"));
    cluster.end();
}
