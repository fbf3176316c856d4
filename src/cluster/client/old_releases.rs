//! Finds running nodes of a release that this one cannot work with, so that a starting process can exit before it changes anything.
//!
//! Safety does not rest on this, because every link checks its peer. So a node that does not answer is ignored.

use std::time::Duration;

use super::operator::{Operator, OperatorError, Target};
use crate::net::concurrently;
use crate::protocol::internal::control::{ControlReply, ControlRequest};
use crate::topology::{Level, Release, ShardsConfig};

/// How long a node may take to answer. Old data is raised once and for good, which is worth a longer wait.
const TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT_FOR_OLD_DATA: Duration = Duration::from_secs(4);

enum Found {
    /// The refusal, with the cures.
    TooOld(String),
    /// A member of a cluster that this release can join.
    Member,
    Nothing,
}

/// For a node whose data is at a feature level below [`Level::OLDEST`]: fails if any of these nodes runs an earlier release.
pub async fn check_for_old_data(operator: &Operator, targets: Vec<Target>, level: Level) -> Result<(), String> {
    first_refusal(survey(operator, targets, Some(level), TIMEOUT_FOR_OLD_DATA).await)
}

/// For a process without data: fails if the file's cluster runs only releases that are too old. One stray node stops nothing.
pub async fn check_cluster(operator: &Operator, file: &ShardsConfig) -> Result<(), String> {
    let found = survey(operator, Target::of_config(file), None, TIMEOUT).await;
    if found.iter().any(|it| matches!(it, Found::Member)) { Ok(()) } else { first_refusal(found) }
}

fn first_refusal(found: Vec<Found>) -> Result<(), String> {
    found.into_iter().try_for_each(|it| if let Found::TooOld(reason) = it { Err(reason) } else { Ok(()) })
}

async fn survey(operator: &Operator, targets: Vec<Target>, level: Option<Level>, timeout: Duration) -> Vec<Found> {
    let ask = |target: Target| {
        let operator = operator.clone();
        async move {
            match target.within(timeout, judge(&operator, &target, level)).await {
                Ok(true) => Found::Member,
                Err(error) if Release::is_too_old(error.reason()) => {
                    Found::TooOld(format!("node `{}` at {}: {}", target.node, target.addr, error.reason()))
                }
                Ok(false) | Err(_) => Found::Nothing,
            }
        }
    };
    concurrently(targets.into_iter().map(ask).collect()).await
}

/// Checks a node's release against the feature level, or else against that of its own catalog. Returns whether it has a cluster.
async fn judge(operator: &Operator, target: &Target, mut level: Option<Level>) -> Result<bool, OperatorError> {
    let mut connection = operator.connect(target).await?;
    if level.is_none()
        && connection.welcome().release.level < Level::NEWEST
        && let ControlReply::Catalog(catalog) = connection.ask(&ControlRequest::Catalog).await?
    {
        level = catalog.map(|catalog| catalog.level);
    }
    let welcome = connection.welcome();
    welcome.release.check(level.unwrap_or(Level::OLDEST)).map_err(|reason| target.refused(reason))?;
    Ok(welcome.cluster.is_some())
}
