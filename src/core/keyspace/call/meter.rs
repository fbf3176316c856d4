//! Meters the work of a command, and cuts the command short once its script's budget or its engine's allowance is spent.
//!
//! A command whose work depends on the data reports it here, before or while it does the work. Outside of [`metered`] that has no effect.
//! After a cut the reply and the keys may be in any valid state, because the request is stopped and rolled back.
//!
//! Working memory is counted in the same way, by [`hold`]. A command must hold all that it needs before its first change or reply.
//!
//! Invariant: a charge depends only on the request and on the items of values. It never depends on the shape of a tree, or on whether two
//! values share memory, because those differ on a replica that was loaded from a snapshot. Changing a charge requires a new feature level.

use std::cell::Cell;

use super::ErrorReply;
use crate::keyspace::call::CommandResult;
use crate::memory_hook;
use crate::protocol::errors;
use crate::protocol::work_limit::WorkLimit;

/// The cost of copying an item, or of formatting a number.
pub const ITEM_STEPS: usize = 4;
/// The cost of inserting an item at an arbitrary position, or of removing one.
pub const BUILD_STEPS: usize = 40;
/// The cost of changing the state of a task or of a stream's delivery, which several indexes record.
pub const TASK_STEPS: usize = 100;
/// The bytes that are compared, hashed or copied in one step.
const BYTES_PER_STEP: usize = 64;

/// The same costs, in the type of step budgets.
pub mod as_u64 {
    pub const ITEM_STEPS: u64 = super::ITEM_STEPS as u64;
    pub const BUILD_STEPS: u64 = super::BUILD_STEPS as u64;
}

/// Clients never see this, since the script is stopped.
pub const CUT_SHORT: &str = "ERR Script ran for too long and was stopped; it has changed nothing";

/// What changing one item copies of a collection that the undo log or a fork shares.
pub const LEAF_BYTES: u64 = 3 << 10;

thread_local! {
    /// Inside [`metered`], one more than the steps that remain. So zero means that the budget is exceeded.
    static LEFT: Cell<Option<u64>> = const { Cell::new(None) };
    /// Inside [`holding`], one more than the bytes that remain.
    static BYTES_LEFT: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Runs a command, and returns the steps that it reported. They exceed `steps_max` if it was cut short.
///
/// An enclosing section counts the same steps, and may cut the command short earlier. Its caller must then discard all results.
pub fn metered<R>(steps_max: u64, command: impl FnOnce() -> R) -> (R, u64) {
    let outer = LEFT.get();
    let given = steps_max.saturating_add(1).min(outer.unwrap_or(u64::MAX));
    LEFT.set(Some(given));
    let result = command();
    let steps = given - LEFT.get().unwrap_or(0);
    LEFT.set(outer.map(|left| left - steps));
    (result, steps)
}

/// Ends the [`metered`] and [`holding`] sections that have panicked.
pub fn stop_metering() {
    LEFT.set(None);
    BYTES_LEFT.set(None);
}

/// Runs a command that may [hold] so much memory. If it fails for lack of that, the error says so.
pub fn holding<T>(limit: WorkLimit, command: impl FnOnce() -> Result<T, ErrorReply>) -> Result<T, ErrorReply> {
    let outer = BYTES_LEFT.replace(limit.is_set().then(|| limit.0 + 1));
    let result = command();
    let is_exceeded = BYTES_LEFT.replace(outer) == Some(0);
    result.map_err(|error| if is_exceeded { errors::WORKING_MEMORY.into() } else { error })
}

/// A reference to an item, in a list that grows and is sorted.
pub const LISTED_BYTES: u64 = 48;
/// What a member of a new sorted set takes besides its bytes, while the set is built.
pub const SCORED_BYTES: u64 = 64;

/// What removing so many scattered items copies of a value of this size.
pub fn of_removing(value_bytes: u64, count: u64) -> u64 {
    count * LISTED_BYTES + (count * LEAF_BYTES).min(value_bytes)
}

/// Whether the running command has a limit on the memory that it may [hold].
pub fn is_holding() -> bool {
    BYTES_LEFT.get().is_some()
}

/// Counts memory that the command is about to allocate, until it ends. Returns whether it may. A fork may have to wait here.
#[inline]
pub fn try_hold(bytes: usize) -> bool {
    const STEP_BYTES: u64 = memory_hook::STEP_BYTES as u64;
    let Some(before) = BYTES_LEFT.get() else { return true };
    let left = before.saturating_sub(bytes as u64);
    BYTES_LEFT.set(Some(left));
    if left > 0 && left / STEP_BYTES != before / STEP_BYTES {
        memory_hook::announce(bytes);
    }
    left > 0
}

#[inline]
pub fn hold(bytes: usize) -> CommandResult {
    if try_hold(bytes) { Ok(()) } else { Err(errors::WORKING_MEMORY.into()) }
}

/// Reports work. Returns whether the command may continue.
#[inline]
pub fn spend(steps: usize) -> bool {
    let Some(left) = LEFT.get() else { return true };
    let left = left.saturating_sub(steps as u64);
    LEFT.set(Some(left));
    left > 0
}

/// Like [`spend`], for a command that has not changed anything yet.
#[inline]
pub fn charge(steps: usize) -> CommandResult {
    if spend(steps) { Ok(()) } else { Err(CUT_SHORT.into()) }
}

/// Reports the comparison of a list's element with the one that is sought. Returns whether the search may continue.
#[inline]
pub fn spend_on_comparison(element: &[u8], wanted: &[u8]) -> bool {
    let start = ..BYTES_PER_STEP;
    let is_long = wanted.len() > BYTES_PER_STEP && element.len() == wanted.len() && element[start] == wanted[start];
    spend(if is_long { 1 + of_bytes(wanted.len()) } else { 1 })
}

pub const fn of_bytes(bytes: usize) -> usize {
    bytes / BYTES_PER_STEP
}

/// The cost of looking up a member among `len` members.
pub const fn of_lookup(member: &[u8], len: usize) -> usize {
    of_search(len) + of_bytes(member.len())
}

pub const fn of_search(len: usize) -> usize {
    2 + (len + 1).ilog2() as usize
}

/// The cost of drawing `count` times from `len` members.
pub const fn of_draws(count: usize, len: usize) -> usize {
    count.saturating_mul(of_search(len))
}

pub const fn of_sorting(count: usize) -> usize {
    count * of_search(count)
}

/// The cost of removing a range of `count` out of `len` items. A tree visits the shorter of the two parts, and frees whole leaves.
pub fn of_cutting(count: usize, len: usize) -> usize {
    count.min(len - count) + count / 16
}

/// The cost of building a sorted set.
pub fn of_sorted_set(members: &[(&[u8], f64)]) -> usize {
    members.iter().map(|(member, _)| BUILD_STEPS + of_bytes(member.len())).sum()
}
