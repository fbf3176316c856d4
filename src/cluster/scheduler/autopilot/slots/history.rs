//! What the planner of slots remembers: ten minutes of load, the sizes, and what has changed lately.
//!
//! It starts empty with each leader of the catalog, apart from what the logged decisions tell.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::reports::slots::{KeySample, SlotLoadReport};
use crate::topology::assignment::TargetRange;
use crate::topology::catalog::autopilot::Motive;
use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, NodeName, SLOT_COUNT, ShardId, Slot};

/// A shard's share of the work is at least this much per second, so an idle cluster ignores load.
pub const WORK_FLOOR: u32 = 20_000;
pub(super) const MEASUREMENTS: usize = 10;

const HOUR: Duration = Duration::from_secs(3600);
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(1800);
/// How long a slot stays with a new target (S3).
const SLOTS_REST: Duration = HOUR;
/// The time over which copied bytes are limited (S4).
/// It is a sliding window, because a full token bucket and a day's refill would allow twice as much in one day.
const BUDGET_SPAN: Duration = Duration::from_secs(24 * 3600);
/// The time from the filling of one new shard to the next.
const GROWTH_RESTS: Duration = Duration::from_secs(1800);
const CPU_LIMITED_FOR_MIN: Duration = Duration::from_secs(600);
/// A shard's bulk changes once it has been this far off for an hour.
/// It is an integer that rarely changes, so that the placement of replicas still works with exact counts.
const BULK_ERROR_MAX: f64 = 0.75;

/// An amount for each slot, stored as running totals.
#[derive(Debug)]
pub(super) struct Profile(Vec<f64>);

impl Profile {
    fn of(amounts: impl Iterator<Item = f64>) -> Self {
        let mut totals = Vec::with_capacity(SLOT_COUNT + 1);
        let mut total = 0.0;
        totals.push(total);
        for amount in amounts {
            total += amount;
            totals.push(total);
        }
        Self(totals)
    }

    pub fn sum(&self, range: &TargetRange) -> f64 {
        self.0[usize::from(range.last) + 1] - self.0[usize::from(range.first)]
    }

    pub fn at(&self, slot: u16) -> f64 {
        self.0[usize::from(slot) + 1] - self.0[usize::from(slot)]
    }

    pub fn total(&self) -> f64 {
        self.0[SLOT_COUNT]
    }
}

#[derive(Debug)]
pub(super) struct Measurement {
    at: Moment,
    /// Per second of real time.
    pub work: Profile,
}

#[derive(Debug)]
pub struct SlotHistory {
    /// How many times as fast as real time its clock runs.
    speed: u32,
    work_floor: u32,
    now: Moment,
    /// The reports of the last round.
    reports: BTreeMap<NodeName, SlotLoadReport>,
    measurements: VecDeque<Measurement>,
    bytes: Option<Profile>,
    is_current: bool,
    /// The targets in the last round, and for how long each slot keeps its own.
    targets: Vec<TargetRange>,
    rests_until: Vec<Moment>,
    /// The number of decisions that it has seen.
    decided: u64,
    /// The bytes that decisions have moved, each with the time at which they no longer count.
    spent: Vec<(Moment, u64)>,
    is_filling_shard: bool,
    grows_from: Moment,
    cpu_limited_since: BTreeMap<ShardId, Moment>,
    bulk_wrong_since: BTreeMap<ShardId, Moment>,
}

impl SlotHistory {
    pub fn new(speed: u32, work_floor: u32) -> Self {
        Self {
            speed,
            work_floor,
            now: Moment::default(),
            reports: BTreeMap::new(),
            measurements: VecDeque::new(),
            bytes: None,
            is_current: false,
            targets: Vec::new(),
            rests_until: vec![Moment::default(); SLOT_COUNT],
            decided: 0,
            spent: Vec::new(),
            is_filling_shard: false,
            grows_from: Moment::default(),
            cpu_limited_since: BTreeMap::new(),
            bulk_wrong_since: BTreeMap::new(),
        }
    }

    /// Records a round. `cpu_limited` are the shards that need more than the one CPU that they can use.
    pub fn observe(
        &mut self,
        catalog: &Catalog,
        reports: BTreeMap<NodeName, SlotLoadReport>,
        cpu_limited: &BTreeSet<ShardId>,
        now: Moment,
        now_ms: u64,
    ) {
        let passed = now.since(std::mem::replace(&mut self.now, now)) / self.speed;
        let work = self.work_since_last(catalog, &reports, passed);
        let bytes = sizes(catalog, &reports);
        self.is_current = work.is_some() && bytes.is_some();
        self.bytes = bytes.or(self.bytes.take());
        self.measurements.retain(|it| now.since(it.at) <= MEASUREMENT_AGE_MAX);
        self.measurements.extend(work.map(|work| Measurement { at: now, work }));
        self.measurements.drain(..self.measurements.len().saturating_sub(MEASUREMENTS));
        self.reports = reports;
        self.cpu_limited_since.retain(|shard, _| cpu_limited.contains(shard));
        for shard in cpu_limited {
            self.cpu_limited_since.entry(*shard).or_insert(now);
        }
        self.observe_targets(catalog);
        self.observe_decisions(catalog, now_ms);
    }

    /// `None` if a node with replicas has not reported twice, or has restarted in between: its shards would look idle (S6).
    fn work_since_last(
        &self,
        catalog: &Catalog,
        reports: &BTreeMap<NodeName, SlotLoadReport>,
        passed: Duration,
    ) -> Option<Profile> {
        let nodes =
            BTreeSet::from_iter(catalog.data_shards().iter().flat_map(|it| it.all_replicas()).map(|it| &it.node));
        let mut growth = vec![0_i64; SLOT_COUNT];
        for node in nodes {
            let both = self.reports.get(node).zip(reports.get(node));
            let both = both.filter(|(old, new)| new.up_ms > old.up_ms && u128::from(new.up_ms) >= passed.as_millis());
            if both.is_none() && planted::is(Bug::SilentNodeLooksIdle) {
                continue;
            }
            let (old, new) = both?;
            for (slot, work) in &new.work {
                growth[slot.index()] = growth[slot.index()].wrapping_add_unsigned(*work);
            }
            for (slot, work) in &old.work {
                growth[slot.index()] = growth[slot.index()].wrapping_sub_unsigned(*work);
            }
        }
        let seconds = Some(passed.as_secs_f64()).filter(|seconds| *seconds > 0.0)?;
        Some(Profile::of(growth.into_iter().map(|work| work.max(0) as f64 / seconds)))
    }

    fn observe_targets(&mut self, catalog: &Catalog) {
        if self.targets == catalog.targets {
            return;
        }
        let targets = catalog.targets_by_slot();
        for old in std::mem::replace(&mut self.targets, catalog.targets.clone()) {
            for slot in (usize::from(old.first)..=usize::from(old.last)).filter(|slot| targets[*slot] != old.shard) {
                self.rests_until[slot] = self.now + SLOTS_REST;
            }
        }
    }

    fn observe_decisions(&mut self, catalog: &Catalog, now_ms: u64) {
        let record = &catalog.autopilot;
        let unseen = record.decided.saturating_sub(std::mem::replace(&mut self.decided, record.decided));
        for decision in record.log.iter().rev().take(unseen as usize) {
            let age = Duration::from_millis(now_ms.saturating_sub(decision.at_ms));
            match decision.motive {
                Motive::Even => self.spent.push((self.now + BUDGET_SPAN.saturating_sub(age), decision.bytes)),
                Motive::Grow => self.is_filling_shard |= age < HOUR || slots_move(catalog),
                _ => {}
            }
        }
        // The log may be too short for a day. Each decision before it counts as the largest in it.
        let logged = record.log.len() as u64;
        if let Some(oldest) = record.log.front().filter(|_| unseen > logged) {
            let bytes = record.log.iter().filter(|it| it.motive == Motive::Even).map(|it| it.bytes).max().unwrap_or(0);
            let age = Duration::from_millis(now_ms.saturating_sub(oldest.at_ms));
            self.spent.push((self.now + BUDGET_SPAN.saturating_sub(age), bytes * (unseen - logged)));
        }
        self.spent.retain(|(until, _)| *until > self.now);
        if self.is_filling_shard {
            self.grows_from = self.now + GROWTH_RESTS;
            self.is_filling_shard = slots_move(catalog);
        }
    }

    /// Records how many replicas each shard should count as.
    pub(super) fn observe_bulks(&mut self, catalog: &Catalog, bulks: &[(ShardId, f64)]) {
        let wrong = bulks.iter().filter(|(shard, bulk)| is_far_off(catalog, *shard, *bulk));
        let since = |shard: ShardId| (shard, self.bulk_wrong_since.get(&shard).copied().unwrap_or(self.now));
        self.bulk_wrong_since = wrong.map(|(shard, _)| since(*shard)).collect_map();
    }

    pub(super) fn is_bulk_due(&self, catalog: &Catalog, shard: ShardId, bulk: f64) -> bool {
        is_far_off(catalog, shard, bulk)
            && self.bulk_wrong_since.get(&shard).is_some_and(|it| self.now.since(*it) >= HOUR)
    }

    pub(super) const fn measurements(&self) -> &VecDeque<Measurement> {
        &self.measurements
    }

    pub(super) const fn bytes(&self) -> Option<&Profile> {
        self.bytes.as_ref()
    }

    pub(super) const fn work_floor(&self) -> u32 {
        self.work_floor
    }

    /// Whether the last round has measured both size and load.
    pub(super) const fn is_current(&self) -> bool {
        self.is_current
    }

    pub(super) fn rests(&self, slot: u16) -> bool {
        self.now < self.rests_until[usize::from(slot)]
    }

    /// The bytes that decisions have moved in the last day.
    pub(super) fn spent_bytes(&self) -> u64 {
        self.spent.iter().map(|(_, bytes)| bytes).sum()
    }

    pub(super) fn may_grow(&self) -> bool {
        self.now >= self.grows_from
    }

    pub(super) fn lacks_cpu_now(&self, shard: ShardId) -> bool {
        self.cpu_limited_since.contains_key(&shard)
    }

    pub(super) fn is_cpu_limited(&self, shard: ShardId) -> bool {
        self.cpu_limited_since.get(&shard).is_some_and(|since| self.now.since(*since) >= CPU_LIMITED_FOR_MIN)
    }

    /// What makes a slot busy or large, judging by these samples of each node.
    pub(super) fn cause(&self, slot: Slot, samples: fn(&SlotLoadReport) -> &[KeySample]) -> Option<String> {
        let of_slot = self.reports.values().flat_map(samples).filter(|sample| sample.slot == slot);
        KeySample::common_cause(&Vec::from_iter(of_slot.cloned()), slot)
    }
}

fn is_far_off(catalog: &Catalog, shard: ShardId, bulk: f64) -> bool {
    (f64::from(catalog.bulk(shard)) - bulk).abs() >= BULK_ERROR_MAX
}

/// `None` if a shard has no leader that has reported. While a slot moves, two shards may report it.
fn sizes(catalog: &Catalog, reports: &BTreeMap<NodeName, SlotLoadReport>) -> Option<Profile> {
    let led = BTreeSet::from_iter(reports.values().flat_map(|report| &report.led));
    if !catalog.slots.iter().all(|range| led.contains(&range.owner)) {
        return None;
    }
    let mut sizes = vec![0; SLOT_COUNT];
    for (slot, bytes) in reports.values().flat_map(|report| &report.bytes) {
        sizes[slot.index()] = sizes[slot.index()].max(*bytes);
    }
    Some(Profile::of(sizes.into_iter().map(|bytes| bytes as f64)))
}

pub(super) fn slots_move(catalog: &Catalog) -> bool {
    catalog.data_shards().iter().any(|shard| !catalog.moves_wanted(shard.id).is_empty())
}
