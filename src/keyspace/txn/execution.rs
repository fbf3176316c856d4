//! The coordinator's execution of a cross-shard request. It decides which operations each participant prepares, collects the answers, and
//! produces the client's reply and a write set for each lock. It never accesses keys itself.
//!
//! Commands that do not depend on each other's replies are sent together. A script runs until it calls a command whose reply is not yet
//! known. When that reply arrives, the script restarts with the same seed and time, and its earlier calls are answered from the recorded
//! replies.

use std::sync::Arc;

use super::super::apply::ReadAt;
use super::super::scripts::{RemoteRun, ScriptStop};
use super::commands::{PendingReply, TxnCall};
use super::parts::{Asked, AttemptPart, Halt, Parts, Purpose};
use crate::keyspace::Keyspace;
use crate::keyspace::apply::watch::is_unchanged;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Flag, Route, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::transaction::{self, next_request, selected};
use crate::protocol::internal::txn::{ACROSS_FROM, ALL_KEYS_FROM, Operation, OperationAnswer, TRAVEL_BYTES_MAX};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array, write_array};
use crate::protocol::script::{CallHead, KeysRead, NO_SCRIPT, ScriptFlags, Sha, Shortage};
use crate::topology::{LogTime, Selection, ShardId, Slot};

/// The step budget for all runs of a request's scripts together: one or two seconds.
const STEPS_MAX: u64 = 120_000_000;

/// The inputs of an execution.
#[derive(Clone, Debug)]
pub struct ExecutionStart {
    /// One command, or a [transaction].
    pub body: Arc<[u8]>,
    pub is_transaction: bool,
    /// The client's database.
    pub selection: Selection,
    pub resp3: bool,
    /// The slots that are locked from the start. The reply is cached under the first one.
    pub slots: Vec<Slot>,
    pub seed: u64,
    /// The wall-clock time that the first script sees. Each later script sees one microsecond more.
    pub date_us: u64,
}

/// The coordinator's state while it executes one cross-shard request.
#[derive(Debug)]
pub struct Execution {
    start: ExecutionStart,
    parts: Parts,
    /// For each watched key, the version query and the expected version.
    watched: Vec<(Asked, u64)>,
    /// The offset of the next request in the body. `selection` is that request's database.
    next: usize,
    selection: Selection,
    replies: Vec<PendingReply>,
    /// The total size of the replies that are stored here rather than in the answers of parts.
    ready_bytes: usize,
    script: RunningScript,
    /// The long script sources seen so far in the transaction.
    sources: Vec<(Sha, Arc<[u8]>)>,
    steps_left: u64,
    keys_read: KeysRead,
    /// Whether all write sets are discarded, so that the request has no effect.
    is_void: bool,
}

/// The progress of the current request, if it is a script.
#[derive(Debug, Default)]
struct RunningScript {
    /// The replies to its calls so far, which are replayed on each restart.
    replies: Vec<Vec<u8>>,
    /// The reply that it waits for.
    awaited: Option<PendingReply>,
    has_written: bool,
}

impl RunningScript {
    /// Records the awaited reply, if any.
    fn take_awaited(&mut self, parts: &Parts) -> Result<(), Halt> {
        let Some(awaited) = &self.awaited else { return Ok(()) };
        let mut reply = Vec::new();
        awaited.write(parts, &mut reply)?;
        self.replies.push(reply);
        self.awaited = None;
        Ok(())
    }
}

/// Why execution did not produce the commands' replies.
enum Interruption {
    Waits,
    /// The request fails with this error and has no effect.
    Error(String),
    /// A watched key has changed.
    Changed,
}

impl From<Halt> for Interruption {
    fn from(halt: Halt) -> Self {
        match halt {
            Halt::Waits => Self::Waits,
            Halt::TooLong(bytes) => Self::Error(errors::too_long_to_travel(bytes)),
            Halt::NoRoom => Self::Error(Shortage::Memory.error().to_owned()),
        }
    }
}

/// The reply must fit in one log entry.
const fn within_limit(bytes: usize) -> Result<(), Halt> {
    if bytes > TRAVEL_BYTES_MAX { Err(Halt::TooLong(bytes as u64)) } else { Ok(()) }
}

impl Execution {
    /// Creates one part for each shard that owns any of the initial slots. `owner` maps a slot to its shard.
    pub fn new(start: ExecutionStart, owner: &dyn Fn(Slot) -> ShardId) -> Self {
        let (mut parts, mut watched, mut next) = (Parts::new(start.seed), Vec::new(), 0);
        parts.cover(start.slots.iter().copied(), owner);
        if let Some(sent) =
            start.is_transaction.then(|| transaction::split(&start.body, &mut Vec::new()).ok()).flatten()
        {
            next = start.body.len() - sent.requests().len();
            parts.cover(sent.watched().map(|(database, key, _)| database.slot(key)), owner);
            for (database, key, version) in sent.watched() {
                let asked =
                    parts.ask(parts.of(database.slot(key)), Purpose::Answer, Operation::Version { database, key });
                // A position past the end of the body signals that too many keys are watched.
                next = if asked.is_ok() { next } else { usize::MAX };
                watched.extend(asked.map(|asked| (asked, version)));
            }
            parts.advance();
        }
        let (selection, replies, script, sources) = (start.selection, Vec::new(), RunningScript::default(), Vec::new());
        Self {
            start,
            parts,
            watched,
            next,
            selection,
            replies,
            ready_bytes: 0,
            script,
            sources,
            steps_left: STEPS_MAX,
            keys_read: KeysRead::default(),
            is_void: false,
        }
    }

    /// The parts needed so far. Each [`run`](Self::run) may add more.
    pub fn parts(&self) -> &[AttemptPart] {
        &self.parts.all
    }

    /// Takes the answers to the next operations of a part.
    pub fn take_answers(&mut self, part: usize, answers: &[u8]) {
        self.parts.all[part].take_answers(answers);
    }

    /// The write set of a part. It is final once there is a reply.
    pub fn work(&self, part: usize) -> Vec<u8> {
        if self.is_void { Vec::new() } else { self.parts.all[part].work() }
    }

    /// Runs as far as the answers allow, and returns the client's reply when done. `keyspace` is the coordinator's, used for its
    /// interpreter.
    pub fn run(&mut self, keyspace: &Keyspace, owner: &dyn Fn(Slot) -> ShardId) -> Option<Vec<u8>> {
        self.parts.key_bytes_max = keyspace.limits().key_bytes_max as usize;
        self.parts.level = keyspace.level().max(ACROSS_FROM);
        let carried_out = self.carry_out(keyspace, owner);
        let mut reply = Vec::new();
        match self.check_watched().and(carried_out).and_then(|()| self.write_replies(&mut reply)) {
            Ok(()) => Some(reply),
            Err(Interruption::Waits) => None,
            Err(Interruption::Error(text)) => Some(self.fail(&text)),
            Err(Interruption::Changed) => {
                self.is_void = true;
                ReplyWriter::new(&mut reply, self.start.resp3).null_array();
                Some(reply)
            }
        }
    }

    /// Replaces the reply with an error, because a shard that the request would grow is out of space.
    pub fn refuse(&mut self, shortage: Shortage) -> Vec<u8> {
        self.fail(shortage.error())
    }

    fn fail(&mut self, text: &str) -> Vec<u8> {
        self.is_void = true;
        let mut reply = Vec::new();
        let text = if self.start.is_transaction { &errors::exec_abort(text) } else { text };
        ReplyWriter::new(&mut reply, false).error(text);
        reply
    }

    fn check_watched(&self) -> Result<(), Interruption> {
        for (asked, watched) in &self.watched {
            let answer = self.parts.answer(*asked)?;
            if planted::is(Bug::WatchedElsewhereIgnored) {
                continue;
            }
            if !matches!(answer, OperationAnswer::Version { version } if is_unchanged(*watched, version)) {
                return Err(Interruption::Changed);
            }
        }
        Ok(())
    }

    fn write_replies(&self, out: &mut Vec<u8>) -> Result<(), Interruption> {
        if self.start.is_transaction {
            ReplyWriter::new(out, false).array(self.replies.len());
        }
        for reply in &self.replies {
            reply.write(&self.parts, out)?;
            within_limit(out.len())?;
        }
        self.keys_read.put_before(0, out);
        Ok(())
    }

    fn carry_out(&mut self, keyspace: &Keyspace, owner: &dyn Fn(Slot) -> ShardId) -> Result<(), Interruption> {
        let (body, mut spans) = (Arc::clone(&self.start.body), Vec::<Span>::new());
        let mut rest = body.get(self.next..).ok_or(Halt::TooLong(body.len() as u64))?;
        while let Some(request) = next_request(&mut rest, &mut spans) {
            let args = Args::new(request, &spans);
            if let Some(selection) = selected(args, self.selection) {
                self.selection = selection;
            } else {
                let reply = self.carry_out_one(args, keyspace, owner)?;
                self.ready_bytes += if let PendingReply::Ready(reply) = &reply { reply.len() } else { 0 };
                within_limit(self.ready_bytes)?;
                self.replies.push(reply);
            }
            self.next = body.len() - rest.len();
        }
        Ok(())
    }

    fn carry_out_one(
        &mut self,
        args: Args<'_>,
        keyspace: &Keyspace,
        owner: &dyn Fn(Slot) -> ShardId,
    ) -> Result<PendingReply, Interruption> {
        let mut reply = Vec::new();
        // By the time its locks are applied, the shard has reached that feature level.
        match resolve_at(args, keyspace.level().max(ACROSS_FROM)) {
            Err(error) => error.write(args, &mut reply),
            Ok(spec) if spec.is_beyond_locks(self.selection.database) && self.parts.level < ALL_KEYS_FROM => {
                return Err(Interruption::Error(errors::every_shard_in_multi(spec.name)));
            }
            Ok(spec) if spec.route == Route::Script && !spec.keys.is_empty() => {
                self.run_script(args, keyspace, owner, &mut reply)?;
                self.script = RunningScript::default();
                (self.start.seed, self.start.date_us) = (self.parts.seed(), self.start.date_us + 1);
            }
            Ok(spec) => {
                self.parts.adds = spec.flags.has(Flag::DenyOom);
                let (selection, resp3) = (self.selection, self.start.resp3);
                return Ok(TxnCall { parts: &mut self.parts, spec, args, selection, resp3, is_script: false }
                    .carry_out(owner)?);
            }
        }
        Ok(PendingReply::Ready(reply))
    }

    fn run_script(
        &mut self,
        args: Args<'_>,
        keyspace: &Keyspace,
        owner: &dyn Fn(Slot) -> ShardId,
        out: &mut Vec<u8>,
    ) -> Result<(), Interruption> {
        let Some((head, source)) = CallHead::of(args).and_then(|head| Some((head, self.source_of(&head)?))) else {
            ReplyWriter::new(out, false).error(NO_SCRIPT);
            return Ok(());
        };
        let (parts, script) = (&mut self.parts, &mut self.script);
        script.take_awaited(parts)?;
        let (mut calls, mut halt) = (0, Halt::Waits);
        let mut shards = |spec: &'static CommandSpec, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>| {
            if calls == script.replies.len() {
                // A script passes bare arguments, so encode them as a RESP request.
                let (mut request, mut spans) = (Vec::new(), Vec::new());
                write_array(&mut request, args.from(0));
                let args =
                    if parse_array(&request, &mut spans).is_ok() { Args::new(&request, &spans) } else { return false };
                let mut call = TxnCall {
                    parts: &mut *parts,
                    spec,
                    args,
                    selection: at.selection,
                    resp3: at.resp3,
                    is_script: true,
                };
                // A script that has already written is not stopped halfway by the memory limit.
                let is_exempt = script.has_written || head.flags.has(ScriptFlags::ALLOW_OOM);
                call.parts.adds = spec.flags.has(Flag::DenyOom) && !is_exempt;
                let carried_out = call.carry_out(owner).map_err(|it| halt = it);
                script.has_written |= carried_out.is_ok() && spec.is_write();
                script.awaited = carried_out.ok();
                script.take_awaited(parts).unwrap_or_else(|it| halt = it);
            }
            calls += 1;
            script.replies.get(calls - 1).map(|reply| out.extend_from_slice(reply)).is_some()
        };
        let at = ReadAt { clock: LogTime(0), resp3: self.start.resp3, selection: self.selection };
        let run = RemoteRun { head, source: &source, at, seed: self.start.seed, date_us: self.start.date_us };
        let ran = keyspace.run_remotely(run, args, &mut self.steps_left, &mut shards, out);
        // A run that has to wait is repeated from the start.
        let keys_read = keyspace.scripts.take_keys_read();
        match ran {
            Ok(()) => {
                self.keys_read.merge(&keys_read);
                Ok(())
            }
            Err(ScriptStop::Waits) => Err(halt.into()),
            Err(stop) => Err(Interruption::Error(stop.error().to_owned())),
        }
    }

    /// A transaction carries each long source only in its first call, so it is remembered for later calls.
    fn source_of(&mut self, head: &CallHead<'_>) -> Option<Arc<[u8]>> {
        if !self.sources.iter().any(|(sha, _)| *sha == head.sha) {
            self.sources.push((head.sha, head.source?.into()));
        }
        self.sources.iter().find(|(sha, _)| *sha == head.sha).map(|(_, source)| Arc::clone(source))
    }
}
