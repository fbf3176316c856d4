//! The pub/sub protocol between a proxy worker and a node's hub, in frames of [`Kind::Messages`].

use std::time::Duration;

use super::{NoticeKind, TopicKind};
use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{SessionId, ShardId};

/// Identifies the feed of messages that a node relays. The catalog has no feed, so its ID is available.
pub const RELAY: ShardId = ShardId::CATALOG;
/// The number of independently ordered lanes per worker: one for `PUBLISH`, the others for sharded channels.
pub const LANES: usize = 16;

/// How long nodes retain notifications, which is longer than a proxy needs to fail over to another node.
pub const KEPT: Duration = Duration::from_secs(10);

/// A position in a feed. The default precedes all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeedPosition {
    /// The index in the shard's log, or among the messages that the node has relayed.
    pub index: u64,
    /// The position within a pack of entries. In a relay feed, it distinguishes restarts of the node.
    pub part: u32,
}

wire_enum! {
    /// From a worker.
    pub enum ToHub<'a> {
        /// The first message. A worker's later connections have higher numbers.
        Join { session: SessionId, number: u64 } = 0,
        /// Sets the number of the worker's clients that subscribe to a topic.
        Topic { kind: TopicKind, name: &'a [u8], clients: u32 } = 1,
        /// Follows a feed after a position, or from now if there is none.
        Follow { feed: ShardId, after: Option<FeedPosition> } = 2,
        /// The worker now follows this feed at another node.
        Unfollow { feed: ShardId } = 3,
        /// A barrier: requests a confirmation once all earlier messages have taken effect.
        Sync { number: u64 } = 4,
        /// A client's `PUBLISH`, `SPUBLISH` or `PUBSUB`, which came `age` ago.
        Relay { lane: u8, sequence: u64, age: Duration, request: &'a [u8] } = 5,
        /// Acknowledges the relay feed up to this index.
        Confirm { index: u64 } = 6,
    }
}

wire_enum! {
    /// From a node.
    pub enum FromHub<'a> {
        /// The notifications at a position, `age` old. An empty batch means that there is nothing more for this worker up to there.
        /// The age keeps a replayed batch from reaching clients that subscribed later.
        Batch { feed: ShardId, position: FeedPosition, age: Duration, notices: &'a [u8] } = 0,
        /// Notifications of this kind may have been lost, the latest one `age` ago.
        Gap { kind: NoticeKind, age: Duration } = 1,
        /// Answers `Sync`.
        Synced { number: u64 } = 2,
        /// Answers `Relay`. A settled request need not be resent if this node fails.
        Relayed { lane: u8, sequence: u64, is_settled: bool, reply: &'a [u8] } = 3,
        /// A request that was answered before is settled now.
        Settled { lane: u8, sequence: u64 } = 4,
        /// Precedes the reply to a script that read no key, so no key is to be tracked.
        ReadNothing { request: u64 } = 5,
        /// The shard has given up all its slots for good, so its feed is complete.
        Drained { feed: ShardId } = 7,
        /// What all channels and patterns of this worker may take on the node. Until it is sent, there is no limit.
        Allowance { bytes: u64 } = 8,
    }
}

impl Wire<'_> for FeedPosition {
    fn put(&self, out: &mut Vec<u8>) {
        self.index.put(out);
        self.part.put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self { index: Wire::take(rest)?, part: Wire::take(rest)? })
    }
}

macro_rules! framed {
    ($($name:ident)*) => {$(
        impl<'a> $name<'a> {
            /// Appends it as a frame.
            pub fn frame(&self, out: &mut Vec<u8>) {
                put_message(out, Kind::Messages, |out| self.put(out));
            }

            pub fn decode(mut payload: &'a [u8]) -> Result<Self, FrameError> {
                Self::take(&mut payload).filter(|_| payload.is_empty()).ok_or(FrameError::Malformed("messages"))
            }
        }
    )*};
}
framed!(ToHub FromHub);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::frame::HEADER_BYTES;

    #[test]
    fn a_frame_is_read_whole_or_not_at_all() {
        for sent in [
            ToHub::Topic { kind: TopicKind::Pattern, name: b"a*", clients: 2 },
            ToHub::Follow { feed: ShardId(3), after: Some(FeedPosition { index: 9, part: 4 }) },
            ToHub::Relay { lane: 1, sequence: 2, age: Duration::from_micros(3), request: b"bytes" },
        ] {
            let mut frame = Vec::new();
            sent.frame(&mut frame);
            let payload = &frame[HEADER_BYTES..];
            assert_eq!(ToHub::decode(payload), Ok(sent));
            assert!((0..payload.len()).all(|length| ToHub::decode(&payload[..length]).is_err()));
            assert!(ToHub::decode(&[payload, b"x"].concat()).is_err());
        }
    }
}
