//! Chunking of large Raft messages, so that other traffic to the same node can be interleaved (no head-of-line blocking).
//!
//! All groups share one connection to each node. A 64 MiB value in one message would delay all their heartbeats, and copying it for each
//! follower would stall the whole node. So a chunk is copied only when it is due, and only as fast as the socket accepts it. Later appends
//! of the same group wait behind it, because a follower rejects an append that leaves a gap, and everything would be resent.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::consensus::{Message, appends, encode_in_parts};
use crate::protocol::internal::frame::{FrameError, Kind, PIECE_BYTES_MAX, append_piece, put_message};
use crate::topology::ShardId;

/// A message with more entry bytes than this is chunked: copying it takes as long as delivering a heartbeat.
const LONG_BYTES: usize = 1 << 20;
/// A chunk and its flag byte fit in one frame.
const LONG_PIECE_BYTES: usize = PIECE_BYTES_MAX / 2;

/// The queue of chunked messages for one node. A link has one, and so has each engine, which passes its messages on after every turn.
#[derive(Debug, Default)]
pub struct LongMessages {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// In an engine's queue: the shards that have messages in the link's queue, and the size of that.
    ahead: Vec<ShardId>,
    ahead_bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    shard: ShardId,
    /// The log index before its entries, if it has any.
    after: Option<u64>,
    parts: VecDeque<Bytes>,
}

impl LongMessages {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub const fn bytes(&self) -> usize {
        self.bytes + self.ahead_bytes
    }

    /// Whether a message must go through this queue: it is a large append, or an append that follows one of its group.
    pub(super) fn want(&self, shard: ShardId, message: &Message) -> bool {
        let is_long = || message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() > LONG_BYTES;
        let follows = || self.ahead.contains(&shard) || self.waiting.iter().any(|waiting| waiting.shard == shard);
        appends(message) && (follows() || is_long())
    }

    pub(super) fn put(&mut self, shard: ShardId, message: &Message) {
        let after = (!message.entries.is_empty()).then_some(message.index);
        self.push(Waiting { shard, after, parts: encode_in_parts(&shard.0.to_le_bytes(), message) });
    }

    /// Moves the messages to the link's queue, and records what that holds now.
    pub fn pass_to(&mut self, link: &mut Self) {
        self.waiting.drain(..).for_each(|waiting| link.push(waiting));
        self.ahead = link.waiting.iter().map(|waiting| waiting.shard).collect();
        self.ahead.dedup();
        (self.bytes, self.ahead_bytes) = (0, link.bytes);
    }

    fn push(&mut self, new: Waiting) {
        // Skip duplicates: until the append is acknowledged, the leader resends it with each heartbeat.
        if new.after.is_none() || !self.waiting.iter().any(|it| (it.shard, it.after) == (new.shard, new.after)) {
            self.bytes += new.parts.iter().map(Bytes::len).sum::<usize>();
            self.waiting.push_back(new);
        }
    }

    /// Appends the next chunk as a frame of its own. Returns `false` if there is none.
    pub fn take_piece(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(Waiting { parts, .. }) = self.waiting.front_mut() else { return false };
        put_message(out, Kind::LongRaft, |out| {
            let flag_at = out.len();
            out.push(0);
            let mut room = LONG_PIECE_BYTES;
            while room > 0
                && let Some(part) = parts.front_mut()
            {
                let piece = part.split_to(room.min(part.len()));
                out.extend_from_slice(&piece);
                room -= piece.len();
                self.bytes -= piece.len();
                if part.is_empty() {
                    parts.pop_front();
                }
            }
            out[flag_at] = u8::from(parts.is_empty());
        });
        if parts.is_empty() {
            self.waiting.pop_front();
        }
        true
    }
}

/// Adds a received chunk to `kept`. Returns the message once it is complete.
///
/// # Errors
/// The message exceeds `bytes_max`, or the chunk is malformed.
pub fn join_piece(kept: &mut Vec<u8>, payload: &[u8], bytes_max: usize) -> Result<Option<Bytes>, FrameError> {
    let (&is_last, piece) = payload.split_first().ok_or(FrameError::Malformed("long message"))?;
    if kept.len() + piece.len() > bytes_max {
        return Err(FrameError::MessageTooLong(bytes_max));
    }
    append_piece(kept, piece);
    Ok((is_last == 1).then(|| std::mem::take(kept).into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{append_message, decode_message};
    use crate::protocol::internal::frame::{Assembler, HEADER_BYTES, split_frame};

    #[test]
    fn a_long_message_comes_in_pieces_and_whole() {
        let (long, short) = (append_message(&[7, 3 * LONG_BYTES]), append_message(&[9]));
        let mut sent = LongMessages::default();
        assert!(sent.want(ShardId(1), &long) && !sent.want(ShardId(1), &short));
        sent.put(ShardId(1), &long);
        assert!(sent.want(ShardId(1), &short), "it follows");
        assert!(!sent.want(ShardId(2), &short), "it is of another group");
        (0..2).for_each(|_| sent.put(ShardId(1), &Message { index: 9, ..short.clone() }));
        let (mut kept, mut came, mut frame, mut longest) = (Vec::new(), Vec::new(), Vec::new(), 0);
        while sent.take_piece(&mut frame) {
            let mut assembler = Assembler::new(PIECE_BYTES_MAX);
            let found = assembler.push(split_frame(&frame).unwrap().unwrap()).unwrap().unwrap();
            assert_eq!(found.kind, Kind::LongRaft);
            came.extend(join_piece(&mut kept, found.payload, 4 * LONG_BYTES).unwrap());
            longest = longest.max(frame.len());
            frame.clear();
        }
        assert_eq!((longest, sent.bytes()), (HEADER_BYTES + 1 + LONG_PIECE_BYTES, 0));
        let came: Vec<_> =
            came.into_iter().map(|whole| (whole[0], decode_message(whole.slice(8..)).unwrap())).collect();
        assert_eq!(came, [(1, long), (1, Message { index: 9, ..short })]);
        assert!(join_piece(&mut vec![0; 10], &[0, 1], 10).is_err() && join_piece(&mut kept, &[], 10).is_err());
    }
}
