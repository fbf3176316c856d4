//! Delta encoding: the difference between two versions of a value, as a byte stream that can be split at any byte. A large value that
//! changes while its slot migrates is patched instead of being resent in full.
//!
//! A patch is a sequence of little-endian operations: `u64 keep | u32 drop | u32 insert`, followed by the inserted items as they appear in
//! a value's [stream](super::codec). Each operation starts where the previous one ended, and keeps, drops and inserts that many items
//! (bytes, for a string). An insert count of `u32::MAX` ends the patch, and keeps the rest. For all types, the items and their order are
//! those of the stream.
//!
//! Collections share unchanged leaves with their copies, so equal parts are skipped leaf by leaf. Strings are compared in blocks. If a
//! collection shares nothing with its earlier version (because that came from a snapshot), keyed items are still matched by their order,
//! but a list may be resent in full from the first difference.
//!
//! Invariants: a place is a position in both versions, so any replica that has both can resume there, whatever the shape of its trees; a
//! patch is applied only to exactly the earlier version.

pub(super) mod document;
mod items;

pub(super) use items::changed_items;
pub use items::{ListGap, changed_ranges};

use super::Value;
use crate::keyspace::collections::packed::{Packed, PackedItem};

/// The size of an operation without its inserted items.
pub(super) const HEADER_BYTES: usize = 16;
/// The insert count that marks the end of a patch.
pub(super) const END: u32 = u32::MAX;
/// The maximum number of items that one operation drops.
const DROPPED_MAX: usize = 4096;
/// The end of a gap is checked for equal items only if the gap has at most this many.
const GAP_ITEMS_MAX: usize = 1024;
/// Strings are compared in stretches of this size, and then in blocks where a stretch differs.
const STRETCH_BYTES: usize = 64 * 1024;
const BLOCK_BYTES: usize = 256;
/// How many bytes of a string count as one item visit.
const VISIT_BYTES: usize = 1024;

/// The position at which a patch resumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PatchPlace {
    /// Items of the earlier version that have been processed.
    pub base: u64,
    /// Items of the later version that have been processed.
    pub item: u64,
    /// Bytes that were written of the next item.
    pub byte: u64,
}

impl Value {
    /// Whether a patch can turn `base` into this value. Collections in insertion order cannot be matched by order, and are small anyway.
    /// A document is one item, so only an equal one matches. [Its own patch](document) needs a later feature level.
    pub fn has_patch_from(&self, base: &Self) -> bool {
        if let (Self::Json(new), Self::Json(base)) = (self, base) {
            return new == base;
        }
        self.value_type() == base.value_type() && !self.is_in_insertion_order() && !base.is_in_insertion_order()
    }

    /// Appends more of the patch from `base` to this value: at least one byte and at most about `room`, visiting about `visits` items.
    /// Returns the position at which to resume, or `None` at the end. Returns `None` immediately if the types differ.
    pub fn write_patch(
        &self,
        base: &Self,
        from: PatchPlace,
        room: usize,
        visits: &mut usize,
        out: &mut Vec<u8>,
    ) -> Option<PatchPlace> {
        let sends_prefix = match self {
            Self::Stream(_) | Self::Queue(_) | Self::Bloom(_) => true,
            Self::String(_)
            | Self::List(_)
            | Self::Set(_)
            | Self::Hash(_)
            | Self::SortedSet(_)
            | Self::Json(_)
            | Self::Head(_) => false,
        };
        let mut writer = PatchWriter { place: from, end: out.len() + room.max(1), sends_prefix, visits, out };
        let is_over = match (self, base) {
            (Self::String(new), Self::String(base)) => {
                new.with_stream(|new| base.with_stream(|base| writer.write_string(new, base)))
            }
            (Self::List(new), Self::List(base)) => writer.write_items(&new.tree(), &base.tree()),
            (Self::Set(new), Self::Set(base)) => writer.write_items(&new.tree(), &base.tree()),
            (Self::Hash(new), Self::Hash(base)) => writer.write_items(&new.tree(), &base.tree()),
            (Self::SortedSet(new), Self::SortedSet(base)) => writer.write_items(&new.tree(), &base.tree()),
            (Self::Stream(new), Self::Stream(base)) => writer.write_items(new.tree(), base.tree()),
            (Self::Queue(new), Self::Queue(base)) => writer.write_items(new.tree(), base.tree()),
            (Self::Bloom(new), Self::Bloom(base)) => writer.write_items(new.tree(), base.tree()),
            (Self::Json(new), Self::Json(base)) => writer.write_document(new, base),
            (
                Self::String(_)
                | Self::List(_)
                | Self::Set(_)
                | Self::Hash(_)
                | Self::SortedSet(_)
                | Self::Stream(_)
                | Self::Queue(_)
                | Self::Json(_)
                | Self::Bloom(_)
                | Self::Head(_),
                _,
            ) => true,
        };
        if is_over {
            writer.operation(0, 0, END);
        }
        (!is_over).then_some(writer.place)
    }
}

struct PatchWriter<'a> {
    place: PatchPlace,
    end: usize,
    /// Whether each item's prefix is sent before its parts, because it cannot be derived from them.
    sends_prefix: bool,
    visits: &'a mut usize,
    out: &'a mut Vec<u8>,
}

impl PatchWriter<'_> {
    const fn room(&self) -> usize {
        self.end.saturating_sub(self.out.len())
    }

    fn operation(&mut self, keep: usize, drop: usize, insert: u32) {
        self.out.extend_from_slice(&(keep as u64).to_le_bytes());
        self.out.extend_from_slice(&(drop as u32).to_le_bytes());
        self.out.extend_from_slice(&insert.to_le_bytes());
    }

    /// Returns whether the patch is complete.
    fn write_string(&mut self, new: &[u8], base: &[u8]) -> bool {
        let common = new.len().min(base.len());
        let mut kept = 0;
        loop {
            let at = self.place.item as usize;
            if *self.visits == 0 || self.room() == 0 {
                if kept > 0 {
                    self.operation(kept, 0, 0);
                }
                return false;
            }
            if at >= common {
                let (drop, added) = (base.len().saturating_sub(self.place.base as usize), &new[at.min(new.len())..]);
                if drop == 0 && added.is_empty() {
                    return true;
                }
                let drop = drop.min(END as usize - 1);
                self.put_bytes(kept, drop, added);
                kept = 0;
                continue;
            }
            let stretch = at..common.min(at + STRETCH_BYTES);
            *self.visits = self.visits.saturating_sub(stretch.len().div_ceil(VISIT_BYTES));
            let same = same_blocks(&new[stretch.clone()], &base[stretch.clone()]);
            kept += same;
            self.place.item += same as u64;
            self.place.base += same as u64;
            let changed = at + same..stretch.end;
            if changed.is_empty() {
                continue;
            }
            let differing = changed.len().min(different_blocks(&new[changed.clone()], &base[changed.clone()]));
            let fits = differing.min(self.room().max(1));
            self.put_bytes(kept, fits, &new[changed.start..changed.start + fits]);
            kept = 0;
        }
    }

    /// Replaces `drop` bytes with as much of `added` as fits.
    fn put_bytes(&mut self, kept: usize, drop: usize, added: &[u8]) {
        let added = &added[..added.len().min(self.room().max(1)).min(END as usize - 1)];
        self.operation(kept, drop, added.len() as u32);
        self.out.extend_from_slice(added);
        self.place.base += drop as u64;
        self.place.item += added.len() as u64;
    }

    /// Returns whether the patch is complete.
    fn write_items<const PREFIX: usize, const PARTS: usize>(
        &mut self,
        new: &Packed<PREFIX, PARTS>,
        base: &Packed<PREFIX, PARTS>,
    ) -> bool {
        if self.place.byte > 0
            && let Some(item) = new.get(self.place.item as usize)
            && !self.put_item::<PREFIX, PARTS>(&item)
        {
            return false;
        }
        let mut kept = 0;
        loop {
            let same = new.same_from(self.place.item as usize, base, self.place.base as usize, self.visits);
            kept += same;
            self.place.item += same as u64;
            self.place.base += same as u64;
            let (at, base_at) = (self.place.item as usize, self.place.base as usize);
            if at >= new.len() && base_at >= base.len() {
                return true;
            }
            if *self.visits == 0 || self.room() == 0 {
                if kept > 0 {
                    self.operation(kept, 0, 0);
                }
                return false;
            }
            let (dropped, inserted) =
                if PREFIX > 0 { keyed_gap(new, at, base, base_at) } else { gap(new, at, base, base_at, self.visits) };
            let dropped = dropped.min(DROPPED_MAX);
            *self.visits = self.visits.saturating_sub(dropped + 1);
            self.place.base += dropped as u64;
            if !self.put_items(kept, dropped, new, inserted) {
                return false;
            }
            kept = 0;
        }
    }

    /// Writes one operation, with as many of the next `count` items as fit. Returns `false` if the last item is incomplete.
    fn put_items<const PREFIX: usize, const PARTS: usize>(
        &mut self,
        kept: usize,
        dropped: usize,
        new: &Packed<PREFIX, PARTS>,
        count: usize,
    ) -> bool {
        let header = self.out.len();
        self.operation(kept, dropped, 0);
        let mut written = 0_u32;
        let mut is_whole = true;
        for item in new.iter_from(self.place.item as usize).take(count) {
            // Always write at least one byte of the first item.
            if written > 0 && (self.room() == 0 || *self.visits == 0) {
                break;
            }
            *self.visits = self.visits.saturating_sub(1);
            written += 1;
            is_whole = self.put_item::<PREFIX, PARTS>(&item);
            if !is_whole {
                break;
            }
        }
        self.out[header + HEADER_BYTES - 4..header + HEADER_BYTES].copy_from_slice(&written.to_le_bytes());
        is_whole
    }

    /// Writes the unwritten part of an item. Returns whether the item is complete.
    fn put_item<const PREFIX: usize, const PARTS: usize>(&mut self, item: &PackedItem<'_, PREFIX>) -> bool {
        let mut skip = self.place.byte as usize;
        let mut room = self.room().max(1);
        let prefix = item.prefix().to_be_bytes();
        for part in self.sends_prefix.then_some(&prefix[..]).into_iter().chain(item.parts::<PARTS>()) {
            for bytes in [&(part.len() as u32).to_le_bytes()[..], part] {
                let left = &bytes[skip.min(bytes.len())..];
                skip = skip.saturating_sub(bytes.len());
                let fits = left.len().min(room);
                self.out.extend_from_slice(&left[..fits]);
                room -= fits;
                self.place.byte += fits as u64;
                if fits < left.len() {
                    return false;
                }
            }
        }
        (self.place.item, self.place.byte) = (self.place.item + 1, 0);
        true
    }
}

/// The length of the common prefix, in whole blocks.
fn same_blocks(one: &[u8], other: &[u8]) -> usize {
    if one == other {
        return one.len();
    }
    let blocks = one.chunks(BLOCK_BYTES).zip(other.chunks(BLOCK_BYTES));
    blocks.take_while(|(one, other)| one == other).map(|(one, _)| one.len()).sum()
}

/// The total length of the leading blocks that differ.
fn different_blocks(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.chunks(BLOCK_BYTES).zip(other.chunks(BLOCK_BYTES));
    blocks.take_while(|(one, other)| one != other).map(|(one, _)| one.len()).sum()
}

/// For sorted items at a point where the versions differ: how many were removed there, and how many were added.
fn keyed_gap<const PREFIX: usize, const PARTS: usize>(
    new: &Packed<PREFIX, PARTS>,
    at: usize,
    base: &Packed<PREFIX, PARTS>,
    base_at: usize,
) -> (usize, usize) {
    fn key<'a, const PREFIX: usize>(item: &PackedItem<'a, PREFIX>) -> (u64, &'a [u8]) {
        (item.prefix(), item.part(0))
    }
    match (new.get(at), base.get(base_at)) {
        (Some(mine), Some(theirs)) if key(&mine) == key(&theirs) => (1, 1),
        (Some(mine), Some(theirs)) if key(&theirs) < key(&mine) => {
            let bound = key(&mine);
            (base.iter_from(base_at).take(DROPPED_MAX).take_while(|item| key(item) < bound).count(), 0)
        }
        (Some(_), Some(theirs)) => {
            let bound = key(&theirs);
            (0, new.iter_from(at).take(GAP_ITEMS_MAX).take_while(|item| key(item) < bound).count())
        }
        (None, _) => (base.len() - base_at, 0),
        (_, None) => (0, new.len() - at),
    }
}

/// Like `keyed_gap`, for unsorted items. The gap extends to where both versions match again, or to the limit for one step.
fn gap<const PREFIX: usize, const PARTS: usize>(
    new: &Packed<PREFIX, PARTS>,
    at: usize,
    base: &Packed<PREFIX, PARTS>,
    base_at: usize,
    visits: &mut usize,
) -> (usize, usize) {
    let (end, base_end) = new.next_shared(at, base, base_at, visits);
    let (inserted, dropped) = (end - at, base_end - base_at);
    if inserted.max(dropped) > GAP_ITEMS_MAX {
        return (dropped, inserted);
    }
    let tails = new.range(at..end).rev().zip(base.range(base_at..base_end).rev());
    let same = tails.take_while(|(mine, theirs)| mine.parts::<PARTS>() == theirs.parts::<PARTS>()).count();
    *visits = visits.saturating_sub(same);
    (dropped - same, inserted - same)
}

#[cfg(test)]
mod tests;
