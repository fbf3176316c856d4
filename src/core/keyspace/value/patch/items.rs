//! The items in which two versions of a value differ, for those who send commands instead of a patch.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{different_blocks, same_blocks};
use crate::keyspace::collections::packed::{Packed, PackedItem};
use crate::keyspace::value::{List, Value};

/// After a difference, two lists count as aligned again where they have this many equal elements in a row.
const ANCHOR_ELEMENTS: usize = 8;
/// The search for that place starts with this many elements, and grows by the factor. So it costs in proportion to the difference.
const WINDOW_ELEMENTS: usize = 32;
const WINDOW_FACTOR: usize = 8;

/// A sorted item in the earlier and the later version. At least one exists, and they differ.
pub(in crate::keyspace::value) type ItemChange<'a, const PREFIX: usize> =
    (Option<PackedItem<'a, PREFIX>>, Option<PackedItem<'a, PREFIX>>);

pub(in crate::keyspace::value) fn changed_items<'a, const PREFIX: usize, const PARTS: usize>(
    new: &'a Packed<PREFIX, PARTS>,
    base: &'a Packed<PREFIX, PARTS>,
) -> impl Iterator<Item = ItemChange<'a, PREFIX>> {
    let (mut at, mut base_at) = (0, 0);
    std::iter::from_fn(move || {
        let same = new.same_from(at, base, base_at, &mut { usize::MAX });
        let key = |item: &PackedItem<'a, PREFIX>| (item.prefix(), item.part(0));
        let (before, after) = match (base.get(base_at + same), new.get(at + same)) {
            (None, None) => return None,
            (Some(before), Some(after)) => match key(&before).cmp(&key(&after)) {
                Ordering::Less => (Some(before), None),
                Ordering::Equal => (Some(before), Some(after)),
                Ordering::Greater => (None, Some(after)),
            },
            one => one,
        };
        base_at += same + usize::from(before.is_some());
        at += same + usize::from(after.is_some());
        Some((before, after))
    })
}

fn changed_names<'a, const PARTS: usize>(
    new: &'a Packed<4, PARTS>,
    base: &'a Packed<4, PARTS>,
) -> impl Iterator<Item = &'a [u8]> {
    changed_items(new, base).filter_map(|(before, after)| after.or(before)).map(|item| item.part(0))
}

fn has_same_items<const PREFIX: usize, const PARTS: usize>(
    new: &Packed<PREFIX, PARTS>,
    base: &Packed<PREFIX, PARTS>,
) -> bool {
    new.len() == base.len() && new.same_from(0, base, 0, &mut { usize::MAX }) == new.len()
}

impl Value {
    /// Whether both have the same bytes, or the same items in the same order. Queues are never equal.
    pub fn has_same_contents(&self, base: &Self) -> bool {
        match (self, base) {
            (Self::String(new), Self::String(base)) => new.with_bytes(|bytes| base.has_bytes(bytes)),
            (Self::List(new), Self::List(base)) => has_same_items(&new.tree(), &base.tree()),
            (Self::Set(new), Self::Set(base)) => has_same_items(&new.tree(), &base.tree()),
            (Self::Hash(new), Self::Hash(base)) => has_same_items(&new.tree(), &base.tree()),
            (Self::SortedSet(new), Self::SortedSet(base)) => has_same_items(&new.tree(), &base.tree()),
            (Self::Stream(new), Self::Stream(base)) => has_same_items(new.tree(), base.tree()),
            (Self::Bloom(new), Self::Bloom(base)) => has_same_items(new.tree(), base.tree()),
            (Self::Json(new), Self::Json(base)) => new == base,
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
            ) => false,
        }
    }

    /// The members that were added, changed or removed. Requires [`Self::has_patch_from`], and a set or sorted set.
    pub fn changed_names<'a>(&'a self, base: &'a Self) -> Vec<Cow<'a, [u8]>> {
        debug_assert!(self.has_patch_from(base), "only sorted items can be matched");
        match (self, base) {
            (Self::Set(new), Self::Set(base)) => match (new.tree(), base.tree()) {
                (Cow::Borrowed(new), Cow::Borrowed(base)) => changed_names(new, base).map(Cow::Borrowed).collect(),
                (new, base) => changed_names(&new, &base).map(|name| name.to_vec().into()).collect(),
            },
            (Self::SortedSet(new), Self::SortedSet(base)) => match new.stored_tree().zip(base.stored_tree()) {
                Some((new, base)) => changed_names(new, base).map(Cow::Borrowed).collect(),
                None => new.differing_members(base).into_iter().map(Cow::Borrowed).collect(),
            },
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
            ) => unreachable!("other types have no named items"),
        }
    }
}

/// The ranges of a string that must be written over an earlier version, which is not longer.
pub fn changed_ranges(new: &[u8], base: &[u8]) -> Vec<Range<usize>> {
    let (mut at, mut ranges) = (0, Vec::new());
    while at < base.len() {
        at += same_blocks(&new[at..base.len()], &base[at..]);
        let end = at + different_blocks(&new[at..base.len()], &base[at..]);
        ranges.push(at..end);
        at = end;
    }
    ranges.push(base.len()..new.len());
    ranges.retain(|range| !range.is_empty());
    ranges
}

/// Elements of the earlier version of a list, and those that take their place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListGap {
    pub dropped: Range<usize>,
    pub inserted: Range<usize>,
}

impl List {
    /// The places where it differs from `base`, in order, with at least one kept element between each two. The search goes by content, so
    /// it also works for versions that were read from disk and share no memory.
    pub fn gaps_from(&self, base: &Self) -> Vec<ListGap> {
        let (mut at, mut base_at, mut gaps) = (0, 0, Vec::<ListGap>::new());
        let [tree, base_tree] = [self, base].map(Self::tree);
        loop {
            let same = tree.same_from(at, &base_tree, base_at, &mut { usize::MAX });
            at += same;
            base_at += same;
            if at == self.len() && base_at == base.len() {
                return gaps;
            }
            let (end, base_end) = self.next_alignment(at, base, base_at);
            // Only a collision of hashes gives a false alignment.
            let start = gaps.pop_if(|_| same == 0).map_or((base_at, at), |it| (it.dropped.start, it.inserted.start));
            gaps.push(ListGap { dropped: start.0..base_end, inserted: start.1..end });
            (at, base_at) = (end, base_end);
        }
    }

    /// The nearest later positions at which both seem equal again, or else their ends.
    fn next_alignment(&self, at: usize, base: &Self, base_at: usize) -> (usize, usize) {
        let mut window = WINDOW_ELEMENTS;
        while (self.len() - at).min(base.len() - base_at) >= ANCHOR_ELEMENTS {
            let hashes =
                |list: &Self, from: usize| Vec::from_iter(list.range(from..list.len()).take(window).map(xxh3_64));
            let (mine, theirs) = (hashes(self, at), hashes(base, base_at));
            let mut places = BTreeMap::new();
            for (dropped, anchor) in theirs.windows(ANCHOR_ELEMENTS).enumerate() {
                places.entry(anchor).or_insert(dropped);
            }
            let anchors = mine.windows(ANCHOR_ELEMENTS).enumerate();
            let matches = anchors.filter_map(|(inserted, anchor)| Some((inserted, *places.get(anchor)?)));
            let nearest = matches.filter(|it| *it != (0, 0)).min_by_key(|(inserted, dropped)| inserted + dropped);
            if let Some((inserted, dropped)) = nearest {
                return (at + inserted, base_at + dropped);
            }
            if mine.len().max(theirs.len()) < window {
                break;
            }
            window *= WINDOW_FACTOR;
        }
        (self.len(), base.len())
    }
}
