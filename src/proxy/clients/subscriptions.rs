//! The subscription and key tracking state that a connection's own commands need. The backend holds the topics.

use std::collections::BTreeSet;

use crate::protocol::resp::reply::ReplyWriter;

/// The classes of keyspace events that are delivered while `notify-keyspace-events` is not set.
pub const DEFAULT_EVENTS: &str = "AKE";

/// A connection that subscribes or tracks keys.
#[derive(Debug, Default)]
pub struct Listening {
    /// The numbers of its channels, patterns and sharded channels.
    pub counts: [usize; 3],
    /// The options of `CLIENT TRACKING ON`.
    pub tracking: Option<Tracking>,
}

/// The keys for which a client receives invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// All that it reads.
    #[default]
    Reads,
    /// Those that it reads after `CLIENT CACHING YES`.
    OptIn,
    /// All that it reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All that have one of its prefixes.
    Broadcast,
}

/// The options of a client that tracks keys.
#[derive(Debug, Default)]
pub struct Tracking {
    pub mode: TrackingMode,
    /// The key prefixes for [`TrackingMode::Broadcast`].
    pub prefixes: BTreeSet<Box<[u8]>>,
    /// Whether its own writes send it no invalidations.
    pub no_loop: bool,
    /// The serial number of the client that receives its invalidations.
    pub redirect: Option<u64>,
    /// Whether the redirect target has disconnected.
    pub is_broken: bool,
    /// Whether `CLIENT CACHING` applies to the next command.
    pub is_caching: bool,
}

/// An invalidation for a client that may belong to another worker.
#[derive(Clone, Debug)]
pub struct Redirected {
    /// The recipient's serial number.
    pub to: u64,
    /// The sender's serial number.
    pub from: u64,
    /// The message for `to`.
    pub news: Invalidation,
}

/// A step of a fence, with which a worker makes sure that the proxy's tracking clients have been sent their invalidations.
#[derive(Clone, Copy, Debug)]
pub struct FenceMail {
    /// The numbers of the two workers, which may be the same.
    pub from: usize,
    pub to: usize,
    /// The fence's number at the worker that has begun it.
    pub number: u64,
    pub step: FenceStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceStep {
    Ask,
    /// The sender's shell must write to its clients before it passes this on.
    Answer,
}

#[derive(Clone, Debug)]
pub enum Invalidation {
    /// These keys have changed.
    Keys(Vec<Box<[u8]>>),
    /// Any key may have changed.
    All,
    /// The client that it redirects to is gone.
    Undeliverable,
}

impl Tracking {
    /// Whether the client may cache what the next command reads.
    pub const fn tracks_next(&self) -> bool {
        match self.mode {
            TrackingMode::Reads | TrackingMode::Broadcast => true,
            TrackingMode::OptIn => self.is_caching,
            TrackingMode::OptOut => !self.is_caching,
        }
    }
}

/// Writes the confirmation of one subscribe or unsubscribe.
pub fn write_change(writer: &mut ReplyWriter<'_>, word: &str, name: Option<&[u8]>, count: usize) {
    writer.push(3);
    writer.bulk(word.as_bytes());
    writer.bulk_or_null(name);
    writer.integer(count as i64);
}
