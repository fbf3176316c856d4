//! Nodes that run, but cannot serve well.

use super::{CLUSTER, Trouble};
use crate::cli::diagnosis::ClusterFacts;
use crate::cluster::scheduler::suspects::Cause;
use crate::protocol::reports::vitals::TroubleKind;

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    let is_automatic = facts.gathered.catalog.as_ref().is_some_and(|catalog| catalog.balance.auto);
    let named = facts.connectivity.settled_suspects().map(|(node, suspect)| {
        let leaders = if is_automatic {
            "leaders leave it automatically".to_owned()
        } else {
            format!("`pontoon evict-leaders {node}` keeps clients from waiting for it")
        };
        let advice = format!("{}; {leaders}", remedy(suspect.cause, node.as_str()));
        Trouble::new(TroubleKind::SuspectNode, node, format!("node {node} {}", suspect.evidence), advice)
    });
    let widespread = facts.connectivity.suspects.widespread().iter().map(|cause| {
        let what = match cause {
            Cause::Unreached => "are cut off from proxies",
            Cause::Cut => "are cut off from each other",
            Cause::SlowDisk => "have slow disks",
            Cause::Stalls => "keep stalling",
            Cause::SlowLink | Cause::LosesProxies => "have slow or flapping links",
        };
        let says = format!("nodes {what}, and too few are healthy for leaders to move");
        Trouble::new(TroubleKind::SuspectNode, CLUSTER, says, remedy(*cause, "the nodes"))
    });
    named.chain(widespread).collect()
}

/// Advice for a symptom that a suspect may explain.
pub fn blame(facts: &ClusterFacts<'_>) -> Option<String> {
    let (node, suspect) = facts.connectivity.settled_suspects().next()?;
    Some(format!("look at {node} first, which {}", suspect.evidence))
}

pub fn remedy(cause: Cause, nodes: &str) -> String {
    match cause {
        Cause::Unreached => format!("check the routes and firewalls between the proxies and {nodes}"),
        Cause::Cut => format!("check the routes and firewalls of {nodes}"),
        Cause::SlowDisk => format!("check the storage of {nodes}, and what else uses it"),
        Cause::Stalls => format!("check {nodes} for swapping, CPU quotas and other load"),
        Cause::SlowLink | Cause::LosesProxies => {
            format!("check {nodes} for packet loss, a wrong MTU, full links and repeated restarts")
        }
    }
}
