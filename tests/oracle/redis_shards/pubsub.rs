//! Pub/sub across several groups.

use super::fixture::{Proxy, file};
use crate::support::resp::Client;
use crate::support::{RedisServer, free_ports, metric, until_true};

fn two_groups() -> ([RedisServer; 2], Proxy) {
    let servers = [
        RedisServer::start(&["--notify-keyspace-events", "KEA"]),
        RedisServer::start(&["--notify-keyspace-events", "KEA"]),
    ];
    let proxy = Proxy::start(&file(1, "", &[&[&servers[0]], &[&servers[1]]]), &[]);
    assert_eq!(proxy.client().ask("SET k v"), "+OK");
    (servers, proxy)
}

#[test]
fn messages_are_heard_wherever_they_are_published() {
    let (servers, proxy) = two_groups();
    let (mut old, mut new, mut publisher) = (proxy.client(), proxy.client(), proxy.client());
    assert_eq!(old.ask("SUBSCRIBE news"), "*3 $9 subscribe $4 news :1");
    assert!(new.ask("HELLO 3").starts_with("%7"));
    assert_eq!(new.ask("PSUBSCRIBE n*"), ">3 $10 psubscribe $2 n* :1");
    let mut hears = |payload: &str| {
        let length = payload.len();
        assert_eq!(old.reply(), format!("*3 $7 message $4 news ${length} {payload}"));
        assert_eq!(new.reply(), format!(">4 $8 pmessage $2 n* $4 news ${length} {payload}"));
    };
    assert_ne!(publisher.ask("PUBLISH news 1"), ":0");
    hears("1");
    for at in 0..8 {
        // Transactions and scripts are where their keys are.
        assert_eq!([publisher.ask("MULTI"), publisher.ask(&format!("SET key:{at} v"))], ["+OK", "+QUEUED"]);
        assert_eq!(publisher.ask("PUBLISH news multi"), "+QUEUED");
        assert!(publisher.ask("EXEC").starts_with("*2 +OK :"));
        hears("multi");
        publisher.ask(&format!("EVAL return(redis.call('publish','news','script')) 1 key:{at}"));
        hears("script");
    }
    servers.iter().for_each(|server| assert_ne!(server.client().ask("PUBLISH news direct"), ":0"));
    hears("direct");
    hears("direct");
    let large = "x".repeat(100_000);
    publisher.ask(&format!("PUBLISH news {large}"));
    hears(&large);
    assert_eq!(new.ask("GET k"), "$1 v", "in RESP3 the connection serves all");
    assert_eq!(publisher.ask("PUBSUB CHANNELS"), "*1 $4 news");
    assert_eq!(
        (publisher.ask("PUBSUB NUMPAT"), publisher.ask("PUBSUB NUMSUB news x")),
        (":1".into(), "*4 $4 news :1 $1 x :0".into())
    );
    for line in ["GET k", "MGET k l m n o p", "ECHO x", "INFO"] {
        let refused = old.ask(line);
        assert!(refused.contains("only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE"), "{line}: {refused}");
    }
    assert_eq!(old.ask("UNSUBSCRIBE"), "*3 $11 unsubscribe $4 news :0");
    assert_eq!(old.ask("GET k"), "$1 v");
    assert_eq!(old.ask("UNSUBSCRIBE"), "*3 $11 unsubscribe $-1 :0");
    assert_eq!(old.ask("PING"), "+PONG");
}

#[test]
fn events_of_keys_come_from_all_groups() {
    let (_servers, proxy) = two_groups();
    let (mut client, mut other) = (proxy.client(), proxy.client());
    assert_eq!(client.ask("SUBSCRIBE __keyevent@0__:set"), "*3 $9 subscribe $18 __keyevent@0__:set :1");
    for at in 0..20 {
        other.ask(&format!("SET key:{at} v"));
        assert!(client.reply().ends_with(&format!(" key:{at}")));
    }
}

#[test]
fn sharded_channels_are_in_one_group() {
    let (servers, proxy) = two_groups();
    let (mut client, mut other) = (proxy.client(), proxy.client());
    for at in 0..10 {
        assert_eq!(client.ask(&format!("SSUBSCRIBE c{at}")), format!("*3 $10 ssubscribe $2 c{at} :{}", at + 1));
        assert_eq!(other.ask(&format!("SPUBLISH c{at} x")), ":1");
        assert_eq!(client.reply(), format!("*3 $8 smessage $2 c{at} $1 x"));
    }
    assert!(other.ask("PUBSUB SHARDCHANNELS").starts_with("*10 "));
    let each = servers.each_ref().map(|server| server.client().ask("PUBSUB SHARDCHANNELS"));
    assert!(each.iter().all(|channels| !channels.starts_with("*10 ") && channels != "*0"), "{each:?}");
    let all: Vec<String> = (0..10).map(|at| format!("c{at}")).collect();
    assert!(other.ask(&format!("SSUBSCRIBE {}", all.join(" "))).starts_with("-CROSSSLOT"));
}

/// Reads until the proxy disconnects the client.
fn is_disconnected(client: &mut Client) -> bool {
    client.read().is_err()
}

#[test]
fn after_a_failover_and_after_an_edit_clients_subscribe_again() {
    let mut leader = RedisServer::start(&[]);
    let (replica, other) = (leader.replica(), RedisServer::start(&[]));
    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    let proxy =
        Proxy::start(&file(1, "", &[&[&leader, &replica]]), &["--deadline-ms", "30000", "--admin-listen", &admin]);
    let mut client = proxy.client();
    assert_eq!(client.ask("SUBSCRIBE c"), "*3 $9 subscribe $1 c :1");
    leader.kill();
    assert_eq!(replica.client().ask("REPLICAOF NO ONE"), "+OK");
    assert!(is_disconnected(&mut client), "it may have missed something");
    assert_eq!(metric(&admin, "pontoon_proxy_listeners_dismissed_total "), Some(1));
    let (mut client, mut publisher) = (proxy.client(), proxy.client());
    assert_eq!(client.ask("SUBSCRIBE c"), "*3 $9 subscribe $1 c :1");
    assert_eq!(publisher.ask("PUBLISH c 1"), ":1");
    assert_eq!(client.reply(), "*3 $7 message $1 c $1 1");
    proxy.edit(&file(2, "remap = true", &[&[&replica], &[&other]]));
    until_true("the edit is followed", || proxy.info().contains("config_version:2"));
    assert!(is_disconnected(&mut client));
    let mut client = proxy.client();
    assert_eq!(client.ask("SUBSCRIBE c d e f"), "*3 $9 subscribe $1 c :1");
    (0..3).for_each(|_| drop(client.reply()));
    for channel in ["c", "d", "e", "f"] {
        publisher.ask(&format!("PUBLISH {channel} 2"));
        assert_eq!(client.reply(), format!("*3 $7 message $1 {channel} $1 2"));
    }
}

#[test]
fn a_client_hears_its_own_message_before_its_subscription_ends() {
    let (_servers, proxy) = two_groups();
    let mut client = proxy.client();
    assert!(client.ask("HELLO 3").starts_with("%7"));
    // The message takes longer on its connection than the reply does on another.
    let large = "x".repeat(1 << 20);
    for _ in 0..5 {
        assert_eq!(client.ask("SUBSCRIBE own"), ">3 $9 subscribe $3 own :1");
        client.send(&format!("PUBLISH own {large}"));
        client.send("UNSUBSCRIBE own");
        let heard = [client.reply(), client.reply()];
        assert!(heard.iter().any(|reply| reply.starts_with(">3 $7 message $3 own")));
        assert_eq!(client.reply(), ">3 $11 unsubscribe $3 own :0");
    }
    let patterns: Vec<String> = (0..=10_000).map(|number| number.to_string()).collect();
    assert!(client.ask(&format!("PSUBSCRIBE {}", patterns.join(" "))).starts_with("-ERR too many subscriptions"));
}

#[test]
fn numsub_counts_clients_and_not_workers() {
    let servers = [RedisServer::start(&[]), RedisServer::start(&[])];
    let proxy = Proxy::start(&file(1, "", &[&[&servers[0]], &[&servers[1]]]), &[]);
    let mut subscribers: Vec<_> = (0..7).map(|_| proxy.client()).collect();
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE news");
        subscriber.ask("PSUBSCRIBE news");
    }
    for subscriber in &mut subscribers[..5] {
        subscriber.ask("SSUBSCRIBE news");
    }
    let mut asker = proxy.client();
    assert_eq!(asker.ask("pubsub numsub other news"), "*4 $5 other :0 $4 news :7");
    assert_eq!(asker.ask("PUBSUB SHARDNUMSUB news"), "*2 $4 news :5");
    subscribers[0].ask("UNSUBSCRIBE");
    subscribers.truncate(4);
    crate::support::until_true("three remain", || asker.ask("PUBSUB NUMSUB news") == "*2 $4 news :3");
    subscribers.clear();
    crate::support::until_true("none remains", || asker.ask("PUBSUB NUMSUB news") == "*2 $4 news :0");
}
