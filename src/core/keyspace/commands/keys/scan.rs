//! SCAN: iterates over the slots in order, and within each slot in hash order.
//!
//! A cursor is `slot << 32 | position`, the point at which to resume, and stays valid across insertions and removals. All keys with one
//! position are returned together, so a key that exists throughout the scan is returned exactly once. A shard stops at the first slot that
//! it does not own or that is locked, and the proxy sends the cursor to that slot's owner
//! (docs/internals/consistency.md: each slot once, R15). The scan of a whole (single-slot) database begins and ends in its one slot.

use std::borrow::Cow;

use super::super::element_scan::{ScanOptions, begin_page};
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, meter};
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::protocol::resp::request::Args;
use crate::protocol::{errors, glob};
use crate::topology::slot::{CURSOR_SLOT_SHIFT, SLOT_COUNT, Slot};

pub const COMMANDS: Commands = &[("scan", Read(scan))];

/// The working memory of a key in a list that grows.
const FOUND_BYTES: usize = 48;

/// The point at which a scan resumes. Past the last slot, the scan is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    slot: usize,
    position: u64,
}

impl Cursor {
    fn parse(text: &[u8]) -> Option<Self> {
        scan_number(text).map(Self::from_number)
    }

    const fn from_number(number: u64) -> Self {
        let slot = match Slot::of_cursor(number) {
            Some(slot) => slot.index(),
            None => SLOT_COUNT,
        };
        Self { slot, position: number & ((1 << CURSOR_SLOT_SHIFT) - 1) }
    }

    /// The cursor as the client sees it: 0 at the end.
    fn number(self) -> u64 {
        Slot::new(self.slot as u16).map_or(0, |slot| slot.cursor() | self.position)
    }
}

/// Parses a cursor as Redis does, accepting whatever `strtoul` accepts.
pub fn scan_number(text: &[u8]) -> Option<u64> {
    // A C string ends at its first zero byte.
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        [] => return Some(0),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = digits.iter().try_fold(0_u64, |number, digit| {
        number.checked_mul(10).and_then(|number| number.checked_add(u64::from(digit - b'0')))
    })?;
    Some(if negative { number.wrapping_neg() } else { number })
}

/// The slot at which this SCAN resumes. Returns `None` if the cursor identifies no slot; the command handles that case itself.
pub fn scan_slot(args: Args<'_>) -> Option<Slot> {
    let cursor = Cursor::parse(args.get(1))?;
    u16::try_from(cursor.slot).ok().and_then(Slot::new)
}

fn scan(call: &mut ReadCall<'_>) -> CommandResult {
    let cursor = Cursor::parse(call.args.get(1)).ok_or(errors::INVALID_CURSOR)?;
    let options = ScanOptions::parse(call.args, call.keyspace.level())?;
    let (matcher, mut found) = (glob::Matcher::at_level(options.pattern, call.keyspace.level()), Vec::new());
    let next = walk(call, cursor, options.count, |record| {
        let has_type =
            options.type_name.is_none_or(|name| record.value.type_name().as_bytes().eq_ignore_ascii_case(name));
        if has_type && matcher.matches(record.key()) && meter::try_hold(FOUND_BYTES) {
            found.push(record);
        }
    });
    matcher.finish()?;
    // This fails if a key was left out above.
    meter::hold(0)?;
    begin_page(&mut call.reply, next.number(), found.len());
    found.iter().for_each(|record| call.reply.bulk(record.key()));
    Ok(())
}

/// Visits about `count` records starting at `cursor`. Returns the next cursor.
fn walk<'a>(call: &ReadCall<'a>, cursor: Cursor, count: u64, mut visit: impl FnMut(Cow<'a, Record>)) -> Cursor {
    let (keyspace, database) = (call.keyspace, call.selection.database);
    let (mut from, end) = match database.home() {
        Some(home) => (Cursor { slot: home.index(), ..cursor }, home.index() + 1),
        None => {
            let closed = [keyspace.owned().next_out(cursor.slot), keyspace.ledger().next_closed(cursor.slot)];
            (cursor, closed.into_iter().flatten().map(Slot::index).min().unwrap_or(SLOT_COUNT))
        }
    };
    let (mut visited, mut last) = (0, None);
    while let Some(slot) = keyspace.occupied().next_in(from.slot).filter(|slot| slot.index() < end) {
        meter::spend(meter::ITEM_STEPS);
        let start = if slot.index() == from.slot { from.position } else { 0 };
        let data = keyspace.slot(slot);
        let table = data.and_then(|data| data.table(database));
        let now_ms = data.map_or(0, |data| data.expired_until_ms(call.selection.database, call.clock));
        let start = u32::try_from(start).ok().map(HashPosition);
        let rest = table.zip(start).map(|(table, start)| keyspace.reader().records_from(table, start, Depth::Head));
        for record in rest.into_iter().flatten() {
            if visited >= count && last != Some(record.position) || !meter::spend(meter::ITEM_STEPS) {
                return Cursor { slot: slot.index(), position: u64::from(record.position.0) };
            }
            (visited, last) = (visited + 1, Some(record.position));
            if !record.is_expired(now_ms) {
                visit(record);
            }
        }
        (from, last) = (Cursor { slot: slot.index() + 1, position: 0 }, None);
    }
    Cursor { slot: if database.is_whole() { SLOT_COUNT } else { end.max(from.slot) }, position: 0 }
}
