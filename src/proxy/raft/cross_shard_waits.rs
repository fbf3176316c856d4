//! Blocking commands whose keys span several shards (docs/internals/transactions.md).
//!
//! No shard holds such a wait. The proxy *looks* at all the keys, and *takes* from a non-empty one with an ordinary write that has a write
//! ID. While all are empty, it *listens* to them with long polls. Looking and listening change nothing, so those requests may be lost or
//! abandoned at any time.
//!
//! Invariants:
//! - A timeout ends looking and listening, but never a take that was sent. Otherwise the client would get nil and the element would be
//!   lost.
//! - A wait has requests of only one stage at a time.

use std::time::Duration;

use super::RaftShards;
use super::request::PendingKind;
use crate::frontend::capabilities::Supported;
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::frontend::routing::route::command_of;
use crate::frontend::stats::metrics::CommandClass;
use crate::frontend::{ClientId, Frontend};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, KeyPlace};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{NOTHING_CAME, Taking, for_one_key, is_nothing, taking};
use crate::protocol::queue_parts::PartedName;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::integer;
use crate::protocol::resp::request::{Args, Span, request_of};
use crate::protocol::{deadlines, errors};

/// After this many empty long polls the client looks again, because it is not notified when a group is destroyed.
const LEASES_MAX: usize = 5;

/// The state of a client's cross-shard wait.
#[derive(Debug)]
pub struct CrossShardWait {
    /// The client's original request. Its body is the command, with each `$` replaced once its ID is known.
    whole: RequestKey,
    until: Option<Moment>,
    ending: Option<CancelHow>,
    stage: WaitStage,
    /// The current stage's unanswered requests, each with the index of its key.
    parts: Vec<(RequestKey, usize)>,
    /// The result of looking at each key: whether it exists and, for a stream, its last ID.
    seen: Vec<Option<Vec<u8>>>,
    /// Whether it has reached the listening stage. Timeouts are deferred until then, so even the shortest one finds existing elements.
    has_listened: bool,
    leases: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitStage {
    Looking,
    /// Taking from one key, or from all with a cross-shard transaction.
    Taking {
        is_of_one: bool,
    },
    Listening,
}

impl CrossShardWait {
    /// Whether `request` is this wait's request, and no take is in flight.
    pub fn may_be_answered(&self, request: RequestKey) -> bool {
        self.whole == request && !matches!(self.stage, WaitStage::Taking { .. })
    }
}

/// A blocking command.
struct Command {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    spec: &'static CommandSpec,
    taking: Option<Taking>,
    /// The argument positions of the keys that it waits for.
    positions: Vec<usize>,
}

impl Command {
    fn of(bytes: &[u8]) -> Self {
        let mut spans = Vec::new();
        let (spec, args) = command_of(bytes, &mut spans).expect("it was accepted as a command");
        let awaited = if taking(spec) == Some(Taking::Moving) { 1 } else { usize::MAX };
        let positions = spec.key_positions(args).take(awaited).collect();
        Self { bytes: bytes.into(), spans, spec, taking: taking(spec), positions }
    }

    fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    fn key(&self, number: usize) -> &[u8] {
        self.args().get(self.positions[number])
    }

    /// The read that checks whether a key is non-empty. Not for streams.
    fn look_at(&self, number: usize) -> Vec<u8> {
        request_of(&[if self.is_of_tasks() { b"TASK.READY" } else { b"EXISTS" }, self.key(number)])
    }

    fn is_of_tasks(&self) -> bool {
        self.spec.id == CommandId::TaskTake
    }

    fn is_of_streams(&self) -> bool {
        self.taking == Some(Taking::Streams)
    }
}

impl Frontend<RaftShards> {
    /// Starts a cross-shard wait for a request that is in no queue.
    pub(super) fn wait_cross_shard(&mut self, whole: RequestKey, until: Option<Moment>, ending: Option<CancelHow>) {
        let request = &mut self.requests[whole];
        request.state = State::Scattered;
        let (id, stage, parts, seen) = (request.client, WaitStage::Looking, Vec::new(), Vec::new());
        let client = &mut self.clients[id];
        let wait = CrossShardWait { whole, until, ending, stage, parts, seen, has_listened: false, leases: 0 };
        client.backend.wait_cross_shard = Some(Box::new(wait));
        self.backend.wait_ends.timeouts.extend(until.map(|until| (until, client.reference(id))));
        let command = self.command_of(id);
        // A busy task queue has tasks in every part, so looking at all of them first would be wasted work.
        let is_likely =
            command.is_of_tasks() && PartedName::of(command.key(0)).is_some() && self.has_leader(id, &command, 0);
        if !(is_likely && self.take_from(id, &command, 0)) {
            self.look(id);
        }
    }

    fn has_leader(&mut self, id: ClientId, command: &Command, number: usize) -> bool {
        let whole = self.wait_of(id).whole;
        let (slot, routing) =
            (self.requests[whole].selection.database.slot(command.key(number)), &self.backend.routing);
        routing.owner(slot).and_then(|shard| routing.leader_node(shard)).is_some()
    }

    /// Takes from one key. Returns `false` if the command has no single-key form.
    fn take_from(&mut self, id: ClientId, command: &Command, number: usize) -> bool {
        let Some(request) = for_one_key(command.spec, command.args(), command.positions[number]) else { return false };
        self.wait_of(id).stage = WaitStage::Taking { is_of_one: true };
        // Inside a transaction the command does not block.
        let mut body = Vec::new();
        transaction::put(&mut body, std::iter::empty(), &request);
        self.launch_stage(id, command, number, PendingKind::Transaction, body);
        true
    }

    fn wait_of(&mut self, id: ClientId) -> &mut CrossShardWait {
        self.clients[id].backend.wait_cross_shard.as_mut().expect("its client waits")
    }

    fn command_of(&mut self, id: ClientId) -> Command {
        let whole = self.wait_of(id).whole;
        Command::of(self.requests[whole].body())
    }

    fn look(&mut self, id: ClientId) {
        let command = self.command_of(id);
        let wait = self.wait_of(id);
        if let Some(how) = wait.ending.filter(|_| wait.has_listened) {
            return self.end_unserved(id, how);
        }
        (wait.stage, wait.seen) = (WaitStage::Looking, vec![None; command.positions.len()]);
        // Task workers continue with the queues whose shards have a leader.
        let mut numbers = Vec::from_iter(0..command.positions.len());
        numbers.retain(|number| !command.is_of_tasks() || self.has_leader(id, &command, *number));
        for number in if numbers.is_empty() { vec![0] } else { numbers } {
            let read = if command.is_of_streams() {
                request_of(&[b"XREVRANGE", command.key(number), b"+", b"-", b"COUNT", b"1"])
            } else {
                command.look_at(number)
            };
            self.launch_stage(id, &command, number, PendingKind::Command, read);
        }
    }

    /// Chooses the next stage once all keys have been looked at.
    fn choose(&mut self, id: ClientId) {
        let mut command = self.command_of(id);
        if command.is_of_streams() {
            command = self.fix_ids(id, &command);
        }
        let wait = self.wait_of(id);
        let found = wait.seen.iter().position(Option::is_some);
        // Only a shard can validate the options of these commands.
        let has_options = command.spec.keys.iter().any(|keys| matches!(keys.place, KeyPlace::Counted { .. }));
        let has_listened = wait.has_listened;
        if found.is_some_and(|number| command.taking == Some(Taking::First) && self.take_from(id, &command, number)) {
            return;
        }
        if found.is_some() || command.is_of_streams() || has_options && !has_listened {
            self.wait_of(id).stage = WaitStage::Taking { is_of_one: false };
            self.launch_stage(
                id,
                &command,
                0,
                PendingKind::CrossShard { is_transaction: false },
                command.bytes.clone(),
            );
        } else {
            self.listen(id);
        }
    }

    /// Replaces each `$` with its stream's last ID, so that entries added between two long polls are not missed.
    fn fix_ids(&mut self, client_id: ClientId, command: &Command) -> Command {
        let wait = self.wait_of(client_id);
        let mut words: Vec<&[u8]> = command.args().from(0).collect();
        for (position, seen) in command.positions.iter().zip(&wait.seen) {
            if let (Some(id @ &mut b"$"), Some(last)) = (words.get_mut(position + command.positions.len()), seen)
                && !command.spec.is_write()
            {
                *id = last;
            }
        }
        let (fixed, whole) = (request_of(&words), wait.whole);
        let command = Command::of(&fixed);
        self.requests[whole].fill_with(fixed);
        command
    }

    fn listen(&mut self, id: ClientId) {
        let command = self.command_of(id);
        let wait = self.wait_of(id);
        if let Some(how) = wait.ending {
            return self.end_unserved(id, how);
        }
        (wait.stage, wait.has_listened, wait.leases) = (WaitStage::Listening, true, 0);
        (0..command.positions.len()).for_each(|number| self.listen_to(id, &command, number));
    }

    fn listen_to(&mut self, id: ClientId, command: &Command, number: usize) {
        let read = if command.is_of_streams() {
            let last = self.wait_of(id).seen[number].as_deref().unwrap_or(b"0");
            request_of(&[b"XREAD", b"COUNT", b"1", b"STREAMS", command.key(number), last])
        } else {
            command.look_at(number)
        };
        self.launch_stage(id, command, number, PendingKind::Listen, read);
    }

    /// Sends one request of a stage to the shard of a key.
    fn launch_stage(&mut self, id: ClientId, command: &Command, number: usize, kind: PendingKind, body: Vec<u8>) {
        let whole = self.wait_of(id).whole;
        // A pop must outlast a failover, because an unknown outcome would lose the element.
        let is_take = !matches!(kind, PendingKind::Command | PendingKind::Listen);
        let is_pop = is_take && command.spec.is_write();
        let patience =
            if is_pop { deadlines::LONGEST - Duration::from_secs(5) } else { self.settings.limits.request_deadline };
        let part = self.requests.claim(id, self.now, self.now + patience);
        let whole = &self.requests[whole];
        let (selection, resp3, known) = (whole.selection, whole.resp3, whole.shard);
        let slot = selection.database.slot(command.key(number));
        let request = &mut self.requests[part];
        (request.shard, request.slot) = (self.backend.routing.owner(slot).unwrap_or(known), Some(slot));
        (request.answer, request.class, request.command) =
            (Answer::Backend(Supported), CommandClass::Blocking, command.spec.row());
        (request.write, request.selection, request.resp3) = (is_take, selection, resp3 && is_take);
        request.level = if kind == PendingKind::Listen { ReadLevel::Any } else { ReadLevel::Strong };
        (request.backend.kind, request.backend.leader_only) = (kind, kind == PendingKind::Listen);
        request.fill_with(body);
        self.wait_of(id).parts.push((part, number));
        self.enter_queue(part);
    }

    /// Handles the reply to a request of the current stage.
    pub(super) fn stage_answered(&mut self, part: RequestKey, answer: &[u8]) {
        let key = self.requests[part].client;
        self.requests.free(part);
        let wait = self.wait_of(key);
        let Some((_, number)) = wait.parts.extract_if(.., |(other, _)| *other == part).next() else { return };
        match wait.stage {
            WaitStage::Looking => {
                wait.seen[number] = seen_in(answer);
                if wait.parts.is_empty() {
                    self.choose(key);
                }
            }
            WaitStage::Listening if answer == NOTHING_CAME && wait.leases < LEASES_MAX * wait.seen.len() => {
                wait.leases += 1;
                let command = self.command_of(key);
                self.listen_to(key, &command, number);
            }
            WaitStage::Listening => {
                self.withdraw_stage(key);
                self.look(key);
            }
            WaitStage::Taking { is_of_one } => {
                let reply = answer.strip_prefix(b"*1\r\n").filter(|_| is_of_one).unwrap_or(answer);
                // A blocked client keeps waiting during an outage.
                let is_unsent = reply.strip_prefix(b"-").is_some_and(errors::is_not_executed);
                if is_unsent || is_of_one && is_nothing(reply) {
                    wait.has_listened |= is_unsent;
                    self.look(key);
                } else if is_nothing(reply) {
                    self.listen(key);
                } else {
                    self.end_wait_cross_shard(key, reply);
                }
            }
        }
    }

    /// Cancels a wait after a timeout or `CLIENT UNBLOCK`.
    pub(super) fn cancel_wait_cross_shard(&mut self, id: ClientId, how: CancelHow) {
        let Some(wait) = self.clients[id].backend.wait_cross_shard.as_mut() else { return };
        wait.ending = Some(how);
        let mut is_taking = matches!(wait.stage, WaitStage::Taking { .. });
        if planted::is(Bug::PopTimedOutEarly) {
            is_taking = false;
        }
        if wait.has_listened && !is_taking {
            self.end_unserved(id, how);
        }
    }

    fn end_unserved(&mut self, id: ClientId, how: CancelHow) {
        let (whole, mut reply) = (self.wait_of(id).whole, Vec::new());
        let mut writer = ReplyWriter::new(&mut reply, self.requests[whole].resp3);
        if how == CancelHow::Unblocked {
            writer.error(errors::UNBLOCKED)
        } else {
            writer.null_array()
        }
        self.end_wait_cross_shard(id, &reply);
    }

    pub(super) fn end_wait_cross_shard(&mut self, id: ClientId, reply: &[u8]) {
        let whole = self.wait_of(id).whole;
        self.forget_wait_cross_shard(id);
        self.doubt_floors(id);
        self.answer(whole, reply, None);
    }

    /// Drops a client's cross-shard wait, if it has one.
    pub(super) fn forget_wait_cross_shard(&mut self, id: ClientId) {
        let Some(until) = self.clients[id].backend.wait_cross_shard.as_ref().map(|wait| wait.until) else {
            return;
        };
        self.withdraw_stage(id);
        let client = &mut self.clients[id];
        client.backend.wait_cross_shard = None;
        until.into_iter().for_each(|until| _ = self.backend.wait_ends.timeouts.remove(&(until, client.reference(id))));
    }

    fn withdraw_stage(&mut self, id: ClientId) {
        let mut shards = Vec::new();
        for (part, _) in std::mem::take(&mut self.wait_of(id).parts) {
            let request = &self.requests[part];
            if !shards.contains(&request.shard) {
                shards.push(request.shard);
                // Otherwise the node could wake this stale listener instead of a live one.
                if request.backend.kind == PendingKind::Listen && request.state == State::Handed {
                    self.stop_listening_at(part);
                }
            }
            self.forget_request(part);
        }
        shards.into_iter().for_each(|shard| self.reopen_queue(id, shard));
    }
}

/// Parses the reply to a look: empty for an existing list or sorted set, the last ID for a stream. `None` for a missing key or an error.
fn seen_in(answer: &[u8]) -> Option<Vec<u8>> {
    match answer {
        b"*0\r\n" => Some(b"0-0".into()),
        // `*1 *2 $length id`
        [b'*', ..] => answer.split(|byte| *byte == b'\n').nth(3)?.strip_suffix(b"\r").map(Vec::from),
        _ => (integer(answer)? > 0).then(Vec::new),
    }
}
