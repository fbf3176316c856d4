//! A node's report for `pontoon status`, and its list of leaders.

use std::collections::BTreeMap;

use crate::keyspace::request_panics;
use crate::net::{Moment, cgroup};
use crate::node::engine::ReplicaSummary;
use crate::node::limits::disk_room::Room;
use crate::node::members;
use crate::node::replica::{Replica, drain_report};
use crate::node::shell::runtime::connections::Connections;
use crate::node::shell::runtime::{Node, SharedNode};
use crate::node::shell::telemetry::Telemetry;
use crate::node::shell::telemetry::cpu::{self, ReplicaLoad};
use crate::node::shell::telemetry::survey::Survey;
use crate::node::supervisor::Supervisor;
use crate::node::workers::Scope;
use crate::protocol::internal::control::{
    ActivityReport, ClockReport, DiskReport, LeaderReport, LeadersReport, NodeReport, ProxyReport, ReplicaReport,
    TypeReport,
};
use crate::protocol::internal::frame::Role;
use crate::protocol::reports::autopilot::PlacementReport;
use crate::protocol::reports::cpu::ReplicaCpu;
use crate::protocol::reports::memory::DataSizes;
use crate::topology::compact::{CollectMap, CompactSort};
use crate::topology::{Catalog, LogTime, Release, ShardId, ShardName, ShardRecord};

/// The most search indexes that a report names.
const INDEX_NAMES_MAX: usize = 20;

pub async fn report(shared: &SharedNode, telemetry: &Telemetry, lists_proxies: bool) -> NodeReport {
    let ask = move |Scope { engine, now, wall, .. }: Scope<'_>| {
        let catalog = engine.catalog().map(|catalog| &**catalog);
        let replicas = engine.replicas().map(|replica| replica_report(replica, catalog, now, wall));
        (replicas.collect::<Vec<_>>(), engine.leader_reports())
    };
    let Survey { answers, silent } = Survey::of(shared, ask).await;
    let (replicas, leading): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
    let node = &*shared.borrow();
    let (catalog, now) = (node.supervisor().catalog().map(|catalog| &**catalog), node.now());
    let silent = silent.iter().filter_map(|(_, summary)| Some(of_summary(summary.as_ref()?, catalog)));
    let mut replicas: Vec<ReplicaReport> = replicas.into_iter().flatten().chain(silent).collect();
    replicas.compact_sort_by_key(|replica| replica.shard);
    for replica in &mut replicas {
        let percent = ReplicaLoad::of(node.supervisor(), replica.shard).load.percent();
        replica.activity.cpu.get_or_insert_default().cpu_percent = percent;
        // A restart would forget a pause that is not on disk.
        replica.activity.drain.take_if(|drain| node.data().kept_revision() < drain.revision);
    }
    NodeReport {
        node: node.name().clone(),
        cluster: node.data().cluster(),
        incarnation: Some(node.data().incarnation()),
        revision: node.supervisor().revision(),
        version: catalog.map_or(0, |c| c.version),
        replicas,
        memory_bytes: node.supervisor().memory_used_bytes(),
        memory_limit_bytes: node.supervisor().memory().resident_limit_bytes(),
        working_memory: node.supervisor().offers().report(),
        own_limits: Some(node.supervisor().memory().own_limits()),
        process_memory: Some(crate::node::memory::process::measure()),
        store: telemetry.store_report(node),
        evicted_keys: node.supervisor().memory().report().evicted_keys,
        request_panics: request_panics(),
        cpu: Some(cpu::report(node.supervisor())),
        disk: DiskReport {
            free_bytes: node.supervisor().disks().free_bytes(),
            wanted_bytes: node.supervisor().disks().wanted_bytes(),
            is_full: node.supervisor().disks().room() < Room::Enough,
            missing_file: node.supervisor().disks().missing_file().map(|path| path.display().to_string()),
        },
        clock: ClockReport {
            date_ms: Some(node.wall().get()),
            off_ms: node.supervisor().clocks().off_ms(),
            is_far: node.supervisor().clocks().is_far(),
        },
        move_bytes_per_second: node.supervisor().options().moves.bytes_per_second,
        file_trouble: node.file_trouble(),
        leaders: leaders_report(node.supervisor(), node.connections(), leading.concat(), now),
        placement: PlacementReport {
            disk_hangs: node.supervisor().disks().hangs(),
            machine_memory_bytes: cgroup::machine_memory_bytes(),
            evictable_bytes: node.supervisor().memory().evictable_bytes(),
            received_bytes: node.arrivals().received_bytes(),
            round: telemetry.metrics().autopilot.load().as_ref().map(|stats| stats.round.clone()),
            slots: telemetry.metrics().slots.load().as_deref().cloned(),
        },
        proxies: if lists_proxies { proxies(node) } else { Vec::new() },
        backups: node.supervisor().backup_reports(now),
        tls: node.tls_report(),
        is_exposed: telemetry.metrics().is_exposed(),
        file_checksum: node.file_checksum(),
        users: telemetry.own_port().users_report(now),
        release: Release::own(),
        up_ms: u64::try_from(telemetry.uptime(node.now()).as_millis()).unwrap_or(u64::MAX),
    }
}

/// The leaders of a stalled engine are omitted, because they lead nothing for now.
pub async fn leaders(shared: &SharedNode) -> LeadersReport {
    let survey = Survey::of(shared, |it| it.engine.leader_reports()).await;
    let node = shared.borrow();
    leaders_report(node.supervisor(), node.connections(), survey.answers.into_iter().flatten().collect(), node.now())
}

pub fn leaders_report(
    supervisor: &Supervisor,
    connections: &Connections,
    mut leading: Vec<LeaderReport>,
    now: Moment,
) -> LeadersReport {
    leading.compact_sort_by_key(|leader| leader.shard);
    let proxies = connections.proxy_reports().iter().filter(|(connection, _)| !connection.is_silent(now)).count();
    LeadersReport {
        has_cold_indexes: supervisor
            .views()
            .summaries()
            .flat_map(|it| &it.replicas)
            .any(|it| it.has_cold_indexes && it.status.role != Role::Leader),
        clock_is_far: supervisor.clocks().is_far(),
        disk_is_full: supervisor.disks().room() < Room::Enough,
        leading,
        health: Some(supervisor.health().report(proxies as u64, now)),
    }
}

pub fn replica_report(replica: &Replica, catalog: Option<&Catalog>, now: Moment, wall: LogTime) -> ReplicaReport {
    /// Maximum queues reported per shard.
    const QUEUES_MAX: usize = 1000;
    const DIFFERS: &str = "scripts ran differently there than on the leader, so it is receiving the leader's snapshot";
    const DAMAGED: &str = "its data on disk is damaged, so it needs a snapshot from a healthy replica";
    let (status, is_damaged) = (replica.status(now, wall), replica.log().health().has_damaged_store());
    let poison = replica.poison_report();
    let poisoned = poison.as_ref().and_then(|report| report.reason(replica.shard()));
    let in_step = (status.role == Role::Leader).then(|| replica.pulse().in_step().collect());
    let missing_memory_bytes = replica.snapshot_room().missing_bytes();
    let is_unraised = replica.shard() != ShardId::CATALOG && replica.log().is_unraised();
    let stateless =
        ActivityReport { is_unraised, in_step, is_damaged, missing_memory_bytes, poison, ..ActivityReport::default() };
    let record = catalog.and_then(|c| c.shard(replica.shard()));
    let (usage, members) = (replica.machine().usage(), replica.group().members());
    let types = usage.by_type.iter().filter(|(_, held)| held.keys > 0);
    let types = types.map(|(kind, held)| (kind.name().to_owned(), TypeReport { keys: held.keys, bytes: held.bytes }));
    ReplicaReport {
        shard: replica.shard(),
        name: name_of(replica.shard(), record),
        replica: replica.id(),
        role: status.role,
        term: status.term,
        leader: status.leader,
        applied: status.applied,
        committed: status.committed,
        keys: usage.keys,
        bytes: replica.machine().counted_bytes(),
        types: types.collect_map(),
        databases: replica.machine().databases(),
        activity: replica.keyspace().map_or(stateless.clone(), |keyspace| ActivityReport {
            clients_blocked: keyspace.attached_count() + replica.txn().listeners.count() as u64,
            clients_detached: keyspace.detached_count(),
            locks: replica.txn().lock_reports(keyspace, status.log_time, now),
            one_shard_writes: Some(replica.counts().writes.saturating_sub(replica.txn().counts().decided)),
            transactions: replica.txn().counts().report(),
            queues: replica.queue_reports(now, wall, QUEUES_MAX),
            scripts: keyspace.scripts_report(),
            indexes: keyspace.indexes_report(),
            index_names: keyspace.index_names(INDEX_NAMES_MAX),
            drain: catalog.and_then(|catalog| drain_report(replica, catalog)),
            sizes: (!keyspace.is_tiered())
                .then(|| DataSizes { price_bytes: usage.bytes, footprint_bytes: keyspace.footprint() }),
            catch_up: record.and_then(|record| replica.catch_up_report(record)),
            cpu: Some(ReplicaCpu {
                cpu_percent: 0,
                slow_reads: replica.counts().slow_reads,
                slow_writes: replica.counts().slow_writes,
            }),
            ..stateless
        }),
        slots: replica.machine().slots(),
        readable: status.readable,
        voters: members.all_voters().collect(),
        joint_voters: match &members.voters_outgoing[..] {
            [] => Vec::new(),
            outgoing => vec![members.voters.clone(), outgoing.to_vec()],
        },
        change: catalog.and_then(|c| members::describe_change(replica.shard(), replica.group(), c)),
        failed: poisoned.or_else(|| replica.failure().map(str::to_owned)).or_else(|| {
            replica.log().health().needs_snapshot().then(|| if is_damaged { DAMAGED } else { DIFFERS }.to_owned())
        }),
        orphan: status.orphan,
        moves: catalog.map_or_else(Vec::new, |catalog| replica.moves(catalog, now)),
    }
}

/// The report of a replica whose engine does not answer.
fn of_summary(summary: &ReplicaSummary, catalog: Option<&Catalog>) -> ReplicaReport {
    let status = summary.status;
    let record = catalog.and_then(|catalog| catalog.shard(status.shard));
    ReplicaReport {
        shard: status.shard,
        name: name_of(status.shard, record),
        replica: status.replica,
        role: status.role,
        term: status.term,
        leader: status.leader,
        applied: status.applied,
        committed: status.committed,
        keys: summary.keys,
        bytes: summary.bytes,
        types: BTreeMap::new(),
        databases: Vec::new(),
        activity: ActivityReport { in_step: (status.role == Role::Leader).then(Vec::new), ..ActivityReport::default() },
        slots: catalog.map_or(0, |catalog| catalog.slot_count(status.shard)),
        readable: false,
        voters: record.map_or_else(Vec::new, |record| record.replicas.iter().map(|replica| replica.id).collect()),
        joint_voters: Vec::new(),
        change: None,
        failed: None,
        orphan: false,
        moves: Vec::new(),
    }
}

fn name_of(shard: ShardId, record: Option<&ShardRecord>) -> ShardName {
    record.map_or_else(|| ShardName::new(&shard.to_string()), |record| record.name.clone())
}

fn proxies(node: &Node) -> Vec<ProxyReport> {
    // Each worker of a proxy learns the feature level independently.
    let mut levels = BTreeMap::new();
    for (worker, _) in node.connections().proxies_heard() {
        let lowest = levels.entry(&worker.run_id).or_insert(worker.offered_level);
        *lowest = worker.offered_level.min(*lowest);
    }
    let told = node.connections().proxy_reports().into_iter().map(|(connection, report)| {
        let offered_level = levels[&report.run_id];
        ProxyReport { from: connection.from.map(|address| address.to_string()), offered_level, ..report.clone() }
    });
    told.collect()
}
