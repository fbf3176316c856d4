//! Node addresses: the one that the cluster has accepted, with the one in the proxy's local file as a fallback.
//!
//! Invariants: the two are tried alternately until the right node answers, which is identified by its data directory. A working connection
//! is kept until a separate probe ([`Action::Probe`](crate::proxy::clients::Action::Probe)) has reached the node at its new address.

use std::collections::HashMap;
use std::time::Duration;

use super::LinkError;
use crate::net::Moment;
use crate::protocol::internal::control::Welcome;
use crate::topology::{Incarnation, NodeName};

/// The interval between probes of the accepted address, while a node is connected at another one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The node addresses in the proxy's local file.
pub type LocalAddresses = HashMap<NodeName, String>;

#[derive(Debug, Default)]
pub struct LinkAddress {
    addr: String,
    /// Connection attempts since the node was last reached.
    attempts: u32,
    /// When the accepted address was last probed, if it differs from `addr`.
    probed: Option<Moment>,
    /// The incarnation that answered, if the catalog does not list it. A newer catalog might.
    unverified: Option<Incarnation>,
}

impl LinkAddress {
    /// Restarts the attempts from the accepted address.
    pub const fn reset(&mut self) {
        self.attempts = 0;
    }

    pub fn is_at(&self, addr: &str) -> bool {
        self.addr == addr
    }

    /// The address for the next connection attempt.
    pub fn next_attempt(&mut self, accepted: &str, local: Option<&String>) -> String {
        self.addr = local.filter(|_| self.attempts % 2 == 1).map_or(accepted, String::as_str).into();
        self.attempts = self.attempts.wrapping_add(1);
        self.probed = None;
        self.addr.clone()
    }

    /// Checks that the node in a handshake is the incarnation that the catalog lists.
    pub fn check_welcome(&mut self, welcome: &Welcome, known: Option<Incarnation>) -> Result<(), LinkError> {
        let is_known = known == Some(welcome.incarnation);
        // A member of this cluster may have a newer catalog than this proxy.
        if known.is_some() && !is_known && welcome.cluster.is_none() {
            return Err(LinkError::Stranger("a node with an uninitialized data directory answers at its address"));
        }
        // A newly started proxy may connect to a node before it learns the nodes' incarnations.
        self.unverified = (!is_known).then_some(welcome.incarnation);
        self.attempts = 0;
        Ok(())
    }

    /// Repeats that check once the node's status shows that it has no newer catalog.
    pub fn check_again(&mut self, known: Incarnation) -> Result<(), LinkError> {
        self.unverified = self.unverified.filter(|unverified| *unverified != known);
        if self.unverified.is_none() {
            return Ok(());
        }
        // Try the local file's address next, if it has one.
        self.attempts = 1;
        Err(LinkError::Stranger("a node with a different data directory answers at its address"))
    }

    /// Returns whether the accepted address must be probed now, because the node is connected at another one.
    pub fn start_probe(&mut self, accepted: &str, now: Moment) -> bool {
        let is_due = !self.is_at(accepted) && self.probed.is_none_or(|since| now.since(since) >= PROBE_INTERVAL);
        if is_due {
            self.probed = Some(now);
        }
        is_due
    }
}
