//! `pontoon plan FILE`: what would happen if that file were accepted now.

use anyhow::bail;

use super::access_plan::AccessPlan;
use super::args::PlanArgs;
use super::gather::{Gathered, gather};
use super::outlook::Outlook;
use super::user::overview::{self, UsersPlan};
use super::{print, print_json, redis};
use crate::cluster_view::accepted::AcceptedFile;
use crate::cluster_view::config_file;
use crate::cluster_view::operator::Operator;
use crate::topology::plan::Plan;
use crate::topology::{Catalog, CatalogOutcome, ShardsConfig, ShardsFile};

pub async fn run(args: &PlanArgs) -> anyhow::Result<()> {
    let file = match config_file::load_edit(&args.file)? {
        ShardsFile::Cluster(config) => config,
        ShardsFile::Redis(file) => {
            let current =
                args.config.as_ref().map(|path| AcceptedFile::beside(path).judge(config_file::load_edit(path)));
            let current = match current.transpose()? {
                Some((ShardsFile::Redis(current), _)) => Some(current),
                Some((ShardsFile::Cluster(_), _)) => bail!("the file to compare with is one of a cluster of nodes"),
                None => None,
            };
            return redis::plan(&file, current.as_ref(), args.json);
        }
    };
    let operator = args.secret.operator("plan", args.config.as_ref().unwrap_or(&args.file))?;
    let gathered = match &args.config {
        Some(path) => {
            let current = config_file::load_edit(path)?.cluster(&path.display().to_string())?;
            gather(&operator, &current).await
        }
        None => gather(&operator, &file).await,
    };
    let catalog = catalog_of(&gathered)?;
    let outlook = look_ahead(&operator, &gathered, catalog, &file).await;
    match (outlook.refusal(), args.json) {
        (_, true) => print_json(&outlook)?,
        (None, false) => print(&outlook.text())?,
        (Some(_), false) => {}
    }
    match outlook.refusal() {
        Some(reason) => bail!("version {} would be refused: {reason}", file.version),
        None => Ok(()),
    }
}

/// What the file would change, what that costs, and what it would wait for.
pub async fn look_ahead(operator: &Operator, gathered: &Gathered, catalog: &Catalog, file: &ShardsConfig) -> Outlook {
    let plan = Plan::of(catalog, file);
    let sources: Vec<_> = plan.moves.iter().map(|planned| planned.from_id).collect();
    let usage = gathered.usage(operator, sources.into_iter()).await;
    let foreseen = match plan.outcome {
        CatalogOutcome::Accepted { .. } => operator.foresee(&gathered.targets(), &file.text).await,
        _ => Ok(Vec::new()),
    };
    let mut outlook = Outlook::of(plan, gathered, &usage, foreseen.map_err(|error| error.to_string()));
    outlook.users = UsersPlan::of(&catalog.users().unwrap_or_default(), &file.users, overview::usage(gathered));
    outlook.access = AccessPlan::of(catalog.access, file.access, Some(gathered.tls_survey().without_tls()));
    outlook.crowded_hosts = file.crowded_hosts(&catalog.catalog_nodes(file));
    outlook
}

/// The newest catalog.
///
/// # Errors
/// There is none: nobody answered, or there is no cluster.
pub fn catalog_of(gathered: &Gathered) -> anyhow::Result<&Catalog> {
    match (&gathered.catalog, gathered.first_problem()) {
        (Some(catalog), _) => Ok(catalog),
        (None, Some(problem)) if gathered.is_silent() => bail!("no node answered: {problem}"),
        (None, _) => bail!("there is no cluster yet: `pontoon init` creates it"),
    }
}
