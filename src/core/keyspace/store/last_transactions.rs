//! [`LastTransactions`]: when cross-shard transactions last changed which keys there are. Reads over all keys ask for it
//! (docs/internals/order.md). It is not replicated.
//!
//! Invariant: no transaction has created or removed a key of a database, or changed when one expires, after [`LastTransactions::of_keys`].

use crate::planted::{self, Bug};
use crate::topology::{Database, LogIndex};

#[derive(Debug)]
pub struct LastTransactions {
    /// The index of the entry that is being applied, or was last.
    index: LogIndex,
    /// The first such index. Nothing is known of the entries before it.
    start: LogIndex,
    /// Whether a write set is being applied.
    is_running: bool,
    /// The last transaction of any kind, if there was one.
    any: Option<LogIndex>,
    /// The last entry that counts for every key.
    all: Option<LogIndex>,
    by_database: Box<[LogIndex; Database::COUNT]>,
}

impl Default for LastTransactions {
    fn default() -> Self {
        let by_database = Box::new([LogIndex(0); Database::COUNT]);
        Self { index: LogIndex(0), start: LogIndex(u64::MAX), is_running: false, any: None, all: None, by_database }
    }
}

impl LastTransactions {
    #[inline]
    pub fn begin_entry(&mut self, index: LogIndex) {
        (self.index, self.start) = (index, self.start.min(index));
    }

    /// Counts the changes that follow as those of a transaction. Returns its index.
    pub const fn begin_write_set(&mut self) -> LogIndex {
        (self.is_running, self.any) = (true, Some(self.index));
        self.index
    }

    pub const fn end_write_set(&mut self) {
        self.is_running = false;
    }

    #[inline]
    pub const fn is_running(&self) -> bool {
        self.is_running
    }

    /// Notes that a key is created or removed, or that its expiry changes.
    #[inline]
    pub fn note_key(&mut self, database: Database) {
        if self.is_running {
            self.by_database[usize::from(database.byte())] = self.index;
        }
    }

    /// Notes that all keys of a database in one slot are replaced.
    pub const fn note_table(&mut self) {
        if self.is_running {
            self.note_everything();
        }
    }

    /// Notes that any transaction may have become visible, as when a slot arrives.
    pub const fn note_everything(&mut self) {
        self.all = Some(self.index);
    }

    /// Takes over what a fork has done in the current entry.
    pub fn adopt(&mut self, fork: &Self) {
        if fork.any.or(fork.all).is_some() && !planted::is(Bug::ForkedCommitUnmarked) {
            self.note_everything();
        }
    }

    /// The last transaction of any kind.
    pub fn any(&self) -> LogIndex {
        self.any.unwrap_or_default()
    }

    /// The last entry that counts for every key of a state at `applied`.
    pub fn of_everything(&self, applied: LogIndex) -> LogIndex {
        self.start.min(applied).max(self.all.unwrap_or_default())
    }

    /// The last transaction that has [noted a key](Self::note_key) of this database, apart from [those](Self::of_everything).
    pub fn of_keys(&self, database: Database) -> LogIndex {
        self.by_database[usize::from(database.byte())]
    }
}
