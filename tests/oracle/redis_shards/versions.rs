//! Servers of other versions and configurations, and what clients are told of them.

use super::fixture::{Proxy, file};
use crate::support::{RedisServer, until_true};

#[test]
fn clients_are_told_what_the_servers_have() {
    let servers =
        [RedisServer::start(&["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]), RedisServer::start(&[])];
    let proxy = Proxy::start(&file(1, "", &[&[&servers[0]], &[&servers[1]]]), &[]);
    let mut client = proxy.client();
    let field = |info: &str, name: &str| info.split(' ').find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let has = field(&servers[0].client().ask("INFO server"), "redis_version:").unwrap();
    assert_eq!(client.ask("SET k v"), "+OK");
    let info = client.ask("INFO");
    assert_eq!(field(&info, "redis_version:"), Some(has.clone()));
    assert_eq!(
        (field(&info, "maxmemory_policy:"), field(&info, "aof_enabled:")),
        (Some("allkeys-lru".into()), Some("0".into()))
    );
    assert!(client.ask("HELLO 3").contains(&format!("version ${} {has} ", has.len())));
    assert_eq!(client.ask("CONFIG GET appendonly"), "%1 $10 appendonly $2 no");
}

#[test]
fn a_server_without_hello_and_client_ids_has_all_it_can() {
    let without = ["--rename-command", "HELLO", "", "--rename-command", "CLIENT", ""];
    let servers = [RedisServer::start(&without), RedisServer::start(&[])];
    let proxy = Proxy::start(&file(1, "", &[&[&servers[0]], &[&servers[1]]]), &[]);
    let mut client = proxy.client();
    let refused = client.ask("HELLO 3");
    assert!(refused.starts_with("-ERR unknown command 'HELLO'"), "{refused}");
    for at in 0..10 {
        assert_eq!(client.ask(&format!("HSET h{at} f v")), ":1");
        assert_eq!(client.ask(&format!("HGETALL h{at}")), "*2 $1 f $1 v");
        assert_eq!([client.ask(&format!("WATCH h{at}")), client.ask("MULTI")], ["+OK", "+OK"]);
        assert_eq!([client.ask(&format!("HLEN h{at}")), client.ask("EXEC")], ["+QUEUED", "*1 :1"]);
        client.send(&format!("BLPOP q{at} 0"));
        assert_eq!(proxy.client().ask(&format!("RPUSH q{at} v")), ":1");
        assert_eq!(client.reply(), format!("*2 $2 q{at} $1 v"));
    }
}

#[test]
fn scripts_and_functions_are_on_all_servers() {
    let leaders = [RedisServer::start(&[]), RedisServer::start(&[])];
    let replicas = [leaders[0].replica(), leaders[1].replica()];
    let groups: [&[&RedisServer]; 2] = [&[&leaders[0], &replicas[0]], &[&leaders[1], &replicas[1]]];
    let proxy = Proxy::start(&file(1, "", &groups), &["--reads", "any"]);
    let mut client = proxy.client();
    let digest = client.ask("SCRIPT LOAD return(KEYS[1])");
    let digest = digest.strip_prefix("$40 ").unwrap().to_owned();
    let library = "#!lua name=lib\nredis.register_function{function_name='f',callback=function(k)return(k[1])end,flags={'no-writes'}}";
    assert_eq!(client.ask_words(&["FUNCTION", "LOAD", library]), "$3 lib");
    assert!(client.ask("FUNCTION LIST").contains("library_name $3 lib"));
    for key in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(client.ask(&format!("EVALSHA_RO {digest} 1 {key}")), format!("$1 {key}"));
        assert_eq!(client.ask(&format!("FCALL_RO f 1 {key}")), format!("$1 {key}"));
    }
    until_true("replicas are read", || {
        client.ask(&format!("EVALSHA_RO {digest} 1 a"));
        replicas.iter().any(|replica| replica.client().ask("INFO commandstats").contains("cmdstat_evalsha_ro"))
    });
    assert_eq!(client.ask(&format!("SCRIPT EXISTS {digest} {}", "0".repeat(40))), "*2 :1 :0");
    leaders[1].client().ask("SCRIPT FLUSH");
    assert_eq!(client.ask(&format!("SCRIPT EXISTS {digest}")), "*1 :0", "one of them would not find it");
    assert_eq!(client.ask("FUNCTION DELETE lib"), "+OK");
    assert_eq!(leaders.each_ref().map(|leader| leader.client().ask("FUNCTION LIST")), ["*0", "*0"]);
}

#[test]
fn clients_select_databases() {
    let servers = [RedisServer::start(&["--databases", "4"]), RedisServer::start(&[])];
    let proxy = Proxy::start(&file(1, "", &[&[&servers[0]], &[&servers[1]]]), &[]);
    let (mut client, mut other) = (proxy.client(), proxy.client());
    assert_eq!(client.ask("SELECT 2"), "+OK");
    (0..20).for_each(|at| assert_eq!(client.ask(&format!("SET key:{at} two")), "+OK"));
    assert_eq!((client.ask("DBSIZE"), other.ask("DBSIZE")), (":20".into(), ":0".into()));
    assert_eq!(client.ask("SETEX expiring 100 v"), "+OK");
    assert!(other.ask("INFO keyspace").contains("db2:keys=21,expires=1,"));
    assert_eq!(client.ask("DEL expiring"), ":1");
    let (mut cursor, mut found) = ("0".to_owned(), 0);
    loop {
        let page = client.ask(&format!("SCAN {cursor}"));
        let words: Vec<&str> = page.split(' ').collect();
        found += words[3].trim_start_matches('*').parse::<usize>().unwrap();
        cursor = words[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, 20);
    client.send("BLPOP q 0");
    assert_eq!([other.ask("RPUSH q zero"), other.ask("SELECT 2"), other.ask("RPUSH q two")], [":1", "+OK", ":1"]);
    assert_eq!(client.reply(), "*2 $1 q $3 two");
    assert_eq!(client.ask("SELECT 4"), "-ERR DB index is out of range", "one server does not have it");
    assert!(client.ask("HELLO 3").starts_with("%7"));
    assert_eq!(
        (client.ask("GET key:1"), client.ask("FLUSHDB"), client.ask("GET key:1")),
        ("$3 two".into(), "+OK".into(), "_".into())
    );
    assert_eq!([client.ask("SELECT 0"), client.ask("SWAPDB 0 2"), client.ask("DBSIZE")], ["+OK", "+OK", ":0"]);
}
