//! Decides which cluster a `shards.toml` means. The file has no cluster ID, and a stale address can lead to another cluster's node.
//!
//! The *chosen* cluster is the one that most of the file's nodes name. That is enough to read from it and to serve its clients. Its
//! catalog may be changed only once the choice is *confirmed*, by over half of the file's nodes or of the catalog's voters.
//!
//! Until then, a proxy serves, counts again each second, and exits if more nodes name another cluster. Nodes and
//! `pontoon init` need no confirmation.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::operator::{ANSWER_TIMEOUT, Operator, Target};
use crate::planted::{self, Bug};
use crate::topology::{Catalog, ClusterId, NodeName, ShardsConfig};

pub const UNCONFIRMED: &str = "too few nodes answer to confirm which cluster the file means: start a majority of the \
    catalog's nodes, or correct their addresses in the file";

/// The clusters that some nodes have named.
#[derive(Clone, Debug, Default)]
pub struct Census {
    asked: usize,
    named: Vec<(NodeName, ClusterId)>,
}

impl Census {
    pub fn of(asked: usize, named: Vec<(NodeName, ClusterId)>) -> Self {
        assert!(named.len() <= asked, "each node names one cluster");
        Self { asked, named }
    }

    /// Greets the nodes until over half of them name one cluster, or all have answered or failed.
    pub async fn take(operator: &Operator, targets: Vec<Target>) -> Self {
        let mut census = Self::of(targets.len(), Vec::new());
        let mut greetings = FuturesUnordered::new();
        for target in targets {
            greetings.push(greet(operator, target));
        }
        while census.majority().is_none()
            && let Some(answer) = greetings.next().await
        {
            census.named.extend(answer);
        }
        census
    }

    pub fn count(&self, cluster: ClusterId) -> usize {
        self.named.iter().filter(|(_, named)| *named == cluster).count()
    }

    /// The cluster that is named more often than any other.
    pub fn choice(&self) -> Option<ClusterId> {
        let mut clusters = self.named.iter().map(|(_, cluster)| *cluster);
        if planted::is(Bug::FirstClusterWins) {
            return clusters.next();
        }
        let best = clusters.clone().max_by_key(|cluster| self.count(*cluster))?;
        clusters.all(|other| other == best || self.count(other) < self.count(best)).then_some(best)
    }

    /// The cluster that over half of the asked nodes name.
    pub fn majority(&self) -> Option<ClusterId> {
        self.choice().filter(|cluster| self.count(*cluster) * 2 > self.asked)
    }

    /// Describes the tie, if there is one.
    pub fn tie(&self) -> Option<String> {
        if self.named.is_empty() || self.choice().is_some() {
            return None;
        }
        let mut nodes = Vec::from_iter(self.named.iter().map(|(node, cluster)| format!("`{node}` to {cluster}")));
        nodes.sort_unstable();
        Some(format!("the file's nodes belong to different clusters ({}): correct their addresses", nodes.join(", ")))
    }
}

async fn greet(operator: &Operator, target: Target) -> Option<(NodeName, ClusterId)> {
    let connection = target.within(ANSWER_TIMEOUT, operator.connect(&target)).await.ok()?;
    Some((target.node, connection.welcome().cluster?))
}

/// Whether a process's choice of its cluster is confirmed. That never ends. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Confirmation(Arc<AtomicBool>);

impl Confirmation {
    pub fn grant(&self) {
        self.0.store(true, Relaxed);
    }

    /// Asks the nodes, unless the choice is confirmed already. Returns whether it is confirmed now.
    pub async fn check(&self, operator: &Operator, file: &ShardsConfig, catalog: &Catalog) -> bool {
        if self.0.load(Relaxed) || planted::is(Bug::UnconfirmedFileProposed) {
            return true;
        }
        for targets in [voters(catalog, file), Target::of_config(file)] {
            if Census::take(operator, targets).await.majority() == Some(catalog.cluster) {
                self.grant();
                return true;
            }
        }
        false
    }
}

/// The catalog's voters. One that the file lists has only the file's address, because any catalog's own addresses would confirm it.
fn voters(catalog: &Catalog, file: &ShardsConfig) -> Vec<Target> {
    let voters = catalog.catalog_shard().replicas.iter().filter_map(|it| Target::of_node(catalog, file, &it.node));
    voters.map(|voter| Target::at(voter.node, voter.elsewhere.unwrap_or(voter.addr))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn census(asked: usize, clusters: &[u128]) -> Census {
        Census::of(asked, clusters.iter().map(|id| (NodeName::new("n"), ClusterId(*id))).collect())
    }

    #[test]
    fn the_most_named_cluster_is_chosen_and_a_tie_chooses_none() {
        assert_eq!(census(3, &[1, 2, 2]).majority(), Some(ClusterId(2)));
        assert_eq!(census(4, &[1, 2, 2]).choice(), Some(ClusterId(2)));
        assert_eq!(census(4, &[1, 2, 2]).majority(), None);
        assert_eq!(census(3, &[1]).choice(), Some(ClusterId(1)));
        assert!(census(5, &[1, 2, 2, 1, 3]).tie().is_some());
        assert_eq!((census(3, &[]).choice(), census(3, &[]).tie()), (None, None));
    }
}
