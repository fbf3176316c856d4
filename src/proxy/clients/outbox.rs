//! The output queue of one socket: small writes are copied into one buffer, and large ones are queued without a copy.
//!
//! Below a few kilobytes, copying is cheaper than a vectored write. So the output is a queue of large segments, followed by one growing
//! buffer. Invariant: bytes are sent in the order in which they were added, except for [urgent](Outbox::put_urgent) frames, which go before
//! the first frame whose transmission has not started.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

/// A buffer that grew past this is freed when it is empty, not kept.
pub const KEPT_BYTES_MAX: usize = 64 * 1024;
/// The most segments in one vectored write.
pub const SLICES_MAX: usize = 32;

/// A queue of bytes for one socket.
#[derive(Debug, Default)]
pub struct Outbox {
    queue: VecDeque<Segment>,
    tail: Vec<u8>,
    tail_sent: usize,
    waiting: usize,
    put: u64,
    sent: u64,
}

#[derive(Debug)]
struct Segment {
    bytes: Bytes,
    starts_frame: bool,
    /// What was sent of it, and is freed only with the rest.
    sent_bytes: usize,
    counted: bool,
}

impl Outbox {
    /// Installs a recycled buffer in an empty outbox. The positions are kept, since they track what the client has received.
    pub fn reuse(&mut self, buffer: Vec<u8>) {
        debug_assert!(self.is_empty());
        self.tail = buffer;
    }

    pub const fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    pub const fn waiting_bytes(&self) -> usize {
        self.waiting
    }

    /// The bytes that it keeps in memory, including the sent part of its first buffer.
    pub fn held_bytes(&self) -> usize {
        self.waiting + self.tail_sent + self.queue.front().map_or(0, |first| first.sent_bytes)
    }

    /// The same, without the messages that it shares with other subscribers.
    pub fn own_bytes(&self) -> usize {
        let shared = self.queue.iter().filter(|it| !it.bytes.is_unique());
        self.held_bytes() - shared.map(|it| it.sent_bytes + it.bytes.len()).sum::<usize>()
    }

    /// The stream offset of the next byte to be added, not counting urgent frames.
    pub const fn position(&self) -> u64 {
        self.put
    }

    /// The stream offset of the next byte to be sent.
    pub const fn sent_position(&self) -> u64 {
        self.sent
    }

    /// Lets `write` append to the buffer.
    #[inline]
    pub fn put_with<T>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let before = self.tail.len();
        let result = write(&mut self.tail);
        let grown = self.tail.len() - before;
        self.waiting += grown;
        self.put += grown as u64;
        result
    }

    #[inline]
    pub fn put(&mut self, bytes: &[u8]) {
        self.put_with(|tail| tail.extend_from_slice(bytes));
    }

    /// Appends bytes without copying them. They continue the preceding frame.
    pub fn put_shared(&mut self, bytes: Bytes) {
        self.seal_tail();
        self.waiting += bytes.len();
        self.put += bytes.len() as u64;
        self.queue.push_back(Segment { bytes, starts_frame: false, sent_bytes: 0, counted: true });
    }

    /// Inserts a complete frame before all frames whose transmission has not started.
    pub fn put_urgent(&mut self, frame: &[u8]) {
        let location = self.queue.iter().position(|s| s.starts_frame && s.sent_bytes == 0);
        match location {
            Some(location) => {
                self.waiting += frame.len();
                let bytes = Bytes::copy_from_slice(frame);
                self.queue.insert(location, Segment { bytes, starts_frame: true, sent_bytes: 0, counted: false });
            }
            None => {
                self.put(frame);
            }
        }
    }

    fn seal_tail(&mut self) {
        if self.tail_sent < self.tail.len() {
            let mut bytes = Bytes::from(std::mem::take(&mut self.tail));

            bytes.advance(self.tail_sent);
            self.queue.push_back(Segment { bytes, starts_frame: true, sent_bytes: self.tail_sent, counted: true });
        }
        self.tail.clear();
        self.tail_sent = 0;
    }

    /// The unsent bytes, if they are in a single buffer.
    pub fn contiguous(&self) -> Option<&[u8]> {
        self.queue.is_empty().then(|| &self.tail[self.tail_sent..])
    }

    /// What to send next, in order; returns how many slices were filled.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>; SLICES_MAX]) -> usize {
        let tail = &self.tail[self.tail_sent..];
        let parts = self.queue.iter().map(|s| &s.bytes[..]).chain((!tail.is_empty()).then_some(tail));
        let mut count = 0;
        for (slice, part) in slices.iter_mut().zip(parts) {
            *slice = IoSlice::new(part);
            count += 1;
        }
        count
    }

    /// Calls `write` with the next slices to send.
    pub fn with_slices<T>(&self, write: impl FnOnce(&[IoSlice<'_>]) -> T) -> T {
        if let Some(bytes) = self.contiguous() {
            return write(&[IoSlice::new(bytes)]);
        }
        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
        let count = self.slices(&mut slices);
        write(&slices[..count])
    }

    pub fn advance(&mut self, mut count: usize) {
        self.waiting -= count;
        while count > 0 {
            let Some(first) = self.queue.front_mut() else { break };
            let step = count.min(first.bytes.len());
            first.bytes.advance(step);
            first.sent_bytes += step;
            count -= step;
            if first.counted {
                self.sent += step as u64;
            }
            if first.bytes.is_empty() {
                self.queue.pop_front();
            }
        }
        self.tail_sent += count;
        self.sent += count as u64;
        if self.tail_sent == self.tail.len() {
            self.tail_sent = 0;
            if self.tail.capacity() > KEPT_BYTES_MAX { self.tail = Vec::new() } else { self.tail.clear() }
        } else if self.tail_sent > KEPT_BYTES_MAX && self.tail_sent > self.tail.len() / 2 {
            // Keep one sent byte, to mark that a frame has started: nothing may be inserted before the rest of it.
            self.tail.drain(..self.tail_sent - 1);
            self.tail_sent = 1;
        }
    }

    /// Discards all output, for a closed connection.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Takes the buffer of an empty outbox, for reuse.
    pub fn take_buffer(&mut self) -> Vec<u8> {
        debug_assert!(self.is_empty());
        std::mem::take(&mut self.tail)
    }

    pub fn has_buffer(&self) -> bool {
        self.tail.capacity() > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(outbox: &mut Outbox, step: usize) -> Vec<u8> {
        let mut all = Vec::new();
        while !outbox.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = outbox.slices(&mut slices);
            let joined: Vec<u8> = slices[..count].iter().flat_map(|s| s.iter().copied()).take(step).collect();
            outbox.advance(joined.len());
            all.extend(joined);
        }
        all
    }

    #[test]
    fn bytes_leave_in_order_whatever_the_size_of_the_writes() {
        for step in [1, 2, 3, 7, 100] {
            let mut outbox = Outbox::default();
            outbox.put(b"abc");
            outbox.put_shared(Bytes::from_static(b"DEFG"));
            outbox.put(b"hi");
            outbox.put_shared(Bytes::from_static(b"JK"));
            assert_eq!(outbox.position(), 11);
            assert_eq!(drain(&mut outbox, step), b"abcDEFGhiJK");
            assert_eq!(outbox.sent_position(), 11);
        }
    }

    #[test]
    fn an_urgent_frame_overtakes_frames_that_have_not_begun_only() {
        let mut outbox = Outbox::default();
        outbox.put(b"1h");
        outbox.put_shared(Bytes::from_static(b"1body"));
        outbox.put(b"2h");
        outbox.put_shared(Bytes::from_static(b"2body"));
        outbox.advance(1);
        outbox.put_urgent(b"!");
        assert_eq!(drain(&mut outbox, 3), b"h1body!2h2body");
        assert_eq!(outbox.sent_position(), outbox.position());
    }

    #[test]
    fn an_urgent_frame_never_lands_in_one_of_which_a_part_was_sent_long_ago() {
        let mut outbox = Outbox::default();
        outbox.put(&[b'a'; 2 * KEPT_BYTES_MAX]);
        outbox.advance(KEPT_BYTES_MAX + KEPT_BYTES_MAX / 2);
        outbox.put_shared(Bytes::from_static(b"B"));
        outbox.put_urgent(b"!");
        let sent = drain(&mut outbox, usize::MAX);
        assert_eq!(sent.len(), KEPT_BYTES_MAX / 2 + 2);
        assert_eq!(&sent[KEPT_BYTES_MAX / 2..], b"B!");
        assert_eq!(outbox.sent_position(), outbox.position());
    }

    #[test]
    fn a_large_reply_is_held_whole_until_its_last_byte_is_sent() {
        let mut outbox = Outbox::default();
        outbox.put_shared(vec![0; 100_000].into());
        outbox.advance(99_999);
        assert_eq!((outbox.waiting_bytes(), outbox.own_bytes()), (1, 100_000));
        outbox.advance(1);
        assert_eq!(outbox.own_bytes(), 0);
    }
}
