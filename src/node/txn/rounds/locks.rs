//! The key locks of a leader's [rounds](super), as of the end of its log, and what else can delay an access.
//!
//! Invariant: `keys` has exactly the locks of `parts`.

use std::collections::BTreeMap;

use crate::net::Moment;
use crate::protocol::internal::key_locks::{KeyLock, KeyLocks};
use crate::topology::Slot;

#[derive(Debug, Default)]
pub struct StagedLocks {
    keys: KeyLocks,
    /// By lock number: when the part should have ended, and its locks.
    parts: BTreeMap<u64, (Moment, Vec<KeyLock>)>,
}

impl StagedLocks {
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    #[inline]
    pub fn blocks(&self, access: KeyLock) -> bool {
        !self.keys.is_empty() && self.keys.blocks(access)
    }

    /// When the parts that block an access should have ended, or an earlier time that is still ahead. `None` if none blocks it.
    pub fn due(&self, access: KeyLock, now: Moment) -> Option<Moment> {
        if !self.blocks(access) {
            return None;
        }
        let may_block =
            |(due, locks): &&(Moment, Vec<KeyLock>)| *due >= now || locks.iter().any(|it| it.blocks(access));
        self.parts.values().filter(may_block).map(|(due, _)| *due).min()
    }

    pub fn add(&mut self, number: u64, due: Moment, locks: Vec<KeyLock>) {
        self.keys.add(locks.iter().copied());
        self.parts.insert(number, (due, locks));
    }

    /// Releases the locks of a part, and returns them.
    pub fn remove(&mut self, number: u64) -> Vec<KeyLock> {
        let (_, locks) = self.parts.remove(&number).expect("the part is held");
        if self.parts.is_empty() {
            self.keys.clear();
        } else {
            self.keys.remove(locks.iter().copied());
        }
        locks
    }
}

/// All locks of a leader.
#[derive(Clone, Copy)]
pub struct Obstacles<'a> {
    /// The slots that are closed, and when each should be released.
    pub closed: &'a BTreeMap<Slot, Moment>,
    pub staged: &'a StagedLocks,
}

impl Obstacles<'_> {
    /// When the lock that an access waits for should be released. `None` if it need not wait.
    pub fn due(self, access: KeyLock, now: Moment) -> Option<Moment> {
        self.closed.get(&access.slot()).copied().or_else(|| self.staged.due(access, now))
    }
}
