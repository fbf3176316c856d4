//! A worker's end: no new clients, the others are let go (`frontend/parting.rs`), and no reply is lost on its way.
//!
//! A socket that is closed with unread bytes is reset, and the kernel forgets what it has not sent. So a socket is only shut for writing at
//! first, and closed when all has arrived. No later: a client that asks for no replies learns of the end only by that.

use std::collections::VecDeque;
use std::io::Read;
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use super::clients::ClientSocket;
use super::{Port, Worker};
use crate::net::{Moment, descriptors};
use crate::proxy::links::BackendLinks;

/// How long clients have to come to a good moment. With a request's default deadline it is less than a proxy has to end.
const GOOD_MOMENT_MAX: Duration = Duration::from_secs(2);
/// Between two looks whether all has arrived.
const LINGER: Duration = Duration::from_millis(50);
/// From then on no socket lingers. Its client reads nothing, and the proxy has to end.
const LINGERING_MAX: Duration = Duration::from_millis(4500);
/// Reads of what is thrown away, of one socket at one look.
const READS_MAX: usize = 256;

/// What a worker keeps while it ends.
pub(super) struct Drain {
    began: Moment,
    /// Sockets that are shut for writing, and when they were looked at last.
    lingering: VecDeque<(Moment, TcpStream)>,
}

impl Drain {
    pub(super) fn linger(&mut self, socket: ClientSocket, now: Moment) {
        let stream = socket.stream.try_clone();
        // TLS has a last word.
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
            // Who waits to be accepted believes that he is connected.
            Port::ALL.into_iter().for_each(|port| self.accept(port));
            self.listeners = Default::default();
            B::say_farewell(&mut self.engine);
            self.drain = Some(Drain { began: self.now, lingering: VecDeque::new() });
        }
    }

    /// Whether the engine has forgotten all clients, and their sockets are taken away too.
    pub(super) fn is_rid_of_clients(&self) -> bool {
        self.engine.is_drained() && !self.engine.has_actions()
    }

    /// Comes before replies are sent.
    #[cold]
    pub(super) fn let_clients_go(&mut self) {
        let Some(drain) = &mut self.drain else { return };
        drain.close_finished(self.now, &mut self.scratch);
        if self.now.since(drain.began) >= GOOD_MOMENT_MAX {
            return self.engine.drain();
        }
        for key in self.engine.clients_between_requests() {
            if let Some(socket) = self.clients.get(key as usize).and_then(Option::as_ref) {
                descriptors::send_rest_with_end(&socket.stream);
            }
            self.engine.let_go(key);
        }
    }
}
