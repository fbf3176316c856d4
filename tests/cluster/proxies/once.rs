//! `ONCE`, in one shard and across shards, and the recipe for expiry in docs/guides/tasks.md.

use super::{client, key, start};
use crate::support::resp::Client;
use crate::support::{TINY_MEMORY, until_true};

/// Sends a transaction, and returns the reply to `EXEC`.
fn exec(client: &mut Client, lines: &[&str]) -> String {
    client.ask("multi");
    lines.iter().for_each(|line| _ = client.ask(line));
    client.ask("exec")
}

#[test]
fn a_transaction_counts_once_through_any_proxy() {
    for (memory, shard) in [("", 0), ("", 1), (TINY_MEMORY, 0), (TINY_MEMORY, 1)] {
        let mut cluster = start(memory, 2, &[]);
        let (mut first, mut second, count) = (client(&cluster, 0), client(&cluster, 1), key(shard, "count"));
        let once = |name: &str| format!("once {} 600000", key(0, name));
        let (incr, get) = (format!("incr {count}"), format!("get {count}"));
        let script = format!("eval return(redis.call('incr',KEYS[1])) 1 {count}");
        let failing = format!("lpush {count} x");
        let reply = exec(&mut first, &[&once("a"), &incr, &script, &failing]);
        assert!(reply.starts_with("*4 +OK :1 :2 -WRONGTYPE"), "{reply}");
        cluster.nodes.get_mut("n1").unwrap().kill();
        cluster.start_node("n1");
        until_true("the shard is back", || second.ask(&format!("exists {}", key(0, "a"))) == ":1");
        assert_eq!(exec(&mut second, &[&once("a"), &incr]), reply);

        // The record is checked before the watched keys. Without one, a changed key stores nothing.
        for (name, expected) in [("a", &reply[..]), ("b", "*-1")] {
            second.ask(&format!("watch {count}"));
            until_true("the key changes", || first.ask(&format!("set {count} 2")) == "+OK");
            assert_eq!(exec(&mut second, &[&once(name), &incr]), expected);
        }
        assert!(exec(&mut second, &[&once("b"), &incr, "eval string.rep('x',2^29) 0"]).starts_with("-EXECABORT"));
        assert_eq!(exec(&mut second, &[&once("b"), &incr]), "*2 +OK :3");

        let large = format!("eval return(string.rep('x',2^20)) 1 {count}");
        assert!(exec(&mut first, &[&once("c"), &incr, &large]).len() > 1 << 20);
        assert!(exec(&mut second, &[&once("c"), &incr]).starts_with("-ERR already executed"));
        first.ask(&format!("rpush {} x", key(0, "list")));
        first.ask(&format!("set {} x", key(0, "text")));
        first.ask("hello 3");
        let long = format!("once {{{}}}{} 1", key(0, "a"), "k".repeat(70_000));
        for line in [once("list"), once("text"), once("a"), long] {
            assert!(exec(&mut first, &[&line, &incr]).starts_with("-EXECABORT"), "{line:.30}");
        }
        assert_eq!(second.ask(&get), "$1 4");

        let brief = format!("once {} 1", key(0, "brief"));
        assert_eq!(exec(&mut second, &[&brief, &incr]), "*2 +OK :5");
        until_true("the record has expired", || exec(&mut second, &[&brief, &incr]) == "*2 +OK :6");
        cluster.end();
    }
}

#[test]
fn a_retry_gets_its_stored_reply_while_memory_is_full() {
    let cluster = start("", 1, &[]);
    let mut client = client(&cluster, 0);
    let transactions = [0, 1].map(|shard| {
        [format!("once {} 600000", key(0, &format!("paid{shard}"))), format!("incr {}", key(shard, "count"))]
    });
    for [once, incr] in &transactions {
        assert_eq!(exec(&mut client, &[once, incr]), "*2 +OK :1");
    }
    assert_eq!(client.ask("config set maxmemory 1mb"), "+OK");
    for shard in 0..2 {
        client.ask(&format!("setrange {} 2000000 x", key(shard, "large")));
        until_true("memory is full", || client.ask(&format!("set {} x", key(shard, "more"))).starts_with("-OOM"));
    }
    for [once, incr] in &transactions {
        assert_eq!(exec(&mut client, &[once, incr]), "*2 +OK :1");
        let refusal = exec(&mut client, &[&format!("once {} 600000", key(0, "unpaid")), incr]);
        assert!(refusal.contains("OOM"), "{refusal}");
    }
    cluster.end();
}

#[test]
fn once_is_refused_where_it_could_not_keep_its_promise() {
    let cluster = start("", 1, &[]);
    let mut client = client(&cluster, 0);
    assert!(client.ask("once k 10").starts_with("-ERR ONCE must be the first"));
    assert!(client.ask("eval return(redis.call('once','k',10)) 0").contains("not allowed from script"));
    for lines in [
        ["incr n", "once k 1000"],
        ["once k 1000", "once l 1000"],
        ["once k 0", "incr n"],
        ["once k 9223372036854775807", "incr n"],
        ["once k 1000", "select 1"],
        ["once k 1000", "evalsha 0000000000000000000000000000000000000000 0"],
    ] {
        assert!(exec(&mut client, &lines).starts_with("-EXECABORT"), "{lines:?}");
    }
    assert_eq!(exec(&mut client, &["once told 600000", "publish c m"]), "*2 +OK :0");
    assert_eq!(exec(&mut client, &["once paid 600000", "incr n"]), "*2 +OK :1");
    client.ask("config set maxmemory 1");
    assert!(exec(&mut client, &["once {n}k 1000", "del n"]).contains("OOM"));
    assert_eq!([client.ask("exists k l {n}k"), client.ask("get n")], [":0", "$1 1"]);
    cluster.end();
}

#[test]
fn a_named_task_reports_an_expiry_once_with_the_last_value() {
    let cluster = start("", 1, &[]);
    let mut client = client(&cluster, 0);
    let mut keep = |name: &str, value: &str, ms: u32| {
        let lines = [format!("set {name} {value} px {ms}"), format!("task.put expired {value} id {name} delay {ms}")];
        assert!(exec(&mut client, &[&lines[0], &lines[1]]).starts_with("*2 +OK"));
    };
    keep("cart:7", "old", 600_000);
    keep("cart:8", "cancelled", 600_000);
    keep("cart:7", "new", 100);
    assert_eq!(exec(&mut client, &["del cart:8", "task.del expired cart:8"]), "*2 :1 :1");
    let task = client.ask("task.take expired lease 60000 block 0");
    assert!(task.contains(" cart:7 ") && task.contains(" new"), "{task}");
    until_true("the key has expired", || client.ask("pttl cart:7") == ":-2");
    assert_eq!(client.ask("task.take expired lease 60000"), "*0");
    cluster.end();
}
