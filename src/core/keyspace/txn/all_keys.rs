//! Commands over all keys in a cross-shard transaction: `KEYS`, `DBSIZE`, `RANDOMKEY`, `FLUSHDB` and `FLUSHALL`.
//!
//! The attempt locks every slot of the cluster, and each part runs the command on its own slots. A slot is in exactly one part and cannot
//! move while it is locked, so each is covered once (docs/internals/consistency.md: each slot once, R15).

use super::commands::{PendingReply, TxnCall};
use super::parts::{Asked, Halt, Purpose};
use crate::keyspace::Apply;
use crate::keyspace::call::NOT_OF_A_SHARD;
use crate::keyspace::commands::keys::check_flush;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, Merge};
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::txn::Operation;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{elements, integer, is_error, is_null};
use crate::protocol::resp::request::request_of;
use crate::topology::{Database, ShardId, Slot};

/// Follows the slots of a flush that an importer has sent.
const BY_IMPORTER: u8 = 1;

impl TxnCall<'_> {
    pub(super) fn over_all_keys(&mut self, owner: &dyn Fn(Slot) -> ShardId) -> Result<PendingReply, Halt> {
        self.parts.cover_all(owner);
        match self.spec.id {
            CommandId::DbSize => Ok(PendingReply::Merged(Merge::Sum, self.survey(self.args.bytes())?)),
            CommandId::Keys => self.keys(),
            CommandId::RandomKey => self.random_key(),
            CommandId::Scan => self.scan(),
            CommandId::FlushDb => self.flush(Some(self.selection.database)),
            CommandId::FlushAll => self.flush(None),
            _ => Ok(PendingReply::error(&NOT_OF_A_SHARD.into())),
        }
    }

    /// Sends a read-only request to every part.
    fn survey(&mut self, request: &[u8]) -> Result<Vec<Asked>, Halt> {
        let (selection, resp3, seed) = (self.selection, self.resp3, self.parts.seed());
        self.ask_all(Operation::Survey { selection, resp3, seed, request })
    }

    pub(super) fn ask_all(&mut self, operation: Operation<'_>) -> Result<Vec<Asked>, Halt> {
        (0..self.parts.all.len()).map(|part| self.parts.ask(part, Purpose::Answer, operation)).collect()
    }

    fn keys(&mut self) -> Result<PendingReply, Halt> {
        let (mut keys, mut reply) = (Vec::new(), Vec::new());
        for asked in self.survey(self.args.bytes())? {
            match self.parts.reply(asked)? {
                error if is_error(error) => return Ok(PendingReply::Of(asked)),
                found => keys.extend(elements(found)),
            }
        }
        let mut writer = ReplyWriter::new(&mut reply, self.resp3);
        writer.array(keys.len());
        keys.into_iter().for_each(|key| writer.raw(key));
        Ok(PendingReply::Ready(reply))
    }

    /// Each part draws a key. One of these is chosen in proportion to the size of its part, so that all keys are equally likely.
    fn random_key(&mut self) -> Result<PendingReply, Halt> {
        let (drawn, sizes) = (self.survey(self.args.bytes())?, self.survey(&request_of(&[b"DBSIZE"]))?);
        let (mut total, mut candidates) = (0, Vec::new());
        for (key, size) in drawn.iter().zip(sizes) {
            let size = integer(self.parts.reply(size)?).map_or(0, i64::unsigned_abs);
            // The size includes expired keys, and a part may have no others.
            total += if is_null(self.parts.reply(*key)?) { 0 } else { size };
            candidates.push((total, *key));
        }
        let rank = self.parts.seed() % total.max(1);
        let chosen = candidates.into_iter().find(|(end, _)| rank < *end);
        Ok(PendingReply::Of(chosen.map_or(drawn[0], |(_, key)| key)))
    }

    fn flush(&mut self, database: Option<Database>) -> Result<PendingReply, Halt> {
        if let Err(error) = check_flush(self.args) {
            return Ok(PendingReply::error(&error));
        }
        // Each part prepares the flush, so that the request is charged for it.
        let each = (0..self.parts.all.len()).map(|part| {
            let mut slots = self.parts.all[part].slot_runs().to_vec();
            slots.extend(self.selection.is_import.then_some(BY_IMPORTER));
            self.parts.ask(part, Purpose::Both, Operation::Flush { database, slots: &slots })
        });
        Ok(PendingReply::Done(each.collect::<Result<_, _>>()?))
    }
}

impl Apply<'_> {
    /// Whether an operation is a flush that an import's hold refuses.
    pub(super) fn is_held_flush(&self, operation: Operation<'_>) -> bool {
        let Operation::Flush { database, slots } = operation else { return false };
        coverage::split(slots).is_ok_and(|(_, rest)| rest != [BY_IMPORTER]) && self.is_flush_held(database)
    }

    /// Executes [`Operation::Flush`]. The shard's other slots belong to other parts, whose write sets may have been applied already.
    pub(super) fn flush_slots(&mut self, database: Option<Database>, slots: &[u8]) {
        let Ok((mut slots, _)) = coverage::split(slots) else { return };
        if planted::is(Bug::FlushBeyondLock) {
            slots = SlotRuns::all();
        }
        let occupied: Vec<Slot> =
            self.occupied().iter().filter(|slot| slots.contains(*slot) && self.admits(*slot)).collect();
        let command = if database.is_some() { CommandId::FlushDb } else { CommandId::FlushAll };
        self.keys().flush(occupied, command, database.unwrap_or_default());
    }
}
