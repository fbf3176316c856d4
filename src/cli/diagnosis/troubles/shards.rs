//! Problems of shards: lost, leaderless, one failure away from losing quorum, diverged or damaged replicas, and stalled migrations.

use std::collections::BTreeMap;

use super::Trouble;
use crate::cli::diagnosis::ClusterFacts;
use crate::cli::diagnosis::health::ShardHealth;
use crate::cli::status::faults::NO_DISK_LEFT;
use crate::protocol::prose::named;
use crate::protocol::reports::vitals::TroubleKind;
use crate::topology::NodeName;
use crate::topology::compact::CollectMap;

/// An election among available voters is not a problem until it has taken this long.
const ELECTION_MS: u64 = 1000;
/// A stalled migration is not a problem until this long, since brief waits are normal.
const STALL_MS: u64 = 1500;

pub fn all(facts: &ClusterFacts<'_>) -> Vec<Trouble> {
    let worst = unborn(facts).into_iter().chain(lost(facts)).chain(leaderless(facts));
    worst.chain(without_spare(facts)).chain(differing(facts)).chain(standing(facts)).collect()
}

impl ClusterFacts<'_> {
    /// Whether a shard's requests are waiting for a leader. False while no node responds, since nothing is known then.
    pub fn is_leaderless(&self, shard: &ShardHealth<'_>) -> bool {
        let since = self.onset(TroubleKind::ShardWithoutLeader, shard.record.name.as_str());
        let is_late = since.is_some_and(|since| self.now_ms.saturating_sub(since) >= ELECTION_MS);
        // Without insights, it is unknown when the leader was lost.
        let lasts = shard.lacking() > 0 || is_late || shard.is_unrecoverable || self.insights.is_empty();
        shard.leader.is_none() && lasts && !self.gathered.is_silent()
    }

    /// The earliest time at which one of these shards lost its leader.
    pub fn leaderless_since(&self, shards: &[&ShardHealth<'_>]) -> Option<u64> {
        let onset = |shard: &&ShardHealth<'_>| self.onset(TroubleKind::ShardWithoutLeader, shard.record.name.as_str());
        shards.iter().filter_map(onset).min().or_else(|| last_gone(self, shards))
    }
}

/// Like `shard a`, `shards a, b`, `the catalog` and `shard a and the catalog`.
pub fn subject(shards: &[&ShardHealth<'_>]) -> String {
    let data: Vec<_> = shards.iter().filter(|shard| !shard.is_catalog()).map(|shard| &shard.record.name).collect();
    let noun = if data.len() == 1 { "shard" } else { "shards" };
    match (named(&data), data.len() < shards.len()) {
        (Some(names), true) => format!("{noun} {names} and the catalog"),
        (Some(names), false) => format!("{noun} {names}"),
        (None, _) => "the catalog".to_owned(),
    }
}

fn about(shards: &[&ShardHealth<'_>]) -> String {
    let (catalog, data): (Vec<&&ShardHealth<'_>>, Vec<_>) = shards.iter().partition(|shard| shard.is_catalog());
    named(data.into_iter().chain(catalog).map(|shard| &shard.record.name)).unwrap_or_default()
}

/// Chooses the singular or plural word for these shards.
const fn by_count<'a>(shards: &[&ShardHealth<'_>], one: &'a str, more: &'a str) -> &'a str {
    if shards.len() == 1 { one } else { more }
}

/// Describes any `count` of these nodes, like `n2 or n3`.
fn some_of(count: usize, nodes: &[&NodeName]) -> String {
    let names: Vec<&str> = nodes.iter().map(|node| node.as_str()).collect();
    match count {
        count if count >= nodes.len() => names.join(" and "),
        1 => names.join(" or "),
        count => format!("{count} of {}", names.join(", ")),
    }
}

/// Groups the shards that have advice by that advice.
fn by_advice<'a, 'b>(
    facts: &'a ClusterFacts<'b>,
    advice: impl Fn(&ShardHealth<'b>) -> Option<String>,
) -> impl Iterator<Item = (String, Vec<&'a ShardHealth<'b>>)> {
    let mut groups: BTreeMap<String, Vec<&ShardHealth<'b>>> = BTreeMap::new();
    for shard in &facts.shards {
        advice(shard).into_iter().for_each(|advice| groups.entry(advice).or_default().push(shard));
    }
    groups.into_iter()
}

fn unborn(facts: &ClusterFacts<'_>) -> Option<Trouble> {
    let says = "there is no cluster yet: the nodes that answer belong to none".to_owned();
    let advice = "for a new cluster, run `pontoon init`, or `pontoon restore` to start from a backup; if it had data, stop the nodes and mount their disks";
    (facts.gathered.catalog.is_none() && !facts.gathered.is_silent())
        .then(|| Trouble::new(TroubleKind::ShardWithoutLeader, "catalog", says, advice))
}

fn lost(facts: &ClusterFacts<'_>) -> Option<Trouble> {
    let shards: Vec<_> = facts.shards.iter().filter(|shard| shard.is_unrecoverable).collect();
    let why = match shards.iter().all(|shard| shard.status.lost) {
        _ if shards.is_empty() => return None,
        true => NO_DISK_LEFT,
        false => "most disks were replaced, and the remaining ones are not a majority",
    };
    let says = format!("{} {} lost: {why}", subject(&shards), by_count(&shards, "is", "are"));
    let advice = way_out(facts, &shards);
    Some(Trouble::new(TroubleKind::ShardLost, about(&shards), says, advice).since(facts.leaderless_since(&shards)))
}

/// Names the command that leads out of a loss. A disk that was not declared lost may only be unmounted, so that comes first.
fn way_out(facts: &ClusterFacts<'_>, lost: &[&ShardHealth<'_>]) -> String {
    let is_in_place = !lost.iter().any(|shard| shard.is_catalog());
    let had_replica = |node: &&&NodeName| lost.iter().any(|shard| shard.record.any_replica_on(node).is_some());
    let first = match named(facts.connectivity.strangers.iter().filter(had_replica)) {
        Some(nodes) => {
            let restart = if is_in_place { " restart with --disk-lost," } else { "" };
            format!("if a disk of {nodes} is only unmounted, stop that node and mount it. Otherwise{restart}")
        }
        None => "it cannot recover by itself:".to_owned(),
    };
    let command = if is_in_place {
        "`pontoon recover --in-place`, which first shows what may be lost"
    } else {
        "`pontoon recover DIR`, and then `pontoon restore` that backup into a new cluster"
    };
    format!("{first} keep all old disks, and run {command}")
}

/// The remedy for whatever keeps a shard's replicas from working, other than a node being down.
fn hindrance(facts: &ClusterFacts<'_>, shard: &ShardHealth<'_>) -> Option<String> {
    let mut cuts = facts.connectivity.cut_off.iter();
    let cut = cuts.find(|(node, peers)| shard.idle.iter().any(|idle| idle == *node || peers.contains(idle)));
    let network = cut.and_then(|(node, peers)| Some(format!("fix the network between {node} and {}", named(peers)?)));
    network.or_else(|| Some(format!("free up space on the disk of {}", named(&shard.full)?)))
}

fn leaderless(facts: &ClusterFacts<'_>) -> impl Iterator<Item = Trouble> {
    let advice = |shard: &ShardHealth<'_>| {
        let start = |count| format!("start {}, with the old disk", some_of(count, &shard.away));
        let cure = match shard.lacking() {
            _ if !facts.is_leaderless(shard) || shard.is_unrecoverable => return None,
            _ if shard.away.is_empty() && !facts.poisoned(shard).is_empty() => return None,
            0 => {
                let cures = (!shard.away.is_empty()).then(|| start(1)).into_iter().chain(hindrance(facts, shard));
                let wait = || {
                    "wait for the election; if it takes too long, check the network and the disks of the nodes"
                        .to_owned()
                };
                cures.reduce(|one, other| one + ", or " + &other).unwrap_or_else(wait)
            }
            lacking if lacking <= shard.away.len() => {
                return Some(
                    start(lacking) + ": recovery is automatic then. If the disks are gone, see `pontoon recover`",
                );
            }
            _ => return Some("most of the voters have stopped: check what their nodes report".to_owned()),
        };
        Some(cure + ": recovery is automatic")
    };
    by_advice(facts, advice).map(|(advice, shards)| {
        let since = facts.leaderless_since(&shards);
        let effect = match shards.iter().map(|shard| shard.status.slots).sum::<u32>() {
            0 if shards.iter().any(|shard| shard.is_catalog()) => "the cluster cannot be changed".to_owned(),
            slots => format!("requests for {slots} of 16384 slots wait"),
        };
        let says = format!("{} {} no leader: {effect}", subject(&shards), by_count(&shards, "has", "have"));
        Trouble::new(TroubleKind::ShardWithoutLeader, about(&shards), says, advice).since(since)
    })
}

/// When the last of the first shard's missing nodes went down.
fn last_gone(facts: &ClusterFacts<'_>, shards: &[&ShardHealth<'_>]) -> Option<u64> {
    shards.first()?.away.iter().filter_map(|node| facts.onset(TroubleKind::ProcessGone, node.as_str())).max()
}

fn without_spare(facts: &ClusterFacts<'_>) -> impl Iterator<Item = Trouble> {
    let advice = |shard: &ShardHealth<'_>| {
        let is_down =
            |node: &&&NodeName| facts.gathered.answers.iter().any(|it| it.target.node == ***node && it.report.is_err());
        let (down, anew): (Vec<&NodeName>, Vec<_>) = shard.away.iter().partition(is_down);
        let first = match (hindrance(facts, shard), named(shard.idle.iter().chain(&anew))) {
            _ if !shard.has_no_spare() => return None,
            _ if !down.is_empty() => format!("start {}", some_of(1, &down)),
            (Some(cure), _) => cure,
            (None, Some(nodes)) => format!("wait until the replicas on {nodes} have caught up"),
            (None, None) => "wait until the members have changed".to_owned(),
        };
        Some(format!("{first}, and stop no other node until then"))
    };
    by_advice(facts, advice).map(|(advice, shards)| {
        let says = format!("one more failure stops {}", subject(&shards));
        Trouble::new(TroubleKind::OneFailureLeft, about(&shards), says, advice).since(last_gone(facts, &shards))
    })
}

fn differing(facts: &ClusterFacts<'_>) -> impl Iterator<Item = Trouble> {
    let kind = TroubleKind::ReplicasDiffer;
    let stopped = facts.status.stopped.iter().filter(|replica| replica.poison.is_none()).map(move |replica| {
        if replica.damaged {
            let advice = format!(
                "check the disk of {}, and stop no other node: the replica is rebuilt automatically if a healthy one is left",
                replica.node
            );
            return Trouble::new(TroubleKind::StoreDamaged, &replica.shard, replica.text(), advice);
        }
        let advice =
            format!("stop no other node, and read the log of {}: the runbook has a fix for each cause", replica.node);
        Trouble::new(kind, &replica.shard, replica.text(), advice)
    });
    let is_stopped = |shard: &ShardHealth<'_>| facts.status.stopped.iter().any(|it| it.shard == shard.record.name);
    let onset = |shard: &ShardHealth<'_>| facts.onset(kind, shard.record.name.as_str());
    let shards: Vec<_> = facts.shards.iter().filter(|shard| onset(shard).is_some() && !is_stopped(shard)).collect();
    let compared = shards.first().map(|first| {
        let says = format!("the replicas of {} differed at the last comparison", subject(&shards));
        let advice = "run `pontoon verify`, which names the keys and the nodes. Delete no data directory: it may hold the only \
            correct copy, of this or another shard";
        Trouble::new(kind, about(&shards), says, advice).since(onset(first))
    });
    stopped.chain(compared)
}

fn standing(facts: &ClusterFacts<'_>) -> impl Iterator<Item = Trouble> {
    let waiting = facts.shards.iter().filter(|shard| facts.is_leaderless(shard));
    let waiting: BTreeMap<_, _> = waiting.map(|shard| (&shard.record.name, shard)).collect_map();
    let mut groups: BTreeMap<_, (Vec<String>, Option<u64>)> = BTreeMap::new();
    for moving in facts.status.progress.moves.iter().filter(|moving| moving.slots_left > 0) {
        let stall = moving.stall.as_ref().filter(|stall| stall.for_ms >= STALL_MS);
        let (cause, since) = match (waiting.get(&moving.from).or_else(|| waiting.get(&moving.to)), stall) {
            (Some(shard), _) => {
                let cause = (
                    "they wait for a leader".to_owned(),
                    "start the nodes of both shards: the move then resumes automatically",
                );
                (cause, facts.leaderless_since(&[shard]))
            }
            (None, Some(stall)) => {
                let advice = "no data is in danger, and the move resumes once the cause is gone; `pontoon status \
                    --watch` follows it";
                ((stall.reason.clone(), advice), Some(facts.now_ms.saturating_sub(stall.for_ms)))
            }
            (None, None) => continue,
        };
        groups.entry(cause).or_insert((Vec::new(), since)).0.push(format!("{} to {}", moving.from, moving.to));
    }
    groups.into_iter().map(|((reason, advice), (moves, since))| {
        let moves = named(moves).unwrap_or_default();
        let says = format!("slots from {moves} do not move: {reason}");
        Trouble::new(TroubleKind::MovesStand, moves, says, advice).since(since)
    })
}
