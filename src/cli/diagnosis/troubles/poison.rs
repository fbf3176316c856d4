//! Shards with a poison entry, and the way out that applies to each.

use super::Trouble;
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::diagnosis::health::ShardHealth;
use crate::protocol::prose::joined;
use crate::protocol::reports::poison::{OTHER_HISTORY, PoisonEntry, PoisonReport};
use crate::protocol::reports::vitals::TroubleKind;
use crate::topology::NodeName;

const RESTART: &str = "start its nodes with more memory if their logs ask for it, or else with a release that does not \
                       have the bug: recovery is automatic then";

impl ClusterFacts<'_> {
    /// The replicas of a shard that a poison entry or a seal has stopped.
    pub(super) fn poisoned(&self, shard: &ShardHealth<'_>) -> Vec<(&NodeName, &PoisonReport)> {
        let stopped = self.status.stopped.iter().filter(|replica| replica.shard == shard.record.name);
        stopped.filter_map(|replica| Some((&replica.node, replica.poison.as_ref()?))).collect()
    }
}

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    facts.shards.iter().filter_map(|shard| of_shard(facts, shard)).collect()
}

fn of_shard(facts: &ClusterFacts<'_>, shard: &ShardHealth<'_>) -> Option<Trouble> {
    let replicas = facts.poisoned(shard);
    let nodes = Some(joined(replicas.iter().map(|(node, _)| node))).filter(|nodes| !nodes.is_empty())?;
    let reverted = joined(replicas.iter().filter(|(_, report)| report.has_other_history).map(|(node, _)| node));
    if !reverted.is_empty() {
        let says = format!("{} is sealed on {reverted}: {OTHER_HISTORY}", super::subject(&[shard]));
        let advice =
            "replace the disk: once `pontoon may-stop` allows it, restart the node with an empty data directory";
        return Some(Trouble::new(TroubleKind::PoisonEntry, &shard.record.name, says, advice.to_owned()));
    }
    // A replica that has got furthest knows which entry the shard cannot get past.
    let entry = replicas.iter().filter_map(|(_, report)| report.entry.as_ref()).max_by_key(|entry| entry.place);
    let what = entry.map_or_else(|| "a recovery has sealed it".to_owned(), |entry| entry.text(shard.record.id));
    let is_serving = shard.leader.is_some_and(|leader| replicas.iter().all(|(node, _)| *node != leader));
    let state = if is_serving { "serves, but has stopped" } else { "has stopped" };
    let says = format!("{} {state} on {nodes}: {what}", super::subject(&[shard]));
    let is_sealed = replicas.iter().any(|(_, report)| report.is_sealed);
    let advice = match (is_serving, is_sealed) {
        (true, false) => {
            "wait: the leader repairs that replica. Check the memory of its machine, and report the bug".to_owned()
        }
        (true, true) => "the other replicas have got past the entry: move the sealed one to another node".to_owned(),
        (false, true) => "run `pontoon recover --in-place` again, with the same flags".to_owned(),
        (false, false) => way_out(shard, entry?, &replicas),
    };
    Some(Trouble::new(TroubleKind::PoisonEntry, &shard.record.name, says, advice))
}

fn way_out(shard: &ShardHealth<'_>, entry: &PoisonEntry, replicas: &[(&NodeName, &PoisonReport)]) -> String {
    if shard.is_catalog() {
        return format!("{RESTART}. Otherwise `pontoon recover DIR` copies the data for a new cluster");
    } else if entry.summary.as_ref().is_some_and(|summary| !summary.is_skippable) {
        return format!("{RESTART}. This entry cannot be skipped");
    }
    let stale = replicas.iter().filter(|(_, report)| !report.has_state || shard.leader.is_some());
    let stale = Some(joined(stale.map(|(node, _)| node))).filter(|nodes| !nodes.is_empty());
    let steps = stale.map(|nodes| format!("restart {nodes} one at a time, ")).unwrap_or_default();
    format!(
        "{RESTART}. To skip the entry instead, stop the client that sent it, {steps}and run \
         `pontoon recover --in-place --skip {}`, which first shows what may be lost",
        entry.place.label(shard.record.id)
    )
}
