//! Search indexes that cannot be completed. Their results stay right, but take longer.

use super::Trouble;
use crate::cli::diagnosis::ClusterFacts;
use crate::protocol::internal::control::NodeReport;
use crate::protocol::reports::vitals::TroubleKind;

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    facts.gathered.reports().filter_map(of_node).collect()
}

fn of_node(report: &NodeReport) -> Option<Trouble> {
    let indexes = || report.replicas.iter().filter_map(|replica| replica.activity.indexes);
    let (cause, advice) = if indexes().any(|it| it.failed > 0) {
        ("has dropped a search index after a panic", "restart the node, and report the error in its log")
    } else if indexes().any(|it| it.deferred > 0) {
        ("lacks the memory to complete its search indexes", "raise the memory limit, add nodes, or index fewer fields")
    } else {
        return None;
    };
    Some(Trouble::new(
        TroubleKind::IndexIncomplete,
        &report.node,
        format!("node {} {cause}, so searches are slower", report.node),
        advice,
    ))
}
