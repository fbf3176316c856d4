//! Keeps a worker's clients within the [memory](crate::proxy::process::limits::memory) of their process (docs/internals/containers.md).
//!
//! Invariant: a client that holds no more than an equal part is neither held back nor closed, so one that stalls harms no other.

use std::cmp::Reverse;
use std::time::Duration;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::net::Moment;
use crate::protocol::errors;
use crate::proxy::clients::{Client, Codec, MemoryTurn};
use crate::proxy::process::{ClientId, INTERNAL_CLIENT, Mark};
use crate::proxy::routing::Backend;

/// A client that does not use its turn for this long loses it.
const SILENT_AFTER: Duration = Duration::from_millis(100);
/// A client that neither reads its replies nor completes its request for this long has stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// The least that a client is expected to take in its turn.
const TURN_BYTES_MIN: usize = 64 << 10;
/// While memory is critical, each round closes 1/N of the clients.
const CLOSED_ONE_IN: usize = 32;

impl<B: Backend> Client<B> {
    /// What it holds besides its unanswered requests.
    /// Shared messages count once it has stalled, because it then keeps them alive.
    fn buffered_bytes(&self, now: Moment) -> usize {
        let output_bytes = if self.has_stalled(now) { self.output.held_bytes() } else { self.output.own_bytes() };
        self.input.len() + self.transaction_bytes + output_bytes
    }

    /// How long it has sent nothing although it may.
    fn silent_for(&self, now: Moment) -> Duration {
        if self.stalled || !self.is_answered() { Duration::ZERO } else { now.since(self.heard) }
    }

    fn has_stalled(&self, now: Moment) -> bool {
        let idle = if self.output.is_empty() { self.silent_for(now) } else { now.since(self.progress) };
        idle >= STALLED_AFTER
    }
}

impl<B: BackendFeatures> Frontend<B> {
    /// Counts bytes that have arrived, after they were handled.
    #[inline]
    pub fn note_input(&mut self, bytes: usize) {
        if self.router.core.memory.add_input(bytes) {
            self.review_memory();
        }
    }

    /// The same for a client's input.
    #[inline]
    pub(super) fn note_input_of(&mut self, id: ClientId, bytes: usize) {
        if let Some(part_bytes) = self.router.core.memory.part_bytes() {
            self.hold_if_heavy(id, part_bytes);
        }
        self.note_input(bytes);
    }

    #[cold]
    fn hold_if_heavy(&mut self, id: ClientId, part_bytes: usize) {
        let Some(client) = self.router.core.clients.get_mut(id) else { return };
        client.heard = self.router.core.env.now();
        if client.memory_turn == MemoryTurn::Ordinary
            && client.buffered_bytes(self.router.core.env.now()) + client.in_flight_bytes() > part_bytes
        {
            self.set_memory_turn(id, MemoryTurn::Waiting);
        }
    }

    /// Measures what the clients hold, and decides which of them continue. Any that it closes stay until the turn settles.
    #[cold]
    pub(super) fn review_memory(&mut self) {
        let was_tight = self.router.core.memory.part_bytes().is_some();
        let feature_bytes = self.features.messages().map_or(0, |it| it.listener_bytes());
        self.router.core.memory.set_listener_bytes(self.router.backend.listener_bytes() + feature_bytes);
        let mut holders = Vec::new();
        if self.router.core.memory.is_limited() || was_tight {
            for (id, client) in self.router.core.clients.iter().filter(|(id, _)| *id != INTERNAL_CLIENT) {
                let bytes = self.bytes_held_by(id);
                if bytes > 0 || client.memory_turn != MemoryTurn::Ordinary {
                    holders.push((id, bytes));
                }
            }
        }
        let core = &mut self.router.core;
        let cursor_bytes = core.env.server_state().cursors.bytes() / core.env.settings().workers.max(1);
        core.memory.publish(
            cursor_bytes + holders.iter().map(|(_, bytes)| bytes).sum::<usize>(),
            holders.len(),
            core.env.now(),
        );
        let part_bytes = core.memory.part_bytes().unwrap_or(usize::MAX);
        holders.retain(|&(id, bytes)| {
            if !was_tight {
                self.router.core.clients[id].heard = self.router.core.env.now();
            }
            if bytes <= part_bytes {
                self.set_memory_turn(id, MemoryTurn::Ordinary);
            }
            bytes > part_bytes
        });
        holders.sort_unstable_by_key(|(_, bytes)| Reverse(*bytes));
        self.shed_holders(&mut holders);
        self.router.core.review_reply_queue();
        self.grant_turns(&holders);
    }

    fn bytes_held_by(&self, id: ClientId) -> usize {
        let client = &self.router.core.clients[id];
        let requests = std::iter::successors(client.oldest(), |key| self.router.core.requests[*key].next.some());
        let request_bytes: usize = requests.map(|key| self.router.core.received_bytes(key)).sum();
        client.buffered_bytes(self.router.core.env.now()) + request_bytes + client.order.held_bytes()
    }

    /// Closes a few clients of a process whose memory is critical: those that hold the most, or else the newest. What a connection takes
    /// besides its requests and replies is not known, so the caller measures again before it closes more.
    #[cold]
    pub fn close_for_memory(&mut self) {
        let open = self.router.core.clients.iter().filter(|(id, _)| *id != INTERNAL_CLIENT);
        let mut ranked =
            Vec::from_iter(open.map(|(id, client)| (self.bytes_held_by(id) / TURN_BYTES_MIN, client.serial, id)));
        ranked.sort_unstable_by_key(|(turns, serial, _)| Reverse((*turns, *serial)));
        let heavy = ranked.iter().take_while(|(turns, ..)| *turns > 0).count();
        let count = if heavy > 0 { heavy } else { ranked.len() }.div_ceil(CLOSED_ONE_IN);
        let closed = ranked[..count].iter().filter(|(.., id)| self.router.core.clients.close_at_once(*id)).count();
        self.router.core.env.stats().memory_disconnects.add(closed as u64);
        if closed > 0 {
            tracing::warn!(closed, "clients disconnected: the proxy is critically short of memory");
        }
    }

    /// Closes stalled clients while memory is full, and others as a last resort. `heavy` starts with the largest.
    fn shed_holders(&mut self, heavy: &mut Vec<(ClientId, usize)>) {
        for is_last_resort in [false, true] {
            heavy.retain(|&(id, bytes)| {
                let is_shed = if is_last_resort {
                    !self.router.core.memory.fits(0, Mark::Last) && self.router.core.memory.is_heavy()
                } else {
                    !self.router.core.memory.fits(0, Mark::Full)
                        && self.router.core.clients[id].has_stalled(self.router.core.env.now())
                };
                if is_shed {
                    self.shed(id, bytes);
                }
                !is_shed
            });
        }
    }

    /// Lets as many clients continue as memory allows. Those with unanswered requests free some by waiting.
    fn grant_turns(&mut self, heavy: &[(ClientId, usize)]) {
        let mut has_progress = false;
        let mut mark = Mark::Reserve;
        let mut first_refused = None;
        for &(id, bytes) in heavy {
            let client = &self.router.core.clients[id];
            let wanted_bytes = client.input_wanted.saturating_sub(client.input.len()).max(TURN_BYTES_MIN);
            // Many clients send a whole pipeline before they read, so one that does not read needs turns too.
            let is_reading =
                !client.output.is_empty() && self.router.core.env.now().since(client.progress) < SILENT_AFTER;
            let turn = if client.blocked.is_some() || client.silent_for(self.router.core.env.now()) >= SILENT_AFTER {
                MemoryTurn::Ordinary
            } else if is_reading || !client.is_answered() && client.output.is_empty() {
                has_progress = true;
                MemoryTurn::Waiting
            } else if self
                .router
                .core
                .memory
                .fits(wanted_bytes, if client.output.is_empty() { mark } else { Mark::Full })
            {
                self.router.core.memory.reserve(wanted_bytes);
                if client.output.is_empty() {
                    has_progress = true;
                    mark = Mark::Full;
                }
                MemoryTurn::Granted
            } else {
                first_refused.get_or_insert((id, bytes));
                MemoryTurn::Waiting
            };
            self.set_memory_turn(id, turn);
        }
        if self.router.core.memory.stays_jammed(first_refused.is_some() && !has_progress, self.router.core.env.now()) {
            let stalled = heavy
                .iter()
                .copied()
                .find(|(id, _)| self.router.core.clients[*id].has_stalled(self.router.core.env.now()));
            let (id, bytes) = stalled.or(first_refused).expect("a client waits");
            self.shed(id, bytes);
        }
    }

    fn set_memory_turn(&mut self, id: ClientId, turn: MemoryTurn) {
        let core = &mut self.router.core;
        let client = &mut core.clients[id];
        let was_waiting = std::mem::replace(&mut client.memory_turn, turn) == MemoryTurn::Waiting;
        if turn != MemoryTurn::Waiting && was_waiting {
            client.heard = core.env.now();
            self.router.backend.output_sent(core, id);
            core.consider_resuming(id);
        } else if turn == MemoryTurn::Waiting && !client.stalled && client.blocked.is_none() {
            core.clients.stall(id, core.env.stats());
        }
    }

    /// Frees what a client holds. If that is only an incomplete request, it keeps its connection.
    fn shed(&mut self, id: ClientId, bytes: usize) {
        self.router.core.memory.release(bytes);
        let client = &self.router.core.clients[id];
        let is_midway = matches!(&client.codec, Codec::Resp(parser) if parser.is_midway());
        if is_midway && client.input.len() == bytes && !client.closing {
            self.skip_request(id);
            self.router.core.clients[id].memory_turn = MemoryTurn::Granted;
            self.router.core.clients.revisit(id, self.router.core.env.stats());
        } else if client.is_skipping() && client.input.len() == bytes {
            self.set_memory_turn(id, MemoryTurn::Granted);
        } else if self.router.core.clients.close_at_once(id) {
            self.router.core.env.stats().memory_disconnects.add(1);
            let client = self.router.core.clients[id].serial;
            tracing::warn!(client, held_bytes = bytes, "client disconnected: its memory is needed for other clients");
        }
    }

    /// Answers the incomplete request at the start of a client's input with an error, and has it dropped as it arrives.
    #[cold]
    pub(super) fn skip_request(&mut self, id: ClientId) {
        self.router.core.env.stats().memory_refusals.add(1);
        let client = &mut self.router.core.clients[id];
        client.codec = Codec::Skipping(Box::default());
        client.input_wanted = 0;
        if client.session.in_multi() {
            client.session.transaction_mut().make_broken();
        }
        self.router.fail_locally(id, errors::PROXY_MEMORY);
    }

    /// Drops the next piece of that request, and returns its length.
    #[cold]
    pub(super) fn skip_input(&mut self, id: ClientId, input: &[u8]) -> usize {
        let codec = &mut self.router.core.clients[id].codec;
        let Codec::Skipping(skipper) = codec else { unreachable!("a request is being skipped") };
        let Some(skipped) = skipper.skip(input) else {
            self.router.core.clients.close_after_replies(id);
            return input.len();
        };
        if skipper.is_done() {
            *codec = Codec::default();
        }
        skipped
    }
}
