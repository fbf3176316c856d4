//! The patch of a JSON document. Its operations count the bytes of the text, as for a string.
//!
//! Most changes shift the rest of the text, so the two versions have to be aligned again after each. The pieces that they share in
//! memory give exact alignments, and a short search by content finds the nearer ones. Only the source's leader computes a patch, so
//! it may depend on that sharing.
//!
//! To decide on a freeze, the source measures the patch, because a short request can change all of a document.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{END, HEADER_BYTES, PatchPlace, PatchWriter};
use crate::keyspace::value::json::{DOCUMENT_BYTES_MAX, Json};

/// Two texts count as aligned where this many bytes are equal.
const ANCHOR_BYTES: usize = 32;
/// How far after a difference such bytes are looked for.
const ANCHOR_DISTANCES: [usize; 4] = [8, 64, 512, 4096];
/// The longest insertion or deletion that is found by its content.
const SHIFT_BYTES_MAX: usize = 4096;
const BLOCK_BYTES: usize = 256;

/// A document's text in parts, each with its offset.
struct Rope<'a> {
    parts: Vec<(usize, &'a [u8])>,
    len: usize,
}

impl<'a> Rope<'a> {
    fn of(document: &'a Json) -> Self {
        let mut rope = Self { parts: Vec::new(), len: 0 };
        for part in document.root().parts() {
            rope.parts.push((rope.len, part));
            rope.len += part.len();
        }
        rope
    }

    fn part_with(&self, at: usize) -> (usize, &'a [u8]) {
        self.parts[self.parts.partition_point(|(start, _)| *start <= at) - 1]
    }

    /// The first bytes of a range that is not empty, as far as they are in one part.
    fn head(&self, range: &Range<usize>) -> &'a [u8] {
        let (start, part) = self.part_with(range.start);
        &part[range.start - start..part.len().min(range.end - start)]
    }

    fn tail(&self, range: &Range<usize>) -> &'a [u8] {
        let (start, part) = self.part_with(range.end - 1);
        &part[range.start.saturating_sub(start)..range.end - start]
    }

    fn write(&self, mut range: Range<usize>, out: &mut Vec<u8>) {
        while !range.is_empty() {
            let bytes = self.head(&range);
            out.extend_from_slice(bytes);
            range.start += bytes.len();
        }
    }

    fn copy(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(range, &mut bytes);
        bytes
    }

    /// How far into `range` the first bytes of `wanted` in the other text are, if they are near.
    fn find_start(&self, range: &Range<usize>, other: &Self, wanted: &Range<usize>) -> Option<usize> {
        if wanted.len() < ANCHOR_BYTES {
            return None;
        }
        let nearby = self.copy(range.start..range.end.min(range.start + SHIFT_BYTES_MAX));
        memchr::memmem::find(&nearby, &other.copy(wanted.start..wanted.start + ANCHOR_BYTES))
    }

    /// Commas and brackets are constants, whose addresses identify nothing.
    fn long_parts(&self) -> impl Iterator<Item = (usize, &'a [u8])> {
        self.parts.iter().copied().filter(|(_, part)| part.len() >= ANCHOR_BYTES)
    }
}

/// Bytes of the earlier text, and those that take their place.
struct Gap {
    base: Range<usize>,
    new: Range<usize>,
}

struct Versions<'a> {
    base: Rope<'a>,
    new: Rope<'a>,
    /// The parts that both have in the same memory, in the order of the later text.
    shared: Vec<Gap>,
}

impl<'a> Versions<'a> {
    fn of(new: &'a Json, base: &'a Json) -> Self {
        let new = Rope::of(new);
        let base = Rope::of(base);
        let offsets = BTreeMap::from_iter(base.long_parts().map(|(at, part)| ((part.as_ptr(), part.len()), at)));
        let find = |(at, part): (usize, &[u8])| {
            let base_at = *offsets.get(&(part.as_ptr(), part.len()))?;
            Some(Gap { base: base_at..base_at + part.len(), new: at..at + part.len() })
        };
        let shared = new.long_parts().filter_map(find).collect();
        Self { base, new, shared }
    }

    /// The first difference from these offsets on.
    fn next_gap(&self, base_at: usize, at: usize) -> Option<Gap> {
        let mut gap = Gap { base: base_at..self.base.len, new: at..self.new.len };
        self.trim_start(&mut gap);
        if gap.base.is_empty() && gap.new.is_empty() {
            return None;
        }
        let (earlier, later) = self.shared.split_at(self.shared.partition_point(|part| part.new.start < gap.new.start));
        // Similar items can be aligned with their neighbors. A shared part corrects that.
        if let Some(part) = earlier.last().filter(|part| gap.new.start < part.new.end && gap.base.start < part.base.end)
        {
            let kept = (part.new.end - gap.new.start).min(part.base.end - gap.base.start);
            return Some(Gap { base: gap.base.start..part.base.end - kept, new: gap.new.start..part.new.end - kept });
        }
        if let Some(part) = later.iter().find(|part| part.base.start >= gap.base.start) {
            gap.base.end = part.base.start;
            gap.new.end = part.new.start;
        }
        if let Some(deleted) = self.base.find_start(&gap.base, &self.new, &gap.new) {
            gap.base.end = gap.base.start + deleted;
            gap.new.end = gap.new.start;
        } else if let Some(inserted) = self.new.find_start(&gap.new, &self.base, &gap.base) {
            gap.base.end = gap.base.start;
            gap.new.end = gap.new.start + inserted;
        } else {
            self.end_at_anchor(&mut gap);
        }
        self.trim_end(&mut gap);
        Some(gap)
    }

    fn trim_start(&self, gap: &mut Gap) {
        while !gap.base.is_empty() && !gap.new.is_empty() {
            let same = common_prefix(self.base.head(&gap.base), self.new.head(&gap.new));
            if same == 0 {
                return;
            }
            gap.base.start += same;
            gap.new.start += same;
        }
    }

    fn trim_end(&self, gap: &mut Gap) {
        while !gap.base.is_empty() && !gap.new.is_empty() {
            let pairs = self.base.tail(&gap.base).iter().rev().zip(self.new.tail(&gap.new).iter().rev());
            let same = pairs.take_while(|(one, other)| one == other).count();
            if same == 0 {
                return;
            }
            gap.base.end -= same;
            gap.new.end -= same;
        }
    }

    fn end_at_anchor(&self, gap: &mut Gap) {
        for distance in ANCHOR_DISTANCES {
            let start = gap.new.start + distance;
            if start + ANCHOR_BYTES > gap.new.end {
                return;
            }
            let nearby =
                self.base.copy(gap.base.start..gap.base.end.min(gap.base.start + 2 * (distance + ANCHOR_BYTES)));
            if let Some(found) = memchr::memmem::find(&nearby, &self.new.copy(start..start + ANCHOR_BYTES)) {
                gap.base.end = gap.base.start + found;
                gap.new.end = start;
                return;
            }
        }
    }
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    if std::ptr::eq(one, other) {
        return one.len();
    }
    let blocks = one.as_chunks::<BLOCK_BYTES>().0.iter().zip(other.as_chunks::<BLOCK_BYTES>().0);
    let same = BLOCK_BYTES * blocks.take_while(|(one, other)| one == other).count();
    same + one[same..].iter().zip(&other[same..]).take_while(|(one, other)| one == other).count()
}

impl PatchWriter<'_> {
    /// Returns whether the patch is complete. `place.byte` is how much the last operation has yet to insert.
    pub(super) fn write_document(&mut self, new: &Json, base: &Json) -> bool {
        let versions = Versions::of(new, base);
        while self.room() > 0 {
            let at = self.place.item as usize;
            let count = self.room().min(self.place.byte as usize).min(versions.new.len.saturating_sub(at));
            if count > 0 {
                versions.new.write(at..at + count, self.out);
                self.place.item += count as u64;
                self.place.byte -= count as u64;
                continue;
            }
            let Some(gap) = versions.next_gap(self.place.base as usize, at) else { return true };
            self.operation(gap.new.start - at, gap.base.len(), gap.new.len() as u32);
            self.place =
                PatchPlace { base: gap.base.end as u64, item: gap.new.start as u64, byte: gap.new.len() as u64 };
        }
        false
    }
}

/// The numbers of bytes that the operation at `at` keeps, drops and inserts.
fn operation_at(patch: &[u8], at: usize) -> Option<(usize, usize, u32)> {
    let header = u128::from_le_bytes(*patch.get(at..)?.first_chunk::<HEADER_BYTES>()?);
    Some((header as u64 as usize, (header >> 64) as u32 as usize, (header >> 96) as u32))
}

/// Returns the length of a patch once it is complete. `next` is the offset of the first operation that has not been seen.
pub(in crate::keyspace::value) fn find_end(patch: &[u8], next: &mut u32) -> Result<Option<usize>, &'static str> {
    while let Some((_, _, insert)) = operation_at(patch, *next as usize) {
        let end = *next as usize + HEADER_BYTES;
        if insert == END {
            return Ok(Some(end));
        }
        if end + insert as usize > 2 * DOCUMENT_BYTES_MAX {
            return Err("an oversized patch");
        }
        *next = end as u32 + insert;
    }
    Ok(None)
}

impl Json {
    /// The size of the patch from `base`. Beyond `exact_bytes`, it counts the whole rest of the text.
    pub fn patch_bytes(&self, base: &Self, exact_bytes: usize) -> u64 {
        let versions = Versions::of(self, base);
        let mut last = Gap { base: 0..0, new: 0..0 };
        let mut bytes = 0;
        while let Some(gap) = versions.next_gap(last.base.end, last.new.end) {
            if bytes > exact_bytes {
                return (bytes + versions.new.len - gap.new.start) as u64;
            }
            bytes += HEADER_BYTES + gap.new.len();
            last = gap;
        }
        bytes as u64
    }

    pub(in crate::keyspace::value) fn unshared_bytes(&self, other: &Self) -> u64 {
        let shared: usize = Versions::of(self, other).shared.iter().map(|part| part.new.len()).sum();
        self.heap_bytes() - shared as u64
    }

    /// Applies a complete patch. The text between two operations need not be JSON, so they cannot be applied as they arrive.
    pub(in crate::keyspace::value) fn patched(&self, mut patch: &[u8]) -> Result<Self, &'static str> {
        const UNFIT: &str = "a patch of more items than exist";
        let base = Rope::of(self);
        let mut text = Vec::with_capacity(base.len + patch.len());
        let mut at = 0;
        while let Some((keep, drop, insert)) = operation_at(patch, 0).filter(|(.., insert)| *insert != END) {
            if keep.saturating_add(drop) > base.len - at {
                return Err(UNFIT);
            }
            let (inserted, rest) = patch[HEADER_BYTES..].split_at_checked(insert as usize).ok_or(UNFIT)?;
            base.write(at..at + keep, &mut text);
            text.extend_from_slice(inserted);
            at += keep + drop;
            patch = rest;
        }
        base.write(at..base.len, &mut text);
        let mut document = Self::default();
        document.insert_item(&text)?;
        Ok(document)
    }
}
