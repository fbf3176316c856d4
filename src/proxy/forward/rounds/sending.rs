//! Sends a worker's requests about rounds. They belong to no client, and bypass the clients' queues.

use std::time::Duration;

use super::round::Sent;
use crate::net::Moment;
use crate::protocol::internal::frame::{ReadLevel, RequestHead};
use crate::protocol::internal::request_kind::RequestKind;
use crate::proxy::clients::RequestKey;
use crate::proxy::leaders::Nodes;
use crate::proxy::process::ShardIndex;
use crate::topology::{Epoch, LogIndex, Selection};

/// The clients that a node is told these requests come from. It keeps each client's requests in order, and a verdict must not wait behind
/// a stage whose keys are on disk.
const STAGING_CLIENT: u64 = u64::MAX;
const DECIDING_CLIENT: u64 = u64::MAX - 1;

#[derive(Debug, Default)]
pub struct Sender {
    serial: u32,
    generation: u32,
}

impl Sender {
    /// Whether a request ID is one of these, which name no record.
    pub const fn has_issued(id: u64) -> bool {
        RequestKey(id as u32).some().is_none()
    }

    /// After a refusal, a node accepts only the requests of a later generation.
    pub const fn note_refusal(&mut self) {
        self.generation = self.generation.wrapping_add(1);
    }

    /// Sends a request to a shard's leader. Returns `None` if none is known.
    pub fn send(
        &mut self,
        nodes: &mut Nodes,
        shard: ShardIndex,
        (kind, body): (RequestKind, &[u8]),
        (now, timeout): (Moment, Duration),
    ) -> Option<Sent> {
        let node = nodes.routing.leader_node(shard)?;
        self.serial = self.serial.wrapping_add(1);
        let head = RequestHead {
            id: u64::from(self.serial) << 32 | u64::from(RequestKey::NONE.0),
            shard: nodes.routing.shard(shard).id,
            client: if kind == RequestKind::Stage { STAGING_CLIENT } else { DECIDING_CLIENT },
            generation: self.generation,
            resp3: false,
            selection: Selection::DEFAULT,
            level: ReadLevel::Strong,
            slot: None,
            epoch: Epoch(0),
            remaining_ms: timeout.as_millis() as u32,
            floor: LogIndex(0),
            kind,
        };
        nodes.links.for_output(node).put_request(&head, body, None);
        Some(Sent { id: head.id, node, at: now })
    }
}
