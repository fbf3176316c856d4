//! One client's transaction, from its first `WATCH` or its `MULTI` until it is sent or dropped.
//!
//! The caller calls [`next_step`] before it executes a request, and follows the result. A transaction may mix shard commands with
//! connection commands. The shard answers its commands with one array. The caller then executes the connection commands, and
//! [`ReplyPlan`] records where their replies belong.
//!
//! Invariants: a broken transaction (one whose `EXEC` will abort) holds no requests; a transaction is never sent after a failed `WATCH`.

mod failures;
pub mod memory;
mod messages;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;

use super::session::Session;
use crate::protocol::command::{
    Category, CommandError, CommandGroup, CommandId, CommandRow, CommandSpec, Flag, Route, resolve,
    resolve_with_foreign,
};
use crate::protocol::internal::transaction::{put, put_select};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{array_elements, integer, is_error, is_null};
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::script::{Sha, is_call};
use crate::protocol::{errors, search};
use crate::proxy::process::Callee;
use crate::topology::{Database, DatabaseSet, Selection, Slot};

/// The shard's reply to an empty transaction.
pub const NO_REPLIES: &[u8] = b"*0\r\n";
/// The memory overhead of a queued request or a watched key.
const ITEM_BYTES: usize = 48;

/// What the caller must do with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// Execute it normally: no transaction is involved.
    Ordinary,
    Ok,
    Error(&'static str),
    /// Fetch the keys' versions from their shard, and pass them to [`Transaction::watched_at`]. Accept no request from the client until
    /// then, because its later reads must not be older than the watched versions.
    Watch,
    /// Put it into the transaction.
    Queue,
    /// Send the transaction.
    Exec,
    /// Reply as if a watched key had changed.
    Changed,
}

/// Decides how to handle a request, and applies the changes that affect only the session.
pub fn next_step(spec: &CommandSpec, session: &mut Session) -> TransactionStep {
    if session.in_multi() { step_in_multi(spec, session) } else { step_outside(spec, session) }
}

fn step_outside(spec: &CommandSpec, session: &mut Session) -> TransactionStep {
    match spec.id {
        _ if spec.group != CommandGroup::Transactions => return TransactionStep::Ordinary,
        CommandId::Multi => session.transaction_mut().queue = Some(Queue::default()),
        CommandId::Unwatch => session.drop_transaction(),
        CommandId::Watch => return TransactionStep::Watch,
        CommandId::Exec => return TransactionStep::Error(errors::EXEC_WITHOUT_MULTI),
        CommandId::Once => return TransactionStep::Error(errors::ONCE_MISPLACED),
        _ => return TransactionStep::Error(errors::DISCARD_WITHOUT_MULTI),
    }
    TransactionStep::Ok
}

fn step_in_multi(spec: &CommandSpec, session: &mut Session) -> TransactionStep {
    match spec.id {
        CommandId::Quit | CommandId::Reset => TransactionStep::Ordinary,
        CommandId::Multi => TransactionStep::Error(errors::NESTED_MULTI),
        CommandId::Watch => TransactionStep::Error(errors::WATCH_IN_MULTI),
        CommandId::Discard => {
            session.drop_transaction();
            TransactionStep::Ok
        }
        CommandId::Exec => match session.transaction_mut().refusal() {
            None if session.transaction_mut().watch_moved => {
                session.drop_transaction();
                TransactionStep::Changed
            }
            None => TransactionStep::Exec,
            Some(error) => {
                session.drop_transaction();
                TransactionStep::Error(error)
            }
        },
        CommandId::Once if session.transaction_mut().queued() != Some(0) => broken(session, errors::ONCE_MISPLACED),
        // Like any command that is refused up front, it aborts the transaction.
        CommandId::Debug => broken(session, errors::DEBUG_NOT_ALLOWED),
        _ if spec.flags.has(Flag::NoMulti) && spec.categories.has(Category::Search) => {
            broken(session, search::errors::IN_MULTI)
        }
        _ if spec.flags.has(Flag::NoMulti) => broken(session, errors::NOT_IN_MULTI),
        _ => TransactionStep::Queue,
    }
}

fn broken(session: &mut Session, error: &'static str) -> TransactionStep {
    session.break_transaction();
    TransactionStep::Error(error)
}

/// Appends the error for a request that failed to resolve, and makes an open transaction abort.
pub fn complain(error: CommandError, args: Args<'_>, session: &mut Session, out: &mut Vec<u8>) {
    if let CommandError::WrongArity(CommandSpec { id: CommandId::Exec, name, .. }) = error {
        session.drop_transaction();
        let text = errors::wrong_arity(name);
        let text = errors::exec_abort(text.trim_start_matches("ERR "));
        return ReplyWriter::new(out, false).error(&text);
    }
    session.break_transaction();
    error.write(args, out);
}

/// Why a set of keys cannot be routed to one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misplaced {
    /// Their slots belong to several shards.
    SeveralShards,
    /// The owner of a slot is not known.
    NoOwner,
}

/// A client's watched keys and queued commands.
#[derive(Debug, Default)]
pub struct Transaction {
    watched: BTreeMap<(Database, Box<[u8]>), u64>,
    watch_failed: bool,
    watch_moved: bool,
    queue: Option<Queue>,
    bytes: usize,
    slots: Vec<Slot>,
    first_queued: Option<Slot>,
    /// Whether a queued request covers all keys, so that the transaction involves every slot.
    is_about_all: bool,
    /// Whether a queued `SCAN` or `SORT` may reach slots that are not known in advance.
    pub(crate) may_reach_others: bool,
    /// Whether the shards can log its messages.
    pub(crate) may_log_messages: bool,
    pub(crate) scripts: crate::proxy::clients::transaction::QueuedScripts,
}

#[derive(Debug, Default)]
struct Queue {
    broken: bool,
    writes: bool,
    /// Whether it begins with `ONCE`.
    is_once: bool,
    /// Whether a message is among `requests`.
    logs_messages: bool,
    /// Whether it changes a subscription, which later messages must find done. Those are then relayed.
    has_subscribed: bool,
    count: usize,
    requests: Vec<u8>,
    plan: ReplyPlan,
    /// The database selection for the next request, once one is queued.
    selection: Option<Selection>,
    /// The database selections of the first and the last of `requests`.
    sent_with: Option<(Selection, Selection)>,
}

/// Which queued requests the shard answers, and which the proxy answers.
#[derive(Debug, Default)]
pub struct ReplyPlan {
    /// For each request, its range in `bytes`, or `None` if the shard answers it. Empty if the shard answers all of them.
    locations: Vec<Option<Range<u32>>>,
    bytes: Vec<u8>,
    /// The command of each request, for the statistics.
    commands: Vec<CommandRow>,
    /// Whether the transaction changes libraries or flushes scripts.
    pub(crate) changes_registry: bool,
    /// Whether its client's later requests are accepted before its connection commands have run.
    pub(crate) is_deferred: bool,
    /// The scripts and functions whose sources the transaction does not carry.
    pub(super) omitted: Vec<std::sync::Arc<crate::proxy::process::Callee>>,
}

impl Transaction {
    /// Whether `MULTI` has been received.
    pub(super) const fn is_open(&self) -> bool {
        self.queue.is_some()
    }

    /// The number of queued requests, for `CLIENT LIST`.
    pub(super) fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(|queue| queue.count)
    }

    pub(super) fn watched(&self) -> usize {
        self.watched.len()
    }

    /// Whether reads must be at least as recent as a `WATCH` (docs/internals/consistency.md: floors, R3).
    pub(super) fn is_watching(&self) -> bool {
        !self.watched.is_empty() || self.watch_failed
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Its memory usage with one more request or watched key of this length.
    const fn bytes_with(&self, length: usize) -> usize {
        self.bytes + length + ITEM_BYTES
    }

    /// Whether a queued request changes data.
    pub fn writes(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.writes)
    }

    /// Whether the shard has watched keys to check or commands to execute.
    pub fn concerns_shard(&self) -> bool {
        let queued = self.queue.as_ref().is_some_and(|queue| !queue.requests.is_empty());
        queued || !self.watched.is_empty()
    }

    /// Whether the shard will publish messages for it.
    pub fn logs_messages(&self) -> bool {
        self.queue.as_ref().is_some_and(|queue| queue.logs_messages)
    }

    /// Whether it can be an item of a batch: it only uses keys that it names, and later requests need not wait for it.
    pub(crate) fn can_be_batched(&self) -> bool {
        let is_special =
            self.is_watching() || self.is_about_all || self.may_reach_others || self.scripts.changes_registry;
        !is_special && self.plan().is_some_and(ReplyPlan::can_be_deferred)
    }

    fn refusal(&self) -> Option<&'static str> {
        if self.queue.as_ref().is_none_or(|queue| queue.broken) {
            return Some(errors::EXEC_ABORT);
        }
        if self.queue.as_ref().is_some_and(|queue| queue.is_once && !queue.plan.is_shards_alone()) {
            return Some(errors::ONCE_WITH_LOCAL);
        }
        self.watch_failed.then_some(errors::EXEC_UNGUARDED)
    }

    /// Makes `EXEC` abort, and drops the queued requests immediately.
    pub(crate) fn make_broken(&mut self) {
        if let Some(queue) = &mut self.queue {
            let count = queue.count;
            *queue = Queue { broken: true, count, ..Queue::default() };
            (self.is_about_all, self.may_reach_others) = (false, false);
            self.bytes = self.watched.keys().map(|(_, key)| key.len() + ITEM_BYTES).sum();
        }
    }

    /// Records the versions of keys. Keys that are already watched keep their earlier version.
    fn watch<'a>(&mut self, database: Database, versions: impl Iterator<Item = (&'a [u8], u64)>) {
        for (key, version) in versions {
            if let Entry::Vacant(location) = self.watched.entry((database, key.into())) {
                location.insert(version);
                self.bytes = self.bytes_with(key.len());
                self.note_slot(database.slot(key));
            }
        }
    }

    /// Handles the shard's answer to a `WATCH` of these keys, and appends the reply for the client.
    pub fn watched_at(&mut self, database: Database, keys: &[Box<[u8]>], answer: &[u8], out: &mut Vec<u8>) {
        let mut spans = Vec::new();
        let counted = array_elements(answer, &mut spans).ok().flatten();
        let versions = spans.iter().map_while(|s| integer(&answer[s.start as usize..s.end as usize]));
        let versions: Vec<u64> = versions.map(|version| version as u64).collect();
        let mut reply = ReplyWriter::new(out, false);
        if counted == Some(keys.len()) && versions.len() == keys.len() {
            self.watch(database, keys.iter().map(|key| &**key).zip(versions));
            return reply.ok();
        }
        self.watch_failed();
        if is_error(answer) { reply.raw(answer) } else { reply.error(errors::UNEXPECTED_REPLY) }
    }

    /// Records that a `WATCH` failed, which leaves its keys unguarded.
    pub const fn watch_failed(&mut self) {
        self.watch_failed = true;
    }

    /// Records that it is no longer possible to tell whether a watched key has changed.
    pub const fn watch_moved(&mut self) {
        self.watch_moved = true;
    }

    pub fn watches(&self) -> bool {
        !self.watched.is_empty()
    }

    pub(super) fn watches_in(&self, databases: DatabaseSet) -> bool {
        self.watched.keys().any(|(database, _)| databases.contains(*database))
    }

    /// The single shard that owns `slots` and the transaction's first slot, or `None` if there are no slots. Only `EXEC` checks all of its
    /// slots: doing so for each queued request would take quadratic time.
    ///
    /// # Errors
    /// The slots span several shards, or a slot's owner is unknown.
    pub fn shard_with<S: Copy + PartialEq>(
        &self,
        slots: impl Iterator<Item = Slot>,
        owner: impl Fn(Slot) -> Option<S>,
    ) -> Result<Option<S>, Misplaced> {
        let mut shard = None;
        for slot in slots.chain(self.first_slot()) {
            let owner = owner(slot).ok_or(Misplaced::NoOwner)?;
            if *shard.get_or_insert(owner) != owner {
                return Err(Misplaced::SeveralShards);
            }
        }
        Ok(shard)
    }

    pub fn plan(&self) -> Option<&ReplyPlan> {
        self.queue.as_ref().map(|queue| &queue.plan)
    }

    /// The database selection for the next queued request. `None` means the connection's selection.
    pub fn selection(&self) -> Option<Selection> {
        self.queue.as_ref()?.selection
    }

    /// The database selection with which the shard starts the transaction.
    pub fn first_selection(&self) -> Selection {
        self.queue.as_ref().and_then(|queue| queue.sent_with).map_or(Selection::DEFAULT, |(first, _)| first)
    }

    /// The slot of the first key that the shard sees. It represents the transaction, and holds the record of its outcome.
    pub fn first_slot(&self) -> Option<Slot> {
        let of_key = self.watched.keys().next().map(|(database, key)| database.slot(key)).or(self.first_queued);
        of_key.or_else(|| Slot::all().next().filter(|_| self.is_about_all))
    }

    /// All slots that it involves, in order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        let all = Slot::all().take_while(|_| self.is_about_all);
        self.slots.iter().copied().filter(|_| !self.is_about_all).chain(all)
    }

    /// Queues a request. A broken transaction only counts it. `selection` applies to this request and the following ones.
    pub fn queue(&mut self, spec: &CommandSpec, args: Args<'_>, selection: Selection) {
        let bytes = self.bytes_with(args.bytes().len());
        let Some(queue) = &mut self.queue else { return };
        queue.count += 1;
        queue.selection = Some(selection);
        if queue.broken {
            return;
        }
        queue.is_once |= spec.id == CommandId::Once;
        queue.writes |= spec.is_write() || spec.publishes() || is_call(args.bytes());
        self.is_about_all |= spec.is_about_all_slots(selection.database);
        self.may_reach_others |= spec.route == Route::Cursor && !selection.database.is_whole()
            || spec.reads_other_slots(args, selection.database);
        let concerns_shard = !queue.requests.is_empty() || !self.watched.is_empty();
        if self.may_log_messages && concerns_shard && queue.can_log(spec, args) {
            queue.plan.add_shards();
            queue.log_message(spec, args);
            self.bytes = bytes;
            return;
        }
        if spec.route == Route::Connection {
            queue.has_subscribed |= spec.name.ends_with("subscribe");
            queue.plan.add_here(queue.count - 1, args.bytes());
        } else {
            if self.may_log_messages && !concerns_shard {
                queue.log_earlier_messages();
            }
            queue.plan.add_shards();
            let (_, last) = queue.sent_with.get_or_insert((selection, selection));
            if std::mem::replace(last, selection) != selection {
                put_select(&mut queue.requests, selection.database);
            }
            queue.requests.extend_from_slice(args.bytes());
        }
        self.bytes = bytes;
        spec.slots(args, selection).for_each(|slot| {
            self.first_queued.get_or_insert(slot);
            self.note_slot(slot);
        });
    }

    /// Queues a precomputed reply in place of a request. It must not be an array of bulk strings, which would be parsed as a request.
    pub(crate) fn queue_reply(&mut self, reply: &[u8]) {
        let bytes = self.bytes_with(reply.len());
        let Some(queue) = &mut self.queue else { return };
        queue.count += 1;
        if !queue.broken {
            queue.plan.add_here(queue.count - 1, reply);
            self.bytes = bytes;
        }
    }

    fn note_slot(&mut self, slot: Slot) {
        if let Err(at) = self.slots.binary_search(&slot) {
            self.slots.insert(at, slot);
        }
    }

    /// Appends the encoded transaction for the shard, and returns the reply plan.
    pub fn send(self, out: &mut Vec<u8>) -> ReplyPlan {
        let queue = self.queue.unwrap_or_default();
        put(out, self.watched.iter().map(|((database, key), version)| (*database, &**key, *version)), &queue.requests);
        ReplyPlan { changes_registry: self.scripts.changes_registry, omitted: self.scripts.omitted, ..queue.plan }
    }
}

/// Resolves a queued request that the frontend executes itself. Pontoon's own row of a command precedes the one for Redis servers.
pub fn resolve_queued(args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
    resolve(args).or_else(|_| resolve_with_foreign(args))
}

impl ReplyPlan {
    fn add_here(&mut self, requests_before: usize, request: &[u8]) {
        self.locations.resize(requests_before, None);
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(request);
        self.locations.push(Some(start..self.bytes.len() as u32));
    }

    fn add_shards(&mut self) {
        if !self.locations.is_empty() {
            self.locations.push(None);
        }
    }

    /// Whether the shard answers every request, so that its reply is complete.
    pub const fn is_shards_alone(&self) -> bool {
        self.locations.is_empty()
    }

    /// Whether `is_it` is true for any request that the caller executes itself.
    pub fn any_local(&self, is_it: impl Fn(&CommandSpec, Args<'_>) -> bool) -> bool {
        self.filter_map_local(|spec, args| is_it(spec, args).then_some(())).next().is_some()
    }

    /// What `find` returns for those requests, in their order.
    pub fn filter_map_local<T>(&self, find: impl Fn(&CommandSpec, Args<'_>) -> Option<T>) -> impl Iterator<Item = T> {
        let mut spans = Vec::new();
        self.here().filter_map(move |request| {
            parse_array(request, &mut spans).ok()?;
            let args = Args::new(request, &spans);
            find(resolve_queued(args).ok()?, args)
        })
    }

    fn here(&self) -> impl Iterator<Item = &[u8]> {
        self.locations.iter().flatten().map(|location| &self.bytes[location.start as usize..location.end as usize])
    }

    /// Appends the complete `EXEC` reply. `answer` is the shard's reply. `execute` executes each of the other requests at its position,
    /// and is called only if the shard executed its part. As in Redis, whatever comes while `is_muted` is left out.
    pub fn merge(
        &self,
        answer: &[u8],
        is_muted: &Cell<bool>,
        execute: impl FnMut(&[u8], &mut Vec<u8>),
        out: &mut Vec<u8>,
    ) {
        if self.is_shards_alone() || is_error(answer) || is_null(answer) {
            return out.extend_from_slice(answer);
        }
        let mut elements = Vec::new();
        let counted = array_elements(answer, &mut elements).ok().flatten();
        if counted != Some(self.locations.iter().filter(|location| location.is_none()).count()) {
            return ReplyWriter::new(out, false).error(errors::UNEXPECTED_REPLY);
        }
        self.interleave(elements.iter().map(|s| &answer[s.start as usize..s.end as usize]), is_muted, execute, out);
    }

    fn interleave<'a>(
        &self,
        mut replies: impl Iterator<Item = &'a [u8]>,
        is_muted: &Cell<bool>,
        mut execute: impl FnMut(&[u8], &mut Vec<u8>),
        out: &mut Vec<u8>,
    ) {
        if !is_muted.get() {
            ReplyWriter::new(out, false).array(self.locations.len());
        }
        for location in &self.locations {
            match location {
                Some(location) => execute(&self.bytes[location.start as usize..location.end as usize], out),
                None if is_muted.get() => _ = replies.next(),
                None => out.extend_from_slice(replies.next().unwrap_or_default()),
            }
        }
    }
}

/// A transaction's script-related state.
#[derive(Debug, Default)]
pub struct QueuedScripts {
    /// The long sources that it uses. Each is either in the first call that needs it, or in `omitted`.
    pub(crate) sources: std::collections::BTreeSet<Sha>,
    pub omitted: Vec<Arc<Callee>>,
    pub(crate) omitted_bytes: usize,
    pub(crate) changes_functions: bool,
    /// Whether it changes libraries or flushes scripts.
    pub changes_registry: bool,
    pub may_publish: bool,
    /// Whether one of its scripts may access undeclared keys.
    pub may_stray: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Moment;
    use crate::protocol::internal::frame::ReadLevel;
    use crate::protocol::internal::transaction::split;
    use crate::protocol::resp::request::{Span, write_array};

    fn session() -> Session {
        Session::new(1, ReadLevel::Any, Moment::default())
    }

    fn parsed(line: &str) -> (Vec<u8>, Vec<Span>) {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        write_array(&mut bytes, words.into_iter());
        parse_array(&bytes, &mut spans).unwrap();
        (bytes, spans)
    }

    fn step(session: &mut Session, line: &str) -> TransactionStep {
        let (bytes, spans) = parsed(line);
        let args = Args::new(&bytes, &spans);
        let spec = resolve(args).unwrap();
        let step = next_step(spec, session);
        if step == TransactionStep::Queue {
            session.transaction_mut().queue(spec, args, Selection::DEFAULT);
        }
        step
    }

    fn complaint(session: &mut Session, line: &str) -> String {
        let (bytes, spans) = parsed(line);
        let args = Args::new(&bytes, &spans);
        let mut out = Vec::new();
        complain(resolve(args).unwrap_err(), args, session, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn what_redis_answers_inside_and_outside_of_multi() {
        let mut s = session();
        assert_eq!(step(&mut s, "EXEC"), TransactionStep::Error(errors::EXEC_WITHOUT_MULTI));
        assert_eq!(step(&mut s, "DISCARD"), TransactionStep::Error(errors::DISCARD_WITHOUT_MULTI));
        assert_eq!((step(&mut s, "UNWATCH"), step(&mut s, "GET k")), (TransactionStep::Ok, TransactionStep::Ordinary));
        assert_eq!(step(&mut s, "MULTI"), TransactionStep::Ok);
        assert_eq!(step(&mut s, "MULTI"), TransactionStep::Error(errors::NESTED_MULTI));
        assert_eq!(step(&mut s, "WATCH k"), TransactionStep::Error(errors::WATCH_IN_MULTI));
        assert_eq!((step(&mut s, "UNWATCH"), step(&mut s, "PING")), (TransactionStep::Queue, TransactionStep::Queue));
        assert_eq!(step(&mut s, "EXEC"), TransactionStep::Exec, "neither error breaks it");
        assert_eq!(
            (step(&mut s, "RESET"), step(&mut s, "QUIT")),
            (TransactionStep::Ordinary, TransactionStep::Ordinary)
        );
        assert_eq!((step(&mut s, "DISCARD"), s.in_multi()), (TransactionStep::Ok, false));
    }

    #[test]
    fn a_request_that_cannot_be_queued_breaks_the_transaction() {
        let abort = TransactionStep::Error(errors::EXEC_ABORT);
        for line in ["NOSUCH", "GET", "MULTI x", "WATCH", "CONFIG NOSUCH"] {
            let mut s = session();
            step(&mut s, "MULTI");
            step(&mut s, "SET k v");
            assert!(complaint(&mut s, line).starts_with("-ERR "));
            assert_eq!(step(&mut s, "SET k v"), TransactionStep::Queue);
            assert_eq!(s.transaction().unwrap().bytes(), 0, "it holds nothing any more");
            assert_eq!((step(&mut s, "EXEC"), s.in_multi()), (abort, false), "{line}");
        }
        let mut s = session();
        for line in ["SAVE", "SHUTDOWN NOW", "DEBUG SLEEP 0"] {
            step(&mut s, "MULTI");
            assert!(matches!(step(&mut s, line), TransactionStep::Error(_)), "{line}");
            assert_eq!(step(&mut s, "EXEC"), abort);
        }
        step(&mut s, "MULTI");
        let text = "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command\r\n";
        assert_eq!((complaint(&mut s, "EXEC x").as_str(), s.in_multi()), (text, false));
        assert_eq!(complaint(&mut s, "EXEC x"), text);
        complaint(&mut s, "GET");
        assert!(s.transaction().is_none(), "outside of MULTI there is nothing to break");
    }

    #[test]
    fn what_is_watched_first_counts_and_is_forgotten_with_the_transaction() {
        let mut s = session();
        assert_eq!((step(&mut s, "WATCH a b"), s.reads_now()), (TransactionStep::Watch, ReadLevel::Any));
        let keys = [&b"a"[..], b"b"].map(Box::from);
        let mut out = Vec::new();
        s.transaction_mut().watched_at(Database::FIRST, &keys, b"*2\r\n:1\r\n:2\r\n", &mut out);
        s.transaction_mut().watched_at(Database::FIRST, &keys[..1], b"*1\r\n:9\r\n", &mut out);
        assert_eq!(out, b"+OK\r\n+OK\r\n");
        assert_eq!((s.reads_now(), s.reads()), (ReadLevel::Session, ReadLevel::Any));
        step(&mut s, "MULTI");
        assert_eq!(step(&mut s, "EXEC"), TransactionStep::Exec);
        let mut sent = Vec::new();
        s.take_transaction().send(&mut sent);
        let mut spans = Vec::new();
        let watched: Vec<_> = split(&sent, &mut spans).unwrap().watched().collect();
        assert_eq!(watched, [(Database::FIRST, &b"a"[..], 1), (Database::FIRST, b"b", 2)]);
        assert_eq!(s.reads_now(), ReadLevel::Any);
        for end in ["UNWATCH", "DISCARD"] {
            s.transaction_mut().watch_failed();
            if end == "DISCARD" {
                step(&mut s, "MULTI");
            }
            assert_eq!((step(&mut s, end), s.transaction().is_none()), (TransactionStep::Ok, true));
        }
        for (answer, reply) in [
            (&b"-TIMEOUT x\r\n"[..], "-TIMEOUT x\r\n"),
            (b"*1\r\n:1\r\n", "-ERR unexpected reply\r\n"),
            (b"*2\r\n:1\r\n+1\r\n", "-ERR unexpected reply\r\n"),
        ] {
            out.clear();
            s.transaction_mut().watched_at(Database::FIRST, &keys, answer, &mut out);
            assert_eq!(String::from_utf8_lossy(&out), reply);
            step(&mut s, "MULTI");
            assert_eq!(step(&mut s, "EXEC"), TransactionStep::Error(errors::EXEC_UNGUARDED));
        }
    }

    #[test]
    fn replies_of_both_kinds_come_in_the_order_of_the_requests() {
        let mut s = session();
        step(&mut s, "MULTI");
        ["GET a", "PING", "GET b", "ECHO x", "GET a"]
            .iter()
            .for_each(|line| assert_eq!(step(&mut s, line), TransactionStep::Queue));
        let mut sent = Vec::new();
        let plan = s.take_transaction().send(&mut sent);
        assert_eq!(split(&sent, &mut Vec::new()).unwrap().count(), 3);
        assert_eq!(plan.here().count(), 2);
        let execute = |request: &[u8], out: &mut Vec<u8>| out.push(request[8]);
        let mut out = Vec::new();
        plan.merge(b"*3\r\n:1\r\n:2\r\n:3\r\n", &Cell::new(false), execute, &mut out);
        assert_eq!(String::from_utf8_lossy(&out), "*5\r\n:1\r\nP:2\r\nE:3\r\n");
        for (answer, reply) in [
            (&b"*-1\r\n"[..], "*-1\r\n"),
            (b"-TIMEOUT x\r\n", "-TIMEOUT x\r\n"),
            (b"*2\r\n:1\r\n:2\r\n", "-ERR unexpected reply\r\n"),
        ] {
            out.clear();
            plan.merge(answer, &Cell::new(false), |_, _| panic!("the shard did not do its part"), &mut out);
            assert_eq!(String::from_utf8_lossy(&out), reply);
        }
    }

    #[test]
    fn slots_of_several_shards_are_found() {
        let mut s = session();
        s.transaction_mut().watch(Database::FIRST, [(&b"a"[..], 1)].into_iter());
        let transaction = s.transaction().unwrap();
        let (a, b) = (Slot::of_key(b"a"), Slot::of_key(b"b"));
        let owner = |slot| if slot == a { Some(1) } else { Some(2) };
        assert_eq!(transaction.shard_with([a].into_iter(), owner), Ok(Some(1)));
        assert_eq!(transaction.shard_with([b].into_iter(), owner), Err(Misplaced::SeveralShards));
        assert_eq!(transaction.shard_with([].into_iter(), |_| None::<u8>), Err(Misplaced::NoOwner));
        assert_eq!(Transaction::default().shard_with([].into_iter(), owner), Ok(None));
    }
}
