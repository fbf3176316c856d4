//! `pontoon plan FILE`: what would happen if that file were accepted now.

use anyhow::bail;

use crate::cli::args::PlanArgs;
use crate::cli::status::cluster_files::ClusterFiles;
use crate::cli::status::gather::{catalog_of, gather};
use crate::cli::status::plan::estimate_plan;
use crate::cli::{print, print_json};
use crate::cluster::reload::accepted::AcceptedFile;
use crate::cluster::reload::config_file;
use crate::topology::ShardsFile;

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
    let operator = ClusterFiles { config, secret: args.secret.clone() }.operator("plan")?;
    let gathered = match &args.config {
        Some(path) => gather(&operator, &config_file::load_cluster_edit(path)?).await,
        None => gather(&operator, &file).await,
    };
    let catalog = catalog_of(&gathered)?;
    let estimate = estimate_plan(&operator, &gathered, catalog, &file).await;
    match (estimate.refusal(), args.output.json) {
        (_, true) => print_json(&estimate)?,
        (None, false) => print(&estimate.text())?,
        (Some(_), false) => {}
    }
    match estimate.refusal() {
        Some(reason) => bail!("version {} {}: {reason}", file.version, estimate.verdict()),
        None => Ok(()),
    }
}
