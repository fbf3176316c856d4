//! Loads and validates a snapshot incrementally.

use std::collections::VecDeque;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::blocking::BlockedLoader;
use super::super::error::SnapshotError;
use super::super::scripts::ScriptStateLoader;
use super::super::value::{Value, ValueBuilder};
use super::{
    CHECKSUM_BYTES, FORMAT_FIRST, FORMAT_LEVELS, KIND_BLOCKED, KIND_END, KIND_HEADER, KIND_KEYS, KIND_LEDGER,
    KIND_MOVES, KIND_SCRIPTS, KIND_SLOT, KIND_TABLE, KIND_VALUE, MAGIC, PAYLOAD_BYTES_MAX, RECORD_HEAD_BYTES,
};
use crate::keyspace::Keyspace;
use crate::keyspace::migration::{Aside, MovesLoader};
use crate::keyspace::store::ceiling::WriteGate;
use crate::keyspace::store::fields::{Fault, Fields, KeyHead};
use crate::keyspace::store::full_key::OwnedKey;
use crate::keyspace::store::recent_removals::RecentRemovals;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::removals::LastRemovals;
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::table::{Table, TableSummary};
use crate::keyspace::tier::Commit;
use crate::keyspace::tier::ingest::Ingest;
use crate::keyspace::txn::LedgerLoader;
use crate::keyspace::value::ExpireAt;
use crate::topology::history::CEILINGS_FROM;
use crate::topology::{Database, Level, Slot};

/// Builds a keyspace from the bytes of a snapshot, which must arrive in order but may be split anywhere.
#[derive(Debug, Default)]
pub struct Loader {
    /// The buffered bytes of an incomplete record.
    rest: Vec<u8>,
    /// Where `rest` begins in the stream.
    offset: u64,
    checksum: u64,
    stage: Stage,
    /// The tables so far, if this is the root of a checkpoint.
    summaries: Option<Vec<TableSummary>>,
    may_store: bool,
    /// Takes the records, once the header has shown that they are to be stored.
    ingest: Option<Ingest>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Header,
    Slots(Box<Loading>),
    Ended(Box<Keyspace>),
}

/// The state between header and end.
#[derive(Debug)]
struct Loading {
    keyspace: Keyspace,
    slots_missing: u32,
    slot: Option<LoadingSlot>,
    /// Blocked clients and moves, until the first slot.
    before: Option<(BlockedLoader, MovesLoader)>,
    scripts: ScriptStateLoader,
    ledger: LedgerLoader,
    /// The in-transit slots whose data is still expected.
    aside: VecDeque<Aside>,
}

#[derive(Debug)]
struct LoadingSlot {
    slot: Slot,
    aside: Option<Aside>,
    data: SlotData,
    keys_missing: u64,
    unfinished: Option<Unfinished>,
}

/// A key whose value is incomplete.
#[derive(Debug)]
struct Unfinished {
    position: HashPosition,
    key: OwnedKey,
    version: u64,
    expire_at: Option<ExpireAt>,
    value: ValueBuilder,
}

enum LoadFault {
    Version(u16),
    Record(Fault),
    Slot(Slot, Fault),
}

impl From<Fault> for LoadFault {
    fn from(what: Fault) -> Self {
        Self::Record(what)
    }
}

impl Loader {
    pub fn new() -> Self {
        Self::default()
    }

    /// A loader that keeps the keys of a tiered shard out of memory. Commit all its [batches](Self::take_batch) to an empty store, and
    /// then take a checkpoint of the finished keyspace. It cannot be used before that.
    pub fn storing() -> Self {
        Self { may_store: true, ..Self::default() }
    }

    /// Whether the snapshot has turned out to be of a tiered shard.
    pub const fn is_storing(&self) -> bool {
        self.ingest.is_some()
    }

    /// The keys since the last batch, if they count for more than `bytes`.
    pub fn take_batch(&mut self, bytes: u64) -> Option<Commit> {
        self.ingest.as_mut()?.take_batch(bytes)
    }

    /// A loader for the root of a checkpoint, whose tables are all cold.
    pub(in crate::keyspace) fn of_root() -> Self {
        Self { summaries: Some(Vec::new()), ..Self::default() }
    }

    pub(in crate::keyspace) fn finish_root(mut self) -> Result<(Keyspace, Vec<TableSummary>), SnapshotError> {
        let summaries = self.summaries.take().unwrap_or_default();
        Ok((self.finish()?, summaries))
    }

    /// Consumes the next bytes. The loader is unusable after an error.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        self.rest.extend_from_slice(piece);
        let rest = std::mem::take(&mut self.rest);
        let mut taken = 0;
        while let Some(length) = self.record_length(&rest[taken..])? {
            self.record(&rest[taken..taken + length])?;
            taken += length;
            self.offset += length as u64;
        }
        self.rest = rest;
        self.rest.drain(..taken);
        Ok(())
    }

    /// Returns the keyspace, if the snapshot is complete.
    pub fn finish(self) -> Result<Keyspace, SnapshotError> {
        match self.stage {
            Stage::Ended(keyspace) if self.rest.is_empty() => Ok(*keyspace),
            _ => Err(SnapshotError::Incomplete(self.offset + self.rest.len() as u64)),
        }
    }

    /// The length of the first record, or `None` if it is incomplete.
    fn record_length(&self, bytes: &[u8]) -> Result<Option<usize>, SnapshotError> {
        let Some(head) = bytes.first_chunk::<RECORD_HEAD_BYTES>() else { return Ok(None) };
        let payload = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize;
        if payload > PAYLOAD_BYTES_MAX || !(KIND_HEADER..=KIND_TABLE).contains(&head[0]) {
            return Err(self.damaged("not a record header"));
        }
        let length = RECORD_HEAD_BYTES + payload + CHECKSUM_BYTES;
        Ok((bytes.len() >= length).then_some(length))
    }

    fn record(&mut self, record: &[u8]) -> Result<(), SnapshotError> {
        let (body, checksum) = record.split_at(record.len() - CHECKSUM_BYTES);
        self.checksum = xxh3_64_with_seed(body, self.checksum);
        if checksum != self.checksum.to_le_bytes() {
            return Err(self.damaged("wrong checksum"));
        }
        let mut payload = Fields(&body[RECORD_HEAD_BYTES..]);
        let result = self.take_record(body[0], &mut payload).and_then(|()| Ok(payload.end()?));
        result.map_err(|fault| match fault {
            LoadFault::Version(version) => SnapshotError::Version(version),
            LoadFault::Record(what) => self.damaged(what),
            LoadFault::Slot(slot, what) => SnapshotError::Slot { slot, what },
        })
    }

    fn take_record(&mut self, kind: u8, payload: &mut Fields<'_>) -> Result<(), LoadFault> {
        match (&mut self.stage, kind) {
            (Stage::Header, KIND_HEADER) => {
                let loading = header(payload)?;
                self.ingest = (self.may_store && loading.keyspace.is_tiered()).then(Ingest::default);
                self.stage = Stage::Slots(Box::new(loading));
            }
            (Stage::Slots(loading), KIND_BLOCKED) => loading.blocked(payload)?,
            (Stage::Slots(loading), KIND_MOVES) => loading.moves(payload)?,
            (Stage::Slots(loading), KIND_SCRIPTS) => loading.scripts.push(payload.rest())?,
            (Stage::Slots(loading), KIND_LEDGER) => loading.ledger.push(payload.rest())?,
            (Stage::Slots(loading), KIND_SLOT) => loading.begin_slot(payload, &mut self.ingest)?,
            (Stage::Slots(loading), KIND_KEYS) => loading.keys(payload, &mut self.ingest)?,
            (Stage::Slots(loading), KIND_VALUE) => loading.value_rest(payload, &mut self.ingest)?,
            (Stage::Slots(loading), KIND_TABLE) => {
                self.summaries.as_mut().ok_or("a table without its keys")?.push(loading.table(payload)?);
            }
            (Stage::Slots(loading), KIND_END) => {
                let keyspace = loading.end(payload.get()?, &mut self.ingest)?;
                self.stage = Stage::Ended(Box::new(keyspace));
            }
            _ => return Err("a record out of sequence".into()),
        }
        Ok(())
    }

    const fn damaged(&self, what: Fault) -> SnapshotError {
        SnapshotError::Damaged { what, offset: self.offset }
    }
}

fn header(payload: &mut Fields<'_>) -> Result<Loading, LoadFault> {
    if payload.array()? != MAGIC {
        return Err("not a snapshot of a shard".into());
    }
    let version: u16 = payload.get()?;
    if ![FORMAT_FIRST, FORMAT_LEVELS].contains(&version) {
        return Err(LoadFault::Version(version));
    }
    let mut keyspace = Keyspace::new(payload.get()?);
    let mut header = keyspace.header();
    header.clock.time = payload.get()?;
    header.limits.key_bytes_max = payload.get()?;
    header.limits.value_bytes_max = payload.get()?;
    let slots_missing = payload.get()?;
    if version == FORMAT_LEVELS {
        let [level] = payload.array()?;
        header.level = Level(level);
        header.clock.distance_ms = payload.get()?;
        if header.level >= CEILINGS_FROM {
            header.gate = WriteGate::take(header.level, &mut payload.0).ok_or("a header without a ceiling")?;
        }
        header.working_set_bytes = (!payload.0.is_empty()).then(|| payload.get()).transpose()?;
    }
    if header.level > Level::NEWEST {
        return Err("a level that this release does not know".into());
    }
    keyspace.store.set_header(header);
    let before = Some((BlockedLoader::default(), MovesLoader::default()));
    Ok(Loading {
        keyspace,
        slots_missing,
        slot: None,
        before,
        scripts: ScriptStateLoader::default(),
        ledger: LedgerLoader::default(),
        aside: VecDeque::new(),
    })
}

impl Loading {
    fn blocked(&mut self, payload: &mut Fields<'_>) -> Result<(), LoadFault> {
        let (blocked, _) = self.before.as_mut().ok_or("blocked clients after a slot")?;
        Ok(blocked.push(payload.rest())?)
    }

    fn moves(&mut self, payload: &mut Fields<'_>) -> Result<(), LoadFault> {
        let (_, moves) = self.before.as_mut().ok_or("moves after a slot")?;
        Ok(moves.push(payload.rest())?)
    }

    fn end_before(&mut self) -> Result<(), LoadFault> {
        if let Some((blocked, moves)) = self.before.take() {
            (self.keyspace.blocking, self.keyspace.reply_cache) = blocked.finish()?;
            self.keyspace.moves = moves.finish()?;
            self.aside = self.keyspace.moves.aside().into_iter().map(|(aside, _)| aside).collect();
        }
        Ok(())
    }

    fn begin_slot(&mut self, payload: &mut Fields<'_>, ingest: &mut Option<Ingest>) -> Result<(), LoadFault> {
        self.end_before()?;
        self.end_slot(ingest)?;
        let slot: Slot = payload.get()?;
        self.slots_missing = self.slots_missing.checked_sub(1).ok_or("more slots than announced")?;
        let (epoch, version, last_removal) = (payload.get()?, payload.get()?, payload.get()?);
        if last_removal > version {
            return Err(LoadFault::Slot(slot, "the last removal is newer than the slot"));
        }
        let (keys_missing, [marks]) = (payload.get()?, payload.array()?);
        let (is_aside, lags) = (marks & !6, marks & 2 != 0);
        let aside = if is_aside == 1 { self.aside.pop_front() } else { None };
        let follows = match aside {
            Some(aside) => aside.slot() == slot,
            None => is_aside == 0 && self.keyspace.owned().next_in(slot.index()).is_none(),
        };
        if !follows {
            return Err(LoadFault::Slot(slot, "does not follow the slot before it"));
        }
        let mut data = SlotData::with_versions(epoch, version, last_removal);
        if !self.keyspace.level().is_first() {
            data.shift_ms = payload.get()?;
            data.holds = crate::keyspace::store::slot_holds::SlotHolds::from_le_bytes(payload.array()?);
        }
        if lags {
            data.lease_lag_ms = payload.get()?;
        }
        if marks & 4 != 0 {
            data.recent_removals = Some(RecentRemovals::read(payload)?.into());
        }
        if !payload.0.is_empty() {
            data.removals = Some(Box::new(LastRemovals::read(payload.rest())?));
        }
        self.slot = Some(LoadingSlot { slot, aside, data, keys_missing, unfinished: None });
        Ok(())
    }

    fn end_slot(&mut self, ingest: &mut Option<Ingest>) -> Result<(), LoadFault> {
        let Some(mut loading) = self.slot.take() else { return Ok(()) };
        ingest.iter_mut().for_each(|ingest| ingest.end_table(&mut loading.data));
        loading.data.fit();
        if loading.keys_missing > 0 || loading.unfinished.is_some() {
            return Err(LoadFault::Slot(loading.slot, "fewer keys than announced"));
        }
        match loading.aside {
            Some(aside) => self.keyspace.moves.put_aside(aside, loading.data),
            None => self.keyspace.store.install(loading.slot, loading.data),
        }
        Ok(())
    }

    fn keys(&mut self, payload: &mut Fields<'_>, ingest: &mut Option<Ingest>) -> Result<(), LoadFault> {
        let seed = self.keyspace.seed();
        let loading = self.slot.as_mut().filter(|slot| slot.unfinished.is_none()).ok_or("keys without a slot")?;
        while !payload.0.is_empty() {
            loading.keys_missing = loading.keys_missing.checked_sub(1).ok_or("more keys than announced")?;
            loading.key(payload, seed, ingest)?;
        }
        Ok(())
    }

    fn table(&mut self, payload: &mut Fields<'_>) -> Result<TableSummary, LoadFault> {
        let loading = self.slot.as_mut().ok_or("a table without a slot")?;
        let summary = TableSummary::read(loading.slot, payload)?;
        let table = Table::cold(summary);
        loading.keys_missing = loading.keys_missing.checked_sub(table.sums().keys).ok_or("more keys than announced")?;
        *loading.data.table_mut(summary.id.database) = table;
        Ok(summary)
    }

    fn value_rest(&mut self, payload: &mut Fields<'_>, ingest: &mut Option<Ingest>) -> Result<(), LoadFault> {
        let loading = self.slot.as_mut().ok_or("a value without a slot")?;
        let mut unfinished = loading.unfinished.take().ok_or("more of a value than announced")?;
        payload.0 = unfinished.value.push(payload.0)?;
        loading.add(unfinished, ingest)
    }

    fn end(&mut self, keys: u64, ingest: &mut Option<Ingest>) -> Result<Keyspace, LoadFault> {
        self.end_before()?;
        self.end_slot(ingest)?;
        if self.slots_missing > 0 || !self.aside.is_empty() || self.keyspace.usage().keys != keys {
            return Err("fewer slots or keys than announced".into());
        }
        self.keyspace.scripts.state = std::mem::take(&mut self.scripts).finish()?;
        self.keyspace.ledger = std::mem::take(&mut self.ledger).finish()?;
        Ok(std::mem::replace(&mut self.keyspace, Keyspace::new(0)))
    }
}

impl LoadingSlot {
    /// Reads the next key, and as much of its value as this record contains.
    fn key(&mut self, payload: &mut Fields<'_>, seed: u64, ingest: &mut Option<Ingest>) -> Result<(), LoadFault> {
        let KeyHead { form, version, expire_at, key, size } = KeyHead::read(payload)?;
        if key.slot() != self.slot {
            return Err(LoadFault::Slot(self.slot, "a key of another slot"));
        }
        let position = HashPosition::of_key(key.bytes, seed);
        // Most values are short strings, which need no builder.
        if let Some((value, rest)) = Value::from_short_stream(form, size, payload.0) {
            payload.0 = rest;
            let value = value.map_err(|what| LoadFault::Slot(self.slot, what))?;
            return self.load(key.database, Record::new(position, key.bytes, value, expire_at, version), ingest);
        }
        let mut value = ValueBuilder::new(form, size)?;
        payload.0 = value.push(payload.0)?;
        self.add(Unfinished { position, key: key.into(), version, expire_at, value }, ingest)
    }

    /// Adds a key if its value is complete, and otherwise keeps it for the next record.
    fn add(&mut self, unfinished: Unfinished, ingest: &mut Option<Ingest>) -> Result<(), LoadFault> {
        if !unfinished.value.is_complete() {
            self.unfinished = Some(unfinished);
            return Ok(());
        }
        let Unfinished { position, key, version, expire_at, value } = unfinished;
        let value = value.finish().map_err(|what| LoadFault::Slot(self.slot, what))?;
        let key = key.as_key();
        self.load(key.database, Record::new(position, key.bytes, value, expire_at, version), ingest)
    }

    fn load(&mut self, database: Database, record: Record, ingest: &mut Option<Ingest>) -> Result<(), LoadFault> {
        let fault = |what| LoadFault::Slot(self.slot, what);
        // A slot that is being imported gets its version last.
        if record.version > self.data.version() && !matches!(self.aside, Some(Aside::Staged(..))) {
            return Err(fault("a key is newer than the slot"));
        }
        if let Some(ingest) = ingest {
            return ingest.add((self.slot, &mut self.data), database, record).map_err(fault);
        }
        let table = self.data.table_mut(database);
        if table.records().last().is_some_and(|last| last.order(record.position, record.key()).is_ge()) {
            return Err(fault("keys out of order"));
        }
        table.load(record);
        Ok(())
    }
}
