//! `pontoon upgrade`: shows each process's release and the next step of a rolling upgrade. `--finish` raises the feature level for good.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use serde::Serialize;

use super::closing;
use crate::cli::args::{MayStopArgs, UpgradeArgs};
use crate::cli::process::logging::Log;
use crate::cli::status::gather::{Gathered, catalog_of, gather};
use crate::cli::status::report::StatusReport;
use crate::cli::status::upgrade::{lagging, lagging_backups, needed, next_step, outdated_backups};
use crate::cli::{print, print_json};
use crate::cluster::client::operator::Operator;
use crate::cluster::upgrade::name_of;
use crate::protocol::internal::control::ControlRequest;
use crate::protocol::reports::backups::OUTDATED_SILENT_MS;
use crate::topology::{Catalog, Level, Release, ShardsConfig};

/// The timeout and polling interval with which `--finish` waits for all processes to use the new feature level.
const SPREAD_MAX: Duration = Duration::from_secs(30);
const SPREAD_POLL: Duration = Duration::from_millis(50);

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Upgrade {
    /// The cluster's feature level.
    level: Level,
    /// This release's feature level.
    newest: Level,
    nodes: Vec<Process>,
    proxies: Vec<Process>,
    /// Only those that run the previous release.
    backups: Vec<Process>,
    /// The next step, in human-readable form.
    next: String,
    /// Whether there is nothing left to do.
    finished: bool,
}

/// A process and the release that it runs.
#[derive(Debug, Serialize)]
struct Process {
    name: String,
    /// `None` if the process does not respond.
    #[serde(flatten)]
    release: Option<Release>,
    /// Why it does not respond.
    problem: Option<String>,
    /// For a node: the reason, if any, not to stop it now.
    needed: Option<String>,
}

pub async fn run(args: &UpgradeArgs, log: &Log) -> anyhow::Result<()> {
    let (operator, config, gathered) = args.files.gather("upgrade").await?;
    let catalog = catalog_of(&gathered)?;
    if args.finish {
        if let Some(reason) = lagging(&gathered, Level::NEWEST) {
            bail!("nothing was changed: {reason}");
        }
        if lagging_backups(&gathered).is_some() {
            // Only silence tells a backup that has just ended from one that still runs.
            tokio::time::sleep(Duration::from_millis(OUTDATED_SILENT_MS)).await;
            let later = gather(&operator, &config).await;
            if let Some(reason) = lagging(&later, Level::NEWEST).or_else(|| lagging_backups(&later)) {
                bail!("nothing was changed: {reason}");
            }
        }
        let raise = ControlRequest::Raise { level: Level::NEWEST, allows_eviction: args.allow_eviction };
        gathered.commit(&operator, &raise, "nothing was changed").await?;
        let accepted = catalog.accepted().unwrap_or_else(|| config.clone());
        closing::prepare(&operator, &gathered, Level::NEWEST, &accepted).await;
        let gathered = await_new_level(&operator, &config).await?;
        closing::confirm(&operator, Some(catalog), &accepted, log).await;
        return if args.output.json {
            print_json(&Upgrade::of(&gathered, catalog_of(&gathered)?))
        } else {
            print(&format!("the cluster is at level {}: earlier releases can no longer join", Level::NEWEST))
        };
    }
    let upgrade = Upgrade::of(&gathered, catalog);
    args.output.show(&upgrade, &upgrade.text())
}

/// Waits until every node and every connected proxy accepts the commands of the new feature level.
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

/// The processes that have not confirmed that they use this feature level.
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

pub async fn run_may_stop(args: &MayStopArgs) -> anyhow::Result<()> {
    let (_, _, gathered) = args.files.gather("may-stop").await?;
    let catalog = catalog_of(&gathered)?;
    let node = &args.node;
    let json = args.output.json;
    if !catalog.nodes.contains_key(node) {
        bail!("the cluster has no node `{node}`");
    }
    let needed = needed(&gathered, catalog, node).map(|it| it.reason);
    if json {
        print_json(&serde_json::json!({ "node": node, "may_stop": needed.is_none(), "reason": needed }))?;
    }
    match needed {
        Some(reason) => bail!("node {node} is needed now: {reason}"),
        None if json => Ok(()),
        None => print(&format!("node {node} may be stopped: all shards are caught up without it")),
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
                needed: needed(gathered, catalog, &answer.target.node).map(|it| it.reason),
            }
        });
        let proxies = StatusReport::of(gathered).proxies.into_iter().map(|proxy| Process {
            name: name_of(&proxy),
            release: Some(proxy.release),
            problem: None,
            needed: None,
        });
        let backups = outdated_backups(gathered).into_iter().map(|(name, release)| Process {
            name,
            release: Some(release),
            problem: None,
            needed: None,
        });
        let next = next_step(gathered, catalog);
        Self {
            level: catalog.level,
            newest: Level::NEWEST,
            nodes: nodes.collect(),
            proxies: proxies.collect(),
            backups: backups.collect(),
            finished: next.is_none(),
            next: next.unwrap_or_else(|| "nothing: the cluster uses all features of this release".to_owned()),
        }
    }

    fn text(&self) -> String {
        let mut out = format!("the cluster is at level {}, this release understands {}\n\n", self.level, self.newest);
        for Process { name, release, problem, .. } in self.nodes.iter().chain(&self.proxies).chain(&self.backups) {
            let runs = release.as_ref().map_or_else(|| "does not answer".to_owned(), |r| format!("runs {}", r.version));
            let why = problem.as_ref().map_or_else(String::new, |problem| format!(": {problem}"));
            out += &format!("{name}   {runs}{why}\n");
        }
        out + "\nnext: " + &self.next
    }
}
