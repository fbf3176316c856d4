//! The worst-case work of one command, in steps.
//!
//! The [prices] of scripts do not suffice. They leave out ranges and counts, which a script pays for
//! afterward, and they charge some quick commands for all of a large key.

use super::prices::{self, PLACE_STEPS, SEARCH_STEPS, items};
use crate::keyspace::Store;
use crate::keyspace::call::meter;
use crate::keyspace::call::meter::as_u64::{BUILD_STEPS, ITEM_STEPS};
use crate::keyspace::commands::arguments::index_range;
use crate::keyspace::commands::{bloom, geo, json, sorted_sets, streams};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::{Bloom, Collection, Json, List, SortedSet, Stream, Value};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, Cost, Route, Work};
use crate::protocol::internal::hosted::{Hosted, copy_limit};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::Database;

/// A search in a list is tried on this many elements, because most end early.
const PROBED_MAX: usize = 256;
/// The most that the length of a pattern multiplies the cost of matching a key.
const PATTERN_FACTOR_MAX: u64 = 256;

/// How a command combines sets or sorted sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

impl SetOperation {
    fn of(spec: &CommandSpec) -> Option<Self> {
        match spec.name {
            "sinter" | "sintercard" | "sinterstore" | "zinter" | "zintercard" | "zinterstore" => {
                Some(Self::Intersection)
            }
            "sdiff" | "sdiffstore" | "zdiff" | "zdiffstore" => Some(Self::Difference),
            _ => (spec.cost() == Cost::Combines).then_some(Self::Union),
        }
    }
}

pub const fn of_bytes(bytes: usize) -> u64 {
    meter::of_bytes(bytes) as u64
}

/// The cost of copying `count` items of average size, and spending `each` on every one.
fn of_items(value: &Value, count: u64, each: u64) -> u64 {
    count.saturating_mul(each + of_bytes(value.heap_bytes() / items(value).max(1) as usize))
}

fn of_all(value: &Value, each: u64) -> u64 {
    of_items(value, items(value), each)
}

/// The cost of rebuilding all values that a command names.
fn of_contents(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
    Command { store, database, spec, args }.values().flatten().map(|value| of_all(value, BUILD_STEPS)).sum()
}

/// What a command costs in addition if some of its keys are copies from other shards, of `guest_bytes` in all.
pub fn of_hosting(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>, guest_bytes: u64) -> u64 {
    match (spec.work(), SetOperation::of(spec)) {
        (Work::Unites, _) => guest_bytes / ITEM_STEPS,
        // The smallest operand bounds the work and the result.
        (_, Some(SetOperation::Intersection)) => guest_bytes * ITEM_STEPS.max(args.len() as u64),
        _ => guest_bytes * ITEM_STEPS + of_contents(store, database, spec, args),
    }
}

pub fn of_command(store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
    let command = Command { store, database, spec, args };
    let find = |key: &[u8]| Stream::of(&store.resident(FullKey::new(database, key))?.value);
    let work = match spec.cost() {
        Cost::Constant if spec.compares_digest(args) => command.value(1).map(|value| of_bytes(value.heap_bytes())),
        Cost::Constant => None,
        Cost::Edits => store.reach(args, database).map(|reach| of_bytes((reach.bytes - reach.present_bytes) as usize)),
        Cost::Bits => command.bits(),
        Cost::Renames => {
            let shifted = command.value(1).filter(|value| store.has_shifts() && value.next_field_expiry().is_some());
            shifted.map(|value| of_all(value, 2 * BUILD_STEPS))
        }
        Cost::Passes => command.value(1).map(|value| of_all(value, ITEM_STEPS)),
        Cost::Seeks => command.seeks(),
        Cost::ListRange => command.list_range(),
        Cost::SortedRange => command.sorted_range(),
        Cost::Pops => command.pops(),
        Cost::Draws => command.draws(),
        Cost::Matches => command.matches(),
        Cost::Combines => command.combines(),
        Cost::Searches => Some(geo::candidates(store, database, spec, args) * PLACE_STEPS / 2),
        Cost::Streams => {
            let searches = streams::searches(spec, args, store.level(), find).saturating_mul(SEARCH_STEPS);
            Some(searches.saturating_add(streams::listing_steps(spec, args, find).unwrap_or(0)))
        }
        Cost::Documents => Some(json::worst_steps(spec, args, |at| command.value(at).and_then(Json::of))),
        Cost::Filters => Some(command.items() * command.item_steps()),
        Cost::Copies => Some(command.copies()),
        Cost::Hosts => command.hosts(),
        Cost::Prepaid => return store.price_in_advance(database, spec, args),
        Cost::Priced => return prices::of_command(store, database, spec, args),
    };
    let each = if spec.group == CommandGroup::List { ITEM_STEPS } else { SEARCH_STEPS };
    work.unwrap_or(0).saturating_add(each * args.len() as u64)
}

/// A command and the state that it will find. Its methods return `None` where it will do next to nothing.
#[derive(Clone, Copy)]
struct Command<'a> {
    store: &'a Store,
    database: Database,
    spec: &'a CommandSpec,
    args: Args<'a>,
}

impl<'a> Command<'a> {
    fn value(self, at: usize) -> Option<&'a Value> {
        Some(&self.store.resident(FullKey::new(self.database, self.args.from(at).next()?))?.value)
    }

    fn values(self) -> impl Iterator<Item = Option<&'a Value>> {
        self.spec.key_positions(self.args).map(move |at| self.value(at))
    }

    fn filter(self) -> Option<&'a Bloom> {
        self.value(1).and_then(Bloom::of)
    }

    /// At least the number of items of a `BF.` command.
    const fn items(self) -> u64 {
        self.args.len() as u64 - 2
    }

    fn item_steps(self) -> u64 {
        bloom::item_steps_after(self.spec, self.args, self.filter())
    }

    fn number(self, at: usize) -> Option<i64> {
        self.args.from(at).next().and_then(parse_i64)
    }

    /// The last value of an option. An invalid request may have none.
    fn option(self, word: &str) -> Option<usize> {
        (2..self.args.len()).rfind(|at| self.args.is(at - 1, word))
    }

    fn copies(self) -> u64 {
        let bytes_max = copy_limit(self.args);
        self.values().flatten().map(|value| value.heap_bytes().min(bytes_max) as u64 / ITEM_STEPS).sum()
    }

    fn hosts(self) -> Option<u64> {
        let (Self { store, database, .. }, mut spans) = (self, Vec::new());
        let Hosted { spec, args, guests } = Hosted::of(self.args, &mut spans)?;
        if spec.route == Route::Script {
            // A slow script is left to a coordinator.
            return Some(guests.len() as u64 * ITEM_STEPS);
        }
        let hosting = of_hosting(store, database, spec, args, guests.len() as u64);
        Some(of_command(store, database, spec, args).saturating_add(hosting))
    }

    fn bits(self) -> Option<u64> {
        let Value::String(text) = self.value(1)? else { return None };
        let first = if self.spec.name == "bitpos" { 3 } else { 2 };
        let units = if self.args.is(first + 2, "bit") { 8 } else { 1 };
        let (start, end) = (self.number(first).unwrap_or(0), self.number(first + 1).unwrap_or(-1));
        Some(of_bytes(index_range(start, end, text.len() * units).len() / units) * ITEM_STEPS)
    }

    fn seeks(self) -> Option<u64> {
        let (value, args) = (self.value(1)?, self.args);
        let list = List::of(value)?;
        // The sought element, and whether the search ends at its first occurrence from the head (1) or the tail (-1).
        let (wanted, direction) = match self.spec.name {
            "lrem" => (args.get(3), self.number(2)?),
            "linsert" => (args.get(3), 1),
            _ => (args.get(2), i64::from(args.len() == 3)),
        };
        let ends_early = list.len() > PROBED_MAX * 4
            && match direction {
                1 => list.iter().take(PROBED_MAX).any(|element| element == wanted),
                -1 => list.iter().rev().take(PROBED_MAX).any(|element| element == wanted),
                _ => false,
            };
        (!ends_early).then(|| of_all(value, if direction.unsigned_abs() == 1 { 1 } else { ITEM_STEPS }))
    }

    fn list_range(self) -> Option<u64> {
        let (value, start, end) = (self.value(1)?, self.number(2)?, self.number(3)?);
        let length = List::of(value)?.len();
        let count = index_range(start, end, length).len();
        Some(match self.spec.is_write() {
            true => of_items(value, meter::of_cutting(length - count, length) as u64, 1),
            false => of_items(value, count as u64, ITEM_STEPS),
        })
    }

    fn sorted_range(self) -> Option<u64> {
        let value = self.value(if self.spec.name == "zrangestore" { 2 } else { 1 })?;
        let count = sorted_sets::selected_count(self.spec, self.args, SortedSet::of(value)?) as u64;
        Some(of_items(value, count, if self.spec.is_write() { BUILD_STEPS } else { 2 * ITEM_STEPS }))
    }

    fn pops(self) -> Option<u64> {
        let at = if self.spec.name.ends_with("mpop") { self.option("count")? } else { 2 };
        let count = self.args.from(at).next().map(|count| parse_i64(count).map_or(u64::MAX, i64::unsigned_abs))?;
        let popping = |value: &Value| {
            let each = match value {
                Value::List(_) => ITEM_STEPS,
                Value::Queue(_) => PLACE_STEPS,
                _ => BUILD_STEPS,
            };
            of_items(value, count.min(items(value)), each)
        };
        self.values().flatten().map(popping).max()
    }

    fn draws(self) -> Option<u64> {
        let (count, value) = (self.number(2)?, self.value(1)?);
        let most = if count < 0 { u64::MAX } else { items(value) };
        Some(of_items(value, count.unsigned_abs().min(most), SEARCH_STEPS))
    }

    fn matches(self) -> Option<u64> {
        let is_keys = self.spec.id == CommandId::Keys;
        let pattern = if is_keys { Some(1) } else { self.option("match") }.map_or(&[][..], |at| self.args.get(at));
        // What follows a star is compared again at every position.
        let retried = pattern.iter().skip_while(|byte| **byte != b'*').count() as u64;
        let each = ITEM_STEPS * (1 + retried / 4).min(PATTERN_FACTOR_MAX);
        let asked = self.option("count").and_then(|at| self.number(at)).map_or(10, i64::unsigned_abs);
        Some(match self.spec.id {
            CommandId::Keys => self.store.keys_of(self.database).all * each,
            CommandId::Scan => self.store.keys_of(self.database).all.min(asked) * each,
            _ => self.value(1).map(|value| of_items(value, items(value).min(asked), each))?,
        })
    }

    fn combines(self) -> Option<u64> {
        let skipped = usize::from(self.spec.is_write());
        let inputs = || self.values().skip(skipped);
        let each = BUILD_STEPS + SEARCH_STEPS * inputs().count() as u64;
        match SetOperation::of(self.spec)? {
            SetOperation::Intersection => inputs().map(|input| input.map_or(0, |value| of_all(value, each))).min(),
            SetOperation::Difference => inputs().next()?.map(|first| of_all(first, each)),
            SetOperation::Union => Some(inputs().flatten().map(|value| of_all(value, BUILD_STEPS)).sum()),
        }
    }
}
