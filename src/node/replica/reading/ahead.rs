//! Executes a leader's `strong` reads while their ReadIndex request is in flight, so that its response only has to
//! release the replies.

use super::all_keys::{awaits_locks, passes_at_once};
use super::execution::{execute, must_wait, reply_index};
use super::{ReadPath, ReadRequest};
use crate::keyspace::{PREFETCHED_ENTRIES, Read};
use crate::node::reads::{Ahead, prefetch};
use crate::node::replica::{AppliedLog, Context, Migration};
use crate::protocol::resp::request::Args;
use crate::topology::Database;

/// The size limit for speculative replies. Further reads wait for the ReadIndex response.
const AHEAD_BYTES_MAX: usize = 64 << 10;
/// The initial capacity for speculative replies, which a few small ones do not outgrow.
const AHEAD_BYTES_MIN: usize = 512;

impl ReadPath {
    /// Whether there are reads to execute speculatively while a ReadIndex request is in flight.
    pub fn may_read_ahead(&self, log: &AppliedLog) -> bool {
        let is_steady = log.is_leading() && !log.has_failed() && self.deferred.is_empty();
        is_steady && log.backlog().is_empty() && self.waiting.newest_reads().is_some_and(|reads| !reads.is_empty())
    }

    /// The requests that [`Self::read_ahead`] would execute.
    pub fn ahead(&self) -> impl ExactSizeIterator<Item = (Database, &[u8])> {
        let reads = self.waiting.newest_reads().unwrap_or_default();
        reads.iter().map(|read| (read.selection.database, &read.request[..]))
    }

    /// Speculatively executes the reads of the newest ReadIndex request while it is in flight.
    pub(in crate::node::replica) fn read_ahead(&mut self, migration: &Migration, cx: &mut Context<'_, '_>) {
        let Some(reads) = self.waiting.newest_reads().filter(|_| self.may_read_ahead(cx.log)) else { return };
        let (clock, mut ends) = (cx.clock(), Vec::with_capacity(reads.len()));
        let mut replies = Vec::with_capacity(AHEAD_BYTES_MIN);
        for (count, read) in reads.iter().enumerate() {
            if count.is_multiple_of(PREFETCHED_ENTRIES) {
                prefetch(cx.log.keyspace(), reads[count..].iter());
            }
            let asked = &ReadRequest::of(read);
            let (spans, at) = (&mut *cx.turn.spans, ReadRequest::of(read).read_at(clock));
            let is_here = !read.after_writes
                && (!awaits_locks(cx.log, asked) || passes_at_once(cx.log, asked, at, spans))
                && !self.slow.precedes(&read.ticket)
                && !must_wait(cx.log, &read.request)
                && !read.at.is_some_and(|at| migration.is_behind(at, cx.log))
                && cx.turn.answers.takes_read(read.ticket);
            if !is_here || execute(cx.log, asked, at, spans, &mut replies) != Ok(Read::Answered) {
                break;
            }
            // A script that read no key must be flagged to its proxy, which a speculative reply cannot do.
            if cx.log.take_read_nothing() {
                break;
            }
            ends.push((replies.len(), reply_index(cx.log, asked, Args::new(&read.request, cx.turn.spans), at)));
            if replies.len() > AHEAD_BYTES_MAX {
                break;
            }
        }
        self.waiting.keep_ahead(Ahead { index: cx.log.state_index(), replies, ends });
    }
}
