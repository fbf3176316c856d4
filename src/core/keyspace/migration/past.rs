//! A shard's permanent ownership history for a slot, which fences stale migration attempts.

use crate::topology::{Epoch, ShardId};

/// The history of one slot in one shard. An epoch of zero means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// The highest epoch under which the shard owned it.
    pub taken: Epoch,
    /// The highest epoch of an attempt to bring it here that was refused.
    pub refused: Epoch,
    /// The highest epoch that the shard used or assigned as the slot's owner; at least `taken`.
    pub highest: Epoch,
    /// The shard's ownership counter when it last gained the slot.
    pub gained: u64,
    /// The shard that it went to, and the epoch. `None` while it is here, or if it never was.
    pub gone: Option<(ShardId, Epoch)>,
}

impl Past {
    /// Records ownership under this epoch.
    pub fn own(&mut self, epoch: Epoch) {
        self.taken = self.taken.max(epoch);
        self.highest = self.highest.max(epoch);
        self.gone = None;
    }

    /// Refuses the attempt with this epoch, unless it already succeeded.
    pub fn refuse(&mut self, epoch: Epoch) {
        if self.taken < epoch {
            self.refused = self.refused.max(epoch);
        }
    }

    /// Allocates a fresh epoch.
    pub fn next_epoch(&mut self) -> Epoch {
        self.highest = self.highest.next();
        self.highest
    }
}
