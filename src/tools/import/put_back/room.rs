//! Adds up what a restore would give each node, and compares that with the room that a proxy reports.

use anyhow::Result;
use serde::Serialize;

use crate::cluster::client::feasibility::{Arrival, NodeCapacity};
use crate::net::resp_client::server_info::ServerInfo;
use crate::protocol::prose::size;
use crate::protocol::reports::memory::DataSizes;
use crate::protocol::reports::room::NodeRoom;
use crate::tools::import::connection::is_refusal;
use crate::tools::import::job::ImportJob;
use crate::topology::{SLOT_COUNT, Slot};

/// A node that the keys would take past its limit.
#[derive(Clone, Debug, Serialize)]
pub struct Shortfall {
    node: String,
    used_bytes: u64,
    added_bytes: u64,
    limit_bytes: u64,
}

impl Shortfall {
    pub fn text(&self) -> String {
        let [used, added, limit] = [self.used_bytes, self.added_bytes, self.limit_bytes].map(size);
        format!(
            "the keys do not fit: node {} has {used} and would get {added} more, and its limit is {limit}",
            self.node
        )
    }
}

pub struct Room {
    /// The nodes that have a limit.
    nodes: Vec<NodeRoom>,
    /// By slot. Keys that replace larger ones count as negative.
    added_bytes: Vec<i64>,
}

impl Room {
    /// `None` if no node has a limit, or the proxy does not tell.
    pub fn ask(job: &ImportJob) -> Result<Option<Self>> {
        let info = match job.ask(0, &["INFO", "memory", "room"]) {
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
        nodes.retain(|node| node.limit_bytes > 0);
        Ok((!nodes.is_empty()).then(|| Self { nodes, added_bytes: vec![0; SLOT_COUNT] }))
    }

    /// `MEMORY USAGE` gives only the price of a replaced key. Its footprint is taken to be in the same ratio as that of the new one.
    pub fn add(&mut self, slot: Slot, sizes: DataSizes, replaced_price: u64) {
        let mut added_bytes = i128::from(sizes.price_bytes) - i128::from(replaced_price);
        if self.nodes.iter().any(|node| node.counts_footprints) {
            added_bytes = added_bytes * i128::from(sizes.footprint_bytes) / i128::from(sizes.price_bytes.max(1));
        }
        self.added_bytes[slot.index()] += added_bytes as i64;
    }

    pub fn shortfalls(&self) -> Vec<Shortfall> {
        let shortfall = |node: &NodeRoom| {
            let slots = node.slots.iter().cloned().flatten();
            let added: i64 = slots.filter_map(|slot| self.added_bytes.get(usize::from(slot))).sum();
            let added_bytes = added.max(0).cast_unsigned();
            let NodeRoom { used_bytes, limit_bytes, .. } = *node;
            let overflow = NodeCapacity::of_limit(limit_bytes).overflow(used_bytes + added_bytes, Arrival::PutBack);
            let is_short = added_bytes > 0 && overflow.is_some();
            is_short.then(|| Shortfall { node: node.name.clone(), used_bytes, added_bytes, limit_bytes })
        };
        self.nodes.iter().filter_map(shortfall).collect()
    }
}
