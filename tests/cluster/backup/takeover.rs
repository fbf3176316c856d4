//! What a standby's reports promise, whatever happens to the store, the shards and the backup.

use super::empty_nodes;
use crate::support::drill::{Drill, Fault, STORE_FAULTS, URL, for_seeds};
use crate::support::s3::Response;
use crate::support::{Cluster, Process, await_text, config_text, free_ports, metric, program, until_true};

fn stand_by(drill: &Drill, new: &Cluster) -> Process {
    let standby = drill.spawn(new, &["restore", URL, "--standby", "--admin-listen", &drill.admin]);
    await_text(&["the standby is ready"], || new.log("restore"));
    standby
}

#[test]
fn a_drill_loses_no_write_unless_a_step_of_the_takeover_says_so() {
    for_seeds(crate::support::sampled_or(1, 3), |random| {
        let mut drill = Drill::start();
        let mut new = empty_nodes(1, &[&[1]]);
        let mut standby = stand_by(&drill, &new);
        drill.inject_at_random(random, &standby);

        // The store may also fail between the two steps, before the standby has read the end.
        let late_fault = STORE_FAULTS.get(random.next() as usize % (3 * STORE_FAULTS.len()));
        standby.signal("STOP");
        let has_stored_all = drill.stop_backup() == Some(0);
        if let Some(fault) = late_fault {
            drill.inject(*fault);
        }
        standby.signal("USR1");
        standby.signal("CONT");
        let code = standby.wait();
        let log = new.log("restore");
        assert!(matches!(code, Some(0 | 3)), "{log}");

        new.start_proxy(&[]);
        drill.judge(has_stored_all && code == Some(0) && !log.contains("may be missing"), &mut new.connect(), &log);
        new.end();
    });
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_takeover_that_cannot_read_the_store_exits_with_code_3() {
    let mut drill = Drill::start();
    let new = empty_nodes(1, &[&[1]]);
    let mut standby = stand_by(&drill, &new);
    drill.inject(Fault::UnreadableStore);
    standby.signal("USR1");
    assert_eq!(standby.wait(), Some(3));
    await_text(&["may be missing", "AccessDenied", "created cluster"], || new.log("restore"));
    new.end();
    drill.cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_standby_is_ready_only_while_its_nodes_run_and_the_data_fits() {
    let mut drill = Drill::start();
    let mut new =
        Cluster::before_init(program(), 1, &config_text(1, &free_ports(1), &[&[1]]), &["--max-memory", "8mb"]);
    let _standby = stand_by(&drill, &new);
    let admin = drill.admin.clone();
    let await_ready =
        |wanted| until_true("the metric", || metric(&admin, "pontoon_follower_standby_ready ") == Some(wanted));

    new.nodes.get_mut("n1").unwrap().kill();
    await_ready(0);
    new.start_node("n1");
    await_ready(1);
    drill.write(500_000);
    await_ready(0);
    await_text(&["is not ready", "all nodes must be running", "--max-memory"], || new.log("restore"));
    new.abandon();
    drill.cluster.end();
}

#[test]
fn a_restore_waits_for_a_node_that_starts_late() {
    let mut drill = Drill::start();
    assert_eq!(drill.stop_backup(), Some(0));
    let mut new = empty_nodes(1, &[&[1]]);
    new.nodes.get_mut("n1").unwrap().kill();
    let mut restore = drill.spawn(&new, &["restore", URL]);
    await_text(&["waiting for node `n1`"], || new.log("restore"));
    new.start_node("n1");
    assert_eq!(restore.wait(), Some(0), "{}", new.log("restore"));
    new.end();
    drill.cluster.end();
}

#[test]
fn a_standby_waits_for_a_node_that_starts_late() {
    let drill = Drill::start();
    let mut new = empty_nodes(1, &[&[1]]);
    new.nodes.get_mut("n1").unwrap().kill();
    let _standby = drill.spawn(&new, &["restore", URL, "--standby"]);
    await_text(&["waiting for node `n1`"], || new.log("restore"));
    new.start_node("n1");
    await_text(&["the standby is ready"], || new.log("restore"));
    new.abandon();
    drill.cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_silent_store_holds_up_neither_a_takeover_nor_a_stopping_backup() {
    let mut drill = Drill::start();
    let new = empty_nodes(1, &[&[1]]);
    let mut standby = stand_by(&drill, &new);
    // The backup gets as far as its final listing.
    drill.bucket.state().rule =
        Box::new(|request| (!request.is_signed("backup", "here") || !request.query.is_empty()).then(Response::silence));
    drill.backup.signal("TERM");
    until_true("it is not ready", || metric(&drill.admin, "pontoon_follower_standby_ready ") == Some(0));
    standby.signal("USR1");
    assert_eq!(standby.wait(), Some(3));
    await_text(&["may be missing", "has not answered for 10 s"], || new.log("restore"));
    assert_eq!(drill.backup.wait(), Some(1));
    await_text(&["the final listing"], || drill.cluster.log("backup"));
    new.end();
    drill.cluster.end();
}

#[test]
fn a_planned_takeover_waits_for_the_position_or_fails() {
    let mut drill = Drill::start();
    let mut new = empty_nodes(1, &[&[1]]);
    let mut standby = drill.spawn(&new, &["restore", URL, "--standby", "--position-timeout", "5s"]);
    await_text(&["the standby is ready"], || new.log("restore"));
    drill.inject(Fault::LaggingStore);
    drill.write(10);
    assert_eq!(drill.stop_backup(), Some(0));
    standby.signal("USR2");
    await_text(&["has not taken over", "takeover-position"], || new.log("restore"));
    std::fs::write(new.data("takeover-position"), drill.cluster.log("backup").replace('\n', "\r\n")).unwrap();
    standby.signal("USR2");
    await_text(&["has not reached its store"], || new.log("restore"));
    assert_eq!(standby.ended(), None);

    drill.bucket.state().rule = Box::new(|_| None);
    standby.signal("USR2");
    assert_eq!(standby.wait(), Some(0));
    let log = new.log("restore");
    assert!(!log.contains("may be missing"), "{log}");
    new.start_proxy(&[]);
    drill.judge(true, &mut new.connect(), &log);
    new.end();
}

#[test]
fn a_backup_that_starts_again_removes_its_end_mark() {
    let mut drill = Drill::start();
    assert_eq!(drill.stop_backup(), Some(0));
    let first_stop = drill.cluster.log("backup");
    drill.inject(Fault::BackupKilled);
    let new = empty_nodes(1, &[&[1]]);
    let mut standby = stand_by(&drill, &new);
    drill.write(10);
    drill.await_followed();
    std::fs::write(new.data("takeover-position"), first_stop).unwrap();
    standby.signal("USR2");
    await_text(&["the backup continues after position"], || new.log("restore"));
    drill.backup.kill();
    standby.signal("USR1");
    assert_eq!(standby.wait(), Some(0));
    let log = new.log("restore");
    assert!(log.contains("may be missing, because the backup has no end mark"), "{log}");
    new.end();
    drill.cluster.end();
}
