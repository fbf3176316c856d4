//! The state that all parts of a worker share: its clients, their requests, and the limits on both.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::action::Actions;
use super::answers::AnswerList;
use super::backpressure::Backpressure;
use super::client::Client;
use super::guard::Guard;
use super::load::holds::Holds;
use super::pause::ClientPause;
use super::request::deadline::Deadline;
use super::request::{Answer, Request, RequestKey, Requests, State};
use super::session::Session;
use super::table::{Acceptance, ClientTable};
use super::transaction::memory::TransactionMemory;
use crate::net::Moment;
use crate::protocol::command::CommandSpec;
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::process::{COPY_BYTES_MAX, ClientId, CommandClass, Env, Settings, Shared, WaitedFor, WorkerMemory};
use crate::topology::ShardName;

/// A proxy that can reach its cluster is ready within this time.
const STARTING: Duration = Duration::from_millis(1500);

/// What a backend keeps in each client and in each request.
pub trait BackendState: Sized + Debug + 'static {
    type Client: Debug;
    /// The default is the state of a new request.
    type Request: Debug + Default;

    /// What a slow request waited for, and at which shard. `reply_bytes` is 0 if there is no reply.
    fn waited_for(
        &self,
        core: &Core<Self>,
        request: &Request<Self>,
        reply_bytes: usize,
    ) -> (WaitedFor, Option<ShardName>);
}

/// One worker's clients and requests. It knows no shard and no feature, so everything above it may borrow it.
#[derive(Debug)]
pub struct Core<B: BackendState> {
    pub(crate) env: Env,
    pub(crate) clients: ClientTable<B>,
    /// All unanswered requests.
    pub(crate) requests: Requests<B>,
    pub(crate) backpressure: Backpressure,
    pub(crate) memory: WorkerMemory,
    pub(in crate::proxy) actions: Actions,
    pub(in crate::proxy) guard: Guard,
    pub(in crate::proxy) pause: ClientPause,
    pub(in crate::proxy) transactions: TransactionMemory,
    pub(in crate::proxy) holds: Holds,
    pub(super) answers: AnswerList,
}

impl<B: BackendState> Core<B> {
    /// `internal` is the backend's state for the client that sends the proxy's own requests.
    pub fn new(settings: Settings, shared: Shared, internal: B::Client, now: Moment) -> Self {
        Self {
            clients: ClientTable::new(Client::new(Session::new(0, ReadLevel::Session, now), internal, now)),
            requests: Requests::default(),
            backpressure: Backpressure::new(settings.limits),
            memory: WorkerMemory::new(Arc::clone(&shared.process.client_memory), settings.workers),
            actions: Actions::default(),
            guard: Guard::new(shared.process.access.users(), now),
            pause: ClientPause::default(),
            transactions: TransactionMemory::default(),
            holds: Holds::default(),
            answers: AnswerList::default(),
            env: Env::new(settings, shared, now),
        }
    }

    /// Postpones a client's request, unless it has already waited for `timeout`.
    pub fn postpone_within(&mut self, id: ClientId, timeout: Duration) -> Result<(), Acceptance> {
        let since = self.clients[id].wait_start(self.env.now());
        if self.env.now().since(since) < timeout { Err(self.clients.postpone(id)) } else { Ok(()) }
    }

    pub fn postpone_while_starting(&mut self, id: ClientId) -> Result<(), Acceptance> {
        if self.env.process().uptime() < STARTING { self.postpone_within(id, STARTING) } else { Ok(()) }
    }

    /// Whether a request has to wait for the end of `CLIENT PAUSE`.
    #[inline]
    pub fn is_paused(&self, id: ClientId, spec: &CommandSpec) -> bool {
        self.pause.holds_request(self.env.now(), spec, || &self.clients[id].session)
    }

    /// Schedules a stalled client to resume, if it is within its limits again.
    #[inline]
    pub fn consider_resuming(&mut self, id: ClientId) {
        let stalled = self.clients.get(id).filter(|client| client.stalled && !client.closing);
        if let Some(client) = stalled.filter(|client| self.backpressure.has_room(client, self.env.now())) {
            self.clients.wake(client.reference(id));
        }
    }

    /// Blocks a client until this request is answered, which may take a long time.
    pub fn block(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        (request.answer, request.class) = (Answer::Block, CommandClass::Blocking);
        self.clients[request.client].blocked = Some(key);
        self.env.stats().clients_blocked.add(1);
    }

    /// Stops accepting a client's requests until this one is answered.
    pub fn await_answer(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        if !std::mem::replace(&mut request.delivery.awaited, true) {
            self.clients[request.client].begin_await();
        }
    }

    /// Writes a reply in its final encoding to the output, or stores it until all earlier replies are written.
    #[inline]
    pub fn pass_on(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        if let Some(id) = self.clients.deliver(&mut self.requests, key, body, large, self.env.now()) {
            self.consider_resuming(id);
        }
    }

    /// Like `pass_on`, for a translated reply in a pooled buffer.
    pub fn pass_on_text(&mut self, key: RequestKey, text: Vec<u8>) {
        if text.len() > COPY_BYTES_MAX {
            return self.pass_on(key, &[], Some(Bytes::from(text)));
        }
        self.pass_on(key, &text, None);
        self.clients.recycle(text);
    }

    /// Like `reply_locally`, for bytes that are already in the client's protocol.
    pub fn put_locally(&mut self, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) {
        if self.clients[id].is_answered() {
            self.clients.output(id, self.env.now()).put_with(write);
            return self.clients.mark_dirty(id);
        }
        let request_key = self.requests.allocate(id, self.env.now(), Deadline::unused());
        let request = &mut self.requests[request_key];
        write(&mut request.bytes);
        request.state = State::Ready;
        self.clients[id].enlist(&mut self.requests, request_key);
    }
}
