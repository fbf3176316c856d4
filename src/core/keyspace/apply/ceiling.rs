//! What apply does when a shard has outgrown its [`Ceiling`] (docs/internals/memory.md).
//!
//! The leader admits a write by the size of its request, but the result may be far larger. So the first write that finds the shard above
//! the ceiling is refused, and its proxy retries it. The leader then admits it or rejects it by what is really in memory. A
//! request that adds more than the ceiling's grant is rolled back, and refused in the same way.
//!
//! Invariant: from that write until the next [`Entry::Resume`], every write with a write ID is refused, even if the shard shrinks or the
//! ceiling rises. Otherwise a client's later write could overtake its refused one (docs/internals/consistency.md: in order, R1).

use crate::keyspace::scripts::ScriptStop;
use crate::keyspace::store::ceiling::Wanted;
use crate::keyspace::{Apply, Ceiling, Entry, Keyspace};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandGroup, CommandSpec, Cost, Flag, Route, resolve};
use crate::protocol::errors::SizeLimit;
use crate::protocol::excess::GROWTH_WHILE_FULL_BYTES_MAX;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span};
use crate::topology::history::{CEILINGS_FROM, GRANTS_FROM, OFFERS_FROM};
use crate::topology::{LogTime, Slot, WriteId};

/// Each item takes some memory besides its bytes. For so many, that is within the smallest grant.
pub(super) const FEW_ARGUMENTS_MAX: usize = 1024;

impl Keyspace {
    /// Whether applying the entry would only refuse it as [paused](super::Applied::Paused).
    #[inline]
    pub fn pauses(&self, entry: &Entry<'_>) -> bool {
        (self.are_writes_paused() || self.is_above_ceiling() || self.has_too_many_replies()) && self.must_pause(entry)
    }

    #[cold]
    fn must_pause(&self, entry: &Entry<'_>) -> bool {
        let Some(identity) = entry.retriable_write() else { return false };
        // A retry only fetches its reply, which cannot be acknowledged before that.
        // A split write may have parts that are new.
        if self.repeats_during_pause(identity.id) && !matches!(entry, Entry::Split { .. }) {
            return false;
        }
        let keeps_too_many = || self.reply_cache.transient_bytes_after(identity) > self.ceiling().reply_bytes;
        (self.are_writes_paused() || self.is_above_ceiling() || keeps_too_many()) && !planted::is(Bug::CeilingIgnored)
    }

    /// Whether a write has been executed, and gets its reply even while writes are paused.
    pub fn repeats_during_pause(&self, id: WriteId) -> bool {
        self.ceiling().limits_replies() && self.reply_cache.has(id)
    }

    /// Whether writes must wait until cached replies are acknowledged (M15).
    #[inline]
    pub fn has_too_many_replies(&self) -> bool {
        self.reply_cache.usage().transient_bytes > self.ceiling().reply_bytes && !planted::is(Bug::RepliesNeverPause)
    }

    /// The write whose reply would be dropped first, if there are too many.
    pub fn oldest_excess_reply(&self) -> Option<WriteId> {
        self.has_too_many_replies().then(|| self.reply_cache.oldest_transient(1).pop())?
    }

    /// Entries that drop the oldest long replies, until at most half of the ceiling's size is left.
    pub fn reply_drops(&self, time: LogTime) -> Vec<Entry<'static>> {
        let excess_bytes = self.reply_cache.usage().transient_bytes.saturating_sub(self.ceiling().reply_bytes / 2);
        let drop = |id| {
            let identity = Identity { id, low: 0, born: LogTime(0) };
            Entry::Cancel { time, how: CancelHow::Received, resp3: false, slot: Slot::of_key(b""), identity }
        };
        self.reply_cache.oldest_transient(excess_bytes).into_iter().map(drop).collect()
    }

    /// The grant that an unanswered request is waiting for, or zero.
    pub fn wanted_bytes(&self) -> u64 {
        self.header().gate.wanted().filter(|wanted| !self.knows_write(wanted.write)).map_or(0, |wanted| wanted.bytes)
    }

    pub(super) fn apply_ceiling(&mut self, ceiling: Ceiling) {
        self.rise(if ceiling.has_grant() { GRANTS_FROM } else { CEILINGS_FROM });
        if ceiling.has_offer() {
            self.rise(OFFERS_FROM);
        }
        self.store.gate_mut().set_ceiling(ceiling);
        if planted::is(Bug::CeilingResumesWrites) {
            self.store.gate_mut().resume();
        }
    }
}

/// Whether a command may add far more than its own length. Scripts are always held to the grant.
#[inline]
pub(super) fn needs_grant(spec: &CommandSpec, args: Args<'_>) -> bool {
    (spec.cost() != Cost::Constant || args.len() > FEW_ARGUMENTS_MAX)
        && spec.flags.has(Flag::DenyOom)
        && spec.group != CommandGroup::Stream
        && !matches!(spec.route, Route::Split(_) | Route::Script)
}

impl Apply<'_> {
    /// Holds a request that has just run to the grant (M7, M8). Returns why it must be rolled back, if so.
    pub(in crate::keyspace) fn check_grant(&mut self, request_bytes: usize, bytes_before: u64) -> Option<ScriptStop> {
        if !self.ceiling().has_grant() || planted::is(Bug::GrantIgnored) {
            return None;
        }
        let grant_bytes = self.ceiling().grant_bytes;
        let grown_bytes = self.usage().bytes.saturating_sub(bytes_before);
        if self.scope.is_memory_full {
            return (grown_bytes > grant_bytes.min(GROWTH_WHILE_FULL_BYTES_MAX)).then_some(ScriptStop::MemoryFull);
        }
        // A request without a write ID would not be retried.
        let write = *self.scope.writer?;
        let beyond_bytes = grown_bytes.saturating_sub(request_bytes as u64);
        let gate = self.state.store.gate_mut();
        if beyond_bytes > grant_bytes {
            gate.pause_for(Wanted { write, bytes: beyond_bytes });
            return Some(ScriptStop::Paused);
        }
        gate.note_growth(beyond_bytes);
        None
    }
}

/// Answers a write without a write ID while memory is full, if it adds data. Its sender does not retry, so it cannot be paused. Returns
/// whether it was answered.
#[cold]
pub(super) fn reject_unretriable(entry: &Entry<'_>, spans: &mut Vec<Span>, out: &mut Vec<u8>) -> bool {
    let (body, is_transaction) = match *entry {
        Entry::Write { identity: None, request, .. } => (RequestBody::Command(request), false),
        Entry::Exec { identity: None, body, .. } => (RequestBody::Transaction(body), true),
        _ => return false,
    };
    let adds = body.any_command(spans, |args| resolve(args).is_ok_and(|spec| spec.flags.has(Flag::DenyOom)));
    if adds {
        ReplyWriter::new(out, false).error(&SizeLimit::Memory.error(is_transaction));
    }
    adds
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::{apply, read, whole};
    use crate::keyspace::{Applied, Loader};
    use crate::protocol::internal::identity::Identity;
    use crate::protocol::resp::request::request_of;
    use crate::topology::{Level, LogIndex, LogTime, Selection, SessionId, WriteId};

    const TIME: LogTime = LogTime(1);

    fn log(keyspace: &mut Keyspace, entry: &Entry<'_>) -> Applied {
        let mut bytes = Vec::new();
        entry.encode(Level::NEWEST, &mut bytes);
        keyspace.apply(&Entry::decode(&bytes).unwrap(), &mut Vec::new()).unwrap()
    }

    fn set_ceiling(keyspace: &mut Keyspace, pause_bytes: u64, full_bytes: u64) {
        log(keyspace, &Entry::Ceiling { time: TIME, ceiling: Ceiling { pause_bytes, full_bytes, ..Ceiling::NONE } });
    }

    fn write(keyspace: &mut Keyspace, sequence: u64, line: &str) -> Applied {
        let request = &request_of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let identity = Some(Identity { id: WriteId { session: SessionId(1), sequence }, low: 0, born: TIME });
        let selection = Selection::DEFAULT;
        log(keyspace, &Entry::Write { time: TIME, seed: 0, resp3: false, identity, seen: 0, selection, request })
    }

    fn reloaded(keyspace: &Keyspace) -> Keyspace {
        let mut loader = Loader::new();
        keyspace.freeze().pieces(0).for_each(|piece| loader.push(&piece).unwrap());
        loader.finish().unwrap()
    }

    #[test]
    fn r1_writes_stay_paused_until_the_leader_resumes_them() {
        let mut keyspace = whole();
        set_ceiling(&mut keyspace, 1000, u64::MAX);
        keyspace = reloaded(&keyspace);
        assert_eq!(write(&mut keyspace, 0, "SETRANGE a 5000 x"), Applied::Reply, "one write may overshoot");
        let before = keyspace.freeze().digest(LogIndex(0));
        assert_eq!(write(&mut keyspace, 1, "SET b 1"), Applied::Paused);
        assert_ne!(keyspace.freeze().digest(LogIndex(0)), before, "replicas compare the pause too");

        keyspace = reloaded(&keyspace);
        assert_eq!(apply(&mut keyspace, 1, "DEL a"), ":1\r\n");
        set_ceiling(&mut keyspace, 9000, u64::MAX);
        assert_eq!(write(&mut keyspace, 2, "INCR b"), Applied::Paused);

        log(&mut keyspace, &Entry::Resume { time: TIME });
        assert_eq!(write(&mut keyspace, 1, "SET b 1"), Applied::Reply);
        assert_eq!(write(&mut keyspace, 2, "INCR b"), Applied::Reply);
        assert_eq!(read(&keyspace, 1, "GET b"), "$1\r\n2\r\n");
    }

    #[test]
    fn writes_that_cannot_be_retried_are_rejected_only_once_memory_is_full() {
        let mut keyspace = whole();
        set_ceiling(&mut keyspace, 1000, 8000);
        let replies = ["a", "b", "c"].map(|key| apply(&mut keyspace, 1, &format!("SETRANGE {key} 4999 x")));
        assert_eq!(replies[..2], [":5000\r\n"; 2]);
        assert!(replies[2].starts_with("-OOM "), "{replies:?}");
        assert_eq!(apply(&mut keyspace, 1, "DEL a"), ":1\r\n");
        assert_eq!(apply(&mut keyspace, 1, "SET c 1"), "+OK\r\n");
    }

    #[test]
    fn consumers_get_entries_in_small_batches_while_memory_is_full() {
        let mut keyspace = whole();
        keyspace.rise(Level::NEWEST);
        (1..=3000).for_each(|id| drop(apply(&mut keyspace, 1, &format!("XADD s {id} f v"))));
        apply(&mut keyspace, 1, "XGROUP CREATE s g 0");
        set_ceiling(&mut keyspace, u64::MAX, 0);
        apply(&mut keyspace, 1, "XREADGROUP GROUP g c STREAMS s >");
        assert!(read(&keyspace, 1, "XPENDING s g").starts_with("*4\r\n:1000\r\n"));
        set_ceiling(&mut keyspace, u64::MAX, u64::MAX);
        apply(&mut keyspace, 1, "XREADGROUP GROUP g c STREAMS s >");
        assert!(read(&keyspace, 1, "XPENDING s g").starts_with("*4\r\n:3000\r\n"));
    }

    fn grant(keyspace: &mut Keyspace, grant_bytes: u64) {
        log(keyspace, &Entry::Ceiling { time: TIME, ceiling: Ceiling { grant_bytes, ..Ceiling::NONE } });
    }

    #[test]
    fn m7_a_request_above_its_grant_is_rolled_back_until_the_grant_is_raised() {
        let mut keyspace = whole();
        grant(&mut keyspace, 1000);
        assert_eq!(write(&mut keyspace, 0, &format!("APPEND a {}", "x".repeat(5000))), Applied::Reply);
        keyspace = reloaded(&keyspace);
        assert_eq!(write(&mut keyspace, 1, "SETRANGE a 8999 x"), Applied::Paused);
        assert_eq!(read(&keyspace, 1, "STRLEN a"), ":5000\r\n");

        grant(&mut keyspace, 2000);
        keyspace = reloaded(&keyspace);
        assert!((3900..4000).contains(&keyspace.wanted_bytes()), "{}", keyspace.wanted_bytes());
        assert_eq!(write(&mut keyspace, 2, "DEL a"), Applied::Paused);

        log(&mut keyspace, &Entry::Resume { time: TIME });
        grant(&mut keyspace, 4000);
        assert_eq!(write(&mut keyspace, 1, "SETRANGE a 8999 x"), Applied::Reply);
        assert_eq!(keyspace.wanted_bytes(), 0);
    }

    #[test]
    fn a_transaction_needs_a_grant_for_many_small_keys_or_for_its_stored_reply() {
        let many = |line: &str| Vec::from_iter((0..400).map(|number| line.replace('#', &number.to_string())));
        let stored = vec!["ONCE {a}o 9".into(), "GET {a}".into()];
        for lines in [many("SADD {a}# x"), many("XGROUP CREATE {a}# g 0 MKSTREAM"), stored] {
            let mut keyspace = whole();
            apply(&mut keyspace, 1, "SETRANGE {a} 5000 x");
            grant(&mut keyspace, 1000);
            let requests = lines.iter().flat_map(|it| request_of(&Vec::from_iter(it.split(' ').map(str::as_bytes))));
            let body = &mut Vec::new();
            crate::protocol::internal::transaction::put(body, std::iter::empty(), &Vec::from_iter(requests));
            let identity = Some(Identity { id: WriteId { session: SessionId(1), sequence: 0 }, low: 0, born: TIME });
            let selection = Selection::DEFAULT;
            let entry = Entry::Exec { time: TIME, seed: 0, resp3: false, identity, seen: 0, selection, body };
            assert_eq!(log(&mut keyspace, &entry), Applied::Paused, "{}", lines[0]);
            assert_eq!(keyspace.usage().keys, 1);
        }
    }

    #[test]
    fn a_ceiling_of_level_4_has_no_grant() {
        let mut bytes = Vec::new();
        Ceiling { pause_bytes: 1, full_bytes: 2, grant_bytes: 3, ..Ceiling::NONE }.put(CEILINGS_FROM, &mut bytes);
        assert_eq!(bytes, [1_u64, 2].map(u64::to_le_bytes).concat());
        assert!(!Ceiling::take(CEILINGS_FROM, &mut &bytes[..]).unwrap().has_grant());
    }

    #[test]
    fn a_retry_that_adds_nothing_no_longer_wants_a_grant() {
        let mut keyspace = whole();
        grant(&mut keyspace, 1000);
        let many: String = (0..600).map(|number| format!(" 1 {number}")).collect();
        assert_eq!(write(&mut keyspace, 0, &format!("ZADD a{many}")), Applied::Paused);
        log(&mut keyspace, &Entry::Resume { time: TIME });
        apply(&mut keyspace, 1, "SET a string");
        assert_eq!(write(&mut keyspace, 0, &format!("ZADD a{many}")), Applied::Reply);
        assert_eq!(keyspace.wanted_bytes(), 0);
    }

    fn with_long_value(ceiling: Ceiling) -> Keyspace {
        let mut keyspace = whole();
        apply(&mut keyspace, 1, "SETRANGE long 1999 x");
        log(&mut keyspace, &Entry::Ceiling { time: TIME, ceiling });
        keyspace
    }

    #[test]
    fn m12_a_restarted_replica_refuses_what_the_others_refuse() {
        let work = crate::protocol::work_limit::WorkLimit(1 << 20);
        let mut keyspace = reloaded(&with_long_value(Ceiling { work, ..Ceiling::NONE }));
        assert!(
            apply(&mut keyspace, 1, "SETRANGE a 2000000 x").starts_with("-OOM the request needs more working memory")
        );
        assert_eq!(apply(&mut keyspace, 1, "SETRANGE a 499999 x"), ":500000\r\n");
    }

    #[test]
    fn m15_long_replies_pause_writes_until_they_are_dropped() {
        let mut keyspace = with_long_value(Ceiling { reply_bytes: 3000, ..Ceiling::NONE });
        assert_eq!(write(&mut keyspace, 1, "GETEX long"), Applied::Reply);
        assert_eq!(write(&mut keyspace, 2, "GETEX long"), Applied::Reply);
        keyspace = reloaded(&keyspace);
        assert!(keyspace.reply_cache_usage().data_bytes() < 1000, "they do not count as data");
        let identity = Identity { id: WriteId { session: SessionId(1), sequence: 3 }, low: 2, born: TIME };
        assert!(
            keyspace.reply_cache.transient_bytes_after(identity) < 3000,
            "a write may acknowledge enough by itself"
        );
        assert_eq!(write(&mut keyspace, 3, "INCR n"), Applied::Paused);

        assert_eq!(write(&mut keyspace, 2, "GETEX long"), Applied::Repeated);
        for entry in keyspace.reply_drops(TIME) {
            log(&mut keyspace, &entry);
        }
        log(&mut keyspace, &Entry::Resume { time: TIME });
        assert_eq!(write(&mut keyspace, 3, "INCR n"), Applied::Reply);
    }

    #[test]
    fn m16_a_write_whose_reply_was_dropped_does_not_run_again() {
        let mut keyspace = with_long_value(Ceiling { reply_bytes: 3000, ..Ceiling::NONE });
        assert_eq!(write(&mut keyspace, 1, "GETDEL long"), Applied::Reply);
        for entry in keyspace.reply_drops(TIME) {
            log(&mut keyspace, &entry);
        }
        assert_eq!(keyspace.reply_cache_usage().transient_bytes, 0);
        apply(&mut keyspace, 1, "SET long new");
        assert_eq!(write(&mut keyspace, 1, "GETDEL long"), Applied::Repeated);
        assert_eq!(read(&keyspace, 1, "EXISTS long"), ":1\r\n");
    }
}
