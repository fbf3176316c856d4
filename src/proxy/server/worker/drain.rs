//! A worker's graceful shutdown: it stops accepting, closes its clients (`proxy/frontend/drain.rs`), and loses no reply.
//!
//! Closing a socket with unread input resets the connection, and the kernel drops unsent data. So a socket is first only shut down for
//! writing, and is closed once everything is delivered. It must not stay open longer: a client that asks for no replies notices only the
//! close.

use std::collections::VecDeque;
use std::io::Read;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use super::Worker;
use super::clients::ClientSocket;
use crate::net::{Moment, descriptors};
use crate::proxy::server::links::BackendLinks;

/// How long clients have to reach a point between requests. This plus the default request deadline fits in the shutdown timeout.
const GOOD_MOMENT_MAX: Duration = Duration::from_secs(2);
/// The interval between checks of whether a socket's output is delivered.
const LINGER: Duration = Duration::from_millis(50);
/// After this time no socket lingers. Its client is not reading, and the proxy must exit.
const LINGERING_MAX: Duration = Duration::from_millis(4500);
/// The maximum number of reads that discard input, per socket and check.
const READS_MAX: usize = 256;

pub(super) struct Drain {
    began: Moment,
    /// Sockets that are shut down for writing, each with the time of its last check.
    lingering: VecDeque<(Moment, TcpStream)>,
}

impl Drain {
    pub(super) fn linger(&mut self, socket: ClientSocket, now: Moment) {
        let stream = socket.stream.try_clone();
        // This sends the TLS `close_notify`.
        drop(socket);
        if let Ok(stream) = stream
            && stream.shutdown(Shutdown::Write).is_ok()
        {
            self.lingering.push_back((now, stream));
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.lingering.is_empty()
    }

    fn close_finished(&mut self, now: Moment, scratch: &mut [u8]) {
        while self.lingering.front().is_some_and(|(looked, _)| now.since(*looked) >= LINGER)
            && let Some((_, mut stream)) = self.lingering.pop_front()
        {
            (0..READS_MAX).take_while(|_| stream.read(scratch).is_ok_and(|count| count > 0)).for_each(drop);
            if descriptors::is_sending(&stream) && now.since(self.began) < LINGERING_MAX {
                self.lingering.push_back((now, stream));
            }
        }
    }
}

impl<B: BackendLinks> Worker<B> {
    pub(super) fn begin_drain(&mut self) {
        if self.drain.is_none() {
            // Clients in the accept backlog already consider themselves connected.
            (0..self.listeners.len()).for_each(|index| self.accept(index));
            // Closing does not end the events of a Unix socket that other workers still have open.
            self.listeners.drain(..).for_each(|listener| self.readiness.unwatch(&listener));
            B::announce_shutdown(&mut self.frontend);
            self.drain = Some(Drain { began: self.now, lingering: VecDeque::new() });
        }
    }

    /// Whether the frontend has dropped all clients, and the actions that close their sockets have run.
    pub(super) fn is_rid_of_clients(&self) -> bool {
        self.frontend.is_drained() && !self.frontend.has_actions()
    }

    /// Closes the clients that are between requests. Runs before replies are flushed.
    #[cold]
    pub(super) fn close_clients_gracefully(&mut self) {
        let Some(drain) = &mut self.drain else { return };
        drain.close_finished(self.now, &mut self.scratch);
        if self.now.since(drain.began) >= GOOD_MOMENT_MAX {
            return self.frontend.drain();
        }
        for id in self.frontend.core().clients.between_requests(self.frontend.core().env.now()) {
            if let Some(socket) = self.clients.get(id.index()).and_then(Option::as_ref) {
                descriptors::send_rest_with_end(&socket.stream);
            }
            self.frontend.close_gracefully(id);
        }
    }
}
