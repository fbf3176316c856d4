//! Backups of a cluster with much more data than memory.

use redis::{Commands, Connection};

use super::{Follower, done, refused};
use crate::support::{Cluster, config_text, free_ports, program};

const KEYS: usize = 3000;
const WITH_DISK: &str = "[memory]\nlimit = '1mb'\ndisk = '1gb'\n";

/// Small and large values, about 10 MB in all.
fn value(number: usize) -> String {
    format!("{number:04}").repeat(if number.is_multiple_of(2) { 10 } else { 1600 })
}

fn assert_all_keys(client: &mut Connection) {
    for number in 0..KEYS {
        let expected = value(number) + if number < KEYS / 2 { "tail" } else { "" };
        assert!(client.get::<_, String>(format!("k{number}")).unwrap() == expected, "k{number}");
    }
    assert_eq!(redis::cmd("DBSIZE").query(client), Ok(KEYS));
}

fn write(client: &mut Connection, numbers: std::ops::Range<usize>, tail: impl Fn(usize) -> String) {
    for batch in Vec::from_iter(numbers).chunks(100) {
        let mut pipeline = redis::pipe();
        batch.iter().for_each(|number| _ = pipeline.append(format!("k{number}"), tail(*number)));
        pipeline.exec(client).unwrap();
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn cold_keys_are_restored_into_clusters_with_and_without_disk() {
    let old = Cluster::start_with(1, &(config_text(1, &free_ports(1), &[&[1], &[1]]) + WITH_DISK), &[]);
    let (mut client, dir, work) = (old.connect(), old.data("backup"), old.data("work"));
    // Half of the keys are in the full copy. The log changes those, and adds the others.
    write(&mut client, 0..KEYS / 2, value);
    let follower = Follower::start(&old, &dir, &[]);
    write(&mut client, 0..KEYS / 2, |_| "tail".to_owned());
    write(&mut client, KEYS / 2..KEYS, value);
    follower.catch_up(&old);
    follower.stop();

    let (url, flags) = (dir.to_str().unwrap(), ["--work-memory", "1mb", "--work-dir", work.to_str().unwrap()]);
    let check = [&["backup", url, "--check"][..], &flags].concat();
    refused(&old.run(&check), "the working directory cannot be used");
    std::fs::create_dir(&work).unwrap();
    assert!(done(&old.run(&check)).contains(&format!("{KEYS} keys")));

    // The second new shard has slots of both old ones.
    let restore = [&["restore", url][..], &flags].concat();
    for (fitting, too_small, refusal) in [
        (WITH_DISK, "[memory]\nlimit = '1mb'\ndisk = '2mb'\n", "and `disk` in [memory] is"),
        ("", "[memory]\nlimit = '2mb'\n", "set `disk` in [memory]"),
    ] {
        let text = config_text(1, &free_ports(2), &[&[1, 2], &[2], &[1]]);
        let mut new = Cluster::before_init(program(), 2, &(text.clone() + fitting), &[]);
        let file = new.dir.path().join("operators.toml");
        std::fs::write(&file, text.clone() + too_small).unwrap();
        refused(&new.run(&restore), refusal);
        std::fs::write(&file, text + fitting).unwrap();
        assert!(done(&new.run(&restore)).contains(&format!("{KEYS} keys")));
        assert_eq!(std::fs::read_dir(&work).unwrap().count(), 0);
        let stores = std::fs::read_dir(new.data("n1").join("stores")).map_or(0, Iterator::count);
        assert_eq!(stores, if fitting.is_empty() { 0 } else { 2 });

        new.nodes.values_mut().for_each(|node| node.kill());
        ["n1", "n2"].into_iter().for_each(|name| new.start_node(name));
        new.start_proxy(&[]);
        new.await_health();
        assert_all_keys(&mut new.connect());
        new.end();
    }
    old.end();
}
