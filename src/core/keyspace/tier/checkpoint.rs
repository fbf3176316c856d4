//! Checkpoints: the changes of a frozen state as one sorted commit, and opening the state that such commits have built.
//!
//! 1. [`DiskView::begin_checkpoint`] freezes the state between two log entries.
//! 2. [`Checkpoint::prepare`] picks the dirty records and serializes the root, on another thread.
//! 3. The store commits [`Commit::changes`] atomically.
//! 4. [`DiskView::finish_checkpoint`] switches to the new view, or [`DiskView::abort_checkpoint`] keeps everything dirty.
//!
//! No write may be on a fork during steps 1 and 4, since adopting the fork would undo them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::DiskView;
use crate::keyspace::store::address::TableId;
use crate::keyspace::store::cold::layout::{self, Parts, ROOT, Section, StoredKey, damaged};
use crate::keyspace::store::cold::reader::{read_address, read_stored_keys, walk_index};
use crate::keyspace::store::cold::{Depth, ReadError, View};
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::table::{DiskExtras, Table, TableSummary};
use crate::keyspace::value::StreamPlace;
use crate::keyspace::{Frozen, Keyspace, Loader};
use crate::planted::{self, Bug};
use crate::topology::{Database, Slot};

/// A key of the store with its new value, or `None` to delete it.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// A checkpoint that has begun.
#[derive(Debug)]
#[must_use = "no other checkpoint can begin until this one is finished or aborted"]
pub struct Checkpoint {
    number: u64,
    frozen: Frozen,
    view: Option<Arc<dyn View>>,
}

/// What a checkpoint writes. It shares only the dirty records with the keyspace.
#[derive(Debug)]
pub struct Commit {
    number: u64,
    /// The view that the changes apply to. `None` before the first checkpoint.
    view: Option<Arc<dyn View>>,
    tables: Vec<TableChanges>,
    /// The digest of every table in the root.
    digests: BTreeMap<TableId, u64>,
    /// The counted bytes of all tables in the root.
    data_bytes: u64,
    /// Empty in the batches of an [`Ingest`](super::ingest::Ingest).
    root: Vec<u8>,
    of_node: Vec<u8>,
}

#[derive(Debug)]
pub(super) struct TableChanges {
    pub id: TableId,
    /// The dirty positions in order, each with whether it had parts.
    positions: Vec<(HashPosition, bool)>,
    /// Their records, in order.
    records: Vec<Record>,
    /// The changes to the indexes, in order.
    indexes: Vec<Change>,
}

/// The tables that a durable root lists.
#[derive(Clone, Debug)]
pub struct Generations {
    checkpoint: u64,
    tables: Vec<TableId>,
    data_bytes: u64,
}

impl Generations {
    /// The counted bytes of those tables.
    pub const fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Whether compaction may drop a key of the store. Tables of later checkpoints are not retired (D10).
    pub fn is_retired(&self, key: &[u8]) -> bool {
        let Some(id) = TableId::of_key(key) else { return false };
        let is_later = id.generation > self.checkpoint && !planted::is(Bug::LaterGenerationRetired);
        !is_later && self.tables.binary_search(&id).is_err()
    }
}

/// A state that was opened from its root.
#[derive(Debug)]
pub struct Opened {
    pub keyspace: Keyspace,
    /// The bytes that were passed to [`Checkpoint::prepare`].
    pub of_node: Vec<u8>,
    pub generations: Generations,
}

impl DiskView<&mut Keyspace> {
    /// Returns `None` if the shard is not tiered, or if a checkpoint is running.
    pub fn begin_checkpoint(&mut self) -> Option<Checkpoint> {
        if !self.keyspace.is_tiered() || std::mem::replace(&mut self.keyspace.tiering.is_checkpointing, true) {
            return None;
        }
        self.keyspace.tiering.checkpoint += 1;
        let generation = self.keyspace.tiering.checkpoint;
        self.change_tables(Table::has_changes, |table, slot, database| {
            table.begin_checkpoint(TableId { slot, database, generation });
        });
        Some(Checkpoint { number: generation, frozen: self.keyspace.freeze(), view: self.keyspace.view().cloned() })
    }

    /// Call this once `commit` is durable. `view` is the store after it. The old view becomes [garbage](Keyspace::take_garbage).
    pub fn finish_checkpoint(&mut self, commit: &Commit, view: Arc<dyn View>) {
        assert!(
            self.keyspace.tiering.is_checkpointing && self.keyspace.tiering.checkpoint == commit.number,
            "not the running checkpoint"
        );
        self.keyspace.tiering.is_checkpointing = false;
        self.change_tables(Table::is_being_written, |table, _, _| {
            table.finish_checkpoint(table.id().and_then(|id| commit.digests.get(&id).copied()).unwrap_or(0));
        });
        let old = self.keyspace.store.replace_view(Some(view));
        self.keyspace.garbage.add(old);
    }

    /// Call this if the running checkpoint has left the store unchanged. The next one writes its changes too.
    pub fn abort_checkpoint(&mut self) {
        self.keyspace.tiering.is_checkpointing = false;
        self.change_tables(Table::is_being_written, |table, _, _| table.abort_checkpoint());
    }

    fn change_tables(&mut self, is_wanted: fn(&Table) -> bool, change: impl Fn(&mut Table, Slot, Database)) {
        let mut wanted = Vec::new();
        for (slot, data) in self.keyspace.held_data() {
            wanted
                .extend(data.all_tables().filter(|(_, table)| is_wanted(table)).map(|(database, _)| (slot, database)));
        }
        for (slot, database) in wanted {
            self.keyspace.change_table(slot, database, |table| change(table, slot, database));
        }
    }

    fn preload(&mut self, view: &dyn View, id: TableId) -> Result<(), ReadError> {
        walk_index(view, id.key(Section::Preloaded, HashPosition(0)), &id.end_of(Section::Preloaded), |key| {
            let position = layout::position_in(key);
            let mut records = read_address(view, id, position, Depth::Head)?;
            if records.iter().any(|record| record.value.is_head() && record.stays_resident(id.database)) {
                records = read_address(view, id, position, Depth::Value)?;
            }
            self.keyspace.change_table(id.slot, id.database, |table| table.install(position, records));
            Ok(true)
        })
    }
}

impl Keyspace {
    /// Loads the state of the last checkpoint. Only queues, the script registry and the heads of big keys are resident. Blocks.
    pub fn open(view: Arc<dyn View>) -> Result<Opened, ReadError> {
        let root = view.get(ROOT)?;
        let (parts, of_node) = layout::read_root(root.as_deref()).map_err(damaged(ROOT))?;
        let mut loader = Loader::of_root();
        for key in parts.keys(ROOT) {
            loader.push(&view.get(&key)?.ok_or_else(|| damaged(&key)("a missing part"))?)?;
        }
        let (mut keyspace, mut summaries) = loader.finish_root()?;
        summaries.sort_unstable_by_key(|summary| summary.id);
        for summary in summaries.iter().filter(|summary| summary.has_preloaded) {
            keyspace.disk_mut().preload(&*view, summary.id)?;
        }
        keyspace.tiering.checkpoint = parts.checkpoint;
        keyspace.store.replace_view(Some(view));
        let tables = summaries.iter().map(|summary| summary.id).collect();
        let data_bytes = summaries.iter().map(|summary| summary.held.bytes()).sum();
        Ok(Opened {
            keyspace,
            of_node: of_node.to_vec(),
            generations: Generations { checkpoint: parts.checkpoint, tables, data_bytes },
        })
    }
}

impl Checkpoint {
    /// Releases the frozen state, without any I/O. `of_node` is stored with the root, for the log position and the members.
    pub fn prepare(self, of_node: Vec<u8>) -> Commit {
        let (mut tables, mut digests, mut data_bytes) = (Vec::new(), BTreeMap::new(), 0);
        for (_, table) in self.frozen.held_data().flat_map(|data| data.tables()) {
            let TableSummary { id, digest, held, .. } = table.summary().expect("every table with keys got an ID");
            digests.insert(id, digest);
            data_bytes += held.bytes();
            tables.extend(table.is_being_written().then(|| TableChanges::of(id, table)));
        }
        tables.sort_unstable_by_key(|changes| changes.id);
        let root = self.frozen.root().collect::<Vec<_>>().concat();
        Commit { number: self.number, view: self.view, tables, digests, data_bytes, root, of_node }
    }
}

impl TableChanges {
    /// Appends the changes of later positions of the same table.
    pub(super) fn append(&mut self, later: Self) {
        self.positions.extend(later.positions);
        self.records.extend(later.records);
        self.indexes.extend(later.indexes);
        self.indexes.sort();
    }

    pub(super) fn of(id: TableId, table: &Table) -> Self {
        let mut changes = Self { id, positions: Vec::new(), records: Vec::new(), indexes: Vec::new() };
        for (position, old) in table.to_write() {
            let new = DiskExtras::of(id.database, table.records_at(position));
            changes.positions.push((position, old.has_parts));
            changes.records.extend(table.records_at(position).cloned());
            if old.due != new.due {
                changes.indexes.extend(old.due.map(|due| (id.expiry_key(due, position), None)));
                changes.indexes.extend(new.due.map(|due| (id.expiry_key(due, position), Some(Vec::new()))));
            }
            if old.is_preloaded != new.is_preloaded {
                changes.indexes.push((id.key(Section::Preloaded, position), new.is_preloaded.then(Vec::new)));
            }
        }
        changes.indexes.sort_unstable();
        changes
    }
}

impl Commit {
    /// The address and the size of each record that it writes.
    pub fn records(&self) -> impl Iterator<Item = (crate::keyspace::Address, u64)> {
        self.tables.iter().flat_map(|table| table.records.iter().map(|it| (table.id.address(it.position), it.bytes())))
    }

    /// A part of a store's first checkpoint, without the root.
    pub(super) fn of_new_tables(number: u64, mut tables: Vec<TableChanges>) -> Self {
        tables.sort_unstable_by_key(|changes| changes.id);
        Self {
            number,
            view: None,
            tables,
            digests: BTreeMap::new(),
            data_bytes: 0,
            root: Vec::new(),
            of_node: Vec::new(),
        }
    }

    /// The tables that its root lists, if it has one.
    pub fn generations(&self) -> Option<Generations> {
        let tables = || self.digests.keys().copied().collect();
        (!self.root.is_empty()).then(|| Generations {
            checkpoint: self.number,
            tables: tables(),
            data_bytes: self.data_bytes,
        })
    }

    /// The approximate size of the large values and the root, from which the store chooses the size of parts.
    pub fn large_bytes(&self) -> usize {
        let records = self.tables.iter().flat_map(|table| &table.records);
        let large = records.filter(|record| record.is_large() && !record.value.is_head());
        self.root.len() + large.map(|record| record.value.heap_bytes()).sum::<usize>()
    }

    /// The changes in strictly ascending order of their keys, with large values in parts of at most `part_bytes`. Blocks, to look up the
    /// parts that are replaced. An error must cancel the commit.
    pub fn changes(&self, part_bytes: usize) -> impl Iterator<Item = Result<Change, ReadError>> {
        let tables = self.tables.iter().flat_map(move |table| {
            let addresses = table.positions.iter().map(move |&dirty| self.changes_at(table, dirty, part_bytes));
            addresses.chain(table.indexes.iter().map(|change| Ok(vec![change.clone()])))
        });
        tables.chain(std::iter::once_with(move || self.changes_of_root(part_bytes))).flat_map(|batch| match batch {
            Ok(changes) => changes.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }

    fn changes_at(
        &self,
        table: &TableChanges,
        (position, had_parts): (HashPosition, bool),
        part_bytes: usize,
    ) -> Result<Vec<Change>, ReadError> {
        let key = table.id.key(Section::Addresses, position);
        let old = self.view.as_deref().filter(|_| had_parts).map(|view| read_stored_keys(view, &key));
        let mut old: Vec<StoredKey> = old.transpose()?.unwrap_or_default();
        let (mut value, mut changes) = (Vec::new(), Vec::new());
        let from = table.records.partition_point(|record| record.position < position);
        for record in table.records[from..].iter().take_while(|record| record.position == position) {
            let parts = if record.value.is_head() {
                // Another key of the address has changed, or a change was undone. The value keeps its parts.
                let kept = old.iter_mut().find(|old| old.record.key() == record.key()).and_then(|old| old.parts.take());
                Some(kept.ok_or_else(|| damaged(&key)("a missing key"))?)
            } else {
                record.is_large().then(|| self.put_parts(&key, parts_of(record, part_bytes), &mut changes))
            };
            layout::put_key(&mut value, table.id.database, record, parts);
        }
        changes
            .extend(old.iter().filter_map(|old| old.parts).flat_map(|parts| parts.keys(&key)).map(|key| (key, None)));
        changes.push((key, Some(value).filter(|value| !value.is_empty())));
        changes.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Ok(changes)
    }

    fn changes_of_root(&self, part_bytes: usize) -> Result<Vec<Change>, ReadError> {
        let mut changes = Vec::new();
        if self.root.is_empty() {
            return Ok(changes);
        }
        let parts = self.put_parts(ROOT, self.root.chunks(part_bytes).map(<[u8]>::to_vec).collect(), &mut changes);
        if let Some(view) = &self.view {
            let (old, _) = layout::read_root(view.get(ROOT)?.as_deref()).map_err(damaged(ROOT))?;
            changes.extend(old.keys(ROOT).map(|key| (key, None)));
        }
        changes.push((ROOT.to_vec(), Some(layout::root_value(parts, &self.of_node))));
        changes.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Ok(changes)
    }

    /// Adds parts to `changes`, which has nothing but the earlier parts of this owner.
    fn put_parts(&self, owner: &[u8], bytes: Vec<Vec<u8>>, changes: &mut Vec<Change>) -> Parts {
        let parts = Parts { checkpoint: self.number, first: changes.len() as u32, count: bytes.len() as u32 };
        changes.extend(parts.keys(owner).zip(bytes.into_iter().map(Some)));
        parts
    }
}

fn parts_of(record: &Record, part_bytes: usize) -> Vec<Vec<u8>> {
    let (mut parts, mut place) = (Vec::new(), Some(StreamPlace::default()));
    while let Some(from) = place {
        let mut part = Vec::new();
        place = record.value.write_stream(from, part_bytes, &mut part);
        parts.push(part);
    }
    parts
}
