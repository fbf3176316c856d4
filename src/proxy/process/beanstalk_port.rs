//! The beanstalkd state that a proxy's workers share: settings, the tubes in use, and the counters for `stats`.
//!
//! Invariant: a tube is listed exactly while a connection uses or watches it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use super::beanstalk_usage::PortUsage;
use crate::net::lock;
use crate::protocol::beanstalk::JobVerb;
use crate::protocol::beanstalk::reply::TubeReport;
use crate::topology::compact::CompactSort;

/// A counter that all workers update.
#[derive(Debug, Default)]
pub(crate) struct SharedCount(AtomicU64);

impl SharedCount {
    /// Returns the previous value.
    pub(crate) fn add(&self, count: i64) -> u64 {
        self.0.fetch_add(count.cast_unsigned(), Relaxed)
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// What a connection does with a tube.
#[derive(Clone, Copy, Debug)]
pub enum TubeRole {
    Using,
    Watching,
}

/// A tube that connections use or watch.
#[derive(Debug, Default)]
pub struct OpenTube {
    pub(crate) name: String,
    pub(crate) key: Vec<u8>,
    /// Its position in the order in which tubes were opened.
    rank: u64,
    roles: [SharedCount; 2],
    pub(crate) waiting: SharedCount,
    /// Counters carried over from its queue, whose key is deleted whenever it becomes empty.
    history: [SharedCount; 3],
}

#[derive(Debug, Default)]
pub struct BeanstalkPort {
    /// The key of its tube namespace, or empty if the port is disabled.
    pub(crate) space: Vec<u8>,
    pub(crate) job_bytes_max: usize,
    pub(crate) is_draining: AtomicBool,
    tubes: Mutex<BTreeMap<String, Arc<OpenTube>>>,
    opened: SharedCount,
    pub(crate) commands: [SharedCount; JobVerb::ALL.len()],
    pub(crate) timeouts: SharedCount,
    pub(crate) jobs: SharedCount,
    pub(crate) connections: SharedCount,
    pub(crate) connections_ever: SharedCount,
    pub(crate) producers: SharedCount,
    pub(crate) workers: SharedCount,
    pub(crate) waiting: SharedCount,
}

impl BeanstalkPort {
    pub fn new(space: &str, job_bytes_max: usize) -> Self {
        Self { space: format!("{{{space}}}").into_bytes(), job_bytes_max, ..Self::default() }
    }

    /// Enters drain mode: new jobs are refused from now on.
    pub fn drain(&self) {
        self.is_draining.store(true, Relaxed);
    }

    pub(crate) fn key_of(&self, tube: &str) -> Vec<u8> {
        [&self.space, tube.as_bytes()].concat()
    }

    pub(super) fn name_of<'a>(&self, key: &'a [u8]) -> &'a str {
        key.get(self.space.len()..).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    fn tubes(&self) -> MutexGuard<'_, BTreeMap<String, Arc<OpenTube>>> {
        lock(&self.tubes)
    }

    pub(crate) fn open(&self, name: &str, role: TubeRole) -> Arc<OpenTube> {
        let mut tubes = self.tubes();
        let tube = tubes.entry(name.to_owned()).or_insert_with(|| {
            let (key, rank) = (self.key_of(name), self.opened.add(1));
            Arc::new(OpenTube { name: name.to_owned(), key, rank, ..OpenTube::default() })
        });
        tube.roles[role as usize].add(1);
        Arc::clone(tube)
    }

    pub(crate) fn close(&self, tube: &OpenTube, role: TubeRole) {
        let mut tubes = self.tubes();
        tube.roles[role as usize].add(-1);
        if tube.roles.iter().all(|count| count.get() == 0) {
            tubes.remove(&tube.name);
        }
    }

    /// Keeps the counters of a deleted queue for as long as its tube is open.
    pub(crate) fn remember(&self, report: &TubeReport<'_>) {
        if report.history != [0; 3]
            && let Some(tube) = self.tubes().get(self.name_of(report.key))
        {
            for (tally, count) in tube.history.iter().zip(report.history) {
                tally.add(count.cast_signed());
            }
        }
    }

    /// The current counts. Their tubes are in opening order.
    pub fn usage(&self) -> PortUsage {
        let mut open: Vec<_> = self.tubes().values().cloned().collect();
        open.compact_sort_by_key(|tube| tube.rank);
        let usage_of = |tube: &Arc<OpenTube>| {
            let ([using, watching], [puts, deletes, pauses]) = (&tube.roles, &tube.history);
            (tube.name.clone(), [using, watching, &tube.waiting, puts, deletes, pauses].map(SharedCount::get))
        };
        let Self { timeouts, jobs, connections, producers, workers, waiting, connections_ever, .. } = self;
        PortUsage {
            space: self.space.clone(),
            tubes: open.iter().map(usage_of).collect(),
            commands: self.commands.iter().map(SharedCount::get).collect(),
            totals: [timeouts, jobs, connections, producers, workers, waiting, connections_ever].map(SharedCount::get),
        }
    }
}
