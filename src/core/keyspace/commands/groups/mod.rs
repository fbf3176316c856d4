//! Worker groups: `GROUP.*`. Locks, semaphores and leader election are groups with a member limit.
//!
//! A group is stored as a queue. A member is a task that is taken on creation and removed when its lease expires. So fencing tokens and
//! lease time work [as for tasks](super::tasks).
//!
//! Invariants: the round increases exactly when members join or leave; a group without members and shares has no key.

mod commands;
mod shares;
#[cfg(test)]
mod tests;

pub use commands::{COMMANDS, members_max};

use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{ErrorReply, collection_of, meter};

use crate::keyspace::store::full_key::{FullKey, OwnedKey};
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Queue, QueueHead, TaskLine, notes};
use crate::keyspace::{KeyWriter, Store};
use crate::protocol::errors;
use crate::topology::{LogTime, Slot};

/// A group's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct GroupHead {
    round: u64,
    /// How many shares are divided among the members.
    shares: u16,
}

impl GroupHead {
    fn of(group: &Queue) -> Self {
        let ([round, shares], []) = notes::take(&group.head().extra).unwrap_or_default();
        Self { round, shares: shares.min(shares::SHARES_MAX) as u16 }
    }

    fn store(self, group: &mut Queue) {
        if self.shares == 0 && group.task_count() == 0 {
            return group.edit_head(|head| *head = QueueHead::default());
        }
        let mut extra = Vec::new();
        notes::put(&mut extra, [self.round, self.shares.into()], []);
        group.edit_head(|head| (head.is_group, head.extra) = (true, extra));
    }
}

/// What a command has done to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum GroupChange {
    Nothing,
    /// A member's record changed, and no waiting client needs to be woken.
    Member,
    /// Members have joined or left.
    Round,
}

impl Store {
    /// The group's current round. A missing group has had no round since the last removal in its slot.
    fn round_of(&self, key: FullKey<'_>, clock: LogTime) -> Result<u64, ErrorReply> {
        match self.live(key, clock) {
            Some(record) => Ok(GroupHead::of(group_of(record)?).round),
            None => Ok(self.version_of(key.database, key.bytes).unwrap_or(0)),
        }
    }

    /// The member count, used to skip waiting candidates whose `MAX` is reached. Returns zero if every candidate must be tried: below
    /// feature level 2, and while a member's lease has expired.
    pub(in crate::keyspace) fn places_taken(&self, key: FullKey<'_>) -> u64 {
        let group = self.queue_at(key, self.log_time()).filter(|group| group.head().is_group && self.is_unbatched());
        let has_expired =
            |group: &Queue| group.next_chance_ms(self.slot_clocks(key, self.log_time()).of(group)) == Some(0);
        group.filter(|group| !has_expired(group)).map_or(0, Queue::task_count)
    }
}

impl KeyWriter<'_> {
    /// Modifies the group at `key`, or an empty one if the key is missing. `change` is told whether any leases have just expired.
    fn edit_group<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Queue, QueueClock, bool) -> (GroupChange, R),
    ) -> Result<R, ErrorReply> {
        self.peek(key).map(group_of).transpose()?;
        let full_key = self.selected(key);
        let clocks = self.slot_clocks(full_key, self.log_time());
        let (changed, result) = self.edit_collection(key, |group: &mut Queue| {
            let clock = clocks.of(group);
            let ended = std::iter::from_fn(|| {
                let member = group.first(TaskLine::Leases, 0..u128::from(clock.lease_ms) + 1)?;
                meter::spend(meter::TASK_STEPS);
                group.remove(&member.id)
            });
            let have_ended = ended.count() > 0;
            let (changed, result) = change(group, clock, have_ended);
            let changed = if have_ended { GroupChange::Round } else { changed };
            if changed == GroupChange::Round {
                GroupHead { round: clock.number, ..GroupHead::of(group) }.store(group);
                shares::divide(group, true);
            }
            (Changed::when(changed != GroupChange::Nothing), (changed, result))
        });
        if changed == GroupChange::Round {
            self.note_ready(full_key);
        }
        if changed != GroupChange::Nothing {
            self.note_queue(full_key);
        }
        Ok(result)
    }

    /// Removes the members whose leases have ended, if the key holds a group.
    pub(super) fn end_leases_of_members(&mut self, key: &[u8]) {
        self.remove_if_expired(key);
        drop(self.edit_group(key, |_, _, _| (GroupChange::Nothing, ())));
    }

    /// Removes the member that joined with this token, which its client never read. Tokens are unique within a slot.
    pub(super) fn revoke_membership(&mut self, slot: Slot, token: u64) {
        // A join raises the group's round to its token.
        let candidates = self.queues_in(slot).filter(|(_, it)| it.head().is_group && GroupHead::of(it).round >= token);
        let mut members = candidates.flat_map(|(key, group)| group.tasks().map(move |(member, _)| (key, member)));
        let found = members.find(|(_, member)| member.token == token).map(|(key, it)| (OwnedKey::from(key), it.id));
        drop(members);
        if let Some((key, id)) = found.filter(|_| self.admits(slot)) {
            let key = key.as_key();
            let leave = |group: &mut Queue, _, _| (GroupChange::Round, drop(group.remove(&id)));
            drop(self.within(key.database).edit_group(key.bytes, leave));
        }
    }
}

fn group_of(record: &Record) -> Result<&Queue, ErrorReply> {
    Some(collection_of::<Queue>(record)?).filter(|queue| queue.head().is_group).ok_or_else(|| errors::WRONG_TYPE.into())
}
