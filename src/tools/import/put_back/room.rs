//! Adds up what a restore would give each node, and compares that with the room that a proxy reports.

use std::collections::BTreeMap;

use anyhow::Result;
use serde::Serialize;

use crate::cluster::client::feasibility::{Arrival, NodeCapacity};
use crate::net::resp_client::server_info::ServerInfo;
use crate::protocol::prose::size;
use crate::protocol::reports::memory::DataSizes;
use crate::protocol::reports::room::NodeRoom;
use crate::tools::import::connection::is_refusal;
use crate::tools::import::job::ImportJob;
use crate::topology::{SLOT_COUNT, Slot, TargetDatabase};

/// A limit that the keys would exceed.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum Shortfall {
    Node { node: String, used_bytes: u64, added_bytes: u64, limit_bytes: u64 },
    Quota { database: TargetDatabase, added_bytes: u64, quota_bytes: u64 },
}

impl Shortfall {
    pub const fn cure(&self) -> &'static str {
        match self {
            Self::Node { .. } => {
                "Raise the limit, delete keys, or restore fewer with --match. With --force, other keys are evicted, or \
                 the command stops when the cluster is full"
            }
            Self::Quota { .. } => "Raise the quota, name another target, or restore fewer keys with --match",
        }
    }

    pub fn text(&self) -> String {
        match *self {
            Self::Node { ref node, used_bytes, added_bytes, limit_bytes } => {
                let [used, added, limit] = [used_bytes, added_bytes, limit_bytes].map(size);
                format!(
                    "the keys do not fit: node {node} has {used} and would get {added} more, and its limit is {limit}"
                )
            }
            Self::Quota { database, added_bytes, quota_bytes } => {
                let [added, quota] = [added_bytes, quota_bytes].map(size);
                format!("the keys do not fit: database {database} would get {added}, and its quota is {quota}")
            }
        }
    }
}

pub struct Room {
    /// The quota of each target that has one, and what it would get. A proxy does not know what a database holds already.
    quotas: BTreeMap<TargetDatabase, (u64, i64)>,
    counts_footprints: bool,
    /// The nodes that have a limit.
    nodes: Vec<NodeRoom>,
    /// By slot. Keys that replace larger ones count as negative.
    added_bytes: Vec<i64>,
}

impl Room {
    /// `None` if no node has a limit and no target a quota, or the proxy does not tell.
    pub fn ask(job: &ImportJob) -> Result<Option<Self>> {
        let info = match job.ask_anywhere(&["INFO", "memory", "room"]) {
            Err(error) if is_refusal(&error) => {
                tracing::warn!("it is not known whether the keys fit: {error:#}");
                return Ok(None);
            }
            reply => ServerInfo::of(reply?)?,
        };
        let mut nodes = Vec::from_iter((0..).map_while(|number| NodeRoom::parse(info.text(&format!("node_{number}")))));
        if nodes.is_empty() && info.number("maxmemory") > 0 {
            tracing::warn!("it is not known whether the keys fit: the proxy has no `INFO room`");
        }
        let counts_footprints = nodes.iter().any(|node| node.counts_footprints);
        nodes.retain(|node| node.limit_bytes > 0);
        let quotas = job.map.pairs().map(|(_, target)| (target, (info.number(&format!("quota_{target}")), 0)));
        let quotas = BTreeMap::from_iter(quotas.filter(|(_, (bytes, _))| *bytes > 0));
        let is_limited = !nodes.is_empty() || !quotas.is_empty();
        Ok(is_limited.then(|| Self { quotas, counts_footprints, nodes, added_bytes: vec![0; SLOT_COUNT] }))
    }

    /// `MEMORY USAGE` gives only the price of a replaced key. Its footprint is taken to be in the same ratio as that of the new one.
    pub fn add(&mut self, database: TargetDatabase, slot: Slot, sizes: DataSizes, replaced_price: u64) {
        let mut added_bytes = i128::from(sizes.price_bytes) - i128::from(replaced_price);
        if self.counts_footprints {
            added_bytes = added_bytes * i128::from(sizes.footprint_bytes) / i128::from(sizes.price_bytes.max(1));
        }
        self.added_bytes[slot.index()] += added_bytes as i64;
        if let Some((_, added)) = self.quotas.get_mut(&database) {
            *added += added_bytes as i64;
        }
    }

    pub fn shortfalls(&self) -> Vec<Shortfall> {
        let shortfall = |node: &NodeRoom| {
            let slots = node.slots.iter().cloned().flatten();
            let added: i64 = slots.filter_map(|slot| self.added_bytes.get(usize::from(slot))).sum();
            let added_bytes = added.max(0).cast_unsigned();
            let NodeRoom { used_bytes, limit_bytes, .. } = *node;
            let overflow = NodeCapacity::of_limit(limit_bytes).overflow(used_bytes + added_bytes, Arrival::PutBack);
            let is_short = added_bytes > 0 && overflow.is_some();
            is_short.then(|| Shortfall::Node { node: node.name.clone(), used_bytes, added_bytes, limit_bytes })
        };
        let of_quota = |(&database, &(quota_bytes, added)): (&TargetDatabase, &(u64, i64))| {
            let added_bytes = added.max(0).cast_unsigned();
            (added_bytes > quota_bytes).then_some(Shortfall::Quota { database, added_bytes, quota_bytes })
        };
        self.nodes.iter().filter_map(shortfall).chain(self.quotas.iter().filter_map(of_quota)).collect()
    }
}
