//! The decisions that concern a whole node, on nodes whose tasks are stepped by hand.

mod clocks;
mod eviction;
mod offers;
mod old_copy;
mod room;

use crate::node::actions::NodeAction;
use crate::node::options::EngineOptions;
use crate::node::workers::tests::cluster::{A, B, Cluster, named};
use crate::protocol::internal::frame::RefusalReason;
use crate::topology::{Level, ShardId};

#[test]
fn the_replicas_of_a_stalled_engine_are_reported_as_not_readable() {
    let mut cluster = Cluster::new(1, 2, EngineOptions::default());
    let after = |cluster: &mut Cluster, ticks| {
        cluster.nodes[0].supervisor.take_status_change();
        cluster.ticks(ticks);
        let supervisor = &mut cluster.nodes[0].supervisor;
        let unreadable = supervisor.views().statuses().filter(|status| !status.readable).map(|status| status.shard);
        (unreadable.collect::<Vec<_>>(), supervisor.take_status_change())
    };
    cluster.nodes[0].stall(A);
    assert_eq!(after(&mut cluster, 12), (vec![], false));
    assert_eq!(after(&mut cluster, 1), (vec![A], true), "proxies are told at once");
    let other = cluster.write(0, &["SET", &cluster.key_of(B), "v"]);
    assert_eq!(after(&mut cluster, 20), (vec![A], false));
    assert_eq!(cluster.reply(other), Some("+OK\r\n"));
    cluster.nodes[0].resume();
    assert_eq!(after(&mut cluster, 2), (vec![], true));
}

#[test]
fn snapshots_of_all_engines_share_the_permits_that_threads_and_disk_space_allow() {
    for (threads, free_mib, rounds) in
        [(4, 1000, &[1, 1, 1][..]), (8, 1000, &[2, 1]), (16, 1000, &[3]), (16, 70, &[2, 1])]
    {
        let mut cluster = Cluster::new(1, 3, EngineOptions { threads, ..EngineOptions::default() });
        cluster.nodes[0].supervisor.disk_has(free_mib << 20, 0);
        for shard in (1..=3).map(ShardId) {
            cluster.nodes[0].engines().post(shard, move |it| it.engine.snapshot(shard));
        }
        let finish_round = || {
            // No tick is needed to pass a permit on.
            cluster.exchange();
            let started = std::mem::take(&mut cluster.nodes[0].actions);
            let count = started.len();
            for action in started {
                let NodeAction::WriteSnapshot { shard, point, .. } = action else { panic!("not a snapshot") };
                cluster.nodes[0].engines().post(shard, move |it| it.engine.snapshot_written(shard, &point, 100));
            }
            (count > 0).then_some(count)
        };
        assert_eq!(std::iter::from_fn(finish_round).collect::<Vec<_>>(), rounds, "{threads} threads, {free_mib} MiB");
    }
}

#[test]
fn a_removed_replica_passes_its_permit_on_once_its_snapshot_is_written() {
    let mut cluster = Cluster::new(1, 2, EngineOptions::default());
    for shard in [A, B] {
        cluster.nodes[0].engines().post(shard, move |it| it.engine.snapshot(shard));
        cluster.exchange();
    }
    cluster.nodes[0].supervisor.remove_replica(A, cluster.replica(0, A).id());
    cluster.ticks(4);
    let node = &mut cluster.nodes[0];
    let Some(NodeAction::WriteSnapshot { shard: A, point, .. }) = node.actions.pop() else { panic!("A is first") };
    assert!(node.actions.is_empty() && node.supervisor.replica_id(A).is_some());
    node.engines().post(A, move |it| it.engine.snapshot_written(A, &point, 100));
    cluster.ticks(1);
    let node = &cluster.nodes[0];
    assert!(node.actions.iter().any(|action| matches!(action, NodeAction::WriteSnapshot { shard: B, .. })));
    assert_eq!(node.supervisor.replica_id(A), None);
    assert_eq!(node.supervisor.views().statuses().map(|status| status.shard).collect::<Vec<_>>(), [B]);
}

#[test]
fn a_node_may_stop_when_every_engine_has_transferred_its_leaderships() {
    let mut trio = Cluster::new(3, 2, EngineOptions::default());
    trio.ticks(8);
    trio.nodes[0].stall(A);
    trio.nodes[0].supervisor.stop_leading();
    assert!(!trio.nodes[0].supervisor.may_stop(), "no engine has reported yet");
    trio.ticks(8);
    assert!(!trio.nodes[0].supervisor.may_stop() && trio.leaders(A) == [0]);
    trio.nodes[0].resume();
    trio.ticks(1);
    assert!(trio.nodes[0].supervisor.may_stop());
    assert!(matches!(trio.leaders(A)[..], [1 | 2]), "{:?}", trio.leaders(A));
}

#[test]
fn a_leader_without_a_successor_does_not_delay_the_shutdown() {
    let mut cluster = Cluster::new(1, 2, EngineOptions::default());
    cluster.nodes[0].supervisor.stop_leading();
    cluster.exchange();
    assert!(cluster.nodes[0].supervisor.may_stop());
}

#[test]
fn work_in_any_engine_and_a_lost_link_keep_the_node_awake() {
    let mut trio = Cluster::new(3, 2, EngineOptions::default());
    trio.ticks(1);
    assert!(!trio.nodes[0].engines().is_active() && !trio.nodes[0].supervisor.is_restless());
    trio.ask(0, &["GET", &trio.key_of(B)], |_| {});
    trio.read_socket(0);
    trio.turn(0, B);
    assert!(trio.nodes[0].engines().is_active() && trio.nodes[0].engines().main().has_mail());
    trio.disconnect(0, 2);
    assert!(trio.nodes[0].supervisor.is_restless());
}

#[test]
fn a_snapshot_in_progress_uses_the_space_that_was_kept_for_it() {
    let mut cluster = Cluster::new(1, 1, EngineOptions::default());
    cluster.write(0, &["SET", &cluster.key_of(A), &"v".repeat(4 << 20)]);
    cluster.ticks(80);
    let supervisor = &mut cluster.nodes[0].supervisor;
    let mut spare_bytes = |written_bytes: u64, duplicate_bytes| {
        let free_bytes = (100 << 20) - written_bytes;
        supervisor.disk_has(free_bytes, duplicate_bytes);
        assert!(!supervisor.is_disk_ample(free_bytes));
        free_bytes - supervisor.disks().wanted_bytes()
    };
    let before = spare_bytes(0, 0);
    assert_eq!(spare_bytes(3 << 20, 3 << 20), before);
    assert_eq!(spare_bytes(3 << 20, 0), before - (3 << 20));
    assert_eq!(spare_bytes(60 << 20, 60 << 20), 8 << 20, "the space for the log stays reserved");
}
