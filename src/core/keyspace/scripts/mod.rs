//! Lua scripts and functions in a shard (docs/internals/scripts.md).
//!
//! A call that may write is logged, and runs on every replica at apply. It is deterministic: it sees only the entry and the state, and is
//! limited by a step budget, never by a clock (`budget`, `keyspace::cost`). A read-only call runs on one replica, like any read.
//!
//! As in Redis, a script that raises an error keeps its earlier writes. A script that is [stopped](ScriptStop) is rolled back, together
//! with the rest of its transaction (`call::undo`).
//!
//! `interpreter` runs one call. `api`, `host` and `library` implement the `redis` table, and `convert` translates between RESP and Lua.
//! `registry` stores loaded scripts and libraries, and `shared` those that proxies received by `EVAL`. `sources` and `state` are per shard.
//! `loaded` keeps the libraries whose bodies have run, and `pins` the sources of waiting calls.

mod api;
mod budget;
mod convert;
mod fault;
mod host;
mod interpreter;
mod library;
mod loaded;
mod pins;
mod portability;
mod registry;
mod shared;
mod sources;
mod state;
#[cfg(test)]
pub(super) mod tests;
#[cfg(test)]
mod work_tests;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use api::SCRIPT_LOG_TARGET;
pub use budget::Budget;
pub use fault::{is_panic_caught, uncaught};
pub use pins::SourcePin;
pub use portability::check_portable;
pub use registry::library_sources;
pub use sources::SourceKind;
pub use state::{ScriptItems, ScriptState, ScriptStateLoader};

use self::budget::StepLimit;
use self::host::{CallBuffers, RemoteCall, ScriptHost, StateAccess};
use self::pins::PinnedSources;
use self::sources::CompiledCache;
use super::cost::prices::{self, RUN_STEPS, STEPS_MAX};
use super::fork::TurnWork;
use crate::keyspace::call::undo::Outcome;
use crate::keyspace::context::{ReadAt, Undoable};
use crate::keyspace::outcome::{Applied, Read};
use crate::keyspace::{Apply, Keyspace};
use crate::lua::Bytecode;
use crate::planted::{self, Bug};
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::excess::Excess;
use crate::protocol::internal::txn::NEEDS_LOCKS;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::script::{CallHead, KeysRead, NO_SCRIPT, ScriptError, ScriptFlags, Sha, write_elsewhere};
use crate::reclaim::Reclaim;
use crate::topology::history::WORK_PRICED_FROM;
use crate::topology::{Database, Level, Slot};

/// Drops the interpreters of this thread, one of which a command's panic may have left in the middle of a run.
pub fn reset_interpreters() {
    interpreter::drop_interpreters();
    loaded::unload_all();
}

/// Why a script was aborted. `pcall` cannot catch this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptStop {
    Steps,
    Memory,
    /// It has exceeded the higher memory limit of scripts in one shard.
    MemoryOnFork,
    /// In a tiered shard, it used more values than may be in memory at once.
    WorkingSet,
    /// Its request has exceeded a limit that also holds without scripts.
    Exceeds(Excess),
    /// It has added more than its grant while memory is full.
    MemoryFull,
    /// It has added more than its grant, and will be retried. No client sees this.
    Paused,
    /// The interpreter panicked.
    Fault,
    /// It used a key that is not served here.
    ForeignKey,
    /// It used a key that is not served here, and must be rerouted to this slot.
    Elsewhere(Slot),
    /// It used a keyspace-wide command, but other shards hold some of the keys.
    AllKeys,
    /// As a read, it met a key that expires between log time and its clock.
    Unsettled,
    /// It used a key that is not served here, and must be rerun as a cross-shard transaction.
    NeedsLocks,
    /// In a cross-shard transaction, it called a command whose reply has not arrived.
    Waits,
    /// It used a key that is not in memory or turned out to be slow, and must be rerun on a fork. No client sees this.
    Missed,
}

impl ScriptStop {
    pub const fn error(self) -> &'static str {
        match self {
            Self::Steps => super::call::meter::CUT_SHORT,
            Self::Memory => "ERR Script used more than 64 MiB of memory and was stopped; it has changed nothing",
            Self::MemoryOnFork => "ERR Script used more than 256 MiB of memory and was stopped; it has changed nothing",
            Self::WorkingSet => {
                "OOM Script used values that exceed the working set limit and was stopped; it has changed nothing"
            }
            Self::MemoryFull | Self::Paused => errors::OUT_OF_MEMORY,
            Self::Exceeds(excess) => excess.error(),
            Self::Fault => "ERR Script met a fault of the interpreter and was stopped; it has changed nothing",
            Self::AllKeys => {
                "ERR Script used a command over all keys of a database that is spread over several shards; it has changed nothing"
            }
            Self::ForeignKey | Self::Elsewhere(_) | Self::Unsettled | Self::NeedsLocks | Self::Waits | Self::Missed => {
                errors::NON_LOCAL_KEY
            }
        }
    }

    fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Elsewhere(slot) => write_elsewhere(slot, out),
            Self::NeedsLocks => out.extend_from_slice(NEEDS_LOCKS),
            _ => ReplyWriter::new(out, false).error(self.error()),
        }
    }
}

/// Script metrics of one replica, including reads, since its state was created or loaded. Not replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptCounts {
    /// Calls that began.
    pub runs: u64,
    /// Steps spent on running and compiling.
    pub steps: u64,
    /// Calls stopped for exceeding the step or memory budget.
    pub over_budget: u64,
    /// Calls that were stopped for keys of other shards.
    pub foreign_keys: u64,
}

/// One run of a script whose commands execute on other shards.
#[derive(Clone, Copy, Debug)]
pub struct RemoteRun<'a> {
    pub head: CallHead<'a>,
    /// The source of the script, or of the function's library.
    pub source: &'a [u8],
    /// The client's protocol and database.
    pub at: ReadAt,
    /// The randomness that it may use.
    pub seed: u64,
    /// The time that `TIME` returns.
    pub date_us: u64,
    /// Set while the run repeats an earlier one or speculates, so that `redis.log` writes nothing.
    pub is_muted: &'a Cell<bool>,
    /// After this many steps, it is stopped as [missed](ScriptStop::Missed).
    pub steps_in_place: Option<u64>,
}

/// A keyspace's scripting state, both replicated and local.
#[derive(Debug, Default)]
pub struct Scripts {
    pub(super) state: ScriptState,
    /// Whether the last call issued no read command.
    read_nothing: Cell<bool>,
    /// The keys read by calls that request this. The caller takes them after each run, so this is empty between requests.
    keys_read: RefCell<KeysRead>,
    compiled: RefCell<CompiledCache>,
    pinned: RefCell<PinnedSources>,
    buffers: RefCell<CallBuffers>,
    counts: Cell<ScriptCounts>,
    /// Limits the running entry or read, if it occupies an engine.
    pub(super) work: Cell<TurnWork>,
}

impl Scripts {
    /// A copy of the replicated state, with empty caches.
    pub(super) fn fork(&self) -> Self {
        Self { state: self.state.clone(), ..Self::default() }
    }

    /// Takes over the state of a fork, and counts its calls. Caches and pins stay.
    pub(super) fn adopt(&mut self, fork: &mut Self) {
        std::mem::swap(&mut self.state, &mut fork.state);
        self.read_nothing.set(fork.read_nothing.get());
        self.add_counts(fork.counts.get());
    }

    fn add_counts(&self, ScriptCounts { runs, steps, over_budget, foreign_keys }: ScriptCounts) {
        self.count(|counts| {
            counts.runs += runs;
            counts.steps += steps;
            counts.over_budget += over_budget;
            counts.foreign_keys += foreign_keys;
        });
    }

    /// Applies [`Entry::Source`](super::Entry::Source).
    pub fn add_source(&mut self, replaces_all: bool, source: &[u8]) {
        if replaces_all {
            self.state.sources.clear();
        }
        self.state.sources.insert(Sha::of(source), source.into());
    }

    pub(super) fn logged_bytes(&self) -> usize {
        self.state.sources.values().map(|source| source.len()).sum()
    }

    pub(super) fn reclaim(&mut self, bytes_max: usize) {
        self.compiled.get_mut().keep_within(bytes_max);
    }

    pub(super) fn limit_compiled(&mut self, share_bytes: Option<usize>) {
        self.compiled.get_mut().limit(share_bytes);
    }

    /// Takes the keys that the last run has read.
    pub fn take_keys_read(&self) -> KeysRead {
        self.keys_read.take()
    }

    pub(in crate::keyspace) fn count(&self, change: impl FnOnce(&mut ScriptCounts)) {
        let mut counts = self.counts.get();
        change(&mut counts);
        self.counts.set(counts);
    }

    fn code_of(&self, head: &CallHead<'_>, source: &[u8]) -> Result<Arc<Bytecode>, ScriptError> {
        let mut compiled = self.compiled.borrow_mut();
        if let Some(known) = compiled.get(head.sha, kind_of(head)) {
            return Ok(Arc::clone(&known.code));
        }
        self.count(|counts| counts.steps += prices::of_source(source));
        compiled.add(head.sha, kind_of(head), source)
    }

    /// Gets a call's code ready, and charges `budget` the same whatever is cached. `is_new` is false if the source has been paid for.
    fn load(
        &self,
        head: &CallHead<'_>,
        (source, is_new): (&[u8], bool),
        (level, limit): (Level, StepLimit),
        budget: &mut Budget,
    ) -> Result<Result<Arc<Bytecode>, ScriptStop>, ScriptError> {
        let compiling = if is_new { prices::of_source(source) } else { 0 };
        let (running, loading) =
            if level >= WORK_PRICED_FROM { (RUN_STEPS, compiling) } else { (RUN_STEPS + compiling, 0) };
        let stopped = |stop| {
            self.count(|counts| counts.over_budget += u64::from(stop == ScriptStop::Steps));
            Ok(Err(stop))
        };
        if running > budget.left(limit) || running + loading > budget.left_for_loading(limit) {
            return stopped(ScriptStop::Steps);
        }
        let code = self.code_of(head, source)?;
        budget.spend(running);
        budget.spend_on_loading(loading);
        if level >= WORK_PRICED_FROM && kind_of(head) == SourceKind::Library && budget.note_library(head.sha) {
            let key = (head.sha, api::Dialect::at(level));
            let (was_loaded, left) = (loaded::is_loaded(key), budget.left_for_loading(limit));
            if planted::is(Bug::CachedLibraryFree) && was_loaded {
                return Ok(Ok(code));
            }
            let steps = loaded::load(key, &code, left);
            self.count(|counts| counts.steps += if was_loaded { 0 } else { steps.unwrap_or(left) });
            match steps {
                Ok(steps) => budget.spend_on_loading(steps),
                Err(stop) => return stopped(stop),
            }
        }
        Ok(Ok(code))
    }
}

const fn kind_of(head: &CallHead<'_>) -> SourceKind {
    if head.function.is_empty() { SourceKind::Script } else { SourceKind::Library }
}

impl Keyspace {
    pub const fn script_counts(&self) -> ScriptCounts {
        self.scripts.counts.get()
    }

    /// Counts the calls of a fork that has answered a read.
    pub fn adopt_script_counts(&self, counts: ScriptCounts) {
        self.scripts.add_counts(counts);
    }

    /// Takes the flag that the last script read no key, in which case its client has nothing to cache.
    #[inline]
    pub fn take_read_nothing(&self) -> bool {
        self.scripts.read_nothing.take()
    }

    /// A running checksum of all logged scripts' commands, replies and results. It is equal on all replicas at the same log position.
    pub const fn script_sum(&self) -> u64 {
        self.scripts.state.sum
    }

    /// The source of a call, if this replica has it. Apply must not use this, because it depends on a local cache.
    pub fn source_for(&self, head: &CallHead<'_>) -> Option<Arc<[u8]>> {
        let compiled = self.scripts.compiled.borrow().get(head.sha, kind_of(head)).map(|it| Arc::clone(&it.source));
        let logged = || self.scripts.state.sources.get(&head.sha).cloned();
        compiled.or_else(logged).or_else(|| self.scripts.pinned.borrow().get(head.sha))
    }

    /// Answers a read-only script call or registry request whose slots are served here.
    #[inline(never)]
    pub(super) fn read_scripting(&self, spec: &CommandSpec, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Read {
        let read = if spec.keys.is_empty() {
            self.registry().read(spec, args, &mut ReplyWriter::new(out, at.resp3)).map(|()| Read::Answered)
        } else {
            read_call(StateAccess::Reading(self), args, at, out)
        };
        read.inspect_err(|error| error.write(out)).unwrap_or(Read::Answered)
    }

    /// Reruns a read-only call that has [missed](Read::Missed), on a keyspace that may block.
    pub(super) fn read_call_fetching(&mut self, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Read {
        let at = ReadAt { clock: at.clock.max(self.log_time()), ..at };
        read_call(StateAccess::Fetching(self), args, at, out)
            .inspect_err(|error| error.write(out))
            .unwrap_or(Read::Answered)
    }

    /// Caches the source of a call, if `other` has it.
    pub(super) fn take_source_from(&self, other: &Self, args: Args<'_>) {
        if let Some(head) = CallHead::of(args).filter(|head| head.source.is_none())
            && let Some(source) = other.source_for(&head)
        {
            // The call reports a source that does not compile.
            _ = self.scripts.code_of(&head, &source);
        }
    }

    /// Runs a call without accessing local keys. `shards` appends each command's reply, or reports that it is not yet available.
    pub(super) fn run_remotely<'a>(
        &'a self,
        RemoteRun { head, source, at, seed, date_us, is_muted, steps_in_place }: RemoteRun<'a>,
        args: Args<'_>,
        steps_left: &mut u64,
        shards: &'a mut RemoteCall<'a>,
        out: &mut Vec<u8>,
    ) -> Result<(), ScriptStop> {
        let (mut budget, limit) = (Budget::default(), StepLimit::InPlace(head.steps_max()));
        let loaded = if self.level() >= WORK_PRICED_FROM {
            self.scripts.load(&head, (source, true), (self.level(), limit), &mut budget)
        } else {
            self.scripts.code_of(&head, source).map(Ok)
        };
        let Ok(code) = loaded.inspect_err(|error| error.write(out)) else { return Ok(()) };
        let code = code?;
        let mut host = ScriptHost::new(StateAccess::Remote(self, shards), head, at, seed, self.scripts.buffers.take());
        (host.time_us, host.is_muted) = (Some(date_us), Some(is_muted));
        let allowed = budget.left(limit).min(*steps_left);
        let mut left = allowed;
        let ran = run(host, &code, args, &mut left, steps_in_place, out);
        *steps_left -= allowed - left;
        ran
    }
}

fn read_call(mut state: StateAccess<'_>, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Result<Read, ScriptError> {
    let (head, keyspace) = (CallHead { read_only: true, ..CallHead::of(args).ok_or(NO_SCRIPT)? }, state.keyspace());
    let known = if head.source.is_none() { keyspace.source_for(&head) } else { None };
    let Some(source) = head.source.or(known.as_deref()) else { return Ok(Read::NoSource) };
    let (mut budget, start, seed) = (Budget::default(), out.len(), keyspace.draw() ^ at.clock.get());
    let limit = StepLimit::in_one_shard(&head, keyspace.level());
    let loaded = keyspace.scripts.load(&head, (source, true), (keyspace.level(), limit), &mut budget)?;
    let ran = loaded.and_then(|code| {
        let buffers = state.keyspace().scripts.buffers.take();
        let steps_in_place = state.keyspace().steps_in_place();
        let host = ScriptHost::new(state.for_read(), head, at, seed, buffers);
        run(host, &code, args, &mut budget.left(limit), steps_in_place, out)
    });
    state.keyspace().scripts.keys_read.take().put_before(start, out);
    let Err(stop) = ran else { return Ok(Read::Answered) };
    out.truncate(start);
    match stop {
        ScriptStop::Unsettled => return Ok(Read::Unsettled),
        ScriptStop::Missed => return Ok(Read::Missed),
        _ => stop.write(out),
    }
    Ok(Read::Answered)
}

impl Apply<'_> {
    /// Executes an entry under one budget and the undo log. If it or one of its scripts is stopped, the entry is rolled back and replies with that
    /// error. If it needs a fork, the attempt is erased (docs/internals/disk.md, D2).
    pub(super) fn with_undo(
        &mut self,
        Undoable { is_transaction, has_scripts, granted_beyond }: Undoable,
        out: &mut Vec<u8>,
        carry_out: impl FnOnce(&mut Self, &mut Vec<u8>),
    ) -> Applied {
        let (start, noticed) = (out.len(), self.recorder.batch().len());
        let numbers_before = (self.scripts.state.sum, self.scripts.state.last_time_us);
        let bytes_before = self.usage().bytes;
        let expired_before = self.recorder.expired_keys;
        let is_attempt = self.steps_in_place().is_some() && (is_transaction || has_scripts || self.wants_attempt());
        let may_miss = self.view().is_some() || is_attempt || self.scope.reply_spare > 0;
        let moves_before = (may_miss && self.exports().next().is_some()).then(|| self.moves.clone());
        self.entry.journal.open();
        carry_out(self, out);
        let stop = std::mem::take(&mut self.entry.budget).stop;
        let stop = stop.or_else(|| self.check_grant(granted_beyond?, bytes_before));
        let outcome = match stop {
            None => Outcome::Keep,
            Some(ScriptStop::Missed) => Outcome::Erase,
            Some(_) => Outcome::Undo,
        };
        let Keyspace { store, moves, garbage, scripts, blocking, recorder, .. } = &mut *self.state;
        self.entry.journal.close(outcome, store, moves, garbage);
        if outcome != Outcome::Keep {
            recorder.expired_keys = expired_before;
        }
        scripts.keys_read.take().put_before(start, out);
        if outcome == Outcome::Erase {
            out.truncate(start);
            recorder.truncate(noticed);
            blocking.clear_ready();
            (scripts.state.sum, scripts.state.last_time_us) = numbers_before;
            if let Some(before) = moves_before.filter(|_| !planted::is(Bug::MissedAttemptTraced)) {
                *moves = before;
            }
            return Applied::Missed;
        }
        if let Some(stop) = stop {
            out.truncate(start);
            out.shrink_to(start * 2);
            self.state.recorder.truncate(noticed);
            if stop == ScriptStop::Paused {
                return Applied::Paused;
            }
            if is_transaction && stop != ScriptStop::NeedsLocks {
                ReplyWriter::new(out, false).error(&errors::exec_abort(stop.error()));
            } else {
                stop.write(out);
            }
        }
        if has_scripts {
            self.state.scripts.state.sum = xxh3_64_with_seed(&out[start..], self.scripts.state.sum);
        }
        Applied::Reply
    }

    /// Applies a call, or a request to the registry, whose slots are served here.
    #[inline(never)]
    pub(super) fn apply_scripting(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Applied {
        let is_queued = self.entry.journal.is_open();
        let carry_out = |apply: &mut Self, out: &mut Vec<u8>| {
            let done = if spec.keys.is_empty() {
                let mut reply = ReplyWriter::within(out, resp3, apply.scope.reply_limit());
                let before = apply.entry.budget.left(StepLimit::InPlace(STEPS_MAX));
                let mut left = before;
                let done = apply.keys().within(Database::HIDDEN).apply_to_registry(spec, args, &mut left, &mut reply);
                apply.entry.budget.spend(before - left);
                apply.scripts.count(|counts| counts.steps += before - left);
                reply.end(errors::WRITTEN_REPLY_TOO_LONG);
                done
            } else {
                let at = ReadAt { clock: apply.log_time(), resp3, selection: apply.scope.selection, is_weak: false };
                apply.apply_call(args, seed, at, is_queued, out)
            };
            done.unwrap_or_else(|error| error.write(out));
        };
        if !is_queued {
            // The registry has limits of its own.
            let granted_beyond = (!spec.keys.is_empty()).then_some(args.bytes().len());
            return self.with_undo(
                Undoable { is_transaction: false, has_scripts: true, granted_beyond },
                out,
                carry_out,
            );
        }
        carry_out(self, out);
        Applied::Reply
    }

    fn apply_call(
        &mut self,
        args: Args<'_>,
        seed: u64,
        at: ReadAt,
        is_queued: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), ScriptError> {
        let head = CallHead::of(args).ok_or(NO_SCRIPT)?;
        let is_exempt = head.read_only || head.flags.has(ScriptFlags::ALLOW_OOM);
        if let Some(shortage) = head.shortage.filter(|_| head.flags.has(ScriptFlags::DECLARED) && !is_exempt) {
            return Err(shortage.error().into());
        }
        let (state, budget) = (&self.state.scripts.state, &mut self.entry.budget);
        let stored = if head.source.is_none() { state.sources.get(&head.sha).cloned() } else { None };
        let source = head.source.or(stored.as_deref()).ok_or(NO_SCRIPT)?;
        let is_new = !is_queued || budget.note_source(head.sha);
        let limit = StepLimit::in_one_shard(&head, self.state.level());
        let code = match self.state.scripts.load(&head, (source, is_new), (self.state.level(), limit), budget)? {
            Ok(code) => code,
            Err(stop) => {
                budget.stop = Some(stop);
                return Ok(());
            }
        };
        let allowed = budget.left(limit);
        let mut steps_left = allowed;
        let steps_in_place = self.state.steps_in_place().map(|steps| budget.left(StepLimit::InPlace(steps)));
        let (reply_end, buffers) = (self.scope.reply_limit(), self.scripts.buffers.take());
        let host = ScriptHost::new(StateAccess::Logged(self.with(self.scope)), head, at, seed, buffers);
        let ran = run(host, &code, args, &mut steps_left, steps_in_place, out);
        let budget = &mut self.entry.budget;
        budget.spend(allowed - steps_left);
        budget.stop = ran.err().or((out.len() > reply_end).then_some(ScriptStop::Memory));
        Ok(())
    }
}

/// Runs a call and updates the metrics. If it takes more than `steps_in_place`, it is stopped for a fork.
fn run(
    mut host: ScriptHost<'_>,
    code: &Arc<Bytecode>,
    args: Args<'_>,
    steps_left: &mut u64,
    steps_in_place: Option<u64>,
    out: &mut Vec<u8>,
) -> Result<(), ScriptStop> {
    let (before, start, end) = (*steps_left, out.len(), host.reply_end());
    let database = host.at.selection.database;
    let withheld = steps_in_place.map_or(0, |steps| before.saturating_sub(steps));
    *steps_left -= withheld;
    let ran = match interpreter::run_call(&mut host, code, args, steps_left, out) {
        Err(ScriptStop::Steps) if withheld > 0 => Err(ScriptStop::Missed),
        Err(ScriptStop::Memory) if host.lua_bytes_max() < host.memory_bytes_max() => {
            Err(ScriptStop::Exceeds(Excess::Memory))
        }
        Err(ScriptStop::Memory) if host.memory_bytes_max() > prices::MEMORY_BYTES_MAX => Err(ScriptStop::MemoryOnFork),
        ran => ran,
    };
    *steps_left += withheld;
    std::mem::take(&mut host.trace).put_before(start, end, out);
    let buffers = std::mem::take(&mut host.buffers).kept();
    if let Some(work) = &host.keyspace().work {
        work.add_steps(database, args, before - *steps_left);
    }
    let scripts = &host.keyspace().scripts;
    scripts.read_nothing.set(!host.has_read);
    scripts.buffers.replace(buffers);
    scripts.count(|counts| {
        counts.runs += u64::from(!matches!(ran, Err(ScriptStop::Waits | ScriptStop::Missed)));
        counts.steps += RUN_STEPS + before - *steps_left;
        counts.over_budget += u64::from(matches!(
            ran,
            Err(ScriptStop::Steps
                | ScriptStop::Memory
                | ScriptStop::MemoryOnFork
                | ScriptStop::WorkingSet
                | ScriptStop::Exceeds(_))
        ));
        counts.foreign_keys += u64::from(matches!(ran, Err(ScriptStop::ForeignKey | ScriptStop::AllKeys)));
    });
    ran
}
