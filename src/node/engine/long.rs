//! Long messages of groups on their way to another node: in pieces, between which everything else passes.
//!
//! All groups share one connection to each node. A value of 64 MiB in one message would hold up the heartbeats of all of them, and copying it
//! for each follower the whole node. So its bytes stay where they are until their piece is due, and pieces follow only as fast as the socket
//! takes them. Appends of the same group wait behind it: a follower refuses what does not follow its log, and would be sent all of it again.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::consensus::{Message, appends, encode_in_parts};
use crate::protocol::internal::frame::{FrameError, Kind, PIECE_BYTES_MAX, append_piece, put_message};
use crate::topology::ShardId;

/// A message with more entries' bytes than this is long: it takes as long to copy as a heartbeat to arrive.
const LONG_BYTES: usize = 1 << 20;
/// A piece, with the byte before it, fits one frame.
const LONG_PIECE_BYTES: usize = PIECE_BYTES_MAX / 2;

/// Those for one node, in order.
#[derive(Debug, Default)]
pub struct LongMessages {
    waiting: VecDeque<Waiting>,
    bytes: usize,
}

#[derive(Debug)]
struct Waiting {
    shard: ShardId,
    /// After which entry its own come, if it has any.
    after: Option<u64>,
    parts: VecDeque<Bytes>,
}

impl LongMessages {
    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// What they take.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a message belongs here: it is long, or follows one of its group.
    pub(super) fn want(&self, shard: ShardId, message: &Message) -> bool {
        let is_long = || message.entries.iter().map(|entry| entry.data.len()).sum::<usize>() > LONG_BYTES;
        appends(message) && (self.waiting.iter().any(|waiting| waiting.shard == shard) || is_long())
    }

    pub(super) fn put(&mut self, shard: ShardId, message: &Message) {
        let after = (!message.entries.is_empty()).then_some(message.index);
        // A leader that has heard nothing of the first sends it again with each heartbeat.
        if after.is_some() && self.waiting.iter().any(|waiting| (waiting.shard, waiting.after) == (shard, after)) {
            return;
        }
        let parts = encode_in_parts(&shard.0.to_le_bytes(), message);
        self.bytes += parts.iter().map(Bytes::len).sum::<usize>();
        self.waiting.push_back(Waiting { shard, after, parts });
    }

    /// Appends the next piece, in a frame of its own. `false`: there is none.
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

/// Puts such a message together again. Returns it when it is whole.
///
/// # Errors
/// It is longer than `bytes_max`, or no piece.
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
