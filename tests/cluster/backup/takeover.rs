//! What a standby's reports promise, whatever happens to the store, the shards and the backup.

use super::empty_nodes;
use crate::support::drill::{Drill, Fault, STORE_FAULTS, URL, for_seeds};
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
