//! Whether recovered shards fit on a node beside its healthy ones.

use anyhow::{Result, ensure};

use crate::admin_client::feasibility::{Arrival, Bound, NodeCapacity};
use crate::protocol::prose::size;
use crate::topology::NodeName;

/// Fails if the data does not fit. A cache above its limit, or any node slightly above it, gets only a warning.
pub(super) fn check(capacity: NodeCapacity, node: &NodeName, recovered: u64, others: u64) -> Result<Option<String>> {
    let Some(overflow) = capacity.overflow(recovered + others, Arrival::Recovery) else { return Ok(None) };
    let [recovered, others, limit] = [recovered, others, overflow.limit_bytes].map(size);
    let (bound, cure) = match overflow.bound {
        Bound::Container => ("its container holds at most", "Give it more memory"),
        _ => ("its limit is", "Raise the limit"),
    };
    let excess = format!(
        "node `{node}` would have {recovered} of recovered data beside {others} of its other shards, and {bound} {limit}"
    );
    ensure!(overflow.is_tolerated, "{excess}. {cure}, or delete keys of those shards, and run the command again");
    let effect = if capacity.evicts() { "keys will be evicted" } else { "it will refuse writes that add data" };
    Ok(Some(format!("{excess}, so {effect}")))
}
