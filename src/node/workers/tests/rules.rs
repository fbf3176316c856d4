//! The rules C1 to C8, as far as they concern a worker. The supervisor's tests have the rest of C6 and C7.

use std::cell::Cell;
use std::sync::mpsc;

use super::super::{Batches, Router};
use super::cluster::new_replica;
use super::*;
use crate::consensus::decode_message;
use crate::node::actions::NodeAction;
use crate::node::engine::long::join_piece;
use crate::protocol::internal::pubsub::{NoticeKind, ToHub, TopicKind};
use crate::topology::{Catalog, ReplicaId, Revision, SessionId};

const TRACK: ToHub<'static> = ToHub::Topic { kind: TopicKind::Reads, name: b"", clients: 1 };

/// The catalog revision and the feature level that a request meets if it arrives now.
fn met_by_request(cluster: &mut Cluster) -> (Revision, Level) {
    let (node, (sender, met)) = (&cluster.nodes[0], mpsc::channel());
    let mut batches = Batches::new(node.engines().clone(), Arc::clone(&node.proxy.outlet));
    batches.call(A, move |it| sender.send((it.engine.revision(), it.engine.level())).unwrap());
    batches.post(cluster.time().0);
    cluster.turn(0, A);
    met.try_recv().unwrap()
}

/// Gives the node a new catalog. Returns the revision that it may announce.
fn announce_catalog(cluster: &mut Cluster) -> Revision {
    let supervisor = &mut cluster.nodes[0].supervisor;
    let revision = cluster.catalog.revision.next();
    supervisor.adopt_catalog(Arc::new(Catalog { revision, ..Catalog::clone(&cluster.catalog) }));
    supervisor.take_new_catalog().unwrap().revision
}

#[test]
fn c1_a_request_does_not_overtake_the_catalog_and_the_level_that_its_proxy_was_told_of() {
    let mut cluster = single(1);
    let announced = announce_catalog(&mut cluster);
    cluster.nodes[0].supervisor.adopt_level(Level::NEWEST);
    assert_eq!(met_by_request(&mut cluster), (announced, Level::NEWEST));
}

#[test]
fn c1_a_request_is_never_judged_at_a_time_before_it_arrived() {
    let mut cluster = single(1);
    let (time, engines) = (cluster.time(), cluster.nodes[0].engines().clone());
    let (id, payload) = cluster.request(&["GET", "k"], |_| {});
    let mut proxy = Proxy::connect(&engines);
    proxy.put(&payload);
    let (outlet, proxy) = (Arc::clone(&proxy.outlet), Cell::new(Some(proxy)));
    // The request arrives just after the turn's first reading of the clock.
    cluster.nodes[0].worker(A).turn(|| {
        proxy.take().into_iter().for_each(|mut proxy| proxy.send(time));
        time
    });
    assert_eq!(cluster::hear(&outlet), []);
    cluster.exchange();
    assert_eq!(cluster::hear(&outlet), [Heard::Reply(id, "$-1\r\n".to_owned())]);
}

#[test]
fn c2_a_catalog_is_announced_only_when_the_engines_have_been_sent_it() {
    let mut cluster = single(1);
    let announced = announce_catalog(&mut cluster);
    assert_eq!(met_by_request(&mut cluster).0, announced);
    assert!(cluster.nodes[0].supervisor.take_new_catalog().is_none(), "it is announced once");
}

#[test]
fn c3_a_follower_counts_one_tick_after_a_long_turn() {
    let mut trio = Cluster::trio();
    let leader = trio.replica(0, A).id();
    // The follower may just have renewed the leader's lease, and its turn lasts longer than any election timeout.
    [0, 2].into_iter().for_each(|other| trio.separate(1, other));
    trio.nodes[1].stall(A);
    trio.ticks(100);
    trio.turn(1, A);
    assert_eq!(trio.replica(1, A).group().leader(), Some(leader), "without a leader it would grant its vote");
    trio.nodes[1].resume();
    trio.ticks(100);
    assert_eq!(trio.replica(1, A).group().leader(), None, "ticks resume");
}

#[test]
fn c4_a_batch_that_arrives_during_a_sync_waits_for_the_next() {
    let mut cluster = single(2);
    let [early, late] = [A, B].map(|shard| cluster.write(0, &["SET", &cluster.key_of(shard), "v"]));
    cluster.read_socket(0);
    cluster.turn(0, A);
    let syncing = cluster.nodes[0].commit.next_batch().unwrap();
    cluster.turn(0, B);
    cluster.nodes[0].commit.written(syncing.batch, Vec::new());
    [A, B].into_iter().for_each(|shard| cluster.turn(0, shard));
    cluster.nodes[0].proxy.receive();
    assert_eq!([early, late].map(|id| cluster.reply(id)), [Some("+OK\r\n"), None], "a power cut would lose it");
    cluster.exchange();
    assert_eq!(cluster.reply(late), Some("+OK\r\n"));
}

#[test]
fn c4_one_sync_serves_all_batches_that_wait() {
    let (mut cluster, shards) = (single(3), [A, B, ShardId(3)]);
    let value = "v".repeat(1000);
    let writes = shards.map(|shard| cluster.write(0, &["SET", &cluster.key_of(shard), &value]));
    cluster.read_socket(0);
    shards.into_iter().for_each(|shard| cluster.turn(0, shard));
    let node = &mut cluster.nodes[0];
    assert!(node.engines().log().is_marked(), "one read woke several engines");
    let merged = node.commit.next_batch().unwrap();
    assert_eq!((merged.requests, merged.batch.len() / 1000), (3, 3));
    node.commit.written(merged.batch, Vec::new());
    assert!(node.commit.next_batch().is_none());
    shards.into_iter().for_each(|shard| cluster.turn(0, shard));
    assert!(cluster.nodes[0].proxy.outlet.notice(), "the mark passes to the replies");
    cluster.nodes[0].proxy.receive();
    assert_eq!(writes.map(|id| cluster.reply(id)), [Some("+OK\r\n"); 3]);
}

/// A node whose proxy follows the feed of its shard.
fn followed() -> Cluster {
    let mut cluster = single(1);
    cluster.adopt_level(Level::NEWEST);
    cluster.write(0, &["SET", "k", "old"]);
    cluster.ticks(8);
    for frame in [ToHub::Join { session: SessionId(1), number: 1 }, ToHub::Follow { feed: A, after: None }] {
        frame.frame(&mut cluster.nodes[0].proxy.input);
    }
    cluster.exchange();
    cluster.nodes[0].proxy.heard.clear();
    cluster
}

#[test]
fn c5_a_change_that_was_applied_unrecorded_leaves_a_gap() {
    let mut cluster = followed();
    cluster.write(0, &["SET", "k", "new"]);
    cluster.read_socket(0);
    cluster.turn(0, A);
    let node = &mut cluster.nodes[0];
    let merged = node.commit.next_batch().unwrap();
    node.commit.written(merged.batch, Vec::new());
    // The proxy begins to track keys between the apply and the end of the turn.
    let (outlet, mut track) = (Arc::clone(&node.proxy.outlet), Vec::new());
    TRACK.frame(&mut track);
    node.engines().post(A, move |it| {
        it.engine.turn(it.now, it.wall, it.answers);
        Router::new(it.engines.clone(), outlet, it.now).route(&track, it.now, it.wall).unwrap();
    });
    cluster.exchange();
    let heard = &cluster.nodes[0].proxy.heard;
    assert!(!heard.contains(&Heard::Notices), "{heard:?}");
    assert!(heard.contains(&Heard::Gap(NoticeKind::Changes)), "a cache would keep the old value: {heard:?}");
}

#[test]
fn c5_the_replies_of_an_entry_precede_its_notices_and_the_feed_position_follows_them() {
    let mut cluster = followed();
    TRACK.frame(&mut cluster.nodes[0].proxy.input);
    let [first, second] = ["1", "2"].map(|value| cluster.write(0, &["SET", "k", value]));
    cluster.exchange();
    let now = cluster.time().0;
    let node = &mut cluster.nodes[0];
    node.engines().hub().heartbeat(&node.proxy.outlet, now);
    let ok = |id| Heard::Reply(id, "+OK\r\n".to_owned());
    assert_eq!(node.proxy.receive(), [ok(first), Heard::Notices, ok(second), Heard::Notices, Heard::FeedEnd]);
}

#[test]
fn c6_half_of_a_long_message_does_not_continue_on_a_new_link() {
    let mut trio = Cluster::trio();
    let write = trio.write(0, &["SET", "k", &"v".repeat(2 << 20)]);
    trio.read_socket(0);
    trio.turn(0, A);
    let (old, mut half) = (Arc::clone(&trio.links[&(0, 1)].outlet), Vec::new());
    assert!(old.take(&mut half) && half.len() > 100_000, "a part was sent, and the rest waits");
    trio.connect(0, 1);
    trio.ticks(20);
    assert!(cluster::take_output(&old).is_empty());
    let (carried, mut kept) = (trio.carried(0, 1), Vec::new());
    assert_eq!(carried[0].0, Kind::Acknowledged);
    let pieces = carried.iter().filter(|(kind, _)| *kind == Kind::LongRaft);
    for whole in pieces.filter_map(|(_, piece)| join_piece(&mut kept, piece, usize::MAX).unwrap()) {
        assert!(whole.starts_with(&A.0.to_le_bytes()) && decode_message(whole.slice(8..)).is_ok());
    }
    assert_eq!((trio.reply(write), trio.replica(1, A).machine().usage().keys), (Some("+OK\r\n"), 1));
}

#[test]
fn c6_messages_for_an_old_link_do_not_reach_the_new_one() {
    let mut trio = Cluster::trio();
    trio.write(0, &["SET", "k", "v"]);
    trio.read_socket(0);
    trio.turn(0, A);
    // The engine queues another message before it learns of the new link, in the same turn.
    trio.nodes[0].engines().post(A, |it| {
        it.engine.peers_mut().for_each(|(_, outbox)| outbox.frames.extend_from_slice(b"not a frame"));
    });
    [1, 2].into_iter().for_each(|to| trio.connect(0, to));
    trio.ticks(20);
    assert_eq!(trio.carried(0, 1)[0].0, Kind::Acknowledged);
    assert_eq!(trio.replica(1, A).machine().usage().keys, 1);
}

#[test]
fn c8_a_late_order_spares_the_replica_that_replaced_the_intended_one() {
    let mut cluster = single(1);
    let (old, new) = (cluster.replica(0, A).id(), ReplicaId(99));
    cluster.nodes[0].supervisor.remove_replica(A, old);
    cluster.exchange();
    let node = &mut cluster.nodes[0];
    assert!(matches!(node.actions[..], [NodeAction::LogForgotten(A)]) && node.supervisor.replica_id(A).is_none());
    node.supervisor.add_replica(new_replica(&cluster.catalog, (A, new), &[new], Default::default()));
    node.supervisor.remove_replica(A, old);
    cluster.ticks(60);
    assert_eq!((cluster.nodes[0].supervisor.replica_id(A), cluster.leaders(A)), (Some(new), vec![0]));
}
