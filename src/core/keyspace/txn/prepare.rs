//! The prepare phase: what each operation does on the [scratch copy](super::scratch) of the locked slots, and what it answers.

use super::lent::{LendError, LendLimits};
use super::scan::ScanStreak;
use crate::keyspace::Apply;
use crate::keyspace::call::events::{EventClass, Recording};
use crate::keyspace::cost::memory::lacked_memory;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::slot_holds::SlotHolds;
use crate::protocol::command::resolve;
use crate::protocol::errors;
use crate::protocol::excess::Excess;
use crate::protocol::internal::pubsub::{Notice, notices};
use crate::protocol::internal::txn::{Operation, OperationAnswer, TRAVEL_BYTES_MAX};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::wire::Wire;
use crate::topology::{Selection, Slot};

impl Apply<'_> {
    /// Runs `change`, then restores these slots to their previous state.
    fn dry_run<R>(&mut self, slots: &[Slot], change: impl FnOnce(&mut Self) -> R) -> R {
        let before: Vec<_> = slots.iter().map(|slot| self.slots()[slot.index()].clone()).collect();
        let result = change(self);
        for (slot, data) in slots.iter().zip(before) {
            self.state.store.take_out(*slot);
            data.into_iter().for_each(|data| self.state.store.install(*slot, data));
        }
        result
    }

    /// Appends the answer to an operation, unless the answers would be too long. `args` is its request, if the caller has parsed it.
    pub(super) fn prepare_one(
        &mut self,
        operation: Operation<'_>,
        args: Option<Args<'_>>,
        streak: &mut ScanStreak,
        answers: &mut Vec<u8>,
    ) -> Result<(), OperationAnswer<'static>> {
        let room = TRAVEL_BYTES_MAX.saturating_sub(answers.len());
        let affordable_bytes = self.scope.work.traveling_bytes();
        let lacks_memory = Err(OperationAnswer::Exceeds { limit: Excess::Memory });
        let (mut reply, mut changes, mut spans) = (Vec::new(), Vec::new(), Vec::new());
        let answer = match operation {
            Operation::Command { .. } => {
                match args {
                    Some(args) => self.run_command(operation, args, &mut reply),
                    None => self.operate(operation, &mut reply),
                }
                OperationAnswer::Reply { reply: &reply }
            }
            Operation::LendDatabase { database } => match self.lend_database(database, affordable_bytes, &mut reply) {
                Ok(()) => OperationAnswer::Lent { value: &reply },
                Err(LendError::LacksMemory) => return lacks_memory,
                Err(LendError::TooLong { bytes }) => OperationAnswer::TooLong { bytes },
            },
            Operation::PutDatabase { .. } => {
                self.operate(operation, &mut reply);
                OperationAnswer::Nothing
            }
            Operation::Probe { selection, resp3, request } => {
                let slots: Vec<Slot> = keys_of(request, selection, &mut spans).iter().map(|key| key.slot()).collect();
                let command = Operation::Command { selection, resp3, seed: 0, request };
                self.dry_run(&slots, |it| it.operate(command, &mut reply));
                OperationAnswer::Reply { reply: &reply }
            }
            Operation::Version { database, key } => self.dry_run(&[database.slot(key)], |it| {
                it.keys().within(database).settle_watched(key);
                let version = it.watch_state(database, key);
                version.map_or(OperationAnswer::Nothing, |version| OperationAnswer::Version { version })
            }),
            Operation::Lend { database, key, bytes_max } => {
                let key = FullKey::new(database, key);
                let record = self.live(key, self.log_time());
                if let Some(record) = record.filter(|_| bytes_max > 0) {
                    self.eviction.note_read(&self.store, database, record, self.log_time(), false);
                }
                let limits = LendLimits { bytes_max: bytes_max as usize, affordable_bytes };
                match record.map(|record| self.lend(key, record, limits)) {
                    None => OperationAnswer::Nothing,
                    Some(Err(LendError::LacksMemory)) => return lacks_memory,
                    Some(Err(LendError::TooLong { bytes })) => OperationAnswer::TooLong { bytes },
                    Some(Ok(value)) => {
                        reply = value;
                        OperationAnswer::Lent { value: &reply }
                    }
                }
            }
            Operation::Host { selection, resp3, seed, request, guests } => {
                let command = Operation::Command { selection, resp3, seed, request };
                match self.host(command, &keys_of(request, selection, &mut spans), guests, &mut reply, &mut changes) {
                    Ok(()) => OperationAnswer::Hosted { reply: &reply, changes: &changes },
                    Err(LendError::LacksMemory) => return lacks_memory,
                    Err(LendError::TooLong { bytes }) => OperationAnswer::TooLong { bytes },
                }
            }
            Operation::Survey { selection, resp3, seed, request } => {
                self.operate(Operation::Command { selection, resp3, seed, request }, &mut reply);
                OperationAnswer::Reply { reply: &reply }
            }
            Operation::Scan { database, is_alone, request } if parse_array(request, &mut spans).is_ok() => {
                match self.scan_part(database, Args::new(request, &spans), is_alone.then_some(streak), &mut changes) {
                    Ok(next) => OperationAnswer::Scanned { next, keys: &changes },
                    Err(error) => {
                        error.write(&mut ReplyWriter::new(&mut reply, false));
                        OperationAnswer::Reply { reply: &reply }
                    }
                }
            }
            Operation::Scan { .. } => OperationAnswer::Nothing,
            Operation::Put { .. }
            | Operation::Remove { .. }
            | Operation::Event { .. }
            | Operation::Publish { .. }
            | Operation::Flush { .. } => {
                self.operate(operation, &mut reply);
                OperationAnswer::Nothing
            }
        };
        let omitted = std::mem::take(&mut self.entry.omitted_bytes);
        let bytes = reply.len() + changes.len() + omitted;
        let is_reply = matches!(answer, OperationAnswer::Reply { .. } | OperationAnswer::Hosted { .. });
        if is_reply && lacked_memory(&reply) || bytes <= room && bytes > affordable_bytes {
            return lacks_memory;
        }
        if is_reply && reply.strip_prefix(b"-").is_some_and(|it| it.starts_with(errors::HELD_BY_IMPORT.as_bytes())) {
            return Err(OperationAnswer::Exceeds { limit: Excess::ImportHold });
        }
        if bytes > room || omitted > 0 {
            return Err(OperationAnswer::TooLong { bytes: (answers.len() + bytes) as u64 });
        }
        answers.reserve(answer.size_hint());
        answer.put(answers);
        Ok(())
    }

    /// Runs a command with temporary copies of other locks' keys (`guests`), and appends the resulting changes to `changes`.
    fn host(
        &mut self,
        command: Operation<'_>,
        keys: &[FullKey<'_>],
        guests: &[u8],
        reply: &mut Vec<u8>,
        changes: &mut Vec<u8>,
    ) -> Result<(), LendError> {
        let slots: Vec<Slot> = keys.iter().map(|key| key.slot()).collect();
        let limits = LendLimits { bytes_max: TRAVEL_BYTES_MAX, affordable_bytes: self.scope.work.traveling_bytes() };
        self.dry_run(&slots, |it| {
            // Guest keys inherit the expiry holds of the host's slots.
            let mut empty = SlotData::default();
            empty.holds = SlotHolds::in_any_of(slots.iter().filter_map(|slot| it.slot(*slot)));
            for slot in &slots {
                if !it.has(*slot) {
                    it.state.store.install(*slot, empty.clone());
                }
            }
            Operation::all_in(guests).for_each(|guest| it.operate(guest, reply));
            let version = |it: &Self, key: &FullKey<'_>| it.record(*key).map(|record| record.version);
            let before: Vec<Option<u64>> = keys.iter().map(|key| version(it, key)).collect();
            it.state.recorder.truncate(0);
            it.state.set_recording(Recording { events: true, changes: false });
            it.operate(command, reply);
            it.state.set_recording(Recording::default());
            for (changed, _) in keys.iter().zip(before).filter(|(key, before)| version(it, key) != *before) {
                let FullKey { database, bytes: key } = *changed;
                match it.record(*changed).map(|record| it.lend(*changed, record, limits)).transpose()? {
                    Some(value) => Operation::Put { database, key, value: &value }.put(changes),
                    None => Operation::Remove { database, key }.put(changes),
                }
            }
            for notice in notices(it.recorder.batch()) {
                // The `new` event is raised by the shard that stores the key, so it is not forwarded.
                if let Notice::Event { class, database: number, name, key } = notice
                    && class != EventClass::New
                    && let Some(of) = keys.iter().find(|of| (of.database.number(), of.bytes) == (number, key))
                {
                    Operation::Event { class, name, database: of.database, key }.put(changes);
                }
            }
            Ok(())
        })
    }
}

/// The distinct keys of a request. `spans` is scratch space.
fn keys_of<'a>(request: &'a [u8], selection: Selection, spans: &'a mut Vec<Span>) -> Vec<FullKey<'a>> {
    if parse_array(request, spans).is_err() {
        return Vec::new();
    }
    let args = Args::new(request, spans);
    let keys = resolve(args).map(|spec| spec.full_keys(args, selection)).unwrap_or_default();
    let mut keys: Vec<FullKey<'_>> = keys.into_iter().map(|(database, key, _)| FullKey::new(database, key)).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}
