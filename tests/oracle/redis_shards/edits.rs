//! Files that are edited while a proxy follows them.

use super::fixture::{Proxy, file};
use crate::support::{RedisServer, cli, until_true};

#[test]
fn an_edit_that_re_maps_slots_needs_leave() {
    let servers = [RedisServer::start(&[]), RedisServer::start(&[])];
    let proxy = Proxy::start(&file(1, "", &[&[&servers[0]]]), &[]);
    let mut client = proxy.client();
    (0..20).for_each(|i| assert_eq!(client.ask(&format!("SET key:{i} 1")), "+OK"));
    let two: [&[&RedisServer]; 2] = [&[&servers[0]], &[&servers[1]]];
    proxy.edit(&file(2, "", &two));
    until_true("the edit is refused", || {
        proxy.info().contains("config_refused:version 2 is refused: it would re-map 8192 slots")
    });
    assert!(proxy.info().contains("config_version:1"));
    (20..40).for_each(|i| assert_eq!(client.ask(&format!("SET key:{i} 1")), "+OK"));
    assert_eq!(servers[1].client().ask("DBSIZE"), ":0");
    proxy.edit(&file(2, "remap = true", &two));
    until_true("the edit is followed", || proxy.info().contains("config_version:2"));
    let info = proxy.info();
    assert!(
        info.contains("config_remapped:version 2: 8192 slots from r1 to r2") && !info.contains("config_refused"),
        "{info}"
    );
    until_true("the other server has keys", || {
        (0..40).for_each(|i| assert_eq!(client.ask(&format!("SET key:{i} 2")), "+OK"));
        servers[1].client().ask("DBSIZE") != ":0"
    });
}

#[test]
fn servers_of_a_group_come_and_go_without_an_error() {
    let one = RedisServer::start(&[]);
    let proxy = Proxy::start(&file(1, "", &[&[&one]]), &[]);
    let mut client = proxy.client();
    assert_eq!(client.ask("SET k 1"), "+OK");
    let two = one.replica();
    proxy.edit(&file(2, "", &[&[&one, &two]]));
    until_true("the edit is followed", || proxy.info().contains("config_version:2"));
    assert_eq!(one.client().ask("FAILOVER"), "+OK");
    until_true("the other leads", || two.client().ask("ROLE").contains("master"));
    assert_eq!(client.ask("SET k 2"), "+OK");
    proxy.edit(&file(3, "", &[&[&two]]));
    until_true("the edit is followed", || proxy.info().contains("config_version:3"));
    drop(one);
    (0..100).for_each(|i| assert_eq!(client.ask(&format!("SET k {i}")), "+OK"));
    for (text, reason) in [
        ("version = 4\n[[shard", "not TOML"),
        (
            "version = 4\n[[node]]\nname = \"n\"\naddr = \"h:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n\"]\n",
            "no longer groups of Redis servers",
        ),
        (&file(2, "", &[&[&two]]), "version 2 is older than version 3"),
    ] {
        proxy.edit(text);
        until_true("the edit is refused", || proxy.info().contains(reason));
        assert_eq!(client.ask("GET k"), "$2 99");
    }
}

#[test]
fn an_edit_that_was_refused_is_refused_after_a_restart() {
    let servers = [RedisServer::start(&[]), RedisServer::start(&[])];
    let proxy = Proxy::start(&file(1, "", &[&[&servers[0]]]), &[]);
    (0..40).for_each(|i| assert_eq!(proxy.client().ask(&format!("SET key:{i} 1")), "+OK"));
    let two: [&[&RedisServer]; 2] = [&[&servers[0]], &[&servers[1]]];
    for (edit, reason) in
        [(file(2, "", &two), "it would re-map 8192 slots"), ("version = 2\n[[".to_owned(), "not TOML")]
    {
        proxy.edit(&edit);
        until_true("the edit is refused", || proxy.info().contains(reason));
    }
    proxy.edit(&file(2, "", &two));
    let proxy = proxy.restart(&[]);
    let mut client = proxy.client();
    (0..40).for_each(|i| assert_eq!(client.ask(&format!("GET key:{i}")), "$1 1"));
    until_true("it says why", || {
        proxy.info().contains("config_refused:version 2 is refused: it would re-map 8192 slots")
    });
    let path = proxy.path();
    let told = |command: &[&str]| {
        let output = cli::run(&[command, &["--config", path.to_str().unwrap()]].concat());
        String::from_utf8(output.stdout).unwrap()
    };
    let status = told(&["status"]);
    assert!(status.starts_with("CLIENTS") && status.contains("\nversion 1: 1 shards"), "{status}");
    assert!(status.contains("it would re-map 8192 slots"), "{status}");
    assert!(told(&["where", "key:1"]).contains("shard r1"));
    proxy.edit(&file(3, "remap = true", &two));
    until_true("the next edit is followed", || proxy.info().contains("config_version:3"));
    assert!(proxy.restart(&[]).info().contains("config_version:3"));
}

#[test]
fn a_starting_proxy_uses_only_a_mapping_that_the_stored_keys_fit() {
    let servers = [(); 3].map(|()| RedisServer::start(&[]));
    let groups: [&[&RedisServer]; 3] = [&[&servers[0]], &[&servers[1]], &[&servers[2]]];
    let fill = |proxy: &Proxy| {
        let mut client = proxy.client();
        (0..100).for_each(|i| assert_eq!(client.ask(&format!("SET key:{i} 1")), "+OK"));
    };
    let old = Proxy::start(&file(1, "", &groups[..2]), &[]);
    fill(&old);
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("shards.toml");
    std::fs::write(&path, file(2, "", &groups)).unwrap();
    for _ in ["in database 0", "in database 3"] {
        let declined = cli::run(&["proxy", "--listen", "127.0.0.1:0", "--config", path.to_str().unwrap()]);
        assert!(cli::err(&declined).contains("--trust-mapping"), "{declined:?}");
        servers.iter().for_each(|server| assert_eq!(server.client().ask("SWAPDB 0 3"), "+OK"));
    }

    // The keys are moved, and the first proxy's saved copy is now the outdated one.
    servers.iter().for_each(|server| assert_eq!(server.client().ask("FLUSHALL"), "+OK"));
    fill(&Proxy::start(&file(2, "", &groups), &["--trust-mapping"]));
    old.edit(&file(2, "", &groups));
    let restarted = old.restart(&[]);
    assert!(restarted.info().contains("config_version:2"));
    (0..100).for_each(|i| assert_eq!(restarted.client().ask(&format!("GET key:{i}")), "$1 1"));
}
