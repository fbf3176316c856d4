//! The indexes of one replica, and what is stale in each.
//!
//! A stale ID is *pending* until a build takes it, and stays stale until that build is published. A write meanwhile
//! makes it pending again (I4). An ID whose row did not fit the memory is *deferred* until there is room.

use std::ops::Range;
use std::sync::Arc;

use super::build::{Build, BuildLimits, Built, Ranges, exceeds_one_build};
use super::doc_id::{DocId, doc_id_of, doc_ids_in, is_wide, only};
use super::stale::StaleSet;
use super::trees::Trees;
use super::vectors::{LinkJob, Linked, VectorIndex};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::store::record::HashPosition;
use crate::keyspace::{FullKey, Garbage, Keyspace, Panic, SlotSet, Store};
use crate::planted::{self, Bug};
use crate::protocol::reports::indexes::IndexesReport;
use crate::protocol::search::Definition;
use crate::topology::{LogIndex, Slot};

/// So many pending keys are worth a build before the next tick.
const BATCH_KEYS: usize = 2048;

/// Distinct definitions.
pub type Definitions = Arc<[Arc<Definition>]>;

#[derive(Clone, Debug)]
pub(super) struct Index {
    pub definition: Arc<Definition>,
    pub trees: Arc<Trees>,
    tree_bytes: u64,
    pending: StaleSet,
    building: Option<Ranges>,
    deferred: StaleSet,
    /// The room for which one deferred key or slot is tried again. It is the maximum if room would not help.
    wanted_bytes: u64,
    /// Whether a tick has passed since its keys were marked.
    is_due: bool,
    backlog: Backlog,
    /// No transaction has changed one of its documents after this log index.
    pub last_transaction: LogIndex,
}

/// A backlog starts when more keys wait than one build takes, and ends when a build that took all the rest is published. Under steady
/// writes, some keys are always stale, and that is no backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backlog {
    None,
    Waiting,
    InLastBuild,
}

impl Index {
    fn being_built(&self) -> &[Range<DocId>] {
        self.building.as_ref().map_or(&[], |ranges| ranges)
    }

    pub fn stale_count(&self) -> usize {
        self.being_built().len()
            + [&self.pending, &self.deferred].iter().map(|set| set.key_count() + set.slot_count()).sum::<usize>()
    }

    pub fn stale_ranges(&self) -> impl Iterator<Item = Range<DocId>> {
        self.pending.ranges().chain(self.deferred.ranges()).chain(self.being_built().iter().cloned())
    }

    fn keys_to_build(&self) -> usize {
        self.pending.key_count() + self.being_built().iter().filter(|range| !is_wide(range)).count()
    }

    fn slots_to_build(&self) -> usize {
        self.pending.slot_count() + self.being_built().iter().filter(|range| is_wide(range)).count()
    }

    pub fn is_indexing(&self) -> bool {
        self.slots_to_build() > 0 && !self.lacks_room()
    }

    pub fn has_backlog(&self, store: &Store) -> bool {
        self.backlog != Backlog::None || exceeds_one_build(store, &self.pending)
    }

    pub fn lacks_room(&self) -> bool {
        self.wanted_bytes < u64::MAX && !self.deferred.is_empty()
    }

    fn retry_deferred(&mut self, room_bytes: u64) {
        let retried = std::iter::from_fn(|| self.deferred.take_key().or_else(|| self.deferred.take_slot()));
        retried
            .take(BATCH_KEYS.min((room_bytes / self.wanted_bytes) as usize))
            .for_each(|range| self.pending.mark(range));
        if self.deferred.is_empty() {
            self.wanted_bytes = u64::MAX;
        }
    }

    pub const fn bytes(&self) -> u64 {
        self.tree_bytes + self.pending.bytes() + self.deferred.bytes()
    }

    fn wants_build(&self) -> bool {
        self.is_due || self.pending.slot_count() > 0 || self.pending.key_count() >= BATCH_KEYS
    }
}

#[derive(Debug, Default)]
pub struct Indexes {
    /// Whether there is an index, or this is a fork. Without one, a write tests only this.
    is_marking: bool,
    all: Vec<Index>,
    /// On a fork, all that it has changed.
    forked: Option<StaleSet>,
    /// `None` until the node has told it any.
    wanted: Option<Definitions>,
    /// The definitions whose builds have panicked.
    failed: Vec<Arc<Definition>>,
    /// Whether it is still building the indexes that it has started with.
    is_cold: bool,
    /// It is set whenever a published graph has unlinked nodes.
    may_need_links: bool,
    /// How many link jobs have started. Fields take turns by it.
    link_jobs: usize,
    /// The log index of the write set that is being applied.
    transaction: Option<LogIndex>,
}

impl Indexes {
    /// For a fork that applies an entry. An index may appear meanwhile, so it marks keys with any prefix (I5).
    pub(in crate::keyspace) fn of_fork() -> Self {
        Self { is_marking: true, forked: Some(StaleSet::default()), ..Self::default() }
    }

    pub(in crate::keyspace) fn adopt(&mut self, fork: &Self) {
        if let Some(changed) = fork.forked.as_ref().filter(|_| !planted::is(Bug::IndexMissesFork)) {
            self.sets().for_each(|set| set.mark_all(changed));
        }
    }

    /// For a fork that searches one index.
    pub(super) fn copy_of(&self, canonical: &[u8]) -> Self {
        Self { all: Vec::from_iter(self.find(canonical).cloned()), failed: self.failed.clone(), ..Self::default() }
    }

    pub(super) fn find(&self, canonical: &[u8]) -> Option<&Index> {
        self.all.iter().find(|index| index.definition.canonical() == canonical)
    }

    pub(in crate::keyspace) const fn count(&self) -> usize {
        self.all.len()
    }

    /// Moves one index out of sparse pages, unless a build or a search shares it.
    pub(in crate::keyspace) fn defragment(&mut self, number: usize, step: &mut Relocation) {
        if let Some(trees) = Arc::get_mut(&mut self.all[number].trees) {
            trees.defragment(step);
        }
    }

    pub(super) fn has_failed(&self, definition: &Definition) -> bool {
        self.failed.iter().any(|it| it.canonical() == definition.canonical())
    }

    fn sets(&mut self) -> impl Iterator<Item = &mut StaleSet> {
        self.all.iter_mut().map(|index| &mut index.pending).chain(&mut self.forked)
    }

    /// Notes that a key's value may change or go (I1).
    #[inline]
    pub(in crate::keyspace) fn mark(&mut self, key: FullKey<'_>, slot: Slot, position: HashPosition) {
        if self.is_marking && key.database.is_first() {
            self.mark_doc_id(key.bytes, doc_id_of(slot, position));
        }
    }

    #[cold]
    fn mark_doc_id(&mut self, key: &[u8], doc_id: DocId) {
        for index in self.all.iter_mut().filter(|index| index.definition.covers(key)) {
            index.pending.mark(only(doc_id));
            index.last_transaction = self.transaction.unwrap_or(index.last_transaction);
        }
        self.forked.iter_mut().for_each(|set| set.mark(only(doc_id)));
    }

    /// Says whether the following changes are those of a transaction, and at which log index.
    pub(in crate::keyspace) const fn set_transaction(&mut self, index: Option<LogIndex>) {
        self.transaction = index;
    }

    /// Notes that all keys of a slot have come or gone (I2).
    pub(in crate::keyspace) fn mark_slot(&mut self, slot: Slot) {
        self.sets().for_each(|set| set.mark(doc_ids_in(slot)));
    }

    pub(in crate::keyspace) fn mark_moved(&mut self, before: &SlotSet, after: &SlotSet) {
        if self.is_marking && before != after && !planted::is(Bug::IndexMissesMove) {
            let moved =
                before.iter().chain(after.iter()).filter(|slot| before.contains(*slot) != after.contains(*slot));
            moved.for_each(|slot| self.mark_slot(slot));
        }
    }

    #[inline]
    pub fn bytes(&self) -> u64 {
        self.all.iter().map(Index::bytes).sum()
    }

    pub const fn is_cold(&self) -> bool {
        self.is_cold
    }

    #[inline]
    pub fn wants_build(&self) -> bool {
        self.all.iter().any(Index::wants_build)
    }

    /// Makes the pending keys due, and retries the deferred ones if the indexes may grow by enough.
    pub fn tick(&mut self, room_bytes: impl Fn() -> u64) {
        for index in &mut self.all {
            if index.lacks_room() {
                index.retry_deferred(room_bytes());
            }
            let has_maintenance = index.trees.maintenance_bytes().is_some_and(|bytes| bytes <= room_bytes());
            index.is_due = has_maintenance || !index.pending.is_empty();
        }
        self.is_cold = self.is_cold && self.all.iter().any(Index::is_indexing);
    }

    /// Publishes a build's result, unless its index is gone. After a panic, the index is dropped and not built again.
    pub fn publish(&mut self, built: Built, garbage: &mut Garbage) -> Result<(), Panic> {
        let is_awaited =
            |index: &Index| index.building.as_ref().is_some_and(|ranges| Arc::ptr_eq(ranges, &built.ranges));
        let Some(at) = self.all.iter().position(is_awaited) else {
            garbage.add(built);
            return Ok(());
        };
        let progress = built.outcome.inspect_err(|_| self.fail(at, garbage))?;
        let mut index = self.all.remove(at);
        index.is_due |= progress.has_more;
        self.may_need_links |= progress.trees.vector_indexes().iter().any(VectorIndex::wants_links);
        if planted::is(Bug::BuildClearsLaterMarks) {
            while index.pending.take_key().is_some() {}
        }
        if index.backlog == Backlog::InLastBuild {
            index.backlog = Backlog::None;
        }
        for range in built.ranges.iter().filter(|range| range.end > progress.stopped_at) {
            index.pending.mark(range.start.max(progress.stopped_at)..range.end);
            index.is_due = true;
            if !is_wide(range) {
                index.backlog = Backlog::Waiting;
            }
        }
        for range in built.ranges.iter().take_while(|range| range.end <= progress.stopped_at) {
            index.deferred.unmark(range.clone());
        }
        progress.deferred.into_iter().for_each(|range| index.deferred.mark(range));
        // The margin keeps a node that hovers at its limit from retrying at every tick.
        index.wanted_bytes = progress.wanted_bytes.checked_mul(2).unwrap_or(index.wanted_bytes);
        index.building = None;
        index.tree_bytes = progress.trees.bytes();
        garbage.add(std::mem::replace(&mut index.trees, progress.trees.into()));
        // The other indexes get the next turns.
        self.all.push(index);
        Ok(())
    }

    fn fail(&mut self, at: usize, garbage: &mut Garbage) {
        let index = self.all.remove(at);
        self.failed.push(Arc::clone(&index.definition));
        garbage.add(index);
    }

    #[inline]
    pub const fn may_need_links(&self) -> bool {
        self.may_need_links
    }

    /// Starts a job for the next field that has unlinked nodes. Call it again only after [`Self::finish_links`].
    pub fn start_links(&mut self) -> Option<LinkJob> {
        let fields = self.all.iter().flat_map(|index| index.trees.vector_indexes().iter().map(move |it| (it, index)));
        let mut waiting = Vec::from_iter(fields.filter(|(field, _)| field.wants_links()));
        // Builds reorder the indexes.
        waiting.sort_by_key(|(_, index)| index.definition.canonical());
        self.may_need_links = !waiting.is_empty();
        self.link_jobs += 1;
        let (field, index) = waiting[self.link_jobs.checked_rem(waiting.len())?];
        LinkJob::of(field, &index.definition)
    }

    /// A panic has the same effect as that of a build.
    pub fn finish_links(&mut self, linked: Linked, garbage: &mut Garbage) -> Result<(), Panic> {
        let at = self.all.iter().position(|index| Arc::ptr_eq(&index.definition, &linked.definition));
        at.map_or(Ok(()), |at| linked.outcome.inspect_err(|_| self.fail(at, garbage)))
    }
}

impl Keyspace {
    pub const fn indexes(&self) -> &Indexes {
        &self.indexes
    }

    pub const fn indexes_mut(&mut self) -> &mut Indexes {
        &mut self.indexes
    }

    /// Drops the indexes that are not wanted, and starts the missing ones with all their slots stale (I3).
    pub fn keep_indexes(&mut self, wanted: &Definitions, garbage: &mut Garbage) {
        let Self { indexes, store, last_transactions, .. } = self;
        let is_current = indexes.wanted.as_ref().is_some_and(|it| Arc::ptr_eq(it, wanted));
        if is_current && (!store.is_tiered() || indexes.all.is_empty()) {
            return;
        }
        indexes.is_cold |= indexes.wanted.replace(Arc::clone(wanted)).is_none();
        let wanted = if store.is_tiered() { &[] } else { &wanted[..] };
        let is_unwanted = |index: &mut Index| !wanted.iter().any(|it| it.canonical() == index.definition.canonical());
        indexes.all.extract_if(.., is_unwanted).for_each(|index| garbage.add(index));
        let everything = std::cell::LazyCell::new(|| {
            let mut set = StaleSet::default();
            if !planted::is(Bug::IndexStartsCurrent) {
                store.searched_slots().for_each(|slot| set.mark(doc_ids_in(slot)));
            }
            set
        });
        for definition in wanted {
            if indexes.find(definition.canonical()).is_none() && !indexes.has_failed(definition) {
                indexes.all.push(Index {
                    definition: Arc::clone(definition),
                    trees: Trees::new(definition).into(),
                    tree_bytes: 0,
                    pending: everything.clone(),
                    building: None,
                    deferred: StaleSet::default(),
                    wanted_bytes: u64::MAX,
                    is_due: false,
                    backlog: Backlog::None,
                    last_transaction: last_transactions.any(),
                });
            }
        }
        indexes.is_marking = !indexes.all.is_empty() || indexes.forked.is_some();
    }

    /// Starts a build, if one is due. Pass its result to [`Indexes::publish`].
    pub fn start_build(&mut self, limits: BuildLimits) -> Option<Build> {
        let index = self
            .indexes
            .all
            .iter_mut()
            .find(|index| index.building.is_none() && index.wants_build() && !self.store.is_tiered())?;
        let build = Build::gather(&self.store, &index.definition, &index.trees, &mut index.pending, limits);
        index.building = Some(Arc::clone(&build.ranges));
        index.is_due = !index.pending.is_empty();
        index.backlog = match index.backlog {
            _ if index.pending.key_count() > 0 => Backlog::Waiting,
            Backlog::None => Backlog::None,
            Backlog::Waiting | Backlog::InLastBuild => Backlog::InLastBuild,
        };
        Some(build)
    }

    /// `None` if the replica neither keeps nor defines an index.
    pub fn indexes_report(&self) -> Option<IndexesReport> {
        let Indexes { all, failed, is_cold, wanted, .. } = &self.indexes;
        let sum = |count: fn(&Index) -> usize| all.iter().map(count).sum::<usize>() as u64;
        let report = IndexesReport {
            defined: self.defined_index_count() as u64,
            kept: all.len() as u64,
            bytes: self.indexes.bytes(),
            documents: all.iter().map(|index| index.trees.totals().documents).sum(),
            rejected: all.iter().map(|index| index.trees.totals().rejected).sum(),
            stale_keys: sum(Index::keys_to_build),
            stale_slots: sum(Index::slots_to_build),
            unlinked_vectors: sum(|index| index.trees.vector_indexes().iter().map(VectorIndex::unlinked_count).sum()),
            deferred: sum(|index| index.deferred.key_count() + index.deferred.slot_count()),
            failed: failed.iter().filter(|it| wanted.as_ref().is_some_and(|wanted| wanted.contains(it))).count() as u64,
            is_cold: *is_cold,
        };
        (report != IndexesReport::default()).then_some(report)
    }
}
