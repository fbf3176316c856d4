//! The other workers' connection lists, which `CLIENT LIST` and similar commands need.

use crate::frontend::ClientView;

/// The lists that have arrived, by the serial number of the client that requested them.
#[derive(Debug, Default)]
pub struct PeerViews(Vec<(u64, Vec<ClientView>)>);

impl PeerViews {
    pub fn insert(&mut self, serial: u64, views: Vec<ClientView>) {
        self.forget(serial);
        self.0.push((serial, views));
    }

    pub fn get(&self, serial: u64) -> Option<&[ClientView]> {
        self.0.iter().find(|(client, _)| *client == serial).map(|(_, views)| &views[..])
    }

    /// Discards a client's list, which is stale after one use.
    pub fn forget(&mut self, serial: u64) {
        self.0.retain(|(client, _)| *client != serial);
    }
}
