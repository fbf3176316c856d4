//! The lines that `pontoon dev` prints about edits of its `shards.toml`.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::cli::announce;
use crate::cluster::reload::proposal::FileProblem;
use crate::protocol::prose::count_of;
use crate::proxy::Proxy;
use crate::topology::Catalog;

const POLL_EVERY: Duration = Duration::from_millis(250);
const FIRST_CATALOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The catalog that the first edit is compared with. A proxy that has just started needs a moment to learn it.
pub async fn first_catalog(proxy: &Proxy) -> Option<Arc<Catalog>> {
    let learned = async {
        while proxy.catalog().is_none() {
            tokio::time::sleep(POLL_EVERY / 50).await;
        }
    };
    tokio::time::timeout(FIRST_CATALOG_TIMEOUT, learned).await.ok()?;
    proxy.catalog()
}

/// Prints a line for each edit that is accepted or refused, and one when its slots have moved.
pub async fn report(proxy: &Proxy, file: &Path, mut known: Option<Arc<Catalog>>) -> Infallible {
    let mut problem = None;
    let mut is_moving = false;
    loop {
        if let Some(catalog) = proxy.catalog() {
            let version = catalog.version;
            if let Some(before) = known.replace(catalog.clone()).filter(|before| before.version != version) {
                let slots = slots_to_move(&before, &catalog);
                let moves = if slots == 0 { String::new() } else { format!(": moving {}", count_of(slots, "slot")) };
                announce(format!("Accepted version {version} of shards.toml{moves}\n"));
                is_moving |= slots > 0;
                for node in catalog.nodes.keys().filter(|node| !before.nodes.contains_key(*node)) {
                    announce(format!("Node {node} is new. To start it, stop `pontoon dev` and run it again\n"));
                }
            }
            if is_moving && slots_to_move(&catalog, &catalog) == 0 {
                is_moving = false;
                let shards = catalog.data_shards().iter().filter(|shard| catalog.slot_count(shard.id) > 0).count();
                announce(format!("The move is done: the keys are in {}\n", count_of(shards, "shard")));
            }
        }
        let before = std::mem::replace(&mut problem, proxy.file_problem());
        if problem != before
            && let Some(problem) = &problem
        {
            let (FileProblem::Waiting(reason) | FileProblem::Refused(reason) | FileProblem::Behind(reason)) = problem;
            let reason = reason.lines().next().unwrap_or_default();
            announce(match problem {
                FileProblem::Waiting(_) => format!("Not applied yet: {reason}"),
                FileProblem::Refused(_) => format!("Refused the edit: {reason}"),
                FileProblem::Behind(_) => format!(
                    "Refused the edit: {reason}. Get the accepted file with `pontoon reshard show --config {file} --output {file}`, \
                     repeat your edit on it, and raise `version` there",
                    file = file.display()
                ),
            });
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// The slots whose owner in one catalog is not their target in another.
fn slots_to_move(owners: &Catalog, targets: &Catalog) -> usize {
    let slots = owners.slots.iter().flat_map(|range| range.slots());
    slots.filter(|slot| owners.owner(*slot).id != targets.target(*slot)).count()
}
