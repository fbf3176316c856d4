//! The status of a cluster, derived from its nodes' reports without I/O, and printed as a table or as JSON.
//!
//! The reports are from slightly different times. If several replicas claim to lead, the highest term wins. Lag is measured from the
//! highest commit index in any report.

mod proxy_lines;

use std::collections::BTreeMap;

use serde::Serialize;

use super::autopilot::{AutopilotStatus, loss_lines};
use super::backup::BackupStatus;
use super::balance::HostLeaders;
use super::cpu::{self, NodeCpu};
use super::databases::DatabaseStatus;
use super::faults::{self, Subject};
use super::gather::{CREATE_CLUSTER, Gathered};
use super::locks::LockStatus;
use super::membership::{MemberInTransit, StoppedReplica, is_lost};
use super::memory::{MemoryStatus, store_line};
use super::progress::ClusterProgress;
use super::slots::SlotStatus;
use super::users::UsersOverview;
use crate::cluster::reload::proposal::{FileStanding, standing};
use crate::cluster::scheduler::autopilot::{Facts, Loss, losses};
use crate::cluster::security::TlsSurvey;
use crate::protocol::internal::control::{NodeReport, ProxyReport, ReplicaReport, TypeReport};
use crate::protocol::internal::frame::Role;
use crate::protocol::prose::{count_of, joined, named, size, table};
use crate::protocol::reports::cpu::ReplicaCpu;
use crate::protocol::reports::poison::RequestPanics;
use crate::protocol::reports::store::StoreReport;
use crate::protocol::reports::transactions::TransactionsReport;
use crate::topology::compact::{CollectMap, CompactSort};
use crate::topology::config::{SCRIPT_STEPS_DEFAULT, SCRIPT_STEPS_ON_FORK};
use crate::topology::{
    Catalog, CatalogOutcome, ClusterId, Epoch, Level, NodeName, ReplicaRecord, Revision, ShardId, ShardName,
    ShardRecord, ShardsConfig, Slot, Term,
};
use proxy_lines::{other_ports, proxy_flags, proxy_zones, unknown_zones};

/// `pontoon status --json`.
#[derive(Debug, Serialize)]
pub struct StatusReport {
    /// The cluster ID, or `None` before `pontoon init`.
    pub cluster: Option<ClusterId>,
    /// The accepted version of `shards.toml`.
    pub version: u64,
    pub revision: Revision,
    pub level: Level,
    /// The nodes by name.
    pub nodes: Vec<NodeSummary>,
    /// The shards by id.
    pub shards: Vec<ShardStatus>,
    /// The catalog's own group.
    pub catalog: Option<ShardStatus>,
    /// The databases that have keys.
    databases: Vec<DatabaseStatus>,
    /// A warning that the eviction policy treats several databases alike.
    #[serde(skip)]
    shared_eviction: Option<String>,
    /// The task queues.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    queues: Vec<super::queues::QueueStatus>,
    /// The step limit of a script, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    script_steps: Option<u32>,
    /// Pending membership changes.
    pub changes: Vec<MemberInTransit>,
    /// Replicas that have stopped.
    pub stopped: Vec<StoppedReplica>,
    /// The requests that have failed because of a panic, by node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    request_panics: BTreeMap<NodeName, RequestPanics>,
    /// Slot migrations, removals of shards and nodes, and leader evictions.
    pub progress: ClusterProgress,
    /// The proxies that are connected to any node.
    pub proxies: Vec<ProxyReport>,
    /// Proxies whose subscribers miss a node's messages.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unheard: Vec<super::subscribers::Unheard>,
    /// Files that differ from the accepted one, with the reasons.
    files: Vec<FileTrouble>,
    /// Secrets, certificates and links.
    pub tls: TlsSurvey,
    /// The users and their connections.
    pub logins: Option<UsersOverview>,
    /// The memory limit and eviction.
    memory: MemoryStatus,
    /// The latest point in time that a backup has reported as restorable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// Each backup with its health.
    pub backups: Vec<crate::protocol::reports::backups::BackupSummary>,
    /// The destinations that this cluster may not take over.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refused_backups: Vec<String>,
    /// The distribution of leaders over hosts.
    balance: HostLeaders,
    /// Present with `[placement]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autopilot: Option<AutopilotStatus>,
    /// Present once the shards have been measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot_balance: Option<SlotStatus>,
    /// What the loss of each zone and each host would stop.
    pub losses: Vec<Loss>,
    /// Advice for an application whose writes mostly cross shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    cross_shard_hint: Option<String>,
    /// A note about an unfinished upgrade.
    upgrade: Option<String>,
    /// Whether `pontoon recover --in-place` has begun, and has not replaced its shards yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    recovering: bool,
}

/// A file that differs from the accepted one.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct FileTrouble {
    /// The node that watches it.
    node: Option<NodeName>,
    /// The proxy that watches it. If both are `None`, this is the file given to the command.
    proxy: Option<String>,
    reason: String,
}

#[derive(Debug, Serialize)]
pub struct NodeSummary {
    name: NodeName,
    addr: String,
    zone: Option<String>,
    alive: bool,
    /// Why it is down or not participating.
    pub problem: Option<String>,
    /// The memory that counts against its limit, or `None` while it is down.
    memory_bytes: Option<u64>,
    /// `None` if there is no limit.
    memory_limit_bytes: Option<u64>,
    /// Present with `disk`.
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<StoreReport>,
    /// The release that it runs, or `None` while it is down.
    release: Option<String>,
    /// Absent while it is down.
    #[serde(flatten)]
    cpu: Option<NodeCpu>,
}

#[derive(Debug, Serialize)]
pub struct ShardStatus {
    pub name: ShardName,
    /// Its Raft group.
    pub id: ShardId,
    /// Whether it is being removed.
    pub closing: bool,
    /// The node of its leader, if known.
    pub leader: Option<NodeName>,
    term: Term,
    pub slots: u32,
    /// Its target number of slots.
    slots_wanted: u32,
    pub keys: u64,
    pub bytes: u64,
    /// Keys and bytes by type; types without keys are left out.
    types: BTreeMap<String, TypeReport>,
    /// Clients blocked on its keys.
    clients_blocked: u64,
    /// Blocked clients whose requests no live proxy holds.
    clients_detached: u64,
    /// Its scripts, if it has had any.
    #[serde(skip_serializing_if = "Option::is_none")]
    scripts: Option<crate::protocol::script::ScriptsReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    indexes: Option<crate::protocol::reports::indexes::IndexesReport>,
    /// Its locked slots, by coordinator.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    locks: Vec<LockStatus>,
    /// The cross-shard requests that its live replicas have coordinated, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    transactions: Option<TransactionsReport>,
    /// Its leader's spool, while a replica or a backup lags far behind.
    #[serde(skip_serializing_if = "Option::is_none")]
    catch_up: Option<crate::protocol::reports::catch_up::CatchUpReport>,
    /// Absent if no replica reports it.
    #[serde(flatten)]
    pub cpu: Option<ReplicaCpu>,
    /// Whether all disks that had its data are gone.
    pub lost: bool,
    /// The number of voters according to its leader, or `None` without a leader.
    voters: Option<usize>,
    /// Those of them that have reported.
    #[serde(skip)]
    live_voters: Option<usize>,
    /// Its target number of replicas.
    replicas_wanted: usize,
    /// The desired replicas, followed by those that are still leaving.
    pub replicas: Vec<ReplicaView>,
}

/// A replica. `role`, `applied` and `lag` are `None` while it is down.
#[derive(Clone, Debug, Serialize)]
pub struct ReplicaView {
    pub node: NodeName,
    pub role: Option<Role>,
    applied: Option<u64>,
    pub lag: Option<u64>,
    /// Whether its node reported it.
    pub alive: bool,
    /// Whether it has no leader but still serves `any` reads, however stale.
    pub orphan: bool,
    /// Whether it is being removed.
    pub leaving: bool,
}

/// `pontoon where --json`.
#[derive(Debug, Serialize)]
pub struct KeyLocation {
    key: String,
    slot: Slot,
    shard: ShardName,
    epoch: Epoch,
    leader: Option<NodeName>,
    addr: Option<String>,
    replicas: Vec<ReplicaView>,
}

impl StatusReport {
    pub fn of(gathered: &Gathered) -> Self {
        let (catalog, backups) = (gathered.catalog.as_ref(), super::backup::all(gathered));
        Self {
            cluster: catalog.map(|c| c.cluster),
            version: catalog.map_or(0, |c| c.version),
            revision: catalog.map_or(Revision(0), |c| c.revision),
            level: catalog.map_or(Level::FIRST, |c| c.level),
            nodes: nodes(gathered),
            shards: catalog.map_or(Vec::new(), |c| c.data_shards().iter().map(|s| shard(gathered, c, s)).collect()),
            catalog: catalog.map(|c| shard(gathered, c, c.catalog_shard())),
            databases: DatabaseStatus::all(gathered),
            shared_eviction: gathered.catalog.as_ref().and_then(|catalog| {
                DatabaseStatus::shared_eviction(&DatabaseStatus::all(gathered), &catalog.memory.config)
            }),
            queues: super::queues::all(gathered),
            script_steps: catalog.and_then(|c| c.script_limit()),
            changes: catalog.map_or_else(Vec::new, |c| {
                c.shards.iter().flat_map(|s| MemberInTransit::of(s, &reports(gathered, s))).collect()
            }),
            stopped: catalog.map_or_else(Vec::new, |c| {
                c.shards.iter().flat_map(|s| StoppedReplica::of(s, &reports(gathered, s))).collect()
            }),
            request_panics: gathered
                .reports()
                .filter_map(|it| Some((it.node.clone(), it.request_panics.clone()?)))
                .collect_map(),
            progress: catalog.map_or_else(ClusterProgress::default, |c| ClusterProgress::of(c, gathered)),
            proxies: proxies(gathered),
            unheard: super::subscribers::unheard(gathered),
            tls: gathered.tls_survey(),
            files: files(gathered),
            logins: UsersOverview::accepted(gathered),
            recovering: gathered.catalog.as_ref().is_some_and(|catalog| catalog.recovery.is_some()),
            memory: MemoryStatus::of(gathered),
            backup: BackupStatus::of(&backups),
            backups,
            refused_backups: catalog
                .iter()
                .flat_map(|it| &it.refused_backups)
                .map(|it| it.destination.clone())
                .collect(),
            balance: catalog.map_or_else(HostLeaders::default, |c| HostLeaders::of(c, gathered)),
            autopilot: catalog.and_then(|c| AutopilotStatus::of(c, gathered)),
            slot_balance: catalog.and_then(|c| SlotStatus::of(c, gathered)),
            losses: catalog.map_or_else(Vec::new, |c| losses(c, &Facts::of(c, gathered.reports()))),
            cross_shard_hint: super::cross_shard::hint(gathered),
            upgrade: catalog.and_then(|c| super::upgrade::OpenUpgrade::of(gathered, c)?.remark()),
        }
    }

    /// Adds a note if the operator's file differs from the accepted one.
    pub fn beside(mut self, gathered: &Gathered, file: &ShardsConfig) -> Self {
        let standing = gathered.catalog.as_ref().map(|catalog| standing(catalog, file));
        let mut reason = standing.as_ref().and_then(|standing| trouble(standing, file.version));
        let is_edit =
            matches!(standing, Some(FileStanding::Propose | FileStanding::Decided(CatalogOutcome::Conflict { .. })));
        if is_edit && !gathered.has_read(file) {
            reason = reason.map(|reason| format!("{reason}; {} `pontoon apply`", super::gather::UNWATCHED));
        }
        self.files.extend(reason.map(|reason| FileTrouble { node: None, proxy: None, reason }));
        self
    }

    /// Whether the cluster has accepted this version or a newer one, and has no ongoing changes. Only a leader can confirm a shard's
    /// membership, so this is false while any shard has no leader.
    pub fn is_settled(&self, version: u64) -> bool {
        let is_placed = self.autopilot.as_ref().is_none_or(|autopilot| autopilot.is_settled(self.version));
        let is_quiet = self.progress.is_settled() && self.changes.is_empty() && is_placed;
        self.cluster.is_some() && self.version >= version && is_quiet && self.leaderless().is_empty()
    }

    /// The notes that follow the tables, one per line.
    pub fn remarks(&self) -> Vec<String> {
        let lost = self.catalog.iter().chain(&self.shards).filter(|shard| shard.lost);
        let lost = lost.map(|shard| format!("shard {} is lost: {}", shard.name, faults::NO_DISK_LEFT));
        let stopped = self.stopped.iter().map(StoppedReplica::text);
        let panics = self.request_panics.iter().map(|(node, RequestPanics { count, command })| {
            let requests = count_of(*count as usize, "request");
            format!("node {node}: lack of memory or a bug has failed {requests}, most recently {command}; its log has the details")
        });
        let changes = self.changes.iter().map(MemberInTransit::text);
        let files = self.files.iter().map(|file| match (&file.node, &file.proxy) {
            (Some(node), _) => faults::other_file(node.as_str(), &file.reason),
            (None, Some(proxy)) => faults::other_file(proxy, &file.reason),
            (None, None) => format!("this file: {}", file.reason),
        });
        let locks =
            self.shards.iter().flat_map(|shard| shard.locks.iter().filter_map(|locks| locks.remark(&shard.name)));
        let detached = self.shards.iter().filter(|shard| shard.clients_detached > 0).map(|shard| {
            format!(
                "shard {}: blocked clients that get nothing until their proxy is back: {}",
                shard.name, shard.clients_detached
            )
        });
        let busy = self.nodes.iter().filter(|node| node.cpu.as_ref().is_some_and(NodeCpu::lacks_cpus));
        let busy =
            named(busy.map(|node| &node.name)).map(|nodes| format!("all CPUs of {nodes} are busy: add nodes or CPUs"));
        let recovering = "a recovery has begun: if `pontoon recover --in-place` was interrupted, run it again";
        lost.chain(self.recovering.then(|| recovering.to_owned()))
            .chain(stopped)
            .chain(panics)
            .chain(busy)
            .chain(locks)
            .chain(detached)
            .chain(self.progress.lines())
            .chain(changes)
            .chain(self.databases.iter().filter_map(|database| database.warning.clone()))
            .chain(self.shared_eviction.clone())
            .chain(files)
            .chain(self.unheard.iter().map(ToString::to_string))
            .chain(self.upgrade.clone())
            .collect()
    }

    /// Names what the cluster still needs for production, if anything.
    pub fn missing_for_production(&self) -> Option<String> {
        let is_unlimited = |node: &NodeSummary| node.alive && node.memory_limit_bytes.is_none();
        let needs = [
            ("a password", self.logins.as_ref().is_none_or(UsersOverview::is_open)),
            ("a backup", self.backup.is_none()),
            ("a memory limit", self.nodes.iter().any(is_unlimited)),
            (if self.proxies.is_empty() { "two proxies" } else { "a second proxy" }, self.proxies.len() < 2),
        ];
        let missing = joined(needs.into_iter().filter(|(_, is_missing)| *is_missing).map(|(what, _)| what));
        (self.cluster.is_some() && !missing.is_empty())
            .then(|| format!("missing for production: {missing} > operations/production"))
    }

    /// The keys of all databases, in the shards that have a leader.
    pub fn keys(&self) -> u64 {
        self.databases.iter().map(|database| database.keys).sum()
    }

    /// The shards that have no leader now, the catalog's group included.
    pub fn leaderless(&self) -> Vec<&ShardName> {
        let groups = self.catalog.iter().chain(&self.shards);
        groups.filter(|shard| shard.leader.is_none()).map(|shard| &shard.name).collect()
    }

    /// All tables and notes.
    #[cfg(test)]
    pub fn table(&self) -> String {
        self.text(true)
    }

    /// Unless it is verbose, it omits the figures that matter only for tuning.
    pub fn text(&self, is_verbose: bool) -> String {
        let title = match self.cluster {
            Some(cluster) => format!("cluster {cluster}, version {}, revision {}", self.version, self.revision),
            None if self.nodes.iter().all(|node| !node.alive) => "no node answered".to_owned(),
            None => format!("no cluster yet: {CREATE_CLUSTER}"),
        };
        let mut nodes = table(&["NODE", "ADDRESS", "ZONE", "MEMORY", "ALIVE"], self.nodes.iter().map(NodeSummary::row));
        nodes.extend(self.memory.line(is_verbose));
        let head =
            ["SHARD", "SLOTS", "KEYS", "BYTES", "LEADER", "TERM", "VOTERS", "REPLICAS (LAG)", "TYPES (KEYS, BYTES)"];
        let shards = self.catalog.iter().chain(&self.shards).map(ShardStatus::row);
        let scripts =
            self.shards.iter().filter_map(|it| Some(format!("scripts of shard {}: {}", it.name, it.scripts?)));
        let steps = self.script_steps;
        let steps = steps
            .map(|steps| format!("script step limit: {steps} (the default is {SCRIPT_STEPS_DEFAULT}, and {SCRIPT_STEPS_ON_FORK} in one shard)"));
        let spool = |it: &ShardStatus| Some(format!("spool of shard {}: {}", it.name, it.catch_up.as_ref()?));
        let cpus = self.nodes.iter().filter_map(|node| Some(node.cpu.as_ref()?.line(&node.name)));
        let slow = cpu::slow_commands(self.shards.iter().filter_map(|shard| Some((&shard.name, shard.cpu?))));
        let led_keys = self.shards.iter().filter(|shard| shard.leader.is_some()).map(|shard| shard.keys).sum();
        let sections = [
            vec![title],
            nodes,
            if self.catalog.is_some() { table(&head, shards) } else { Vec::new() },
            self.nodes.iter().filter_map(|node| Some(store_line(&node.name, node.store.as_ref()?))).collect(),
            cpus.filter(|_| is_verbose).chain(slow).collect(),
            self.shards.iter().filter_map(spool).collect(),
            DatabaseStatus::lines(&self.databases),
            Vec::from_iter(DatabaseStatus::internal_keys(&self.databases, led_keys)),
            super::queues::lines(&self.queues),
            self.shards.iter().filter_map(ShardStatus::contention).chain(self.cross_shard_hint.clone()).collect(),
            scripts.chain(steps).chain(super::subscribers::line(&self.proxies)).collect(),
            self.shards
                .iter()
                .filter_map(|it| Some(format!("search indexes of shard {}: {}", it.name, it.indexes?)))
                .collect(),
            other_ports(&self.proxies),
            proxy_flags(&self.proxies),
            proxy_zones(&self.proxies),
            unknown_zones(&self.proxies, self.nodes.iter().filter_map(|node| node.zone.as_deref())),
            self.balance.lines(),
            self.slot_balance.iter().flat_map(SlotStatus::lines).collect(),
            self.autopilot.iter().flat_map(AutopilotStatus::lines).chain(loss_lines("now", &self.losses)).collect(),
            self.cluster.map_or_else(Vec::new, |_| super::backup::lines(&self.backups)),
            self.refused_backups.iter().map(|destination| super::backup::refusal_line(destination)).collect(),
            self.logins.iter().flat_map(UsersOverview::lines).collect(),
            self.progress.summary().into_iter().chain(self.remarks()).collect(),
        ];
        let sections = sections.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n") + "\n");
        sections.collect::<Vec<_>>().join("\n")
    }
}

impl NodeSummary {
    fn row(&self) -> Vec<String> {
        let alive = match &self.problem {
            Some(problem) if self.alive => format!("yes, but {problem}"),
            Some(problem) => format!("no: {problem}"),
            None => "yes".to_owned(),
        };
        let memory = match (self.memory_bytes, self.memory_limit_bytes) {
            (Some(used), Some(limit)) => {
                let state = if used > limit && self.store.is_none() { ": full" } else { "" };
                format!("{} of {}{state}", size(used), size(limit))
            }
            (Some(used), None) => size(used),
            (None, _) => "-".to_owned(),
        };
        let zone = self.zone.clone().unwrap_or_else(|| "-".to_owned());
        vec![self.name.to_string(), self.addr.clone(), zone, memory, alive]
    }
}

impl ShardStatus {
    fn contention(&self) -> Option<String> {
        let counts = self.transactions.filter(|counts| counts.shows_contention())?;
        Some(format!("cross-shard requests of shard {}: {counts}", self.name))
    }

    fn row(&self) -> Vec<String> {
        let leader = self.leader.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
        let slots = match self.slots_wanted {
            wanted if wanted == self.slots => self.slots.to_string(),
            wanted => format!("{} -> {wanted}", self.slots),
        };
        let voters = self.live_voters.map_or_else(|| "?".to_owned(), |voters| voters.to_string());
        let voters = format!("{voters} of {}", self.replicas_wanted);
        let replicas = joined(self.replicas.iter().map(ReplicaView::text));
        let types = joined(self.types.iter().map(|(kind, held)| format!("{kind} ({}, {})", held.keys, held.bytes)));
        let mut row = vec![self.name.to_string()];
        let is_known = self.replicas.iter().any(|replica| replica.alive);
        let [keys, bytes, term] = [self.keys.to_string(), self.bytes.to_string(), self.term.to_string()]
            .map(|figure| if is_known { figure } else { "?".to_owned() });
        row.extend([slots, keys, bytes, leader, term, voters, replicas, types]);
        row
    }
}

impl ReplicaView {
    fn text(&self) -> String {
        let text = self.state();
        if self.leaving { format!("{text} leaving") } else { text }
    }

    fn state(&self) -> String {
        match (self.role, self.lag) {
            (Some(_), Some(lag)) if self.orphan => format!("{} orphan ({lag})", self.node),
            (Some(role), Some(lag)) => format!("{} {} ({lag})", self.node, role.name()),
            _ => format!("{} down", self.node),
        }
    }
}

impl KeyLocation {
    /// Finds a key's slot, shard and replicas.
    pub fn of(gathered: &Gathered, catalog: &Catalog, database: u8, key: &[u8]) -> Self {
        let slot = catalog.spread.selection(database).database.slot(key);
        let status = shard(gathered, catalog, catalog.owner(slot));
        Self {
            key: String::from_utf8_lossy(key).into_owned(),
            slot,
            epoch: catalog.range_of(slot).epoch,
            addr: status.leader.as_ref().and_then(|leader| catalog.addr(leader)).map(str::to_owned),
            shard: status.name,
            leader: status.leader,
            replicas: status.replicas,
        }
    }

    pub fn text(&self) -> String {
        let leader = match (&self.leader, &self.addr) {
            (Some(leader), Some(addr)) => format!("{leader} at {addr}"),
            _ => "none".to_owned(),
        };
        let replicas = joined(self.replicas.iter().map(ReplicaView::text));
        format!("slot      {}\nshard     {}\nleader    {leader}\nreplicas  {replicas}\n", self.slot, self.shard)
    }
}

fn nodes(gathered: &Gathered) -> Vec<NodeSummary> {
    let zone =
        |name: &NodeName| gathered.catalog.as_ref().and_then(|c| c.nodes.get(name)).and_then(|node| node.zone.clone());
    let status = |answer: &super::gather::NodeAnswer| NodeSummary {
        name: answer.target.node.clone(),
        addr: answer.target.addr.clone(),
        zone: zone(&answer.target.node),
        alive: answer.report.is_ok(),
        problem: match &answer.report {
            Ok(report) => node_fault(gathered, report),
            Err(problem) => Some(problem.clone()),
        },
        memory_bytes: answer.report.as_ref().ok().map(|report| report.memory_bytes),
        memory_limit_bytes: answer.report.as_ref().ok().map(|r| r.memory_limit_bytes).filter(|limit| *limit > 0),
        store: answer.report.as_ref().ok().and_then(|report| report.store),
        release: answer.report.as_ref().ok().map(|report| report.release.version.clone()),
        cpu: answer.report.as_ref().ok().and_then(NodeCpu::of),
    };
    gathered.answers.iter().map(status).collect()
}

/// The proxies that the nodes reported, deduplicated.
pub fn proxies(gathered: &Gathered) -> Vec<ProxyReport> {
    let all =
        gathered.reports().flat_map(|report| report.proxies.iter().map(|proxy| (proxy.run_id.clone(), proxy.clone())));
    let mut found: Vec<ProxyReport> = all.collect_map().into_values().collect();
    found.compact_sort_by(|a, b| (&a.name, &a.from, a.port).cmp(&(&b.name, &b.from, b.port)));
    found
}

/// The problems with the files that nodes and proxies watch.
fn files(gathered: &Gathered) -> Vec<FileTrouble> {
    let trouble = gathered.reports().filter_map(|report| {
        let reason = report.file_trouble.clone()?;
        Some(FileTrouble { node: Some(report.node.clone()), proxy: None, reason })
    });
    let of_proxy = |proxy: ProxyReport| {
        let reason = proxy.file_trouble?;
        let place =
            proxy.from.map_or_else(|| format!("port {}", proxy.port), |from| format!("{from}, port {}", proxy.port));
        Some(FileTrouble { node: None, proxy: Some(format!("{} at {place}", proxy.name)), reason })
    };
    trouble.chain(proxies(gathered).into_iter().filter_map(of_proxy)).collect()
}

/// Describes why a file of this version is not the accepted one.
fn trouble(standing: &FileStanding, version: u64) -> Option<String> {
    match standing {
        FileStanding::Propose => Some(format!("version {version} is not accepted, or not yet")),
        FileStanding::Decided(CatalogOutcome::Conflict { reason, .. }) => {
            Some(format!("version {version} is in conflict with the accepted file of this version: {reason}"))
        }
        FileStanding::Decided(CatalogOutcome::Stale { version: accepted }) => {
            Some(format!("version {version} is older than the accepted {accepted}"))
        }
        FileStanding::Decided(_) => None,
    }
}

/// A warning for a node whose data directory is not the one that the catalog has under its name.
fn node_fault(gathered: &Gathered, report: &NodeReport) -> Option<String> {
    let stranger = gathered.catalog.as_ref().and_then(|catalog| faults::stranger(Subject::It, catalog, report));
    stranger
        .or_else(|| faults::files_gone(Subject::It, report))
        .or_else(|| faults::full_disk(Subject::It, report))
        .or_else(|| faults::wrong_clock(Subject::It, report, None))
}

fn shard(gathered: &Gathered, catalog: &Catalog, record: &ShardRecord) -> ShardStatus {
    let reports = reports(gathered, record);
    let committed = reports.iter().map(|(_, replica)| replica.committed.max(replica.applied)).max().unwrap_or_default();
    let leader = reports.iter().filter(|(_, replica)| replica.role == Role::Leader).max_by_key(|(_, r)| r.term);
    let best = leader.or_else(|| reports.iter().max_by_key(|(_, replica)| replica.applied));
    let view = |(record, leaving): (&ReplicaRecord, bool)| {
        let replica = reports.iter().find(|(_, report)| report.replica == record.id).map(|(_, replica)| replica);
        ReplicaView {
            node: record.node.clone(),
            leaving,
            role: replica.map(|replica| replica.role),
            applied: replica.map(|replica| replica.applied.get()),
            lag: replica.map(|replica| committed.get() - replica.applied.get()),
            alive: replica.is_some(),
            orphan: replica.is_some_and(|replica| replica.orphan),
        }
    };
    let locks = best.into_iter().flat_map(|(_, replica)| &replica.activity.locks);
    let wanted = record.replicas.iter().map(|replica| (replica, false));
    let leaving = record.leaving.iter().map(|replica| (replica, true));
    ShardStatus {
        name: record.name.clone(),
        id: record.id,
        closing: record.closing,
        leader: leader.map(|(node, _)| (*node).clone()),
        term: reports.iter().map(|(_, replica)| replica.term).max().unwrap_or_default(),
        slots: catalog.slot_count(record.id),
        slots_wanted: catalog.target_count(record.id),
        keys: best.map_or(0, |(_, replica)| replica.keys),
        bytes: best.map_or(0, |(_, replica)| replica.bytes),
        types: best.map_or_else(BTreeMap::new, |(_, replica)| replica.types.clone()),
        lost: is_lost(record, &reports),
        clients_blocked: best.map_or(0, |(_, replica)| replica.activity.clients_blocked),
        clients_detached: best.map_or(0, |(_, replica)| replica.activity.clients_detached),
        scripts: best.and_then(|(_, replica)| replica.activity.scripts),
        indexes: best.and_then(|(_, replica)| replica.activity.indexes),
        locks: locks.map(|locks| LockStatus::of(locks, gathered, catalog)).collect(),
        transactions: TransactionsReport::sum(reports.iter().filter_map(|(_, replica)| replica.activity.transactions)),
        catch_up: leader.and_then(|(_, replica)| replica.activity.catch_up.clone()),
        cpu: cpu::of_shard(reports.iter().map(|(_, replica)| *replica)),
        voters: leader.map(|(_, replica)| replica.voters.len()),
        live_voters: leader
            .map(|(_, leader)| reports.iter().filter(|(_, it)| leader.voters.contains(&it.replica)).count()),
        replicas_wanted: record.replicas.len(),
        replicas: wanted.chain(leaving).map(view).collect(),
    }
}

/// The reports of a shard's replicas, with their nodes.
fn reports<'a>(gathered: &'a Gathered, record: &'a ShardRecord) -> Vec<(&'a NodeName, &'a ReplicaReport)> {
    let report_of = |replica: &'a ReplicaRecord| {
        let report = gathered.report(&replica.node)?;
        let replica_report =
            report.replicas.iter().find(|report| report.shard == record.id && report.replica == replica.id)?;
        Some((&replica.node, replica_report))
    };
    record.all_replicas().filter_map(report_of).collect()
}

#[cfg(test)]
pub mod tests;
