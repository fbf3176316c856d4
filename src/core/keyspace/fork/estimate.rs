//! Decides whether a read, a log entry or an operation of a cross-shard transaction is slow, before it runs.
//!
//! Estimates are in the steps of [scripts](crate::keyspace::scripts), of about 20 ns. No result depends on them, so they need no feature
//! level. One that is too high costs a fork. An [`Attempt`] catches one that is too low, and judges the costly commands of transactions and
//! write sets, whose work depends on the commands before them.
//!
//! A script starts in place. Before its first slow command, or once it has run for long, it is undone like one that misses a cold key, and
//! runs again on a fork.

use std::cell::{Cell, RefCell};

use super::{Attempt, SlotWork, TurnWork};
use crate::keyspace::call::meter::{self, as_u64::ITEM_STEPS};
use crate::keyspace::cost::memory::is_too_large_for_fork;
use crate::keyspace::cost::prices::SEARCH_STEPS;
use crate::keyspace::cost::worst_case::{self, of_bytes};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::{Applied, Entry, EntryError, Keyspace, Read, ReadAt, Store};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Cost, Flag, Route, lookup, resolve};
use crate::protocol::internal::coverage::SlotRuns;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{LockDecision, Operation, TxnStep};
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::wire::Wire;
use crate::topology::{Database, Selection};

/// The default threshold for slow commands: about 2 ms.
pub const SLOW_STEPS: u64 = 100_000;
/// The most that a byte of a request costs, if the command's work follows from its arguments alone.
const STEPS_PER_BYTE_MAX: u64 = 4;
/// The cost of an operation, apart from its command or value.
const OPERATION_STEPS: u64 = 50;
/// The cost of a key in a database that is copied between shards.
const SWAPPED_KEY_STEPS: u64 = 150;
/// Scratch space for more arguments than this is not kept.
const KEPT_SPANS_MAX: usize = 1024;

/// Counts work that is about to be done, and returns whether it needs a fork.
fn needs_fork(work: &Cell<TurnWork>, steps: u64) -> bool {
    work.replace(work.get().after(steps)).needs_fork(steps)
}

/// A replica's threshold for slow commands, and the work that its entries have done below it in this turn.
#[derive(Debug)]
pub struct SlowLimit {
    work: Cell<TurnWork>,
    spans: RefCell<Vec<Span>>,
}

impl Default for SlowLimit {
    fn default() -> Self {
        Self::new(SLOW_STEPS)
    }
}

impl SlowLimit {
    /// With a threshold of zero, everything that can run on a fork is slow.
    pub const fn new(slow_steps: u64) -> Self {
        Self { work: Cell::new(TurnWork::new(slow_steps)), spans: RefCell::new(Vec::new()) }
    }

    pub const fn slow_steps(&self) -> u64 {
        self.work.get().slow_steps()
    }

    /// Whether further entries should wait for the next turn, so that a long pipeline of nearly slow writes cannot delay heartbeats.
    #[inline]
    pub const fn ends_turn(&self) -> bool {
        self.work.get().is_nearly_exhausted()
    }

    /// Leaves no room for further entries in this turn.
    pub fn exhaust(&self) {
        self.work.update(|work| work.after(work.allowance()));
    }

    /// Begins the next turn.
    pub fn renew(&self) {
        self.work.set(TurnWork::new(self.slow_steps()));
    }
}

#[inline]
const fn is_short(request: &[u8], slow_steps: u64) -> bool {
    request.len() as u64 * STEPS_PER_BYTE_MAX < slow_steps
}

/// Whether a request is certainly not slow, judging by its size and its command's name.
#[inline]
fn is_quick(request: &[u8], slow_steps: u64) -> bool {
    is_short(request, slow_steps)
        && match request {
            // `SET` is the only command of three letters that starts with this one.
            [_, count, _, _, b'$', b'3', b'\r', _, b'S' | b's', ..] => *count < b'5' || !may_compare_digest(request),
            _ => command_of(request).is_some_and(|spec| match spec.id {
                CommandId::Set | CommandId::DelEx => !may_compare_digest(request),
                _ => spec.cost() == Cost::Constant,
            }),
        }
}

/// Like [`CommandSpec::compares_digest`], without parsing the request.
#[inline(never)]
fn may_compare_digest(request: &[u8]) -> bool {
    let is_option = |at: usize| matches!(request[at..], [_, b'5', b'\r', _, b'I' | b'i', ..]);
    memchr::memchr_iter(b'$', request).any(is_option)
}

/// Whether the work of a request depends on more than its arguments and the length of a string.
pub(in crate::keyspace) fn may_exceed_estimate(request: &[u8]) -> bool {
    command_of(request).is_some_and(|spec| !matches!(spec.cost(), Cost::Constant | Cost::Edits))
}

/// Looks up the command of a request without parsing its arguments.
fn command_of(request: &[u8]) -> Option<&'static CommandSpec> {
    let (length, rest) = match &request[request.iter().position(|byte| *byte == b'$')?..] {
        [_, ones, b'\r', _, rest @ ..] => (usize::from(ones & 15), rest),
        [_, tens, ones, b'\r', _, rest @ ..] => (usize::from(tens & 15) * 10 + usize::from(ones & 15), rest),
        _ => return None,
    };
    lookup(rest.get(..length)?)
}

impl Keyspace {
    /// Whether to apply an entry on a [fork](Self::fork). Only commands and the commits of cross-shard transactions can be slow, since
    /// leaders bound the work of all other entries. Others turn out to be slow only [as they run](Self::apply_in_place).
    #[inline]
    pub fn is_slow(&self, entry: &Entry<'_>, limit: &SlowLimit) -> bool {
        match entry {
            Entry::Write { request, .. } if is_quick(request, limit.slow_steps()) => false,
            _ => self.is_estimated_slow(entry, limit),
        }
    }

    #[inline(never)]
    fn is_estimated_slow(&self, entry: &Entry<'_>, limit: &SlowLimit) -> bool {
        let attempted = match entry {
            Entry::Exec { .. } | Entry::CrossShard { .. } => Attempted::Always,
            Entry::Write { .. } => Attempted::IfNotable,
            _ => Attempted::Never,
        };
        let mut estimate = Estimate { work: self.work.as_ref(), attempted, ..Estimate::new(self, limit.slow_steps()) };
        let spans = &mut *limit.spans.borrow_mut();
        let selection = entry.selection();
        match *entry {
            Entry::Write { request, .. } | Entry::Block { request, .. } => {
                estimate.add_body(RequestBody::Command(request), request, selection, spans);
            }
            // The commands that are split do constant work for each key.
            Entry::Split { body, .. } if is_short(body, limit.slow_steps()) => {}
            Entry::Split { body, .. } => estimate.add_body(RequestBody::Split(body), body, selection, spans),
            Entry::Exec { body, time, .. } => {
                estimate.add_body(RequestBody::Transaction(body), body, selection, spans);
                // It could not start over, so it starts on a fork.
                let is_due = |(database, key, _)| self.is_watched_key_due(FullKey::new(database, key), time);
                let may_miss = estimate.has_script || estimate.needs_attempt;
                if may_miss && transaction::split(body, spans).is_ok_and(|it| it.watched().any(is_due)) {
                    return true;
                }
            }
            Entry::Cover { body, .. } => estimate.add_body(RequestBody::Cover(body), body, selection, spans),
            Entry::CrossShard { step, .. } => match TxnStep::decoded(step) {
                Some(TxnStep::Finish { work, .. }) => estimate.add_work(work, spans),
                Some(TxnStep::Decide { decisions, .. } | TxnStep::DecideGroup { decisions, .. }) => {
                    estimate.add(of_bytes(step.len()));
                    for decision in LockDecision::all_in(decisions) {
                        if let LockDecision::Here { work, .. } = decision {
                            estimate.add_work(work, spans);
                        }
                    }
                }
                Some(TxnStep::Run { identity, counts, chosen, .. }) => {
                    // Blocked clients are served between its items, which an attempt could not undo.
                    estimate.attempted = Attempted::Never;
                    let part = self.ledger.rounds().ended_by(identity.id, counts);
                    for item in part.iter().flat_map(|(_, part)| part.contents().chosen(chosen)) {
                        estimate.add_request(item.request, item.selection, spans);
                    }
                }
                _ => return false,
            },
            _ => return false,
        }
        if let Entry::Write { request, .. } = *entry
            && estimate.is_slow()
            && RequestBody::Command(request).any_command(spans, |args| {
                resolve(args).is_ok_and(|spec| is_too_large_for_fork(self, selection.database, spec, args))
            })
        {
            limit.work.update(|turn| turn.with_attempt(false));
            limit.exhaust();
            return false;
        }
        if spans.capacity() > KEPT_SPANS_MAX {
            *spans = Vec::new();
        }
        let is_slow = match entry {
            Entry::Write { .. } if estimate.has_script => false,
            // A script in a write set has an undo log of its own.
            Entry::CrossShard { .. } if estimate.has_script && estimate.needs_attempt => true,
            _ => needs_fork(&limit.work, estimate.steps),
        };
        limit.work.update(|turn| turn.with_attempt(estimate.needs_attempt && !is_slow));
        is_slow
    }

    /// Like [`Self::apply`], for an entry that has just proved not to be [slow](Self::is_slow). Returns [`Applied::Missed`] if it turns
    /// out to be.
    #[inline]
    pub fn apply_in_place(
        &mut self,
        entry: &Entry<'_>,
        limit: &SlowLimit,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        let may_repeat = matches!(entry, Entry::Write { .. } | Entry::Exec { .. }) || limit.work.get().wants_attempt();
        if may_repeat {
            self.scripts.work.set(limit.work.get());
        }
        let applied = self.apply(entry, out);
        if may_repeat {
            limit.work.set(self.scripts.work.take().with_attempt(false));
        }
        applied
    }

    /// The steps for which the running entry or read may occupy this thread. `None` on a fork.
    pub(in crate::keyspace) fn steps_in_place(&self) -> Option<u64> {
        Some(self.scripts.work.get().allowance()).filter(|steps| *steps < u64::MAX)
    }

    /// Whether a script must move to a fork before it calls this command.
    #[inline]
    pub(in crate::keyspace) fn is_slow_call(&self, database: Database, spec: &CommandSpec, args: Args<'_>) -> bool {
        !spec.has_constant_cost(args)
            && self.steps_in_place().is_some()
            && needs_fork(&self.scripts.work, worst_case::of_command(self, database, spec, args))
    }

    #[inline(never)]
    fn read_script_in_place(&self, args: Args<'_>, at: ReadAt, slow_steps: u64, out: &mut Vec<u8>) -> Read {
        self.scripts.work.set(TurnWork::new(slow_steps));
        let read = self.read(args, at, out);
        self.scripts.work.take();
        read
    }

    /// Like [`Self::read_covering`] for a search, but returns [`Read::Missed`] once it has taken `slow_steps`, or expects to.
    pub fn search_unless_slow(
        &self,
        covered: &SlotRuns,
        args: Args<'_>,
        at: ReadAt,
        slow_steps: u64,
        out: &mut Vec<u8>,
    ) -> Read {
        let start = out.len();
        self.scripts.work.set(TurnWork::new(slow_steps));
        let (read, steps) = meter::metered(slow_steps, || self.read_covering(covered, args, at, out));
        let has_given_up = self.scripts.work.take().is_nearly_exhausted();
        if steps <= slow_steps && !has_given_up {
            return read;
        }
        out.truncate(start);
        Read::Missed
    }

    /// Like [`Self::read`], but returns `None` without executing a slow read, and [`Read::Missed`] for one that turns out to be slow.
    #[inline]
    pub fn read_unless_slow(&self, args: Args<'_>, at: ReadAt, slow_steps: u64, out: &mut Vec<u8>) -> Option<Read> {
        let Ok(spec) = resolve(args) else { return Some(self.read(args, at, out)) };
        if spec.route == Route::Script {
            return Some(self.read_script_in_place(args, at, slow_steps, out));
        }
        if spec.cost() != Cost::Constant || !is_short(args.bytes(), slow_steps) {
            return self.attempt_read(spec, args, at, slow_steps, out);
        }
        Some(self.read_command(spec, args, at, self.client_read(), out))
    }

    #[inline(never)]
    fn attempt_read(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        at: ReadAt,
        slow_steps: u64,
        out: &mut Vec<u8>,
    ) -> Option<Read> {
        if self.is_slow_read(args, at, slow_steps) {
            return None;
        }
        let start = out.len();
        let mut read = Read::Missed;
        let run = || read = self.read_command(spec, args, at, self.client_read(), out);
        if TurnWork::new(slow_steps).measure(0, run).is_none() && !planted::is(Bug::CutReplyKept) {
            out.truncate(start);
            return Some(Read::Missed);
        }
        Some(read)
    }

    /// Whether to execute a read on a [fork](Self::fork_for_read). If so, it is [answered](Read::Answered) there.
    #[inline(never)]
    pub fn is_slow_read(&self, args: Args<'_>, at: ReadAt, slow_steps: u64) -> bool {
        let (Ok(spec), database) = (resolve(args), at.selection.database) else { return false };
        let is_unsettled = |position| self.is_unsettled(FullKey::new(database, args.get(position)), at.clock);
        if spec.route == Route::Script {
            return false;
        }
        let steps = worst_case::of_command(self, database, spec, args);
        if let Some(work) = &self.work {
            work.add_steps(database, args, steps);
        }
        steps.saturating_add(of_bytes(args.bytes().len())) >= slow_steps
            && self.foreign_slot(spec, args, at.selection, u64::MAX, at.is_weak).is_none()
            && !spec.key_positions(args).any(is_unsettled)
    }
}

impl Store {
    /// The steps of preparing an operation, or any number from `slow_steps` on. `spans` is scratch space.
    pub(in crate::keyspace) fn estimate_operation(
        &self,
        operation: Operation<'_>,
        slow_steps: u64,
        spans: &mut Vec<Span>,
    ) -> u64 {
        let mut estimate = Estimate::new(self, slow_steps);
        estimate.add_operation(operation, spans);
        estimate.steps
    }
}

/// Which costly commands an estimate leaves to an attempt.
#[derive(Clone, Copy)]
enum Attempted {
    Never,
    /// Those that are notable but not slow.
    IfNotable,
    Always,
}

/// The work of a request, without that of the commands that are left to an attempt.
struct Estimate<'a> {
    store: &'a Store,
    slow_steps: u64,
    steps: u64,
    attempted: Attempted,
    needs_attempt: bool,
    has_script: bool,
    /// Where the steps of commands are counted, if they are about to run.
    work: Option<&'a SlotWork>,
}

impl<'a> Estimate<'a> {
    const fn new(store: &'a Store, slow_steps: u64) -> Self {
        Self {
            store,
            slow_steps,
            steps: 0,
            attempted: Attempted::Never,
            needs_attempt: false,
            has_script: false,
            work: None,
        }
    }

    const fn is_slow(&self) -> bool {
        self.steps >= self.slow_steps
    }

    const fn add(&mut self, steps: u64) {
        self.steps = self.steps.saturating_add(steps);
    }

    fn add_body(&mut self, body: RequestBody<'_>, bytes: &[u8], selection: Selection, spans: &mut Vec<Span>) {
        self.add(of_bytes(bytes.len()));
        // Even parsing a huge request would be slow.
        if self.steps <= self.slow_steps.max(SLOW_STEPS) {
            body.any_selected(selection, spans, |args, selection| {
                self.add_command(selection.database, args);
                self.is_slow()
            });
        }
    }

    fn add_command(&mut self, database: Database, args: Args<'_>) {
        let Ok(spec) = resolve(args) else { return };
        self.has_script |= spec.route == Route::Script;
        if matches!(self.attempted, Attempted::Always) && Attempt::judges(spec, args) {
            self.needs_attempt = true;
            return;
        }
        let steps = worst_case::of_command(self.store, database, spec, args);
        let total = self.steps.saturating_add(steps);
        let is_notable = total < self.slow_steps && TurnWork::new(self.slow_steps).is_notable(total);
        // The undo log covers only the commands that transactions may contain.
        let can_attempt = Attempt::judges(spec, args) && !spec.flags.has(Flag::NoMulti);
        if matches!(self.attempted, Attempted::IfNotable) && is_notable && can_attempt {
            self.needs_attempt = true;
            return;
        }
        self.add(steps);
        if let Some(work) = self.work {
            work.add_steps(database, args, steps);
        }
    }

    fn add_work(&mut self, work: &[u8], spans: &mut Vec<Span>) {
        for operation in Operation::all_in(work) {
            self.add_operation(operation, spans);
            if self.is_slow() {
                return;
            }
        }
    }

    fn add_request(&mut self, request: &[u8], selection: Selection, spans: &mut Vec<Span>) {
        if is_quick(request, self.slow_steps) {
            self.add(of_bytes(request.len()));
        } else {
            self.add_body(RequestBody::Command(request), request, selection, spans);
        }
    }

    fn add_operation(&mut self, operation: Operation<'_>, spans: &mut Vec<Span>) {
        let store = self.store;
        let keys_of = |database| store.keys_of(database).all;
        self.add(OPERATION_STEPS);
        match operation {
            Operation::Command { selection, request, .. }
            | Operation::Probe { selection, request, .. }
            | Operation::Survey { selection, request, .. } => self.add_request(request, selection, spans),
            Operation::Scan { database, request, .. } => {
                self.add_request(request, Selection { database, ..Selection::DEFAULT }, spans);
            }
            // The guests are decoded and combined with the keys here, and each changed value is encoded.
            Operation::Host { selection, request, guests, .. } => {
                RequestBody::Command(request).any_command(spans, |args| {
                    self.add_command(selection.database, args);
                    let Ok(spec) = resolve(args) else { return true };
                    self.add(worst_case::of_hosting(store, selection.database, spec, args, guests.len() as u64));
                    true
                });
            }
            Operation::Lend { database, key, bytes_max } => {
                let bytes = store.resident(FullKey::new(database, key)).map_or(0, |record| record.bytes());
                self.add(bytes.min(bytes_max.into()) / ITEM_STEPS);
            }
            Operation::Put { value, .. } => self.add(value.len() as u64),
            Operation::LendDatabase { database } => {
                let bytes = store.slot(database.slot(b"")).map_or(0, |data| data.sums(database).held.bytes());
                self.add(keys_of(database) * SWAPPED_KEY_STEPS + bytes / ITEM_STEPS);
            }
            Operation::PutDatabase { database, copy } => {
                self.add(copy.len() as u64 * ITEM_STEPS + keys_of(database) * SEARCH_STEPS);
            }
            Operation::Flush { .. } => self.add(store.occupied().len() as u64 * SEARCH_STEPS),
            Operation::Version { .. }
            | Operation::Remove { .. }
            | Operation::Event { .. }
            | Operation::Publish { .. } => {}
        }
    }
}
