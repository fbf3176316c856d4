//! `SYNC`, as `redis-cli --rdb` sends it: the client gets an RDB file, and then its connection ends.
//!
//! The shell produces the file ([`Action::Export`]) and delivers it in chunks. No replication stream follows, so a client that identifies
//! itself as a replica is refused: it would repeat the full sync forever.

use bytes::Bytes;

use super::Frontend;
use super::backend_features::BackendFeatures;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;
use crate::proxy::clients::{Acceptance, Action, State};
use crate::proxy::process::{ClientId, ClientRef};
use crate::proxy::routing::{Backend, Router};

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

impl<B: BackendFeatures> Frontend<B> {
    /// Delivers export progress to a client. Returns `false` if the client is gone.
    pub fn receive_sync_news(&mut self, client: ClientRef, news: SyncNews) -> bool {
        let Some(request) = self.router.core.clients.find(client).and_then(|client| client.oldest()) else {
            return false;
        };
        match news {
            SyncNews::Bytes(bytes) => {
                self.router.core.clients.output(client.id, self.router.core.env.now()).put_shared(bytes);
                self.router.core.clients.mark_dirty(client.id);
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

/// Starts an export. Returns `Ok` if the client is a replica, which is refused as for `PSYNC`.
pub fn handle_sync<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    spec: &'static CommandSpec,
) -> Result<(), Acceptance> {
    let wish = router.core.clients[id].session.sync_wish();
    if wish.listens && !wish.file_only {
        return Ok(());
    }
    // The file must include the client's own writes, and no other reply may be mixed into it.
    router.core.clients.await_replies(id)?;
    router.core.guard.audit_command(&router.core.clients[id], spec);
    let request = router.allocate_request(id, spec, 0);
    router.core.requests[request].state = State::Scattered;
    router.core.await_answer(request);
    router.core.clients.close_after_replies(id);
    router.core.actions.push(Action::Export(router.core.clients.reference(id), wish));
    Err(Acceptance::Accepted)
}
