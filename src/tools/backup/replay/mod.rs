//! Point-in-time restore: loads the snapshots of a full copy, then applies log entries as a replica would.
//!
//! Entries that the backup read before the target time are always included. Those that it read in the following seconds are included if
//! their leader's timestamp is no later than the target. Then each log is replayed as far as others [depend](super::dependencies) on it.
//!
//! Tiered shards keep their keys in a [`Workspace`], from their snapshot on or from the entry that makes them tiered.
//!
//! Before that entry, a shard stays in memory, because earlier entries need complete tables.

mod read_ahead;
mod unsealed;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use self::read_ahead::ReadAhead;
pub use self::unsealed::newest_unsealed_write_ms;
use super::archive::MISSING;
use super::dependencies::{Dependencies, ShardProgress, released_slots};
use super::manifest::{BackupSpan, FullCopy, Manifest};
use super::objects::segment_number;
use super::restore_points::RestorePoint;
use super::segment::{self, EntryRun, SegmentHead};
use super::skip::NotReplayed;
use super::{Archive, BackupError, SkipTarget, Skips};
use crate::consensus::BIRTH_INDEX;
use crate::keyspace::{ChangedKeys, Entry, Keyspace, RestoredSlot, unpack};
use crate::planted::{self, Bug};
use crate::protocol::internal::txn::TxnStep;
use crate::protocol::prose::date;
use crate::protocol::wire::Wire;
use crate::tools::workspace::{WorkError, Workspace};
use crate::topology::compact::CompactSort;
use crate::topology::{Epoch, LogIndex, SLOT_COUNT, ShardId, Slot};

const NO_SEGMENT: &str = "it is not a segment";

/// The data of a cluster at one point in time.
#[derive(Debug)]
pub struct RestoredCluster {
    /// The point in time, in Unix milliseconds.
    pub at_ms: u64,
    /// Each slot once, in order. Their cold keys are in the workspace.
    pub slots: Vec<RestoredSlot>,
}

/// How far a restore replays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTarget {
    /// Up to this time, in Unix milliseconds.
    At(u64),
    /// Up to the latest restore point.
    Latest,
    /// Each log as far as it is stored. Past the latest restore point, a transaction may lack a shard's part.
    EndOfLogs,
}

#[derive(Debug)]
pub enum ReplayError {
    /// The store did not return this object intact. The step may be repeated.
    Unreadable { object: String, cause: BackupError },
    /// The contents of an object are wrong, an entry cannot be applied, or the workspace has failed.
    Failed(BackupError),
}

impl From<BackupError> for ReplayError {
    fn from(error: BackupError) -> Self {
        Self::Failed(error)
    }
}

impl From<WorkError> for ReplayError {
    fn from(error: WorkError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<ReplayError> for BackupError {
    fn from(error: ReplayError) -> Self {
        let (ReplayError::Unreadable { cause, .. } | ReplayError::Failed(cause)) = error;
        cause
    }
}

/// Restores the data. If a full copy is damaged or unreadable, falls back to the previous one.
///
/// # Errors
/// The backup does not cover that time, a required object is damaged, or an entry cannot be applied.
pub fn restore(
    archive: &Archive,
    manifest: &Manifest,
    target: RestoreTarget,
    workspace: &mut Workspace,
    skips: &mut Skips,
) -> Result<RestoredCluster, BackupError> {
    let at_ms = if let RestoreTarget::At(at_ms) = target { Some(at_ms) } else { None };
    let mut failed = None;
    let mut usable_ms = None;
    for span in manifest.spans.iter().rev().take(if at_ms.is_some() { usize::MAX } else { 1 }) {
        let moment_ms = at_ms.unwrap_or(span.until_ms);
        let covers = |copy: &&FullCopy| (copy.first_ms()..=span.until_ms).contains(&moment_ms);
        let mut copies = Vec::from_iter(span.copies.iter().rev().filter(covers));
        // A copy that was found lost may have been put back, so it is still tried, but last.
        copies.compact_sort_by_key(|copy| manifest.lost.has(copy));
        for copy in copies {
            failed.iter().for_each(|error| tracing::warn!("trying another full copy: {error}"));
            let mut replay = Replay::new(archive, workspace, skips);
            let restored = match target {
                RestoreTarget::EndOfLogs => replay.run_to_end_of_logs(manifest, span, copy),
                RestoreTarget::At(_) | RestoreTarget::Latest => replay.run(manifest, span, copy, moment_ms),
            };
            match restored {
                Err(error @ BackupError::Damaged { .. }) => failed = failed.or(Some(error)),
                restored => return restored,
            }
            if replay.reached_ms >= copy.first_ms() {
                usable_ms = usable_ms.max(Some(replay.reached_ms));
            }
            let earlier_ends = manifest.times().into_iter().map(|it| it.until_ms).filter(|ms| *ms < copy.first_ms());
            usable_ms = usable_ms.max(earlier_ends.max());
        }
    }
    if let (Some(BackupError::Damaged { what, .. }), Some(usable_ms)) = (&mut failed, usable_ms) {
        if what == MISSING {
            *what += ", or has not been replicated yet";
        }
        *what += &format!("; to restore the latest time before it, use `--at {}`", date(usable_ms));
    }
    Err(failed.unwrap_or_else(|| BackupError::Refused("the backup does not cover that point in time".to_owned())))
}

/// A shard being replayed.
struct Replayed {
    keyspace: Keyspace,
    applied: LogIndex,
    /// The entries after `applied` that have been read.
    waiting: VecDeque<Bytes>,
    /// The segments with its entries after those, which were left in the store to save memory.
    deferred: VecDeque<Arc<str>>,
}

impl Replayed {
    const fn new(keyspace: Keyspace, applied: LogIndex) -> Self {
        Self { keyspace, applied, waiting: VecDeque::new(), deferred: VecDeque::new() }
    }
}

/// Whether a replay goes on after its slots are taken. Its locks must then stay, or entries that they refuse would execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finality {
    Final,
    Continues,
}

pub struct Replay<'a> {
    archive: &'a Archive,
    ahead: ReadAhead<'a>,
    workspace: &'a mut Workspace,
    skips: &'a mut Skips,
    /// The full copy that was loaded, and the seed of its cluster.
    copy: FullCopy,
    seed: u64,
    shards: BTreeMap<ShardId, Replayed>,
    dependencies: Dependencies,
    /// Whether the shards collect the keys that change.
    collects_keys: bool,
    /// How many entries of clients were applied while they did.
    client_entries: u64,
    /// The size of the entries that wait in all shards. Above the limit, further entries are read again when they are due.
    waiting_bytes: usize,
    pub waiting_bytes_max: usize,
    /// If the replay may end with unmet dependencies: the slots that were released, until their targets have taken them.
    released: Option<Vec<RestoredSlot>>,
    /// The names of the objects requested so far, in order.
    pub read: Vec<String>,
    /// The latest time up to which the backup has been found complete.
    pub reached_ms: u64,
}

impl<'a> Replay<'a> {
    pub fn new(archive: &'a Archive, workspace: &'a mut Workspace, skips: &'a mut Skips) -> Self {
        Self {
            archive,
            ahead: ReadAhead::new(archive),
            workspace,
            skips,
            copy: FullCopy::default(),
            seed: 0,
            shards: BTreeMap::new(),
            dependencies: Dependencies::default(),
            collects_keys: false,
            client_entries: 0,
            waiting_bytes: 0,
            waiting_bytes_max: usize::MAX,
            released: None,
            read: Vec::new(),
            reached_ms: 0,
        }
    }

    pub fn run(
        &mut self,
        manifest: &Manifest,
        span: &BackupSpan,
        copy: &FullCopy,
        at_ms: u64,
    ) -> Result<RestoredCluster, BackupError> {
        self.run_to(manifest, span, copy, at_ms)?;
        let (slots, _) = self.slots(Finality::Final)?;
        self.unload();
        Ok(RestoredCluster { at_ms, slots })
    }

    fn run_to_end_of_logs(
        &mut self,
        manifest: &Manifest,
        span: &BackupSpan,
        copy: &FullCopy,
    ) -> Result<RestoredCluster, BackupError> {
        self.load(manifest, copy)?;
        self.released = Some(Vec::new());
        for number in copy.first_segment..span.end_segment {
            let head = self.read_segment(manifest, number..span.end_segment)?;
            self.apply_while(|_, _| true)?;
            self.reached_ms = head.sealed.map_or(self.reached_ms, |sealed| sealed.complete_ms);
            if self.unmet().is_none() {
                self.released = Some(Vec::new());
            }
        }
        if let Some(shard) = self.unmet() {
            tracing::warn!(%shard, "this shard's log ends within a cross-shard transaction or a slot move");
        }
        let (slots, _) = self.slots(Finality::Final)?;
        Ok(RestoredCluster { at_ms: span.until_ms, slots })
    }

    /// Replays a whole span from its first copy. Returns the shards with their locks still held, and the known commit decisions.
    pub fn into_shards(
        mut self,
        manifest: &Manifest,
        span: &BackupSpan,
    ) -> Result<(Vec<(ShardId, Keyspace)>, Dependencies), BackupError> {
        self.run_to(manifest, span, &span.copies[0], span.until_ms)?;
        Ok((self.shards.into_iter().map(|(shard, it)| (shard, it.keyspace)).collect(), self.dependencies))
    }

    fn run_to(
        &mut self,
        manifest: &Manifest,
        span: &BackupSpan,
        copy: &FullCopy,
        at_ms: u64,
    ) -> Result<(), BackupError> {
        self.load(manifest, copy)?;
        let (ceiling, floor) = (self.read_segments(manifest, span, at_ms)?, &copy.floor);
        // Restoring the latest time includes everything in the backup, whatever the leaders' timestamps.
        let dated_ms = if at_ms == span.until_ms { u64::MAX } else { at_ms };
        self.apply_while(|shard, it| {
            it.applied < floor.position(shard) || it.applied < ceiling.position(shard) && it.next_date_ms() <= dated_ms
        })?;
        Ok(self.meet_dependencies()?)
    }

    /// Applies the entries up to a restore point, and no others.
    pub fn apply_to(&mut self, point: &RestorePoint) -> Result<(), ReplayError> {
        let belongs = |shard, it: &Replayed| it.applied < point.position(shard);
        loop {
            self.apply_while(belongs)?;
            // The shards advance together, so that each segment is read again only once.
            let lacking = self.shards.iter().filter(|(shard, it)| belongs(**shard, it) && !it.deferred.is_empty());
            let Some((&shard, _)) = lacking.min_by_key(|(_, it)| segment_number(&it.deferred[0])) else {
                return Ok(());
            };
            self.read_deferred(shard)?;
        }
    }

    /// Applies the entries that those applied so far depend on.
    pub fn meet_dependencies(&mut self) -> Result<(), ReplayError> {
        while let Some(shard) = self.unmet() {
            if !self.apply_next(shard)? && !self.read_deferred(shard)? {
                return Err(self
                    .damaged(format!("the log of shard {shard} ends before what other shards depend on"))
                    .into());
            }
        }
        Ok(())
    }

    /// Drops all shards.
    pub fn unload(&mut self) {
        self.shards.clear();
        self.dependencies = Dependencies::default();
        self.collects_keys = false;
        self.waiting_bytes = 0;
    }

    /// Starts over from the snapshots of a full copy.
    pub fn load(&mut self, manifest: &Manifest, copy: &FullCopy) -> Result<(), ReplayError> {
        self.unload();
        self.copy = copy.clone();
        self.seed = manifest.seed;
        let mut unread = VecDeque::from_iter(copy.all_parts());
        for (shard, state) in &copy.states {
            let parts = copy.parts(*shard).map(|name| {
                unread.pop_front();
                let content = self.ahead.read(&name, &mut unread.iter().cloned());
                note_read(name, content, &mut self.read)
            });
            let keyspace = self.workspace.load(parts)?.map_err(|error| self.damaged(error))?;
            self.dependencies.begin_with(&keyspace);
            self.shards.insert(*shard, Replayed::new(keyspace, state.index));
        }
        Ok(())
    }

    /// Reads the first of these segments and queues its entries. After an error, it may be read again.
    pub fn read_segment(&mut self, manifest: &Manifest, numbers: Range<u64>) -> Result<SegmentHead, ReplayError> {
        let mut names = numbers.map(|number| manifest.segment_name(number));
        let name = names.next().expect("there is a segment to read");
        let shared_name = Arc::from(name.as_str());
        let content = self.ahead.read(&name, &mut names);
        let bytes = Bytes::from(note_read(name, content, &mut self.read)?);
        let (head, runs) = segment::decode(&bytes).ok_or_else(|| self.damaged(NO_SEGMENT))?;
        runs.into_iter().try_for_each(|run| self.add(run, &shared_name, &bytes))?;
        Ok(head)
    }

    /// Reads a shard's next deferred segment, also for the other shards that have room. Returns `false` if it has none.
    fn read_deferred(&mut self, needy: ShardId) -> Result<bool, ReplayError> {
        let Some(name) = self.shards.get(&needy).and_then(|it| it.deferred.front()).cloned() else { return Ok(false) };
        let bytes = Bytes::from(note_read(name.to_string(), self.archive.read_or_blame(&name), &mut self.read)?);
        let (_, mut runs) = segment::decode(&bytes).ok_or_else(|| self.damaged(NO_SEGMENT))?;
        let has_room = self.waiting_bytes <= self.waiting_bytes_max;
        let mut served = Vec::new();
        for (shard, it) in self.shards.iter_mut().filter(|(shard, _)| has_room || **shard == needy) {
            if it.deferred.pop_front_if(|next| *next == name).is_some() {
                served.push(*shard);
            }
        }
        runs.retain(|run| served.binary_search(&run.shard).is_ok());
        runs.into_iter().try_for_each(|run| self.queue(run, &bytes))?;
        Ok(true)
    }

    /// Reads segments up to the first sealed restore point that covers `at_ms`, and returns that restore point.
    fn read_segments(
        &mut self,
        manifest: &Manifest,
        span: &BackupSpan,
        at_ms: u64,
    ) -> Result<RestorePoint, BackupError> {
        for number in self.copy.first_segment..span.end_segment {
            let head = self.read_segment(manifest, number..span.end_segment)?;
            if head.written_ms < at_ms {
                self.apply_while(|_, _| true)?;
                self.unmet();
            }
            match head.sealed {
                Some(sealed) if sealed.complete_ms >= at_ms => return Ok(sealed),
                Some(sealed) => self.reached_ms = sealed.complete_ms,
                None => {}
            }
        }
        Err(self.damaged("the segments end earlier than the manifest says"))
    }

    fn add(&mut self, run: EntryRun<'_>, name: &Arc<str>, segment: &Bytes) -> Result<(), BackupError> {
        if run.shard >= self.copy.next_shard {
            let born = || {
                let mut keyspace = Keyspace::new(self.seed);
                keyspace.collect_changed_keys(self.collects_keys);
                Replayed::new(keyspace, BIRTH_INDEX)
            };
            self.shards.entry(run.shard).or_insert_with(born);
        }
        let Some(shard) = self.shards.get_mut(&run.shard) else { return Ok(()) };
        if shard.deferred.is_empty() && self.waiting_bytes <= self.waiting_bytes_max {
            return self.queue(run, segment);
        }
        if shard.deferred.back() != Some(name) {
            shard.deferred.push_back(Arc::clone(name));
        }
        Ok(())
    }

    fn queue(&mut self, run: EntryRun<'_>, segment: &Bytes) -> Result<(), BackupError> {
        let shard = self.shards.get_mut(&run.shard).expect("only known shards get entries");
        let Some(known) = (shard.applied.0 + shard.waiting.len() as u64).checked_sub(run.after.0) else {
            return Err(self.damaged(format!("entries of shard {} are missing before it", run.shard)));
        };
        for entry in <&[u8]>::all_in(run.entries).skip(known as usize) {
            self.waiting_bytes += entry.len();
            shard.waiting.push_back(segment.slice_ref(entry));
        }
        Ok(())
    }

    fn apply_while(&mut self, belongs: impl Fn(ShardId, &Replayed) -> bool) -> Result<(), BackupError> {
        for shard in Vec::from_iter(self.shards.keys().copied()) {
            while belongs(shard, &self.shards[&shard]) && self.apply_next(shard)? {}
        }
        Ok(())
    }

    /// Applies a shard's next entry. Returns `false` if there is none.
    fn apply_next(&mut self, shard: ShardId) -> Result<bool, BackupError> {
        let Some(it) = self.shards.get_mut(&shard) else { return Ok(false) };
        let Some(entry) = it.waiting.pop_front() else { return Ok(false) };
        self.waiting_bytes -= entry.len();
        it.applied = it.applied.next();
        let (index, is_settled) = (it.applied, it.applied <= self.copy.settled.position(shard));
        for (number, part) in (0..).zip(unpack(&entry)).filter(|_| !entry.is_empty()) {
            let target = SkipTarget::entry(shard, index, number);
            if let Err(error) = part.map_err(NotReplayed::from).and_then(|it| self.apply_part(target, it, is_settled)) {
                return Err(error.or_damaged(|error| self.damaged(format!("entry {index} of shard {shard}: {error}"))));
            }
            self.spill_if_full(shard)?;
        }
        Ok(true)
    }

    fn apply_part(&mut self, target: SkipTarget, part: &[u8], is_settled: bool) -> Result<(), NotReplayed> {
        let it = self.shards.get_mut(&target.shard).expect("it has an entry");
        self.client_entries += u64::from(self.collects_keys && is_from_client(part));
        if let Some(released) = &mut self.released {
            released.extend(released_slots(&it.keyspace, part));
        }
        // This also holds for a write set that is skipped: the other shards keep their parts.
        self.dependencies.before(target.shard, &it.keyspace, part, is_settled);
        if self.skips.replay(&mut it.keyspace, target, part)? {
            self.dependencies.after(&it.keyspace, part);
        } else {
            self.dependencies.after_skip(target, part);
        }
        Ok(())
    }

    /// Call this after each change of a shard.
    fn spill_if_full(&mut self, changed: ShardId) -> Result<(), WorkError> {
        self.workspace.check_memory()?;
        if self.shards[&changed].keyspace.is_tiered()
            && self.workspace.is_full(self.shards.values().map(|it| &it.keyspace))
        {
            self.workspace.spill(self.shards.values_mut().map(|it| &mut it.keyspace))?;
        }
        Ok(())
    }

    fn unmet(&mut self) -> Option<ShardId> {
        self.dependencies.unmet(|shard| match self.shards.get(&shard) {
            Some(it) => Some(ShardProgress::At(&it.keyspace)),
            None => (shard >= self.copy.next_shard).then_some(ShardProgress::Unborn),
        })
    }

    /// Starts or stops collecting the keys that change. Returns those since the last call, if all of them were collected.
    pub fn collect_keys(&mut self, collects: bool) -> Option<ChangedKeys> {
        let mut all = ChangedKeys::default();
        self.shards.values_mut().for_each(|it| all.merge(it.keyspace.collect_changed_keys(collects)));
        std::mem::replace(&mut self.collects_keys, collects).then_some(all)
    }

    pub const fn client_entries(&self) -> u64 {
        self.client_entries
    }

    /// Collects the slots of all shards, with their locks ended. If a slot is frozen in one shard and owned by another, the higher epoch
    /// wins. Also returns the keys that differ from the shards' own.
    pub fn slots(&mut self, finality: Finality) -> Result<(Vec<RestoredSlot>, ChangedKeys), BackupError> {
        let (mut slots, mut gone) = (vec![None::<RestoredSlot>; SLOT_COUNT], vec![Epoch(0); SLOT_COUNT]);
        let has_ended = |(shard, lock)| self.shards.get(&shard).is_some_and(|it| it.keyspace.ledger().has_ended(lock));
        self.dependencies.check_skipped(self.skips, has_ended)?;
        let mut forked_keys = ChangedKeys::default();
        let mut keep_newest = |found: RestoredSlot| {
            let best = &mut slots[found.slot.index()];
            if best.as_ref().is_none_or(|best| best.epoch() < found.epoch()) {
                *best = Some(found);
            }
        };
        for (shard, Replayed { keyspace, .. }) in &mut self.shards {
            let has_locks = keyspace.ledger().oldest_lock().is_some();
            let forks = has_locks && finality == Finality::Continues && !planted::is(Bug::CutEndsLocks);
            let mut fork = forks.then(|| Box::new(keyspace.fork()));
            fork.iter_mut().for_each(|fork| drop(fork.collect_changed_keys(true)));
            let keyspace = fork.as_deref_mut().unwrap_or(keyspace);
            self.dependencies.end_locks(*shard, keyspace, self.skips)?;
            if forks {
                forked_keys.merge(keyspace.collect_changed_keys(false));
            }
            for (slot, past) in keyspace.past() {
                gone[slot.index()] = gone[slot.index()].max(past.gone.map_or(Epoch(0), |(_, epoch)| epoch));
            }
            for mut found in keyspace.restored_slots() {
                found.shard = Some(*shard);
                keep_newest(found);
            }
        }
        // If a target's log ends before it has taken a slot, the source's last copy is the newest.
        for released in self.released.take().unwrap_or_default() {
            gone[released.slot.index()] = released.epoch();
            keep_newest(released);
        }
        let newest = |(slot, found): (Slot, Option<RestoredSlot>)| {
            let found = found.filter(|found| found.epoch() >= gone[slot.index()]);
            found.ok_or_else(|| self.damaged(format!("no shard has slot {slot}")))
        };
        Ok((Slot::all().zip(slots).map(newest).collect::<Result<_, _>>()?, forked_keys))
    }

    /// An error that blames the most recently read object.
    fn damaged(&self, what: impl ToString) -> BackupError {
        BackupError::damaged(self.read.last().map_or("", String::as_str), what)
    }
}

/// Whether a client's request has caused an entry, rather than a timer or a slot move.
fn is_from_client(part: &[u8]) -> bool {
    match Entry::decode(part) {
        Ok(
            Entry::Write { .. } | Entry::Split { .. } | Entry::Exec { .. } | Entry::Block { .. } | Entry::Cover { .. },
        ) => true,
        Ok(Entry::CrossShard { step, .. }) => {
            !matches!(TxnStep::decoded(step), Some(TxnStep::Forget { .. } | TxnStep::ForgetVerdict { .. }))
        }
        _ => false,
    }
}

/// Adds an object to the `names` of those that were requested, and names it in the error.
fn note_read(
    object: String,
    content: Result<Vec<u8>, BackupError>,
    names: &mut Vec<String>,
) -> Result<Vec<u8>, ReplayError> {
    names.push(object.clone());
    content.map_err(|cause| ReplayError::Unreadable { object, cause })
}

impl Replayed {
    /// The leader's wall-clock time at the next entry, or zero if unknown.
    fn next_date_ms(&self) -> u64 {
        let first = self.waiting.front().and_then(|entry| unpack(entry).next()?.and_then(Entry::decode).ok());
        let (time, distance_ms) = match first {
            Some(Entry::Clock { time, distance_ms }) => (time, distance_ms),
            Some(entry) => (entry.time().max(self.keyspace.log_time()), self.keyspace.wall_distance_ms()),
            None => return 0,
        };
        time.get().saturating_add_signed(distance_ms)
    }
}
