//! With default flags, a backup, a restore and an export lose nothing without saying so.

use std::fs;

use super::{Follower, done, empty_nodes, now_ms, refused, spans};
use crate::support::access::save;
use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, config_text, free_ports, printed, program, until_true};

fn client(cluster: &Cluster) -> Client {
    Client::open(&cluster.proxies[0].address, PATIENCE).unwrap()
}

#[test]
fn only_a_retention_period_deletes_restore_points_and_the_destination_remembers_it() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let dir = cluster.data("backup");
    let url = dir.to_str().unwrap();
    let slip = cluster.run(&["backup", url, "--keep", "3m"]);
    assert!(slip.status.code() == Some(2) && printed(&slip).contains("180s"), "{}", printed(&slip));

    done(&cluster.run(&["backup", url, "--keep", "1ms"]));
    let first = spans(url)[0].0;
    assert!(done(&cluster.run(&["backup", url])).contains("no earlier restore point was deleted"));
    assert_eq!(spans(url)[0].0, first);

    let follower = Follower::start(&cluster, &dir, &["--full-every", "1s"]);
    until_true("a full copy", || follower.log().contains("a full copy is stored"));
    follower.stop();
    assert!(spans(url)[0].0 > first);
    cluster.end();
}

#[test]
fn a_restore_keeps_the_password_and_the_eviction_policy() {
    let memory = |limit| format!("[memory]\nlimit = '{limit}mb'\npolicy = 'allkeys-lru'\n");
    let old = Cluster::start_with(1, &(config_text(1, &free_ports(1), &[&[1]]) + &memory(64)), &[]);
    assert_eq!(client(&old).ask("CONFIG SET maxmemory-policy noeviction"), "+OK");
    done(&old.run(&["user", "set", "default"]));
    let dir = old.data("backup");
    let url = dir.to_str().unwrap();
    done(&old.run(&["backup", url]));

    let text = config_text(1, &free_ports(1), &[&[1]]) + &memory(128);
    let mut new = Cluster::before_init(program(), 1, &text, &[]);
    refused(&new.run(&["restore", url]), "`confirm_open = 1`");
    save(&new.data("operators.toml"), &text.replace("version = 1", "version = 1\nconfirm_open = 1"));
    assert!(done(&new.run(&["restore", url])).contains("policy noeviction, limit 134217728 bytes"));
    new.start_proxy(&[]);
    until_true("the policy", || client(&new).ask("CONFIG GET maxmemory-policy").ends_with("noeviction"));
    old.end();
    new.end();
}

#[test]
fn a_restore_does_not_let_a_policy_reach_the_databases_that_it_spared() {
    let old = Cluster::start_with(1, &(config_text(1, &free_ports(1), &[&[1]]) + "[memory]\nevict = [0, 2]\n"), &[]);
    assert_eq!(client(&old).ask("CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    let dir = old.data("backup");
    let url = dir.to_str().unwrap();
    done(&old.run(&["backup", url]));
    let new = Cluster::before_init(program(), 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    refused(&new.run(&["restore", url]), "`evict = [0,");
    old.end();
    new.abandon();
}

#[test]
fn a_restore_names_the_writes_after_its_latest_point() {
    let mut old = Cluster::start(2, &[&[1], &[2]], &[]);
    let dir = old.data("backup");
    let url = dir.to_str().unwrap();
    let mut follower = Follower::start(&old, &dir, &[]);
    old.nodes.get_mut("n2").unwrap().kill();
    let stopped_ms = now_ms();
    // Shard `a` has the lower slots, and so this key.
    let mut writer = client(&old);
    until_true("later writes", || writer.ask("SET db0 late") == "+OK" && now_ms() > stopped_ms + 6500);
    follower.process.kill();

    let mut new = empty_nodes(1, &[&[1]]);
    refused(&new.run(&["restore", url]), "Add --partial");
    done(&new.run(&["restore", url, "--partial"]));
    new.start_proxy(&[]);
    assert_eq!(client(&new).ask("GET db0"), "$4 late");
    old.abandon();
    new.end();
}

#[test]
fn an_export_takes_the_oldest_format_that_loses_nothing_and_overwrites_only_exports() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let mut client = client(&cluster);
    let file = cluster.data("dump.rdb");
    let export = |flags: &[&str]| {
        let output = cluster.run(&[&["export", file.to_str().unwrap()], flags].concat());
        let head = String::from_utf8_lossy(&fs::read(&file).unwrap()[..9]).into_owned();
        (output.status.code().unwrap(), head)
    };
    fs::write(&file, "the operator's notes").unwrap();
    assert_eq!(export(&[]), (1, "the opera".to_owned()));
    fs::write(&file, "").unwrap();
    for line in ["JSON.SET document $ 1", "BF.ADD filter a", "HSET hash f v", "EXPIRE hash 9999"] {
        assert!(!client.ask(line).starts_with('-'));
    }
    assert_eq!(export(&[]), (0, "REDIS0008".to_owned()));
    assert_eq!(export(&["--for", "any"]).0, 3);

    client.ask("HEXPIRE hash 999 FIELDS 1 f");
    assert_eq!(export(&[]), (0, "REDIS0012".to_owned()));
    let synced: Vec<u8> = redis::cmd("SYNC").query(&mut cluster.connect()).unwrap();
    assert!(synced.starts_with(b"REDIS0012"));

    client.ask("TASK.PUT queue hello");
    assert_eq!(export(&[]).0, 3);
    cluster.end();
}
