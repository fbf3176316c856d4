//! Leader balancing settings in `shards.toml`: `[balance]`, and a node's `host` and `weight`.

use serde::{Deserialize, Serialize};
use toml::de::DeValue;

use super::NODE_WEIGHT_MAX;
use super::parse::{Keys, Reader, Section, shown};
use crate::topology::balance::Weigh;

const BALANCE_KEYS: Keys = Keys::of_first_release(&["auto", "weigh"]);

/// `[balance]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceConfig {
    /// Whether the cluster balances its leaders automatically.
    pub auto: bool,
    pub weigh: Weigh,
}

impl Default for BalanceConfig {
    fn default() -> Self {
        Self { auto: true, weigh: Weigh::Leaders }
    }
}

impl Reader<'_> {
    pub(super) fn balance(&mut self, root: &Section<'_>) -> BalanceConfig {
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
        balance
    }

    pub(super) fn node_weight(&mut self, section: &Section<'_>) -> u32 {
        let weight = section.get("weight");
        let weight = weight.and_then(|value| self.integer(value, "weight", 0..=u64::from(NODE_WEIGHT_MAX)));
        weight.map_or(1, |weight| weight as u32)
    }
}
