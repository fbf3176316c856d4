//! `SWAPDB` of two whole databases in different shards. Each participant serializes its database, and each write set replaces one database
//! with the copy of the other.
//!
//! A copy is an `Origin`, followed by a `LentKey` for each key.

use super::commands::{PendingReply, TxnCall};
use super::lent::LendError;
use super::parts::{Halt, Purpose};
use crate::keyspace::call::origin::Origin;
use crate::keyspace::call::replace::SWAPPED_KEYS_MAX;
use crate::keyspace::value::{ExpireAt, StreamPlace, ValueBuilder};
use crate::keyspace::{KeyWriter, Store};
use crate::protocol::command::{Route, swapped_databases};
use crate::protocol::errors;
use crate::protocol::internal::txn::{Operation, OperationAnswer, TRAVEL_BYTES_MAX};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::Database;

/// The size limit of a copy. It leaves room for the other answers and operations of a transaction.
const COPY_BYTES_MAX: usize = TRAVEL_BYTES_MAX - (1 << 20);
const TOO_LARGE: &str = "ERR SWAPDB moves at most 15 MiB and 200000 keys per database between shards; choose two databases that `pontoon status` shows in one shard";

wire_struct! {
    pub struct LentKey<'a> {
        pub key: &'a [u8],
        /// The expiry in the source slot's time, or zero for none.
        pub expire_at: u64,
        /// The form of the value's stream.
        pub form: u8,
        /// The size of the value's stream.
        pub size: u64,
        pub stream: &'a [u8],
    }
}

impl Store {
    /// Serializes a whole database into the empty buffer `copy`.
    pub(super) fn lend_database(
        &self,
        database: Database,
        affordable_bytes: usize,
        copy: &mut Vec<u8>,
    ) -> Result<(), LendError> {
        let too_long = LendError::TooLong { bytes: COPY_BYTES_MAX as u64 };
        if self.keys_of(database).all > SWAPPED_KEYS_MAX {
            return Err(too_long);
        }
        let bytes_max = COPY_BYTES_MAX.min(affordable_bytes);
        let (contents, mut stream) = (self.contents(database), Vec::new());
        contents.origin.put(copy);
        for (key, value, expire_at) in contents.keys() {
            stream.clear();
            let rest = value.write_stream(StreamPlace::default(), bytes_max.saturating_sub(copy.len()), &mut stream);
            let (form, size, expire_at) =
                (value.stream_form(), value.stream_size(), expire_at.map_or(0, ExpireAt::get));
            LentKey { key, expire_at, form, size, stream: &stream }.put(copy);
            if rest.is_some() || copy.len() > bytes_max {
                copy.clear();
                return Err(if affordable_bytes <= COPY_BYTES_MAX { LendError::LacksMemory } else { too_long });
            }
        }
        Ok(())
    }
}

impl KeyWriter<'_> {
    /// Replaces the selected database with a copy from `lend_database`.
    pub(super) fn put_database(&mut self, mut copy: &[u8]) {
        let Some(origin) = Origin::take(&mut copy) else { return };
        let keys = LentKey::all_in(copy).filter_map(|lent| {
            let mut builder = ValueBuilder::new(lent.form, lent.size).ok()?;
            builder.push(lent.stream).ok()?;
            Some((lent.key, builder.finish().ok()?, ExpireAt::new(lent.expire_at)))
        });
        self.replace_database(origin, keys);
    }
}

impl TxnCall<'_> {
    /// Queues the operations of a `SWAPDB` whose slots are covered. Returns `None` if one part can execute it as a command.
    pub(super) fn swap_databases(&mut self) -> Result<Option<PendingReply>, Halt> {
        let refuse = |error| {
            let mut reply = Vec::new();
            ReplyWriter::new(&mut reply, false).error(error);
            Ok(Some(PendingReply::Ready(reply)))
        };
        // The coordinator has not reached the feature level yet.
        if self.spec.route == Route::Connection {
            return refuse(errors::SWAPDB_REFUSED);
        }
        let Ok(Some(databases)) = swapped_databases(self.args, self.selection) else { return Ok(None) };
        let parts = databases.map(|database| self.parts.of(database.slot(b"")));
        if parts[0] == parts[1] {
            return Ok(None);
        }
        let mut lend =
            |at: usize| self.parts.ask(parts[at], Purpose::Answer, Operation::LendDatabase { database: databases[at] });
        let mut copies = Vec::new();
        for loan in [lend(0)?, lend(1)?] {
            match self.parts.answer(loan)? {
                OperationAnswer::Lent { value } => copies.push(value.to_vec()),
                OperationAnswer::TooLong { .. } => return refuse(TOO_LARGE),
                _ => return Err(Halt::Waits),
            }
        }
        for ((part, database), copy) in parts.into_iter().zip(databases).zip(copies.iter().rev()) {
            self.parts.ask(part, Purpose::Work, Operation::PutDatabase { database, copy })?;
        }
        Ok(Some(PendingReply::Ready(b"+OK\r\n".into())))
    }
}
