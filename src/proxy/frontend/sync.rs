//! `SYNC`, as `redis-cli --rdb` sends it: the client gets an RDB file, and then its connection ends.
//!
//! The shell produces the file ([`Action::Export`]) and delivers it in chunks. No replication stream follows, so a client that identifies
//! itself as a replica is refused: it would repeat the full sync forever.

use bytes::Bytes;

use super::Frontend;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;
use crate::proxy::clients::{Action, State};
use crate::proxy::process::{ClientId, ClientRef};
use crate::proxy::routing::{Acceptance, Backend};

/// The progress of an [`Action::Export`].
#[derive(Debug)]
pub enum SyncNews {
    /// Bytes for the client.
    Bytes(Bytes),
    /// The file is complete.
    Done,
    /// The export failed before the client was sent anything but empty lines.
    Refused(String),
    /// The export failed partway.
    Broken,
}

impl<B: Backend> Frontend<B> {
    /// Starts an export. Returns `None` if the client is a replica, which is refused as for `PSYNC`.
    pub fn handle_sync(&mut self, id: ClientId, spec: &'static CommandSpec) -> Option<Acceptance> {
        let wish = self.clients[id].session.sync_wish();
        if wish.listens && !wish.file_only {
            return None;
        }
        // The file must include the client's own writes, and no other reply may be mixed into it.
        if self.clients.wait_for_replies(id) {
            return Some(Acceptance::Later);
        }
        self.guard.audit_command(&self.clients[id], spec);
        let request = self.allocate_request(id, spec, 0);
        self.requests[request].state = State::Scattered;
        self.await_answer(request);
        self.clients.close_after_replies(id);
        self.actions.push(Action::Export(self.clients.reference(id), wish));
        Some(Acceptance::Accepted)
    }

    /// Delivers export progress to a client. Returns `false` if the client is gone.
    pub fn receive_sync_news(&mut self, client: ClientRef, news: SyncNews) -> bool {
        let Some(request) = self.clients.find(client).and_then(|client| client.oldest()) else { return false };
        match news {
            SyncNews::Bytes(bytes) => {
                self.clients.output(client.id, self.env.now()).put_shared(bytes);
                self.clients.mark_dirty(client.id);
            }
            SyncNews::Done => self.answer_with(request, Vec::new()),
            SyncNews::Refused(reason) => {
                let mut reply = Vec::new();
                ReplyWriter::new(&mut reply, false).error(&format!("ERR SYNC failed: {reason}"));
                self.answer_with(request, reply);
            }
            SyncNews::Broken => self.close_client(client.id),
        }
        true
    }
}
