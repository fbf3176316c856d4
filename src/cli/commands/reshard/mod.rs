//! `pontoon reshard`: previews an edit of `shards.toml`, then applies it.
//!
//! The command first checks that it can write the file. It then proposes the edited text to the catalog, and replaces the file only once
//! the catalog has accepted it. So a rejected file is never left behind, and processes that watch the file see an already accepted version.

pub mod args;
mod cores;
pub mod handout;

use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use serde::Serialize;

use super::closing;
use super::status::watch;
use crate::cli::process::logging::Log;
use crate::cli::status::gather::{Gathered, catalog_of, gather};
use crate::cli::status::plan::edit::{ReshardAction, changed_lines};
use crate::cli::status::plan::{PlanEstimate, estimate_plan};
use crate::cli::{print, print_json};
use crate::cluster::client::operator::{Operator, OperatorError, awaiting_election};
use crate::cluster::reload::baseline::Baseline;
use crate::cluster::reload::config_file;
use crate::cluster::reload::proposal::{FileStanding, standing};
use crate::storage::Disk;
use crate::storage::replacement::Replacement;
use crate::topology::config::edit::{Edit, edited};
use crate::topology::config::{REDO_ON_ACCEPTED, Risk};
use crate::topology::password::masked;
use crate::topology::{Catalog, CatalogOutcome, ShardsConfig};
use args::{ReshardArgs, ReshardOptions};
use handout::Handout;

/// The advice for an edit that the cluster cannot take right now.
const LATER: &str = "; `--offline` saves the edit in the file, and the cluster applies it as soon as it can";

/// What `--json` prints.
#[derive(Serialize)]
struct Result<'a> {
    file: String,
    version: u64,
    /// Whether the file was changed.
    written: bool,
    /// The catalog's decision, or `None` if it was not asked.
    outcome: Option<CatalogOutcome>,
    /// The planned changes, or `None` without a cluster.
    plan: Option<&'a PlanEstimate>,
    /// The edited file, if it is printed instead of written.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
}

pub async fn run(args: &ReshardArgs, log: &Log) -> anyhow::Result<()> {
    let options = &args.options;
    let operator = options.files.operator("reshard")?;
    let file = config_file::load(&options.files.config)?;
    let gathered = if options.offline { Gathered::default() } else { gather(&operator, &file).await };
    match (&args.action, args.action.edit()?) {
        (_, None) if options.offline => bail!("`show` asks the cluster for its file: leave out `--offline`"),
        (_, Some(edit)) => make(options, &operator, &file, &edit, &gathered, log).await,
        (ReshardAction::Show { output: Some(path) }, _) => save(catalog_of(&gathered)?, path),
        _ => show(catalog_of(&gathered)?),
    }
}

fn show(catalog: &Catalog) -> anyhow::Result<()> {
    let (text, shown) = (&catalog.config_text, masked(&catalog.config_text));
    if shown == *text || catalog.users().is_some_and(|users| users.is_empty()) {
        return print(text);
    }
    tracing::warn!("password hashes are truncated: `--output FILE` writes a file that can be used");
    print(&shown)
}

/// Saves the accepted file atomically, and makes it not world-readable.
fn save(catalog: &Catalog, path: &Path) -> anyhow::Result<()> {
    let unwritable = || format!("{} cannot be written", path.display());
    if !path.exists() {
        Disk::system().create(path)?;
    }
    ensure!(path.is_file(), "{}: it is not a regular file", unwritable());
    config_file::hide(path).with_context(unwritable)?;
    Replacement::prepare(path, &config_file::read_whole(path)?, &catalog.config_text)?.finish()?;
    if let Some(accepted) = catalog.accepted() {
        Baseline::of(path).record(catalog.cluster, &accepted);
    }
    Ok(())
}

async fn make(
    options: &ReshardOptions,
    operator: &Operator,
    file: &ShardsConfig,
    edit: &Edit,
    gathered: &Gathered,
    log: &Log,
) -> anyhow::Result<()> {
    let handout = if options.dry_run { None } else { Handout::of(options.print, &options.files.config, &file.text) };
    let tell = |text: &str| match handout {
        _ if options.output.json => Ok(()),
        Some(_) => {
            log.say(text.trim_end());
            Ok(())
        }
        None => print(text),
    };
    let accepted = base(gathered, file, options.offline)?;
    let version = file.version.max(accepted) + 1;
    let mut text = edited(file, gathered.catalog.as_ref(), edit, version, accepted)?;
    if options.force {
        text = Risk::OverLimit.confirm(&text, version, accepted)?;
    }
    let wanted = ShardsConfig::parse(&text, "the edited file")?;
    let estimate = match &gathered.catalog {
        Some(catalog) => Some(estimate_plan(operator, gathered, catalog, &wanted).await),
        None => None,
    };
    if let Some(reason) = estimate.as_ref().and_then(PlanEstimate::refusal) {
        bail!("this would be refused: {reason}");
    }
    tell(&masked(&changed_lines(&file.text, &text)))?;
    tell(&estimate.as_ref().map_or_else(|| without_cluster(&wanted), PlanEstimate::text))?;
    if let Some(estimate) = estimate.as_ref().filter(|_| !options.dry_run)
        && let Some(hindrance) = estimate.waits().first()
    {
        let later = if estimate.lacks_memory { "" } else { LATER };
        bail!("it is not possible right now, so nothing was changed: {hindrance}{later}");
    }
    let mut outcome = None;
    let go_on = !options.dry_run && handout.is_none() && agreed(options)?;
    if go_on {
        // Prepare the write first, so that the cluster never accepts an edit that cannot be saved.
        let replacement =
            Replacement::prepare(&options.files.config, file.text.as_bytes(), &text).context("nothing was changed")?;
        outcome = commit(operator, gathered, replacement, &wanted, "reshard").await?;
    }
    if options.output.json {
        let file = options.files.config.display().to_string();
        let (plan, text) = (estimate.as_ref(), handout.map(|_| text.as_str()));
        print_json(&Result { file, version, written: go_on, outcome: outcome.clone(), plan, text })?;
    } else if handout.is_some() {
        print(&text)?;
    } else if go_on {
        print(&match outcome {
            Some(_) => format!("accepted as version {version}; `pontoon status --watch` shows the progress"),
            None => format!("{} has version {version}", options.files.config.display()),
        })?;
    }
    if let (Edit::AddNodes(nodes), true) = (edit, go_on) {
        let catalog =
            gathered.catalog.as_ref().map_or_else(|| wanted.catalog_members(), |it| it.catalog_nodes(&wanted));
        tell(&cores::next_steps(nodes, &wanted, &catalog))?;
    }
    if go_on && options.watch {
        ensure!(
            outcome.is_some(),
            "the file was edited, but no cluster has accepted it: `pontoon status` shows when one has"
        );
        watch::until_settled(operator, &wanted, options.output.json).await?;
        confirm_removals(operator, file, &wanted).await?;
    }
    handout.map_or(Ok(()), |handout| handout.end(&options.files.config))
}

/// A cluster also settles after a later edit has undone this one.
async fn confirm_removals(operator: &Operator, before: &ShardsConfig, after: &ShardsConfig) -> anyhow::Result<()> {
    let removed = Vec::from_iter(before.nodes.iter().map(|node| &node.name).filter(|name| after.node(name).is_none()));
    if removed.is_empty() {
        return Ok(());
    }
    let settled = gather(operator, after).await;
    let catalog = catalog_of(&settled)?;
    for name in removed {
        ensure!(!catalog.nodes.contains_key(name), "node `{name}` is still in the cluster: do not switch it off");
    }
    Ok(())
}

fn without_cluster(file: &ShardsConfig) -> String {
    let warnings = file.crowded_hosts(&file.first_catalog_members());
    warnings.iter().fold("there is no cluster to ask".to_owned(), |text, warning| text + "\nwarning: " + warning)
}

/// Returns the base version of the edit. Fails if the file is not the one that the cluster has accepted.
pub fn base(gathered: &Gathered, file: &ShardsConfig, offline: bool) -> anyhow::Result<u64> {
    if !offline && gathered.is_silent() {
        let problem = gathered.first_problem().unwrap_or("the file has no node");
        bail!("no node answered: {problem}; `--offline` edits the file anyway");
    }
    let Some(catalog) = &gathered.catalog else {
        if let Some(problem) = gathered.first_problem() {
            bail!("a node that may belong to a cluster did not answer: {problem}; `--offline` edits the file anyway");
        }
        return Ok(file.version);
    };
    let version = file.version;
    match standing(catalog, file) {
        FileStanding::Propose => bail!(
            "the file has version {version}, and the cluster has accepted {} so far: `pontoon plan` shows what it changes, \
             and `pontoon apply` submits it",
            catalog.version
        ),
        FileStanding::Decided(CatalogOutcome::Stale { version: accepted }) => {
            bail!("the file has version {version}, and the cluster has accepted {accepted}: {REDO_ON_ACCEPTED}")
        }
        FileStanding::Decided(CatalogOutcome::Conflict { reason, .. }) => {
            bail!("the file and the accepted one both have version {version}, and differ: {reason}; {REDO_ON_ACCEPTED}")
        }
        FileStanding::Decided(_) => Ok(catalog.version),
    }
}

/// Proposes the text to the cluster, if there is one, and then replaces the file.
pub async fn commit(
    operator: &Operator,
    gathered: &Gathered,
    replacement: Replacement,
    wanted: &ShardsConfig,
    origin: &str,
) -> anyhow::Result<Option<CatalogOutcome>> {
    let outcome = propose(operator, gathered, wanted, origin).await?;
    let mut baseline = Baseline::of(replacement.path());
    replacement.finish().with_context(|| match &outcome {
        Some(outcome) => {
            format!(
                "the cluster accepted version {}, which `pontoon reshard show --output FILE` saves",
                outcome.version()
            )
        }
        None => "nothing was changed".to_owned(),
    })?;
    if let Some(catalog) = &gathered.catalog {
        baseline.record(catalog.cluster, wanted);
    }
    Ok(outcome)
}

/// Submits a file to the cluster. Returns `None` if there is none.
pub async fn propose(
    operator: &Operator,
    gathered: &Gathered,
    wanted: &ShardsConfig,
    origin: &str,
) -> anyhow::Result<Option<CatalogOutcome>> {
    gathered.check_no_tie()?;
    let Some(catalog) = &gathered.catalog else { return Ok(None) };
    closing::prepare(operator, gathered, catalog.level, wanted).await;
    let targets = gathered.targets();
    let attempt = || async {
        gathered.confirm(operator).await?;
        operator.propose(&targets, &wanted.text, origin).await
    };
    let outcome = awaiting_election(attempt).await.map_err(|error| match error {
        OperatorError::NoLeader(_) if origin != "apply" => anyhow!("{error}{LATER}"),
        error => error.into(),
    })?;
    match &outcome {
        CatalogOutcome::Accepted { .. } | CatalogOutcome::Same { .. } => Ok(Some(outcome)),
        CatalogOutcome::Refused { reason, .. } | CatalogOutcome::Unready { reason, .. } => bail!("refused: {reason}"),
        CatalogOutcome::Stale { version } | CatalogOutcome::Conflict { version, .. } => {
            bail!("another change was accepted first: the cluster is now at version {version}; {REDO_ON_ACCEPTED}")
        }
    }
}

/// Asks for confirmation, unless `--yes` was given.
fn agreed(options: &ReshardOptions) -> anyhow::Result<bool> {
    if !options.yes {
        crate::cli::confirm("Continue?", "`--yes` makes the edit, `--dry-run` only shows it")?;
    }
    Ok(true)
}
