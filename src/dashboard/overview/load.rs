//! The load of a whole cluster, aggregated from the counters of its proxies and nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use crate::protocol::reports::measures::{BUCKETS_US, BigKey, HotKey, LoadReport, SlowReport, Tally};
use crate::status::gather::Insights;
use crate::topology::{Catalog, ShardName};

/// A p99 latency above this counts as slow.
const SLOW_US: u64 = 100_000;
/// The maximum length of each list of hot keys, big keys and slow requests.
const LISTED_MAX: usize = 64;

/// Request rates and latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Rates {
    /// All requests, including failed ones.
    pub requests_per_second: u64,
    /// The requests that failed through the cluster's fault.
    pub errors_per_second: u64,
    /// The median latency, or `None` without requests.
    pub p50_us: Option<u64>,
    /// The 99th percentile latency.
    pub p99_us: Option<u64>,
}

/// `load` of `/api/cluster`.
#[derive(Debug, Default, Serialize)]
pub struct ClusterLoad {
    /// The rates of all requests.
    #[serde(flatten)]
    pub all: Rates,
    pub clients: u64,
    /// The number of requests waiting for a leader.
    pub waiting: u64,
    /// The rates by shard, for shards with requests.
    pub shards: BTreeMap<ShardName, Rates>,
    pub commands: BTreeMap<String, Rates>,
    /// Requests per second, by user.
    pub users: BTreeMap<String, u64>,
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

impl Rates {
    pub fn is_slow(&self) -> bool {
        self.p99_us.is_some_and(|us| us > SLOW_US)
    }

    /// Whether more than 1% of the requests fail.
    pub const fn is_failing(&self) -> bool {
        self.errors_per_second.saturating_mul(100) > self.requests_per_second
    }
}

impl ClusterLoad {
    /// Aggregates the nodes' reports. Several nodes relay each proxy's report, so only the newest copy counts.
    pub fn of(insights: &Insights, catalog: Option<&Catalog>) -> Self {
        let mut newest: BTreeMap<&str, &LoadReport> = BTreeMap::new();
        for report in insights.values().flat_map(|insight| &insight.measures.loads) {
            let known = newest.entry(&report.run_id).or_insert(report);
            *known = if report.number > known.number { report } else { known };
        }
        let reports: Vec<&LoadReport> = newest.into_values().collect();
        let mut all = Sum::default();
        let mut processes = BTreeMap::new();
        for report in &reports {
            all.add(&report.all, per_second(report));
            let rates = Sum::default().add(&report.all, per_second(report)).rates();
            processes.insert(report.run_id.clone(), (report.clients, rates));
        }
        Self {
            all: all.rates(),
            clients: reports.iter().map(|report| report.clients).sum(),
            waiting: reports.iter().map(|report| report.waiting).sum(),
            shards: rates_by(&reports, |report| &report.shards),
            commands: rates_by(&reports, |report| &report.commands),
            users: counts_by(&reports, |report| &report.users),
            errors: counts_by(&reports, |report| &report.failures),
            processes,
            hot_keys: hot_keys(&reports, catalog),
            big_keys: big_keys(insights, catalog),
            slow: slow(&reports),
        }
    }

    /// A shard's rates, or `None` if the proxies' reports may have been truncated before this shard.
    pub fn of_shard(&self, name: &ShardName) -> Option<Rates> {
        self.shards
            .get(name)
            .copied()
            .or_else(|| (self.shards.len() < super::tables::SHARDS_SHOWN).then(Rates::default))
    }
}

fn per_second(report: &LoadReport) -> f64 {
    1000.0 / report.span_ms.max(1) as f64
}

fn rates_by<K: Clone + Ord>(
    reports: &[&LoadReport],
    part: fn(&LoadReport) -> &BTreeMap<K, Tally>,
) -> BTreeMap<K, Rates> {
    let mut sums: BTreeMap<&K, Sum> = BTreeMap::new();
    for report in reports {
        part(report).iter().for_each(|(name, tally)| _ = sums.entry(name).or_default().add(tally, per_second(report)));
    }
    sums.into_iter().map(|(name, sum)| (name.clone(), sum.rates())).collect()
}

fn counts_by(reports: &[&LoadReport], part: fn(&LoadReport) -> &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut sums: BTreeMap<&String, f64> = BTreeMap::new();
    for report in reports {
        part(report)
            .iter()
            .for_each(|(name, count)| *sums.entry(name).or_default() += *count as f64 * per_second(report));
    }
    sums.into_iter().map(|(name, sum)| (name.clone(), whole(sum))).collect()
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
    keys.sort_by_key(|key| Reverse(key.reads_per_second + key.writes_per_second));
    let placed = |key: HotKey| PlacedHotKey { shard: catalog.map(|it| it.owner(key.slot).name.clone()), key };
    keys.into_iter().take(LISTED_MAX).map(placed).collect()
}

fn big_keys(insights: &Insights, catalog: Option<&Catalog>) -> Vec<PlacedBigKey> {
    let mut keys: Vec<&BigKey> = insights.values().flat_map(|insight| &insight.measures.big_keys).collect();
    // Deduplicate: when a shard has no leader, all its replicas report.
    keys.sort_by_key(|key| (Reverse(key.bytes), key.shard, key.database, &key.key));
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
    all.sort_by_key(|(request, _)| Reverse(request.at_ms));
    let proxied =
        |(request, proxy): (&SlowReport, &String)| ProxiedSlow { request: request.clone(), proxy: proxy.clone() };
    all.into_iter().take(LISTED_MAX).map(proxied).collect()
}
