//! What the simulation does not reach: limits, and long absences.

use super::*;
use crate::protocol::resp::request::write_array;

const PUBLISHER: u32 = 0;
const SUBSCRIBER: u32 = 1;

/// The frames that were sent, as text.
#[derive(Default)]
struct Sent {
    frames: Vec<String>,
    is_clogged: bool,
}

impl Outlets for Sent {
    fn send(&mut self, key: u32, frame: FromHub<'_>) {
        self.frames.push(match frame {
            FromHub::Batch { notices: [], .. } => return,
            FromHub::Batch { position, .. } => format!("{key}: message {}", position.index),
            FromHub::Gap { kind, .. } => format!("{key}: gap of {kind:?}"),
            FromHub::Relayed { is_settled, reply, .. } => format!("{key}: {} settled={is_settled}", reply[1] as char),
            FromHub::Settled { .. } => format!("{key}: settled"),
            other => format!("{key}: {other:?}"),
        });
    }

    fn is_clogged(&self, _: u32) -> bool {
        self.is_clogged
    }
}

#[derive(Default)]
struct Story {
    hub: Hub,
    sent: Sent,
    now: Moment,
}

impl Story {
    fn new() -> Self {
        let mut story = Self::default();
        story.after(0);
        story.after(10_000);
        story.says(PUBLISHER, ToHub::Join { session: SessionId(1), number: 1 });
        story.subscribe(SUBSCRIBER, 5);
        story
    }

    fn says(&mut self, key: u32, frame: ToHub<'_>) {
        self.hub.take(key, frame, self.now, &mut self.sent).unwrap();
    }

    fn subscribe(&mut self, key: u32, number: u64) {
        self.says(key, ToHub::Join { session: SessionId(2), number });
        self.says(key, ToHub::Topic { kind: TopicKind::Channel, name: b"news", clients: 3 });
        self.says(key, ToHub::Follow { feed: RELAY, after: Some(FeedPosition::default()) });
    }

    fn publish(&mut self) {
        let mut request = Vec::new();
        write_array(&mut request, [&b"PUBLISH"[..], b"news", b"x"].into_iter());
        self.says(PUBLISHER, ToHub::Relay { lane: 0, sequence: 1, age: Duration::ZERO, request: &request });
    }

    fn after(&mut self, ms: u64) -> Vec<String> {
        self.now = self.now + Duration::from_millis(ms);
        self.hub.turn(self.now, LogTime(7), &mut self.sent);
        std::mem::take(&mut self.sent.frames)
    }
}

#[test]
fn a_worker_that_hangs_delays_publishers_once_and_they_keep_its_messages() {
    let mut story = Story::new();
    story.publish();
    assert_eq!(story.after(99), ["1: message 1"]);
    assert_eq!(story.after(1), ["0: 3 settled=false"]);
    story.publish();
    assert_eq!(story.after(0), ["1: message 2", "0: 3 settled=false"]);
    story.says(SUBSCRIBER, ToHub::Confirm { index: 2 });
    assert_eq!(story.after(0), ["0: settled", "0: settled"]);
}

#[test]
fn a_worker_that_was_away_gets_what_it_missed_or_hears_of_the_gap() {
    for (away_ms, expected) in [(9_000, "2: message 1"), (11_000, "2: gap of Messages")] {
        let mut story = Story::new();
        story.hub.leave(SUBSCRIBER);
        story.publish();
        assert_eq!(story.after(0), ["0: 0 settled=false"]);
        story.after(away_ms);
        story.subscribe(2, 6);
        assert_eq!(story.after(0), [expected]);
    }
}

#[test]
fn a_worker_that_does_not_read_hears_of_the_gap_before_the_next_message() {
    let mut story = Story::new();
    for is_clogged in [true, false] {
        story.sent.is_clogged = is_clogged;
        story.publish();
    }
    assert_eq!(story.after(0), ["1: gap of Messages", "1: gap of Events", "1: gap of Changes", "1: message 2"]);
}

#[test]
fn the_followers_of_a_drained_shard_learn_that_after_all_its_messages_and_gaps() {
    let (mut story, feed) = (Story::new(), ShardId(1));
    let progress = |is_drained| LogProgress { shard: feed, applied: LogIndex(9), is_unused: false, is_drained };
    let (recorded, mut batch) = (Recording { events: true, changes: true }, Vec::new());
    Notice::Message { is_sharded: false, channel: b"news", body: b"x" }.append(&mut batch);
    story.hub.advance(progress(false), recorded, story.now, &mut story.sent);
    story.says(SUBSCRIBER, ToHub::Follow { feed, after: None });
    story.sent.is_clogged = true;
    story.hub.tell(feed, FeedPosition { index: 10, part: 0 }, &batch, story.now, &mut story.sent);
    (0..2).for_each(|_| story.hub.advance(progress(true), recorded, story.now, &mut story.sent));
    let drained = "1: Drained { feed: ShardId(1) }";
    assert_eq!(story.after(0), ["1: gap of Messages", "1: gap of Events", "1: gap of Changes", drained]);
    story.says(SUBSCRIBER, ToHub::Follow { feed, after: Some(FeedPosition::default()) });
    assert_eq!(story.after(0), ["1: message 10", drained]);
}

#[test]
fn only_the_newest_connection_of_a_worker_counts() {
    let mut story = Story::new();
    story.subscribe(2, 7);
    story.subscribe(3, 6);
    story.publish();
    story.says(2, ToHub::Confirm { index: 1 });
    assert_eq!(story.after(0), ["2: message 1", "0: 3 settled=true"]);
}

#[test]
fn many_channels_of_a_departed_worker_count_for_nothing_and_are_freed_in_steps() {
    let mut story = Story::new();
    let kind = TopicKind::Channel;
    for number in 0..3 * FREED_AT_ONCE {
        story.says(SUBSCRIBER, ToHub::Topic { kind, name: number.to_string().as_bytes(), clients: 1 });
    }
    story.hub.leave(SUBSCRIBER);
    let topics = story.hub.topics();
    assert!(topics.all(kind).len() >= 2 * FREED_AT_ONCE);
    assert!(topics.all(kind).all(|(_, workers)| topics.clients(workers) == 0));
    for _ in 0..3 {
        story.after(10);
    }
    assert_eq!(story.hub.topics().all(kind).len(), 0);
    assert!(!story.hub.topics().has_departed(SUBSCRIBER));
}

#[test]
fn workers_may_subscribe_until_their_topics_fill_the_limit_and_again_once_one_has_left() {
    let mut story = Story::new();
    story.hub.limit_topics(Some(1 << 20));
    let allowance = |story: &mut Story, key| {
        story.hub.heartbeat(key, story.now, &mut story.sent);
        story.after(0)
    };
    assert_eq!(allowance(&mut story, 9), ["9: Allowance { bytes: 458752 }"], "it has not even joined");
    assert_eq!(allowance(&mut story, 9), [""; 0]);
    for byte in 0..16 {
        story.says(SUBSCRIBER, ToHub::Topic { kind: TopicKind::Channel, name: &vec![byte; 64 << 10], clients: 1 });
    }
    assert_eq!(allowance(&mut story, SUBSCRIBER), ["1: Allowance { bytes: 1114112 }"]);
    assert_eq!(allowance(&mut story, 9), ["9: Allowance { bytes: 65536 }"]);
    story.hub.leave(SUBSCRIBER);
    assert_eq!(allowance(&mut story, 9), ["9: Allowance { bytes: 524288 }"]);
}
