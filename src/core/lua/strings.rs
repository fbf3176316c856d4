//! The arena that holds the bytes of all strings in a run. Bytes that belong to a string never change.
//!
//! Strings are not interned, so code and replies are loaded with a single copy. A substring shares its parent's bytes. A string that keeps
//! growing, as in `s = s .. x`, gets spare capacity, because its copies would soon exhaust the run's steps.

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use super::arena::Marks;
use super::byte_arena::ByteArena;
use super::meter::{MemoryArea, StepMeter, price, size};
use super::{LuaResult, LuaString, LuaValue};

/// Short strings are hashed on creation, and never grow in place.
const SHORT_BYTES_MAX: usize = 128;
/// Up to this length, comparing strings is faster than looking up a cached result.
const COMPARED_BYTES_MAX: usize = 512;
const ANSWERS_MAX: usize = 1 << 16;

#[derive(Default)]
pub struct StringArena {
    bytes: ByteArena,
    /// Invariant: in ascending order.
    regions: Vec<Region>,
    /// Cached hashes and comparison results. C Lua interns strings, so programs expect repeated lookups to be cheap.
    answers: RefCell<BTreeMap<Question, u32>>,
}

/// A cache key: a hash or equality query about a long string.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    start: u32,
    len: u32,
    /// The start of the string to compare with, or `None` to ask for the hash.
    other: Option<u32>,
}

/// The buffer of a long result of `..`. The part of `whole` outside `used` is spare capacity.
struct Region {
    whole: Range<usize>,
    used: Range<usize>,
}

/// The string hash of Redis's Lua, which determines the order of `pairs`.
pub fn hash_bytes(bytes: &[u8]) -> u32 {
    let mix = |hash: u32, byte: &u8| hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add(u32::from(*byte));
    bytes.iter().rev().fold(bytes.len() as u32, mix)
}

/// Truncates at the first zero byte, like a C string.
pub fn before_nul(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

/// C's `isspace`, which includes the vertical tab.
pub fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

impl StringArena {
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        super::state::cut_back(&mut self.regions, 0);
        self.answers.get_mut().clear();
    }

    #[inline]
    pub fn get(&self, string: LuaString) -> &[u8] {
        self.bytes.get(string.range())
    }

    pub const fn page_after(&mut self, bytes: usize, page_bytes: usize) {
        self.bytes.page_after(bytes, page_bytes);
    }

    pub const fn page_count(&self) -> usize {
        self.bytes.page_count()
    }

    #[inline]
    pub fn mark(&self, string: LuaString, pages: &mut Marks) {
        if let Some(page) = self.bytes.page_of(&string.range()) {
            pages.add(page);
        }
    }

    /// Frees the unmarked pages and their regions. Returns their size.
    pub fn sweep(&mut self, pages: &Marks) -> usize {
        let regions = self.regions.len();
        self.regions.retain(|region| self.bytes.page_of(&region.whole).is_none_or(|page| pages.has(page)));
        (regions - self.regions.len()) * size::REGION + self.bytes.sweep(pages)
    }

    pub fn add(&mut self, bytes: &[u8], meter: &mut StepMeter) -> LuaResult<LuaString> {
        let start = self.append(bytes, meter)?;
        Ok(self.string_at(start..self.len(), meter))
    }

    /// Appends bytes to the arena, and returns their offset.
    pub fn append(&mut self, bytes: &[u8], meter: &mut StepMeter) -> LuaResult<usize> {
        meter.allocate(bytes.len())?;
        self.bytes.append(bytes);
        Ok(self.len() - bytes.len())
    }

    pub fn part(&self, string: LuaString, part: Range<usize>, meter: &StepMeter) -> LuaString {
        let start = string.start as usize;
        meter.touch(MemoryArea::Text((start + part.start) as u32));
        self.string_at(start + part.start..start + part.end, meter)
    }

    pub fn repeat(&mut self, string: LuaString, times: usize, meter: &mut StepMeter) -> LuaResult<LuaString> {
        let (start, len) = (self.len(), string.len().saturating_mul(times));
        meter.allocate(len)?;
        self.bytes.append_zeros(len);
        if len > 0 {
            self.bytes.copy(string.range(), start);
        }
        let mut done = string.len();
        while done < len {
            self.bytes.copy(start..start + done.min(len - done), start + done);
            done *= 2;
        }
        Ok(self.string_at(start..start + len, meter))
    }

    /// Concatenates the values that are strings.
    pub fn join(&mut self, values: &[LuaValue], meter: &mut StepMeter) -> LuaResult<LuaString> {
        let parts =
            values.iter().filter_map(|value| if let LuaValue::String(part) = value { Some(*part) } else { None });
        let (mut len, mut longest, mut before) = (0, LuaString::default(), 0);
        for part in parts.clone() {
            meter.touch(MemoryArea::Text(part.start));
            if part.len > longest.len {
                (longest, before) = (part, len);
            }
            len += part.len();
        }
        meter.spend(values.len());
        if len == longest.len() {
            return Ok(longest);
        }
        let start = if len <= SHORT_BYTES_MAX {
            meter.allocate(len)?;
            self.bytes.append_zeros(len);
            self.len() - len
        } else {
            self.make_room(longest, before, len - before - longest.len(), meter)?
        };
        let mut at = start;
        for part in parts {
            if at != part.start as usize {
                self.bytes.copy(part.range(), at);
            }
            at += part.len();
        }
        Ok(self.string_at(start..at, meter))
    }

    /// Reserves space for `core` with `before` and `after` extra bytes, in place if its region has capacity. Returns the start offset.
    fn make_room(&mut self, core: LuaString, before: usize, after: usize, meter: &mut StepMeter) -> LuaResult<usize> {
        meter.spend(price::ALLOCATION);
        let (Range { start, end }, len) = (core.range(), before + core.len() + after);
        let (mut room_before, mut room_after) = (0, 0);
        let index = self.regions.partition_point(|region| region.whole.end <= start);
        if let Some(Region { whole, used }) = self.regions.get_mut(index)
            && (before == 0 || used.start == start)
            && (after == 0 || used.end == end)
        {
            if whole.start + before <= start && end + after <= whole.end {
                *used = used.start.min(start - before)..used.end.max(end + after);
                return Ok(start - before);
            }
            // The side that is not growing now keeps its spare capacity, because appends and prepends may alternate.
            room_before = if before > 0 { len / 2 } else { (used.start - whole.start).min(len / 2) };
            room_after = if after > 0 { len / 2 } else { (whole.end - used.end).min(len / 2) };
        }
        meter.allocate(room_before + len + room_after + size::REGION)?;
        let start = self.len() + room_before;
        let whole = self.len()..start + len + room_after;
        self.bytes.append_zeros(whole.len());
        self.regions.push(Region { whole, used: start..start + len });
        Ok(start)
    }

    #[inline]
    fn string_at(&self, range: Range<usize>, meter: &StepMeter) -> LuaString {
        let mut string = LuaString { start: range.start as u32, len: range.len() as u32, hash: 0 };
        if range.len() <= SHORT_BYTES_MAX {
            meter.spend(range.len() / price::SCANNED_BYTES_PER_STEP);
            string.hash = hash_bytes(self.bytes.get(range));
        }
        string
    }

    #[inline]
    pub fn hash(&self, string: LuaString, meter: &StepMeter) -> u32 {
        if string.hash != 0 { string.hash } else { self.hash_long(string, meter) }
    }

    #[cold]
    fn hash_long(&self, string: LuaString, meter: &StepMeter) -> u32 {
        self.remembered(Question { start: string.start, len: string.len, other: None }, meter, || {
            meter.spend(string.len() / price::SCANNED_BYTES_PER_STEP);
            hash_bytes(self.get(string))
        })
    }

    fn remembered(&self, question: Question, meter: &StepMeter, answer: impl FnOnce() -> u32) -> u32 {
        let mut answers = self.answers.borrow_mut();
        if answers.len() == ANSWERS_MAX {
            answers.clear();
        }
        meter.spend((answers.len() + 1).ilog2() as usize);
        *answers.entry(question).or_insert_with(answer)
    }

    #[inline]
    pub fn equal(&self, a: LuaString, b: LuaString, meter: &StepMeter) -> bool {
        let may_be = a.len == b.len && (a.hash == b.hash || a.hash == 0 || b.hash == 0);
        may_be && (a.start == b.start || self.have_equal_bytes(a, b, meter))
    }

    fn have_equal_bytes(&self, a: LuaString, b: LuaString, meter: &StepMeter) -> bool {
        let is_equal = || self.compare(a, b, meter).is_eq();
        if a.len() <= COMPARED_BYTES_MAX {
            return is_equal();
        }
        self.remembered(Question { start: a.start, len: a.len, other: Some(b.start) }, meter, || is_equal().into()) == 1
    }

    pub fn compare(&self, a: LuaString, b: LuaString, meter: &StepMeter) -> Ordering {
        const PIECE_BYTES: usize = 4 * price::BULK_BYTES_PER_STEP;
        meter.spend(1);
        meter.touch(MemoryArea::Text(a.start));
        meter.touch(MemoryArea::Text(b.start));
        let (mut a, mut b) = (self.get(a), self.get(b));
        // Compare in chunks, so that long strings that differ early are cheap.
        while a.len().min(b.len()) > PIECE_BYTES && a[..PIECE_BYTES] == b[..PIECE_BYTES] {
            meter.spend(PIECE_BYTES / price::BULK_BYTES_PER_STEP);
            (a, b) = (&a[PIECE_BYTES..], &b[PIECE_BYTES..]);
        }
        a.cmp(b)
    }

    /// Equality without metamethods.
    #[inline]
    pub fn same(&self, a: &LuaValue, b: &LuaValue, meter: &StepMeter) -> bool {
        match (a, b) {
            (LuaValue::Number(a), LuaValue::Number(b)) => a == b,
            (LuaValue::String(a), LuaValue::String(b)) => self.equal(*a, *b, meter),
            (LuaValue::Boolean(a), LuaValue::Boolean(b)) => a == b,
            _ => a.type_index() == b.type_index() && a.identity() == b.identity(),
        }
    }
}
