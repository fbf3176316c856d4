//! What the connections to beanstalkd ports do, summed over all proxies, and the replies that report it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use serde::{Deserialize, Serialize};

use super::beanstalk_port::BeanstalkPort;
use super::stats::server_stats::ServerStats;
use crate::protocol::beanstalk::reply::{TubeReport, Yaml};
use crate::protocol::beanstalk::{DEFAULT_TUBE, JobVerb};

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

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct PortUsage {
    /// The key of the tube namespace. Ports with different ones are different servers.
    pub(super) space: Vec<u8>,
    /// For each open tube: the connections that use it, watch it and wait for it, and its earlier puts, deletes and pauses.
    pub(super) tubes: Vec<(String, [u64; 6])>,
    pub(super) commands: Vec<u64>,
    pub(super) totals: [u64; 7],
}

fn add(sums: &mut [u64], counts: &[u64]) {
    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
}

impl PortUsage {
    /// Adds the usage of other proxies' ports.
    #[must_use]
    pub fn with(mut self, others: &[Self]) -> Self {
        let mut positions = BTreeMap::from_iter(self.tubes.iter().map(|(name, _)| name.clone()).zip(0..));
        for other in others.iter().filter(|other| other.space == self.space) {
            add(&mut self.commands, &other.commands);
            add(&mut self.totals, &other.totals);
            for (name, counts) in &other.tubes {
                let at = *positions.entry(name.clone()).or_insert(self.tubes.len());
                if at == self.tubes.len() {
                    self.tubes.push((name.clone(), [0; 6]));
                }
                add(&mut self.tubes[at].1, counts);
            }
        }
        self
    }

    fn tube(&self, name: &str) -> Option<[u64; 6]> {
        self.tubes.iter().find(|(open, _)| open == name).map(|(_, counts)| *counts)
    }

    /// Whether a tube exists even if it has no jobs.
    pub(crate) fn is_open(&self, name: &str) -> bool {
        name == DEFAULT_TUBE || self.tube(name).is_some()
    }

    /// The names of all tubes: the default, then the open ones, then the others in `reports`.
    pub(crate) fn names(&self, port: &BeanstalkPort, reports: &[TubeReport<'_>]) -> Vec<String> {
        let open = self.tubes.iter().map(|(name, _)| name.as_str());
        let names =
            std::iter::once(DEFAULT_TUBE).chain(open).chain(reports.iter().map(|report| port.name_of(report.key)));
        let mut seen = BTreeSet::new();
        names.filter(|name| seen.insert(*name)).map(str::to_owned).collect()
    }

    /// The reply to `stats-tube`, or `None` if there is no such tube.
    pub(crate) fn tube_stats(&self, name: &str, report: Option<TubeReport<'_>>) -> Option<Yaml> {
        let report = report.or_else(|| self.is_open(name).then(TubeReport::default))?;
        let [using, watching, waiting, mut history @ ..] = self.tube(name).unwrap_or_default();
        add(&mut history, &report.history);
        let [puts, deletes, pauses] = history;
        Some(Yaml::default().text("name", name).fields(TubeReport::STATES.into_iter().zip(report.jobs)).fields([
            ("total-jobs", puts),
            ("current-using", using),
            ("current-watching", watching),
            ("current-waiting", waiting),
            ("cmd-delete", deletes),
            ("cmd-pause-tube", pauses),
            ("pause", report.pause[0]),
            ("pause-time-left", report.pause[1]),
        ]))
    }

    /// The reply to `stats`, for a namespace with these tubes.
    pub(crate) fn stats(
        &self,
        port: &BeanstalkPort,
        reports: &[TubeReport<'_>],
        server: &ServerStats,
        host: &str,
    ) -> Yaml {
        let jobs = (0..).map(|at| reports.iter().map(|report| report.jobs[at]).sum::<u64>());
        let name = |verb: JobVerb| format!("cmd-{}", JobVerb::ALL[verb as usize].1.trim_end());
        let binlog = ["oldest-index", "current-index", "records-migrated", "records-written", "max-size"];
        let times = [("rusage-utime", server.user_seconds), ("rusage-stime", server.system_seconds)];
        let [timeouts, total_jobs, connections, producers, workers, waiting, connections_ever] = self.totals;
        Yaml::default()
            .fields(TubeReport::STATES.into_iter().zip(jobs))
            .fields(COUNTED.map(|verb| (name(verb), self.commands[verb as usize])))
            .fields([
                ("job-timeouts", timeouts),
                ("total-jobs", total_jobs),
                ("max-job-size", port.job_bytes_max as u64),
                ("current-tubes", self.names(port, reports).len() as u64),
                ("current-connections", connections),
                ("current-producers", producers),
                ("current-workers", workers),
                ("current-waiting", waiting),
                ("total-connections", connections_ever),
                ("pid", server.process_id.into()),
            ])
            .text("version", "1.13")
            .fields(times.map(|(name, seconds)| (name, format!("{seconds:.6}"))))
            .fields([("uptime", server.uptime.as_secs())])
            .fields(binlog.map(|name| (format!("binlog-{name}"), 0)))
            .fields([("draining", port.is_draining.load(Relaxed))])
            .text("id", server.run_id.get(..16).unwrap_or_default())
            .text("hostname", host)
            .text("os", std::env::consts::OS)
            .text("platform", std::env::consts::ARCH)
    }
}
