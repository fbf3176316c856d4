//! Shows a watchdog which entry each engine is applying. An engine that loops in an entry cannot report that itself.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};

use crate::net::lock;
use crate::protocol::reports::poison::EntryPlace;
use crate::topology::{LogIndex, ReplicaId, ShardId};

/// The watches of a node's engines. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct ApplyWatches(Arc<Mutex<Vec<ApplyWatch>>>);

/// One engine's progress. Only that engine writes it.
#[derive(Clone, Debug, Default)]
pub struct ApplyWatch(Arc<Published>);

/// A reader may see a mixture of two moments. That is harmless, since it acts only on values that stay the same for long.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Published {
    /// Incremented at the start and at the end of each run of the apply loop, and so odd during one.
    run: AtomicU64,
    shard: AtomicU64,
    replica: AtomicU64,
    is_starting: AtomicBool,
    index: AtomicU64,
    part: AtomicU32,
}

/// A part of an entry that an engine was applying. If two samples are equal, it has made no progress between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applying {
    pub shard: ShardId,
    pub replica: ReplicaId,
    pub place: EntryPlace,
    pub is_starting: bool,
    run: u64,
}

impl ApplyWatches {
    pub fn for_engine(&self) -> ApplyWatch {
        let watch = ApplyWatch::default();
        lock(&self.0).push(watch.clone());
        watch
    }

    pub fn sample(&self) -> Vec<Applying> {
        lock(&self.0).iter().filter_map(ApplyWatch::sample).collect()
    }
}

impl ApplyWatch {
    #[inline]
    pub fn begin_run(&self, shard: ShardId, replica: ReplicaId, is_starting: bool) {
        self.0.shard.store(shard.0, Relaxed);
        self.0.replica.store(replica.0, Relaxed);
        self.0.is_starting.store(is_starting, Relaxed);
        self.0.index.store(0, Relaxed);
        self.count_run();
    }

    #[inline]
    pub fn begin_part(&self, index: LogIndex, part: u32) {
        self.0.index.store(index.0, Relaxed);
        self.0.part.store(part, Relaxed);
    }

    #[inline]
    pub fn end_run(&self) {
        self.count_run();
    }

    #[inline]
    fn count_run(&self) {
        self.0.run.store(self.0.run.load(Relaxed) + 1, Relaxed);
    }

    fn sample(&self) -> Option<Applying> {
        let Published { run, shard, replica, is_starting, index, part } = &*self.0;
        let applying = Applying {
            shard: ShardId(shard.load(Relaxed)),
            replica: ReplicaId(replica.load(Relaxed)),
            place: EntryPlace { index: LogIndex(index.load(Relaxed)), part: part.load(Relaxed) },
            is_starting: is_starting.load(Relaxed),
            run: run.load(Relaxed),
        };
        (applying.run % 2 == 1 && applying.place.index.0 > 0).then_some(applying)
    }
}
