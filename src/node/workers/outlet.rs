//! The shared half of a connection: its output queue, its byte counts and its flags. The connection's own task has the socket.
//!
//! Output names a connection and never a peer, so nothing that was meant for an old connection continues on a new one (C6).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::{Context, Poll};
use std::time::Duration;

use super::Mailbox;
use crate::net::Moment;
use crate::node::engine::PeerOutbox;
use crate::node::engine::long::LongMessages;
use crate::node::memory::traffic::{PART_BYTES_MIN, Traffic};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::topology::Level;

/// A connection is not read while it has more unsent output than this, or more input that waits for an engine.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Output of this size is queued as it is, instead of being copied behind other output.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// Bytes of long messages to take at once, before other traffic gets a turn.
const LONG_AHEAD_BYTES: usize = 512 << 10;
/// A link with less unsent output than this is not behind.
const BEHIND_BYTES_MIN: usize = 1 << 20;

/// Identifies a connection among all that a node has had.
pub type ConnectionId = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// A proxy's requests and heartbeats.
    Proxy,
    /// A node's messages, or an operator's requests.
    Control,
    /// The requests of the node's plain RESP clients, which come from its main thread.
    OwnPort,
}

#[derive(Debug)]
pub struct Outlet {
    pub id: ConnectionId,
    pub dialect: Dialect,
    /// The peer's feature level.
    pub level: Level,
    queue: Mailbox<Output>,
    /// The node's totals, if the peer is a proxy.
    traffic: Option<Arc<Traffic>>,
    unsent_bytes: AtomicUsize,
    /// Not counted for a proxy.
    sent_bytes: AtomicU64,
    /// Input that has been passed on but not handled yet.
    queued_bytes: AtomicUsize,
    heard_us: AtomicU64,
    /// Whether the node has said goodbye, and whether the connection has ended.
    is_closing: AtomicBool,
    is_closed: AtomicBool,
    tracks_reads: AtomicBool,
}

#[derive(Debug, Default)]
struct Output {
    /// Sent before `frames`.
    chunks: VecDeque<Vec<u8>>,
    frames: Vec<u8>,
    long: LongMessages,
    /// Whether other engines are likely to add output soon.
    is_marked: bool,
}

impl Outlet {
    pub(super) fn new(id: ConnectionId, dialect: Dialect, level: Level, traffic: Option<Arc<Traffic>>) -> Self {
        if let Some(traffic) = &traffic {
            traffic.add_connection();
        }
        Self {
            traffic,
            id,
            dialect,
            level,
            queue: Mailbox::default(),
            unsent_bytes: 0.into(),
            queued_bytes: 0.into(),
            sent_bytes: 0.into(),
            heard_us: 0.into(),
            is_closing: false.into(),
            is_closed: false.into(),
            tracks_reads: false.into(),
        }
    }

    /// Queues the frames that `write` appends, unless the connection is closing.
    pub fn send(&self, write: impl FnOnce(&mut Vec<u8>)) {
        self.send_and_close(write, false);
    }

    fn send_and_close(&self, write: impl FnOnce(&mut Vec<u8>), closes: bool) {
        self.queue.put(|output| {
            if self.is_open() {
                let before = output.frames.len();
                write(&mut output.frames);
                self.add_unsent(output.frames.len() - before);
                if closes {
                    self.is_closing.store(true, Release);
                }
            }
        });
    }

    /// Queues an engine's frames in one step, and empties their buffers.
    pub(super) fn append<'a>(&self, buffers: impl IntoIterator<Item = &'a mut Vec<u8>>, is_marked: bool) {
        self.queue.put(|output| buffers.into_iter().for_each(|frames| self.add(output, frames, is_marked)));
    }

    /// Queues an engine's messages for a peer, and tells it what the link has yet to send.
    pub(super) fn append_messages(&self, outbox: &mut PeerOutbox, is_marked: bool) {
        self.queue.put(|output| {
            self.add(output, &mut outbox.frames, is_marked);
            if !outbox.long.is_empty() || outbox.long.bytes() > 0 {
                outbox.long.pass_to(&mut output.long);
            }
        });
        outbox.link_bytes =
            Some(self.unsent_bytes()).filter(|bytes| *bytes >= BEHIND_BYTES_MIN && self.is_open()).unwrap_or(0);
    }

    fn add(&self, output: &mut Output, frames: &mut Vec<u8>, is_marked: bool) {
        if !self.is_open() {
            output.long = LongMessages::default();
            return *frames = Vec::new();
        }
        self.add_unsent(frames.len());
        output.is_marked |= is_marked;
        if output.frames.is_empty() {
            std::mem::swap(&mut output.frames, frames);
        } else if output.frames.len() + frames.len() > CHUNK_BYTES {
            output.chunks.push_back(std::mem::replace(&mut output.frames, std::mem::take(frames)));
        } else {
            output.frames.append(frames);
        }
    }

    /// Sends the reason, after which the connection's task closes it. Its waiting requests are dropped.
    pub fn goodbye(&self, reason: &str) {
        self.send_and_close(
            |out| put_message(out, Kind::Goodbye, |out| out.extend_from_slice(reason.as_bytes())),
            true,
        );
    }

    /// Ready when the connection's task may have something to do. [`Self::notice`] or [`Self::take`] resets that.
    pub fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        self.queue.poll(cx)
    }

    /// Returns whether the queued output is marked, so that waiting briefly for more would save writes.
    pub fn notice(&self) -> bool {
        self.queue.take(|output| std::mem::take(&mut output.is_marked))
    }

    /// Replaces the buffer's contents with the next output. Returns whether more is queued.
    pub fn take(&self, buffer: &mut Vec<u8>) -> bool {
        buffer.clear();
        self.queue.take(|output| {
            if let Some(chunk) = output.chunks.pop_front() {
                *buffer = chunk;
                return true;
            }
            std::mem::swap(&mut output.frames, buffer);
            output.is_marked = false;
            if !output.long.is_empty() {
                let before = buffer.len();
                while buffer.len() < before + LONG_AHEAD_BYTES && output.long.take_piece(buffer) {}
                self.add_unsent(buffer.len() - before);
            }
            !output.long.is_empty()
        })
    }

    fn add_unsent(&self, bytes: usize) {
        self.unsent_bytes.fetch_add(bytes, Relaxed);
        if let Some(traffic) = &self.traffic {
            traffic.add_unsent(bytes);
        }
    }

    /// Records that bytes from [`Self::take`] have been sent.
    pub fn sent(&self, bytes: usize) {
        self.unsent_bytes.fetch_sub(bytes, Relaxed);
        match &self.traffic {
            Some(traffic) => traffic.remove_unsent(bytes),
            None => _ = self.sent_bytes.fetch_add(bytes as u64, Relaxed),
        }
    }

    /// How much was sent since the last call.
    pub fn take_sent_bytes(&self) -> u64 {
        self.sent_bytes.swap(0, Relaxed)
    }

    pub fn unsent_bytes(&self) -> usize {
        self.unsent_bytes.load(Relaxed)
    }

    /// Whether the peer has so much to read that it should cause no more output.
    pub fn is_clogged(&self) -> bool {
        self.has_no_room_after(0)
    }

    pub(super) fn has_no_room_after(&self, bytes: usize) -> bool {
        self.unsent_bytes() + bytes > BACKLOG_BYTES_MAX && self.is_open()
    }

    /// Counts input that is being passed on.
    pub(super) fn enqueued(&self, bytes: usize) {
        self.queued_bytes.fetch_add(bytes, AcqRel);
    }

    /// Counts input as handled, and resumes reading if that was paused.
    pub(in crate::node) fn dequeued(&self, bytes: usize) {
        let before = self.queued_bytes.fetch_sub(bytes, AcqRel);
        // The limit may have been lower when reading was paused.
        if before > PART_BYTES_MIN && !self.exceeds_input_limit(before - bytes) {
            self.wake();
        }
    }

    pub(super) fn wake(&self) {
        self.queue.wake();
    }

    /// Whether reading must pause, for backpressure.
    pub(super) fn is_backlogged(&self) -> bool {
        self.is_clogged() || self.exceeds_input_limit(self.queued_bytes.load(Acquire))
    }

    fn exceeds_input_limit(&self, bytes: usize) -> bool {
        bytes > BACKLOG_BYTES_MAX
            || bytes > PART_BYTES_MIN && self.traffic.as_ref().is_some_and(|it| bytes > it.part_bytes())
    }

    /// Whether the peer is a proxy whose unread replies take more than its part of the node's memory.
    pub fn holds_scarce_memory(&self) -> bool {
        self.traffic.as_ref().is_some_and(|it| !it.takes_reply(self.unsent_bytes(), 0))
    }

    pub(super) fn hear(&self, now: Moment) {
        self.heard_us.store(now.since(Moment::default()).as_micros() as u64, Relaxed);
    }

    /// When the last input arrived.
    pub fn heard(&self) -> Moment {
        Moment::at(Duration::from_micros(self.heard_us.load(Relaxed)))
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing.load(Acquire)
    }

    pub fn is_open(&self) -> bool {
        !self.is_closing() && !self.is_closed.load(Acquire)
    }

    /// Ends the connection, and discards its output.
    pub(super) fn close(&self) {
        drop(self.queue.visit(|output| {
            self.is_closed.store(true, Release);
            std::mem::take(output)
        }));
    }

    /// Whether the connection has ended, and none of its input is left in any queue.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closed.load(Acquire) && self.queued_bytes.load(Acquire) == 0
    }

    /// Whether the proxy tracks the keys that its clients read, for client-side caching.
    pub(super) fn tracks_reads(&self) -> bool {
        self.tracks_reads.load(Relaxed)
    }

    pub(super) fn set_tracks_reads(&self, tracks: bool) {
        self.tracks_reads.store(tracks, Relaxed);
    }
}

impl Drop for Outlet {
    fn drop(&mut self) {
        if let Some(traffic) = &self.traffic {
            traffic.remove_unsent(self.unsent_bytes());
            traffic.remove_connection();
        }
    }
}
