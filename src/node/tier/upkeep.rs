//! Schedules the background work on a replica's store: compaction, and a scrub that reads every slot once a week.

use std::sync::Arc;
use std::time::Duration;

use super::jobs::Task;
use super::{ReplicaFiles, ReplicaStore};
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::random::Random;
use crate::storage::store::Usage;
use crate::topology::SLOT_COUNT;

/// Compaction also runs this often without a commit, because a step may have had to wait for another store.
const COMPACTION_PERIOD: Duration = Duration::from_secs(10);
const SCRUB_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Default)]
struct Periodic {
    is_wanted: bool,
    is_running: bool,
    next: Option<Moment>,
}

impl Periodic {
    const fn may_start(&self) -> bool {
        self.is_wanted && !self.is_running
    }

    const fn start(&mut self) -> bool {
        let starts = self.may_start();
        (self.is_wanted, self.is_running) = (self.is_wanted && !starts, self.is_running || starts);
        starts
    }
}

#[derive(Debug, Default)]
pub struct Upkeep {
    compaction: Periodic,
    scrub: Periodic,
    /// Where the scrub continues. It begins at a random slot, so that frequent restarts do not keep it from the later ones.
    scrub_from: Option<usize>,
    scrubbed_slots: u64,
    usage: Usage,
    has_new_files: bool,
    is_space_scarce: bool,
}

impl Upkeep {
    /// The store as the last job left it.
    pub const fn usage(&self) -> Usage {
        self.usage
    }

    pub const fn scrubbed_slots(&self) -> u64 {
        self.scrubbed_slots
    }

    pub const fn has_work(&self) -> bool {
        self.compaction.may_start() || self.scrub.may_start()
    }

    /// Whether the disk was nearly full at the last tick.
    pub const fn is_space_scarce(&self) -> bool {
        self.is_space_scarce
    }

    pub fn tick(&mut self, slots: usize, is_space_scarce: bool, now: Moment) {
        self.is_space_scarce = is_space_scarce;
        if self.compaction.next.is_none_or(|next| next <= now) {
            (self.compaction.is_wanted, self.compaction.next) = (true, Some(now + COMPACTION_PERIOD));
        }
        if self.scrub.next.is_none_or(|next| next <= now) {
            self.scrub.is_wanted = self.scrub.next.replace(now + SCRUB_PERIOD / slots.max(1) as u32).is_some();
        }
    }

    pub fn start(
        &mut self,
        keyspace: &Keyspace,
        files: &Arc<dyn ReplicaFiles>,
        random: &mut Random,
        tasks: &mut Vec<Task>,
    ) {
        if !self.has_work() {
            return;
        }
        let Some(store) = ReplicaStore::of(keyspace).filter(|store| store.damage().is_none()) else {
            (self.compaction.is_wanted, self.scrub.is_wanted) = (false, false);
            return;
        };
        if self.compaction.start() {
            let (store, files) = (Arc::clone(store), Arc::clone(files));
            tasks.push(Task::Compact { store, files, is_space_scarce: self.is_space_scarce });
        }
        if self.scrub.start() {
            let (from, owned) = (self.scrub_from.unwrap_or_else(|| random.below(SLOT_COUNT)), keyspace.owned());
            let slot = owned.next_in(from).or_else(|| owned.next_in(0));
            (self.scrub_from, self.scrub.is_running) =
                (slot.map(|slot| (slot.index() + 1) % SLOT_COUNT), slot.is_some());
            tasks.extend(slot.map(|slot| Task::Scrub(Box::new(keyspace.disk().fork_for_scrub(slot)))));
        }
    }

    pub const fn committed(&mut self, usage: Usage) {
        (self.usage, self.compaction.is_wanted) = (usage, true);
    }

    pub const fn compacted(&mut self, has_more: bool, usage: Usage) {
        (self.usage, self.compaction.is_running) = (usage, false);
        self.compaction.is_wanted |= has_more;
        self.has_new_files |= has_more;
    }

    pub const fn scrubbed(&mut self) {
        (self.scrub.is_running, self.scrubbed_slots) = (false, self.scrubbed_slots + 1);
    }

    /// Whether compaction has replaced files since the last call. The keyspace's view keeps the old ones on disk.
    pub const fn take_new_files(&mut self) -> bool {
        std::mem::replace(&mut self.has_new_files, false)
    }
}
