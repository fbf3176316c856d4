//! Values at their size limit, popular cold keys, and damage that no single rebuild repairs.

use redis::Connection;

use super::*;
use crate::support::{await_text, until_true};

fn fill(client: &mut Connection, prefix: &str, keys: usize, bytes: usize) -> Vec<String> {
    let keys = Vec::from_iter((0..keys).map(|number| format!("{prefix}{number}")));
    keys.iter().for_each(|key| client.set(key, "v".repeat(bytes)).unwrap());
    keys
}

#[test]
fn the_plan_names_a_full_list_which_can_then_be_drained_but_not_grown() {
    let cluster = start(1, &[&[1]], "");
    let (client, job) = (&mut cluster.connect(), "j".repeat(1 << 20));
    for (key, jobs) in [("full", 70), ("long", 40)] {
        (0..jobs).for_each(|_| client.rpush(key, &job).unwrap());
    }
    let memory = "[memory]\nlimit = '256mb'\ndisk = '1gb'\n";
    let (mut file, edited) = (ConfigFile::of(&cluster, 1, &[("a", &[1])]), cluster.data("edited.toml"));
    (file.version, file.memory) = (2, memory);
    fs::write(&edited, file.text()).unwrap();
    let plan = await_text(&["list `full`"], || printed(&pontoon().arg("plan").arg(&edited).output().unwrap()));
    assert!(!plan.contains("`long`"), "{plan}");
    file.save_as_it_is(&cluster);
    await_text(&["'maxmemory'. A value has reached"], || {
        format!("{:?}", client.rpush::<_, _, u32>("full", "")).replace('\\', "")
    });
    for line in ["RPOPLPUSH full long", "BRPOP full long 1", "LSET full 0 done", "LMPOP 2 long full LEFT"] {
        redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).exec(client).expect(line);
    }
    assert_eq!(redis::pipe().atomic().llen("full").ignore().llen("long").query(client), Ok((40,)));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_cross_shard_transaction_deletes_more_than_its_working_set() {
    let mut cluster = start(1, &[&[1], &[1]], MEMORY);
    let client = &mut cluster.connect();
    let keys = fill(client, "{a}", 70, 1 << 20);
    restart(&mut cluster, "TERM");
    assert_eq!(redis::pipe().atomic().del(&keys).del("{d}").query(client), Ok((70, 0)));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn popular_keys_outlive_unread_ones_although_they_are_cold() {
    for policy in crate::support::one_or_all(0, &["allkeys-lru", "allkeys-lfu"]) {
        let cluster = start(1, &[&[1]], &format!("[memory]\nlimit = '1mb'\ndisk = '16mb'\npolicy = '{policy}'\n"));
        let client = &mut cluster.connect();
        let popular = fill(client, "popular", 60, 50_000);
        for round in 0..15 {
            fill(client, &format!("unread{round}:"), 40, 50_000);
            let left = popular.iter().filter(|key| client.get::<_, Option<String>>(key).unwrap().is_some()).count();
            assert!(left >= 50, "{policy}: {left} in round {round}");
        }
        assert!(key_count(&cluster) < 500);
        cluster.end();
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_store_that_does_not_open_is_rebuilt_while_its_node_serves() {
    let mut cluster = start(3, &[ALL], MEMORY);
    sample::write(&mut cluster.connect(), KEYS);
    await_stored(&cluster, COLD_BYTES);
    cluster.nodes.get_mut("n1").unwrap().kill();
    for store in fs::read_dir(cluster.data("n1").join("stores")).unwrap() {
        fs::write(store.unwrap().path().join("current"), "damaged").unwrap();
    }
    cluster.start_node("n1");
    await_text(&["stored data is damaged"], || cluster.log("n1"));
    await_equal_replicas(&cluster);
    restart(&mut cluster, "KILL");
    sample::check(&mut cluster.connect(), KEYS).unwrap();
    cluster.end();
}

#[test]
fn a_shard_with_damage_on_every_replica_serves_its_other_keys_after_an_election() {
    let mut cluster = start(3, &[ALL], MEMORY);
    let client = &mut cluster.connect();
    let keys = fill(client, "key", 10, 1 << 20);
    cluster.await_health();
    restart(&mut cluster, "TERM");
    for node in cluster.nodes.keys() {
        let (_, blobs) = files_below(&cluster.data(node).join("stores")).into_iter().max().unwrap();
        fs::File::options().write(true).open(blobs).unwrap().write_all_at(b"!", 5000).unwrap();
    }
    until_true("all have noticed", || {
        cluster.run(&["verify"]);
        cluster.nodes.keys().all(|node| cluster.log(node).contains("stored data is damaged"))
    });
    let leader = cluster.leader("a");
    cluster.nodes.get_mut(&leader).unwrap().kill();
    cluster.leader("a");
    until_true("the other keys are served", || {
        keys.iter().filter(|key| client.get::<_, String>(key).is_ok()).count() == 9
    });
    cluster.abandon();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_replica_whose_store_does_not_open_passes_on_the_write_that_only_it_has() {
    let mut cluster = start(3, &[ALL], MEMORY);
    let client = &mut cluster.connect();
    sample::write(client, KEYS);
    await_stored(&cluster, COLD_BYTES);
    let dead = cluster.leader("a");
    let [damaged, whole] =
        <[String; 2]>::try_from(Vec::from_iter(cluster.nodes.keys().filter(|it| **it != dead).cloned())).unwrap();
    cluster.nodes.get_mut(&whole).unwrap().kill();
    until_true("the last write", || client.set::<_, _, ()>("last", "write").is_ok());
    [&damaged, &dead].into_iter().for_each(|node| cluster.nodes.get_mut(node).unwrap().kill());
    for store in fs::read_dir(cluster.data(&damaged).join("stores")).unwrap() {
        fs::write(store.unwrap().path().join("current"), "damaged").unwrap();
    }
    [&damaged, &whole].into_iter().for_each(|node| cluster.start_node(node));
    let read = || client.get::<_, String>("last").map_err(|error| error.to_string());
    let last = crate::support::until_within(std::time::Duration::from_secs(60), "the shard serves", read);
    assert_eq!(last.unwrap(), "write");
    cluster.start_node(&dead);
    await_equal_replicas(&cluster);
    cluster.end();
}

/// Waits for the end of a rebuild, which copies a store at a low priority.
fn await_equal_replicas(cluster: &Cluster) {
    until_bulk("it is rebuilt", || {
        let verified = cluster.run(&["verify"]);
        if verified.status.success() { Ok(()) } else { Err(printed(&verified)) }
    });
}
