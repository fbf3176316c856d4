//! The last removals from a slot, for `WATCH` of an absent key. Below feature level 9, only a key with a hash tag starts the list.
//!
//! Keys of one slot are often deleted while a neighbour is watched, so the slot's last removal says too little. A table of buckets,
//! as for [whole databases](super::removals), would take too much memory in every slot. A short list suffices, for two reasons:
//!
//! - Few removals happen between a `WATCH` and its `EXEC`.
//! - A removal is dated right after the key's last write. A key that was absent at `WATCH` can only have been written later, so the
//!   removal of an older key matters to no watcher, even after it has left the list.
//!
//! Snapshots keep the list. A migration or a flush discards it, and the slot's last removal applies again, which is never too old.

use super::record::HashPosition;
use crate::keyspace::store::fields::Fields;
use crate::protocol::wire::Wire;

/// Part of the result of apply: changing it needs a feature level.
pub const LISTED_MAX: usize = 32;
/// Keys without a hash tag spread over all slots, so shorter lists suffice, and there are many more of them.
pub const UNTAGGED_LISTED_MAX: usize = 16;

#[derive(Clone, Debug)]
pub struct RecentRemovals {
    /// The latest date of any removal that is not listed.
    floor: u64,
    /// Each position once, with a date above the floor, in no particular order.
    listed: Vec<(HashPosition, u64)>,
}

impl RecentRemovals {
    /// `floor` is the version of the slot's last removal so far.
    pub const fn new(floor: u64) -> Self {
        Self { floor, listed: Vec::new() }
    }

    /// The latest date at which a key with this position may have been removed.
    pub fn date(&self, position: HashPosition) -> u64 {
        self.listed.iter().find(|(other, _)| *other == position).map_or(self.floor, |(_, date)| *date)
    }

    pub fn note(&mut self, position: HashPosition, date: u64, listed_max: usize) {
        if date <= self.date(position) {
            return;
        }
        if let Some((_, listed)) = self.listed.iter_mut().find(|(other, _)| *other == position) {
            *listed = date;
            return;
        }
        if self.listed.len() >= listed_max {
            let floor = self.listed.iter().map(|(_, listed)| *listed).fold(date, u64::min);
            self.floor = floor;
            self.listed.retain(|(_, listed)| *listed > floor);
        }
        if date > self.floor {
            self.listed.push((position, date));
        }
    }

    /// Appends `u64 floor | u8 count`, then `u32 position | u64 date` for each.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.floor.put(out);
        out.push(self.listed.len() as u8);
        for (position, date) in &self.listed {
            position.0.put(out);
            date.put(out);
        }
    }

    /// Reads what [`put`](Self::put) wrote.
    pub fn read(fields: &mut Fields<'_>) -> Result<Self, &'static str> {
        let mut removals = Self::new(fields.get()?);
        let [count] = fields.array()?;
        if usize::from(count) > LISTED_MAX {
            return Err("too many recent removals");
        }
        for _ in 0..count {
            removals.listed.push((HashPosition(fields.get()?), fields.get()?));
        }
        Ok(removals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn no_date_is_ever_earlier_than_the_last_removal() {
        let (mut random, mut removals, mut truth) = (Random::new(7), RecentRemovals::new(0), [0; 100]);
        for now in 1..5000 {
            let (position, date) = (random.next() as usize % truth.len(), now - random.next() % now.min(200));
            truth[position] = truth[position].max(date);
            let listed_max = [LISTED_MAX, UNTAGGED_LISTED_MAX][position % 2];
            removals.note(HashPosition(position as u32), date, listed_max);
            assert!(removals.listed.len() <= LISTED_MAX);
            assert!((0..).zip(truth).all(|(position, date)| removals.date(HashPosition(position)) >= date));
        }
    }
}
