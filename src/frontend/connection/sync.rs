//! `SYNC`, as `redis-cli --rdb` sends it: the client gets an RDB file, and then its connection ends.
//!
//! The shell makes the file ([`Action::Export`]) and brings it piece by piece. No stream of commands follows, so who says that it is a
//! replica is refused: it would load all data again and again.

use bytes::Bytes;

use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::{Action, Backend, Frontend, Taken};
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;

/// What a client has said before `SYNC`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncWish {
    /// It takes a file that ends with a mark, so the length need not be known beforehand.
    pub takes_mark: bool,
    /// It wants nothing but libraries of functions.
    pub functions_only: bool,
    /// It listens for clients, as a replica does.
    pub listens: bool,
    /// It wants no commands behind the file.
    pub file_only: bool,
}

/// What comes of an [`Action::Export`].
#[derive(Debug)]
pub enum SyncNews {
    /// Bytes for the client.
    Bytes(Bytes),
    /// That was all.
    Done,
    /// There is no file, and the client was sent nothing but empty lines.
    Refused(String),
    /// The rest will not come.
    Broken,
}

impl<B: Backend> Frontend<B> {
    /// None: the client is a replica, and is refused as with `PSYNC`.
    pub fn take_sync(&mut self, key: u32, spec: &'static CommandSpec) -> Option<Taken> {
        let wish = self.clients[key as usize].session.sync_wish();
        if wish.listens && !wish.file_only {
            return None;
        }
        // Its own writes belong in the file, and nothing else among its bytes.
        if self.must_drain(key) {
            return Some(Taken::Later);
        }
        self.audit_command(key, spec);
        let request = self.claim_whole(key, spec, 0);
        self.requests[request].state = State::Scattered;
        self.await_answer(request);
        self.end_client(key);
        self.actions.push(Action::Export(key, self.clients[key as usize].id, wish));
        Some(Taken::Yes)
    }

    /// Passes on what has come for a client (place and id). `false`: it is gone.
    pub fn take_sync_news(&mut self, key: u32, id: u64, news: SyncNews) -> bool {
        let client = self.clients.get(key as usize).filter(|client| client.id == id);
        let Some(request): Option<RequestKey> = client.and_then(|client| client.first.some()) else { return false };
        match news {
            SyncNews::Bytes(bytes) => {
                self.output(key).put_shared(bytes);
                self.mark_client(key);
            }
            SyncNews::Done => self.answer_with(request, Vec::new()),
            SyncNews::Refused(reason) => {
                let mut reply = Vec::new();
                ReplyWriter::new(&mut reply, false).error(&format!("ERR SYNC failed: {reason}"));
                self.answer_with(request, reply);
            }
            SyncNews::Broken => self.close_client(key),
        }
        true
    }
}
