//! Routes the frames of an accepted connection: requests and peer messages to the engines of their shards, pub/sub frames to the hub, and
//! all others to the main thread.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

use bytes::Bytes;

use super::inbox::{Event, Requests};
use super::{Batches, Dialect, Engines, Note, Outlet};
use crate::net::Moment;
use crate::node::answers::{Answers, Ticket};
use crate::node::engine::long::join_piece;
use crate::node::memory::traffic::Arrival;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{Assembler, FrameError, Kind, RequestHead, split_frame, split_numbered};
use crate::protocol::internal::term_check::TermCheck;
use crate::protocol::wire::Wire;
use crate::topology::{LogTime, ShardId};

/// The largest accepted message: the largest value, plus space for its command.
const MESSAGE_BYTES_MAX: usize = 600 << 20;
/// What is kept of a request that does not fit the memory. It includes any head.
const HEAD_BYTES_MAX: usize = 1 << 10;
/// What a frame for the main thread counts as, in addition to its payload.
pub const NOTE_BYTES: usize = size_of::<Note>();

/// The result of routing some input.
#[derive(Debug, Default)]
pub struct Routed {
    pub consumed: usize,
    /// Whether it stopped before the last complete frame.
    pub is_paused: bool,
    /// The first message of a snapshot transfer or a backup, which takes over the connection.
    pub transfer: Option<(Kind, Vec<u8>)>,
}

pub struct Router {
    engines: Engines,
    outlet: Arc<Outlet>,
    batches: Batches,
    assembler: Assembler,
    arrival: Arrival,
    /// The part of a long Raft message that has arrived so far.
    long: Vec<u8>,
    /// The engines that have yet to check the peer's `Acknowledged`. No later frame is passed on until all have (C6).
    /// So a link that reconnects waits for the node's slowest engine.
    checks: Arc<AtomicUsize>,
}

impl Router {
    pub fn new(engines: Engines, outlet: Arc<Outlet>, now: Moment) -> Self {
        outlet.hear(now);
        let (batches, assembler) =
            (Batches::new(engines.clone(), Arc::clone(&outlet)), Assembler::new(MESSAGE_BYTES_MAX));
        Self {
            engines,
            outlet,
            batches,
            assembler,
            arrival: Arrival::default(),
            long: Vec::new(),
            checks: Arc::default(),
        }
    }

    /// Whether to route more input. When a pause ends, the outlet wakes the connection's task, unless that task ends it by writing.
    pub fn wants_input(&self) -> bool {
        !self.outlet.is_backlogged() && !self.is_checking()
    }

    fn is_checking(&self) -> bool {
        self.checks.load(Acquire) > 0 && !planted::is(Bug::AcknowledgedUnchecked)
    }

    /// Routes the complete frames at the start of `bytes`. If it pauses, call it again with the rest once it wants input.
    ///
    /// # Errors
    /// A frame is malformed, and the connection must be closed.
    pub fn route(&mut self, bytes: &[u8], now: Moment, wall: LogTime) -> Result<Routed, FrameError> {
        self.outlet.hear(now);
        let mut uses_hub = false;
        let routed = self.split(bytes, &mut uses_hub, now, wall);
        if uses_hub {
            self.engines.hub().turn(now, wall);
            self.engines.note_activity();
        }
        self.batches.post(now);
        routed
    }

    fn split(&mut self, bytes: &[u8], uses_hub: &mut bool, now: Moment, wall: LogTime) -> Result<Routed, FrameError> {
        let mut routed = Routed::default();
        while let Some(frame) = split_frame(&bytes[routed.consumed..])? {
            routed.consumed += frame.consumed;
            let Some(message) = self.assembler.push(frame)? else {
                if frame.kind == Kind::Request && !self.arrival.add(frame.payload.len(), self.engines.traffic()) {
                    self.assembler.skip_rest(HEAD_BYTES_MAX);
                }
                continue;
            };
            let (kind, payload) = (message.kind, message.payload);
            let is_assembled = payload.len() > frame.payload.len();
            let shard = || split_numbered(payload).map(|(shard, _)| ShardId(shard));
            match kind {
                Kind::Request if self.outlet.dialect == Dialect::Proxy => {
                    let shard = RequestHead::shard_of(payload)?;
                    if self.arrival.has_begun() {
                        self.pass_long_request(shard)?;
                    } else {
                        self.batches.request(shard, payload.len(), |out| out.extend_from_slice(payload));
                    }
                    continue;
                }
                Kind::Request => return Err(FrameError::Malformed("request")),
                Kind::Raft => {
                    let shard = shard()?;
                    let payload =
                        if is_assembled { self.assembler.take().into() } else { Bytes::copy_from_slice(payload) };
                    self.batches.event(shard, Event::Raft(payload));
                }
                Kind::LongRaft => {
                    if let Some(whole) = join_piece(&mut self.long, payload, MESSAGE_BYTES_MAX)? {
                        self.batches.event(ShardId(split_numbered(&whole)?.0), Event::Raft(whole));
                    }
                }
                Kind::Move | Kind::CrossShard | Kind::Reads | Kind::EvictionTarget => {
                    let shard = shard()?;
                    let payload = if is_assembled { self.assembler.take() } else { payload.to_vec() };
                    self.batches.event(shard, Event::Message(kind, payload));
                }
                Kind::TermChecks => {
                    for check in payload.chunks(TermCheck::BYTES) {
                        let shard = TermCheck::decoded(check).ok_or(FrameError::Malformed("term check"))?.shard;
                        self.batches.term_check(shard, check);
                    }
                }
                Kind::Messages => {
                    *uses_hub = true;
                    self.engines.hub().take(&self.outlet, payload, now, wall)?;
                }
                Kind::Acknowledged if payload.is_empty() => {}
                Kind::Acknowledged => {
                    let payload = payload.into();
                    self.check(&payload);
                    routed.is_paused = true;
                    break;
                }
                Kind::Snapshot | Kind::Backup => {
                    routed.transfer = Some((kind, payload.to_vec()));
                    break;
                }
                _ => {
                    self.outlet.enqueued(NOTE_BYTES + payload.len());
                    self.engines.tell(Note::Frame(Arc::clone(&self.outlet), kind, payload.to_vec()));
                }
            }
            self.assembler.release();
        }
        Ok(routed)
    }

    /// Passes on a request that has arrived in pieces, or has it refused in its turn if they were dropped.
    fn pass_long_request(&mut self, shard: ShardId) -> Result<(), FrameError> {
        let payload = self.assembler.take();
        let Some(reason) = self.arrival.end(self.engines.traffic()) else {
            self.batches.add(shard, Requests::One(payload));
            return Ok(());
        };
        let RequestHead { id, client, generation, .. } = RequestHead::decode(&payload)?.0;
        let outlet = Arc::clone(&self.outlet);
        self.batches.call(shard, move |it| {
            let ticket = Ticket { client, generation, ..it.answers.ticket(&outlet, id, shard) };
            it.answers.arrive(ticket, |answers| answers.refuse(ticket, reason, None));
        });
        Ok(())
    }

    /// Has all engines compare their replicas with what the peer remembers of them.
    fn check(&self, acknowledged: &Arc<[u8]>) {
        self.checks.fetch_add(self.engines.count(), AcqRel);
        for engine in 0..self.engines.count() {
            let (acknowledged, checks, outlet) = (acknowledged.clone(), self.checks.clone(), self.outlet.clone());
            self.engines.post_to(engine, move |scope| {
                scope.engine.peer_reminds(&acknowledged);
                if !scope.engine.is_rolled_back() && checks.fetch_sub(1, AcqRel) == 1 {
                    outlet.wake();
                }
            });
        }
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.arrival.end(self.engines.traffic());
    }
}
