//! Per-second load reports on a process's clients, for operators (docs/operations/load.md).
//!
//! A [`LoadMeter`] reads the counters that the workers keep anyway, and reports the change since its last reading. It runs separately, so
//! it adds no cost to a request. Keys are counted from samples (`sampling`, `hot_keys`). `slow` records slow requests and what they waited
//! for.
//!
//! Invariant: the size of a report is bounded, however many shards, users and keys there are.

pub mod hot_keys;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::hot_keys::HotKeys;
use super::command_stats::CommandTotals;
use super::metrics::{BucketCounts, CommandClass, Outcome};
use super::process::Process;
use crate::net::Moment;
use crate::protocol::reports::measures::{LoadReport, SlowReport, Tally};
use crate::proxy::process::server_state::ServerState;
use crate::topology::ShardName;
use crate::topology::compact::{CollectMap, CompactSort};

/// The reporting interval.
pub const LOOK_EVERY: Duration = Duration::from_secs(1);

const SHARDS_MAX: usize = 256;
const COMMANDS_MAX: usize = 32;
const USERS_MAX: usize = 32;
const SLOW_MAX: usize = 20;

/// Makes the reports of one process.
#[derive(Debug)]
pub struct LoadMeter {
    name: String,
    run_id: String,
    process: Arc<Process>,
    server_state: Arc<ServerState>,
    number: u64,
    looked: Moment,
    /// The activity counters at the last report, if it showed no load.
    rests_at: Option<Signs>,
    commands: CommandTotals,
    shards: BTreeMap<ShardName, Counts>,
    users: BTreeMap<String, u64>,
    user_node_us: BTreeMap<String, u64>,
    hot_keys: HotKeys,
    /// The cached slow requests, with the slow log version that they came from.
    slow: (u64, Vec<SlowReport>),
}

/// A few counters, at least one of which changes whenever there is something to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Signs([u64; 6]);

/// The working form of a [`Tally`].
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    requests: u64,
    failed: u64,
    latencies: BucketCounts,
}

impl LoadMeter {
    pub fn new(name: String, run_id: String, process: Arc<Process>, server_state: Arc<ServerState>) -> Self {
        Self {
            name,
            run_id,
            looked: process.clock().now(),
            process,
            server_state,
            number: 0,
            rests_at: None,
            commands: CommandTotals::default(),
            shards: BTreeMap::new(),
            users: BTreeMap::new(),
            user_node_us: BTreeMap::new(),
            hot_keys: HotKeys::default(),
            slow: (0, Vec::new()),
        }
    }

    pub fn is_due(&self, now: Moment) -> bool {
        now.since(self.looked) >= LOOK_EVERY
    }

    /// Reports the activity since the last call. Returns `None` if there was none, and the last report already showed that.
    pub fn look(&mut self, now: Moment) -> Option<LoadReport> {
        let span = now.since(std::mem::replace(&mut self.looked, now));
        let signs = self.signs();
        if self.rests_at == Some(signs) {
            return None;
        }
        self.number += 1;
        let mut report = LoadReport {
            name: self.name.clone(),
            run_id: self.run_id.clone(),
            number: self.number,
            span_ms: (span.as_millis() as u64).max(1),
            clients: self.process.clients(),
            waiting: self.process.sum(|worker| &worker.waiting),
            shards: self.count_shards(),
            users: busiest_users(&mut self.users, self.process.sum_by_user(|user| &user.requests)),
            user_node_us: busiest_users(&mut self.user_node_us, self.process.sum_by_user(|user| &user.node_us)),
            slow: self.newest_slow(),
            ..LoadReport::default()
        };
        self.count_commands(&mut report);
        if report.all.requests == 0 {
            self.hot_keys.forget();
        }
        report.hot_keys = self.hot_keys.look(self.process.workers.iter().map(|worker| &worker.samples), report.span_ms);
        self.server_state.hot_keys.store(Arc::new(report.hot_keys.clone()));
        self.rests_at = report.is_at_rest().then_some(signs);
        Some(report)
    }

    fn signs(&self) -> Signs {
        let process = &self.process;
        Signs([
            process.sum(|worker| &worker.requests),
            process.sum(|worker| &worker.bytes_out),
            process.sum(|worker| &worker.in_flight),
            process.sum(|worker| &worker.waiting),
            process.clients(),
            self.server_state.slow_log.version(),
        ])
    }

    fn count_commands(&mut self, report: &mut LoadReport) {
        let totals = self.process.command_totals();
        let new = totals.clone().since(&std::mem::replace(&mut self.commands, totals));
        let mut all = Counts::default();
        let mut commands = Vec::new();
        for it in new.commands() {
            let counts = Counts { requests: it.calls + it.rejected, failed: it.blamed, latencies: it.timed };
            all.add(&counts);
            commands.push((it.name, counts));
        }
        report.failures = new.failures().map(|(code, count)| (code.to_owned(), count)).collect_map();
        // Some requests fail before they are routed to a shard, and are not counted under their command.
        all.failed = report.failures.values().sum();
        report.all = all.tally();
        let commands = greatest(commands, COMMANDS_MAX, |counts| counts.requests.max(counts.failed));
        report.commands = commands.map(|(name, counts)| (name.to_owned(), counts.tally())).collect_map();
    }

    fn count_shards(&mut self) -> BTreeMap<ShardName, Tally> {
        let mut totals: BTreeMap<ShardName, Counts> = BTreeMap::new();
        for shard in self.process.workers.iter().flat_map(|worker| worker.shards()) {
            let total = totals.entry(shard.name.clone()).or_default();
            total.failed += shard.failed.get();
            for class in CommandClass::ALL {
                let used = Outcome::ALL.map(|outcome| shard.latencies(class, outcome));
                for (latencies, _) in used.into_iter().filter(|it| it.is_used()).map(|it| it.read()) {
                    let requests = latencies.iter().sum();
                    let latencies = if class == CommandClass::Blocking { BucketCounts::default() } else { latencies };
                    total.add(&Counts { requests, failed: 0, latencies });
                }
            }
        }
        let before = std::mem::replace(&mut self.shards, totals);
        let new = self.shards.iter().map(|(name, total)| (name, total.since(before.get(name))));
        let busy = new.filter(|(_, counts)| counts.requests + counts.failed > 0).collect();
        let busiest = greatest(busy, SHARDS_MAX, |counts| (counts.failed, counts.requests));
        busiest.map(|(name, counts)| (name.clone(), counts.tally())).collect_map()
    }

    fn newest_slow(&mut self) -> Vec<SlowReport> {
        let log = &self.server_state.slow_log;
        if log.version() != self.slow.0 {
            self.slow = (log.version(), log.newest(SLOW_MAX));
        }
        self.slow.1.clone()
    }
}

impl Counts {
    fn add(&mut self, more: &Self) {
        self.requests += more.requests;
        self.failed += more.failed;
        self.latencies.iter_mut().zip(more.latencies).for_each(|(sum, count)| *sum += count);
    }

    fn since(&self, before: Option<&Self>) -> Self {
        let before = before.copied().unwrap_or_default();
        Self {
            requests: self.requests - before.requests,
            failed: self.failed - before.failed,
            latencies: std::array::from_fn(|at| self.latencies[at] - before.latencies[at]),
        }
    }

    fn tally(&self) -> Tally {
        let used = self.latencies.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        // A request that fails now may have arrived in an earlier interval.
        let requests = self.requests.max(self.failed);
        Tally { requests, failed: self.failed, latencies: self.latencies[..used].to_vec() }
    }
}

/// Replaces the users' totals, and returns the greatest increases.
fn busiest_users(known: &mut BTreeMap<String, u64>, totals: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let before = std::mem::replace(known, totals);
    let new = known.iter().map(|(name, total)| (name, total - before.get(name).unwrap_or(&0)));
    let busy = new.filter(|(_, count)| *count > 0).collect();
    greatest(busy, USERS_MAX, |count| *count).map(|(name, count)| (name.clone(), count)).collect_map()
}

/// Up to `most` entries with the greatest weight.
fn greatest<N, C, W: Ord>(mut all: Vec<(N, C)>, most: usize, weight: impl Fn(&C) -> W) -> impl Iterator<Item = (N, C)> {
    all.compact_sort_by_key(|(_, counts)| Reverse(weight(counts)));
    all.into_iter().take(most)
}
