//! Keeps all links to an address on the server that its heartbeats have checked, because a name can move to another server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::protocol::tarantool::info::Endpoint;

#[derive(Clone, Debug, Default)]
pub struct AddressCheck {
    /// The server that has answered the heartbeats most recently.
    checked: Option<Endpoint>,
    /// Shared by all clones, so that links and the route table can reach the heartbeats.
    is_doubted: Arc<AtomicBool>,
}

impl AddressCheck {
    /// Records who has answered a heartbeat. Returns whether it is another server than before, whose links must then be closed.
    pub fn note_heartbeat(&mut self, endpoint: &Endpoint) -> bool {
        self.checked.replace(endpoint.clone()).is_some_and(|earlier| earlier.uuid != endpoint.uuid)
    }

    /// Fails, and doubts the address, if a new link has reached another server.
    pub fn admit(&self, endpoint: &Endpoint) -> Result<(), String> {
        if self.checked.as_ref().is_some_and(|checked| checked.uuid != endpoint.uuid) {
            self.doubt();
            return Err("another server answers at its address".to_owned());
        }
        Ok(())
    }

    pub const fn checked(&self) -> Option<&Endpoint> {
        self.checked.as_ref()
    }

    /// Makes the heartbeats look the address up again.
    pub fn doubt(&self) {
        self.is_doubted.store(true, Relaxed);
    }

    pub fn take_doubt(&self) -> bool {
        self.is_doubted.swap(false, Relaxed)
    }
}
