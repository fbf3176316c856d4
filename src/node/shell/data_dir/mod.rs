//! A node's data on disk, and the recovery of its replicas from it.
//!
//! A replica is recovered from its newest snapshot and its part of the log. A new replica also starts from a snapshot, so there is one
//! recovery path. Invariants: a shard is bootstrapped here only from its initial membership in the catalog, and only once
//! (docs/internals/membership.md). A bootstrap mark without a snapshot means that the disk lost data: an error, never an empty shard.

mod births;
mod logged;
mod missing;
mod origin;
mod orphans;
mod poison;
mod removal;
mod snapshots;
mod stores;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::consensus::{Group, GroupOptions, HardState, RestoreError, Restored, SnapshotPoint};
use crate::keyspace::Keyspace;
use crate::net::Entropy;
use crate::node::TICK;
use crate::node::actions::OldCopy;
use crate::node::machine::{Machine, MachineError};
use crate::node::replica::Replica;
use crate::node::tier::{Budget, ReplicaFiles};
use crate::protocol::internal::node_start::{NodeStart, RecoveredLog};
use crate::protocol::reports::memory::OwnLimits;
use crate::storage::document::read_document;
use crate::storage::store::StoreFactory;
use crate::storage::store::lsm::LsmFactory;
use crate::storage::{
    DataDir, DirectoryIdentity, Disk, EntryReader, LiveSegments, LogOptions, RecoveredGroup, Reserve, SegmentLog,
    SpoolDir, StorageError, snapshot,
};
use crate::topology::{
    Catalog, ClusterId, HostPort, Incarnation, Level, NodeName, ReplicaId, Revision, ShardId, ShardRecord,
    ShardsConfig, Slot,
};

use logged::LogAfterSnapshot;
use origin::DirectoryOrigin;
use snapshots::Loaded;
use stores::StoreDir;

pub use births::{BirthWriter, Newborn};
pub use missing::FileWatch;
pub(super) use orphans::OrphanResults;
pub use poison::PoisonFiles;
pub use snapshots::{ReceiveError, Receiver, SnapshotDir};

const CATALOG_DOCUMENT: &str = "catalog";
/// Written when the directory is found to be a stale copy, because other nodes may have forgotten that by the next start.
const OLD_COPY_DOCUMENT: &str = "old-copy";
const LEASES_DOCUMENT: &str = "leases";
const SPOOL_DIR: &str = "spool";
const STORES_DIR: &str = "stores";
/// Loading more of a replica's log would be useless, because its window would drop it.
const LOADED_BYTES_MAX: u64 = 32 << 20;

/// Why a node cannot start, or a replica cannot be created or recovered.
#[derive(Debug, thiserror::Error)]
pub enum NodeDataError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A snapshot on disk cannot be loaded.
    #[error("{}: the snapshot of shard {shard}: {error}", path.display())]
    State { path: PathBuf, shard: ShardId, error: MachineError },
    /// The log and the snapshot of a shard contradict each other.
    #[error("{}: the log and the snapshot of shard {shard}: {error}", dir.display())]
    Restore { dir: PathBuf, shard: ShardId, error: RestoreError },
    /// A snapshot that was here is gone.
    #[error(
        "shard {shard}: its snapshot was in {dir} and is gone; start the node with an empty directory, and its \
         replicas are rebuilt from the others. Move the old directory aside instead of deleting it: \
         it may hold the only copy of a shard"
    )]
    Lost { shard: ShardId, dir: PathBuf },
    /// The log was lost.
    #[error("{0}: the log is gone, but this node belongs to a cluster; its snapshots may be arbitrarily old")]
    LogLost(PathBuf),
    /// The node was removed from the accepted `shards.toml`, and holds no more cluster data.
    #[error(
        "{dir}: node `{node}` was removed from the cluster, and this data directory (incarnation {incarnation}) holds none of its \
         data; to add the node back, start it with a newer shards.toml that lists it"
    )]
    Removed { dir: PathBuf, node: NodeName, incarnation: Incarnation },
    /// The node was removed, and its name is listed again without a directory.
    #[error(
        "{dir}: node `{node}` was removed from the cluster and added again: restart it, and it joins as an empty node"
    )]
    AddedAgain { dir: PathBuf, node: NodeName },
    /// Another data directory has taken over the node's name.
    #[error(
        "{dir}: the cluster has replaced this data directory (incarnation {incarnation}) with another one for node `{node}`, \
         so it cannot be used again: empty it, and the node starts with new replicas"
    )]
    Retired { dir: PathBuf, node: NodeName, incarnation: Incarnation },
    /// The directory is a stale copy: other nodes know that it had acknowledged more.
    #[error(
        "{dir}: this data directory is an old copy: {found}; start the node with an empty directory, and its replicas are \
         rebuilt from the others. Move the old directory aside instead of deleting it: it may hold the only copy of a shard"
    )]
    OldCopy {
        dir: PathBuf,
        /// The evidence.
        found: OldCopy,
    },
    /// The snapshot on disk belongs to another replica of the shard.
    #[error("{}: the snapshot belongs to replica {found} of shard {shard}, but this node's replica is {expected}", path.display())]
    OtherReplica {
        path: PathBuf,
        shard: ShardId,
        /// The replica that the snapshot belongs to.
        found: ReplicaId,
        /// This node's replica.
        expected: ReplicaId,
    },
    /// `pontoon init` was run twice, or on the wrong node.
    #[error("{0}")]
    Init(String),
}

impl NodeDataError {
    /// Advice for the operator. Empty if the error message needs none.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Storage(error) => error.advice(),
            Self::State { .. } | Self::Restore { .. } | Self::LogLost(_) | Self::OtherReplica { .. } => {
                "; nothing was changed; start the node with an empty directory, and its replicas are rebuilt from the \
                 others. Move the old directory aside instead of deleting it: \
                 it may hold the only copy of a shard"
            }
            Self::Lost { .. }
            | Self::Retired { .. }
            | Self::Removed { .. }
            | Self::AddedAgain { .. }
            | Self::OldCopy { .. }
            | Self::Init(_) => "",
        }
    }
}

pub struct NodeData {
    dir: DataDir,
    origin: DirectoryOrigin,
    is_in_memory: bool,
    /// The length of a segment of the log.
    segment_bytes: u64,
    segments: LiveSegments,
    stores: Arc<StoreDir>,
    poison: PoisonFiles,
    own_limits: OwnLimits,
    start: NodeStart,
    keeps_leases: bool,
    /// Whether leaders relied on leases from this node before it started.
    kept_leases: bool,
    /// Recovered log data that no replica has claimed yet.
    unclaimed: BTreeMap<u64, RecoveredGroup>,
    /// If recovery has left the entries on disk: their reader, and how much of them each replica may load.
    unloaded: Option<(EntryReader, u64)>,
    /// Shards whose snapshot belongs to a different replica than the one that the catalog places here.
    of_others: BTreeSet<ShardId>,
    /// The last copy of the catalog written since startup.
    kept: Option<Catalog>,
    /// The newest revision for which the copy has everything that a restart needs.
    kept_revision: Revision,
    /// Space for the next copy.
    reserve: Reserve,
}

/// The voters come from the catalog, because the membership changes after the replica's snapshot are not applied yet.
fn recovered_log(replica: &Replica, catalog: &Catalog) -> Option<RecoveredLog> {
    let voters = &catalog.shard(replica.shard())?.replicas;
    let voters = if voters.iter().any(|it| it.id == replica.id()) { voters.len() } else { 0 };
    Some(RecoveredLog { id: replica.id(), last: replica.group().last_index(), voters })
}

impl NodeData {
    /// Opens or creates the directory of the node `name`, and its log.
    ///
    /// # Errors
    /// It belongs to another node or process, cannot be written, or is damaged.
    pub fn open(
        disk: &Disk,
        path: &Path,
        name: &NodeName,
        entropy: &Entropy,
    ) -> Result<(Self, SegmentLog), NodeDataError> {
        Self::open_with(disk, path, name, entropy, LogOptions::default())
    }

    /// The catalog in this directory, if it has a readable one. This changes nothing, and needs no lock.
    pub fn stored_catalog(path: &Path) -> Option<Catalog> {
        read_document(&Disk::system(), &path.join(CATALOG_DOCUMENT)).ok()?
    }

    /// The address that this catalog has for a node.
    pub fn stored_address(path: &Path, name: &NodeName) -> Option<HostPort> {
        Self::stored_catalog(path)?.addr(name)?.parse().ok()
    }

    /// Like `open`, with a custom log layout. The log's salt is generated here.
    pub fn open_with(
        disk: &Disk,
        path: &Path,
        name: &NodeName,
        entropy: &Entropy,
        options: LogOptions,
    ) -> Result<(Self, SegmentLog), NodeDataError> {
        let dir = DataDir::open(disk, path, name, Incarnation(entropy.next_u128()))?;
        if let Some(found) = dir.read_document(OLD_COPY_DOCUMENT)? {
            return Err(NodeDataError::OldCopy { dir: path.to_path_buf(), found });
        }
        SpoolDir::new(disk, path.join(SPOOL_DIR)).clear()?;
        let mut reserve = Reserve::of(disk, path);
        reserve.hold()?;
        snapshot::open_directory(disk, &dir.snapshot_dir())?;
        let options = LogOptions { salt: entropy.next(), ..options };
        let LogOptions { segment_bytes, loaded_bytes_max, .. } = options;
        // The log is created before any cluster or replica. A lost log must not be recreated, or the next start would miss the loss.
        let had_log = dir.identity().cluster.is_some() || !dir.identity().bootstrapped.is_empty();
        let is_segment = |name: &String| Path::new(name).extension().is_some_and(|kind| kind == "log");
        if had_log && !disk.list_dir(&dir.log_dir())?.unwrap_or_default().iter().any(is_segment) {
            return Err(NodeDataError::LogLost(dir.log_dir()));
        }
        let (log, recovered) = SegmentLog::open(disk, &dir.log_dir(), options)?;
        if let Some(cut) = &recovered.cut {
            tracing::info!(file = %cut.path.display(), offset = cut.offset, "the last write before a crash was cut off");
        }
        let kept_leases = dir.read_document(LEASES_DOCUMENT)?.unwrap_or(false);
        let share_bytes = (loaded_bytes_max / recovered.groups.len().max(1) as u64).min(LOADED_BYTES_MAX);
        let unloaded = recovered.reader.map(|reader| (reader, share_bytes));
        let (boot_nonce, unclaimed) = (entropy.next(), recovered.groups);
        Ok((
            Self {
                origin: DirectoryOrigin::of(&dir)?,
                dir,
                is_in_memory: disk.is_in_memory(path),
                segment_bytes,
                segments: log.live().clone(),
                stores: StoreDir::new(Arc::new(LsmFactory::default()), path.join(STORES_DIR)),
                poison: PoisonFiles::new(disk.clone(), path.to_path_buf()),
                own_limits: OwnLimits::default(),
                start: NodeStart { nonce: boot_nonce, logs: Vec::new() },
                keeps_leases: false,
                kept_leases,
                unclaimed,
                unloaded,
                of_others: BTreeSet::new(),
                kept: None,
                kept_revision: Revision(0),
                reserve,
            },
            log,
        ))
    }

    /// Loads the task results that this node holds for queues without a majority.
    pub(super) fn orphan_results(&self) -> Result<OrphanResults, NodeDataError> {
        Ok(OrphanResults::open(self.dir.disk(), self.dir.path())?)
    }

    /// Keeps stores somewhere other than in the real file system. Call this before restoring any replica.
    pub fn keep_stores_in(&mut self, factory: Arc<dyn StoreFactory>) {
        self.stores = StoreDir::new(factory, self.dir.path().join(STORES_DIR));
    }

    /// Sets the limits of this node alone. Together with the cluster's, they size the stores' cache.
    pub const fn limit_memory(&mut self, own_limits: OwnLimits) {
        self.own_limits = own_limits;
    }

    /// Sizes the stores' cache by the cluster's memory limit. It has no effect once a store has been opened.
    pub fn size_cache(&self, limit_bytes: u64) {
        self.stores.size_cache(Budget::cache_bytes(self.own_limits.limit_bytes(limit_bytes)));
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.dir.identity().cluster
    }

    /// The cluster's feature level as stored on this node's disk. The node may use a feature level only once it is stored.
    pub fn level(&self) -> Level {
        self.dir.identity().level
    }

    pub fn incarnation(&self) -> Incarnation {
        self.dir.identity().incarnation
    }

    /// Lets leaders rely on leases from this node's replicas. Call this before restoring any of them. It is on disk before any
    /// node is told, so that a later start without leases still waits for earlier ones to expire.
    pub fn keep_leases(&mut self) -> Result<(), NodeDataError> {
        self.keeps_leases = true;
        Ok(self.dir.write_document(LEASES_DOCUMENT, &true)?)
    }

    /// Whether leaders may rely on leases from this node's replicas.
    pub const fn keeps_leases(&self) -> bool {
        self.keeps_leases
    }

    /// Whether leases were enabled before this start, and are now disabled.
    pub const fn kept_leases_once(&self) -> bool {
        self.kept_leases && !self.keeps_leases
    }

    /// Records that all leases granted before this start have expired.
    pub fn forget_leases(&self) -> Result<(), NodeDataError> {
        Ok(self.dir.write_document(LEASES_DOCUMENT, &false)?)
    }

    /// The free disk space, if the file system reports it.
    pub fn free_bytes(&self) -> Option<u64> {
        self.dir.disk().free_bytes(self.dir.path())
    }

    /// See [`snapshot::duplicate_bytes`](crate::storage::snapshot::duplicate_bytes). Zero if that is unknown.
    pub fn duplicate_bytes(&self) -> u64 {
        crate::storage::snapshot::duplicate_bytes(self.dir.disk(), &self.dir.snapshot_dir()).unwrap_or(0)
    }

    /// Whether the directory was copied, and its replicas have not all caught up since.
    pub fn is_copy(&self) -> bool {
        self.origin == DirectoryOrigin::Copy
    }

    /// Makes a copy count as the original, if all replicas that the catalog places here have caught up.
    pub fn confirm_copy(&mut self, has_caught_up: impl Fn(ShardId) -> bool) {
        let Some(catalog) = self.kept.as_ref().filter(|_| self.is_copy()) else { return };
        let mut shards = catalog.replicas_on(&self.dir.identity().node).map(|(shard, _)| shard.id).peekable();
        let is_current = shards.peek().is_some() && shards.all(has_caught_up);
        drop(shards);
        // After an error, the next call tries again.
        if is_current && self.origin.record(&self.dir).is_ok() {
            tracing::info!("all replicas of the copied data directory have caught up");
        }
    }

    /// Whether the directory is a tmpfs.
    pub const fn is_in_memory(&self) -> bool {
        self.is_in_memory
    }

    /// Where a temporary file can go.
    pub fn scratch_place(&self) -> (Disk, PathBuf) {
        (self.dir.disk().clone(), self.dir.path().to_owned())
    }

    /// The snapshots, for another thread.
    pub fn snapshots(&self) -> SnapshotDir {
        let (disk, dir) = (self.dir.disk().clone(), self.dir.snapshot_dir());
        let (stores, naming_dirs) = (Arc::clone(&self.stores), [self.births_dir(), dir.clone()]);
        let segments = self.segments.clone();
        SnapshotDir { disk, dir, segment_bytes: self.segment_bytes, segments, stores, naming_dirs, birth_of: None }
    }

    pub const fn poison_files(&self) -> &PoisonFiles {
        &self.poison
    }

    /// The spools, for another thread.
    pub fn spools(&self) -> SpoolDir {
        SpoolDir::new(self.dir.disk(), self.dir.path().join(SPOOL_DIR))
    }

    /// The last catalog that the node knew. Fails if the stored copy is corrupt.
    pub fn catalog(&self) -> Result<Option<Catalog>, NodeDataError> {
        Ok(self.dir.read_document(CATALOG_DOCUMENT)?)
    }

    /// Rejects a directory that was replaced by another one under its name, or whose node was removed.
    pub fn check_not_retired(&self, catalog: &Catalog) -> Result<(), NodeDataError> {
        let DirectoryIdentity { node, incarnation, .. } = self.dir.identity();
        if !catalog.is_retired(*incarnation) {
            return Ok(());
        }
        let (dir, node, incarnation) = (self.dir.path().to_path_buf(), node.clone(), *incarnation);
        Err(match catalog.nodes.get(&node).map(|record| record.incarnation) {
            Some(Some(_)) => NodeDataError::Retired { dir, node, incarnation },
            Some(None) => NodeDataError::AddedAgain { dir, node },
            None => NodeDataError::Removed { dir, node, incarnation },
        })
    }

    /// Whether the cluster has removed this directory's node, and it or a newer file lists the name again. The directory
    /// then holds no data of the cluster.
    pub fn is_added_again(&self, catalog: &Catalog, file: &ShardsConfig) -> bool {
        match self.check_not_retired(catalog) {
            Err(NodeDataError::AddedAgain { .. }) => true,
            Err(NodeDataError::Removed { node, .. }) => file.version > catalog.version && file.node(&node).is_some(),
            _ => false,
        }
    }

    /// See [`DataDir::give_up`].
    pub fn give_up(self) -> Result<(), NodeDataError> {
        Ok(self.dir.give_up()?)
    }

    /// Marks the directory as a stale copy, so that it is never used again. Returns the error to report.
    pub fn give_up_old_copy(&self, found: OldCopy) -> NodeDataError {
        match self.dir.write_document(OLD_COPY_DOCUMENT, &found) {
            Ok(()) => NodeDataError::OldCopy { dir: self.dir.path().to_path_buf(), found },
            Err(error) => error.into(),
        }
    }

    /// Persists a copy of the catalog. The first copy determines which cluster the node belongs to. A revision that only changes slot
    /// owners is not written: a migration produces several per second, each would stall the node for a sync, and a restarted node
    /// learns them again.
    ///
    /// Returns `false` if the directory is gone, or the disk is full and the reserve is used up.
    /// Existing replicas continue with the catalog in memory. But no
    /// replica may be added or removed until this returns `true`, or the next start would treat an added one as
    /// [left over](Self::leftovers), and miss a removed one.
    ///
    /// # Errors
    /// A disk error, or the catalog belongs to another cluster.
    pub fn keep_catalog(&mut self, catalog: &Catalog) -> Result<bool, NodeDataError> {
        self.size_cache(catalog.memory.config.limit_bytes);
        while self.kept_revision < catalog.revision {
            match self.write_catalog(catalog) {
                Ok(()) => self.kept_revision = catalog.revision,
                Err(error) if error.is_gone() => return Ok(false),
                Err(error) if !error.is_out_of_space() => return Err(error.into()),
                Err(_) if self.reserve.give_up()? => {}
                Err(_) => return Ok(false),
            }
        }
        match self.reserve.hold() {
            Err(error) if !error.is_gone() => Err(error.into()),
            _ => Ok(true),
        }
    }

    /// The newest revision of the catalog that is on disk.
    pub const fn kept_revision(&self) -> Revision {
        self.kept_revision
    }

    fn write_catalog(&mut self, catalog: &Catalog) -> Result<(), StorageError> {
        self.segments.check_in_place()?;
        self.dir.join_cluster(catalog.cluster)?;
        self.dir.raise_level(catalog.level)?;
        self.origin.record_if_new(&self.dir)?;
        if !self.kept.as_ref().is_some_and(|kept| kept.is_same_but_for_slots(catalog)) {
            self.dir.write_document(CATALOG_DOCUMENT, catalog)?;
            self.kept = Some(catalog.clone());
        }
        Ok(())
    }

    /// Recovers all replicas in the directory. Loads their snapshots on `threads` threads. Fails if one is corrupt or lost.
    pub fn restore_all(&mut self, catalog: Option<&Catalog>, threads: usize) -> Result<Vec<Replica>, NodeDataError> {
        let name = self.dir.identity().node.clone();
        catalog.into_iter().for_each(|catalog| self.size_cache(catalog.memory.config.limit_bytes));
        let mut found = Vec::new();
        let known = catalog.into_iter().flat_map(|c| c.replicas_on(&name)).map(|(s, r)| (s.id, r.id, s.place(r.id)));
        let mut known: Vec<_> = known.collect();
        // The cluster was created here, and the copy of its catalog was not written yet.
        let own = self.dir.identity().bootstrapped.iter().find(|(shard, _)| *shard == ShardId::CATALOG);
        if let Some((shard, id)) = own.filter(|_| catalog.is_none()) {
            known.push((*shard, *id, 0));
        }
        let shards: Vec<ShardId> = known.iter().map(|(shard, ..)| *shard).collect();
        for (replica @ (shard, ..), loaded) in known.into_iter().zip(self.snapshots().read_all(&shards, threads)) {
            match loaded.and_then(|loaded| self.restore_from(replica, loaded)) {
                Ok(restored) => found.extend(restored),
                // The snapshot is of a replica that the cluster removed, so resume that removal.
                Err(NodeDataError::OtherReplica { .. }) => drop(self.of_others.insert(shard)),
                Err(error) => return Err(error),
            }
        }
        self.stores.list()?.into_iter().for_each(|(shard, _)| self.snapshots().remove_unused_stores(shard));
        found.iter_mut().for_each(|replica| replica.group_mut().note_restart());
        let intact = found.iter().filter(|it| it.log().health().is_readable() && !it.log().quarantine().is_active());
        self.start.logs = intact.take(NodeStart::LOGS_MAX).filter_map(|it| recovered_log(it, catalog?)).collect();
        self.raise_to_oldest()?;
        Ok(found)
    }

    /// Raises the directory of an old release before anything is logged. One that cannot be recovered stays as it was.
    fn raise_to_oldest(&mut self) -> Result<(), StorageError> {
        match self.dir.raise_level(Level::OLDEST) {
            Err(error) if error.is_out_of_space() && self.reserve.give_up()? => self.dir.raise_level(Level::OLDEST),
            raised => raised,
        }
    }

    /// What [`Self::restore_all`] has found.
    pub const fn start(&self) -> &NodeStart {
        &self.start
    }

    fn restore(&mut self, shard: ShardId, id: ReplicaId, place: usize) -> Result<Option<Replica>, NodeDataError> {
        let loaded = self.snapshots().read(shard)?;
        self.restore_from((shard, id, place), loaded)
    }

    fn restore_from(
        &mut self,
        (shard, id, place): (ShardId, ReplicaId, usize),
        loaded: Option<Loaded>,
    ) -> Result<Option<Replica>, NodeDataError> {
        let Some((description, machine, bytes)) = loaded else {
            // A replica that received its snapshot has no bootstrap mark, but its log begins after that snapshot.
            let had_state = |logged: &RecoveredGroup| {
                logged.compacted.index > 0 || !logged.entries.is_empty() || !logged.unloaded.is_empty()
            };
            if self.dir.is_bootstrapped(shard, id) || self.unclaimed.get(&shard.0).is_some_and(had_state) {
                return Err(NodeDataError::Lost { shard, dir: self.dir.path().to_path_buf() });
            }
            return Ok(None);
        };
        if description.replica != id {
            let (path, found) = (self.dir.snapshot_dir(), description.replica);
            return Err(NodeDataError::OtherReplica { path, shard, found, expected: id });
        }
        let logged = self.unclaimed.remove(&shard.0).unwrap_or_default();
        // The log is compacted only up to a durable snapshot, so a gap between them means lost data.
        if logged.compacted.index > description.point.index.0 {
            let dir = self.dir.path().to_path_buf();
            return Err(NodeDataError::Restore { dir, shard, error: RestoreError::Gap });
        }
        let replica = self.revive((shard, id, place), description.point, machine, logged, bytes)?;
        Ok(Some(replica))
    }

    fn revive(
        &self,
        (shard, id, place): (ShardId, ReplicaId, usize),
        start: SnapshotPoint,
        machine: Machine,
        logged: RecoveredGroup,
        snapshot_bytes: u64,
    ) -> Result<Replica, NodeDataError> {
        let logged_state = logged.state.as_deref().and_then(HardState::decode);
        let hard_state = logged_state.unwrap_or_default();
        let poison = self.poison.read(shard, id)?;
        let needs_reset = !LogAfterSnapshot::continues(&start, &logged);
        let log = match &self.unloaded {
            _ if needs_reset => LogAfterSnapshot::empty(start),
            None => LogAfterSnapshot::of_loaded(start, logged),
            Some((reader, share_bytes)) => {
                let is_poisoned = poison.as_ref().is_some_and(|record| record.entry.is_some() || record.is_sealed);
                // A recovery reads the log of a replica with a poison entry, and one without state passes its log on.
                let needs_whole_log = is_poisoned || !machine.is_readable();
                let bytes_max = if needs_whole_log { u64::MAX } else { *share_bytes };
                LogAfterSnapshot::of_unloaded(start, logged.unloaded, reader, hard_state.commit, bytes_max)?
            }
        };
        let options = self.group_options(place, logged_state.is_some());
        let inconsistent = |error| NodeDataError::Restore { dir: self.dir.path().to_path_buf(), shard, error };
        let restored = Restored { start: log.start, hard_state, entries: log.entries };
        let mut group = Group::restore(id, options, restored).map_err(inconsistent)?;
        group.replay_changes(log.changes).map_err(inconsistent)?;
        if self.is_copy() {
            group.note_copy();
        }
        let mut replica = Replica::new(shard, id, group, machine, snapshot_bytes);
        replica.tier_mut().set_files(Arc::new(self.snapshots()));
        if let Some(replay) = log.replay {
            replica.log_mut().begin_replay(replay);
        }
        if let Some(record) = poison {
            replica.log_mut().restore_quarantine(record);
        }
        if needs_reset {
            replica.log_mut().require_reset();
        }
        Ok(replica)
    }

    /// Bootstraps a data shard here from its initial membership in the catalog. Recovers the replica instead if it already exists,
    /// which happens when the copy of the catalog was missing at startup.
    ///
    /// # Errors
    /// A disk error, or the shard was bootstrapped here before and its snapshot is gone.
    pub fn give_birth(
        &mut self,
        catalog: &Catalog,
        shard: &ShardRecord,
        id: ReplicaId,
    ) -> Result<Replica, NodeDataError> {
        if let Some(replica) = self.restore(shard.id, id, shard.place(id))? {
            return Ok(replica);
        }
        if let Some(tag) = catalog.birth_tag(shard) {
            let newborn = self.birth_loader(tag, shard, id)()?;
            return self.bear((shard.id, id, shard.place(id)), newborn);
        }
        let point = SnapshotPoint::birth(shard.birth.iter().map(|r| r.id));
        let mut keyspace = Keyspace::new(catalog.seed);
        for range in &shard.birth_slots {
            (range.first..=range.last).filter_map(Slot::new).for_each(|slot| keyspace.own(slot, range.epoch));
        }
        let newborn = Newborn::store(&self.snapshots(), (shard.id, id), point, Machine::Data(keyspace.into()))?;
        self.bear((shard.id, id, shard.place(id)), newborn)
    }

    /// Bootstraps the catalog's group of a new cluster here.
    ///
    /// # Errors
    /// The node belongs to a cluster, or is not the catalog's first member.
    pub fn found(&mut self, catalog: Catalog) -> Result<Replica, NodeDataError> {
        catalog.validate().map_err(|e| NodeDataError::Init(e.to_string()))?;
        let name = self.dir.identity().node.clone();
        if let Some(cluster) = self.cluster() {
            return Err(NodeDataError::Init(format!("node `{name}` already belongs to cluster {cluster}")));
        }
        if self.dir.identity().bootstrapped.iter().any(|(shard, _)| *shard == ShardId::CATALOG) {
            return Err(NodeDataError::Init(format!("node `{name}` already has the catalog of a cluster")));
        }
        let [first] = catalog.catalog_shard().birth.as_slice() else {
            return Err(NodeDataError::Init("the catalog must be bootstrapped with one replica".to_owned()));
        };
        let (first, point) = (first.clone(), SnapshotPoint::birth([first.id]));
        if first.node != name {
            return Err(NodeDataError::Init(format!(
                "the catalog is bootstrapped on node `{}`, and this is `{name}`",
                first.node
            )));
        }
        // Write the bootstrap mark first: a node that joined the cluster and crashed before that could never create it.
        let cluster = catalog.cluster;
        let machine = Machine::Catalog(Arc::new(catalog));
        let newborn = Newborn::store(&self.snapshots(), (ShardId::CATALOG, first.id), point, machine)?;
        let replica = self.bear((ShardId::CATALOG, first.id, 0), newborn)?;
        self.dir.join_cluster(cluster)?;
        Ok(replica)
    }

    /// Creates a replica that joins a shard, and is empty until the leader sends a snapshot. Recovers the replica if it already exists.
    /// Fails if its data on disk is corrupt.
    pub fn newcomer(&mut self, shard: &ShardRecord, id: ReplicaId) -> Result<Replica, NodeDataError> {
        if let Some(replica) = self.restore(shard.id, id, shard.place(id))? {
            return Ok(replica);
        }
        // Its term and vote may be there from before a restart.
        let logged = self.unclaimed.remove(&shard.id.0).unwrap_or_default();
        self.revive((shard.id, id, shard.place(id)), SnapshotPoint::default(), Machine::Empty, logged, 0)
    }

    /// `place` staggers the election timeouts of a group's replicas. A replacement inherits the place of the replica that it replaces.
    /// `took_part` says whether the replica may have voted or confirmed a leader before this start.
    fn group_options(&self, place: usize, took_part: bool) -> GroupOptions {
        let ticks = |ms: u128| (ms / TICK.as_millis()) as usize;
        let lease_ticks = ticks(450);
        let quiet = took_part && (self.keeps_leases || self.kept_leases);
        GroupOptions {
            heartbeat_ticks: ticks(50),
            lease_ticks,
            // Add one, because the first tick may come immediately.
            quiet_ticks: if quiet { lease_ticks + 1 } else { 0 },
            keeps_leases: self.keeps_leases,
            election_ticks: ticks(600) + place * ticks(100),
            append_bytes_max: 1 << 20,
            appends_in_flight_max: 256,
            uncommitted_bytes_max: 256 << 20,
            committed_bytes_max: 8 << 20,
            boot_nonce: self.start.nonce,
        }
    }
}

#[cfg(test)]
mod tests;
