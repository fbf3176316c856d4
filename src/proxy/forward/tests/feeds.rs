//! Subscribers stay connected through the removal of a shard only if they have all its notifications.

use super::*;
use crate::protocol::internal::pubsub::FromHub;
use crate::topology::{Epoch, Level, SlotRange};

const REMOVED: ShardId = ShardId(1);

fn subscribed() -> (World, ClientId) {
    subscribed_after("PING")
}

fn subscribed_after(setup: &str) -> (World, ClientId) {
    let mut w = World::new();
    w.change_catalog(|catalog| catalog.level = Level::NEWEST);
    w.tick(1);
    let c = w.client();
    w.send_together(c, setup);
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
    assert!(w.frontend.backend().nodes.links[NodeIndex(0)].is_open());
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

#[test]
fn a_message_during_an_empty_try_of_a_stream_read_does_not_wait_for_entries() {
    use crate::protocol::internal::pubsub::{FeedPosition, Notice};
    let (mut w, c) = subscribed_after("HELLO 3");
    let publish = |w: &mut World, index: u64, body: &[u8]| {
        let (feed, position, mut notices) = (ShardId(1), FeedPosition { index: 100 + index, part: 0 }, Vec::new());
        Notice::Message { is_sharded: false, channel: b"news", body }.append(&mut notices);
        w.feed(0, |out| FromHub::Batch { feed, position, age: Duration::ZERO, notices: &notices }.frame(out));
        w.turn();
    };
    w.send(c, &["XREAD", "BLOCK", "0", "STREAMS", &key_of(0, 1), "1-1"]);
    publish(&mut w, 1, b"first");
    let node = w.only();
    let read = w.take(node);
    w.reply(node, &read, 20, "_\r\n");
    assert!(w.take(0).blocks());
    assert_eq!(w.read(c), ">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nfirst\r\n");
    publish(&mut w, 2, b"second");
    assert!(w.read(c).ends_with("second\r\n"));
}

#[test]
fn a_message_is_confirmed_once_the_replies_before_it_are_known_or_late() {
    use crate::protocol::internal::pubsub::{FeedPosition, Notice, RELAY};
    let (mut w, c) = subscribed_after("HELLO 3");
    let publish = |w: &mut World, index| {
        let (position, mut notices) = (FeedPosition { index, part: 1 }, Vec::new());
        Notice::Publisher { session: SessionId(9), lane: 0, sequence: index }.append(&mut notices);
        Notice::Message { is_sharded: false, channel: b"news", body: b"x" }.append(&mut notices);
        w.feed(2, |out| FromHub::Batch { feed: RELAY, position, age: Duration::ZERO, notices: &notices }.frame(out));
        w.turn();
        w.nodes[2].confirmed
    };
    assert_eq!(publish(&mut w, 1), 1);
    w.send_together(c, "GET @a");
    assert_eq!([2, 3].map(|index| publish(&mut w, index)), [1, 1]);
    w.answer_all("_\r\n");
    assert_eq!(w.nodes[2].confirmed, 3);
    w.send_together(c, "GET @a");
    assert_eq!(publish(&mut w, 4), 3);
    w.tick(100);
    assert_eq!([w.nodes[2].confirmed, publish(&mut w, 5)], [4, 5]);
}

/// Invalidations come in time (docs/internals/messages.md).
mod invalidations {
    use super::*;
    use crate::protocol::internal::pubsub::{FeedPosition, Notice};

    struct Story {
        w: World,
        cache: ClientId,
        subscriber: ClientId,
        syncs: u64,
        index: u64,
    }

    impl Story {
        /// One client has subscribed, and another caches the key `@b`, whose shard node 1 leads.
        fn new() -> Self {
            let (mut w, subscriber) = subscribed();
            let cache = w.client();
            w.send_together(cache, "HELLO 3; CLIENT TRACKING ON");
            let mut story = Self { w, cache, subscriber, syncs: 1, index: 100 };
            story.sync(0..3);
            story.w.send_together(cache, "GET @b");
            story.w.answer_all("$3\r\nold\r\n");
            story.sync(0..3);
            assert!(story.w.read(cache).ends_with("old\r\n"));
            story
        }

        /// These nodes answer the next `Sync`.
        fn sync(&mut self, nodes: impl Iterator<Item = usize>) {
            self.syncs += 1;
            nodes.for_each(|node| self.repeat_sync(node));
        }

        fn repeat_sync(&mut self, node: usize) {
            self.w.feed(node, |out| FromHub::Synced { number: self.syncs }.frame(out));
            self.w.turn();
        }

        fn notify(&mut self, node: usize, notice: Notice<'_>) {
            self.index += 1;
            let (feed, position, mut notices) =
                (ShardId(node as u64 + 1), FeedPosition { index: self.index, part: 0 }, Vec::new());
            notice.append(&mut notices);
            self.w
                .feed(node, |out| FromHub::Batch { feed, position, age: Duration::ZERO, notices: &notices }.frame(out));
            self.w.turn();
        }

        fn publish(&mut self, body: &[u8]) {
            self.notify(0, Notice::Message { is_sharded: false, channel: b"news", body });
        }

        fn change(&mut self) {
            self.notify(1, Notice::Changed { key: key_of(1, 1).as_bytes(), by_writer: false });
        }

        fn messages(&mut self) -> usize {
            self.w.read(self.subscriber).matches("message").count()
        }
    }

    #[test]
    fn an_invalidation_overtakes_slow_reads_and_also_follows_a_value_that_waits() {
        let mut story = Story::new();
        story.w.send_together(story.cache, "GET @a; GET @a; GET @a; GET @a; GET @a; GET @b");
        let read = story.w.take(1);
        story.w.reply(1, &read, 10, "$3\r\nold\r\n");
        story.change();
        assert!(story.w.read(story.cache).contains("invalidate"));
        story.w.answer_all("_\r\n");
        (0..2).for_each(|_| story.sync(0..3));
        assert!(story.w.read(story.cache).split_once("old").unwrap().1.contains("invalidate"));
    }

    #[test]
    fn a_broadcast_invalidation_is_repeated_behind_the_value_that_it_has_overtaken() {
        let mut story = Story::new();
        let client = story.w.client();
        story.w.send_together(client, "HELLO 3; CLIENT TRACKING ON BCAST");
        story.sync(0..3);
        story.w.send_together(client, "GET @b");
        let read = story.w.take(1);
        story.change();
        assert!(story.w.read(client).contains("invalidate"));
        story.w.reply(1, &read, 10, "$3\r\nold\r\n");
        story.sync(0..3);
        assert!(story.w.read(client).split_once("old").unwrap().1.contains("invalidate"));
    }

    #[test]
    fn a_reply_follows_the_invalidations_of_other_shards() {
        let mut story = Story::new();
        story.w.send_together(story.cache, "GET @a");
        story.w.answer_all("$3\r\nnew\r\n");
        story.change();
        story.sync(0..3);
        let heard = story.w.read(story.cache);
        assert!(heard.split_once("invalidate").unwrap().1.contains("new\r\n"), "{heard}");
    }

    #[test]
    fn a_fence_releases_only_what_arrived_before_it_began() {
        let mut story = Story::new();
        story.publish(b"first");
        story.publish(b"second");
        story.sync([0, 2].into_iter());
        story.change();
        assert!(story.w.read(story.cache).contains("invalidate"));
        assert_eq!(story.messages(), 0);
        story.repeat_sync(1);
        assert_eq!(story.messages(), 1);
        story.sync(0..3);
        assert_eq!(story.messages(), 1);
    }

    #[test]
    fn a_blocking_reply_waits_for_a_fence_and_a_timeout_does_not() {
        let mut story = Story::new();
        let blocked = story.w.client();
        for (reply, is_held) in [("*-1\r\n", false), ("*2\r\n$1\r\nq\r\n$1\r\nx\r\n", true)] {
            story.w.send_together(blocked, "BLPOP @a 0");
            story.w.answer_all(reply);
            assert_eq!(story.w.read(blocked).is_empty(), is_held);
        }
        story.sync(0..3);
        assert!(story.w.read(blocked).ends_with("x\r\n"));
        story.w.nothing_left();
    }

    #[test]
    fn a_held_grant_is_unsent_even_if_an_invalidation_overtakes_it() {
        use crate::proxy::routing::Backend;
        let mut story = Story::new();
        let is_unsent =
            |story: &Story| story.w.frontend.backend().has_unsent_grant(story.w.frontend.core(), story.cache);
        story.w.send_together(story.cache, "TASK.TAKE @a BLOCK 0");
        story.w.answer_all("*1\r\n:1\r\n");
        story.change();
        assert!(story.w.read(story.cache).contains("invalidate") && is_unsent(&story));
        story.sync(0..3);
        assert!(story.w.read(story.cache).contains(":1\r\n") && !is_unsent(&story));
    }

    #[test]
    fn unsubscribing_waits_for_the_messages_that_are_held() {
        let mut story = Story::new();
        story.publish(b"last");
        story.w.send(story.subscriber, &["UNSUBSCRIBE"]);
        (0..3).for_each(|_| story.sync(0..3));
        assert!(story.w.read(story.subscriber).split_once("last").unwrap().1.contains("unsubscribe"));
    }

    #[test]
    fn a_hung_node_delays_one_fence_and_counts_again_once_it_answers() {
        let mut story = Story::new();
        story.publish(b"delayed");
        story.sync(0..2);
        story.w.tick(50);
        assert_eq!(story.messages(), 0);
        story.w.tick(70);
        assert_eq!(story.messages(), 1);
        story.publish(b"prompt");
        story.sync(0..2);
        assert_eq!(story.messages(), 1);
        story.repeat_sync(2);
        story.w.tick(1);
        story.publish(b"held");
        story.sync(0..2);
        assert_eq!((story.messages(), story.w.frontend.core().env.stats().late_fences.get()), (0, 1));
    }

    #[test]
    fn a_fence_holds_at_most_8_mib() {
        let mut story = Story::new();
        (0..7).for_each(|_| story.publish(&[b'x'; 1 << 20]));
        assert_eq!(story.messages(), 0);
        story.publish(&[b'x'; 1 << 20]);
        assert_eq!(story.messages(), 1, "the others arrived during the first fence, and wait for the next");
        (0..2).for_each(|_| story.sync(0..3));
        assert_eq!(story.messages(), 7);
    }
}
