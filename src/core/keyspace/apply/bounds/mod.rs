//! Bounds what one request costs: the data that it adds, its work, and its reply (docs/internals/memory.md).
//!
//! Costs are counted as they occur. A request that may have to be rolled back runs under the undo log, as scripts do. That is not free, so
//! the command table decides which requests can come near a limit at all.
//!
//! Invariant: every count is the same on all replicas, because it decides the result of an entry.

pub(in crate::keyspace) mod memory;

use super::ceiling::{FEW_ARGUMENTS_MAX, needs_grant};
use crate::keyspace::call::CommandResult;
use crate::keyspace::call::scope::Scope;
use crate::keyspace::context::Undoable;
use crate::keyspace::outcome::Applied;
use crate::keyspace::scripts::ScriptStop;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::Record;
use crate::keyspace::{Apply, Store};
use crate::memory_hook;
use crate::protocol::command::{CommandId, CommandSpec, Cost, Flag, Route};
use crate::protocol::errors;
use crate::protocol::excess::{Excess, GROWTH_BYTES_MAX, GROWTH_WHILE_FULL_BYTES_MAX};
use crate::protocol::resp::request::Args;
use crate::topology::history::{REQUEST_BOUNDS_FROM, WORK_COUNTED_FROM};
use crate::topology::{Database, Level};

/// A reply is first only measured beyond this size, so that one that would be too long is never built. Any single value fits.
pub(in crate::keyspace) const UNMEASURED_REPLY_BYTES_MAX: usize = 80 << 20;
/// The same for the reply to a script's read. A script is charged for both runs of a read with a longer one.
const UNMEASURED_CALL_BYTES_MAX: usize = 32 << 20;
/// So many values of the largest size fit into a transaction's reply.
const UNBOUNDED_COMMANDS_MAX: usize = 7;
/// A command with so few arguments cannot repeat one often enough to matter.
const UNBOUNDED_ARGUMENTS_MAX: usize = 16;
/// A command is refused if its repeated keys total more than this, and this many times the size of its distinct keys.
const REPEATED_BYTES_MAX: u64 = 64 << 20;
const REPEATED_FACTOR_MAX: u64 = 16;

/// A sum of costs that leaves out the largest, which the command could also have had on its own.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    total: i64,
    largest: i64,
}

impl Tally {
    fn add(&mut self, cost: i64) {
        self.total = self.total.saturating_add(cost);
        self.largest = self.largest.max(cost);
    }

    const fn exceeds(self, most: u64) -> bool {
        self.total.saturating_sub(self.largest) > most.cast_signed()
    }
}

/// What the commands of one request have cost so far in one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestCost {
    growth: Tally,
    steps: Tally,
}

impl RequestCost {
    /// Counts a command that has changed the shard's size by `bytes`.
    pub fn add_growth(&mut self, command: Option<CommandId>, bytes: i64, is_memory_full: bool) -> Result<(), Excess> {
        // What a flush removes stays in the undo log until the request ends.
        if !matches!(command, Some(CommandId::FlushDb | CommandId::FlushAll)) {
            self.growth.add(bytes);
        }
        if is_memory_full && self.growth.total > GROWTH_WHILE_FULL_BYTES_MAX.cast_signed() {
            return Err(Excess::GrowthWhileFull);
        }
        if self.growth.exceeds(GROWTH_BYTES_MAX) { Err(Excess::Growth) } else { Ok(()) }
    }

    /// Counts the work of a command.
    pub fn add_work(&mut self, steps: u64, steps_max: u64) -> Result<(), Excess> {
        // One command is capped, so that a second one of its size still counts.
        self.steps.add(steps.min(2 * steps_max).cast_signed());
        if self.steps.exceeds(steps_max) { Err(Excess::Work) } else { Ok(()) }
    }
}

/// Classifies the commands of a transaction, to tell whether it can exceed a limit.
#[derive(Debug, Default)]
pub(super) struct TransactionRisk {
    /// The commands whose work or reply may be far larger than their request.
    costly: usize,
    /// The commands whose work may be.
    variable: usize,
    /// Those of them that may also add far more than that.
    amplifying: usize,
    /// The arguments of the commands that add data.
    adding_arguments: usize,
    has_repeats: bool,
    stores_reply: bool,
    needs_grant: bool,
}

impl TransactionRisk {
    pub fn add(&mut self, spec: &CommandSpec, args: Args<'_>) {
        let is_constant = spec.cost() == Cost::Constant;
        self.costly += usize::from(!is_constant || returns_values(spec));
        self.variable += usize::from(!spec.has_constant_cost(args));
        self.amplifying += usize::from(!is_constant && spec.flags.has(Flag::DenyOom));
        if spec.flags.has(Flag::DenyOom) {
            self.adding_arguments += args.len();
        }
        self.stores_reply |= spec.id == CommandId::Once;
        self.needs_grant |= needs_grant(spec, args);
        self.has_repeats |= may_repeat_values(spec, args);
    }

    pub fn needs_bounds(&self, level: Level) -> bool {
        let may_work_too_long = self.variable > 1 && level >= WORK_COUNTED_FROM;
        self.costly > UNBOUNDED_COMMANDS_MAX || self.amplifying > 1 || self.has_repeats || may_work_too_long
    }

    pub const fn needs_grant(&self) -> bool {
        self.needs_grant || self.adding_arguments > FEW_ARGUMENTS_MAX || self.stores_reply && self.costly > 0
    }

    /// How many commands may return stored values.
    pub const fn costly(&self) -> usize {
        self.costly
    }

    pub const fn may_be_slow(&self) -> bool {
        self.variable > 0
    }
}

const fn returns_values(spec: &CommandSpec) -> bool {
    !spec.is_write() || spec.returns_values
}

/// Whether one command's reply may contain a value any number of times.
#[inline]
pub(super) fn may_repeat_values(spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_many_arguments = args.len() > UNBOUNDED_ARGUMENTS_MAX && returns_values(spec);
    (has_many_arguments || spec.cost() == Cost::Draws) && spec.route != Route::Script
}

impl Store {
    /// Refuses a command that names a large key so often that it would work for far longer than its data justifies.
    #[inline]
    pub(in crate::keyspace) fn check_repeated_keys(
        &self,
        database: Database,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> CommandResult {
        if args.len() > UNBOUNDED_ARGUMENTS_MAX && self.has_costly_repeats(database, spec, args) {
            return Err(errors::KEY_REPEATED.into());
        }
        Ok(())
    }

    /// The longest reply to a script's write that may repeat values. A write cannot run twice, so its reply cannot be measured first.
    pub(in crate::keyspace) fn repeating_reply_bytes_max(
        &self,
        database: Database,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Option<usize> {
        if !spec.is_write() || !may_repeat_values(spec, args) || self.level() < REQUEST_BOUNDS_FROM {
            return None;
        }
        usize::try_from(REPEATED_BYTES_MAX.max(2 * self.distinct_keys_bytes(database, spec, args))).ok()
    }

    #[inline(never)]
    fn has_costly_repeats(&self, database: Database, spec: &CommandSpec, args: Args<'_>) -> bool {
        let works_on_values = spec.cost() != Cost::Constant && !matches!(spec.route, Route::Split(_));
        if !works_on_values || spec.key_step() > 1 || self.level() < REQUEST_BOUNDS_FROM {
            return false;
        }
        let named_bytes = self.keys_bytes(database, spec.key_positions(args).map(|at| args.get(at)));
        named_bytes > REPEATED_BYTES_MAX
            && named_bytes > REPEATED_FACTOR_MAX * self.distinct_keys_bytes(database, spec, args)
    }

    /// The size of a command's keys, each counted once.
    fn distinct_keys_bytes(&self, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
        let mut keys: Vec<&[u8]> = spec.key_positions(args).map(|at| args.get(at)).collect();
        keys.sort_unstable();
        keys.dedup();
        self.keys_bytes(database, keys.into_iter())
    }

    fn keys_bytes<'a>(&self, database: Database, keys: impl Iterator<Item = &'a [u8]>) -> u64 {
        keys.filter_map(|key| self.record(FullKey::new(database, key))).map(Record::bytes).sum()
    }
}

impl Apply<'_> {
    /// Runs a request under the undo log, and rolls it back if `run` stops it or its reply would be too long. A long reply is measured
    /// first, and then built by running the request again: on a fork, if it `may_fork`.
    #[inline(never)]
    pub(super) fn within_bounds(
        &mut self,
        request: Undoable,
        may_fork: bool,
        out: &mut Vec<u8>,
        mut run: impl FnMut(&mut Apply<'_>, &mut Vec<u8>),
    ) -> Applied {
        let work = self.scope.work;
        let limit = self.scope.reply_end.min(out.len() + work.logged_reply_bytes());
        let reply_end = limit.min(out.len() + work.in_place_bytes().min(UNMEASURED_REPLY_BYTES_MAX));
        let measuring = Scope { reply_end, reply_spare: limit - reply_end, ..self.scope };
        let mut is_incomplete = false;
        let start = out.len();
        let mut measured_bytes = 0;
        self.entry.omitted_bytes = 0;
        let applied = self.with(measuring).with_undo(request, out, |apply, out| {
            run(apply, out);
            apply.check_reply(out);
            is_incomplete = apply.entry.omitted_bytes > 0 && !apply.entry.budget.is_stopped();
            if is_incomplete {
                measured_bytes = out.len() + apply.entry.omitted_bytes - start;
                apply.entry.budget.halt(ScriptStop::Missed);
            }
        });
        if !is_incomplete || may_fork && self.steps_in_place().is_some() {
            return applied;
        }
        self.entry.omitted_bytes = 0;
        memory_hook::reserve_reply(out, measured_bytes);
        self.with_undo(request, out, |apply, out| run(apply, out))
    }

    /// Applies a script's command. A read with a long reply runs twice, so that one that would be too long is never built.
    pub(in crate::keyspace) fn apply_measured_first(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Applied {
        let start = out.len();
        let reply_end = start + UNMEASURED_CALL_BYTES_MAX;
        if self.scope.reply_end > reply_end && !spec.is_write() && self.level() >= REQUEST_BOUNDS_FROM {
            let omitted_before = self.entry.omitted_bytes;
            // A long string is left out whole, so all of a reply that fits may be.
            let reply_spare = self.scope.reply_end - start;
            let measuring = Scope { reply_end, reply_spare, ..self.scope };
            let applied = self.with(measuring).apply_command(spec, args, seed, resp3, out);
            if !(1..=reply_spare).contains(&(self.entry.omitted_bytes - omitted_before)) {
                return applied;
            }
            let measured_bytes = out.len() - start + self.entry.omitted_bytes - omitted_before;
            self.entry.omitted_bytes = omitted_before;
            out.truncate(start);
            memory_hook::reserve_reply(out, measured_bytes);
        }
        self.apply_command(spec, args, seed, resp3, out)
    }

    /// Stops the request if its reply would be too long.
    pub(super) fn check_reply(&mut self, out: &[u8]) {
        let omitted = self.entry.omitted_bytes;
        if omitted > self.scope.reply_spare || out.len() + omitted > self.scope.reply_limit() {
            self.entry.budget.halt(ScriptStop::Exceeds(memory::excess_of_reply(self.scope.work)));
        }
    }

    /// Counts what a command has added to the shard, which had `bytes_before`.
    pub(in crate::keyspace) fn count_growth(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        bytes_before: u64,
    ) -> Result<(), Excess> {
        if self.level() < REQUEST_BOUNDS_FROM {
            return Ok(());
        }
        let bytes = self.usage().bytes.cast_signed() - bytes_before.cast_signed();
        self.entry.budget.cost.add_growth(Some(spec.id), bytes, self.scope.is_memory_full)?;
        self.count_changes(spec, args, bytes)
    }
}

#[cfg(test)]
mod tests;
