//! The last step of a turn: one write per socket that has output.
//!
//! A short write is not retried in the same turn: the socket counts as blocked until it is writable again. Replies to clients are sent
//! immediately. Before writing to nodes, the thread may pause and poll once more to batch more requests (`write_coalescing`).

use std::io::{ErrorKind, IoSlice, Write};
use std::net::TcpStream;

use super::Worker;
use super::client_tls::Transport;
use crate::net::readiness::send;
use crate::protocol::prose::os_reason;
use crate::proxy::clients::Outbox;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{ClientId, NodeIndex};
use crate::proxy::server::links::BackendLinks;

/// Sockets whose send buffers were full and are writable again.
#[derive(Debug, Default)]
pub struct Unblocked {
    pub(super) clients: Vec<ClientId>,
    pub(super) nodes: Vec<NodeIndex>,
}

impl<B: BackendLinks> Worker<B> {
    pub(super) fn flush_nodes(&mut self) {
        let mut nodes = self.frontend.dirty_nodes();
        nodes.append(&mut self.unblocked.nodes);
        for node in &nodes {
            if let Err(error) = self.flush_node(*node) {
                self.link_broke(*node, &LinkError::Socket(os_reason(&error)));
            }
        }
        self.frontend.reuse_dirty_nodes(nodes);
    }

    fn flush_node(&mut self, node: NodeIndex) -> std::io::Result<()> {
        let Some(link) = self.links.get_mut(node.at()).filter(|link| !link.blocked) else { return Ok(()) };
        if link.tls.is_some() {
            return self.flush_tls_link(node);
        }
        let Some(stream) = &mut link.stream else { return Ok(()) };
        while !link.blocked {
            let output = self.frontend.node_output(node);
            if output.is_empty() {
                break;
            }
            let (sent, is_full) = write_once(stream, output)?;
            link.blocked = is_full;
            if sent > 0 {
                self.frontend.node_sent(node, sent);
            }
        }
        Ok(())
    }

    pub(super) fn flush_clients(&mut self) {
        if self.drain.is_some() {
            self.close_clients_gracefully();
        }
        let mut ids = self.frontend.dirty_clients();
        ids.append(&mut self.unblocked.clients);
        for id in &ids {
            if self.flush_client(*id).is_err() {
                self.client_broke(*id);
            }
        }
        self.frontend.reuse_dirty_clients(ids);
    }

    #[inline]
    fn flush_client(&mut self, id: ClientId) -> std::io::Result<()> {
        let Some(socket) = self.clients.get_mut(id.index()).and_then(Option::as_mut) else { return Ok(()) };
        if !matches!(socket.transport, Transport::Plain) {
            return self.flush_tls_client(id);
        }
        let mut sent_any = false;
        while !socket.blocked {
            let Some(output) = self.frontend.client_output(id) else { return Ok(()) };
            if output.is_empty() {
                // The client may only be waiting for this call to be closed.
                if !sent_any {
                    self.frontend.client_sent(id, 0);
                }
                break;
            }
            let (sent, is_full) = write_once(&mut socket.stream, output)?;
            (socket.blocked, sent_any) = (is_full, true);
            // A write of zero bytes is no evidence that the client is reading.
            if sent > 0 {
                self.frontend.client_sent(id, sent);
            }
        }
        Ok(())
    }
}

/// The socket writer for TLS. It writes a single record with `send`, which is cheaper than `writev`.
pub struct Sender<'a>(pub &'a TcpStream);

impl Write for Sender<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        send(self.0, bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> std::io::Result<usize> {
        if let [only] = slices { self.write(only) } else { self.0.write_vectored(slices) }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Converts `WouldBlock` to `Ok(true)` and success to `Ok(false)`, and passes other errors on.
pub fn is_blocked(outcome: std::io::Result<()>) -> std::io::Result<bool> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
        other => other.map(|()| false),
    }
}

/// Writes once. Returns the bytes sent, and whether the socket is now full, in which case an event follows when it is writable.
#[inline]
fn write_once(stream: &mut TcpStream, outbox: &Outbox) -> std::io::Result<(usize, bool)> {
    loop {
        let (length, result) = match outbox.contiguous() {
            Some(bytes) => (bytes.len(), send(stream, bytes)),
            None => {
                outbox.with_slices(|slices| (slices.iter().map(|it| it.len()).sum(), stream.write_vectored(slices)))
            }
        };
        match result {
            Ok(sent) => return Ok((sent, sent < length)),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok((0, true)),
            Err(error) => return Err(error),
        }
    }
}
