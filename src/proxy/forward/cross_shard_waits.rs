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
//! - A key is taken from only if the earlier keys were empty after it was seen non-empty. The looks of one round reach their shards at
//!   different times, so the first round may miss an element that a transaction pushed together with the one that it found.

use std::borrow::Cow;
use std::fmt::Debug;
use std::time::Duration;

use super::blocked::unserved_reply;
use super::request::PendingKind;
use super::{Request, Requests};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, KeyPlace, Taking, command_of};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{NOTHING_CAME, for_one_key, is_nothing};
use crate::protocol::outage::Outage;
use crate::protocol::queue_parts::PartedName;
use crate::protocol::resp::reply_scan::{integer, is_error};
use crate::protocol::resp::request::{Args, Span, request_of};
use crate::protocol::{deadlines, errors};
use crate::proxy::clients::{Answer, Deadline, RequestKey};
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::CommandClass;
use crate::topology::{Selection, Slot};

/// After this many empty long polls the client looks again, because it is not notified when a group is destroyed.
const EMPTY_POLLS_MAX: usize = 5;
/// The last ID of a stream without entries.
const NO_ENTRY: &[u8] = b"0-0";

/// The state of a client's cross-shard wait.
#[derive(Debug)]
pub struct CrossShardWait {
    /// The client's original request. Its body is the command, with each `$` replaced once its ID is known.
    parent: RequestKey,
    until: Option<Moment>,
    ending: Option<CancelHow>,
    stage: WaitStage,
    /// The current stage's unanswered requests, each with the index of its key.
    parts: Vec<(RequestKey, usize)>,
    /// The result of looking at each key: whether it exists and, for a stream, its last ID.
    seen: Vec<Option<Vec<u8>>>,
    /// The keys whose looks have returned no error.
    answered: Vec<usize>,
    /// The key that was found before this round of looks began.
    candidate: Option<usize>,
    /// Whether it has reached the listening stage. Timeouts are deferred until then, so even the shortest one finds existing elements.
    has_listened: bool,
    empty_polls: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitStage {
    Checking,
    /// Taking from one key, or from all with a cross-shard transaction.
    Taking {
        is_of_one: bool,
    },
    Listening,
}

/// What the frontend does next for a wait.
pub enum Next<'a> {
    Send(Vec<Part>),
    /// Withdraw the outstanding requests, and call [`CrossShardWait::check_keys`].
    Restart,
    /// End the wait with this reply.
    Reply(Cow<'a, [u8]>),
}

/// One request of a stage, for the shard of one key.
pub struct Part {
    number: usize,
    slot: Slot,
    spec: &'static CommandSpec,
    kind: PendingKind,
    body: Vec<u8>,
}

/// A blocking command.
struct Command {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    spec: &'static CommandSpec,
    taking: Option<Taking>,
    /// The argument positions of the keys that it waits for.
    positions: Vec<usize>,
    selection: Selection,
}

impl Command {
    fn of(request: &Request) -> Self {
        let (bytes, mut spans) = (request.body(), Vec::new());
        let (spec, args) = command_of(bytes, &mut spans).expect("it was accepted as a command");
        let awaited = if spec.taking == Some(Taking::Moving) { 1 } else { usize::MAX };
        let positions = spec.key_positions(args).take(awaited).collect();
        Self { bytes: bytes.into(), spans, spec, taking: spec.taking, positions, selection: request.selection }
    }

    fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    fn key(&self, number: usize) -> &[u8] {
        self.args().get(self.positions[number])
    }

    fn slot(&self, number: usize) -> Slot {
        self.selection.database.slot(self.key(number))
    }

    fn has_leader(&self, number: usize, routing: &RoutingTable) -> bool {
        routing.owner(self.slot(number)).and_then(|shard| routing.leader_node(shard)).is_some()
    }

    fn part(&self, number: usize, kind: PendingKind, body: Vec<u8>) -> Part {
        Part { number, slot: self.slot(number), spec: self.spec, kind, body }
    }

    /// The read that checks whether a key is non-empty. Not for streams.
    fn check_of(&self, number: usize) -> Vec<u8> {
        request_of(&[if self.is_of_tasks() { b"TASK.READY" } else { b"EXISTS" }, self.key(number)])
    }

    fn is_of_tasks(&self) -> bool {
        self.spec.id == CommandId::TaskTake
    }

    fn is_of_streams(&self) -> bool {
        self.taking == Some(Taking::Streams)
    }
}

/// In these methods, `parent` is the client's original request.
impl CrossShardWait {
    pub fn new(parent: RequestKey, until: Option<Moment>, ending: Option<CancelHow>) -> Self {
        Self {
            parent,
            until,
            ending,
            stage: WaitStage::Checking,
            parts: Vec::new(),
            seen: Vec::new(),
            answered: Vec::new(),
            candidate: None,
            has_listened: false,
            empty_polls: 0,
        }
    }

    pub const fn request(&self) -> RequestKey {
        self.parent
    }

    pub const fn until(&self) -> Option<Moment> {
        self.until
    }

    /// Whether `request` is this wait's request, and no take is in flight.
    pub fn may_be_answered(&self, request: RequestKey) -> bool {
        self.parent == request && !matches!(self.stage, WaitStage::Taking { .. })
    }

    pub fn start(&mut self, parent: &Request, routing: &RoutingTable) -> Next<'static> {
        let command = Command::of(parent);
        // A busy task queue has tasks in every part, so looking at all of them first would be wasted work.
        let is_likely =
            command.is_of_tasks() && PartedName::of(command.key(0)).is_some() && command.has_leader(0, routing);
        is_likely.then(|| self.take_from(&command, 0)).flatten().unwrap_or_else(|| self.check_keys(parent, routing))
    }

    /// Takes from one key. Returns `None` if the command has no single-key form.
    fn take_from(&mut self, command: &Command, number: usize) -> Option<Next<'static>> {
        let request = for_one_key(command.spec, command.args(), command.positions[number])?;
        self.stage = WaitStage::Taking { is_of_one: true };
        // Inside a transaction the command does not block.
        let mut body = Vec::new();
        transaction::put(&mut body, std::iter::empty(), &request);
        Some(Next::Send(vec![command.part(number, PendingKind::Transaction, body)]))
    }

    pub fn check_keys(&mut self, parent: &Request, routing: &RoutingTable) -> Next<'static> {
        if let Some(how) = self.ending.filter(|_| self.has_listened) {
            return unserved(parent, how);
        }
        let command = Command::of(parent);
        (self.stage, self.seen) = (WaitStage::Checking, vec![None; command.positions.len()]);
        self.answered.clear();
        self.candidate = None;
        // Task workers continue with the queues whose shards have a leader.
        let mut numbers = Vec::from_iter(0..command.positions.len());
        numbers.retain(|number| !command.is_of_tasks() || command.has_leader(*number, routing));
        let read = |number| match command.is_of_streams() {
            true => request_of(&[b"XREVRANGE", command.key(number), b"+", b"-", b"COUNT", b"1"]),
            false => command.check_of(number),
        };
        let numbers = if numbers.is_empty() { vec![0] } else { numbers };
        Next::Send(numbers.into_iter().map(|number| command.part(number, PendingKind::Command, read(number))).collect())
    }

    /// Chooses the next stage once all keys have been looked at.
    fn choose(&mut self, parent: &mut Request) -> Next<'static> {
        let mut command = Command::of(parent);
        if command.is_of_streams() {
            parent.fill_with(self.fix_ids(&command));
            command = Command::of(parent);
        }
        let found = self.seen.iter().position(Option::is_some);
        let first = found.filter(|_| command.taking == Some(Taking::First));
        if let Some(looks) = first.and_then(|number| self.check_before(&command, number)) {
            return looks;
        }
        if let Some(take) = first.and_then(|number| self.take_from(&command, number)) {
            return take;
        }
        // Only a shard can validate the options of these commands.
        let has_options = command.spec.keys.iter().any(|keys| matches!(keys.place, KeyPlace::Counted { .. }));
        if found.is_some() || command.is_of_streams() || has_options && !self.has_listened {
            self.stage = WaitStage::Taking { is_of_one: false };
            Next::Send(vec![command.part(0, PendingKind::CrossShard { is_transaction: false }, command.bytes.clone())])
        } else {
            self.listen(parent)
        }
    }

    /// Looks once more at the keys before one that was just found. Returns `None` if none needs that.
    fn check_before(&mut self, command: &Command, found: usize) -> Option<Next<'static>> {
        // The parts of one task queue have no priorities.
        let is_parted = command.is_of_tasks() && PartedName::of(command.key(0)).is_some();
        if is_parted || self.candidate.replace(found) == Some(found) {
            return None;
        }
        let earlier = self.answered.drain(..).filter(|number| *number < found);
        let looks = Vec::from_iter(earlier.map(|it| command.part(it, PendingKind::Command, command.check_of(it))));
        (!looks.is_empty()).then_some(Next::Send(looks))
    }

    /// Replaces each `$` with its stream's last ID, so that entries added between two long polls are not missed. For an empty
    /// stream, `+` means the same as `$`.
    fn fix_ids(&self, command: &Command) -> Vec<u8> {
        let mut words: Vec<&[u8]> = command.args().from(0).collect();
        for (position, seen) in command.positions.iter().zip(&self.seen) {
            if let (Some(id), Some(last)) = (words.get_mut(position + command.positions.len()), seen)
                && (*id == b"$" || *id == b"+" && last == NO_ENTRY)
                && !command.spec.is_write()
            {
                *id = last;
            }
        }
        request_of(&words)
    }

    fn listen(&mut self, parent: &Request) -> Next<'static> {
        if let Some(how) = self.ending {
            return unserved(parent, how);
        }
        (self.stage, self.has_listened, self.empty_polls) = (WaitStage::Listening, true, 0);
        let command = Command::of(parent);
        Next::Send((0..command.positions.len()).map(|number| self.long_poll(&command, number)).collect())
    }

    fn long_poll(&self, command: &Command, number: usize) -> Part {
        let read = if command.is_of_streams() {
            let last = self.seen[number].as_deref().unwrap_or(b"0");
            request_of(&[b"XREAD", b"COUNT", b"1", b"STREAMS", command.key(number), last])
        } else {
            command.check_of(number)
        };
        command.part(number, PendingKind::Listen, read)
    }

    /// Creates the request for a part, which the caller then queues.
    pub fn allocate(
        &mut self,
        part: Part,
        requests: &mut Requests,
        routing: &RoutingTable,
        timeout: Duration,
        now: Moment,
    ) -> RequestKey {
        let Part { number, slot, spec, kind, body } = part;
        // A pop must outlast a failover, because an unknown outcome would lose the element.
        let is_take = !matches!(kind, PendingKind::Command | PendingKind::Listen);
        let timeout = if is_take && spec.is_write() { deadlines::LONGEST - Duration::from_secs(5) } else { timeout };
        let Request { client, selection, resp3, shard, .. } = requests[self.parent];
        let key = requests.allocate(client, now, Deadline::after(now, timeout));
        let request = &mut requests[key];
        (request.shard, request.slot) = (routing.owner(slot).unwrap_or(shard), Some(slot));
        (request.answer, request.class, request.command) = (Answer::Backend, CommandClass::Blocking, spec.row());
        (request.write, request.selection, request.resp3) = (is_take, selection, resp3 && is_take);
        request.level = if kind == PendingKind::Listen { ReadLevel::Any } else { ReadLevel::Strong };
        (request.backend.kind, request.backend.leader_only) = (kind, kind == PendingKind::Listen);
        request.fill_with(body);
        self.parts.push((key, number));
        key
    }

    /// Handles the reply to a request of the current stage.
    pub fn answered<'a>(
        &mut self,
        part: RequestKey,
        answer: &'a [u8],
        parent: &mut Request,
        routing: &RoutingTable,
    ) -> Option<Next<'a>> {
        let (_, number) = self.parts.extract_if(.., |(other, _)| *other == part).next()?;
        let is_outage = Outage::of(answer, false).is_some();
        Some(match self.stage {
            // A take from streams needs all of their shards, and would outlast the client's timeout.
            WaitStage::Checking if is_outage && Command::of(parent).is_of_streams() => {
                self.has_listened = true;
                Next::Restart
            }
            WaitStage::Checking => {
                self.seen[number] = seen_in(answer);
                self.answered.extend((!is_error(answer)).then_some(number));
                self.parts.is_empty().then(|| self.choose(parent))?
            }
            WaitStage::Listening if answer == NOTHING_CAME && self.empty_polls < EMPTY_POLLS_MAX * self.seen.len() => {
                self.empty_polls += 1;
                Next::Send(vec![self.long_poll(&Command::of(parent), number)])
            }
            WaitStage::Listening => Next::Restart,
            WaitStage::Taking { is_of_one } => {
                let reply = answer.strip_prefix(b"*1\r\n").filter(|_| is_of_one).unwrap_or(answer);
                // A blocked client keeps waiting during an outage.
                let is_unsent = reply.strip_prefix(b"-").is_some_and(errors::is_not_executed)
                    || is_outage && !Command::of(parent).spec.is_write();
                if is_unsent || is_of_one && is_nothing(reply) {
                    self.has_listened |= is_unsent;
                    self.check_keys(parent, routing)
                } else if is_nothing(reply) {
                    self.listen(parent)
                } else {
                    Next::Reply(reply.into())
                }
            }
        })
    }

    /// Cancels the wait after a timeout or `CLIENT UNBLOCK`.
    pub fn cancel(&mut self, how: CancelHow, parent: &Request) -> Option<Next<'static>> {
        self.ending = Some(how);
        let mut is_taking = matches!(self.stage, WaitStage::Taking { .. });
        if planted::is(Bug::PopTimedOutEarly) {
            is_taking = false;
        }
        (self.has_listened && !is_taking).then(|| unserved(parent, how))
    }

    /// The outstanding requests.
    pub fn parts(&self) -> impl Iterator<Item = RequestKey> {
        self.parts.iter().map(|(part, _)| *part)
    }

    /// Forgets the outstanding requests, and returns them.
    pub fn take_parts(&mut self) -> Vec<RequestKey> {
        self.parts.drain(..).map(|(part, _)| part).collect()
    }
}

fn unserved(parent: &Request, how: CancelHow) -> Next<'static> {
    Next::Reply(unserved_reply(parent, how).into())
}

/// Parses the reply to a look: empty for an existing list or sorted set, the last ID for a stream. `None` for a missing key or an error.
fn seen_in(answer: &[u8]) -> Option<Vec<u8>> {
    match answer {
        b"*0\r\n" => Some(NO_ENTRY.into()),
        // `*1 *2 $length id`
        [b'*', ..] => answer.split(|byte| *byte == b'\n').nth(3)?.strip_suffix(b"\r").map(Vec::from),
        _ => (integer(answer)? > 0).then(Vec::new),
    }
}
