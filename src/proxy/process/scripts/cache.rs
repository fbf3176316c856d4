//! The process-wide script cache, filled by `EVAL`, `SCRIPT LOAD` and registry lookups.
//!
//! Workers share it, because a pooled client may load a script on one connection and call it on another. Each worker reads through its own
//! index, so calling a cached script takes no lock.

use std::collections::HashMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use super::proof::Analysis;
use crate::keyspace::SourceKind;
use crate::net::lock;
use crate::protocol::script::{CallHead, ScriptFlags, Sha, ShareOutcome};

/// Beyond either limit, the least recently used half is evicted. Some applications embed their data in their scripts.
const SCRIPTS_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;
/// After this many strays in a row, calls go straight to a coordinator.
const STRAYS_MIN: u32 = 4;
/// One in this many of those calls is still tried on its shard first.
const TRIED_EVERY: u32 = 32;

/// A script or a function, with all that a call of it needs.
#[derive(Debug)]
pub struct Callee {
    pub sha: Sha,
    /// The source of the script, or of the function's library.
    pub source: Arc<[u8]>,
    pub flags: ScriptFlags,
    /// The function's name; empty for a script.
    pub function: Vec<u8>,
    /// When it was last loaded. An earlier `SCRIPT FLUSH` does not remove it.
    given_ms: AtomicU64,
    used_ms: AtomicU64,
    /// When the registry last confirmed that it has the script; zero if it has not.
    shared_ms: AtomicU64,
    /// Whether the registry may evict it unless it is told of its use.
    is_evictable: AtomicBool,
    /// Analyzed at the first call, once for all functions of a library.
    scope: Arc<OnceLock<Analysis>>,
    /// The number of calls since the last one that needed no locks.
    strays: AtomicU32,
    is_advised: AtomicBool,
}

impl Callee {
    pub(crate) fn new(sha: Sha, source: Arc<[u8]>, flags: ScriptFlags, function: Vec<u8>) -> Self {
        Self {
            sha,
            source,
            flags,
            function,
            given_ms: AtomicU64::new(0),
            used_ms: AtomicU64::new(0),
            shared_ms: AtomicU64::new(0),
            is_evictable: AtomicBool::new(false),
            scope: Arc::default(),
            strays: AtomicU32::new(0),
            is_advised: AtomicBool::new(false),
        }
    }

    pub(crate) fn sharing_scope(self, scope: &Arc<OnceLock<Analysis>>) -> Self {
        Self { scope: Arc::clone(scope), ..self }
    }

    /// The name by which clients call it.
    pub fn name(&self) -> String {
        String::from_utf8_lossy(&CallHead { sha: self.sha, function: &self.function, ..CallHead::default() }.name())
            .into()
    }

    pub(crate) fn analysis(&self) -> Analysis {
        let kind = if self.function.is_empty() { SourceKind::Script } else { SourceKind::Library };
        *self.scope.get_or_init(|| Analysis::of(kind, &self.source))
    }

    /// Whether the next call is so likely to stray that it should take locks from the start.
    pub(crate) fn expects_stray(&self) -> bool {
        let strays = self.strays.load(Relaxed);
        strays >= STRAYS_MIN && !strays.is_multiple_of(TRIED_EVERY)
    }

    /// Records that a call needs locks.
    pub fn note_straying(&self) {
        self.strays.fetch_add(1, Relaxed);
    }

    /// Returns `true` only the first time.
    pub fn needs_advice(&self) -> bool {
        !self.is_advised.load(Relaxed) && !self.is_advised.swap(true, Relaxed)
    }

    /// Records that a call needed no locks.
    pub fn note_staying(&self) {
        if self.strays.load(Relaxed) != 0 {
            self.strays.store(0, Relaxed);
        }
    }

    pub(crate) fn note_given(&self, date_ms: u64) {
        advance(&self.given_ms, date_ms);
    }

    pub(crate) fn given_ms(&self) -> u64 {
        self.given_ms.load(Relaxed)
    }

    pub(crate) fn shared_ms(&self) -> Option<u64> {
        Some(self.shared_ms.load(Relaxed)).filter(|date_ms| *date_ms > 0)
    }

    pub(crate) fn is_evictable(&self) -> bool {
        self.is_evictable.load(Relaxed)
    }

    pub(crate) fn note_shared(&self, outcome: ShareOutcome, date_ms: u64) {
        self.shared_ms.store(if outcome == ShareOutcome::Missing { 0 } else { date_ms }, Relaxed);
        self.is_evictable.store(outcome == ShareOutcome::Shared, Relaxed);
    }

    pub(crate) fn note_used(&self, date_ms: u64) {
        advance(&self.used_ms, date_ms);
    }
}

/// Writes at most once per millisecond, to avoid cache line contention between workers.
fn advance(date: &AtomicU64, to_ms: u64) {
    if date.load(Relaxed) < to_ms {
        date.fetch_max(to_ms, Relaxed);
    }
}

/// The scripts that all workers of a process share.
#[derive(Debug, Default)]
pub struct ScriptCache {
    scripts: Mutex<Scripts>,
    /// Incremented when scripts are removed, which invalidates the workers' indexes.
    generation: AtomicU64,
    /// The time of the latest known `SCRIPT FLUSH`.
    flushed_ms: AtomicU64,
    /// Counts this process's changes to the registry, which all of its workers must see immediately.
    changes: AtomicU64,
}

#[derive(Debug, Default)]
pub struct Scripts {
    by_sha: HashMap<Sha, Arc<Callee>>,
    bytes: usize,
}

impl ScriptCache {
    pub fn size(&self) -> (usize, usize) {
        let scripts = self.lock();
        (scripts.by_sha.len(), scripts.bytes)
    }

    pub(crate) fn add(&self, script: Callee) -> Arc<Callee> {
        let mut scripts = self.lock();
        if let Some(known) = scripts.by_sha.get(&script.sha) {
            known.note_given(script.given_ms.into_inner());
            return Arc::clone(known);
        }
        while scripts.by_sha.len() >= SCRIPTS_MAX || scripts.bytes > BYTES_MAX {
            let age = |script: &Callee| (script.used_ms.load(Relaxed), script.sha);
            let mut ages: Vec<_> = scripts.by_sha.values().map(|script| age(script)).collect();
            let middle = *ages.select_nth_unstable(scripts.by_sha.len() / 2).1;
            self.retain(&mut scripts, |script| age(script) > middle);
        }
        scripts.bytes += script.source.len();
        Arc::clone(scripts.by_sha.entry(script.sha).or_insert(Arc::new(script)))
    }

    /// A timestamp later than every known flush, even if the clock is behind.
    pub(crate) fn after_flushes(&self, wall_ms: u64) -> u64 {
        wall_ms.max(self.flushed_ms.load(SeqCst) + 1)
    }

    pub(crate) fn hear_of_flush(&self, date_ms: u64) {
        let mut scripts = self.lock();
        if self.flushed_ms.fetch_max(date_ms, SeqCst) < date_ms {
            self.retain(&mut scripts, |script| script.given_ms.load(Relaxed) > date_ms);
            scripts.by_sha.values().for_each(|script| script.note_shared(ShareOutcome::Missing, 0));
        }
    }

    pub(crate) fn forget(&self, sha: Sha) {
        let mut scripts = self.lock();
        if let Some(script) = scripts.by_sha.remove(&sha) {
            scripts.bytes -= script.source.len();
            self.generation.fetch_add(1, SeqCst);
        }
    }

    pub(crate) fn clear(&self) {
        self.retain(&mut self.lock(), |_| false);
    }

    /// Records that this process has changed the registry, or may have.
    pub fn note_change(&self) {
        self.changes.fetch_add(1, SeqCst);
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(SeqCst)
    }

    fn retain(&self, scripts: &mut Scripts, stays: impl Fn(&Callee) -> bool) {
        scripts.by_sha.retain(|_, script| stays(script));
        scripts.bytes = scripts.by_sha.values().map(|script| script.source.len()).sum();
        self.generation.fetch_add(1, SeqCst);
    }

    fn lock(&self) -> MutexGuard<'_, Scripts> {
        lock(&self.scripts)
    }
}

/// One worker's lock-free index of the cache.
#[derive(Debug, Default)]
pub struct CacheIndex {
    generation: u64,
    by_sha: std::collections::BTreeMap<Sha, Arc<Callee>>,
}

impl CacheIndex {
    pub fn get(&mut self, cache: &ScriptCache, sha: Sha) -> Option<Arc<Callee>> {
        let generation = cache.generation.load(SeqCst);
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.by_sha.clear();
        }
        self.by_sha.get(&sha).cloned().or_else(|| {
            let script = cache.lock().by_sha.get(&sha).cloned()?;
            Some(Arc::clone(self.by_sha.entry(sha).or_insert(script)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(cache: &ScriptCache, date_ms: u64) -> Arc<Callee> {
        let source = date_ms.to_le_bytes();
        let script = Callee::new(Sha::of(&source), source.into(), ScriptFlags::default(), Vec::new());
        script.note_given(date_ms);
        script.note_used(date_ms);
        cache.add(script)
    }

    #[test]
    fn a_flush_elsewhere_spares_what_was_given_after_it() {
        let (cache, mut index) = (ScriptCache::default(), CacheIndex::default());
        let [before, after] = [10, 30].map(|date_ms| add(&cache, date_ms).sha);
        assert!(index.get(&cache, before).is_some());
        cache.hear_of_flush(20);
        assert!(index.get(&cache, before).is_none() && index.get(&cache, after).is_some());
        assert_eq!(cache.after_flushes(5), 21);
    }

    #[test]
    fn a_flood_of_scripts_leaves_those_in_use() {
        let cache = ScriptCache::default();
        let used = add(&cache, 0);
        for date_ms in 1..2 * SCRIPTS_MAX as u64 {
            add(&cache, date_ms);
            used.note_used(date_ms);
        }
        assert!(cache.size().0 <= SCRIPTS_MAX);
        assert!(CacheIndex::default().get(&cache, used.sha).is_some());
    }
}
