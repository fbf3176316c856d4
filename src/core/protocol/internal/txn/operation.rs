//! The operations that a coordinator runs on the slots of one lock, and their results.
//!
//! A participant prepares operations by running them on a scratch copy of the slots. Those that change data form the lock's write set
//! (`work`). On commit, the write set is applied to the real slots, with the same effect as on the copy.

use crate::protocol::excess::Excess;
use crate::protocol::internal::pubsub::EventClass;
use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::{Database, Selection};

wire_enum! {
    pub enum Operation<'a> {
        /// Executes a request whose keys are all in these slots.
        Command { selection: Selection, resp3: bool, seed: u64, request: &'a [u8] } = 0,
        /// Returns the reply that the request would give, without changing anything.
        Probe { selection: Selection, resp3: bool, request: &'a [u8] } = 1,
        /// Returns the version of a watched key.
        Version { database: Database, key: &'a [u8] } = 2,
        /// Returns a copy of a key's value, unless it exceeds `bytes_max`. If `bytes_max` is zero, any placeholder value will do.
        Lend { database: Database, key: &'a [u8], bytes_max: u32 } = 3,
        /// Returns the reply and changes of a request as if the keys of other locks were here too. `guests` holds those keys as `Put`s.
        Host { selection: Selection, resp3: bool, seed: u64, request: &'a [u8], guests: &'a [u8] } = 4,
        /// Sets a key to a value from `Lend`.
        Put { database: Database, key: &'a [u8], value: &'a [u8] } = 5,
        Remove { database: Database, key: &'a [u8] } = 6,
        /// Returns a copy of all keys of a whole database.
        LendDatabase { database: Database } = 9,
        /// Replaces all keys of a whole database with a copy from `LendDatabase`.
        PutDatabase { database: Database, copy: &'a [u8] } = 10,
        /// Raises a keyspace event.
        Event { class: EventClass, name: &'a [u8], database: Database, key: &'a [u8] } = 7,
        /// Publishes a script's message.
        Publish { is_sharded: bool, channel: &'a [u8], body: &'a [u8] } = 8,
        /// Executes `KEYS`, `DBSIZE` or `RANDOMKEY` on all slots of the lock.
        Survey { selection: Selection, resp3: bool, seed: u64, request: &'a [u8] } = 16,
        /// Lists a page of keys for a `SCAN` request. If `is_alone`, it stops at the first slot of another lock instead of skipping it.
        Scan { database: Database, is_alone: bool, request: &'a [u8] } = 17,
        /// Empties one database, or all, in these [slots](crate::protocol::internal::coverage). A byte after them marks an importer's flush.
        Flush { database: Option<Database>, slots: &'a [u8] } = 18,
    }
}

wire_enum! {
    pub enum OperationAnswer<'a> {
        /// No result, or no such key.
        Nothing = 0,
        /// The RESP reply for the client.
        Reply { reply: &'a [u8] } = 1,
        Version { version: u64 } = 2,
        /// The copy of a value.
        Lent { value: &'a [u8] } = 3,
        /// The result would be too large, at about this many bytes.
        TooLong { bytes: u64 } = 4,
        /// The reply to a hosted request, and the operations that reproduce its effect on each key.
        Hosted { reply: &'a [u8], changes: &'a [u8] } = 5,
        /// Not executed, because earlier operations exceeded the available memory.
        NoRoom = 6,
        /// With this operation or an earlier one, the lock's operations have exceeded a limit.
        Exceeds { limit: Excess } = 7,
        /// This operation or an earlier one has panicked.
        Failed = 8,
        /// A page of [`ScannedKey`]s in cursor order, and the cursor at which it ends: `u64::MAX` after the last slot.
        Scanned { next: u64, keys: &'a [u8] } = 16,
    }
}

wire_struct! {
    /// A key that a scan has visited.
    pub struct ScannedKey<'a> {
        /// The cursor at which a scan begins with this key.
        pub cursor: u64,
        /// How many visited keys it stands for: itself, and the unlisted ones before it.
        pub weight: u32,
        /// Its name, if it matches.
        pub key: Option<&'a [u8]>,
    }
}

impl<'a> Operation<'a> {
    /// The command that the operation executes.
    pub const fn request(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Command { request, .. }
            | Self::Probe { request, .. }
            | Self::Host { request, .. }
            | Self::Survey { request, .. }
            | Self::Scan { request, .. } => Some(request),
            _ => None,
        }
    }

    /// Writes its random seed, if it has one, into the encoding of an operation that differs only in that.
    pub fn put_seed(&self, encoded: &mut [u8]) {
        // The tag, the selection and `resp3` come first.
        const START: usize = 1 + Selection::BYTES + 1;
        if let Self::Command { seed, .. } | Self::Host { seed, .. } = self {
            encoded[START..][..size_of::<u64>()].copy_from_slice(&seed.to_le_bytes());
        }
        debug_assert_eq!(Operation::decoded(encoded), Some(*self));
    }

    /// The key that the operation changes or raises an event for.
    pub const fn key(&self) -> Option<(Database, &'a [u8])> {
        match *self {
            Self::Put { database, key, .. } | Self::Remove { database, key } | Self::Event { database, key, .. } => {
                Some((database, key))
            }
            _ => None,
        }
    }
}
