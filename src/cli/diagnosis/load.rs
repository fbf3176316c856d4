//! The load of a whole cluster, aggregated from the counters of its proxies and nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use crate::cli::status::gather::Insights;
use crate::protocol::reports::measures::{BUCKETS_US, BigKey, HotKey, LoadReport, SlowReport, Tally};
use crate::topology::compact::{CollectMap, CompactSort};
use crate::topology::{Catalog, ShardName};

/// A p99 latency above this counts as slow.
const SLOW_US: u64 = 100_000;
/// The maximum length of each list of hot keys, big keys and slow requests.
const LISTED_MAX: usize = 64;

/// Request rates and latencies.
/// While a report has fewer shards than this, none was left out.
const SHARDS_REPORTED_MIN: usize = 50;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// All requests, including failed ones.
    pub requests_per_second: u64,
    /// The requests that failed through the cluster's fault.
    pub errors_per_second: u64,
    /// The median latency, or `None` without requests.
    pub p50_us: Option<u64>,
    /// The 99th percentile latency.
    pub p99_us: Option<u64>,
    /// Whether the rates are only lower bounds, because a proxy has not reported or requests still wait for their deadline.
    pub is_partial: bool,
}

/// `load` of `/api/cluster`.
#[derive(Debug, Default, Serialize)]
pub struct ClusterLoad {
    /// The rates of all requests.
    #[serde(flatten)]
    pub all: Rates,
    /// Whether every known proxy has reported. If not, the figures are lower bounds, and `None` in place of zero.
    pub complete: bool,
    pub clients: Option<u64>,
    /// The number of requests waiting for a leader.
    pub waiting: Option<u64>,
    /// The rates by shard, for shards with requests.
    pub shards: BTreeMap<ShardName, Rates>,
    pub commands: BTreeMap<String, Rates>,
    /// Requests per second, by user.
    pub users: BTreeMap<String, u64>,
    /// The microseconds per second that nodes spend on each user's scripts, transactions, searches and slow requests.
    pub user_node_us: BTreeMap<String, u64>,
    /// Errors per second, by error code.
    pub errors: BTreeMap<String, u64>,
    /// The number of clients and the rates of each process, by run ID.
    #[serde(skip)]
    pub processes: BTreeMap<String, (u64, Rates)>,
    /// The hottest first.
    #[serde(skip)]
    pub hot_keys: Vec<PlacedHotKey>,
    /// The biggest first.
    #[serde(skip)]
    pub big_keys: Vec<PlacedBigKey>,
    /// The newest first.
    #[serde(skip)]
    pub slow: Vec<ProxiedSlow>,
}

/// A hot key of `/api/keys`.
#[derive(Debug, Serialize)]
pub struct PlacedHotKey {
    /// The key, with its rates summed over all proxies.
    #[serde(flatten)]
    pub key: HotKey,
    /// The owner of its slot.
    pub shard: Option<ShardName>,
}

/// A big key of `/api/keys`.
#[derive(Debug, Serialize)]
pub struct PlacedBigKey {
    pub key: String,
    pub database: u8,
    /// The shard that holds it.
    pub shard: Option<ShardName>,
    #[serde(rename = "type")]
    pub kind: String,
    /// Its size.
    pub bytes: u64,
}

/// A request of `/api/slow`.
#[derive(Debug, Serialize)]
pub struct ProxiedSlow {
    #[serde(flatten)]
    pub request: SlowReport,
    pub proxy: String,
}

/// A sum of tallies from intervals of different lengths, each normalized to one second.
#[derive(Debug, Default)]
struct Sum {
    requests: f64,
    failed: f64,
    latencies: [f64; BUCKETS_US.len() + 1],
}

impl Sum {
    fn add(&mut self, tally: &Tally, per_second: f64) -> &mut Self {
        self.requests += tally.requests as f64 * per_second;
        self.failed += tally.failed as f64 * per_second;
        self.latencies.iter_mut().zip(&tally.latencies).for_each(|(sum, count)| *sum += *count as f64 * per_second);
        self
    }

    fn rates(&self) -> Rates {
        Rates {
            requests_per_second: whole(self.requests),
            errors_per_second: whole(self.failed),
            p50_us: self.quantile(0.5),
            p99_us: self.quantile(0.99),
            is_partial: false,
        }
    }

    /// Estimates a quantile by linear interpolation within a histogram bucket, as Prometheus does.
    fn quantile(&self, part: f64) -> Option<u64> {
        let mut left = self.latencies.iter().sum::<f64>() * part;
        let mut lower = 0;
        for (count, upper) in self.latencies.into_iter().zip(BUCKETS_US) {
            if count > 0.0 && left <= count {
                return Some(lower + ((upper - lower) as f64 * left / count).ceil() as u64);
            }
            (left, lower) = (left - count, upper);
        }
        (left > 0.0).then_some(lower)
    }
}

/// Rounds a rate, but never a positive one to zero.
fn whole(rate: f64) -> u64 {
    (rate.round() as u64).max(u64::from(rate > 0.0))
}

/// A lower bound of zero says nothing, and must not read as an all-clear.
fn known(figure: u64, is_partial: bool) -> Option<u64> {
    (figure > 0 || !is_partial).then_some(figure)
}

impl Serialize for Rates {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([
            ("requests_per_second", self.requests()),
            ("errors_per_second", self.errors()),
            ("p50_us", self.p50_us),
            ("p99_us", self.p99_us),
        ])
    }
}

impl Rates {
    /// The rates of the requests in one interval.
    pub fn of(tally: &Tally, span_ms: u64) -> Self {
        Sum::default().add(tally, 1000.0 / span_ms.max(1) as f64).rates()
    }

    /// Requests per second, or `None` if that is unknown.
    pub fn requests(&self) -> Option<u64> {
        known(self.requests_per_second, self.is_partial)
    }

    /// Errors per second, or `None` if that is unknown.
    pub fn errors(&self) -> Option<u64> {
        known(self.errors_per_second, self.is_partial)
    }

    pub fn is_slow(&self) -> bool {
        self.p99_us.is_some_and(|us| us > SLOW_US)
    }

    /// Whether more than 1% of the requests fail.
    pub const fn is_failing(&self) -> bool {
        self.errors_per_second.saturating_mul(100) > self.requests_per_second
    }
}

impl ClusterLoad {
    /// Aggregates the nodes' reports. Several nodes relay each proxy's report, so only the newest copy counts. `proxies` are the run
    /// IDs of the proxies that should have reported.
    pub fn of(insights: &Insights, catalog: Option<&Catalog>, proxies: &[&str]) -> Self {
        let mut newest: BTreeMap<&str, &LoadReport> = BTreeMap::new();
        for report in insights.values().flat_map(|insight| &insight.measures.loads) {
            let known = newest.entry(&report.run_id).or_insert(report);
            *known = if report.number > known.number { report } else { known };
        }
        // Without any proxy, clients may be failing at one that no node knows of.
        let has_clients = !proxies.is_empty() || newest.values().any(|report| report.clients > 0);
        let complete = has_clients && proxies.iter().all(|run_id| newest.contains_key(run_id));
        let reports: Vec<&LoadReport> = newest.into_values().collect();
        let mut all = Sum::default();
        let mut processes = BTreeMap::new();
        for report in &reports {
            all.add(&report.all, per_second(report));
            let rates = Sum::default().add(&report.all, per_second(report)).rates();
            processes
                .insert(report.run_id.clone(), (report.clients, Rates { is_partial: report.waiting > 0, ..rates }));
        }
        let waiting = reports.iter().map(|report| report.waiting).sum();
        let is_partial = !complete || waiting > 0;
        Self {
            all: Rates { is_partial, ..all.rates() },
            complete,
            clients: known(reports.iter().map(|report| report.clients).sum(), !complete),
            waiting: known(waiting, !complete),
            shards: rates_by(&reports, !complete, |report| &report.shards),
            commands: rates_by(&reports, is_partial, |report| &report.commands),
            users: counts_by(&reports, |report| &report.users),
            user_node_us: counts_by(&reports, |report| &report.user_node_us),
            errors: counts_by(&reports, |report| &report.failures),
            processes,
            hot_keys: hot_keys(&reports, catalog),
            big_keys: big_keys(insights, catalog),
            slow: slow(&reports),
        }
    }

    /// Marks a shard as leaderless. Its clients may be waiting, or pausing between retries, so an absence of errors means nothing.
    pub fn doubt(&mut self, shard: &ShardName) {
        let rates = [&mut self.all].into_iter().chain(self.commands.values_mut()).chain(self.shards.get_mut(shard));
        rates.for_each(|rates| rates.is_partial = true);
    }

    /// A shard's rates, or `None` if the proxies' reports may have been truncated before this shard.
    pub fn of_shard(&self, name: &ShardName) -> Option<Rates> {
        let idle = Rates { is_partial: self.all.is_partial, ..Rates::default() };
        self.shards.get(name).copied().or_else(|| (self.shards.len() < SHARDS_REPORTED_MIN).then_some(idle))
    }
}

fn per_second(report: &LoadReport) -> f64 {
    1000.0 / report.span_ms.max(1) as f64
}

fn rates_by<K: Clone + Ord>(
    reports: &[&LoadReport],
    is_partial: bool,
    part: fn(&LoadReport) -> &BTreeMap<K, Tally>,
) -> BTreeMap<K, Rates> {
    let mut sums: BTreeMap<&K, Sum> = BTreeMap::new();
    for report in reports {
        part(report).iter().for_each(|(name, tally)| _ = sums.entry(name).or_default().add(tally, per_second(report)));
    }
    sums.into_iter().map(|(name, sum)| (name.clone(), Rates { is_partial, ..sum.rates() })).collect()
}

fn counts_by(reports: &[&LoadReport], part: fn(&LoadReport) -> &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut sums: BTreeMap<&String, f64> = BTreeMap::new();
    for report in reports {
        part(report)
            .iter()
            .for_each(|(name, count)| *sums.entry(name).or_default() += *count as f64 * per_second(report));
    }
    sums.into_iter().map(|(name, sum)| (name.clone(), whole(sum))).collect_map()
}

fn hot_keys(reports: &[&LoadReport], catalog: Option<&Catalog>) -> Vec<PlacedHotKey> {
    // Long keys are truncated, so the slot is needed to tell them apart.
    let mut sums: BTreeMap<_, HotKey> = BTreeMap::new();
    for key in reports.iter().flat_map(|report| &report.hot_keys) {
        let none = || HotKey { reads_per_second: 0, writes_per_second: 0, ..key.clone() };
        let sum = sums.entry((key.database, &key.key, key.slot.number())).or_insert_with(none);
        sum.reads_per_second += key.reads_per_second;
        sum.writes_per_second += key.writes_per_second;
    }
    let mut keys: Vec<HotKey> = sums.into_values().collect();
    keys.compact_sort_by_key(|key| Reverse(key.reads_per_second + key.writes_per_second));
    let placed = |key: HotKey| PlacedHotKey { shard: catalog.map(|it| it.owner(key.slot).name.clone()), key };
    keys.into_iter().take(LISTED_MAX).map(placed).collect()
}

fn big_keys(insights: &Insights, catalog: Option<&Catalog>) -> Vec<PlacedBigKey> {
    let mut keys: Vec<&BigKey> = insights.values().flat_map(|insight| &insight.measures.big_keys).collect();
    // Deduplicate: when a shard has no leader, all its replicas report.
    keys.compact_sort_by_key(|key| (Reverse(key.bytes), key.shard, key.database, &key.key));
    keys.dedup();
    let placed = |key: &BigKey| PlacedBigKey {
        key: key.key.clone(),
        database: key.database,
        shard: catalog.and_then(|it| it.shard(key.shard)).map(|shard| shard.name.clone()),
        kind: key.kind.clone(),
        bytes: key.bytes,
    };
    keys.into_iter().take(LISTED_MAX).map(placed).collect()
}

fn slow(reports: &[&LoadReport]) -> Vec<ProxiedSlow> {
    let mut all: Vec<_> =
        reports.iter().flat_map(|report| report.slow.iter().map(move |it| (it, &report.name))).collect();
    all.compact_sort_by_key(|(request, _)| Reverse(request.at_ms));
    let proxied =
        |(request, proxy): (&SlowReport, &String)| ProxiedSlow { request: request.clone(), proxy: proxy.clone() };
    all.into_iter().take(LISTED_MAX).map(proxied).collect()
}
