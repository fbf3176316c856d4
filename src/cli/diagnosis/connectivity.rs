//! Detects network partitions. A node that is unreachable from here may be healthy, and a reachable one may be cut off from the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::cli::status::gather::{Gathered, Insights};
use crate::cli::status::membership::has_other_incarnation;
use crate::cluster::scheduler::suspects::{Suspect, Suspects};
use crate::protocol::internal::control::NodeReport;
use crate::protocol::reports::vitals::{ProxySign, ProxyState, TroubleKind};
use crate::topology::compact::CollectMap;
use crate::topology::{NodeName, ShardId};

/// A link that has been down for less time than this is assumed to be reconnecting.
const LINK_DOWN_MS: u64 = 1500;
/// The links of a node with less uptime than this are assumed to be still connecting.
const STARTING_MS: u64 = 3000;

/// Which nodes and proxies can reach each other.
#[derive(Default)]
pub struct Connectivity<'a> {
    /// The nodes that responded, with the data directories that the catalog expects.
    pub members: BTreeMap<&'a NodeName, &'a NodeReport>,
    /// The nodes that responded with another data directory.
    pub strangers: Vec<&'a NodeName>,
    /// The nodes that did not respond but that other nodes can reach, each with those other nodes.
    pub unseen: BTreeMap<&'a NodeName, Vec<&'a NodeName>>,
    /// Partitioned members, each with the peers that it cannot reach. Chosen greedily, so that few members explain all broken links.
    pub cut_off: BTreeMap<&'a NodeName, Vec<&'a NodeName>>,
    /// The proxies that no node hears from and that announced no shutdown, each with the time of last contact.
    pub missed_proxies: Vec<(&'a ProxySign, u64)>,
    /// The proxies that only some nodes hear from, by name, each with the nodes that do not.
    pub cut_proxies: BTreeMap<&'a str, Vec<&'a NodeName>>,
    pub suspects: Suspects,
}

impl<'a> Connectivity<'a> {
    pub fn of(gathered: &'a Gathered, insights: &'a Insights) -> Self {
        let is_member =
            |report: &&NodeReport| gathered.catalog.as_ref().is_none_or(|it| !has_other_incarnation(it, report));
        let members = gathered.reports().filter(is_member).map(|report| (&report.node, report)).collect_map();
        let strangers = gathered.reports().filter(|it| !is_member(it)).map(|report| &report.node).collect();
        let mut connectivity = Self { members, strangers, suspects: gathered.suspects(), ..Self::default() };
        for answer in gathered.answers.iter().filter(|answer| answer.report.is_err()) {
            let node = &answer.target.node;
            for (hearer, _) in insights.iter().filter(|(_, insight)| insight.vitals.heard.contains(node)) {
                connectivity.unseen.entry(node).or_default().push(hearer);
            }
        }
        connectivity.find_cut_off(insights);
        connectivity.find_proxies(insights);
        connectivity
    }

    fn find_cut_off(&mut self, insights: &'a Insights) {
        let settled = |name: &NodeName| self.members.get(name).filter(|it| it.up_ms >= STARTING_MS).map(|it| &it.node);
        let mut down: BTreeMap<&NodeName, BTreeSet<&NodeName>> = BTreeMap::new();
        for (node, insight) in insights.iter().filter_map(|(node, insight)| Some((settled(node)?, insight))) {
            let conditions = insight.vitals.conditions.iter();
            let missed =
                conditions.filter(|it| it.kind == TroubleKind::ProcessGone.name() && it.for_ms >= LINK_DOWN_MS);
            for peer in missed.filter_map(|condition| settled(&NodeName::new(&condition.about))) {
                down.entry(node).or_default().insert(peer);
                down.entry(peer).or_default().insert(node);
            }
        }
        while let Some((&node, _)) = down.iter().min_by_key(|(_, peers)| Reverse(peers.len())) {
            self.cut_off.insert(node, down.remove(node).into_iter().flatten().collect());
            down.retain(|_, peers| !(peers.remove(node) && peers.is_empty()));
        }
    }

    fn find_proxies(&mut self, insights: &'a Insights) {
        let mut signs: BTreeMap<&str, Vec<(&NodeName, &ProxySign, u64)>> = BTreeMap::new();
        for (node, insight) in insights {
            for sign in &insight.vitals.proxies {
                signs.entry(&sign.run_id).or_default().push((node, sign, insight.at_ms.saturating_sub(sign.ago_ms)));
            }
        }
        let serves = |node: &NodeName| {
            self.members.get(node).is_some_and(|it| it.replicas.iter().any(|it| it.shard != ShardId::CATALOG))
        };
        for told in signs.into_values() {
            let Some(&(_, best, heard_ms)) = told.iter().min_by_key(|(_, sign, at)| (sign.state, Reverse(*at))) else {
                continue;
            };
            if best.state >= ProxyState::Silent {
                self.missed_proxies.push((best, heard_ms));
            } else if best.state == ProxyState::Heard {
                let lacking =
                    told.iter().filter(|(_, sign, _)| sign.state >= ProxyState::Silent && sign.ago_ms >= LINK_DOWN_MS);
                for (node, ..) in lacking.filter(|(node, ..)| serves(node)) {
                    self.cut_proxies.entry(&best.name).or_default().push(node);
                }
            }
        }
    }

    /// The suspects, except those that may still be connecting.
    pub fn settled_suspects(&self) -> impl Iterator<Item = (&NodeName, &Suspect)> {
        self.suspects.iter().filter(|(node, _)| self.members.get(node).is_none_or(|it| it.up_ms >= STARTING_MS))
    }

    /// Whether no node hears from the proxy with this run ID.
    pub fn misses(&self, run_id: &str) -> bool {
        self.missed_proxies.iter().any(|(sign, _)| sign.run_id == run_id)
    }
}
