//! `pontoon apply`: submits an edited `shards.toml` from any machine, whether or not a process watches that copy.

use std::path::PathBuf;

use anyhow::bail;
use clap::Args;
use serde::Serialize;

use super::plan::{baseline_of, estimate_edit};
use super::status::watch;
use super::{closing, reshard};
use crate::cli::flags::output::OutputFlag;
use crate::cli::process::logging::Log;
use crate::cli::status::cluster_files::{ClusterFiles, SecretFlag};
use crate::cli::status::gather::{catalog_of, gather};
use crate::cli::status::plan::PlanEstimate;
use crate::cli::{confirm, print};
use crate::cluster::reload::baseline::{Baseline, unreviewed_removal};
use crate::cluster::reload::config_file;
use crate::topology::{CatalogOutcome, ShardsFile};

/// `pontoon apply`.
#[derive(Clone, Debug, Args)]
pub struct ApplyArgs {
    /// The edited shards.toml, with a raised `version` [default: --config, or else shards.toml]
    file: Option<PathBuf>,
    /// The shards.toml whose nodes to query, and beside which the secret is [default: FILE]
    #[arg(long, env = "PONTOON_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    secret: SecretFlag,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// After the edit, show progress until all moves are complete
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    output: OutputFlag,
}

/// What `--json` prints.
#[derive(Serialize)]
struct Applied<'a> {
    file: String,
    version: u64,
    outcome: &'a CatalogOutcome,
    plan: &'a PlanEstimate,
}

pub async fn run(args: &ApplyArgs, log: &Log) -> anyhow::Result<()> {
    let path = args.file.clone().or_else(|| args.config.clone()).unwrap_or_else(|| "shards.toml".into());
    let ShardsFile::Cluster(file) = config_file::load_edit(&path)? else {
        bail!("{}: Redis and Tarantool shards have no cluster to submit it to: copy it to each proxy", path.display());
    };
    let files =
        ClusterFiles { config: args.config.clone().unwrap_or_else(|| path.clone()), secret: args.secret.clone() };
    let operator = files.operator("apply")?;
    let known = if files.config == path { file.clone() } else { config_file::load_cluster(&files.config)? };
    let gathered = gather(&operator, &known).await;
    let catalog = catalog_of(&gathered)?;
    let baseline = baseline_of(catalog, &path, &files.config);
    let mut estimate = estimate_edit(&operator, &gathered, &file, &baseline).await?;
    if args.yes
        && estimate.refusal().is_none()
        && !baseline.is_known(catalog)
        && let Some(reason) = unreviewed_removal(catalog, &file)
    {
        estimate.refuse(reason);
    }
    let version = file.version;
    if let Some(reason) = estimate.refusal() {
        bail!("version {version} {}: {reason}", estimate.verdict());
    }
    if !args.output.json {
        print(&estimate.text())?;
    }
    let mut outcome = CatalogOutcome::Same { version };
    if version > estimate.plan.accepted {
        if let Some(hindrance) = estimate.waits().first() {
            bail!("it is not possible right now, so nothing was changed: {hindrance}");
        }
        if !args.yes {
            confirm("Continue?", "`--yes` submits the file, and `pontoon plan` only shows what it changes")?;
            // The plan that was confirmed must be the one that runs, and the question may have been open for long.
            let current = catalog_of(&gather(&operator, &known).await)?.version;
            anyhow::ensure!(
                current == estimate.plan.accepted,
                "nothing was changed: version {current} was accepted meanwhile"
            );
        }
        outcome = reshard::propose(&operator, &gathered, &file, "apply").await?.expect("there is a cluster");
    }
    if path.is_file() {
        Baseline::of(&path).record(catalog.cluster, &file);
    }
    let text = match outcome {
        CatalogOutcome::Accepted { .. } => {
            format!("accepted as version {version}; `pontoon status --watch` shows the progress")
        }
        _ => "nothing was changed".to_owned(),
    };
    args.output
        .show(&Applied { file: path.display().to_string(), version, outcome: &outcome, plan: &estimate }, &text)?;
    closing::confirm(&operator, gathered.catalog.as_ref(), &file, log).await;
    if args.watch {
        watch::until_settled(&operator, &file, args.output.json).await?;
    }
    Ok(())
}
