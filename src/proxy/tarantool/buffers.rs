//! The input and output of one socket. Both hold next to no memory while they are empty.

use std::collections::VecDeque;

/// Long output is kept in chunks of this size, so that it is never moved, and is freed as it is written.
const CHUNK_BYTES: usize = 256 << 10;
const KEPT_BYTES_MAX: usize = 8 << 10;

/// The bytes that have been read and not handled. It grows with what has arrived, never by a claimed length.
#[derive(Debug, Default)]
pub struct Inbox(Vec<u8>);

impl Inbox {
    /// Shows `handle` the kept bytes and the new ones, and keeps what it leaves.
    pub fn feed<R>(&mut self, new: &[u8], handle: impl FnOnce(&mut &[u8]) -> R) -> R {
        let has_kept = !self.0.is_empty();
        if has_kept {
            self.0.extend_from_slice(new);
        }
        let mut rest = if has_kept { &self.0[..] } else { new };
        let result = handle(&mut rest);
        if rest.len() != self.0.len() {
            self.0 = rest.to_vec();
        }
        result
    }

    /// It includes the copy that is made when the frame is complete.
    pub const fn held_bytes(&self) -> usize {
        2 * self.0.len()
    }
}

#[derive(Debug, Default)]
pub struct Outbox {
    full: VecDeque<Vec<u8>>,
    last: Vec<u8>,
    /// How much of the first chunk has been written.
    written: usize,
}

impl Outbox {
    pub fn put(&mut self, mut bytes: &[u8]) {
        while let Some(fitting) = bytes.split_off(..CHUNK_BYTES - self.last.len()) {
            self.last.reserve_exact(fitting.len());
            self.last.extend_from_slice(fitting);
            self.full.push_back(std::mem::take(&mut self.last));
        }
        self.last.extend_from_slice(bytes);
    }

    /// The next bytes to write. They are empty only if all are written.
    pub fn front(&self) -> &[u8] {
        &self.full.front().unwrap_or(&self.last)[self.written..]
    }

    pub fn advance(&mut self, bytes: usize) {
        self.written += bytes;
        if !self.front().is_empty() {
            return;
        }
        self.written = 0;
        if self.full.pop_front().is_none() {
            self.last.clear();
            if self.last.capacity() > KEPT_BYTES_MAX {
                *self = Self::default();
            }
        }
    }

    pub fn unwritten_bytes(&self) -> usize {
        self.held_bytes() - self.written
    }

    pub fn held_bytes(&self) -> usize {
        self.full.len() * CHUNK_BYTES + self.last.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn bytes_keep_their_order_across_chunks_and_partial_writes() {
        let mut random = Random::new(1);
        let sent = Vec::from_iter((0..8 * CHUNK_BYTES).map(|_| random.next() as u8));
        for piece_bytes in [1000, CHUNK_BYTES, 3 * CHUNK_BYTES + 1] {
            let mut outbox = Outbox::default();
            let mut pieces = sent.chunks(piece_bytes);
            let mut received = Vec::new();
            while pieces.len() + outbox.unwritten_bytes() > 0 {
                outbox.put(pieces.next().unwrap_or_default());
                let bytes = random.below(outbox.front().len() + 1);
                received.extend_from_slice(&outbox.front()[..bytes]);
                outbox.advance(bytes);
            }
            assert!(received == sent);
            assert_eq!(outbox.held_bytes(), 0);
        }
    }
}
