//! The part of a node connection's state that pub/sub uses.

use super::link::Links;
use super::registration::Registration;
use crate::net::Moment;
use crate::protocol::internal::pubsub::{FeedPosition, ToHub};
use crate::proxy::process::NodeIndex;

/// The pub/sub state for one node. It survives reconnects.
#[derive(Debug, Default)]
pub struct HubLink {
    /// The connection number, incremented on each connect.
    pub(crate) number: u64,
    /// The time from which the node is fully eligible as a relay.
    pub(crate) warm_at: Moment,
    /// The position reached in the node's relay feed, and whether it still has to be confirmed.
    pub(crate) position: FeedPosition,
    pub(crate) owes_confirmation: bool,
    /// The last index that was confirmed on this connection.
    pub(crate) confirmed: u64,
    pub(crate) synced: u64,
    /// A `Sync` that the node has not answered in time. Fences do not wait for it until it has.
    pub(crate) overdue_sync: u64,
    /// Until this has ended, no feed is followed at the node, and no other `Sync` is sent to it.
    pub(crate) registration: Option<Registration>,
    /// What the worker's topics may take on the node.
    pub(crate) allowance_bytes: Option<usize>,
}

impl HubLink {
    pub const fn number(&self) -> u64 {
        self.number
    }

    pub const fn is_registering(&self) -> bool {
        self.registration.is_some()
    }

    pub const fn note_synced(&mut self, number: u64) {
        self.synced = number;
    }

    pub fn is_warm(&self, now: Moment) -> bool {
        self.warm_at <= now
    }
}

impl Links {
    /// Sends a frame to a node if it is connected. Otherwise the node gets the full state when it reconnects.
    pub(crate) fn send_to_hub(&mut self, node: NodeIndex, frame: ToHub<'_>) {
        if self[node].is_open() {
            self.send(node, |out| frame.frame(out));
        }
    }

    /// Confirms the position in a node's relay feed, or only the indexes up to `limit`.
    #[inline]
    pub(crate) fn confirm_to_hub(&mut self, node: NodeIndex, limit: Option<u64>) {
        let hub = &mut self[node].hub;
        if hub.owes_confirmation && limit.is_none_or(|limit| limit > hub.confirmed) {
            let index = hub.position.index.min(limit.unwrap_or(u64::MAX));
            (hub.confirmed, hub.owes_confirmation) = (index, limit.is_some());
            self.send_to_hub(node, ToHub::Confirm { index });
        }
    }
}
