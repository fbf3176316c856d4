//! The state of a rolling upgrade: which processes lag, what to do next, and which nodes may be stopped.

use std::collections::BTreeSet;

use super::gather::Gathered;
use crate::cluster::scheduler::caught_up::is_caught_up;
use crate::cluster::scheduler::suspects::Suspects;
use crate::cluster::security::lockouts;
use crate::cluster::upgrade::{hindrances, outgrown_limits, outgrown_shares};
use crate::protocol::internal::frame::Role;
use crate::protocol::prose::{date, named};
use crate::protocol::reports::backups::BackupReport;
use crate::topology::config::CATALOG_NAME;
use crate::topology::{Catalog, Level, NodeName, Release, ReplicaRecord, ShardRecord};

/// How long after the last node start `status` reminds the operator to finish an upgrade.
const OPEN_LONG_MS: u64 = 3 * 24 * 60 * 60 * 1_000;

/// Describes the processes that do not support a feature level or do not respond. `None` means that the cluster may use it.
pub fn lagging(gathered: &Gathered, level: Level) -> Option<String> {
    let reports = gathered.answers.iter().map(|a| (&a.target.node, a.report.as_ref().map_err(String::as_str)));
    let found = hindrances(level, reports);
    (!found.is_empty()).then(|| found.join("; "))
}

/// Names the running backups that the nodes would refuse at the newest feature level. They do not report their destinations.
pub fn outdated_backups(gathered: &Gathered) -> Vec<(String, Release)> {
    let name = |report: &BackupReport| match report.until_ms {
        Some(until_ms) => format!("the backup process with restore points up to {}", date(until_ms)),
        None => "the backup process that is taking its first full copy".to_owned(),
    };
    let outdated = BackupReport::outdated(gathered.reports().flat_map(|report| &report.backups));
    outdated.into_iter().map(|report| (name(report), report.release.clone())).collect()
}

/// Like [`lagging`], for backups.
pub fn lagging_backups(gathered: &Gathered) -> Option<String> {
    let describe = |(name, release): (String, Release)| format!("{name} runs release {}", release.version);
    let found = Vec::from_iter(outdated_backups(gathered).into_iter().map(describe));
    (!found.is_empty()).then(|| found.join("; "))
}

/// What keeps the catalog of an old release from rising by itself, if it has not risen yet.
fn unraised(gathered: &Gathered, catalog: &Catalog) -> Option<String> {
    if catalog.level >= Level::OLDEST {
        return None;
    }
    if let Err(error) = gathered.check_releases() {
        return Some(error.to_string());
    }
    let silent = gathered.answers.iter().filter(|answer| answer.report.is_err());
    let unknown = |node| {
        format!("node `{node}` does not answer, so its size is unknown: start it, or take it out of shards.toml")
    };
    let mut obstacles = Vec::from_iter(silent.map(|answer| unknown(&answer.target.node)));
    obstacles.extend(outgrown_limits(catalog, gathered.reports()));
    if obstacles.is_empty() {
        obstacles.push("the catalog's leader is about to raise it".to_owned());
    }
    let effect = if catalog.memory.config.policy.evicts() { ", and eviction is paused" } else { "" };
    Some(format!("the cluster has not reached level {} yet{effect}: {}", Level::OLDEST, obstacles.join("; ")))
}

/// An upgrade that is not finished.
pub struct OpenUpgrade {
    pub says: String,
    pub advice: &'static str,
    /// How long the newest release has run, if the feature level is still below it.
    pub for_ms: Option<u64>,
    /// Whether more than `--finish` is missing, or that has been missing for long.
    is_notable: bool,
}

impl OpenUpgrade {
    pub fn of(gathered: &Gathered, catalog: &Catalog) -> Option<Self> {
        let proxies = gathered.reports().flat_map(|node| &node.proxies).map(|proxy| &proxy.release);
        let releases = Vec::from_iter(gathered.reports().map(|node| &node.release).chain(proxies));
        let versions = BTreeSet::from_iter(releases.iter().map(|release| &release.version));
        let newest = releases.iter().map(|release| release.level).max()?;
        let level = catalog.level;
        let upgraded = gathered.reports().filter(|node| node.release.level == newest && level < newest);
        let for_ms = upgraded.map(|node| node.up_ms).max();
        let (says, advice, is_notable) = if let Some(says) = unraised(gathered, catalog) {
            (says, "the cluster continues by itself after that", true)
        } else if versions.len() > 1 {
            let says = format!("processes run different releases: {}", named(versions)?);
            (says, "`pontoon upgrade` shows which to replace next", true)
        } else if level < newest {
            let says = format!("the cluster is at level {level}, and its processes support {newest}");
            let is_old = gathered.reports().all(|report| report.up_ms >= OPEN_LONG_MS);
            (says, "once you are sure you will not roll back, run `pontoon upgrade --finish`", is_old)
        } else {
            return None;
        };
        Some(Self { says, advice, for_ms, is_notable })
    }

    /// The note in the status report.
    pub fn remark(self) -> Option<String> {
        self.is_notable.then(|| format!("{}; {}", self.says, self.advice))
    }
}

/// Why a node should not be stopped.
pub struct Needed {
    pub reason: String,
    /// Whether a shard has too few replicas to stay available without the node. Otherwise a shard has no leader, or too few other
    /// replicas are caught up, which is temporary.
    is_permanent: bool,
}

pub fn needed(gathered: &Gathered, catalog: &Catalog, node: &NodeName) -> Option<Needed> {
    let suspects = gathered.suspects();
    // Prefer a temporary reason to a permanent one.
    catalog
        .shards
        .iter()
        .filter_map(|shard| needed_by(gathered, &suspects, shard, node))
        .min_by_key(|it| it.is_permanent)
}

/// Why a shard cannot do without its replica on a node.
pub(super) fn needed_by(
    gathered: &Gathered,
    suspects: &Suspects,
    shard: &ShardRecord,
    node: &NodeName,
) -> Option<Needed> {
    let here = shard.any_replica_on(node)?;
    let what =
        if shard.name.as_str() == CATALOG_NAME { "the catalog".to_owned() } else { format!("shard {}", shard.name) };
    let Some((_, leader)) = gathered.leader(shard.id) else {
        return Some(Needed { reason: format!("{what} has no leader"), is_permanent: false });
    };
    let is_changing = || Needed { reason: format!("{what} is changing its members"), is_permanent: false };
    if !leader.voters.contains(&here.id) {
        // Until the change is settled, an election may still need the former member.
        return (shard.leaving.contains(here) && leader.change.is_some()).then(is_changing);
    }
    let has_new_voters =
        leader.voters.len() == shard.replicas.len() && shard.replicas.iter().all(|it| leader.voters.contains(&it.id));
    if !leader.joint_voters.is_empty() || has_new_voters && leader.change.is_some() {
        return Some(is_changing());
    }
    let is_able = |replica: &&ReplicaRecord| {
        // A replica on a full disk accepts no writes that add data, even if it is caught up now.
        let node = gathered.report(&replica.node).filter(|it| !it.disk.is_full);
        let report = node.and_then(|node| node.replicas.iter().find(|it| it.replica == replica.id));
        report.is_some_and(|it| it.role != Role::Learner) && is_caught_up(replica, report, leader, suspects)
    };
    let others = shard.all_replicas().filter(|it| it.id != here.id && leader.voters.contains(&it.id));
    let is_cold = |replica: &&ReplicaRecord| {
        let mut reports = gathered.report(&replica.node).into_iter().flat_map(|node| &node.replicas);
        reports.any(|it| it.replica == replica.id && it.activity.indexes.is_some_and(|indexes| indexes.is_cold))
    };
    if let Some(cold) = shard.all_replicas().filter(|it| it.id != here.id).find(is_cold) {
        return Some(Needed {
            reason: format!("{what} is still building its search indexes on {}", cold.node),
            is_permanent: false,
        });
    }
    let in_step = others.filter(is_able).count();
    let (reason, is_permanent) = match leader.voters.len() {
        voters if in_step * 2 > voters => return None,
        1 | 2 => (format!("{what} has too few replicas to be served without it"), true),
        voters => (
            format!(
                "of the {voters} replicas of {what} only {in_step} others are caught up and can write to their disks"
            ),
            false,
        ),
    };
    Some(Needed { reason, is_permanent })
}

/// The next step, or `None` if the upgrade is complete.
pub fn next_step(gathered: &Gathered, catalog: &Catalog) -> Option<String> {
    let (own, newest) = (Release::own().version, Level::NEWEST);
    if catalog.level >= newest {
        return None;
    }
    if let Some(text) = unraised(gathered, catalog) {
        return Some(text);
    }
    let silent = gathered.answers.iter().find(|answer| answer.report.is_err());
    if let Some(node) = silent.map(|answer| &answer.target.node) {
        return Some(format!("start node {node} with release {own}, or take it out of shards.toml"));
    }
    let older = gathered.reports().filter(|report| report.release.level < newest);
    // Prefer a node that is not needed, then one that is needed only temporarily.
    let older = older.map(|report| (report, needed(gathered, catalog, &report.node)));
    if let Some((report, needed)) = older.min_by_key(|(_, needed)| needed.as_ref().map(|it| it.is_permanent)) {
        let replace = format!("stop node {} and start it with release {own}", report.node);
        return Some(match needed {
            None => format!("{replace}: all shards are caught up without it"),
            Some(Needed { reason, is_permanent: false }) => format!("wait: {reason}"),
            Some(Needed { reason, is_permanent: true }) => format!("{replace}; {reason}"),
        });
    }
    let mut obstacles = lockouts(catalog, newest, gathered.reports());
    obstacles.extend(outgrown_shares(catalog, newest, gathered.reports()));
    Some(match (lagging(gathered, newest), lagging_backups(gathered)) {
        (Some(proxies), _) => format!("start the proxies with release {own}: {proxies}"),
        (None, Some(backups)) => format!("restart `pontoon backup` with release {own}: {backups}"),
        (None, None) if !obstacles.is_empty() => format!("`pontoon upgrade --finish`, but {}", obstacles.join("; ")),
        (None, None) => {
            "`pontoon upgrade --finish`; until then each process can roll back to the previous release".to_owned()
        }
    })
}
