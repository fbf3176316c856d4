//! Group commit across engines: merges their batches, so that one sync of the one log serves them all.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::{Context, Poll};

use super::inbox::Event;
use super::{Engines, Mailbox};
use crate::net::lock;
use crate::planted::{self, Bug};
use crate::storage::WriteBatch;

/// One engine's batch, or several merged.
pub struct Submission {
    pub batch: WriteBatch,
    /// The requests that have arrived since the previous batch was submitted, and those of them that arrived while it was written.
    pub requests: usize,
    pub came_meanwhile: usize,
}

/// The batches that wait for the log, at most one of each engine, and what the log task and the supervisor tell each other.
#[derive(Default)]
pub struct LogQueue {
    waiting: Mailbox<Waiting>,
    /// The number of batches that have been started, and the size of the one being written, or zero.
    started: AtomicU64,
    writing_bytes: AtomicUsize,
    pinned_by: Mutex<Vec<u64>>,
    is_crowded: AtomicBool,
}

#[derive(Default)]
struct Waiting {
    batches: VecDeque<(usize, Submission)>,
    is_marked: bool,
}

impl LogQueue {
    pub(super) fn submit(&self, engine: usize, submission: Submission, is_marked: bool) {
        self.waiting.put(|waiting| {
            debug_assert!(
                waiting.batches.iter().all(|(other, _)| *other != engine),
                "an engine has one batch at a time"
            );
            waiting.batches.push_back((engine, submission));
            waiting.is_marked |= is_marked;
        });
    }

    /// Ready if a batch was submitted.
    pub fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        self.waiting.poll(cx)
    }

    /// Whether other engines are likely to submit batches soon.
    pub fn is_marked(&self) -> bool {
        self.waiting.visit(|waiting| waiting.is_marked)
    }

    /// Whether CPUs are scarce, which changes where a batch is best written.
    pub fn is_crowded(&self) -> bool {
        self.is_crowded.load(Relaxed)
    }

    pub(in crate::node) fn set_crowded(&self, is_crowded: bool) {
        self.is_crowded.store(is_crowded, Relaxed);
    }

    /// The serial number and the size of the batch that is being written.
    pub(in crate::node) fn writing(&self) -> Option<(u64, usize)> {
        Some((self.started.load(Relaxed), self.writing_bytes.load(Relaxed))).filter(|(_, bytes)| *bytes > 0)
    }

    /// Takes the groups that pinned old segments after the last write, and should therefore take a snapshot.
    pub(in crate::node) fn take_pinned(&self) -> Vec<u64> {
        std::mem::take(&mut lock(&self.pinned_by))
    }
}

/// The log task, without its I/O. A completion goes only to the engines whose batches were in that sync (C4).
pub struct GroupCommit {
    engines: Engines,
    waiting: VecDeque<(usize, Submission)>,
    /// The engine whose batch is being written, and those whose batches were added to it, with their buffers.
    first: usize,
    others: Vec<(usize, WriteBatch)>,
    was_pinned: bool,
}

impl GroupCommit {
    pub const fn new(engines: Engines) -> Self {
        Self { engines, waiting: VecDeque::new(), first: 0, others: Vec::new(), was_pinned: false }
    }

    /// Merges the waiting batches, without splitting one. Call [`Self::written`] before the next call.
    pub fn next_batch(&mut self) -> Option<Submission> {
        self.receive();
        debug_assert!(self.others.is_empty(), "the previous batch has been written");
        let (first, mut merged) = self.waiting.pop_front()?;
        self.first = first;
        while self.waiting.front().is_some_and(|(_, next)| merged.batch.append(&next.batch))
            && let Some((engine, next)) = self.waiting.pop_front()
        {
            merged.requests += next.requests;
            merged.came_meanwhile += next.came_meanwhile;
            self.others.push((engine, next.batch));
        }
        let log = self.engines.log();
        if !self.waiting.is_empty() {
            log.waiting.wake();
        }
        log.started.fetch_add(1, Relaxed);
        log.writing_bytes.store(merged.batch.len(), Relaxed);
        Some(merged)
    }

    /// The number of batches in the one that is being written.
    pub const fn batch_count(&self) -> usize {
        1 + self.others.len()
    }

    /// Called when the merged batch is durable, with the groups that pin old segments of the log.
    pub fn written(&mut self, batch: WriteBatch, pinned_by: Vec<u64>) {
        if planted::is(Bug::LateBatchCompleted) {
            self.receive();
            self.others.extend(self.waiting.drain(..).map(|(engine, late)| (engine, late.batch)));
        }
        let log = self.engines.log();
        log.writing_bytes.store(0, Relaxed);
        let merged_bytes = batch.len();
        if std::mem::replace(&mut self.was_pinned, !pinned_by.is_empty()) || self.was_pinned {
            *lock(&log.pinned_by) = pinned_by;
        }
        let is_marked = !self.others.is_empty();
        for (engine, batch) in [(self.first, batch)].into_iter().chain(self.others.drain(..)) {
            self.engines.inbox(engine).put(|inbox| {
                inbox.add(Event::Written(batch, merged_bytes));
                inbox.is_marked |= is_marked;
            });
        }
    }

    fn receive(&mut self) {
        self.engines.log().waiting.take(|waiting| {
            waiting.is_marked = false;
            self.waiting.append(&mut waiting.batches);
        });
    }
}
