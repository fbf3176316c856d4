//! Blocking requests from the node's own port, which are never retried.

use super::super::Batches;
use super::cluster::hear;
use super::*;
use crate::protocol::internal::request_kind::{RequestKind, WriteKind};
use crate::topology::Slot;

fn port_of(cluster: &Cluster, node: usize) -> Batches {
    let engines = cluster.nodes[node].engines();
    Batches::new(engines.clone(), Arc::clone(engines.own_port()))
}

fn wait(cluster: &mut Cluster, node: usize) -> u64 {
    let (id, payload) = cluster.request(&["XREAD", "BLOCK", "0", "STREAMS", "s", "0"], |head| {
        (head.kind, head.slot) = (RequestKind::Write(WriteKind::Block(named(LogTime(0)))), Some(Slot::of_key(b"s")));
    });
    let mut port = port_of(cluster, node);
    port.request(A, payload.len(), |out| out.extend_from_slice(&payload));
    port.post(cluster.time().0);
    cluster.ticks(1);
    id
}

fn heard(cluster: &Cluster, node: usize) -> Vec<Heard> {
    hear(cluster.nodes[node].engines().own_port())
}

fn trio() -> Cluster {
    let mut trio = Cluster::trio();
    trio.adopt_level(Level::NEWEST);
    trio.ticks(8);
    trio
}

#[test]
fn a_wait_lasts_until_it_is_served() {
    let mut trio = trio();
    let id = wait(&mut trio, 0);
    trio.ticks(100);
    assert_eq!((trio.replica(0, A).blocked(), heard(&trio, 0)), (1, vec![]));
    trio.write(0, &["XADD", "s", "1-1", "field", "value"]);
    trio.exchange();
    let heard = heard(&trio, 0);
    assert!(matches!(&heard[..], [Heard::Reply(to, reply)] if *to == id && reply.contains("value")), "{heard:?}");
}

#[test]
fn the_leader_cancels_a_wait_whose_client_has_gone() {
    let mut trio = trio();
    let id = wait(&mut trio, 0);
    assert_eq!(trio.replica(0, A).blocked(), 1);
    let mut port = port_of(&trio, 0);
    port.call(A, move |it| it.answers.abandon_wait(id));
    port.post(trio.time().0);
    trio.ticks(1);
    assert_eq!(trio.replica(0, A).blocked(), 0);
}

#[test]
fn only_a_wait_that_is_refused_on_arrival_has_certainly_not_happened() {
    let mut trio = trio();
    let at_follower = wait(&mut trio, 1);
    assert_eq!(heard(&trio, 1), [Heard::Refusal(at_follower, RefusalReason::NotLeader)]);
    let at_leader = wait(&mut trio, 0);
    trio.nodes[0].supervisor.stop_leading();
    trio.ticks(8);
    assert_eq!(heard(&trio, 0), [Heard::Refusal(at_leader, RefusalReason::Unknown)]);
}
