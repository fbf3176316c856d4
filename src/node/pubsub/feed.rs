//! The recent notices of one source, for workers that come to it late: after a change of leaders, or a broken connection.
//!
//! Invariant: of each kind, all notices after `lost` are kept.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::pubsub::{FeedPosition, FromHub, NoticeKind, notices};

/// How long notices are kept: longer than it takes a proxy to give a node up and to find the next.
pub const KEPT: Duration = Duration::from_secs(10);
/// What they may take in one feed.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// The notices at one position.
pub struct KeptBatch {
    pub position: FeedPosition,
    /// When they came here, and how old they were then.
    pub came: Moment,
    pub age_then: Duration,
    pub notices: Vec<u8>,
}

/// One source of notices: a shard's log, or the node as a relay.
#[derive(Default)]
pub struct NodeFeed {
    /// How far it has come.
    pub end: FeedPosition,
    /// Who follows it, and how far each was told.
    pub followers: BTreeMap<u32, FeedPosition>,
    kept: VecDeque<KeptBatch>,
    kept_bytes: usize,
    /// By kind: up to where and when notices may be missing.
    lost: [Option<(FeedPosition, Moment)>; NoticeKind::ALL.len()],
}

impl KeptBatch {
    fn bytes(&self) -> usize {
        self.notices.len() + size_of::<Self>()
    }
}

impl NodeFeed {
    pub fn keep(&mut self, batch: KeptBatch) {
        let now = batch.came;
        self.kept_bytes += batch.bytes();
        self.kept.push_back(batch);
        self.trim(now);
    }

    /// Drops what is too old or too much.
    pub fn trim(&mut self, now: Moment) {
        while self.kept.front().is_some_and(|first| self.kept_bytes > KEPT_BYTES_MAX || now.since(first.came) > KEPT)
            && let Some(first) = self.kept.pop_front()
        {
            self.kept_bytes -= first.bytes();
            notices(&first.notices).for_each(|notice| self.lose(notice.kind(), first.position, first.came));
        }
    }

    pub fn lose(&mut self, kind: NoticeKind, position: FeedPosition, when: Moment) {
        self.lost[kind as usize] = self.lost[kind as usize].max(Some((position, when)));
    }

    /// The index up to which messages cannot be sent again.
    pub fn dropped_index(&self) -> u64 {
        self.lost[NoticeKind::Messages as usize].map_or(0, |(position, _)| position.index)
    }

    /// What is missing after a position.
    pub fn gaps(&self, after: FeedPosition, now: Moment) -> impl Iterator<Item = FromHub<'static>> {
        NoticeKind::ALL.into_iter().zip(self.lost).filter_map(move |(kind, lost)| {
            lost.filter(|(position, _)| *position > after).map(|(_, when)| FromHub::Gap { kind, age: now.since(when) })
        })
    }

    /// What is kept after a position.
    pub fn after(&self, after: FeedPosition) -> impl Iterator<Item = &KeptBatch> {
        self.kept.range(self.kept.partition_point(|it| it.position <= after || planted::is(Bug::FeedNotReplayed))..)
    }
}
