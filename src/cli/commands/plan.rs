//! `pontoon plan FILE`: what would happen if that file were accepted now.

use std::path::Path;

use anyhow::bail;

use crate::cli::args::PlanArgs;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::gather::{Gathered, UNWATCHED, catalog_of, gather};
use crate::cli::status::plan::{PlanEstimate, estimate_plan};
use crate::cli::{print, print_json};
use crate::cluster::client::operator::Operator;
use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::baseline::Baseline;
use crate::cluster::reload::config_file;
use crate::topology::{Catalog, ShardsConfig, ShardsFile};

pub async fn run(args: &PlanArgs) -> anyhow::Result<()> {
    let file = match config_file::load_edit(&args.file)? {
        ShardsFile::Cluster(config) => config,
        ShardsFile::Groups(file) => {
            let current =
                args.config.as_ref().map(|path| AcceptedFile::beside(path).judge(config_file::load_edit(path)));
            let current = match current.transpose()? {
                Some((ShardsFile::Groups(current), _)) => Some(current),
                Some((ShardsFile::Cluster(_), _)) => bail!("the file to compare with describes a cluster of nodes"),
                None => None,
            };
            return super::groups::plan(&file, current.as_ref(), args.output.json);
        }
    };
    let config = args.config.as_ref().unwrap_or(&args.file).clone();
    let operator = ClusterFiles { config: config.clone(), secret: args.secret.clone() }.operator("plan")?;
    let gathered = match &args.config {
        Some(path) => gather(&operator, &config_file::load_cluster_edit(path)?).await,
        None => gather(&operator, &file).await,
    };
    let baseline = baseline_of(catalog_of(&gathered)?, &args.file, &config);
    let estimate = estimate_edit(&operator, &gathered, &file, &baseline).await?;
    match (estimate.refusal(), args.output.json) {
        (_, true) => print_json(&estimate)?,
        (None, false) if estimate.plan.version > estimate.plan.accepted && !gathered.has_read(&file) => {
            print(&format!("{}{UNWATCHED} `pontoon apply {}`", estimate.text(), args.file.display()))?
        }
        (None, false) => print(&estimate.text())?,
        (Some(_), false) => {}
    }
    match estimate.refusal() {
        Some(reason) => bail!("version {} {}: {reason}", file.version, estimate.verdict()),
        None => Ok(()),
    }
}

/// The baseline of an edited file. One that has none is taken for a copy of the file of `--config`.
pub fn baseline_of(catalog: &Catalog, edit: &Path, config: &Path) -> Baseline {
    let own = Baseline::of(edit);
    if own.is_known(catalog) { own } else { Baseline::of(config) }
}

/// The plan for an edit by hand of a copy with this baseline.
pub async fn estimate_edit(
    operator: &Operator,
    gathered: &Gathered,
    file: &ShardsConfig,
    baseline: &Baseline,
) -> anyhow::Result<PlanEstimate> {
    let catalog = catalog_of(gathered)?;
    let mut estimate = estimate_plan(operator, gathered, catalog, file).await;
    if let Some(reason) = baseline.refusal(catalog, file) {
        estimate.refuse(reason);
    }
    Ok(estimate)
}
