//! What a coordinator asks of the slots of one lock, and what it is answered.
//!
//! A participant *tries* operations on a copy of the slots. Those that change something are the lock's *work*: it is carried out on the
//! slots themselves when the transaction is committed, and does there what it did to the copy.

use crate::protocol::internal::pubsub::EventClass;
use crate::protocol::wire::{Wire, wire_enum};
use crate::topology::{Database, Selection};

wire_enum! {
    /// One thing to do.
    pub enum Operation<'a> {
        /// Carry out a request whose keys are all in these slots.
        Command { selection: Selection, resp3: bool, seed: u64, request: &'a [u8] } = 0,
        /// Say what it would answer, and change nothing.
        Probe { selection: Selection, resp3: bool, request: &'a [u8] } = 1,
        /// Say the version of a key that is watched.
        Version { database: Database, key: &'a [u8] } = 2,
        /// Give a copy of a key's value, unless it is longer. With zero bytes any value stands for it.
        Lend { database: Database, key: &'a [u8], bytes_max: u32 } = 3,
        /// Say what a request would answer and change, if the keys of other locks were here too: `guests` are `Put`s.
        Host { selection: Selection, resp3: bool, seed: u64, request: &'a [u8], guests: &'a [u8] } = 4,
        /// Set a key to a value that was lent.
        Put { database: Database, key: &'a [u8], value: &'a [u8] } = 5,
        /// Remove a key.
        Remove { database: Database, key: &'a [u8] } = 6,
        /// Raise a keyspace event.
        Event { class: EventClass, name: &'a [u8], database: Database, key: &'a [u8] } = 7,
        /// Send the message of a script.
        Publish { is_sharded: bool, channel: &'a [u8], body: &'a [u8] } = 8,
    }
}

wire_enum! {
    /// What came of one [`Operation`].
    pub enum OperationAnswer<'a> {
        /// There is nothing to say, or no such key.
        Nothing = 0,
        /// What a client would read.
        Reply { reply: &'a [u8] } = 1,
        /// The version of a key.
        Version { version: u64 } = 2,
        /// The copy of a value.
        Lent { value: &'a [u8] } = 3,
        /// The answer would have about so many bytes, which is too many.
        TooLong { bytes: u64 } = 4,
        /// The reply to a hosted request, and the operations that do to each key what it did.
        Hosted { reply: &'a [u8], changes: &'a [u8] } = 5,
        /// It was not tried: those before it have added more than there is memory for.
        NoRoom = 6,
    }
}

impl<'a> Operation<'a> {
    /// The key that it changes, or tells of.
    pub const fn key(&self) -> Option<(Database, &'a [u8])> {
        match *self {
            Self::Put { database, key, .. } | Self::Remove { database, key } | Self::Event { database, key, .. } => {
                Some((database, key))
            }
            _ => None,
        }
    }
}
