//! `pontoon upgrade`: which process runs which release, what to do next, and the end of it, from which on there is no way back.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use anyhow::bail;
use serde::Serialize;

use super::args::UpgradeArgs;
use super::gather::{Gathered, gather};
use super::plan::catalog_of;
use super::report::StatusReport;
use super::{print, print_json};
use crate::cluster_view::config_file;
use crate::cluster_view::operator::{Operator, Target};
use crate::cluster_view::upgrade::{hindrances, name_of};
use crate::protocol::control::{ControlReply, ControlRequest};
use crate::topology::config::CATALOG_NAME;
use crate::topology::{Catalog, CatalogOutcome, Level, NodeName, Release, ShardRecord, ShardsConfig};

/// A replica is in step if it lacks no more entries than this: nodes report at slightly different moments.
const LAG_MAX: u64 = 1_000;

/// How long after the last start of a node somebody is reminded to finish an upgrade.
const OPEN_LONG_MS: u64 = 3 * 24 * 60 * 60 * 1_000;

/// How long `--finish` waits until all processes use the new level, and how often it looks.
const SPREAD_MAX: Duration = Duration::from_secs(30);
const SPREAD_POLL: Duration = Duration::from_millis(50);

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Upgrade {
    /// What the cluster uses.
    level: Level,
    /// What this release understands.
    newest: Level,
    nodes: Vec<Process>,
    proxies: Vec<Process>,
    /// What to do next, for people.
    next: String,
    /// Whether there is nothing left to do.
    finished: bool,
}

/// Which process runs which release.
#[derive(Debug, Serialize)]
struct Process {
    name: String,
    /// Unknown while it does not answer.
    #[serde(flatten)]
    release: Option<Release>,
    /// Why it does not.
    problem: Option<String>,
    /// Why it should not be stopped now, if it is a node and there is a reason.
    needed: Option<String>,
}

pub async fn run(args: &UpgradeArgs) -> anyhow::Result<()> {
    let config = config_file::load_cluster(&args.config)?;
    let operator = args.secret.operator("upgrade", &args.config)?;
    let gathered = gather(&operator, &config).await;
    let catalog = catalog_of(&gathered)?;
    if let Some(node) = &args.may_stop {
        return may_stop(&gathered, catalog, node, args.json);
    }
    if args.finish {
        if let Some(reason) = lagging(&gathered, Level::NEWEST) {
            bail!("nothing was changed: {reason}");
        }
        finish(&operator, &gathered.targets()).await?;
        let gathered = await_new_level(&operator, &config).await?;
        return if args.json {
            print_json(&Upgrade::of(&gathered, catalog_of(&gathered)?))
        } else {
            print(&format!("the cluster is at level {}: earlier releases cannot take part any more", Level::NEWEST))
        };
    }
    let upgrade = Upgrade::of(&gathered, catalog);
    if args.json { print_json(&upgrade) } else { print(&upgrade.text()) }
}

/// Has the cluster use all that this release understands.
///
/// # Errors
/// A process does not understand it, or there is no leader to decide.
async fn finish(operator: &Operator, targets: &[Target]) -> anyhow::Result<()> {
    match operator.ask_leader(targets, &ControlRequest::Raise { level: Level::NEWEST }).await? {
        ControlReply::Decided(CatalogOutcome::Accepted { .. } | CatalogOutcome::Same { .. }) => Ok(()),
        ControlReply::Decided(CatalogOutcome::Unready { reason, .. } | CatalogOutcome::Refused { reason, .. }) => {
            bail!("nothing was changed: {reason}")
        }
        other => bail!("an answer to another question: {other:?}"),
    }
}

/// Waits until every node and every connected proxy accepts the commands of the new level.
async fn await_new_level(operator: &Operator, config: &ShardsConfig) -> anyhow::Result<Gathered> {
    let mut behind = Vec::new();
    let looking = async {
        loop {
            let gathered = gather(operator, config).await;
            behind = not_yet_using(&gathered, Level::NEWEST).into_iter().collect();
            if behind.is_empty() {
                return gathered;
            }
            tokio::time::sleep(SPREAD_POLL).await;
        }
    };
    let Ok(gathered) = tokio::time::timeout(SPREAD_MAX, looking).await else {
        bail!(
            "the cluster is at level {} now, but these have not confirmed that they use it: {}. Check them with `pontoon status`, \
             then run `pontoon upgrade --finish` again",
            Level::NEWEST,
            behind.join("; ")
        );
    };
    Ok(gathered)
}

/// The processes that have not reported that they use a level.
fn not_yet_using(gathered: &Gathered, level: Level) -> BTreeSet<String> {
    let raised = gathered.catalog.as_ref().filter(|catalog| catalog.level >= level).map(|catalog| catalog.raised);
    let mut behind = BTreeSet::new();
    for answer in &gathered.answers {
        match answer.report.as_ref().ok().filter(|report| raised.is_some_and(|raised| report.revision >= raised)) {
            Some(report) => {
                behind.extend(report.proxies.iter().filter(|it| it.offered_level < Some(level)).map(name_of))
            }
            None => _ = behind.insert(format!("node `{}`", answer.target.node)),
        }
    }
    behind
}

/// The processes that do not understand a level, or do not answer; none: the cluster may use it.
pub fn lagging(gathered: &Gathered, level: Level) -> Option<String> {
    let reports = gathered.answers.iter().map(|a| (&a.target.node, a.report.as_ref().map_err(String::as_str)));
    let found = hindrances(level, reports);
    (!found.is_empty()).then(|| found.join("; "))
}

/// What `status` says of an upgrade that is under way: at once where releases differ, after a while where only its end is missing.
pub fn remark(gathered: &Gathered, catalog: &Catalog) -> Option<String> {
    let reports = || gathered.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
    let (oldest, newest) = (reports().map(|r| r.release.level).min()?, reports().map(|r| r.release.level).max()?);
    if oldest < newest {
        return Some("nodes run different releases: `pontoon upgrade` says what to do next".to_owned());
    }
    let is_open = catalog.level < newest && reports().all(|report| report.up_ms >= OPEN_LONG_MS);
    is_open.then(|| "the last upgrade was not finished: `pontoon upgrade` says what is missing".to_owned())
}

fn may_stop(gathered: &Gathered, catalog: &Catalog, node: &NodeName, json: bool) -> anyhow::Result<()> {
    if !catalog.nodes.contains_key(node) {
        bail!("the cluster has no node `{node}`");
    }
    let needed = needed(gathered, catalog, node).map(Needed::into_text);
    if json {
        print_json(&serde_json::json!({ "node": node, "may_stop": needed.is_none(), "reason": needed }))?;
    }
    match needed {
        Some(reason) => bail!("node {node} is needed now: {reason}"),
        None if json => Ok(()),
        None => print(&format!("node {node} may be stopped: all shards are in step without it")),
    }
}

/// Why a node should not be stopped.
pub enum Needed {
    /// For now.
    Lagging(String),
    /// It never can without a pause.
    Alone(String),
}

impl Needed {
    fn into_text(self) -> String {
        match self {
            Self::Lagging(text) | Self::Alone(text) => text,
        }
    }
}

pub fn needed(gathered: &Gathered, catalog: &Catalog, node: &NodeName) -> Option<Needed> {
    let mut reasons = catalog.shards.iter().filter_map(|shard| needed_by(gathered, shard, node));
    // Of what passes and what does not, the first is said.
    reasons.next().map(|first| match first {
        Needed::Alone(_) => reasons.find(|reason| matches!(reason, Needed::Lagging(_))).unwrap_or(first),
        lagging @ Needed::Lagging(_) => lagging,
    })
}

/// Why a shard cannot do without its replica on a node.
fn needed_by(gathered: &Gathered, shard: &ShardRecord, node: &NodeName) -> Option<Needed> {
    let here = shard.any_replica_on(node)?;
    let what =
        if shard.name.as_str() == CATALOG_NAME { "the catalog".to_owned() } else { format!("shard {}", shard.name) };
    let Some((_, leader)) = gathered.leader(shard.id) else {
        return Some(Needed::Lagging(format!("{what} has no leader")));
    };
    if !leader.voters.contains(&here.id) {
        return None;
    }
    let is_in_step = |applied: u64| applied + LAG_MAX >= leader.committed.0;
    // A replica on a full disk takes no writes that add, however near it is now.
    let reports =
        gathered.answers.iter().filter_map(|answer| answer.report.as_ref().ok()).filter(|it| !it.disk.is_full);
    let reports = reports.flat_map(|report| &report.replicas).filter(|replica| replica.shard == shard.id);
    let others = reports.filter(|r| r.replica != here.id && leader.voters.contains(&r.replica) && r.failed.is_none());
    let in_step = others.filter(|replica| is_in_step(replica.applied.0)).count();
    match leader.voters.len() {
        voters if in_step * 2 > voters => None,
        1 | 2 => Some(Needed::Alone(format!("{what} has too few replicas to be served without it"))),
        voters => Some(Needed::Lagging(format!(
            "of the {voters} replicas of {what} only {in_step} others are in step and have room"
        ))),
    }
}

impl Upgrade {
    fn of(gathered: &Gathered, catalog: &Catalog) -> Self {
        let nodes = gathered.answers.iter().map(|answer| {
            let report = answer.report.as_ref();
            Process {
                name: answer.target.node.to_string(),
                release: report.ok().map(|report| report.release.clone()),
                problem: report.err().cloned(),
                needed: needed(gathered, catalog, &answer.target.node).map(Needed::into_text),
            }
        });
        let proxies = StatusReport::of(gathered).proxies.into_iter().map(|proxy| Process {
            name: name_of(&proxy),
            release: Some(proxy.release),
            problem: None,
            needed: None,
        });
        let next = next_step(gathered, catalog);
        Self {
            level: catalog.level,
            newest: Level::NEWEST,
            nodes: nodes.collect(),
            proxies: proxies.collect(),
            finished: next.is_none(),
            next: next.unwrap_or_else(|| "nothing: the cluster uses all that this release has".to_owned()),
        }
    }

    fn text(&self) -> String {
        let mut out = format!("the cluster is at level {}, this release understands {}\n\n", self.level, self.newest);
        for Process { name, release, problem, .. } in self.nodes.iter().chain(&self.proxies) {
            let runs = release.as_ref().map_or_else(|| "does not answer".to_owned(), |r| format!("runs {}", r.version));
            let why = problem.as_ref().map_or_else(String::new, |problem| format!(": {problem}"));
            writeln!(out, "{name}   {runs}{why}").expect("a String takes all text");
        }
        out + "\nnext: " + &self.next
    }
}

/// What to do next; none: all is done.
fn next_step(gathered: &Gathered, catalog: &Catalog) -> Option<String> {
    let (own, newest) = (Release::own().version, Level::NEWEST);
    if catalog.level >= newest {
        return None;
    }
    let silent = gathered.answers.iter().find(|answer| answer.report.is_err());
    if let Some(node) = silent.map(|answer| &answer.target.node) {
        return Some(format!("start node {node} with release {own}, or take it out of shards.toml"));
    }
    let reports = || gathered.answers.iter().filter_map(|answer| answer.report.as_ref().ok());
    let older: Vec<_> = reports().filter(|report| report.release.level < newest).collect();
    let (free, needed): (Vec<_>, Vec<_>) =
        older.iter().map(|report| (*report, needed(gathered, catalog, &report.node))).partition(|(_, n)| n.is_none());
    if let Some((report, _)) = free.first() {
        return Some(format!("{}: all shards are in step without it", replace(&report.node, &report.release, &own)));
    }
    if let Some((_, Some(Needed::Lagging(reason)))) = needed.iter().find(|(_, n)| matches!(n, Some(Needed::Lagging(_))))
    {
        return Some(format!("wait: {reason}"));
    }
    if let Some((report, Some(reason))) = needed.into_iter().next() {
        return Some(format!("{}; {}", replace(&report.node, &report.release, &own), reason.into_text()));
    }
    Some(match lagging(gathered, newest) {
        Some(proxies) => format!("start the proxies with release {own}: {proxies}"),
        None => "`pontoon upgrade --finish`; until then each process can go back to the release before".to_owned(),
    })
}

/// The first release does not hand its leaderships over when it is stopped.
fn replace(node: &NodeName, runs: &Release, own: &str) -> String {
    if runs.level.is_first() {
        format!(
            "`pontoon evict-leaders {node}`, stop node {node}, start it with release {own}, `pontoon evict-leaders {node} --undo`"
        )
    } else {
        format!("stop node {node} and start it with release {own}")
    }
}
