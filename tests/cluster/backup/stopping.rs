//! What the exit code of a stopped backup promises.

use std::sync::mpsc;

use super::empty_nodes;
use crate::support::drill::{Drill, Fault, URL};
use crate::support::{PATIENCE, await_text};

/// Restores the backup, and demands every write.
fn restores_all(drill: Drill, flags: &[&str]) {
    let mut new = empty_nodes(1, &[&[1]]);
    let code = drill.spawn(&new, &[&["restore", URL], flags].concat()).wait();
    assert_eq!(code, Some(0), "{}", new.log("restore"));
    new.start_proxy(&[]);
    drill.judge(true, &mut new.connect(), &new.log("restore"));
    new.end();
}

#[test]
fn it_outlasts_an_outage_and_replaces_the_objects_that_the_store_has_lost() {
    let mut drill = Drill::start();
    drill.inject(Fault::FailingStore);
    drill.inject(Fault::EmptiedStore);
    drill.write(300_000);
    drill.backup.signal("TERM");
    await_text(&["storing the last writes", "is stalled"], || drill.cluster.log("backup"));
    drill.inject(Fault::Repair);
    assert_eq!(drill.backup.wait(), Some(0), "{}", drill.cluster.log("backup"));
    restores_all(drill, &[]);
}

#[test]
fn with_a_shard_down_it_fails_and_a_partial_restore_has_the_writes_of_the_other() {
    let mut drill = Drill::start();
    assert_eq!(drill.stop_backup(), Some(0));
    drill.inject(Fault::ShardDown);
    drill.inject(Fault::BackupKilled);
    drill.write(10);
    assert_eq!(drill.stop_backup(), Some(1));
    let log = drill.cluster.log("backup");
    let (_, findings) = log.split_once("given up after 20 s").unwrap_or_else(|| panic!("{log}"));
    assert!(findings.contains("shard `b` may lack") && !findings.contains("shard `a`"), "{log}");
    restores_all(drill, &["--partial"]);
}

#[test]
fn a_second_signal_ends_it_while_a_request_hangs() {
    let mut drill = Drill::start();
    let (hangs, hanging) = mpsc::channel();
    let (_release, released) = mpsc::channel::<()>();
    drill.bucket.state().rule = Box::new(move |_| {
        let _ = hangs.send(());
        let _ = released.recv();
        None
    });
    hanging.recv_timeout(PATIENCE).unwrap();
    drill.write(10);
    drill.backup.signal("TERM");
    await_text(&["storing the last writes"], || drill.cluster.log("backup"));
    assert_eq!(drill.stop_backup(), Some(1));
    await_text(&["at a second signal", "shard `a`", "shard `b`"], || drill.cluster.log("backup"));
    drill.cluster.end();
}
