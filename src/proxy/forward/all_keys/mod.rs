//! Commands over all keys: `DBSIZE`, `KEYS`, `RANDOMKEY`, `FLUSHALL`, `FLUSHDB`, and the key count in `INFO`
//! (docs/internals/consistency.md: each slot once, R15).
//!
//! Each shard is sent the slots that it is believed to own, and reports which of them it covered. The others are frozen or have moved.
//! The proxy probes each of those with a `strong` read, which waits for the move's outcome and follows the slot like any request. It then
//! sends the remaining slots to their owners, until every slot is covered exactly once. `RANDOMKEY` finishes as soon as any shard returns a
//! key. If slots remain at the deadline, the client gets an error that says that the result is incomplete.
//!
//! A `checked` read keeps no such rest. It starts over until one try covers all slots.
//!
//! Each part of a flush is routed by its first slot, like any write, and its record moves with that slot. So a retry is deduplicated,
//! whatever happens to the shard.
//!
//! Invariant: no later request of the client is accepted until such a command is answered, and one that writes or is checked starts only
//! after all earlier requests are answered. The command touches every slot, and reaches some of them late. Reads may follow a
//! [search](crate::proxy::features::search).

mod checked;
mod tries;

use std::time::Duration;

pub use self::checked::checks_all_keys;
use self::tries::Tries;
use super::request::PendingKind;
use super::{Request, Requests, Router};
use crate::net::Moment;
use crate::protocol::command::{CommandSpec, Merge, lookup};
use crate::protocol::errors;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::resp::request::request_of;
use crate::proxy::clients::{Answer, Deadline, RequestKey};
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::ShardIndex;
use crate::proxy::routing::{KeyLocation, Merged};
use crate::topology::{LogIndex, SLOT_COUNT, Selection};

/// The maximum number of slots that are probed at once.
const PROBES_MAX: usize = 256;
/// How long `INFO` waits for the shards to count their keys, plus three round trips.
pub const COUNT_DEADLINE: Duration = Duration::from_millis(300);

/// The progress of a command over all keys.
#[derive(Debug)]
pub struct AllKeys {
    spec: &'static CommandSpec,
    request: Vec<u8>,
    deadline: Deadline,
    /// The slots that remain to be covered.
    left: SlotRuns,
    /// Rounds alternate between the command and probes that locate slots.
    probes_next: bool,
    /// Whether its reads are `strong`, whatever the client's read level.
    is_strong: bool,
    /// Set if it is a checked read.
    tries: Option<Tries>,
}

impl AllKeys {
    /// A command that has covered no slot yet.
    pub fn new(spec: &'static CommandSpec, request: &[u8], deadline: Deadline) -> Self {
        let is_strong = false;
        Self::of_slots(spec, request.to_vec(), deadline, SlotRuns::all(), is_strong)
    }

    pub const fn of_slots(
        spec: &'static CommandSpec,
        request: Vec<u8>,
        deadline: Deadline,
        left: SlotRuns,
        is_strong: bool,
    ) -> Self {
        Self { spec, request, deadline, left, probes_next: false, is_strong, tries: None }
    }

    /// Makes a read of all slots one that shows no half of a transaction.
    pub fn check(&mut self, now: Moment) {
        debug_assert!(!self.spec.is_write() && self.left.len() == SLOT_COUNT, "only a whole read can start over");
        self.tries = Some(Tries::new(now));
    }

    pub const fn is_checked(&self) -> bool {
        self.tries.is_some()
    }

    pub fn slots_left(&self) -> usize {
        self.left.len()
    }

    /// The command for the owners of all remaining slots.
    fn parts(&self, routing: &RoutingTable) -> Vec<(KeyLocation, Vec<u8>)> {
        let covered = SlotRuns::all().without(&self.left);
        let parts = routing.slots_by_owner().iter().filter_map(|(shard, owned)| {
            let slots = owned.without(&covered);
            let first = slots.slots().next()?;
            let mut body = Vec::new();
            coverage::put(&mut body, &slots);
            body.extend_from_slice(&self.request);
            Some((
                KeyLocation { shard: *shard, slot: self.spec.is_write().then_some(first), is_multi_slot: false },
                body,
            ))
        });
        parts.collect()
    }

    /// The reads that find the owners of the remaining slots.
    fn probes(&self, routing: &RoutingTable) -> Vec<(KeyLocation, Vec<u8>)> {
        let probes = self.left.slots().take(PROBES_MAX).filter_map(|slot| {
            let body = request_of(&[b"SCAN", slot.cursor().to_string().as_bytes(), b"COUNT", b"1"]);
            Some((KeyLocation { shard: routing.owner(slot)?, slot: Some(slot), is_multi_slot: false }, body))
        });
        probes.collect()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Command,
    Probe,
    /// These three are [steps](tries::Step) of a checked read.
    Try,
    Fetch,
    Lull,
}

/// What the parts of one round have in common.
struct Round {
    spec: &'static CommandSpec,
    deadline: Deadline,
    purpose: Purpose,
    is_strong: bool,
}

impl Round {
    fn new(all_keys: &AllKeys, purpose: Purpose, deadline: Deadline) -> Self {
        let spec = if purpose == Purpose::Probe { lookup(b"scan").expect("SCAN is a command") } else { all_keys.spec };
        Self { spec, deadline, purpose, is_strong: purpose != Purpose::Command || all_keys.is_strong }
    }

    /// `known` is the highest index that is known for the part's shard.
    fn prepare(&self, part: &mut Request, body: Vec<u8>, known: (ShardIndex, LogIndex)) {
        part.deadline.end_with(self.deadline);
        part.fill_with(body);
        if self.is_strong {
            part.require_level(ReadLevel::Strong);
        }
        let it = &mut part.backend;
        match self.purpose {
            Purpose::Command => it.kind = PendingKind::AllKeys,
            // A cursor selects a slot only in a spread database.
            Purpose::Probe => (it.probe, part.selection) = (true, Selection::DEFAULT),
            Purpose::Try => (it.kind, it.read.since) = (PendingKind::AllKeys, Some(known)),
            Purpose::Fetch => (it.kind, it.read.since) = (PendingKind::AllKeys, Some((known.0, LogIndex(0)))),
            Purpose::Lull => (it.kind, it.probe, it.leader_only) = (PendingKind::Lull, true, true),
        }
    }
}

/// Every part gets its index before any is sent.
fn send_round(router: &mut Router, parent: RequestKey, round: &Round, parts: Vec<(KeyLocation, Vec<u8>)>) {
    let mut allocated = Vec::with_capacity(parts.len());
    for (location, body) in parts {
        let part = router.allocate_part(parent, round.spec);
        let known = (location.shard, router.backend.nodes.routing.applied(location.shard));
        round.prepare(&mut router.core.requests[part], body, known);
        allocated.push((part, location));
    }
    allocated.into_iter().for_each(|(part, location)| router.enqueue(part, location));
}

impl Router {
    /// Sends the parts of the next round of a command over all keys.
    pub fn enqueue_round(&mut self, parent: RequestKey) {
        let Some(all_keys) = &mut self.core.requests[parent].backend.all_keys else { return };
        if all_keys.is_checked() {
            return checked::send_step(self, parent);
        }
        let routing = &self.backend.nodes.routing;
        let (purpose, parts) = match all_keys.probes_next {
            true => (Purpose::Probe, all_keys.probes(routing)),
            false => (Purpose::Command, all_keys.parts(routing)),
        };
        all_keys.probes_next ^= true;
        let round = Round::new(all_keys, purpose, all_keys.deadline);
        send_round(self, parent, &round, parts);
    }

    /// Starts the next round of a command over all keys whose parts are all answered. Returns whether there is one.
    pub fn continue_all_keys(&mut self, parent: RequestKey) -> bool {
        if self.core.requests[parent].backend.all_keys.as_ref().is_some_and(|it| it.is_checked()) {
            checked::continue_tries(self, parent);
        } else if needs_another_round(&self.core.requests, parent, self.core.env.now()) {
            self.enqueue_round(parent);
        }
        self.core.requests[parent].scatter_mut().missing > 0
    }
}

/// Records the slots that a shard's reply covers. Returns `None` if the reply is malformed.
pub fn note_covered(requests: &mut Requests, part: RequestKey, answer: &[u8]) -> Option<()> {
    let (covered, _) = coverage::split(answer).ok()?;
    if let Answer::Part(parent) = requests[part].answer
        && let Some(all_keys) = &mut requests[parent].backend.all_keys
    {
        all_keys.left = all_keys.left.without(&covered);
    }
    Some(())
}

/// Whether a request whose parts are all answered is a command over all keys that has to continue.
fn needs_another_round(requests: &Requests, parent: RequestKey, now: Moment) -> bool {
    let (Some(all_keys), Answer::Scatter(scatter)) = (&requests[parent].backend.all_keys, &requests[parent].answer)
    else {
        return false;
    };
    let is_found = |part: &Request| scatter.merge == Merge::AnyOne && !part.backend.probe && !is_null(part.body());
    let mut parts = scatter.parts.iter().map(|part| &requests[*part]);
    !all_keys.left.is_empty()
        && !all_keys.deadline.has_passed(now)
        && !parts.any(|part| is_error(part.body()) || is_found(part))
}

/// Makes the reply to an incomplete command an error that says how many slots are left.
pub fn report_uncovered(Merged { scatter, bytes, replies, is_failed, .. }: &mut Merged, left: usize) {
    let is_enough = left == 0 || scatter.info || scatter.merge == Merge::AnyOne && !is_null(bytes);
    if *is_failed && scatter.write && left > 0 && *replies > 1 {
        bytes.truncate(bytes.len() - 2);
        bytes.extend_from_slice(format!("; {left} of {SLOT_COUNT} slots are left\r\n").as_bytes());
    } else if !*is_failed && !is_enough {
        bytes.clear();
        ReplyWriter::new(bytes, false).error(&errors::not_covered(scatter.write, left));
    }
}
