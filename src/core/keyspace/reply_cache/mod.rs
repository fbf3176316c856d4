//! The reply cache, which deduplicates writes by write ID for as long as they may be retried (docs/internals/consistency.md:
//! named writes, R9).
//!
//! A reply is kept until one of these happens:
//! - its session acknowledges it by raising `low`;
//! - its session has been idle for [`SILENT_MS`] of log time;
//! - the cache is full, in which case the replies of the longest-idle session are evicted first.
//!
//! A long reply can also be [dropped](ReplyCache::drop_reply) on its own, because a paused write holds back its session's `low`.
//!
//! A long-delayed duplicate must not be mistaken for a new write. While its session is known, `low` identifies it as old. After that, its
//! first-sent time (`born`) does: a write is not executed if it is older than [`BORN_MS`], or was first sent no later than a write of a
//! forgotten session. To keep this from rejecting new writes of other sessions, senders are never given a log time far ahead of the log
//! ([`NEWS_AHEAD_MS`]).
//!
//! Cleanup is incremental, with a bounded amount per entry. Sessions are partitioned into copy-on-write buckets ("shelves") shared with
//! frozen copies, so the first change after a snapshot copies little.
//!
//! Invariants: `by_age` contains exactly the sessions, and `loaded` exactly those with replies; the totals match the sessions. The cache is
//! replicated state, including which entry drops what. That must not depend on a replica's own history, such as the memory layout of
//! replies.

mod reply;
mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::keyspace::Ceiling;
use crate::planted::{self, Bug};
use crate::protocol::errors;
use crate::protocol::internal::identity::Identity;
use crate::topology::{LogTime, SessionId, Slot, WriteId};

pub use reply::{CachedAnswer, Kept, Reply};
use session::{ReplyPosition, SessionReplies};

/// A write first sent longer ago than this is not executed. No request waits that long for its reply.
/// This must exceed the longest deadline plus [`NEWS_AHEAD_MS`].
pub const BORN_MS: u64 = 60_000;
/// A session that has been idle for longer than this is forgotten. An idle leader logs ticks for this.
pub const SILENT_MS: u64 = 120_000;
const REPLIES_MAX: usize = 1 << 20;
/// The maximum total size of cached replies, apart from the newest, unless the ceiling allows for more than half as much.
const REPLIES_BYTES_MAX: u64 = 128 << 20;
const SESSIONS_MAX: usize = 1 << 18;
/// What a session costs besides its replies.
const SESSION_BYTES: u64 = 256;
/// The granularity of a session's last-activity time.
const HEARD_STEP_MS: u64 = 1000;
/// How far ahead of the log the time reported to a sender may be. A leader reports its own clock, capped by this bound.
pub const NEWS_AHEAD_MS: u64 = 25_000;
/// The maximum number of idle sessions, or portions of their replies, that one entry drops.
const DROPPED_PER_ENTRY_MAX: usize = 16;
const PORTION_REPLIES: usize = 64;
const SHELVES: usize = 256;

type Shelf = BTreeMap<SessionId, SessionReplies>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheLookup {
    /// It was never executed.
    New,
    /// It was answered before.
    Answered(CachedAnswer),
    /// It is too old to tell, or its sender already has the reply. It must not be executed.
    Forgotten,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplyCacheUsage {
    pub sessions: u64,
    pub replies: u64,
    /// Bytes of both.
    pub bytes: u64,
    /// The part of that in transient replies.
    pub transient_bytes: u64,
}

impl ReplyCacheUsage {
    /// What counts against the limit on data.
    pub const fn data_bytes(self) -> u64 {
        self.bytes - self.transient_bytes
    }
}

/// A session's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionState {
    pub id: SessionId,
    /// All lower sequence numbers are acknowledged.
    pub low: u64,
    /// The time of its last activity.
    pub heard: LogTime,
    /// The latest first-sent time of its writes.
    pub born: LogTime,
}

#[derive(Clone, Debug)]
pub struct ReplyCache {
    shelves: Box<[Arc<Shelf>]>,
    by_age: BTreeSet<(LogTime, SessionId)>,
    loaded: BTreeSet<(LogTime, SessionId)>,
    usage: ReplyCacheUsage,
    /// The latest first-sent time of any write of a forgotten session.
    forgotten_until: LogTime,
    /// Whether the next entry is the repeat of an erased attempt. Not replicated.
    expects_repeat: bool,
}

impl Default for ReplyCache {
    fn default() -> Self {
        Self {
            shelves: (0..SHELVES).map(|_| Arc::default()).collect(),
            by_age: BTreeSet::new(),
            loaded: BTreeSet::new(),
            usage: ReplyCacheUsage::default(),
            forgotten_until: LogTime(0),
            expects_repeat: false,
        }
    }
}

impl ReplyCache {
    pub const fn usage(&self) -> ReplyCacheUsage {
        self.usage
    }

    /// Classifies a write as new, already answered, or too old.
    pub fn judge(&self, identity: Identity, now: LogTime) -> CacheLookup {
        let id = identity.id;
        if let Some(session) = self.find(id.session) {
            if id.sequence < session.low {
                return CacheLookup::Forgotten;
            }
            let mut answer = session.find(id.sequence);
            if planted::is(Bug::RepeatsExecuted) {
                answer = None;
            }
            if let Some(answer) = answer {
                return CacheLookup::Answered(answer.clone());
            }
        }
        // The session may have been forgotten and recreated, so its presence does not prove that the write is new.
        if self.is_too_old(identity, now) { CacheLookup::Forgotten } else { CacheLookup::New }
    }

    /// Whether a write was first sent so long ago that its answer may have been dropped.
    #[inline]
    pub fn is_too_old(&self, identity: Identity, now: LogTime) -> bool {
        is_over(identity.born, BORN_MS, now) || identity.born <= self.forgotten_until
    }

    /// Whether its session's `low` has passed a write.
    pub fn is_acknowledged(&self, id: WriteId) -> bool {
        self.find(id.session).is_some_and(|session| id.sequence < session.low)
    }

    /// Whether a write would not count as new, whenever it was first sent.
    pub fn has_seen(&self, id: WriteId) -> bool {
        self.has(id) || self.is_acknowledged(id)
    }

    /// Updates a session's `low`, first-sent time and last activity from one of its writes.
    pub fn hear(&mut self, identity: Identity, now: LogTime) {
        // A first-sent time further ahead is invalid, and must not cause other sessions' writes to be rejected.
        let born = identity.born.min(LogTime(now.get().saturating_add(NEWS_AHEAD_MS)));
        self.change(identity.id.session, now, |session| {
            session.raise_low(identity.low);
            session.born = session.born.max(born);
        });
    }

    /// Marks all sessions active after log time jumped forward, so that the jump does not count as idle time.
    pub fn hear_all(&mut self, now: LogTime) {
        for id in self.by_age.iter().map(|(_, id)| *id).collect::<Vec<_>>() {
            self.change(id, now, |_| {});
        }
    }

    /// Whether an answer is cached for this write ID.
    pub fn has(&self, id: WriteId) -> bool {
        self.answer(id).is_some()
    }

    pub fn answer(&self, id: WriteId) -> Option<&CachedAnswer> {
        self.find(id.session)?.find(id.sequence)
    }

    /// Caches an answer, evicting others if the cache is full.
    pub fn keep(&mut self, id: WriteId, slot: Option<Slot>, answer: CachedAnswer, now: LogTime, ceiling: Ceiling) {
        self.change(id.session, now, |session| session.keep(Kept { sequence: id.sequence, slot, answer }));
        self.evict(ceiling);
    }

    /// Replaces a transient reply with a short error, which still shows that the write was executed (M16).
    pub fn drop_reply(&mut self, id: WriteId, ceiling: Ceiling) {
        let Some(session) = self.find(id.session) else { return };
        let found = session.kept_from(id.sequence).next();
        let Some(kept) = found.filter(|kept| kept.sequence == id.sequence && kept.transient_bytes() > 0) else {
            return;
        };
        if planted::is(Bug::DroppedReplyRunsAgain) {
            return self.remove(id.session);
        }
        let marker = Reply::new(format!("-{}\r\n", errors::REPLY_DROPPED).as_bytes());
        self.keep(id, kept.slot, CachedAnswer::Reply(marker), session.heard, ceiling);
    }

    /// The size of the transient replies, without those that this write acknowledges.
    pub fn transient_bytes_after(&self, identity: Identity) -> u64 {
        let of_session = self.find(identity.id.session).into_iter().flat_map(|session| session.kept_from(0));
        let acknowledged = of_session.take_while(|kept| kept.sequence < identity.low);
        self.usage.transient_bytes - acknowledged.map(Kept::transient_bytes).sum::<u64>()
    }

    /// Writes whose transient replies total at least `bytes`, from the sessions that have been idle longest.
    pub fn oldest_transient(&self, mut bytes: u64) -> Vec<WriteId> {
        let mut found = Vec::new();
        for &(_, session) in &self.loaded {
            let replies = self.find(session).into_iter().flat_map(|replies| replies.kept_from(0));
            for kept in replies.filter(|kept| kept.transient_bytes() > 0) {
                if bytes == 0 {
                    return found;
                }
                bytes = bytes.saturating_sub(kept.transient_bytes());
                found.push(WriteId { session, sequence: kept.sequence });
            }
        }
        found
    }

    #[inline]
    fn evict(&mut self, ceiling: Ceiling) {
        if self.usage.replies as usize > REPLIES_MAX || self.usage.bytes > REPLIES_BYTES_MAX {
            self.evict_excess(if ceiling.limits_replies() { ceiling.reply_bytes.saturating_mul(2) } else { 0 });
        }
    }

    #[cold]
    fn evict_excess(&mut self, allowed_bytes: u64) {
        let bytes_max = allowed_bytes.max(REPLIES_BYTES_MAX);
        while self.usage.replies > 1 && (self.usage.replies as usize > REPLIES_MAX || self.usage.bytes > bytes_max) {
            let Some((heard, oldest)) = self.loaded.first().copied() else { break };
            self.change(oldest, heard, |session| {
                session.evict(1);
            });
        }
    }

    /// Drops some old sessions, exactly once for each entry.
    #[inline]
    pub fn begin_entry(&mut self, now: LogTime) {
        if !std::mem::take(&mut self.expects_repeat) && self.has_old(now) {
            self.drop_old(now);
        }
    }

    /// Notes that the current entry will begin again.
    pub const fn expect_repeat(&mut self) {
        self.expects_repeat = true;
    }

    /// Whether any session is due to be dropped.
    pub fn has_old(&self, now: LogTime) -> bool {
        self.by_age.len() > SESSIONS_MAX
            || self.by_age.first().is_some_and(|(heard, _)| is_over(*heard, SILENT_MS, now))
    }

    /// Drops a bounded number of idle or excess sessions.
    pub fn drop_old(&mut self, now: LogTime) {
        for _ in 0..DROPPED_PER_ENTRY_MAX {
            if !self.has_old(now) {
                return;
            }
            let Some((heard, oldest)) = self.by_age.first().copied() else { return };
            let (mut has_more, mut born) = (false, LogTime(0));
            self.change(oldest, heard, |session| (has_more, born) = (session.evict(PORTION_REPLIES), session.born));
            if !has_more {
                self.forgotten_until = self.forgotten_until.max(born);
                self.remove(oldest);
            }
        }
    }

    /// The latest first-sent time of any write of a forgotten session.
    pub const fn forgotten_until(&self) -> LogTime {
        self.forgotten_until
    }

    /// All answers in the order of their shelves, from the first after `after` on, each with its session.
    pub fn answers_after(&self, after: Option<WriteId>) -> impl Iterator<Item = (SessionState, &Kept)> {
        let sessions = self.sessions_from(after.map(|id| Bound::Included(id.session)));
        sessions.flat_map(move |(state, session)| {
            let from = after.filter(|id| id.session == state.id).map_or(0, |id| id.sequence.saturating_add(1));
            session.kept_from(from).map(move |kept| (state, kept))
        })
    }

    /// All sessions in the order of their shelves, from the first after `after` on.
    pub fn sessions_after(&self, after: Option<SessionId>) -> impl Iterator<Item = SessionState> {
        self.sessions_from(after.map(Bound::Excluded)).map(|(state, _)| state)
    }

    fn sessions_from(&self, from: Option<Bound<SessionId>>) -> impl Iterator<Item = (SessionState, &SessionReplies)> {
        let first = match from {
            Some(Bound::Included(id) | Bound::Excluded(id)) => shelf_of(id),
            Some(Bound::Unbounded) | None => 0,
        };
        (first..SHELVES).flat_map(move |shelf| {
            let start = from.filter(|_| shelf == first).unwrap_or(Bound::Unbounded);
            let sessions = self.shelves[shelf].range((start, Bound::Unbounded));
            sessions.map(|(id, session)| {
                let (low, heard, born) = (session.low, session.heard, session.born);
                (SessionState { id: *id, low, heard, born }, session)
            })
        })
    }

    /// Merges another shard's metadata for a session.
    pub fn merge_session(&mut self, state: SessionState) {
        self.change(state.id, state.heard, |session| {
            session.raise_low(state.low);
            session.born = session.born.max(state.born);
        });
    }

    /// Merges an answer from another shard, unless it is acknowledged or already cached.
    pub fn merge_answer(&mut self, id: SessionId, kept: Kept, ceiling: Ceiling) {
        let known = self.find(id).filter(|session| session.low <= kept.sequence);
        let Some(session) = known.filter(|session| session.find(kept.sequence).is_none()) else { return };
        let heard = session.heard;
        self.change(id, heard, |session| session.keep(kept));
        self.evict(ceiling);
    }

    /// Merges another shard's `forgotten_until`.
    pub fn merge_forgotten_until(&mut self, until: LogTime) {
        self.forgotten_until = self.forgotten_until.max(until);
    }

    /// A cheap copy-on-write copy for other threads.
    pub fn freeze(&self) -> FrozenReplyCache {
        FrozenReplyCache { shelves: self.shelves.clone(), forgotten_until: self.forgotten_until }
    }

    /// Loads a session from a snapshot, without its replies.
    pub fn load_session(&mut self, id: SessionId, low: u64, heard: LogTime, born: LogTime) {
        self.insert(id, SessionReplies::new(low, heard, born));
    }

    /// Loads a reply of a previously loaded session. Fails if the reply is below `low` or a duplicate.
    pub fn load_reply(&mut self, id: SessionId, kept: Kept) -> Result<(), &'static str> {
        let session = self.find(id).ok_or("a reply without its session")?;
        if kept.sequence < session.low || session.find(kept.sequence).is_some() {
            return Err("a reply that its session does not have");
        }
        let heard = session.heard;
        self.change(id, heard, |session| session.keep(kept));
        Ok(())
    }

    pub const fn load_forgotten_until(&mut self, until: LogTime) {
        self.forgotten_until = until;
    }

    fn find(&self, id: SessionId) -> Option<&SessionReplies> {
        self.shelves[shelf_of(id)].get(&id)
    }

    /// Modifies a session, creating it if needed, and updates the indexes and totals.
    fn change(&mut self, id: SessionId, now: LogTime, change: impl FnOnce(&mut SessionReplies)) {
        let shelf = Arc::make_mut(&mut self.shelves[shelf_of(id)]);
        let Some(session) = shelf.get_mut(&id) else {
            let mut session = SessionReplies::new(0, step_of(now), LogTime(0));
            change(&mut session);
            return self.insert(id, session);
        };
        let (heard, count, bytes) = (session.heard, session.len(), session.bytes());
        self.usage.transient_bytes -= session.transient_bytes();
        change(session);
        self.usage.transient_bytes += session.transient_bytes();
        session.heard = heard.max(step_of(now));
        let after = (session.heard, session.len(), session.bytes());
        self.usage.replies = self.usage.replies - count as u64 + after.1 as u64;
        self.usage.bytes = self.usage.bytes - bytes + after.2;
        if after.0 != heard {
            self.by_age.remove(&(heard, id));
            self.by_age.insert((after.0, id));
        }
        if (after.0, after.1 > 0) != (heard, count > 0) {
            self.loaded.remove(&(heard, id));
            if after.1 > 0 {
                self.loaded.insert((after.0, id));
            }
        }
    }

    fn insert(&mut self, id: SessionId, session: SessionReplies) {
        self.remove(id);
        self.usage.sessions += 1;
        self.usage.replies += session.len() as u64;
        self.usage.bytes += SESSION_BYTES + session.bytes();
        self.usage.transient_bytes += session.transient_bytes();
        self.by_age.insert((session.heard, id));
        if session.len() > 0 {
            self.loaded.insert((session.heard, id));
        }
        Arc::make_mut(&mut self.shelves[shelf_of(id)]).insert(id, session);
    }

    fn remove(&mut self, id: SessionId) {
        let Some(session) = Arc::make_mut(&mut self.shelves[shelf_of(id)]).remove(&id) else { return };
        self.usage.sessions -= 1;
        self.usage.replies -= session.len() as u64;
        self.usage.bytes -= SESSION_BYTES + session.bytes();
        self.usage.transient_bytes -= session.transient_bytes();
        self.by_age.remove(&(session.heard, id));
        self.loaded.remove(&(session.heard, id));
    }
}

/// The reply cache as of one log position.
#[derive(Clone, Debug)]
pub struct FrozenReplyCache {
    shelves: Box<[Arc<Shelf>]>,
    forgotten_until: LogTime,
}

/// An iteration position in a frozen cache: a session, and a position among its replies.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    shelf: usize,
    session: Option<SessionId>,
    place: ReplyPosition,
}

/// An item of a frozen cache.
#[derive(Clone, Copy, Debug)]
pub enum CacheItem<'a> {
    /// A session; its replies follow.
    Session(SessionId, &'a SessionReplies),
    /// A reply of the preceding session.
    Reply(SessionId, &'a Kept),
}

impl FrozenReplyCache {
    /// The latest first-sent time of any write of a forgotten session.
    pub const fn forgotten_until(&self) -> LogTime {
        self.forgotten_until
    }

    /// Returns the next item and advances `cursor`.
    pub fn next(&self, cursor: &mut Cursor) -> Option<CacheItem<'_>> {
        loop {
            let shelf = self.shelves.get(cursor.shelf)?;
            if let Some(id) = cursor.session
                && let Some((kept, next)) = shelf.get(&id).and_then(|session| session.at(cursor.place))
            {
                cursor.place = next;
                return Some(CacheItem::Reply(id, kept));
            }
            let start = cursor.session.map_or(Bound::Unbounded, Bound::Excluded);
            match shelf.range((start, Bound::Unbounded)).next() {
                Some((id, session)) => {
                    (cursor.session, cursor.place) = (Some(*id), ReplyPosition::default());
                    return Some(CacheItem::Session(*id, session));
                }
                None => *cursor = Cursor { shelf: cursor.shelf + 1, ..Cursor::default() },
            }
        }
    }
}

fn shelf_of(id: SessionId) -> usize {
    (id.0 ^ id.0 >> 64) as usize % SHELVES
}

fn is_over(since: LogTime, ms: u64, now: LogTime) -> bool {
    since.get().saturating_add(ms) < now.get()
}

const fn step_of(now: LogTime) -> LogTime {
    LogTime(now.get() / HEARD_STEP_MS * HEARD_STEP_MS)
}

#[cfg(test)]
mod tests;
