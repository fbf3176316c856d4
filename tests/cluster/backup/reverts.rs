//! A backup that keeps running while its cluster is reverted to disk snapshots.

use redis::Commands;

use super::{Follower, done, empty_nodes, spans};
use crate::failures::reverts::{revert, snapshot, write};
use crate::support::Cluster;

const ADD_SHARD: &[&str] = &["add-shard", "b", "--nodes", "n1"];

#[test]
fn a_running_backup_follows_a_revert_that_only_the_log_shows() {
    follow_a_revert(&[]);
}

#[test]
fn a_running_backup_follows_a_revert_to_before_a_new_shard() {
    follow_a_revert(&[ADD_SHARD]);
}

#[test]
fn a_running_backup_follows_a_revert_to_before_all_of_its_shards() {
    follow_a_revert(&[ADD_SHARD, &["remove-shard", "a"]]);
}

fn follow_a_revert(edits: &[&[&str]]) {
    let mut old = Cluster::start(1, &[&[1]], &[]);
    let file = std::fs::read(old.config()).unwrap();
    write(&old, "before", 1);
    snapshot(&mut old, &["n1"]);
    let url = old.data("backup");
    let backup = Follower::start(&old, &url, &[]);
    write(&old, "undone", 1000);
    for edit in edits {
        done(&old.run(&[&["reshard"], *edit, &["--yes", "--watch"]].concat()));
    }
    backup.catch_up(&old);

    old.proxies[0].kill();
    revert(&mut old, &["n1"]);
    std::fs::write(old.config(), file).unwrap();
    old.start_node("n1");
    old.start_proxy(&[]);
    write(&old, "after", 1);
    backup.catch_up(&old);
    backup.stop();

    let url = url.to_str().unwrap();
    assert_eq!(spans(url).len(), 2, "the history from before the revert can still be restored");
    let mut new = empty_nodes(1, &[&[1]]);
    done(&new.run(&["restore", url]));
    new.start_proxy(&[]);
    assert_eq!(new.connect().mget(&["before", "undone", "after"]), Ok(vec![Some(1), None, Some(1)]));
    new.end();
    old.end();
}
