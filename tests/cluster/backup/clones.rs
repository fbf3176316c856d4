//! Two clusters with one ID, because one was started from a copy of the other's disk, and one bucket.

use std::fs;
use std::process::{Command, Stdio};

use super::{Follower, done, empty_nodes, refused};
use crate::failures::reverts::{snapshot, write};
use crate::support::s3::FakeS3;
use crate::support::{Cluster, Process, pontoon, printed, until_true};

const REFUSAL: &str = "one of the two is a clone";

fn backup(cluster: &Cluster, bucket: &FakeS3) -> Command {
    let mut command = pontoon();
    command.env_clear().env("HOME", cluster.dir.path()).env("AWS_ENDPOINT_URL", &bucket.endpoint);
    command.envs(std::env::vars_os().filter(|(name, _)| name == "PONTOON_PLANTED"));
    command.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
    command.args(["backup", "s3://bucket/shop", "--every", "300ms", "--config"]).arg(cluster.config());
    command
}

fn follow(cluster: &Cluster, bucket: &FakeS3) -> Follower {
    let log = cluster.data("backup.log");
    let file = fs::File::create(&log).unwrap();
    let process = Process::spawn(backup(cluster, bucket).arg("--follow").stdout(Stdio::null()).stderr(file));
    let follower = Follower { process, log };
    follower.catch_up(cluster);
    follower
}

/// A cluster and its clone, which has moved to another port. The original is elected last, and then takes more writes.
fn original_and_clone() -> (Cluster, Cluster) {
    let mut original = Cluster::start(1, &[&[1]], &[]);
    snapshot(&mut original, &["n1"]);
    original.proxies[0].kill();
    original.nodes.get_mut("n1").unwrap().kill();
    let mut clone = empty_nodes(1, &[&[1]]);
    clone.nodes.get_mut("n1").unwrap().kill();
    fs::remove_dir_all(clone.data("n1")).unwrap();
    fs::rename(original.data("n1").with_extension("copy"), clone.data("n1")).unwrap();
    fs::write(clone.config(), fs::read_to_string(clone.config()).unwrap().replace("version = 1", "version = 2"))
        .unwrap();
    clone.start_node("n1");
    until_true("the new address in the catalog", || clone.status()["version"] == 2);
    clone.await_health();
    original.start_node("n1");
    original.start_proxy(&[]);
    write(&original, "later", 200);
    (original, clone)
}

#[test]
fn a_clone_is_refused_until_it_is_forced() {
    let bucket = FakeS3::start(|_| None);
    let (original, mut clone) = original_and_clone();
    let running = follow(&original, &bucket);
    refused(&backup(&clone, &bucket).output().unwrap(), REFUSAL);
    running.stop();

    clone.nodes.get_mut("n1").unwrap().kill();
    clone.start_node("n1");
    clone.await_health();
    refused(&backup(&clone, &bucket).output().unwrap(), REFUSAL);
    assert!(printed(&clone.run(&["status"])).contains("s3://bucket/shop is refused"));

    // A forced run that fails to take over lifts nothing.
    let taken = FakeS3::start(|_| None);
    let stranger = Cluster::start(1, &[&[1]], &[]);
    done(&backup(&stranger, &taken).output().unwrap());
    stranger.end();
    refused(&backup(&clone, &taken).arg("--force").output().unwrap(), "use another destination");
    refused(&backup(&clone, &bucket).output().unwrap(), REFUSAL);

    // The backup's last entry has a higher index and a higher term than any of the clone's.
    done(&backup(&clone, &bucket).arg("--force").output().unwrap());
    done(&backup(&clone, &bucket).output().unwrap());
    assert!(clone.status()["refused_backups"].is_null());
    original.end();
    clone.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_lock_of_its_own_does_not_let_a_clone_take_a_directory() {
    let (original, clone) = original_and_clone();
    let directory = original.data("backup");
    let running = Follower::start(&original, &directory, &[]);
    // The clone then locks another file, as it would on a mount with local locks.
    fs::remove_file(directory.join("backup.lock")).unwrap();
    refused(&clone.run(&["backup", directory.to_str().unwrap(), "--every", "300ms"]), REFUSAL);
    running.catch_up(&original);
    running.stop();
    original.end();
    clone.end();
}

#[test]
fn an_older_copy_takes_over_a_stopped_backup_only_if_it_is_forced() {
    let bucket = FakeS3::start(|_| None);
    let (original, reverted) = original_and_clone();
    follow(&original, &bucket).stop();
    refused(&backup(&reverted, &bucket).output().unwrap(), REFUSAL);
    done(&backup(&reverted, &bucket).arg("--force").output().unwrap());
    follow(&reverted, &bucket).stop();
    original.end();
    reverted.end();
}
