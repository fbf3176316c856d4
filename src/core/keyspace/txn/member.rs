//! One client's request within an [execution](super::execution): a command or a transaction.
//!
//! Commands that do not depend on each other's replies are issued together. A script cannot be suspended, so it restarts in every run with
//! the same seed and time. Its settled calls are then answered from the recorded replies.

use std::cell::Cell;
use std::sync::Arc;

use super::super::scripts::{RemoteRun, ScriptCounts, ScriptStop};
use super::commands::{PendingReply, TxnCall};
use super::execution::{ExecutionStart, Subscribers};
use super::part::Growth;
use super::parts::{Asked, Halt, OPERATIONS_MAX, Parts, Purpose};
use crate::keyspace::Keyspace;
use crate::keyspace::apply::watch::is_unchanged;
use crate::keyspace::context::ReadAt;
use crate::keyspace::poison::failpoint::{self, Site};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Flag, Route, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::transaction::{self, next_request, selected};
use crate::protocol::internal::txn::{Operation, OperationAnswer, TRAVEL_BYTES_MAX};
use crate::protocol::once::{Once, write_repeat};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{bulk, is_null};
use crate::protocol::resp::request::{Args, Span, parse_array, request_of, write_array};
use crate::protocol::script::{CallHead, KeysRead, NO_SCRIPT, ScriptFlags, Sha, Shortage};
use crate::random::Random;
use crate::topology::{LogTime, Selection, ShardId, Slot};

/// The step budget of all scripts of a request: one or two seconds. Without prediction, their restarts count too.
const STEPS_MAX: u64 = 120_000_000;
/// A run starts no further script after this many steps, so that the node can send heartbeats.
const RUN_STEPS_MAX: u64 = 4_000_000;

/// What the members of a group share during one run.
pub(super) struct Run<'a> {
    pub parts: &'a mut Parts,
    /// The coordinator's keyspace, used for its interpreter.
    pub keyspace: &'a Keyspace,
    pub owner: &'a dyn Fn(Slot) -> ShardId,
    pub subscribers: Subscribers<'a>,
    /// The steps of its scripts so far, including those of loading code that was not cached.
    pub steps: u64,
}

/// Why a request has no regular reply.
#[derive(Clone, Debug)]
pub(super) enum Interruption {
    Halt(Halt),
    /// The request fails with this error and has no effect.
    Error(String),
    /// A watched key has changed.
    Changed,
    /// The key of its [`Once`] exists, so it gets this reply.
    Repeated(Vec<u8>),
}

impl From<Halt> for Interruption {
    fn from(halt: Halt) -> Self {
        Self::Halt(halt)
    }
}

/// The state between two commands of a request.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The offset of the next command in the body, and that command's database.
    next: usize,
    selection: Selection,
    replies: usize,
    /// The total size of the replies that are stored here rather than in the answers of parts.
    ready_bytes: usize,
    scripts: u64,
    steps_left: u64,
}

/// The settled calls of the script that follows the settled commands.
#[derive(Debug, Default)]
struct SettledCalls {
    replies: Vec<u8>,
    /// Where each reply ends, and what the call costs.
    ends: Vec<(usize, u64)>,
    /// Whether the script has run up to its first call with certainty.
    has_begun: bool,
    has_written: bool,
}

#[derive(Debug)]
pub(super) struct Member {
    start: ExecutionStart,
    pub is_batched: bool,
    /// Whether its first command is a valid `ONCE`.
    is_once: bool,
    /// For each watched key, the version queries and the expected version.
    watched: Vec<(Asked, u64)>,
    settled_watches: usize,
    /// The position of the first operation of its commands, once that is settled.
    begin: Option<usize>,
    settled: Progress,
    calls: SettledCalls,
    replies: Vec<PendingReply>,
    /// The long script sources seen so far in the transaction.
    sources: Vec<(Sha, Arc<[u8]>)>,
    keys_read: KeysRead,
}

/// The reply must fit in one log entry.
const fn within_limit(bytes: usize) -> Result<(), Halt> {
    if bytes > TRAVEL_BYTES_MAX { Err(Halt::TooLong(bytes as u64)) } else { Ok(()) }
}

impl ExecutionStart {
    pub(super) fn transaction(&self) -> Option<transaction::EncodedTransaction<'_>> {
        self.is_transaction.then(|| transaction::split(&self.body, &mut Vec::new()).ok()).flatten()
    }

    fn once<'a>(&'a self, spans: &'a mut Vec<Span>) -> Option<Once<'a>> {
        let first = next_request(&mut self.transaction()?.requests(), spans)?;
        Once::of(Args::new(first, spans))
    }
}

impl Member {
    /// Asks for the versions that the watched keys have before the group. The slots of those keys must be covered.
    pub fn new(start: ExecutionStart, parts: &mut Parts) -> Self {
        let next = start.transaction().map_or(0, |sent| start.body.len() - sent.requests().len());
        let selection = start.selection;
        let is_once = start.once(&mut Vec::new()).is_some();
        let mut member = Self {
            start,
            is_once,
            is_batched: false,
            watched: Vec::new(),
            settled_watches: 0,
            begin: None,
            settled: Progress { next, selection, replies: 0, ready_bytes: 0, scripts: 0, steps_left: STEPS_MAX },
            calls: SettledCalls::default(),
            replies: Vec::new(),
            sources: Vec::new(),
            keys_read: KeysRead::default(),
        };
        if member.ask_versions(parts).is_err() {
            // A position past the end of the body signals that too many keys are watched.
            member.settled.next = usize::MAX;
        }
        member.settled_watches = member.watched.len();
        member
    }

    pub fn request_bytes(&self) -> usize {
        self.start.body.len()
    }

    pub fn body(&self) -> RequestBody<'_> {
        let body = &self.start.body;
        if self.start.is_transaction { RequestBody::Transaction(body) } else { RequestBody::Command(body) }
    }

    /// The steps of its settled scripts.
    pub const fn steps(&self) -> u64 {
        STEPS_MAX - self.settled.steps_left
    }

    /// Takes back the operations of its commands, if they began with certainty.
    pub fn roll_back(&self, parts: &mut Parts) {
        self.begin.into_iter().for_each(|position| parts.back_to(position));
    }

    /// Runs the request as far as answers and guesses allow. The result is final only if the run is still certain afterward.
    pub fn run(&mut self, run: &mut Run<'_>, is_first: bool) -> Result<Vec<u8>, Interruption> {
        if self.begin.is_none() {
            self.watched.truncate(self.settled_watches);
            // An earlier member may change a watched key.
            run.parts.guesses = true;
            let asked = if is_first || self.settled_watches == 0 { Ok(()) } else { self.ask_versions(run.parts) };
            if run.parts.settle() {
                self.begin = Some(run.parts.position());
            }
            asked?;
        }
        if self.is_once && self.settled.replies == 0 && !planted::is(Bug::OnceRecordUnread) {
            self.check_record(run.parts)?;
        }
        let watches = self.check_watched(run.parts);
        if !matches!(watches, Ok(()) | Err(Interruption::Halt(Halt::Waits))) {
            watches.clone()?;
        }
        let carried_out = self.carry_out(run);
        watches.and(carried_out)?;
        if self.is_once {
            self.store_record(run.parts)?;
        }
        if !run.parts.is_certain() || !run.parts.are_locked() {
            return Err(Halt::Waits.into());
        }
        let mut reply = self.write_replies(run.parts)?;
        self.keys_read.put_before(0, &mut reply);
        let shortage = self.begin.and_then(|position| run.parts.shortage_since(position));
        shortage.map_or(Ok(reply), |shortage| Err(Interruption::Error(shortage.error().to_owned())))
    }

    /// The reply of a request that has no effect.
    pub fn failure(&self, cause: &Interruption) -> Vec<u8> {
        let mut reply = Vec::new();
        let text = match cause {
            Interruption::Changed => {
                ReplyWriter::new(&mut reply, self.start.resp3).null_array();
                return reply;
            }
            Interruption::Repeated(reply) => return reply.clone(),
            Interruption::Error(text) => text,
            Interruption::Halt(Halt::TooLong(bytes)) => &errors::too_long_to_travel(*bytes),
            Interruption::Halt(Halt::TooMany) => &errors::too_many_operations(OPERATIONS_MAX),
            Interruption::Halt(Halt::Exceeds(excess)) => excess.error(),
            Interruption::Halt(Halt::Failed) => errors::INTERNAL,
            Interruption::Halt(_) => Shortage::Memory.error(),
        };
        let text = if self.start.is_transaction { &errors::exec_abort(text) } else { text };
        ReplyWriter::new(&mut reply, false).error(text);
        reply
    }

    /// Asks for the record of its `ONCE`. Until the answer arrives, the run speculates that there is none.
    fn check_record(&self, parts: &mut Parts) -> Result<(), Interruption> {
        let mut spans = Vec::new();
        let once = self.start.once(&mut spans).expect("it has been checked");
        if once.key.len() > parts.key_bytes_max {
            return Err(Interruption::Error(errors::too_large("the key", parts.key_bytes_max)));
        }
        parts.growth = Growth::None;
        parts.guesses = false;
        let asked = self.ask_about_record(once, Purpose::Answer, &request_of(&[b"GET", once.key]), parts)?;
        match parts.reply(asked) {
            Err(Halt::Waits) => parts.speculate(),
            Err(halt) => return Err(halt.into()),
            Ok(found) if is_null(found) => {}
            Ok(found) => {
                let mut reply = Vec::new();
                write_repeat(bulk(found), self.start.resp3, &mut reply);
                return Err(Interruption::Repeated(reply));
            }
        }
        Ok(())
    }

    /// Adds the record to the write set. A speculative run does so with guessed replies, or each member of a group would cost a round:
    /// the operations of later members follow this one, and see the record.
    fn store_record(&self, parts: &mut Parts) -> Result<(), Halt> {
        let mut spans = Vec::new();
        let once = self.start.once(&mut spans).expect("it has been checked");
        let request = once.store(&self.write_replies(parts)?, self.start.resp3);
        parts.growth = Growth::Certain(self.start.selection.database);
        self.ask_about_record(once, Purpose::Work, &request, parts).map(drop)
    }

    fn ask_about_record(
        &self,
        once: Once<'_>,
        purpose: Purpose,
        request: &[u8],
        parts: &mut Parts,
    ) -> Result<Asked, Halt> {
        let selection = self.start.selection;
        let operation = Operation::Command { selection, resp3: false, seed: 0, request };
        parts.ask(parts.of(selection.database.slot(once.key)), purpose, operation)
    }

    fn ask_versions(&mut self, parts: &mut Parts) -> Result<(), Halt> {
        for (database, key, version) in self.start.transaction().iter().flat_map(|sent| sent.watched()) {
            let asked = parts.ask(parts.of(database.slot(key)), Purpose::Answer, Operation::Version { database, key });
            self.watched.push((asked?, version));
        }
        Ok(())
    }

    /// One changed key decides, even if the versions of others are missing.
    fn check_watched(&self, parts: &Parts) -> Result<(), Interruption> {
        let mut checked = Ok(());
        for (asked, watched) in &self.watched {
            match parts.answer(*asked) {
                Err(halt) => checked = checked.and_then(|()| Err(halt.into())),
                Ok(_) if planted::is(Bug::WatchedElsewhereIgnored) => {}
                Ok(OperationAnswer::Version { version }) if is_unchanged(*watched, version) => {}
                Ok(_) => return Err(Interruption::Changed),
            }
        }
        checked
    }

    fn write_replies(&self, parts: &Parts) -> Result<Vec<u8>, Halt> {
        let mut out = Vec::new();
        if self.start.is_transaction {
            ReplyWriter::new(&mut out, false).array(self.replies.len());
        }
        for reply in &self.replies {
            reply.write(parts, &mut out)?;
            within_limit(out.len())?;
        }
        Ok(out)
    }

    fn carry_out(&mut self, run: &mut Run<'_>) -> Result<(), Interruption> {
        let (body, mut spans, mut at) = (Arc::clone(&self.start.body), Vec::<Span>::new(), self.settled);
        let mut rest = body.get(at.next..).ok_or(Halt::TooLong(body.len() as u64))?;
        self.replies.truncate(at.replies);
        while let Some(request) = next_request(&mut rest, &mut spans) {
            let args = Args::new(request, &spans);
            if let Some(selection) = selected(args, at.selection) {
                at.selection = selection;
            } else {
                let reply = self.carry_out_one(args, &mut at, run)?;
                at.ready_bytes += if let PendingReply::Ready(reply) = &reply { reply.len() } else { 0 };
                within_limit(at.ready_bytes)?;
                self.replies.push(reply);
            }
            (at.next, at.replies) = (body.len() - rest.len(), self.replies.len());
            if run.parts.settle() {
                (self.settled, self.calls) = (at, SettledCalls::default());
            }
        }
        Ok(())
    }

    fn carry_out_one(
        &mut self,
        args: Args<'_>,
        at: &mut Progress,
        run: &mut Run<'_>,
    ) -> Result<PendingReply, Interruption> {
        failpoint::pass_command(Site::Run, args);
        let mut reply = Vec::new();
        // By the time its locks are applied, the shard has reached that feature level.
        match resolve_at(args, run.keyspace.level().served()) {
            Err(error) => error.write(args, &mut reply),
            Ok(spec) if spec.id == CommandId::Once => ReplyWriter::new(&mut reply, false).ok(),
            Ok(spec) if spec.route == Route::Script && !spec.keys.is_empty() => {
                self.run_script(args, at, run, &mut reply)?;
                at.scripts += 1;
            }
            Ok(spec) => return Ok(self.run_command(spec, args, at.selection, run)?),
        }
        Ok(PendingReply::Ready(reply))
    }

    /// Most commands need no answer before the end. The others get guesses, so that the commands after them join the batch.
    fn run_command(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        selection: Selection,
        run: &mut Run<'_>,
    ) -> Result<PendingReply, Halt> {
        let (position, resp3, owner) = (run.parts.position(), self.start.resp3, run.owner);
        let mut call = TxnCall { parts: &mut *run.parts, spec, args, selection, resp3, is_script: false };
        if !call.may_begin(owner) {
            return Err(Halt::Waits);
        }
        // The grant limits the other commands of a transaction.
        let is_unknown = spec.flags.has(Flag::Write) && !spec.frees && !self.start.is_transaction;
        let otherwise = if is_unknown { Growth::Possible } else { Growth::None };
        call.parts.growth = if spec.flags.has(Flag::DenyOom) { Growth::Certain(selection.database) } else { otherwise };
        call.parts.guesses = self.is_once;
        match call.carry_out(owner) {
            Err(Halt::Waits) if self.start.is_transaction || !call.parts.is_certain() => {
                call.parts.back_to(position);
                call.parts.guesses = true;
                call.carry_out(owner)
            }
            reply => reply,
        }
    }

    fn run_script(
        &mut self,
        args: Args<'_>,
        at: &mut Progress,
        run: &mut Run<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Interruption> {
        let found = CallHead::of(args).and_then(|head| Some((head, self.source_of(&head, run.keyspace)?)));
        let Some((head, source)) = found else {
            ReplyWriter::new(out, false).error(NO_SCRIPT);
            return Ok(());
        };
        if run.steps >= RUN_STEPS_MAX {
            return Err(Halt::Waits.into());
        }
        let (keyspace, counts) = (run.keyspace, run.keyspace.script_counts());
        run.parts.set_script(Some(head.steps_max()));
        let mut none = SettledCalls::default();
        let settled = if at.next == self.settled.next { &mut self.calls } else { &mut none };
        let is_muted = &Cell::new(!run.parts.is_certain() || std::mem::replace(&mut settled.has_begun, true));
        let mut calls = ScriptCalls {
            is_muted,
            has_written: settled.has_written,
            settled,
            made: 0,
            allows_oom: head.flags.has(ScriptFlags::ALLOW_OOM),
            halt: Halt::Waits,
            request: Vec::new(),
            spans: Vec::new(),
        };
        let mut shards = |spec: &'static CommandSpec, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>| {
            calls.call(spec, args, at, run, out).map_err(|halt| calls.halt = halt).ok()
        };
        let remote = RemoteRun {
            head,
            source: &source,
            at: ReadAt { clock: LogTime(0), resp3: self.start.resp3, selection: at.selection, is_weak: false },
            seed: Random::new(self.start.seed ^ at.scripts).next(),
            date_us: self.start.date_us + at.scripts,
            is_muted,
            steps_in_place: None,
        };
        let ran = keyspace.run_remotely(remote, args, &mut at.steps_left, &mut shards, out);
        run.parts.set_script(None);
        let (halt, keys_read) = (calls.halt, keyspace.scripts.take_keys_read());
        run.steps += keyspace.script_counts().steps - counts.steps;
        if run.parts.is_certain() {
            ran.iter().for_each(|()| self.keys_read.merge(&keys_read));
        } else {
            keyspace.scripts.count(|now| *now = ScriptCounts { steps: now.steps, ..counts });
        }
        ran.map_err(
            |stop| if stop == ScriptStop::Waits { halt.into() } else { Interruption::Error(stop.error().into()) },
        )
    }

    /// A transaction carries each long source only in its first call, so it is remembered for later calls. Other sources are pinned.
    fn source_of(&mut self, head: &CallHead<'_>, keyspace: &Keyspace) -> Option<Arc<[u8]>> {
        if !self.sources.iter().any(|(sha, _)| *sha == head.sha) {
            self.sources.push((head.sha, head.source.map(Arc::from).or_else(|| keyspace.source_for(head))?));
        }
        self.sources.iter().find(|(sha, _)| *sha == head.sha).map(|(_, source)| Arc::clone(source))
    }
}

impl TxnCall<'_> {
    /// Whether a speculative run may go on with this command.
    fn may_begin(&self, owner: &dyn Fn(Slot) -> ShardId) -> bool {
        if self.spec.is_beyond_locks(self.selection.database) {
            self.parts.may_use(Slot::all(), owner)
        } else {
            self.parts.may_use(self.spec.slots(self.args, self.selection), owner)
        }
    }
}

/// Answers the calls of one run of a script.
struct ScriptCalls<'a> {
    settled: &'a mut SettledCalls,
    made: usize,
    /// What follows a call is logged only by the run that settles the call.
    is_muted: &'a Cell<bool>,
    has_written: bool,
    allows_oom: bool,
    /// Why the last call had no reply.
    halt: Halt,
    /// Scratch space.
    request: Vec<u8>,
    spans: Vec<Span>,
}

impl ScriptCalls<'_> {
    /// Appends the reply to the next call, and returns its cost in steps.
    fn call(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        at: ReadAt,
        run: &mut Run<'_>,
        out: &mut Vec<u8>,
    ) -> Result<u64, Halt> {
        self.made += 1;
        self.is_muted.set(true);
        if let Some(&(end, steps)) = self.settled.ends.get(self.made - 1) {
            let start = self.made.checked_sub(2).map_or(0, |previous| self.settled.ends[previous].0);
            out.extend_from_slice(&self.settled.replies[start..end]);
            return Ok(steps);
        }
        // A script passes bare arguments, so encode them as a RESP request.
        self.request.clear();
        write_array(&mut self.request, args.from(0));
        parse_array(&self.request, &mut self.spans).map_err(|_| Halt::Waits)?;
        let (args, position, start) = (Args::new(&self.request, &self.spans), run.parts.position(), out.len());
        let mut call =
            TxnCall { parts: &mut *run.parts, spec, args, selection: at.selection, resp3: at.resp3, is_script: true };
        if !call.may_begin(run.owner) {
            return Err(Halt::Waits);
        }
        // A script that has already written is not stopped halfway by the memory limit.
        let adds = spec.flags.has(Flag::DenyOom) && !self.has_written && !self.allows_oom;
        call.parts.growth = if adds { Growth::Certain(at.selection.database) } else { Growth::None };
        call.parts.guesses = true;
        let replied = call.carry_out(run.owner).and_then(|reply| reply.write(run.parts, out));
        if spec.publishes() && out[start..].starts_with(b":") {
            // Once the call is settled, later runs repeat this count.
            out.truncate(start);
            ReplyWriter::new(out, false).integer((run.subscribers)(spec.id == CommandId::SPublish, args.get(1)).into());
        }
        let steps = run.parts.steps_since(position);
        if run.parts.steps_max.is_some_and(|most| steps > most.into()) && replied != Err(Halt::Waits) {
            // The command may have been cut short. Its cost stops the script.
            return Ok(steps);
        }
        replied?;
        self.has_written |= spec.is_write();
        if run.parts.settle() {
            self.settled.replies.extend_from_slice(&out[start..]);
            self.settled.ends.push((self.settled.replies.len(), steps));
            self.settled.has_written = self.has_written;
            self.is_muted.set(false);
        }
        Ok(steps)
    }
}
