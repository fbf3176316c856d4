//! The limit on a proxy's sockets, which clients and their links share.
//!
//! Invariant: a client is admitted only if all admitted clients can still open a link for each of their routes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

#[derive(Debug)]
pub struct SocketLimit {
    sockets_max: usize,
    free: Arc<Semaphore>,
    clients: Arc<AtomicUsize>,
}

#[derive(Debug)]
pub struct ClientPermit {
    _socket: OwnedSemaphorePermit,
    clients: Arc<AtomicUsize>,
}

impl SocketLimit {
    pub fn new(sockets_max: usize) -> Self {
        Self { sockets_max, free: Arc::new(Semaphore::new(sockets_max)), clients: Arc::default() }
    }

    pub fn clients_max(&self, links_per_client: usize) -> usize {
        (self.sockets_max / (1 + links_per_client)).max(1)
    }

    pub fn admit_client(&self, links_per_client: usize) -> Option<ClientPermit> {
        let _socket = Arc::clone(&self.free).try_acquire_owned().ok()?;
        let clients_max = self.clients_max(links_per_client);
        self.clients.try_update(Relaxed, Relaxed, |clients| (clients < clients_max).then_some(clients + 1)).ok()?;
        Some(ClientPermit { _socket, clients: Arc::clone(&self.clients) })
    }

    /// It can fail after an edit has added groups, or while former leaders finish their calls.
    pub fn admit_link(&self) -> Option<SemaphorePermit<'_>> {
        self.free.try_acquire().ok()
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let before = self.clients.fetch_sub(1, Relaxed);
        debug_assert!(before > 0, "only admitted clients leave");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_room_for_their_links() {
        let limit = SocketLimit::new(100);
        let mut clients = Vec::from_iter(std::iter::from_fn(|| limit.admit_client(4)));
        let links = Vec::from_iter(std::iter::from_fn(|| limit.admit_link()));
        assert_eq!((clients.len(), links.len()), (20, 80));
        clients.pop();
        assert!(limit.admit_client(4).is_some());
    }
}
