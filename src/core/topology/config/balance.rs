//! Leader balancing settings in `shards.toml`: `[balance]`, and a node's `host` and `weight`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use toml::de::DeValue;

use super::parse::{Keys, Reader, Section, shown};
use super::placement::ValidNodes;
use super::{NODE_WEIGHT_MAX, NODES_MAX, NodeConfig};
use crate::topology::balance::Weigh;
use crate::topology::history::PLACEMENT_FROM;

const BALANCE_KEYS: Keys = Keys { first: &["auto", "weigh"], later: &[("leader_zones", PLACEMENT_FROM)] };

/// `[balance]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceConfig {
    /// Whether the cluster balances its leaders and its automatic replicas.
    pub auto: bool,
    pub weigh: Weigh,
    /// The zones that should have the leaders. Empty means all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub leader_zones: BTreeSet<String>,
}

impl Default for BalanceConfig {
    fn default() -> Self {
        Self { auto: true, weigh: Weigh::Leaders, leader_zones: BTreeSet::new() }
    }
}

impl BalanceConfig {
    pub fn prefers_leaders_in(&self, zone: Option<&str>) -> bool {
        self.leader_zones.is_empty() || zone.is_some_and(|zone| self.leader_zones.contains(zone))
    }
}

impl Reader<'_> {
    pub(super) fn balance(&mut self, root: &Section<'_>, nodes: ValidNodes<'_>) -> BalanceConfig {
        let mut balance = BalanceConfig::default();
        let Some(section) = self.table(root, "balance", "[balance]", BALANCE_KEYS) else { return balance };
        if let Some(value) = section.get("auto") {
            match value.get_ref() {
                DeValue::Boolean(auto) => balance.auto = *auto,
                _ => self.wrong_type(value, "auto", "a boolean"),
            }
        }
        if let Some(word) = section.get("weigh").and_then(|value| self.word(value, "weigh")) {
            match [Weigh::Leaders, Weigh::Writes].into_iter().find(|weigh| weigh.name() == word.text) {
                Some(weigh) => balance.weigh = weigh,
                None => self.broken(
                    word.start,
                    format!(
                        "`weigh` is `leaders` (how many) or `writes` (what is written to them), not `{}`",
                        shown(word.text)
                    ),
                ),
            }
        }
        balance.leader_zones = self.leader_zones(&section, nodes);
        balance
    }

    fn leader_zones(&mut self, section: &Section<'_>, nodes: ValidNodes<'_>) -> BTreeSet<String> {
        let mut zones = BTreeSet::new();
        let Some(value) = section.get("leader_zones") else { return zones };
        for item in self.array(value, "leader_zones", ("zone", "an array of zones"), NODES_MAX) {
            let Some(word) = self.word(item, "leader_zones") else { continue };
            let may_lead =
                |node: &NodeConfig| node.zone.as_deref() == Some(word.text) && node.weight > 0 && node.capacity > 0;
            if nodes.is_some_and(|nodes| !nodes.iter().any(may_lead)) {
                let rule = "has no node whose `weight` and `capacity` are above 0: correct its name, or delete it here";
                self.broken(word.start, format!("zone `{}` {rule}", shown(word.text)));
            }
            zones.insert(word.text.to_owned());
        }
        zones
    }

    pub(super) fn node_weight(&mut self, section: &Section<'_>) -> u32 {
        let weight = section.get("weight");
        let weight = weight.and_then(|value| self.integer(value, "weight", 0..=u64::from(NODE_WEIGHT_MAX)));
        weight.map_or(1, |weight| weight as u32)
    }
}
