//! A feed's replay buffer: its recent notifications, for workers that resume after a leader change or a broken connection.
//!
//! Invariant: for each kind, all notifications after `lost` are retained.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::net::Moment;
use crate::node::memory::reclaiming::Reclaiming;
use crate::planted::{self, Bug};
use crate::protocol::internal::pubsub::{FeedPosition, FromHub, KEPT, NoticeKind, notices};
use crate::reclaim::Reclaim;

/// The most bytes retained per feed.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// The notifications at one feed position.
pub struct KeptBatch {
    pub position: FeedPosition,
    /// When they arrived here. `age_then` is their age at that time.
    pub came: Moment,
    pub age_then: Duration,
    pub notices: Vec<u8>,
}

/// One source of notifications: a shard's log, or the node's relay.
#[derive(Default)]
pub struct NodeFeed {
    /// The feed's current position.
    pub end: FeedPosition,
    /// The workers that follow it, each with the last position sent to it.
    pub followers: BTreeMap<u32, FeedPosition>,
    /// Whether the shard has given up all its slots for good.
    pub is_drained: bool,
    kept: VecDeque<KeptBatch>,
    kept_bytes: usize,
    /// For each kind, the position and time up to which notifications may be missing.
    lost: [Option<(FeedPosition, Moment)>; NoticeKind::ALL.len()],
}

impl KeptBatch {
    fn bytes(&self) -> usize {
        self.notices.len() + size_of::<Self>()
    }
}

impl Reclaim for NodeFeed {
    fn bytes(&self) -> usize {
        self.kept_bytes
    }

    fn shrink(&mut self, bytes_max: usize) {
        while self.kept_bytes > bytes_max {
            self.drop_oldest();
        }
    }
}

impl NodeFeed {
    pub fn keep(&mut self, batch: KeptBatch, reclaiming: Reclaiming) {
        let now = batch.came;
        self.kept_bytes += batch.bytes();
        self.kept.push_back(batch);
        self.keep_within(reclaiming.kept_bytes_max().min(KEPT_BYTES_MAX));
        self.trim(now);
    }

    /// Drops the batches that are older than the retention time.
    pub fn trim(&mut self, now: Moment) {
        while self.kept.front().is_some_and(|first| now.since(first.came) > KEPT) {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        let first = self.kept.pop_front().expect("the kept bytes are those of the kept batches");
        self.kept_bytes -= first.bytes();
        notices(&first.notices).for_each(|notice| self.lose(notice.kind(), first.position, first.came));
    }

    pub fn lose(&mut self, kind: NoticeKind, position: FeedPosition, when: Moment) {
        self.lost[kind as usize] = self.lost[kind as usize].max(Some((position, when)));
    }

    /// The index up to which messages can no longer be replayed.
    pub fn dropped_index(&self) -> u64 {
        self.lost[NoticeKind::Messages as usize].map_or(0, |(position, _)| position.index)
    }

    /// A gap frame for each kind of notification that may be missing after a position.
    pub fn gaps(&self, after: FeedPosition, now: Moment) -> impl Iterator<Item = FromHub<'static>> {
        NoticeKind::ALL.into_iter().zip(self.lost).filter_map(move |(kind, lost)| {
            lost.filter(|(position, _)| *position > after).map(|(_, when)| FromHub::Gap { kind, age: now.since(when) })
        })
    }

    /// The retained batches after a position.
    pub fn after(&self, after: FeedPosition) -> impl Iterator<Item = &KeptBatch> {
        if planted::is(Bug::FeedNotReplayed) {
            return self.kept.range(..0);
        }
        self.kept.range(self.kept.partition_point(|it| it.position <= after)..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shrunk_feed_keeps_its_newest_batches() {
        let mut feed = NodeFeed::default();
        for index in 1..=10 {
            let position = FeedPosition { index, part: 0 };
            let batch = KeptBatch { position, came: Moment::default(), age_then: Duration::ZERO, notices: Vec::new() };
            feed.keep(batch, Reclaiming::default());
        }
        feed.keep_within(feed.bytes() / 5);
        assert_eq!(Vec::from_iter(feed.after(FeedPosition::default()).map(|it| it.position.index)), [9, 10]);
    }
}
