//! Splits a multi-slot request again when a move puts its slots on different shards.
//!
//! A write keeps the per-slot write IDs from its first dispatch. If the old owner applied a slot's part, the old or the new owner answers
//! the retry from the reply cache, however the parts are regrouped (docs/internals/consistency.md: a number per slot, R10). A read is split
//! like a new one, and its replies are merged in key order.

use super::dispatch::leave_queue;
use super::request::{PendingKind, SplitParts};
use super::reroute::{hold, move_to};
use super::{Core, RaftShards, Request};
use crate::protocol::command::{Merge, Route, command_of};
use crate::protocol::internal::split::{next_part, put_ordinal};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::process::{CommandClass, ShardIndex};
use crate::proxy::routing::{Scatter, SplitPlan};
use crate::topology::Slot;

/// One shard's share of a request.
#[derive(Debug)]
struct Piece {
    shard: ShardIndex,
    /// The slot of its first key.
    slot: Option<Slot>,
    /// Whether its keys span more than one slot.
    is_multi_slot: bool,
    /// How many write IDs it has.
    parts: u32,
    body: Vec<u8>,
}

impl RaftShards {
    /// Splits a waiting request by the shards of its keys. The piece for the current shard keeps the request's position. The others are
    /// appended to other queues, which are added to `queues`.
    pub(super) fn split_again(&mut self, core: &mut Core, key: RequestKey, queues: &mut Vec<ShardIndex>) {
        let Some((merge, mut pieces, part_of_key)) = self.pieces_of(core, key) else { return };
        if let Answer::Part(parent) = core.requests[key].answer {
            let first = pieces.remove(0);
            let scatter = core.requests[parent].scatter_mut();
            let index = scatter.parts.iter().position(|part| *part == key).unwrap_or_default();
            renumber(&mut scatter.part_of_key, index, scatter.parts.len(), &part_of_key);
            pieces.into_iter().for_each(|piece| add_piece(core, key, parent, piece, merge, queues));
            shrink(core, key, first, merge, queues);
            return;
        }
        let write = core.requests[key].write;
        let scatter = Scatter { part_of_key, ..Scatter::new(merge, write) };
        core.requests[key].answer = Answer::Scatter(Box::new(scatter));
        pieces.into_iter().for_each(|piece| add_piece(core, key, key, piece, merge, queues));
        leave_queue(core, key);
        if core.requests[key].backend.holds {
            self.release(core, key);
        }
        let parent = &mut core.requests[key];
        (parent.state, parent.backend.identity, parent.backend.kind, parent.backend.is_multi_slot) =
            (State::Scattered, None, PendingKind::Command, false);
    }

    /// Splits a request into one piece per shard. For reads, also returns the piece of each key.
    fn pieces_of(&self, core: &Core, key: RequestKey) -> Option<(Merge, Vec<Piece>, Vec<u16>)> {
        let request = &core.requests[key];
        let mut spans = Vec::new();
        if let PendingKind::Split(parts) = request.backend.kind {
            return Some((parts.merge, self.pieces_of_split(core, key), Vec::new()));
        }
        let (spec, args) = command_of(request.body(), &mut spans)?;
        let Route::Split(merge) = spec.route else { return None };
        let plan = SplitPlan::new(spec, args, request.selection.database, |slot| self.nodes.routing.owner(slot))?;
        let pieces = plan.parts.iter().enumerate().map(|(index, part)| {
            let mut body = Vec::new();
            plan.write_part(args, index, &mut body);
            Piece { shard: part.shard, slot: part.slot, is_multi_slot: part.is_multi_slot, parts: 0, body }
        });
        let pieces = pieces.collect();
        Some((merge, pieces, if merge == Merge::Interleave { plan.part_of_key } else { Vec::new() }))
    }

    fn pieces_of_split(&self, core: &Core, key: RequestKey) -> Vec<Piece> {
        let request = &core.requests[key];
        let is_named = request.backend.identity.is_some();
        let mut pieces: Vec<Piece> = Vec::new();
        let (mut rest, mut spans) = (request.body(), Vec::new());
        while let Some(part) = next_part(&mut rest, &mut spans) {
            let args = Args::new(part.request, &spans);
            let slot = Some(request.selection.database.slot(args.get(1)));
            let shard = slot.and_then(|slot| self.nodes.routing.owner(slot)).unwrap_or(request.shard);
            let known = pieces.iter().position(|piece| piece.shard == shard);
            let at = known.unwrap_or_else(|| {
                pieces.push(Piece { shard, slot, is_multi_slot: false, parts: 0, body: Vec::new() });
                pieces.len() - 1
            });
            let piece = &mut pieces[at];
            piece.is_multi_slot |= piece.slot != slot;
            // A part that already has a write ID keeps its number. Otherwise it is numbered within its new piece.
            put_ordinal(&mut piece.body, if is_named { part.ordinal } else { piece.parts });
            piece.body.extend_from_slice(part.request);
            piece.parts += 1;
        }
        for piece in pieces.iter_mut().filter(|piece| !is_named && piece.parts == 1) {
            piece.body.drain(..size_of::<u32>());
            piece.parts = 0;
        }
        pieces
    }
}

/// Replaces a request's contents with this piece.
fn fill(request: &mut Request, piece: Piece, merge: Merge) {
    let is_named = request.backend.identity.is_some();
    (request.slot, request.backend.is_multi_slot) = (piece.slot, piece.is_multi_slot);
    request.backend.kind = if request.write && (is_named || piece.parts > 1) {
        PendingKind::Split(SplitParts { merge, count: piece.parts, is_resplit: is_named })
    } else {
        PendingKind::Command
    };
    request.fill_with(piece.body);
}

/// Assigns the keys of `part` to the parts that it was split into. The first keeps its number, and the others are numbered from `known`.
fn renumber(part_of_key: &mut [u16], part: usize, known: usize, plan: &[u16]) {
    let keys = part_of_key.iter_mut().filter(|of| usize::from(**of) == part);
    for (of, piece) in keys.zip(plan) {
        if *piece > 0 {
            *of = (known + usize::from(*piece) - 1) as u16;
        }
    }
}

/// Makes a piece of `key` a request of its own, as a part of `parent`.
fn add_piece(
    core: &mut Core,
    key: RequestKey,
    parent: RequestKey,
    piece: Piece,
    merge: Merge,
    queues: &mut Vec<ShardIndex>,
) {
    let request = &core.requests[key];
    let (client_id, from, cost_bytes) = (request.client, request.shard, piece.body.len());
    let part_key = core.requests.allocate(client_id, request.accepted_at, request.deadline.for_part());
    let request = &core.requests[key];
    let (write, resp3, level, identity) = (request.write, request.resp3, request.level, request.backend.identity);
    let (attempts, outcome_unknown, refused) =
        (request.backend.attempts, request.backend.outcome_unknown, request.backend.refused);
    let (selection, is_tracked) = (request.selection, request.backend.is_tracked);
    let fallback = request.fallback;
    let part = &mut core.requests[part_key];
    part.fallback = fallback;
    part.backend.is_tracked = is_tracked;
    (part.answer, part.class, part.cost_bytes) = (Answer::Part(parent), CommandClass::Multi, cost_bytes);
    (part.write, part.resp3, part.level, part.backend.identity) = (write, resp3, level, identity);
    (part.backend.attempts, part.backend.outcome_unknown, part.backend.refused) = (attempts, outcome_unknown, refused);
    (part.shard, part.selection) = (piece.shard, selection);
    fill(part, piece, merge);
    if core.requests[key].backend.holds {
        hold(core, part_key);
    }
    core.requests[parent].scatter_mut().add(part_key);
    let to = core.requests[part_key].shard;
    let client = &mut core.clients[client_id];
    core.backpressure.add(&mut client.backlog, 1, cost_bytes);
    let at = client.backend.queue_at(to);
    if to == from {
        client.backend.queues[at].insert_before(&mut core.requests, part_key, key);
    } else {
        client.backend.queues[at].put_rerouted(&mut core.requests, part_key);
        queues.push(to);
        core.env.stats().reroutes.add(1);
    }
}

/// Reduces an existing part to this piece.
fn shrink(core: &mut Core, key: RequestKey, piece: Piece, merge: Merge, queues: &mut Vec<ShardIndex>) {
    let (shard, cost_bytes) = (piece.shard, piece.body.len());
    core.backpressure.resize(core.requests[key].cost_bytes, cost_bytes);
    core.requests[key].cost_bytes = cost_bytes;
    fill(&mut core.requests[key], piece, merge);
    move_to(core, key, shard, queues);
}
