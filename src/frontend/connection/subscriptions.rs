//! What a connection listens to, as far as its own commands need to know. The backend has the topics.

use std::collections::BTreeSet;

use crate::frontend::stats::metrics::Counter;
use crate::protocol::resp::reply::ReplyWriter;

/// A connection that subscribes or tracks keys.
#[derive(Debug, Default)]
pub struct Listening {
    /// Its channels, patterns and sharded channels.
    pub counts: [usize; 3],
    /// What `CLIENT TRACKING ON` said.
    pub tracking: Option<Tracking>,
}

/// Of which keys a client hears that they have changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// All that it reads.
    #[default]
    Reads,
    /// Those that it reads after `CLIENT CACHING YES`.
    OptIn,
    /// All that it reads, but after `CLIENT CACHING NO`.
    OptOut,
    /// All that have one of its prefixes.
    Broadcast,
}

/// The options of a client that tracks keys.
#[derive(Debug, Default)]
pub struct Tracking {
    /// Which keys.
    pub mode: TrackingMode,
    /// Those of [`TrackingMode::Broadcast`].
    pub prefixes: BTreeSet<Box<[u8]>>,
    /// Whether it does not hear of its own writes.
    pub no_loop: bool,
    /// The id of the client that hears in its place.
    pub redirect: Option<u64>,
    /// Whether that one was found to be gone.
    pub is_broken: bool,
    /// Whether `CLIENT CACHING` holds for the next command.
    pub is_caching: bool,
}

/// An invalidation on its way to a client, who may be another worker's.
#[derive(Clone, Debug)]
pub struct Redirected {
    /// The id of the client that it is for.
    pub to: u64,
    /// The id of the one that it comes from.
    pub from: u64,
    /// What `to` is told.
    pub news: Invalidation,
}

/// What a client that tracks keys is told.
#[derive(Clone, Debug)]
pub enum Invalidation {
    /// These have changed.
    Keys(Vec<Box<[u8]>>),
    /// Any may have changed.
    All,
    /// The client that it redirects to is gone.
    Undeliverable,
}

/// The fields of `INFO` about listeners, in the order of [`ListenerCounts`].
pub const LISTENER_FIELDS: [&str; 7] = [
    "tracking_clients",
    "pubsub_channels",
    "pubsub_patterns",
    "pubsubshard_channels",
    "tracking_total_keys",
    "tracking_total_items",
    "tracking_total_prefixes",
];

/// What one worker adds to each of [`LISTENER_FIELDS`].
pub type ListenerCounts = [Counter; LISTENER_FIELDS.len()];

impl Tracking {
    /// Whether the keys that the next command reads are tracked.
    pub const fn tracks_next(&self) -> bool {
        match self.mode {
            TrackingMode::Reads => true,
            TrackingMode::OptIn => self.is_caching,
            TrackingMode::OptOut => !self.is_caching,
            TrackingMode::Broadcast => false,
        }
    }
}

/// Writes what a client reads of one subscription that began or ended.
pub fn write_change(writer: &mut ReplyWriter<'_>, word: &str, name: Option<&[u8]>, count: usize) {
    writer.push(3);
    writer.bulk(word.as_bytes());
    match name {
        Some(name) => writer.bulk(name),
        None => writer.null(),
    }
    writer.integer(count as i64);
}
