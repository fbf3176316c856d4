//! `pontoon recover`: the order of its steps, its progress and its prompt. The implementation is in `tools/backup/recovery/`.

mod report;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::time::sleep;

use self::report::RecoveryReport;
use super::args::RecoverArgs;
use super::room;
use super::{restore, workspace};
use crate::cli::process::logging::Log;
use crate::cli::status::gather::{Gathered, catalog_of, gather};
use crate::cli::status::membership::has_other_incarnation;
use crate::cli::{confirm, print};
use crate::cluster::client::feasibility::is_lost;
use crate::cluster::client::operator::Operator;
use crate::keyspace::Keyspace;
use crate::net::{Clock, Entropy};
use crate::protocol::internal::control::ControlRequest;
use crate::protocol::prose::{count_of, joined, size};
use crate::tools::backup::recovery::{Recovery, Rescue, Salvage, Salvaged, Survivors, is_stopped, lost_shards};
use crate::tools::backup::{Archive, BackupError, BackupStore, Manifest, RestoreTarget, Skips};
use crate::tools::workspace::Workspace;
use crate::topology::catalog::recovery::RecoveryRun;
use crate::topology::{Catalog, LogTime, ShardId, ShardRecord, ShardsConfig};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a shard may be without a leader because of an election.
const ELECTION_MAX: Duration = Duration::from_secs(3);
/// How long a node may take to register a new disk, or to learn of a catalog revision.
const NEWS_MAX: Duration = Duration::from_secs(15);
/// Progress is shown after this many bytes.
const SHOWN_BYTES: u64 = 256 << 20;
const UNCHANGED: &str = "no shard was replaced";

/// One run, and the cluster as it was at its start.
struct Run<'a> {
    args: &'a RecoverArgs,
    log: &'a Log,
    operator: Operator,
    config: ShardsConfig,
    gathered: Gathered,
    catalog: Catalog,
    /// How far the nodes' clocks are ahead of the local one.
    clock_ahead_ms: i64,
}

pub async fn run(args: &RecoverArgs, log: &Log) -> Result<()> {
    let run = Run::survey(args, log).await?;
    let backup = args.from.as_deref().map(|url| run.open_backup(url).with_context(|| url.to_owned())).transpose()?;
    let mut skips = args.skip.skips();
    let _watchdog = skips.watch();
    match &args.url {
        Some(url) => run.write_backup(url, backup, &mut skips).await,
        None => run.replace_shards(backup, &mut skips).await,
    }
}

/// What a run has read, and what may be lost.
struct Findings {
    salvaged: Salvaged,
    survivors: BTreeMap<ShardId, Survivors>,
    report: RecoveryReport,
}

fn find_lost(catalog: &Catalog, gathered: &Gathered) -> Result<Vec<ShardId>, BackupError> {
    lost_shards(catalog, &Vec::from_iter(gathered.reports().cloned()))
}

/// The shards that have a majority of their disks, and a replica that a poison entry has stopped.
fn find_stopped(catalog: &Catalog, gathered: &Gathered) -> Vec<ShardId> {
    let reports = Vec::from_iter(gathered.reports().cloned());
    let stopped = catalog.shards.iter().filter(|shard| is_stopped(shard.id, &reports) && !is_lost(shard, &reports));
    stopped.map(|shard| shard.id).collect()
}

impl<'a> Run<'a> {
    /// Waits for elections and registrations that are under way.
    async fn survey(args: &'a RecoverArgs, log: &'a Log) -> Result<Self> {
        let (operator, config, mut gathered) = args.files.gather("recover").await?;
        let clock = Clock::system();
        let (began, mut patience) = (clock.now(), ELECTION_MAX);
        let catalog = loop {
            let catalog = catalog_of(&gathered)?;
            if args.in_place && gathered.reports().any(|report| has_other_incarnation(catalog, report)) {
                patience = NEWS_MAX;
            }
            // The other replicas of a stopped one may be about to elect a leader.
            let is_clear = find_lost(catalog, &gathered).is_ok() && find_stopped(catalog, &gathered).is_empty();
            if is_clear || clock.now().since(began) >= patience {
                break catalog.clone();
            }
            sleep(POLL_INTERVAL).await;
            gathered = gather(&operator, &config).await;
        };
        let mut dates = Vec::from_iter(gathered.reports().filter_map(|report| report.clock.date_ms));
        dates.sort_unstable();
        let clock_ahead_ms = dates.get(dates.len() / 2).map_or(0, |it| it.wrapping_sub(clock.wall().get()) as i64);
        Ok(Self { args, log, operator, config, gathered, catalog, clock_ahead_ms })
    }

    /// The time on the nodes. A wrong local clock would make keys expire.
    fn now_ms(&self) -> u64 {
        Clock::system().wall().get().saturating_add_signed(self.clock_ahead_ms)
    }

    fn archive(&self, url: &str) -> Result<Archive> {
        Ok(self.args.key.open(BackupStore::open(url, self.args.store.cloud_credentials)?)?)
    }

    fn open_backup(&self, url: &str) -> Result<(Archive, Manifest)> {
        let archive = self.archive(url)?;
        let manifest = Manifest::read(&archive)?;
        let (its, own) = (manifest.cluster, self.catalog.cluster);
        ensure!(its == own, "it is a backup of cluster {its}, and --from needs one of this cluster, {own}");
        Ok((archive, manifest))
    }

    fn recovery(&self, lost: Vec<ShardId>) -> Recovery {
        let patience = Duration::from_millis(self.args.timeout_ms);
        Recovery::new(self.operator.clone(), (self.config.clone(), self.catalog.clone()), lost, patience)
    }

    /// Adds the survivors and the backup to the copies, chooses among them for the `wanted` shards, and prints what may be lost.
    async fn salvage(
        &self,
        (recovery, mut salvage): (&Recovery, Salvage),
        backup: Option<(Archive, Manifest)>,
        wanted: &[ShardId],
        workspace: &mut Workspace,
        skips: &mut Skips,
    ) -> Result<Findings> {
        let survivors = recovery.copy_survivors(&mut salvage, workspace, skips, |text| self.log.say(text)).await?;
        if let Some(((archive, manifest), url)) = backup.zip(self.args.from.as_deref()) {
            self.log.say(&format!("replaying {url}"));
            salvage.add_backup(restore::replay((&archive, url), &manifest, RestoreTarget::Latest, workspace, skips)?);
        }
        let salvaged = salvage.finish(&self.catalog, wanted, self.now_ms(), skips)?;
        let report = RecoveryReport::new(&self.catalog, wanted, &survivors, &salvaged, skips);
        if self.args.output.json {
            self.log.say(&report.text())
        } else {
            print(&report.text())?
        }
        let is_all_read = survivors.values().all(|it| it.unread.is_empty());
        ensure!(
            is_all_read || !self.args.in_place,
            "{UNCHANGED}, because that would delete a replica that was not read: restart its node, or give its disk up \
             with --disk-lost"
        );
        let first = if is_all_read { "" } else { "start the nodes that were not read, with this release. Otherwise " };
        let missing: u32 = salvaged.shards.values().map(|shard| shard.slots_without_copy).sum();
        ensure!(
            missing == 0 || self.args.empty,
            "no copy of {} was found: {first}--from URL takes them from a backup, and --empty gives up their keys",
            count_of(missing as usize, "slot")
        );
        Ok(Findings { salvaged, survivors, report })
    }

    async fn write_backup(&self, url: &str, backup: Option<(Archive, Manifest)>, skips: &mut Skips) -> Result<()> {
        let rescue = Rescue::claim(self.archive(url)?, &self.catalog).with_context(|| url.to_owned())?;
        let all = Vec::from_iter(self.catalog.data_shards().iter().map(|shard| shard.id));
        let (healthy, lost): (Vec<_>, _) = all.iter().partition(|shard| self.gathered.leader(**shard).is_some());
        let (recovery, mut workspace) = (self.recovery(lost), workspace(&self.args.work)?);
        if !healthy.is_empty() {
            self.log.say(&format!("reading {}", count_of(healthy.len(), "healthy shard")));
        }
        let salvage = recovery.copy_healthy(&mut workspace, skips).await?;
        let Findings { salvaged, report, .. } =
            self.salvage((&recovery, salvage), backup, &all, &mut workspace, skips).await?;
        let mut shown = 0;
        let progress = |bytes: u64| {
            if std::mem::replace(&mut shown, bytes / SHOWN_BYTES) < bytes / SHOWN_BYTES {
                self.log.say(&format!("{} written", size(bytes)));
            }
        };
        rescue.write(&self.catalog, salvaged.slots, self.now_ms(), progress).with_context(|| url.to_owned())?;
        let keys = count_of(report.keys as usize, "key");
        let text = format!("wrote {keys}; stop the old nodes and proxies before you use the new cluster");
        self.args.output.show(&report, &text)
    }

    async fn replace_shards(&self, backup: Option<(Archive, Manifest)>, skips: &mut Skips) -> Result<()> {
        let Self { args, log, operator, config, gathered, catalog, .. } = self;
        let is_loading = |it: &ShardRecord| {
            let is_up = it.replicas.iter().all(|replica| gathered.report(&replica.node).is_some());
            it.seeded.is_some() && it.replicas == it.birth && is_up && gathered.replicas(it.id).next().is_none()
        };
        if let Some(shard) = catalog.shards.iter().find(|shard| is_loading(shard)) {
            bail!(
                "shard {} has been replaced, and its nodes are loading it: `pontoon status` shows when it serves",
                shard.name
            );
        }
        let lost = find_lost(catalog, gathered)?;
        let stopped = find_stopped(catalog, gathered);
        if let Some(shard) =
            stopped.iter().find(|shard| !lost.contains(shard) && skips.named().any(|it| it.shard == **shard))
        {
            bail!(
                "shard {} has a leader, so nothing is skipped: `pontoon status` says what to do",
                catalog.label_of(*shard)
            );
        }
        if lost.is_empty() {
            return args.output.show(&RecoveryReport::default(), "no shard is lost");
        }
        let (recovery, mut workspace) = (self.recovery(lost.clone()), workspace(&args.work)?);
        let (summaries, mut salvage) = (recovery.summaries().await?, Salvage::default());
        for (shard, summary) in &summaries {
            salvage.add_summary(*shard, summary);
        }
        let Findings { salvaged, mut survivors, report } =
            self.salvage((&recovery, salvage), backup, &lost, &mut workspace, skips).await?;
        let run = RecoveryRun(Entropy::system().next());
        let ([begin, replace], after) = catalog.plan_recovery(run, &lost);
        let states = restore::states(&after, salvaged.slots, LogTime(self.now_ms()));
        room::check_memory(&after, &states, gathered, false)?;
        self.check_room(&lost, &after, &states)?;
        self.check_space(&after, &states)?;
        gathered.confirm(operator).await?;
        self.ask_operator(&lost)?;
        survivors.retain(|shard, _| stopped.contains(shard));
        recovery.seal(&survivors).await.context(UNCHANGED)?;
        let bytes = states.values().map(|state| state.counted_bytes()).sum();
        gathered.commit(operator, &ControlRequest::Recover { step: begin }, UNCHANGED).await?;
        self.await_nodes(run, &lost).await?;
        log.say(&format!("sending {} to the nodes", size(bytes)));
        restore::send(operator, config, &after, states).await.context(UNCHANGED)?;
        recovery.settle(&summaries, &salvaged.decisions).await.context(UNCHANGED)?;
        gathered.commit(operator, &ControlRequest::Recover { step: replace }, UNCHANGED).await?;
        drop(workspace);
        restore::await_loaded(operator, config, (catalog.cluster, false), bytes, log).await?;
        let line =
            |id: &ShardId| format!("shard {} serves {} slots again", catalog.label_of(*id), catalog.slot_count(*id));
        args.output.show(&report, &Vec::from_iter(lost.iter().map(line)).join("\n"))
    }

    /// The healthy shards share the nodes' limits.
    fn check_room(&self, lost: &[ShardId], after: &Catalog, states: &BTreeMap<ShardId, Keyspace>) -> Result<()> {
        for report in self.gathered.reports() {
            let recovered = room::bytes_on(&report.node, after, states);
            // A recovered shard has a new ID.
            let replaced: u64 = report.replicas.iter().filter(|it| lost.contains(&it.shard)).map(|it| it.bytes).sum();
            let others = report.data_bytes().saturating_sub(replaced);
            if recovered <= replaced {
                continue;
            }
            let capacity = room::capacity_of(report, after);
            if let Some(warning) = room::check_recovery(capacity, &report.node, recovered, others).context(UNCHANGED)? {
                tracing::warn!("{warning}");
            }
        }
        Ok(())
    }

    /// The healthy shards share these disks. Without `disk`, a node writes its replica's snapshot before it removes the uploaded one.
    fn check_space(&self, after: &Catalog, states: &BTreeMap<ShardId, Keyspace>) -> Result<()> {
        let copies = if after.memory.config.has_disk() { 1 } else { 2 };
        for report in self.gathered.reports() {
            let needed = copies * room::disk_bytes_on(&report.node, after, states);
            if let Some(free) = report.disk.free_bytes.filter(|free| *free < needed) {
                bail!(
                    "node {} needs {} on its disk, and {} are free: make room there",
                    report.node,
                    size(needed),
                    size(free)
                );
            }
        }
        Ok(())
    }

    fn ask_operator(&self, lost: &[ShardId]) -> Result<()> {
        let names = joined(lost.iter().map(|shard| self.catalog.label_of(*shard)));
        let (noun, pronoun) = if lost.len() == 1 { ("shard", "its") } else { ("shards", "their") };
        let question = format!("Replace {noun} {names} and delete {pronoun} old replicas?");
        if self.args.yes { Ok(()) } else { confirm(&question, &format!("`--yes` replaces {noun} {names}")) }
    }

    /// Waits until the nodes of the lost shards know of this run.
    async fn await_nodes(&self, run: RecoveryRun, lost: &[ShardId]) -> Result<()> {
        let (clock, mut revision) = (Clock::system(), None);
        let deadline = clock.now() + NEWS_MAX;
        loop {
            let gathered = gather(&self.operator, &self.config).await;
            revision =
                revision.or(gathered.catalog.as_ref().filter(|it| it.recovery == Some(run)).map(|it| it.revision));
            let knows = |node| gathered.report(node).zip(revision).is_some_and(|(it, needed)| it.revision >= needed);
            let mut replicas = lost.iter().filter_map(|id| self.catalog.shard(*id)).flat_map(|shard| &shard.replicas);
            match replicas.find(|replica| !knows(&replica.node)) {
                None => return Ok(()),
                Some(_) if clock.now() < deadline => sleep(POLL_INTERVAL).await,
                Some(late) => {
                    bail!("{UNCHANGED}: node {} does not follow the catalog; see `pontoon status`", late.node)
                }
            }
        }
    }
}
