//! The pool of reusable records for unanswered requests, and for replies that wait for earlier ones.
//!
//! A record's buffer holds the request until it is answered, so that it can be retried. It then holds the reply until all earlier replies
//! have been written. Records keep their buffers, so the steady state allocates nothing.
//! Invariant: (key, serial) identifies one use of a record, and is invalid after [`Requests::free`].

pub mod deadline;
pub mod key_set;
mod sources;

use std::sync::Arc;

use bytes::Bytes;

use self::deadline::Deadline;
use super::core::BackendState;
use super::transaction::ReplyPlan;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandRow};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::script::Sha;
use crate::proxy::process::{COPY_BYTES_MAX, Callee, ClientId, CommandClass, INTERNAL_CLIENT, ShardIndex};
use crate::proxy::routing::Scatter;
use crate::topology::{Selection, Slot};

/// A buffer that has grown past this size is dropped when its record is freed.
const KEPT_BYTES_MAX: usize = 1024;

/// The index of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestKey(pub u32);

impl RequestKey {
    /// No record: the end of a list.
    pub const NONE: Self = Self(u32::MAX);

    /// The record, if there is one.
    #[inline]
    pub const fn some(self) -> Option<Self> {
        if self.0 == u32::MAX { None } else { Some(self) }
    }
}

/// The stage of a request's life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The record is not in use.
    Free,
    /// It waits until it can be sent to its shard.
    Waiting,
    /// It was put into the output of a connection to its shard.
    InFlight,
    /// It was refused, and waits for the responses to all requests that were sent after it.
    Refused,
    /// Its parts are in flight.
    Scattered,
    /// It has left its queue, and its answer is [listed](super::answers).
    Answered,
    /// The buffer holds the reply.
    Ready,
}

/// How the answer is handled.
#[derive(Debug)]
pub enum Answer {
    /// It is sent to the client unchanged.
    Plain,
    /// It is a part of the request in this record.
    Part(RequestKey),
    /// The replies to the parts are merged.
    Scatter(Box<Scatter>),
    /// These keys are watched from now on.
    Watch(Vec<Box<[u8]>>),
    /// The replies to connection commands are interleaved with the shard's replies.
    Exec(Box<ReplyPlan>),
    /// It needs script-specific handling.
    Script(crate::proxy::clients::request::ScriptAnswer),
    /// It is distributed to the items of a batch. Their calls may lack the sources of these scripts.
    Batch(Box<[std::sync::Arc<crate::proxy::process::Callee>]>),
    /// It is a `PUBLISH` or `SPUBLISH` that waits for its client's earlier requests.
    Deferred,
    /// The request has failed with this error, and only cleans up. The client gets the error, unless that fails too.
    Failed(Box<[u8]>),
    /// Its client is blocked until it comes.
    Block,
    /// The backend sent the request for its own purposes, and keeps the answer.
    Backend,
}

/// The kind of a script-related request, which determines how its answer is handled.
#[derive(Debug)]
pub enum ScriptAnswer {
    /// A call, which may have to be retried with its source, or on another shard.
    Call(Arc<Callee>),
    /// A registry lookup. No client gets the answer.
    Lookup,
    /// A batch of scripts offered to the registry. No client gets the answer.
    Offers,
    /// A `SCRIPT LOAD` of a script that was not known here.
    Loaded(Sha),
    /// Libraries were changed.
    Changed,
    /// A `SCRIPT FLUSH`.
    Flushed,
    /// A `SCRIPT LOAD` inside a transaction.
    Queued,
}

/// How a client is answered.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivery {
    /// Whether the client wants no reply.
    pub muted: bool,
    /// Whether the client's later requests wait for this answer.
    pub awaited: bool,
    /// Whether the answer changes which tasks are freed when the client disconnects.
    pub changes_attached_tasks: bool,
    /// Whether it may publish through the log, so that its reply has to wait for the subscribers' workers.
    pub publishes: bool,
    /// Whether it only keeps later replies back, until the registry has the script of an `EVAL`.
    pub is_placeholder: bool,
    /// For a checked read, its number in its client's run. Its reply is held until the run releases it.
    pub read_number: Option<u16>,
    /// Whether its replica, or those of all its parts, have found its keys unchanged.
    pub is_unchanged: bool,
}

/// One request, or one part of one.
#[derive(Debug)]
pub struct Request<B: BackendState> {
    serial: u32,
    pub state: State,
    pub answer: Answer,
    pub client: ClientId,
    /// The next request in the client's reply order.
    pub next: RequestKey,
    pub shard: ShardIndex,
    /// The slot of its first key, where it has keys.
    pub slot: Option<Slot>,
    /// Whether it was dispatched with keys in further slots.
    pub is_multi_slot: bool,
    pub write: bool,
    /// Whether it runs a script that may access undeclared keys, and would then be rerun under locks.
    pub may_stray: bool,
    pub resp3: bool,
    /// The client's database.
    pub selection: Selection,
    pub level: ReadLevel,
    /// The weaker level that suffices while its shard has no reachable leader.
    pub fallback: Option<ReadLevel>,
    pub delivery: Delivery,
    /// For metrics.
    pub class: CommandClass,
    pub command: CommandRow,
    /// When it arrived.
    pub accepted_at: Moment,
    pub deadline: Deadline,
    /// The bytes that it counts toward its client's in-flight limit.
    pub cost_bytes: usize,
    /// The request, then the reply.
    pub bytes: Vec<u8>,
    /// Replaces `bytes` for a large request or reply.
    pub large: Option<Bytes>,
    pub backend: B::Request,
}

impl<B: BackendState> Request<B> {
    fn blank() -> Self {
        Self {
            // Start at 1, so that no ID is zero.
            serial: 1,
            state: State::Free,
            answer: Answer::Plain,
            client: INTERNAL_CLIENT,
            next: RequestKey::NONE,
            shard: ShardIndex(0),
            slot: None,
            is_multi_slot: false,
            write: false,
            may_stray: false,
            resp3: false,
            selection: Selection::DEFAULT,
            level: ReadLevel::Session,
            fallback: None,
            delivery: Delivery::default(),
            class: CommandClass::Read,
            command: CommandId::Get.row(),
            accepted_at: Moment::default(),
            deadline: Deadline::unused(),
            cost_bytes: 0,
            bytes: Vec::new(),
            large: None,
            backend: B::Request::default(),
        }
    }

    /// The id of this use of the record, which is at `key`.
    #[inline]
    pub fn id(&self, key: RequestKey) -> u64 {
        u64::from(self.serial) << 32 | u64::from(key.0)
    }

    /// Sets a read level that holds during an outage too.
    pub const fn require_level(&mut self, level: ReadLevel) {
        self.level = level;
        self.fallback = None;
    }

    /// Sets whether it goes through the log, where the command table does not say so.
    pub const fn set_write(&mut self, write: bool) {
        self.write = write;
        self.class = if write { CommandClass::Write } else { CommandClass::Read };
    }

    /// Rules out the read level `any`.
    pub fn require_session(&mut self) {
        if self.level == ReadLevel::Strong {
            self.fallback = self.fallback.and(Some(ReadLevel::Session));
        } else {
            self.require_level(ReadLevel::Session);
        }
    }

    /// The request's or the reply's bytes.
    #[inline]
    pub fn body(&self) -> &[u8] {
        self.large.as_deref().unwrap_or(&self.bytes)
    }

    /// Whether its record is in use, and has no reply yet.
    pub const fn is_pending(&self) -> bool {
        !matches!(self.state, State::Free | State::Ready)
    }

    /// The body of a command or an `EXEC`, tagged with its format.
    pub fn request_body(&self) -> RequestBody<'_> {
        if matches!(self.answer, Answer::Exec(_)) {
            RequestBody::Transaction(self.body())
        } else {
            RequestBody::Command(self.body())
        }
    }

    /// Whether its reply may be much larger than the request.
    #[inline]
    pub fn has_unbounded_reply(&self) -> bool {
        !self.write || matches!(self.answer, Answer::Script(_) | Answer::Exec(_)) || self.command.id().returns_values()
    }

    /// Stores the request in the record. `large` holds the same bytes, if they are already in a shared buffer.
    #[inline]
    pub fn fill(&mut self, bytes: &[u8], large: Option<Bytes>) {
        if bytes.len() > COPY_BYTES_MAX {
            self.large = Some(large.unwrap_or_else(|| Bytes::copy_from_slice(bytes)));
        } else {
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Like `fill`, but takes ownership of the bytes.
    pub fn fill_with(&mut self, bytes: Vec<u8>) {
        if bytes.len() > COPY_BYTES_MAX {
            self.large = Some(Bytes::from(bytes));
        } else {
            (self.bytes, self.large) = (bytes, None);
        }
    }

    /// The state of its parts.
    ///
    /// # Panics
    /// If the request is not split.
    pub fn scatter_mut(&mut self) -> &mut Scatter {
        let Answer::Scatter(scatter) = &mut self.answer else { unreachable!("it is in parts") };
        scatter
    }

    /// Replaces the request by its reply, which waits for its turn.
    #[inline]
    pub fn keep_reply(&mut self, body: &[u8], large: Option<Bytes>) {
        self.bytes.clear();
        self.state = State::Ready;
        self.large = large;
        if self.large.is_none() {
            self.bytes.extend_from_slice(body);
        }
    }
}

#[derive(Debug)]
pub struct Requests<B: BackendState> {
    records: Vec<Request<B>>,
    free: Vec<u32>,
}

impl<B: BackendState> Default for Requests<B> {
    fn default() -> Self {
        Self { records: Vec::new(), free: Vec::new() }
    }
}

impl<B: BackendState> Requests<B> {
    /// Allocates a record for a new request.
    #[inline]
    pub fn allocate(&mut self, client: ClientId, accepted_at: Moment, deadline: Deadline) -> RequestKey {
        let key = match self.free.pop() {
            Some(key) => key,
            None => {
                self.records.push(Request::blank());
                self.records.len() as u32 - 1
            }
        };
        let request = &mut self.records[key as usize];
        request.state = State::Waiting;
        request.client = client;
        request.next = RequestKey::NONE;
        request.slot = None;
        request.write = false;
        request.may_stray = false;
        request.fallback = None;
        request.delivery = Delivery::default();
        request.accepted_at = accepted_at;
        request.deadline = deadline;
        request.cost_bytes = 0;
        RequestKey(key)
    }

    /// Returns a record to the pool, and invalidates its ID.
    #[inline]
    pub fn free(&mut self, key: RequestKey) {
        let request = &mut self.records[key.0 as usize];
        debug_assert_ne!(request.state, State::Free);
        request.state = State::Free;
        request.serial = request.serial.wrapping_add(1);
        request.backend = B::Request::default();
        if !matches!(request.answer, Answer::Plain) {
            request.answer = Answer::Plain;
        }
        if request.large.is_some() {
            request.large = None;
        }
        if request.bytes.capacity() > KEPT_BYTES_MAX {
            request.bytes = Vec::new();
        } else {
            request.bytes.clear();
        }
        self.free.push(key.0);
    }

    /// The request ID to use in frames.
    pub fn id(&self, key: RequestKey) -> u64 {
        self[key].id(key)
    }

    /// Gives the request a new ID, so that a late answer to the old ID is ignored.
    pub fn change_id(&mut self, key: RequestKey) {
        self[key].serial = self[key].serial.wrapping_add(1);
    }

    /// Prepares an answered request to be dispatched again, under a new ID.
    pub fn restart(&mut self, key: RequestKey) -> &mut Request<B> {
        self.change_id(key);
        let request = &mut self[key];
        (request.state, request.backend) = (State::Waiting, B::Request::default());
        request
    }

    /// The record with this ID, if the ID is still valid.
    #[inline]
    pub fn find(&self, id: u64) -> Option<RequestKey> {
        let key = id as u32;
        let request = self.records.get(key as usize)?;
        if planted::is(Bug::RepliesSwapped) && request.state != State::Free {
            return Some(RequestKey(key));
        }
        (request.state != State::Free && u64::from(request.serial) == id >> 32).then_some(RequestKey(key))
    }

    /// A request, and those behind it in its client's reply order.
    pub fn chain_from(&self, first: Option<RequestKey>) -> impl Iterator<Item = RequestKey> {
        std::iter::successors(first, |key| self[*key].next.some())
    }

    pub const fn used(&self) -> usize {
        self.records.len() - self.free.len()
    }

    pub fn select(&self, matches: impl Fn(&Request<B>) -> bool) -> Vec<RequestKey> {
        let used =
            self.records.iter().enumerate().filter(|(_, request)| request.state != State::Free && matches(request));
        used.map(|(key, _)| RequestKey(key as u32)).collect()
    }
}

impl<B: BackendState> std::ops::Index<RequestKey> for Requests<B> {
    type Output = Request<B>;
    #[inline]
    fn index(&self, key: RequestKey) -> &Request<B> {
        &self.records[key.0 as usize]
    }
}

impl<B: BackendState> std::ops::IndexMut<RequestKey> for Requests<B> {
    #[inline]
    fn index_mut(&mut self, key: RequestKey) -> &mut Request<B> {
        &mut self.records[key.0 as usize]
    }
}

impl<B: BackendState> Request<B> {
    /// Whether it has nothing left to do at any shard.
    pub(crate) fn is_done_or_placeholder(&self) -> bool {
        self.state == State::Ready || self.delivery.is_placeholder
    }
}
