//! `pontoon restore`: `pontoon init` with data. The command replays the backup locally, sends each node the snapshots of its shards, and
//! then creates the cluster in the same atomic step as `init`. No cluster exists until all data is on all disks, so a failed restore can
//! simply be rerun.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Serialize;

use super::args::RestoreArgs;
use super::{put_back, room, settings, standby, workspace};
use crate::cli::commands::{closing, init};
use crate::cli::print;
use crate::cli::process::logging::Log;
use crate::cli::status::gather::{Gathered, gather};
use crate::cluster::client::feasibility::{OldSlot, restored_layout};
use crate::cluster::client::operator::{Operator, OperatorError, Target};
use crate::cluster::reload::baseline::Baseline;
use crate::cluster::reload::config_file;
use crate::cluster::upgrade::sufficient_limit;
use crate::keyspace::{Keyspace, RestoredSlot, VERSIONS_SKIPPED};
use crate::net::{Clock, Entropy};
use crate::protocol::prose::{count_of, date, size};
use crate::tools::backup::{
    self, Archive, BackupError, BackupStore, Manifest, RestoreTarget, RestoredCluster, SkippedEntry, Skips, times,
};
use crate::tools::workspace::Workspace;
use crate::topology::compact::CollectMap;
use crate::topology::config::MemoryConfig;
use crate::topology::history::LAST_PRICED;
use crate::topology::{
    Catalog, ClusterId, Database, Incarnation, Level, LogTime, NodeName, ShardId, ShardsConfig, Spread,
};

/// The nodes get another 30 seconds of loading time for each multiple of this size.
const LOADED_BYTES: u64 = 256 << 20;
/// Nodes that start together with the command, as pods do, may need this long to answer.
const NODES_TIMEOUT: Duration = Duration::from_secs(60);
/// Fencing tokens rise even if the old cluster has recovered a shard in place this often since the restored time.
const LATER_RECOVERIES_MAX: u64 = 16;

/// What `--json` prints.
#[derive(Serialize)]
struct Restored {
    cluster: ClusterId,
    restored_from: ClusterId,
    at_ms: u64,
    keys: u64,
    shards: usize,
    /// The users and settings of the old cluster that the new one lacks, and the data that it may lack.
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<SkippedEntry>,
}

pub async fn run(args: &RestoreArgs, log: &Log) -> anyhow::Result<ExitCode> {
    args.target()?;
    match &args.live.to {
        Some(proxy) => put_back::run(args, proxy, log).await,
        None if args.standby => standby::run(args, log).await,
        None => create_cluster(args, log).await.map(|()| ExitCode::SUCCESS),
    }
}

async fn create_cluster(args: &RestoreArgs, log: &Log) -> anyhow::Result<()> {
    // A wrong file is reported before the store is asked.
    config_file::load_cluster_edit(&args.files.config)?;
    let store = BackupStore::open(&args.url, args.store.cloud_credentials)?;
    let archive = args.key.open(store)?;
    let manifest = Manifest::read(&archive).with_context(|| args.url.clone())?;
    let nodes = EmptyNodes::wait_for(args, log).await?;
    settings::check_guards(manifest.config.as_deref(), &nodes.config, &args.url)?;
    let mut workspace = workspace(&args.work)?;
    let (restored, skipped) = replay_as_asked(args, &archive, &manifest, &mut workspace, log)?;
    let sent = nodes.send(args, &manifest, restored).await?;
    drop(workspace);
    sent.create().await?;
    SentCluster { skipped, ..sent }.finish(args, log).await
}

/// The nodes of the new cluster, which run and belong to none yet.
pub(super) struct EmptyNodes {
    pub config: ShardsConfig,
    operator: Operator,
    incarnations: BTreeMap<NodeName, Incarnation>,
    gathered: Gathered,
}

/// A new cluster with its data, and the warnings about its limits.
struct RestorePlan {
    catalog: Catalog,
    states: BTreeMap<ShardId, Keyspace>,
    warnings: Vec<String>,
}

/// A cluster whose nodes have all their snapshots, and that exists once it is [created](Self::create).
pub(super) struct SentCluster {
    nodes: EmptyNodes,
    catalog: Catalog,
    restored_from: ClusterId,
    at_ms: u64,
    keys: u64,
    bytes: u64,
    pub warnings: Vec<String>,
    pub skipped: Vec<SkippedEntry>,
}

impl EmptyNodes {
    /// Repeats [`Self::check`] while a node does not answer, until [`NODES_TIMEOUT`].
    pub async fn wait_for(args: &RestoreArgs, log: &Log) -> anyhow::Result<Self> {
        let clock = Clock::system();
        let deadline = clock.now() + NODES_TIMEOUT;
        let mut reported = BTreeSet::new();
        loop {
            let checked = Self::check(args).await;
            match checked.as_ref().err().and_then(anyhow::Error::downcast_ref::<OperatorError>) {
                Some(error @ OperatorError::Unreachable { node, .. }) if clock.now() < deadline => {
                    if reported.insert(node.clone()) {
                        log.say(&format!("waiting for {error}"));
                    }
                }
                _ => return checked,
            }
            tokio::time::sleep(init::NODES_INTERVAL).await;
        }
    }

    pub async fn check(args: &RestoreArgs) -> anyhow::Result<Self> {
        let config = config_file::load_cluster_edit(&args.files.config)?;
        let operator = args.files.operator("restore")?;
        let incarnations = init::identify(&operator, &config).await?;
        let gathered = gather(&operator, &config).await;
        if let Some(reason) = crate::cli::status::upgrade::lagging(&gathered, Level::NEWEST) {
            bail!("a cluster is restored at level {}: {reason}", Level::NEWEST);
        }
        Ok(Self { config, operator, incarnations, gathered })
    }

    /// Lays out the new cluster, and checks that it can hold the data. Changes nothing.
    fn plan(&self, args: &RestoreArgs, manifest: &Manifest, slots: Vec<RestoredSlot>) -> anyhow::Result<RestorePlan> {
        check_databases(&slots, manifest.spread, self.config.spread)?;
        settings::check_guards(manifest.config.as_deref(), &self.config, &args.url)?;
        let memory = self.memory(manifest);
        settings::check_eviction(manifest.config.as_deref(), &self.config, memory)?;
        let allows_eviction = args.allow_eviction && memory.policy.evicts();
        let may_count_prices = !allows_eviction
            && !memory.has_disk()
            && slots.iter().all(|slot| slot.level <= LAST_PRICED)
            && slots.iter().map(RestoredSlot::bytes).sum::<u64>() < slots.iter().map(RestoredSlot::footprint).sum();
        let mut plan = self.lay_out(manifest, slots.clone(), Level::NEWEST);
        // The old cluster counted prices, so its twin could not hold it otherwise. It raises its feature level once it fits.
        if may_count_prices && let Some(bytes) = room::largest_above_limit(&plan.catalog, &plan.states, &self.gathered)
        {
            plan = self.lay_out(manifest, slots, LAST_PRICED);
            let other_way =
                if memory.policy.evicts() { ", or run `pontoon upgrade --finish --allow-eviction`" } else { "" };
            plan.warnings.push(format!(
                "a node's data really takes {}, which exceeds its limit, so the cluster evicts nothing and refuses writes that add \
                 data. Configure a limit of {}{other_way}. Until you run `pontoon upgrade --finish`, other machines need \
                 the secret or a password only if the file demands it",
                size(bytes),
                sufficient_limit(bytes)
            ));
        }
        room::check_memory(&plan.catalog, &plan.states, &self.gathered, allows_eviction)?;
        plan.warnings.extend(room::limit_warnings(&plan.catalog, &plan.states, &self.gathered));
        if memory != self.config.memory {
            plan.warnings.push(format!("the old cluster's CONFIG SET still overrides [memory] in the file: {memory}"));
        }
        Ok(plan)
    }

    /// The new file counts as an edit of the old one, so it does not undo a `CONFIG SET`.
    fn memory(&self, manifest: &Manifest) -> MemoryConfig {
        manifest.memory.map_or(self.config.memory, |old| old.after_edit(self.config.memory))
    }

    fn lay_out(&self, manifest: &Manifest, slots: Vec<RestoredSlot>, level: Level) -> RestorePlan {
        let cluster = ClusterId(Entropy::system().next_u128());
        let mut catalog =
            Catalog::found_grown(cluster, manifest.seed, &self.config, &self.incarnations, manifest.shard_count());
        catalog.level = level;
        catalog.memory.config = self.memory(manifest);
        catalog.restored_from = Some(manifest.cluster);
        let counts_footprints = level > LAST_PRICED && !catalog.memory.config.has_disk();
        let bytes_of = if counts_footprints { RestoredSlot::footprint } else { RestoredSlot::bytes };
        let old = Vec::from_iter(slots.iter().map(|slot| OldSlot { bytes: bytes_of(slot), shard: slot.shard }));
        let capacities =
            self.gathered.reports().map(|it| (it.node.clone(), room::capacity_of(it, &catalog))).collect_map();
        catalog.found_with_owners(&restored_layout(&catalog, &old, &capacities));
        let states = states(&catalog, slots, Clock::system().wall());
        RestorePlan { catalog, states, warnings: Vec::new() }
    }

    /// Runs the checks of [`Self::send`], and also fails if a node may be unable to store its snapshots. Returns the warnings about limits.
    pub fn rehearse(
        &self,
        args: &RestoreArgs,
        manifest: &Manifest,
        slots: Vec<RestoredSlot>,
    ) -> anyhow::Result<Vec<String>> {
        let RestorePlan { catalog, states, warnings } = self.plan(args, manifest, slots)?;
        for report in self.gathered.reports() {
            let needed = room::disk_bytes_on(&report.node, &catalog, &states) + report.disk.wanted_bytes;
            if let Some(free) = report.disk.free_bytes.filter(|free| *free < needed) {
                bail!("node `{}` may need {} of disk space, and has {}", report.node, size(needed), size(free));
            }
        }
        Ok(warnings)
    }

    pub async fn send(
        self,
        args: &RestoreArgs,
        manifest: &Manifest,
        mut restored: RestoredCluster,
    ) -> anyhow::Result<SentCluster> {
        let config = &self.config;
        for slot in &mut restored.slots {
            slot.skip_versions(LATER_RECOVERIES_MAX * VERSIONS_SKIPPED);
        }
        let at_ms = restored.at_ms;
        let keys = restored.slots.iter().map(RestoredSlot::keys).sum();
        let RestorePlan { catalog, states, warnings: of_limits } = self.plan(args, manifest, restored.slots)?;
        let bytes = states.values().map(|state| state.counted_bytes()).sum();
        // Warn first: the command may fail or be interrupted after the cluster exists.
        let mut warnings = settings::not_restored(manifest.config.as_deref(), config);
        let has_lost_settings = manifest.config.is_some() && !warnings.is_empty();
        warnings.extend(of_limits);
        warn(args, &warnings, has_lost_settings)?;
        closing::prepare(&self.operator, &self.gathered, catalog.level, config).await;
        send(&self.operator, config, &catalog, states).await.context("no cluster was created")?;
        Ok(SentCluster {
            nodes: self,
            catalog,
            restored_from: manifest.cluster,
            at_ms,
            keys,
            bytes,
            warnings,
            skipped: Vec::new(),
        })
    }
}

impl SentCluster {
    pub async fn create(&self) -> anyhow::Result<()> {
        init::create(&self.nodes.operator, &self.nodes.config, &self.catalog).await
    }

    /// Waits until the created cluster has loaded its data, and reports it.
    pub async fn finish(self, args: &RestoreArgs, log: &Log) -> anyhow::Result<()> {
        let Self {
            nodes: EmptyNodes { config, operator, .. },
            catalog,
            restored_from,
            at_ms,
            keys,
            bytes,
            warnings,
            skipped,
        } = self;
        await_loaded(&operator, &config, (catalog.cluster, true), bytes, log).await?;
        Baseline::of(&args.files.config).record(catalog.cluster, &config);
        closing::confirm(&operator, None, &config, log).await;
        let (cluster, shards) = (catalog.cluster, catalog.open_shard_count());
        let (at, bytes) = (date(at_ms), size(bytes));
        let text = format!(
            "created cluster {cluster} with the data of {at}: {keys} keys, {bytes}, {}",
            count_of(shards, "shard")
        );
        args.output.show(&Restored { cluster, restored_from, at_ms, keys, shards, warnings, skipped }, &text)
    }
}

/// Replays the backup up to `--at`, and says what `--skip` loses before anything is written.
pub(super) fn replay_as_asked(
    args: &RestoreArgs,
    archive: &Archive,
    manifest: &Manifest,
    workspace: &mut Workspace,
    log: &Log,
) -> anyhow::Result<(RestoredCluster, Vec<SkippedEntry>)> {
    let mut skips = args.skip.skips();
    let _watchdog = skips.watch();
    let mut target = args.target()?;
    if target == RestoreTarget::Latest
        && let Some(newest_ms) = backup::newest_unsealed_write_ms(archive, manifest)
        && let Some(latest) = manifest.times().last().map(|span| date(span.until_ms))
    {
        anyhow::ensure!(
            args.skip.partial,
            "{}: all shards are complete only up to {latest}, but some have writes up to {}. Add --partial to restore those \
             too, or `--at {latest}` to leave them out",
            args.url,
            date(newest_ms)
        );
        target = RestoreTarget::EndOfLogs;
    }
    let restored = replay((archive, &args.url), manifest, target, workspace, &mut skips)?;
    if target == RestoreTarget::EndOfLogs {
        log.say(&format!(
            "all shards are complete up to {}. Later writes are restored as far as each shard's log was stored",
            date(restored.at_ms)
        ));
    }
    skips.lines().iter().for_each(|line| log.say(line));
    Ok((restored, skips.entries()))
}

/// [`backup::restore`], with advice in its errors.
pub(super) fn replay(
    (archive, url): (&Archive, &str),
    manifest: &Manifest,
    target: RestoreTarget,
    workspace: &mut Workspace,
    skips: &mut Skips,
) -> anyhow::Result<RestoredCluster> {
    backup::restore(archive, manifest, target, workspace, skips).map_err(|error| match error {
        BackupError::Refused(_) => anyhow::anyhow!("{url}: {error}\n{}", times::span_lines(&manifest.times())),
        BackupError::Damaged { .. } => {
            anyhow::anyhow!("{url}: {error}; `pontoon backup --check` shows what can still be restored")
        }
        BackupError::Unavailable(_) => anyhow::anyhow!("{url}: {error}"),
    })
}

/// Waits until all shards have leaders, allowing for the time that their nodes need to load `bytes`.
pub(super) async fn await_loaded(
    operator: &Operator,
    config: &ShardsConfig,
    (cluster, is_new): (ClusterId, bool),
    bytes: u64,
    log: &Log,
) -> anyhow::Result<()> {
    let leaders = || init::await_leaders(operator, config, cluster, is_new, Duration::ZERO, log);
    for _ in 0..bytes / LOADED_BYTES {
        if leaders().await.is_ok() {
            break;
        }
    }
    leaders().await
}

fn warn(args: &RestoreArgs, warnings: &[String], has_lost_settings: bool) -> anyhow::Result<()> {
    for warning in warnings {
        if args.output.json {
            tracing::warn!("{warning}");
        } else {
            print(&format!("warning: {warning}"))?;
        }
    }
    if has_lost_settings && !args.output.json {
        print(&format!(
            "`pontoon backup {} --print-config` prints the old shards.toml. Copy what you need into the new one before you start proxies",
            args.url
        ))?;
    }
    Ok(())
}

/// Rejects a database number that changes between spread and whole: it would select a different database, and its keys would be hidden.
pub(super) fn check_databases(slots: &[RestoredSlot], old: Spread, new: Spread) -> anyhow::Result<()> {
    let used: BTreeSet<Database> = slots.iter().flat_map(RestoredSlot::databases).collect();
    let is_seen = |it: &Database| *it == Database::HIDDEN || new.shows(*it);
    // Keys that were already hidden in the old cluster, behind other keys of the same number, may stay hidden.
    let is_replaced = |it: &Database| !old.shows(*it) && used.contains(&old.selection(it.number()).database);
    match used.iter().find(|it| !is_seen(it) && !is_replaced(it)) {
        Some(it) if it.is_whole() => {
            bail!("{it} has keys and was not spread: take it out of `spread` under [databases]")
        }
        Some(it) => bail!("{it} has keys and was spread: add it to `spread` under [databases]"),
        None => Ok(()),
    }
}

/// Builds the initial keyspace of each shard that starts with slots.
pub(super) fn states(catalog: &Catalog, slots: Vec<RestoredSlot>, wall: LogTime) -> BTreeMap<ShardId, Keyspace> {
    let mut of_shards: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
    for restored in slots {
        let range = catalog.range_of(restored.slot);
        of_shards.entry(range.owner).or_default().push((restored, range.epoch));
    }
    let build = |(shard, slots)| {
        let is_recovered = catalog.shard(shard).is_some_and(|it| it.seeded.is_some());
        let mut state = if is_recovered {
            Keyspace::of_lost_slots(catalog.seed, catalog.level.served(), slots, wall)
        } else {
            Keyspace::of_slots_at(catalog.seed, catalog.level, slots, wall)
        };
        if catalog.memory.config.has_disk() {
            state.begin_tiered();
        }
        (shard, state)
    };
    of_shards.into_iter().map(build).collect_map()
}

/// Sends the snapshots one shard at a time, to all of the shard's nodes concurrently.
pub(super) async fn send(
    operator: &Operator,
    config: &ShardsConfig,
    catalog: &Catalog,
    states: BTreeMap<ShardId, Keyspace>,
) -> anyhow::Result<()> {
    for (id, state) in states {
        let shard = catalog.shard(id).context("states are of the catalog's shards")?;
        let targets = shard.birth.iter().filter_map(|replica| Target::of_node(catalog, config, &replica.node));
        let sent = backup::send_snapshot(operator, &Vec::from_iter(targets), (catalog, id), state).await;
        sent.with_context(|| format!("the snapshot of shard `{}` was not sent", shard.name))?;
    }
    Ok(())
}
