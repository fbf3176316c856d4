//! Instructions to a participant that are mixed into a lock's stream of [operations](super::Operation), and reports that are mixed into
//! its answers. They serve prediction (`keyspace/txn/prediction/`), and are never part of a write set.
//!
//! A directive counts as one operation of the stream and has one answer, so it runs once and in order however messages are duplicated. Tags
//! start at 128, above those of operations and their answers.

use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::Database;

wire_struct! {
    /// A position among the keys of a lock.
    #[derive(Default)]
    pub struct CollectCursor {
        /// The index of a slot in the lock.
        pub slot: u32,
        /// How many keys of that slot have been visited.
        pub keys: u32,
    }
}

wire_enum! {
    pub enum Directive<'a> {
        /// Discards the effects of all earlier operations.
        Reset = 128,
        /// Like `Lend`, but returns the value as it was before any operation.
        Fetch { database: Database, key: &'a [u8], bytes_max: u32 } = 129,
        /// Fetches the next small values whose keys start with `prefix`. The answer is `Collected`.
        Collect { database: Database, prefix: &'a [u8], from: CollectCursor } = 130,
        /// Prefixes an operation of a script, and has no answer of its own. The operation's cost is reported, and it is
        /// cut short at the limit.
        Meter { steps_max: u32 } = 131,
    }
}

wire_enum! {
    pub enum PrepareReport<'a> {
        /// Precedes the answer to a metered operation: the steps that a script pays for it.
        Cost { steps: u32 } = 128,
        /// The values as `Put` operations, and where to continue.
        Collected { values: &'a [u8], next: Option<CollectCursor> } = 129,
    }
}
