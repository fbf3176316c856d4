//! Fault tolerance: the single failures that would cost a working Raft group its quorum.
//!
//! A failure takes one node, one host or one zone. Loopback addresses do not count as a host, since the operator knows that they are one
//! machine.

use std::collections::BTreeMap;

use super::health::ShardHealth;
use super::troubles::subject;
use crate::topology::config::REPLICAS_SAFE;
use crate::topology::config::hosts::is_loopback;
use crate::topology::{Catalog, NodeRecord};

/// Why one failure would stop a group.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Weakness {
    /// It is configured with this many replicas, fewer than three.
    FewReplicas(usize),
    /// Too many of its replicas are learners, far behind, or not working.
    FewCaughtUp,
    /// It has no majority without this host or zone.
    Shares(&'static str, String),
}

impl Weakness {
    fn of(shard: &ShardHealth<'_>, catalog: &Catalog) -> Option<Self> {
        // During an election no replica has a leader, so count the live voters instead.
        let voters = if shard.leader.is_some() { &shard.working } else { &shard.living };
        let able = voters.iter().filter(|node| !shard.behind.contains(node) && !shard.full.contains(node));
        let able: Vec<&NodeRecord> = able.filter_map(|node| catalog.nodes.get(*node)).collect();
        let spare = able.len().saturating_sub(shard.majority());
        if spare == 0 {
            let wanted = shard.record.replicas.len();
            return Some(if wanted < REPLICAS_SAFE { Self::FewReplicas(wanted) } else { Self::FewCaughtUp });
        }
        let hosts = able.iter().map(|node| node.host()).filter(|host| !is_loopback(host)).map(|host| ("host", host));
        let zones = able.iter().filter_map(|node| Some(("zone", node.zone.clone()?)));
        let mut domains: BTreeMap<_, usize> = BTreeMap::new();
        hosts.chain(zones).for_each(|domain| *domains.entry(domain).or_default() += 1);
        domains.into_iter().find(|(_, voters)| *voters > spare).map(|((kind, name), _)| Self::Shares(kind, name))
    }

    fn says(&self, subject: &str) -> String {
        match self {
            Self::FewReplicas(1) => format!("one more failure stops {subject} (only one replica)"),
            Self::FewReplicas(_) => format!("one more failure stops {subject} (two replicas, and both are needed)"),
            Self::FewCaughtUp => format!("one more failure stops {subject} (too few voters are caught up)"),
            Self::Shares(kind, name) => format!("one more failure stops {subject} (that of {kind} {name})"),
        }
    }

    const fn advice(&self) -> &'static str {
        match self {
            Self::FewReplicas(_) => "give each shard and the catalog three replicas on different machines",
            Self::FewCaughtUp => "stop no node until all replicas are voters and have caught up",
            Self::Shares(..) => "spread the replicas over three hosts and, if you use zones, three zones",
        }
    }
}

/// Describes the groups that would not survive every single failure: one sentence and one remedy for each cause.
pub fn weak_points<'a, 'b: 'a>(
    shards: impl Iterator<Item = &'a ShardHealth<'b>>,
    catalog: &Catalog,
) -> Vec<(String, &'static str)> {
    let mut groups: BTreeMap<Weakness, Vec<&ShardHealth<'_>>> = BTreeMap::new();
    for shard in shards {
        if let Some(weakness) = Weakness::of(shard, catalog) {
            groups.entry(weakness).or_default().push(shard);
        }
    }
    groups.iter().map(|(weakness, shards)| (weakness.says(&subject(shards)), weakness.advice())).collect()
}
