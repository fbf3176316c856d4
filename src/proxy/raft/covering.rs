//! Commands over all keys: `DBSIZE`, `KEYS`, `RANDOMKEY`, `FLUSHALL`, `FLUSHDB`, and the key count in `INFO`
//! (docs/internals/consistency.md: each slot once, R15).
//!
//! Each shard is sent the slots that it is believed to own, and reports which of them it covered. The others are frozen or have moved.
//! The proxy probes each of those with a `strong` read, which waits for the move's outcome and follows the slot like any request. It then
//! sends the remaining slots to their owners, until every slot is covered exactly once. `RANDOMKEY` finishes as soon as any shard returns a
//! key. If slots remain at the deadline, the client gets an error that says that the result is incomplete.
//!
//! Each part of a flush is routed by its first slot, like any write, and its record moves with that slot. So a retry is deduplicated,
//! whatever happens to the shard.
//!
//! Invariant: no later request of the client is accepted until such a command is answered, and one that writes starts only after all
//! earlier requests are answered. The command touches every slot, and reaches some of them late.

use std::time::Duration;

use super::RaftShards;
use super::request::PendingKind;
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::connection::replies::Merged;
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::frontend::routing::route::Place;
use crate::frontend::routing::scatter::Scatter;
use crate::frontend::{ClientId, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::command::{CommandSpec, Merge, lookup};
use crate::protocol::errors;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::resp::request::{Args, write_array};
use crate::topology::{SLOT_COUNT, Selection, Slot};

/// The maximum number of slots that are probed at once.
const PROBES_MAX: usize = 256;
/// How long `INFO` waits for the shards to count their keys, plus three round trips.
const COUNT_DEADLINE: Duration = Duration::from_millis(300);

/// The progress of a command over all keys.
#[derive(Debug)]
pub struct Cover {
    spec: &'static CommandSpec,
    request: Vec<u8>,
    deadline: Moment,
    /// Whether each slot remains to be covered.
    left: Box<[bool]>,
    left_count: usize,
    /// Whether the in-flight parts are probes that locate slots.
    probes: bool,
}

impl Cover {
    /// A command that has covered no slot yet.
    pub fn new(spec: &'static CommandSpec, request: &[u8], deadline: Moment) -> Self {
        let left = vec![true; SLOT_COUNT].into_boxed_slice();
        Self { spec, request: request.to_vec(), deadline, left, left_count: SLOT_COUNT, probes: false }
    }

    fn note(&mut self, covered: &SlotRuns) {
        for slot in covered.slots() {
            self.left_count -= usize::from(std::mem::take(&mut self.left[slot.index()]));
        }
    }
}

impl Frontend<RaftShards> {
    /// Accepts a command over all keys.
    pub(super) fn take_covering(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        merge: Merge,
    ) -> Taken {
        if !self.backend.routing.is_charted() {
            return self.refuse_without_owner(id);
        }
        if spec.is_write() && self.clients.must_drain(id) {
            return Taken::Later;
        }
        if self.has_misplaced_of(id, Slot::all()) {
            return self.clients.postpone(id);
        }
        let rng = if merge == Merge::AnyOne { self.backend.rng.next() } else { 0 };
        let scatter = Scatter { rng, ..Scatter::new(merge, spec.is_write()) };
        let whole = self.claim_scatter(id, spec, args.bytes().len(), scatter);
        let cover = Cover::new(spec, args.bytes(), self.requests[whole].deadline);
        self.requests[whole].backend.cover = Some(Box::new(cover));
        self.await_answer(whole);
        self.ask_owners(whole);
        Taken::Yes
    }

    /// Sends the command to the owners of all remaining slots.
    pub(super) fn ask_owners(&mut self, whole: RequestKey) {
        let Some(cover) = self.cover_of(whole) else { return };
        cover.probes = false;
        let (spec, deadline, request) = (cover.spec, cover.deadline, cover.request.clone());
        let left = Slot::all().filter(|slot| cover.left[slot.index()]).collect::<Vec<_>>();
        let mut shards: Vec<(ShardIndex, Vec<Slot>)> = Vec::new();
        for slot in left {
            let Some(owner) = self.backend.routing.owner(slot) else { continue };
            match shards.iter_mut().find(|(shard, _)| *shard == owner) {
                Some((_, slots)) => slots.push(slot),
                None => shards.push((owner, vec![slot])),
            }
        }
        let parts = shards.into_iter().map(|(shard, slots)| {
            let mut body = Vec::new();
            let record = slots.first().copied().filter(|_| spec.is_write());
            coverage::put(&mut body, &SlotRuns::of(slots));
            body.extend_from_slice(&request);
            (shard, record, body)
        });
        let parts = parts.collect();
        self.launch_parts(whole, spec, deadline, parts, true);
    }

    /// Probes the remaining slots to find their owners.
    fn ask_where(&mut self, whole: RequestKey) {
        let Some(cover) = self.cover_of(whole) else { return };
        cover.probes = true;
        let deadline = cover.deadline;
        let left = Slot::all().filter(|slot| cover.left[slot.index()]).take(PROBES_MAX).collect::<Vec<_>>();
        let parts = left.into_iter().filter_map(|slot| {
            let cursor = slot.cursor().to_string();
            let mut body = Vec::new();
            write_array(&mut body, [&b"SCAN"[..], cursor.as_bytes(), b"COUNT", b"1"].into_iter());
            Some((self.backend.routing.owner(slot)?, Some(slot), body))
        });
        let parts = parts.collect();
        let spec = lookup(b"scan").expect("SCAN is a command");
        self.launch_parts(whole, spec, deadline, parts, false);
    }

    fn launch_parts(
        &mut self,
        whole: RequestKey,
        spec: &'static CommandSpec,
        deadline: Moment,
        parts: Vec<(ShardIndex, Option<Slot>, Vec<u8>)>,
        covers: bool,
    ) {
        let client_id = self.requests[whole].client;
        let mut launched = Vec::with_capacity(parts.len());
        for (shard, slot, body) in parts {
            let part = self.claim_part(client_id, spec, whole);
            let request = &mut self.requests[part];
            (request.deadline, request.backend.probe, request.bytes) = (deadline, !covers, body);
            if covers {
                request.backend.kind = PendingKind::Cover;
            } else {
                // A cursor selects a slot only in a spread database.
                (request.level, request.selection) = (ReadLevel::Strong, Selection::DEFAULT);
            }
            launched.push((part, Place { shard, slot, many: false }));
        }
        launched.into_iter().for_each(|(part, place)| self.launch(part, place));
    }

    fn cover_of(&mut self, whole: RequestKey) -> Option<&mut Cover> {
        self.requests[whole].backend.cover.as_deref_mut()
    }

    /// Records the slots that a shard's reply covers. Returns `None` if the reply is malformed.
    pub(super) fn note_covered(&mut self, part: RequestKey, answer: &[u8]) -> Option<()> {
        let (covered, _) = coverage::split(answer).ok()?;
        if let Answer::Part(whole) = self.requests[part].answer
            && let Some(cover) = self.cover_of(whole)
        {
            cover.note(&covered);
        }
        Some(())
    }

    /// Starts the next round, if needed, once all parts are answered. Returns whether more parts are outstanding.
    pub(super) fn start_next_round(&mut self, whole: RequestKey) -> bool {
        let now = self.now;
        let Some(cover) = self.cover_of(whole) else { return false };
        let (left_count, probed, deadline) = (cover.left_count, cover.probes, cover.deadline);
        let scatter = self.requests[whole].scatter_mut();
        let (merge, parts) = (scatter.merge, scatter.parts.clone());
        let failed = parts.iter().any(|part| is_error(self.requests[*part].body()));
        let is_found = merge == Merge::AnyOne
            && parts.iter().any(|part| !self.requests[*part].backend.probe && !is_null(self.requests[*part].body()));
        if failed || is_found || left_count == 0 || now >= deadline {
            return false;
        }
        if probed {
            self.ask_owners(whole);
        } else {
            self.ask_where(whole);
        }
        self.requests[whole].scatter_mut().missing > 0
    }

    /// Runs a key-counting command on all shards as a part of another request, with a short deadline.
    pub(super) fn count_keys(&mut self, whole: RequestKey, spec: &'static CommandSpec, command: &[u8]) {
        let cover = Cover::new(spec, command, self.now + COUNT_DEADLINE + self.backend.round_trip() * 3);
        self.requests[whole].backend.cover = Some(Box::new(cover));
        self.ask_owners(whole);
    }

    /// Merges the parts' replies and answers the client. If a command over all keys is incomplete, the error says how many slots remain.
    pub(super) fn finish_parts(&mut self, whole: RequestKey) {
        let left = self.requests[whole].backend.cover.as_ref().map_or(0, |cover| cover.left_count);
        let Merged { scatter, mut bytes, replies, is_failed } =
            self.merge_parts(whole, |part| !part.backend.probe || is_error(part.body()));
        let is_enough = left == 0 || scatter.info || scatter.merge == Merge::AnyOne && !is_null(&bytes);
        if is_failed && scatter.write && left > 0 && replies > 1 {
            bytes.truncate(bytes.len() - 2);
            bytes.extend_from_slice(format!("; {left} of {SLOT_COUNT} slots are left\r\n").as_bytes());
        } else if !is_failed && !is_enough {
            bytes.clear();
            ReplyWriter::new(&mut bytes, false).error(&errors::not_covered(scatter.write, left));
        }
        self.answer_with(whole, bytes);
    }
}
