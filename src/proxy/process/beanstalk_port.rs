//! The beanstalkd state that a proxy's workers share: settings, the tubes in use, and the counters for `stats`.
//!
//! Invariant: a tube is listed exactly while a connection uses or watches it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};

use super::stats::server_stats::ServerStats;
use crate::net::lock;
use crate::protocol::beanstalk::reply::{TubeReport, Yaml};
use crate::protocol::beanstalk::{DEFAULT_TUBE, JobVerb};
use crate::topology::compact::CompactSort;

/// The commands that `stats` counts, in its order.
const COUNTED: [JobVerb; 22] = {
    use JobVerb::*;
    [
        Put,
        Peek,
        PeekReady,
        PeekDelayed,
        PeekBuried,
        Reserve,
        ReserveWithTimeout,
        Delete,
        Release,
        Use,
        Watch,
        Ignore,
        Bury,
        Kick,
        Touch,
        Stats,
        StatsJob,
        StatsTube,
        ListTubes,
        ListTubeUsed,
        ListTubesWatched,
        PauseTube,
    ]
};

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

    fn name_of<'a>(&self, key: &'a [u8]) -> &'a str {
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

    /// Whether a tube exists even if it has no jobs.
    pub(crate) fn is_open(&self, name: &str) -> bool {
        name == DEFAULT_TUBE || self.tubes().contains_key(name)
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

    /// The names of all tubes: the default, then the open ones in opening order, then the others in `reports`.
    pub(crate) fn names(&self, reports: &[TubeReport<'_>]) -> Vec<String> {
        let tubes = self.tubes();
        let others = reports.iter().map(|report| self.name_of(report.key)).filter(|name| !tubes.contains_key(*name));
        let mut open: Vec<_> = tubes.values().collect();
        open.compact_sort_by_key(|tube| tube.rank);
        let names = open.into_iter().map(|tube| tube.name.as_str()).chain(others).filter(|name| *name != DEFAULT_TUBE);
        std::iter::once(DEFAULT_TUBE).chain(names).map(str::to_owned).collect()
    }

    /// The reply to `stats-tube`, or `None` if there is no such tube.
    pub(crate) fn tube_stats(&self, name: &str, report: Option<TubeReport<'_>>) -> Option<Yaml> {
        let report = report.or_else(|| self.is_open(name).then(TubeReport::default))?;
        let tube = self.tubes().get(name).cloned().unwrap_or_default();
        let [puts, deletes, pauses] = std::array::from_fn(|at| tube.history[at].get() + report.history[at]);
        Some(Yaml::default().text("name", name).fields(TubeReport::STATES.into_iter().zip(report.jobs)).fields([
            ("total-jobs", puts),
            ("current-using", tube.roles[TubeRole::Using as usize].get()),
            ("current-watching", tube.roles[TubeRole::Watching as usize].get()),
            ("current-waiting", tube.waiting.get()),
            ("cmd-delete", deletes),
            ("cmd-pause-tube", pauses),
            ("pause", report.pause[0]),
            ("pause-time-left", report.pause[1]),
        ]))
    }

    /// The reply to `stats`, for a namespace with these tubes.
    pub(crate) fn stats(&self, reports: &[TubeReport<'_>], server: &ServerStats, host: &str) -> Yaml {
        let jobs = (0..).map(|at| reports.iter().map(|report| report.jobs[at]).sum::<u64>());
        let name = |verb: JobVerb| format!("cmd-{}", JobVerb::ALL[verb as usize].1.trim_end());
        let binlog = ["oldest-index", "current-index", "records-migrated", "records-written", "max-size"];
        let times = [("rusage-utime", server.user_seconds), ("rusage-stime", server.system_seconds)];
        Yaml::default()
            .fields(TubeReport::STATES.into_iter().zip(jobs))
            .fields(COUNTED.map(|verb| (name(verb), self.commands[verb as usize].get())))
            .fields([
                ("job-timeouts", self.timeouts.get()),
                ("total-jobs", self.jobs.get()),
                ("max-job-size", self.job_bytes_max as u64),
                ("current-tubes", self.names(reports).len() as u64),
                ("current-connections", self.connections.get()),
                ("current-producers", self.producers.get()),
                ("current-workers", self.workers.get()),
                ("current-waiting", self.waiting.get()),
                ("total-connections", self.connections_ever.get()),
                ("pid", server.process_id.into()),
            ])
            .text("version", "1.13")
            .fields(times.map(|(name, seconds)| (name, format!("{seconds:.6}"))))
            .fields([("uptime", server.uptime.as_secs())])
            .fields(binlog.map(|name| (format!("binlog-{name}"), 0)))
            .fields([("draining", self.is_draining.load(Relaxed))])
            .text("id", server.run_id.get(..16).unwrap_or_default())
            .text("hostname", host)
            .text("os", std::env::consts::OS)
            .text("platform", std::env::consts::ARCH)
    }
}
