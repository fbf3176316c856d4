//! `SCAN` in a cross-shard transaction. Its cursors are those of an ordinary `SCAN`: `slot << 32 | position`.
//!
//! The part that holds the cursor's slot scans first. Most pages end within its slots, and are complete. Otherwise every part lists its
//! next keys with their cursors, and the coordinator merges these lists until `COUNT` is used up.

use std::borrow::Cow;

use super::commands::{PendingReply, TxnCall};
use super::parts::{Asked, Halt, Purpose};
use crate::keyspace::Store;
use crate::keyspace::call::{ErrorReply, meter};
use crate::keyspace::commands::element_scan::{ScanOptions, begin_page};
use crate::keyspace::commands::keys::scan_number;
use crate::keyspace::store::cold::Depth;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::planted::{self, Bug};
use crate::protocol::internal::txn::{Operation, OperationAnswer, ScannedKey};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, request_of};
use crate::protocol::wire::Wire;
use crate::protocol::{errors, glob};
use crate::topology::{Database, Level, Slot};

/// The cursor after the last slot.
const END: u64 = u64::MAX;
/// A part lists about this many of the keys that do not match, so that a huge `COUNT` does not make a huge answer.
const UNMATCHED_MAX: u64 = 4096;
/// The number of consecutive pages that have the requested size.
const EXACT_PAGES: u32 = 8;
/// Later pages grow up to this size, which a script can still pass to `unpack`.
const GROWN_COUNT_MAX: u64 = 1000;

/// Recognizes a script that scans page after page. Each page costs it a round trip while all shards are locked, so the pages grow.
/// The coordinator follows it across shards. A participant follows the scans that it answers alone.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScanStreak {
    next: u64,
    pages: u32,
}

impl ScanStreak {
    fn page_size(&mut self, cursor: u64, count: u64) -> u64 {
        self.pages = if cursor == self.next { self.pages + 1 } else { 1 };
        let factor = 2_u64.saturating_pow(self.pages.saturating_sub(EXACT_PAGES));
        count.saturating_mul(factor).min(GROWN_COUNT_MAX).max(count)
    }
}

fn parse(args: Args<'_>, level: Level) -> Result<(u64, ScanOptions<'_>), ErrorReply> {
    Ok((scan_number(args.get(1)).ok_or(errors::INVALID_CURSOR)?, ScanOptions::parse(args, level)?))
}

/// The same `SCAN` with another cursor and count. The last `COUNT` applies.
fn rewritten(args: Args<'_>, cursor: u64, count: u64) -> Vec<u8> {
    let cursor = cursor.to_string();
    let count = count.to_string();
    let mut words = vec![args.name(), cursor.as_bytes()];
    words.extend(args.from(2));
    words.extend([b"COUNT", count.as_bytes()]);
    request_of(&words)
}

impl TxnCall<'_> {
    pub(super) fn scan(&mut self) -> Result<PendingReply, Halt> {
        let (cursor, options) = match parse(self.args, Level::OLDEST) {
            Ok(parsed) => parsed,
            Err(error) => return Ok(PendingReply::error(&error)),
        };
        let (database, request) = (self.selection.database, self.args.bytes());
        let first = Slot::of_cursor(cursor).map_or(0, |slot| self.parts.of(slot));
        let mut streak = self.parts.scan_streak();
        let count = streak.page_size(cursor, options.count);
        let grown = (count > options.count).then(|| rewritten(self.args, cursor, count));
        let operation = Operation::Scan { database, is_alone: true, request: grown.as_deref().unwrap_or(request) };
        let alone = self.parts.ask(first, Purpose::Answer, operation)?;
        let mut each = Vec::new();
        if let OperationAnswer::Scanned { next, .. } = self.parts.answer(alone)?
            && Slot::of_cursor(next).is_some_and(|slot| self.parts.of(slot) != first)
        {
            // With the grown count, every shard would list that many keys.
            let rest = grown.is_some().then(|| rewritten(self.args, next, options.count));
            let request = rest.as_deref().unwrap_or(request);
            each = self.ask_all(Operation::Scan { database, is_alone: false, request })?;
        }
        for asked in std::iter::once(&alone).chain(&each) {
            if !matches!(self.parts.answer(*asked)?, OperationAnswer::Scanned { .. }) {
                return self.parts.reply(*asked).map(|_| PendingReply::Of(*asked));
            }
        }
        let mut found = Vec::new();
        if each.is_empty() || grown.is_some() && !planted::is(Bug::GrownPageDropped) {
            streak.next = self.merge_pages(&[alone], u64::MAX, &mut found);
        }
        if !each.is_empty() {
            streak.next = self.merge_pages(&each, options.count, &mut found);
        }
        let mut reply = Vec::new();
        let mut writer = ReplyWriter::new(&mut reply, self.resp3);
        begin_page(&mut writer, if streak.next == END { 0 } else { streak.next }, found.len());
        found.into_iter().for_each(|key| writer.bulk(key));
        self.parts.note_scan(alone, streak);
        Ok(PendingReply::Ready(reply))
    }

    /// Appends the keys of these answers in cursor order, until `count` is used up. Returns the cursor after them.
    fn merge_pages<'a>(&'a self, each: &[Asked], count: u64, found: &mut Vec<&'a [u8]>) -> u64 {
        let (mut end, mut listed) = (END, Vec::new());
        for asked in each {
            if let Ok(OperationAnswer::Scanned { next, keys }) = self.parts.answer(*asked) {
                end = end.min(next);
                listed.extend(ScannedKey::all_in(keys));
            }
        }
        listed.sort_by_key(|it| it.cursor);
        let (mut visited, mut last) = (0_u64, None);
        for ScannedKey { cursor, weight, key } in listed {
            if cursor >= end || visited >= count && last != Some(cursor) {
                end = end.min(cursor);
                break;
            }
            (visited, last) = (visited.saturating_add(weight.into()), Some(cursor));
            found.extend(key);
        }
        end
    }
}

impl Store {
    /// Prepares [`Operation::Scan`]: appends the page's [`ScannedKey`]s, and returns the cursor after them. A part that scans alone passes
    /// its `streak`.
    pub(super) fn scan_part(
        &self,
        database: Database,
        args: Args<'_>,
        mut streak: Option<&mut ScanStreak>,
        keys: &mut Vec<u8>,
    ) -> Result<u64, ErrorReply> {
        let (from, options) = parse(args, self.level())?;
        let Some(first) = Slot::of_cursor(from) else { return Ok(END) };
        let (count, end, stride) = match &mut streak {
            Some(streak) => (streak.page_size(from, options.count), self.owned().next_out(first.index()), u64::MAX),
            None => (options.count, None, options.count.div_ceil(UNMATCHED_MAX)),
        };
        let end = end.map_or(END, Slot::cursor);
        let matcher = glob::Matcher::at_level(options.pattern, self.level());
        let matches = |record: &Record| {
            options.type_name.is_none_or(|name| record.value.type_name().as_bytes().eq_ignore_ascii_case(name))
                && matcher.matches(record.key())
        };
        let (mut visited, mut weight, mut last, mut next) = (0, 0, None, end);
        for (cursor, record, is_live) in self.records_from(database, first, from).take_while(|it| it.0 < end) {
            if visited >= count && last != Some(cursor) {
                next = cursor;
                break;
            }
            meter::charge(meter::ITEM_STEPS)?;
            (visited, weight, last) = (visited + 1, weight + 1, Some(cursor));
            let key = (is_live && matches(&record)).then(|| record.key());
            if key.is_some() || u64::from(weight) >= stride {
                ScannedKey { cursor, weight: std::mem::take(&mut weight), key }.put(keys);
            }
        }
        matcher.finish()?;
        streak.into_iter().for_each(|streak| streak.next = next);
        Ok(next)
    }

    /// The records from the cursor `from` on, which is in the slot `first`. Each comes with its cursor, and whether it is unexpired.
    fn records_from(
        &self,
        database: Database,
        first: Slot,
        from: u64,
    ) -> impl Iterator<Item = (u64, Cow<'_, Record>, bool)> {
        let occupied = self.occupied();
        let slots = std::iter::successors(occupied.next_in(first.index()), |slot| occupied.next_in(slot.index() + 1));
        let tables = slots.filter_map(move |slot| {
            let data = self.slot(slot)?;
            Some((slot, data.table(database)?, data.expired_until_ms(database, self.log_time())))
        });
        tables.flat_map(move |(slot, table, now_ms)| {
            let start = HashPosition(from.saturating_sub(slot.cursor()) as u32);
            self.reader().records_from(table, start, Depth::Head).map(move |record| {
                let (cursor, is_live) = (slot.cursor() | u64::from(record.position.0), !record.is_expired(now_ms));
                (cursor, record, is_live)
            })
        })
    }
}
