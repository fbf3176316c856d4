//! The ways out of a disaster: `recover`, `export --skip-lost` and `restore --to`.

use redis::{Commands, Connection};
use serde_json::{Value, json};

use super::{Follower, done, empty_nodes, refused};
use crate::support::{
    Cluster, TINY_MEMORY, await_text, config_text, free_ports, printed, program, until_bulk, until_true, wipe,
};

const KEYS: usize = 200;

fn keys() -> Vec<String> {
    (0..KEYS).map(|number| format!("k{number}")).collect()
}

fn filled(nodes: usize, shards: &[&[usize]], memory: &str) -> (Cluster, Connection) {
    let cluster = Cluster::start_with(nodes, &(config_text(1, &free_ports(nodes), shards) + memory), &[]);
    let mut client = cluster.connect();
    let () = client.mset(&Vec::from_iter(keys().into_iter().zip(0..KEYS))).unwrap();
    cluster.await_health();
    (cluster, client)
}

fn assert_all_keys(client: &mut Connection) {
    assert_eq!(client.mget(keys()), Ok(Vec::from_iter(0..KEYS)));
}

/// Takes fencing tokens in all shards.
fn tokens(client: &mut Connection, member: &str) -> Vec<u64> {
    let join = |group| redis::cmd("GROUP.JOIN").arg(group).arg(member).arg(60_000).query(client).unwrap();
    (0..10).map(join).collect()
}

fn assert_tokens_rise(client: &mut Connection, before: &mut Vec<u64>) {
    let now = tokens(client, &format!("m{}", before.iter().sum::<u64>()));
    assert!(now.iter().zip(&*before).all(|(now, before)| now > before), "{before:?}, then {now:?}");
    *before = now;
}

fn lose(cluster: &mut Cluster, nodes: &[&str], advice: &str) {
    nodes.iter().for_each(|node| wipe(cluster, node));
    nodes.iter().for_each(|node| cluster.start_node_with(node, "--disk-lost"));
    await_text(&[advice], || printed(&cluster.run(&["status"])));
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_survivor_and_a_healthy_shard_are_copied_without_the_catalog() {
    for memory in crate::support::one_or_all(0, &["", TINY_MEMORY]) {
        let (mut old, mut client) = filled(3, &[&[3], &[1, 2, 3]], memory);
        let (mut issued, rescue) = (tokens(&mut client, "first"), old.data("rescue"));
        lose(&mut old, &["n1", "n2"], "`pontoon recover DIR`");
        let recover = ["recover", rescue.to_str().unwrap()];
        let text = done(&old.run(&recover));
        assert!(text.contains("shard a: healthy") && text.contains("keys from n3; writes after"), "{text}");
        refused(&old.run(&recover), "it holds a backup");

        let mut new = empty_nodes(1, &[&[1]]);
        done(&new.run(&["restore", recover[1]]));
        new.start_proxy(&[]);
        assert_all_keys(&mut new.connect());
        assert_tokens_rise(&mut new.connect(), &mut issued);
        new.end();
        old.abandon();
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_lost_shard_is_skipped_by_an_export_and_replaced_in_place() {
    for memory in crate::support::one_or_all(1, &["", TINY_MEMORY]) {
        let (mut cluster, mut client) = filled(5, &[&[1, 2, 3], &[3, 4, 5]], memory);
        let (mut issued, file) = (tokens(&mut client, "first"), cluster.data("rest.rdb"));
        lose(&mut cluster, &["n4", "n5"], "`pontoon recover --in-place`");
        let export = |flags: &[&str]| cluster.run(&[&["export", file.to_str().unwrap()], flags].concat());
        refused(&export(&["--timeout-ms=1"]), "--skip-lost");
        let exported = export(&["--skip-lost", "--json"]);
        assert_eq!(exported.status.code(), Some(3), "the file lacks the queues: {}", printed(&exported));
        let exported: Value = serde_json::from_slice(&exported.stdout).unwrap();
        assert_eq!(exported["missing"], json!({"shards": ["b"], "slots": [[8192, 16383]]}));

        refused(&cluster.run(&["recover", "--in-place"]), "--yes");
        assert!(done(&cluster.run(&["recover", "--in-place", "--yes"])).contains("shard b serves 8192 slots again"));
        assert_tokens_rise(&mut client, &mut issued);
        assert_eq!(done(&cluster.run(&["recover", "--in-place"])), "no shard is lost\n");
        for node in ["n3", "n4", "n5"] {
            cluster.nodes.get_mut(node).unwrap().kill();
            cluster.start_node(node);
        }
        cluster.await_health();
        assert_all_keys(&mut client);
        cluster.end();
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_shard_without_a_survivor_comes_from_a_backup_or_starts_empty() {
    let (mut cluster, mut client) = filled(4, &[&[1], &[4]], "");
    let backup = cluster.data("backup");
    done(&cluster.run(&["backup", backup.to_str().unwrap()]));
    let mut issued = tokens(&mut client, "first");
    for (flag, has_all) in [("--empty".to_owned(), false), (format!("--from={}", backup.display()), true)] {
        lose(&mut cluster, &["n4"], "`pontoon recover --in-place`");
        refused(&cluster.run(&["recover", "--in-place", "--yes"]), "no copy of 8192 slots");
        done(&cluster.run(&["recover", "--in-place", "--yes", &flag]));
        assert_eq!(client.exists::<_, usize>(keys()).unwrap() == KEYS, has_all);
        assert_tokens_rise(&mut client, &mut issued);
    }
    cluster.end();
}

#[test]
fn deleted_keys_are_put_back_and_none_is_overwritten_unasked() {
    let (cluster, mut client) = filled(1, &[&[1], &[1]], TINY_MEMORY);
    let backup = cluster.data("backup");
    tokens(&mut client, "first");
    let () = client.set_ex("k-brief", "old", 3).unwrap();
    done(&cluster.run(&["backup", backup.to_str().unwrap()]));
    until_true("the key has expired", || client.exists("k-brief") == Ok(false));
    redis::pipe().cmd("FLUSHDB").mset(&[("k0", "new"), ("k-brief", "new")]).exec(&mut client).unwrap();
    let command = ["restore", backup.to_str().unwrap(), "--to", &cluster.proxies[0].address];
    let restore = |flags: &[&str]| cluster.run(&[&command, flags].concat());

    let dry_run = restore(&["--dry-run"]);
    assert_eq!(dry_run.status.code(), Some(3));
    for part in ["10 left out: queues and groups", "would restore 199 keys; 1 exists and is kept"] {
        assert!(printed(&dry_run).contains(part), "{}", printed(&dry_run));
    }
    assert!(done(&restore(&["--match=k?"])).starts_with("restored 9 keys"));
    assert_eq!(client.get("k0"), Ok("new".to_owned()));
    assert!(done(&restore(&["--match=k*", "--replace"])).starts_with("restored 200 keys; 10 of them replace"));
    assert_all_keys(&mut client);
    assert_eq!(client.get("k-brief"), Ok("new".to_owned()));
    assert!(done(&restore(&["--match=k*", "--db", "0=9"])).starts_with("restored 200 keys"));
    redis::pipe().cmd("FLUSHDB").cmd("SELECT").arg(9).exec(&mut client).unwrap();
    assert_all_keys(&mut client);
    cluster.end();
}

/// Writes 1 MiB under this prefix.
fn write_mebibyte(client: &mut Connection, prefix: &str) {
    let value = vec![7u8; 4096];
    (0..256).for_each(|number| client.set(format!("{prefix}{number}"), &value).unwrap());
}

#[test]
fn keys_that_do_not_fit_are_put_back_only_by_force_and_evictions_are_reported() {
    let (cluster, mut client) = filled(2, &[&[1], &[2]], "[memory]\nlimit = '1700kb'\npolicy = 'allkeys-lru'\n");
    let backup = cluster.data("backup");
    write_mebibyte(&mut client, "{tag}old");
    done(&cluster.run(&["backup", backup.to_str().unwrap()]));
    let command = ["restore", backup.to_str().unwrap(), "--to", &cluster.proxies[0].address];
    let restore = |flags: &[&str]| cluster.run(&[&command, flags].concat());
    done(&restore(&["--replace"]));
    redis::cmd("FLUSHALL").exec(&mut client).unwrap();
    write_mebibyte(&mut client, "{tag}new");

    let dry_run = restore(&["--dry-run"]);
    assert!(dry_run.status.code() == Some(1) && printed(&dry_run).contains("and its limit is 1.7 MiB"), "{dry_run:?}");
    refused(&restore(&[]), "nothing was written, because the keys do not fit");
    assert_eq!(redis::cmd("DBSIZE").query(&mut client), Ok(256));
    assert!(done(&restore(&["--match=k*"])).starts_with("restored 200 keys"));
    let forced = restore(&["--force"]);
    assert!(forced.status.code() == Some(3) && printed(&forced).contains("evicted"), "{forced:?}");
    assert!(!printed(&forced).contains("empty the databases"), "{forced:?}");
    cluster.end();
}

#[test]
fn keys_beyond_the_quota_of_their_target_are_not_put_back() {
    let (cluster, mut client) = filled(1, &[&[1]], "[memory]\nquota = { 9 = '512kb' }\n");
    let backup = cluster.data("backup");
    write_mebibyte(&mut client, "large");
    done(&cluster.run(&["backup", backup.to_str().unwrap()]));
    let to = format!("{}/9", cluster.proxies[0].address);
    let restore = |pattern| cluster.run(&["restore", backup.to_str().unwrap(), "--to", &to, "--match", pattern]);
    refused(&restore("large*"), "and its quota is 512");
    assert!(done(&restore("k*")).starts_with("restored 200 keys"));
    redis::cmd("SELECT").arg(9).exec(&mut client).unwrap();
    assert_eq!(redis::cmd("DBSIZE").query(&mut client), Ok(200));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_shard_is_not_recovered_onto_a_node_that_its_other_shards_have_filled() {
    let (mut cluster, mut client) = filled(5, &[&[1, 2, 4], &[3, 4, 5]], "[memory]\nlimit = '1700kb'\n");
    let tag = |is_first: bool| {
        let mut tags = (0..).map(|number| format!("{{{number}}}"));
        tags.find(|tag| (pontoon::topology::Slot::of_key(tag.as_bytes()).index() < 8192) == is_first).unwrap()
    };
    write_mebibyte(&mut client, &tag(false));
    cluster.await_health();
    lose(&mut cluster, &["n4", "n5"], "`pontoon recover --in-place`");
    write_mebibyte(&mut client, &tag(true));
    until_true("n4 has the other shard", || cluster.status()["nodes"][3]["memory_bytes"].as_u64() > Some(1 << 20));
    let recover = || cluster.run(&["recover", "--in-place", "--yes"]);
    let first = recover();
    refused(&first, "of its other shards, and its limit is");
    // The survivor on n3 fills more than half of that node, but is replaced.
    refused(&first, "node `n4` would have");
    redis::cmd("CONFIG").arg(&["SET", "maxmemory", "3mb"]).exec(&mut client).unwrap();
    done(&recover());
    cluster.await_health();
    assert_all_keys(&mut client);
    cluster.end();
}

#[test]
fn a_restore_that_exceeds_the_memory_limit_warns() {
    let (old, mut client) = filled(1, &[&[1]], "");
    write_mebibyte(&mut client, "large");
    let backup = old.data("backup");
    done(&old.run(&["backup", backup.to_str().unwrap()]));
    for (memory, expected) in [
        ("limit = '500kb'", Some("so it may refuse writes")),
        ("limit = '500kb'\npolicy = 'allkeys-lru'", Some("so it may evict keys")),
        ("limit = '2mb'", None),
    ] {
        let text = config_text(1, &free_ports(1), &[&[1]]) + "[memory]\n" + memory + "\n";
        let new = Cluster::before_init(program(), 1, &text, &[]);
        let restored = done(&new.run(&["restore", backup.to_str().unwrap()]));
        assert_eq!(restored.contains("its memory limit"), expected.is_some(), "{restored}");
        assert!(restored.contains(expected.unwrap_or_default()), "{restored}");
        new.end();
    }
    old.end();
}

#[test]
fn a_restore_creates_the_shards_that_the_cluster_may_have_added() {
    let file = |version: u64, shards: usize, port: u16| {
        let placement = format!("[placement]\nshards = {shards}\nreplicas = 1\nslots = 'measured'\nmax_shards = 3\n");
        format!("version = {version}\n{placement}[[node]]\nname = 'n1'\naddr = '127.0.0.1:{port}'\n")
    };
    let port = free_ports(1)[0];
    let old = Cluster::start_with(1, &file(1, 1, port), &[]);
    let followed = old.data("followed");
    let follower = Follower::start(&old, &followed, &[]);
    // The only full copy has one shard.
    std::fs::write(old.config(), file(2, 2, port)).unwrap();
    until_bulk("the second shard is filled", || {
        let slots = old.status()["shards"][1]["slots"].as_u64();
        if slots > Some(8000) { Ok(()) } else { Err(format!("{slots:?} slots")) }
    });
    follower.catch_up(&old);
    follower.stop();
    let rescued = old.data("rescued");
    done(&old.run(&["recover", rescued.to_str().unwrap()]));

    for backup in [followed, rescued] {
        let new = Cluster::before_init(program(), 1, &file(1, 1, free_ports(1)[0]), &[]);
        let restored = done(&new.run(&["restore", backup.to_str().unwrap()]));
        assert!(restored.contains(", 2 shards"), "{restored}");
        new.end();
    }
    old.end();
}
