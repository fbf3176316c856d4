//! A node's health report for operators (`protocol::reports::vitals`). The node samples its state four times a second and compares the
//! samples, so the request path is not involved. Shorter events may be missed.
//!
//! Nothing is stored on disk. The other nodes remember what happened before a restart.

mod chronicle;
mod proxies;
mod samples;
mod trend;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::cpu::{self, CpuMeter};
use super::store::RecentStores;
use crate::net::{Moment, usage};
use crate::node::limits::disk_room::Room;
use crate::node::shell::runtime::Node;
use crate::node::supervisor::Supervisor;
use crate::protocol::prose::named;
use crate::protocol::reports::store::StoreReport;
use crate::protocol::reports::vitals::{CLOCK_OFF_MS, EventMark, TroubleKind, VitalsReport};
use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, NodeName, Release, ShardId};
use chronicle::{Chronicle, NodeCondition};
use proxies::KnownProxies;
use samples::{Readings, Samples};
use trend::Trend;

/// A live node sends something at least once a second.
const PEER_SPEAKS: Duration = Duration::from_millis(1050);
const PEER_SILENT_MAX: Duration = Duration::from_secs(2);
/// A gap this long between two samples means that the node itself stalled.
const STANDSTILL: Duration = Duration::from_secs(3);
/// Changes seen this soon after a restart are not events: the proxies were already there, and the catalog changed during the downtime.
const CATCHING_UP: Duration = Duration::from_secs(3);

/// A node's event history, active problems and forecasts.
#[derive(Debug)]
pub struct Vitals {
    pub started: Moment,
    pub proxies: KnownProxies,
    pub stores: RecentStores,
    pub samples: Samples,
    is_exposed: bool,
    is_restarted: bool,
    looked: Moment,
    /// When it started, or last resumed after a stall.
    running_since: Moment,
    chronicle: Chronicle,
    catalog: Option<Arc<Catalog>>,
    /// The shards that it led at the last sample, sorted.
    led: Vec<ShardId>,
    cpu: CpuMeter,
    disk: Trend,
    memory: Trend,
}

impl Vitals {
    /// Creates the vitals of a starting node. `is_exposed` says whether other machines can reach its port.
    pub fn new(name: &NodeName, supervisor: &Supervisor, is_exposed: bool, now: Moment) -> Self {
        let mut chronicle = Chronicle::default();
        chronicle.note(now, format!("{name} started, release {}", Release::own().version));
        let (proxies, catalog, led, cpu, disk, memory) = Default::default();
        let is_restarted = supervisor.catalog().is_some();
        Self {
            started: now,
            proxies,
            stores: RecentStores::default(),
            samples: Samples::default(),
            is_exposed,
            is_restarted,
            looked: now,
            running_since: now,
            chronicle,
            catalog,
            led,
            cpu,
            disk,
            memory,
        }
    }

    fn follow_catalog(&mut self, supervisor: &Supervisor, now: Moment) {
        let Some(new) = supervisor.catalog() else { return };
        if let Some(old) = self.catalog.replace(Arc::clone(new)).filter(|old| old.revision != new.revision)
            && (!self.is_restarted || now.since(self.started) > CATCHING_UP)
        {
            self.chronicle.compare(&old, new, now);
        }
    }

    fn follow_leaders(&mut self, name: &NodeName, supervisor: &Supervisor, now: Moment) {
        let statuses = supervisor.views().replicas().map(|replica| &replica.status);
        let mut led: Vec<ShardId> = statuses.filter(|it| it.leader == Some(it.replica)).map(|it| it.shard).collect();
        led.sort_unstable();
        if led == self.led {
            return;
        }
        let new = led.iter().filter(|shard| self.led.binary_search(shard).is_err());
        if let Some(shards) = named(new.map(|shard| shard_name(supervisor, *shard))) {
            self.chronicle.mark(now, EventMark::Election, format!("{name} leads {shards}"));
        }
        self.led = led;
    }

    fn follow_room(&mut self, supervisor: &Supervisor, now: Moment) {
        let (disks, memory) = (supervisor.disks(), supervisor.memory());
        let free = disks.free_bytes().map(|free| free.saturating_add(supervisor.resources().log_budget.excess_bytes()));
        self.disk.follow(free.map(|free| free.saturating_sub(disks.wanted_bytes())), now);
        // With an eviction policy, memory is expected to be full.
        let limit = Some(memory.limit_bytes()).filter(|limit| *limit > 0 && !memory.evicts());
        self.memory.follow(limit.map(|limit| limit.saturating_sub(memory.used_bytes())), now);
    }
}

/// Takes a sample, and records what has changed since the last one.
pub fn sample(vitals: &mut Vitals, node: &mut Node, now: Moment) {
    vitals.cpu.look(node.supervisor_mut(), now);
    let (supervisor, name) = (node.supervisor(), node.name());
    let pause = now.since(std::mem::replace(&mut vitals.looked, now));
    if pause >= STANDSTILL {
        vitals.running_since = now;
        vitals.chronicle.note(now, format!("{name} stalled for {} s", pause.as_secs()));
    }
    vitals.follow_catalog(supervisor, now);
    vitals.follow_leaders(name, supervisor, now);
    vitals.follow_room(supervisor, now);
    vitals.samples.advance(node.wall().get(), now, || {
        let (user_seconds, system_seconds) = usage::processor_seconds();
        Readings {
            memory_bytes: supervisor.memory_used_bytes(),
            disk_free_bytes: supervisor.disks().free_bytes(),
            cpu_time: Duration::from_secs_f64(user_seconds + system_seconds),
        }
    });
    if let Some(totals) = supervisor.store_totals() {
        vitals.stores.follow(totals, now);
    }
    let is_news = now.since(vitals.running_since) > CATCHING_UP;
    vitals.proxies.follow(node.connections().proxies_heard(), (&mut vitals.chronicle, is_news), now);
    let present = conditions(vitals, node, now);
    vitals.chronicle.follow(present, now);
}

/// The report for an operator, with at most `events` events and `samples` samples.
pub fn report(vitals: &Vitals, node: &Node, events: usize, samples: usize, now: Moment) -> VitalsReport {
    let heard = peers_heard(node).filter(|(_, last)| last.is_some_and(|last| now.since(last) < PEER_SPEAKS));
    VitalsReport {
        date_ms: node.wall().get(),
        events: vitals.chronicle.events(events, now),
        conditions: vitals.chronicle.conditions(now),
        heard: heard.map(|(peer, _)| peer.clone()).collect(),
        proxies: vitals.proxies.signs(now),
        slow_sync_ms: node.supervisor().health().slow_sync().map(millis),
        disk_full_in_ms: vitals.disk.used_up_in().map(millis),
        memory_full_in_ms: vitals.memory.used_up_in().map(millis),
        is_memory_full: node.supervisor().memory().is_full(),
        is_exposed: vitals.is_exposed,
        is_in_memory: node.data().is_in_memory(),
        is_copy: node.data().is_copy(),
        samples: vitals.samples.report(samples, now),
    }
}

fn conditions(vitals: &Vitals, node: &Node, now: Moment) -> BTreeMap<NodeCondition, Moment> {
    let supervisor = node.supervisor();
    let stores = vitals.stores.complete(StoreReport::default());
    let is_short = supervisor.offers().report().is_some_and(|it| it.is_short);
    let lacks_files = supervisor.disks().missing_file().is_some();
    let lacks_space = supervisor.disks().room() < Room::Enough && !lacks_files;
    let own = [
        (TroubleKind::FilesGone, lacks_files),
        (TroubleKind::DiskFills, lacks_space || vitals.disk.used_up_in().is_some()),
        (TroubleKind::MemoryFills, is_short || supervisor.memory().is_full() || vitals.memory.used_up_in().is_some()),
        (TroubleKind::ShardStalls, cpu::stalls(supervisor).next().is_some()),
        (TroubleKind::CpuLimit, !supervisor.load().limits().is_empty()),
        (TroubleKind::SlowDisk, supervisor.health().slow_sync().is_some()),
        (TroubleKind::StoreBehind, stores.is_behind),
        (TroubleKind::Thrashing, stores.is_thrashing),
        (TroubleKind::CacheSmall, stores.is_cache_small()),
        (TroubleKind::ClockOff, supervisor.clocks().off_ms().unsigned_abs() > CLOCK_OFF_MS),
        (TroubleKind::FileRefused, node.file_trouble().is_some()),
    ];
    let mut present: BTreeMap<NodeCondition, Moment> = own
        .into_iter()
        .filter(|(_, holds)| *holds)
        .map(|(kind, _)| ((kind, node.name().to_string()), now))
        .collect_map();
    for replica in supervisor.views().replicas() {
        let of_shard = [
            (TroubleKind::ShardWithoutLeader, replica.status.leader.is_none()),
            (TroubleKind::PoisonEntry, replica.is_poisoned),
            (TroubleKind::ReplicasDiffer, replica.differs),
            (TroubleKind::StoreDamaged, replica.tier.is_some_and(|tier| tier.is_damaged)),
        ];
        for (kind, _) in of_shard.into_iter().filter(|(_, holds)| *holds) {
            present.insert((kind, shard_name(supervisor, replica.status.shard)), now);
        }
    }
    for (peer, last) in peers_heard(node).filter(|(_, last)| last.is_none_or(|last| now.since(last) > PEER_SILENT_MAX))
    {
        present.insert((TroubleKind::ProcessGone, peer.to_string()), last.unwrap_or(now));
    }
    present
}

/// When the last message arrived from each node that shares a shard with this one, if it is connected. A disconnected node that is
/// leaving the cluster is omitted.
fn peers_heard(node: &Node) -> impl Iterator<Item = (&NodeName, Option<Moment>)> {
    let heard = node.connections().nodes_heard();
    node.supervisor().peer_names().filter_map(move |peer| {
        let record = node.supervisor().catalog()?.nodes.get(peer)?;
        let last = record.incarnation.and_then(|incarnation| heard.get(&incarnation).copied());
        (last.is_some() || !record.leaving).then_some((peer, last))
    })
}

fn shard_name(supervisor: &Supervisor, shard: ShardId) -> String {
    supervisor.catalog().map_or_else(|| shard.to_string(), |catalog| catalog.label_of(shard))
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
