//! Subscribers stay connected through the removal of a shard only if they have all its notifications.

use super::*;
use crate::protocol::internal::pubsub::FromHub;
use crate::topology::{Epoch, Level, SlotRange};

const REMOVED: ShardId = ShardId(1);

fn subscribed() -> (World, ClientId) {
    let mut w = World::new();
    w.change_catalog(|catalog| catalog.level = Level::NEWEST);
    w.tick(1);
    let c = w.client();
    w.send(c, &["SUBSCRIBE", "news"]);
    (0..3).for_each(|node| w.feed(node, |out| FromHub::Synced { number: 1 }.frame(out)));
    w.turn();
    assert!(w.read(c).contains("subscribe"));
    (w, c)
}

fn remove(w: &mut World) {
    w.change_catalog(|catalog| {
        catalog.shards.retain(|shard| shard.id != REMOVED);
        catalog.slots = vec![SlotRange { first: 0, last: 16383, owner: ShardId(2), epoch: Epoch(9) }];
    });
}

/// Lets time pass, in which all connections stay healthy.
fn wait(w: &mut World) {
    for _ in 0..12 {
        (0..3).for_each(|node| w.push_status(node));
        w.tick(100);
    }
}

#[test]
fn a_removed_shard_is_a_gap_if_the_followed_node_never_reaches_its_end() {
    let (mut w, c) = subscribed();
    remove(&mut w);
    wait(&mut w);
    assert!(w.engine.backend.links[NodeIndex(0)].is_open());
    assert_eq!(w.closed, [c]);
}

#[test]
fn a_removed_shard_is_a_gap_at_once_if_its_leader_is_unreachable() {
    let (mut w, c) = subscribed();
    w.cut(0);
    remove(&mut w);
    w.tick(1);
    assert_eq!(w.closed, [c]);
}

#[test]
fn a_shard_that_came_and_went_between_two_catalogs_is_a_gap() {
    let (mut w, c) = subscribed();
    w.change_catalog(|catalog| catalog.next_shard = catalog.next_shard.next());
    w.tick(1);
    assert_eq!(w.closed, [c]);
}

#[test]
fn a_complete_feed_is_no_gap_even_if_the_catalog_overtakes_its_end() {
    let (mut w, _) = subscribed();
    remove(&mut w);
    w.tick(100);
    w.feed(0, |out| FromHub::Drained { feed: REMOVED }.frame(out));
    wait(&mut w);
    assert_eq!(w.closed, []);
}
