//! Splits the requests that clients offer into the items of a [`Round`], and lists them by shard.
//!
//! Invariant: a request has all its items in the round, or none.

use super::round::{Member, Merging, Part, Piece, Planned, Round};
use crate::net::Moment;
use crate::protocol::command::{CommandSpec, Route, command_of};
use crate::protocol::internal::round::{Item, can_be_staged};
use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::wire::Wire;
use crate::proxy::clients::Answer;
use crate::proxy::forward::Request;
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::{ClientRef, ShardIndex};
use crate::proxy::routing::{KeyLocation, Omission, Scatter, SplitPlan};
use crate::topology::{Selection, Slot};

/// A round takes no further client once it has so many items or bytes.
const ITEMS_MAX: usize = 1024;
const BYTES_MAX: usize = 1 << 20;
/// A client's further requests wait for the next round once this one has so many items.
const ITEMS_HARD_MAX: usize = 4096;
/// A longer transaction has to be held to a grant.
const COMMANDS_MAX: usize = 512;

/// The items for one shard so far.
#[derive(Debug)]
struct Draft {
    shard: ShardIndex,
    slot: Slot,
    items: Vec<u8>,
    count: u16,
    /// The member and the request of the latest item.
    last: Option<(usize, usize)>,
}

pub struct Forming<'a> {
    routing: &'a RoutingTable,
    /// Whether a shard can be sent a stage now.
    is_ready: &'a dyn Fn(ShardIndex) -> bool,
    drafts: Vec<Draft>,
    /// By shard, the position of its draft.
    places: Vec<Option<u16>>,
    members: Vec<Member>,
    requests: Vec<Planned>,
    pieces: Vec<Piece>,
    bytes: usize,
}

impl<'a> Forming<'a> {
    pub fn new(routing: &'a RoutingTable, is_ready: &'a dyn Fn(ShardIndex) -> bool) -> Self {
        let (drafts, places) = (Vec::new(), vec![None; routing.shards().len()]);
        Self {
            routing,
            is_ready,
            drafts,
            places,
            members: Vec::new(),
            requests: Vec::new(),
            pieces: Vec::new(),
            bytes: 0,
        }
    }

    pub const fn is_full(&self) -> bool {
        self.pieces.len() >= ITEMS_MAX || self.bytes >= BYTES_MAX
    }

    /// Adds a client's requests, up to the first that cannot be added. Fails if that is its first.
    pub fn add_client<'r>(
        &mut self,
        client: ClientRef,
        requests: impl Iterator<Item = &'r Request>,
        spans: &mut Vec<Span>,
    ) -> Result<(), Option<Omission>> {
        let (first, mut omission) = (self.requests.len(), None);
        for request in requests {
            omission = self.add_request(request, spans).err();
            if omission.is_some() || self.pieces.len() >= ITEMS_HARD_MAX {
                break;
            }
        }
        if self.requests.len() == first {
            return Err(omission);
        }
        self.members.push(Member { client, requests: first..self.requests.len(), omission });
        Ok(())
    }

    #[inline]
    fn add_request(&mut self, request: &Request, spans: &mut Vec<Span>) -> Result<(), Omission> {
        let (start, mut commands) = (self.pieces.len(), Vec::new());
        let is_transaction = matches!(request.answer, Answer::Exec(_));
        if is_transaction {
            let queued = transaction::split(request.body(), spans).map_err(|_| Omission::NoItem)?;
            if !(1..=COMMANDS_MAX).contains(&queued.count()) {
                return Err(Omission::NoItem);
            }
            let (mut rest, mut located) = (queued.requests(), Vec::with_capacity(queued.count()));
            while let Some(command) = next_request(&mut rest, spans) {
                let (spec, args) = command_of(command, spans).ok_or(Omission::NoItem)?;
                located.push((command, self.locate(spec, args, request.selection)?));
            }
            for (command, location) in located {
                commands.push(self.add_command(request, command, location, Item::SHARE, spans));
            }
        } else {
            let (spec, args) = command_of(request.body(), spans).ok_or(Omission::NoItem)?;
            let location = self.locate(spec, args, request.selection)?;
            let merging = self.add_command(request, request.body(), location, 0, spans);
            commands.extend(merging.scatter.is_some().then_some(merging));
        }
        self.requests.push(Planned { pieces: start..self.pieces.len(), is_transaction, commands });
        Ok(())
    }

    /// The shard and the first slot of a command. `None` if it has to be split.
    #[inline]
    fn locate(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        selection: Selection,
    ) -> Result<Option<(ShardIndex, Slot)>, Omission> {
        if !can_be_staged(spec, args, selection.database) {
            return Err(Omission::NoItem);
        }
        let (mut first, mut is_split) = (None, false);
        for slot in spec.slots(args, selection) {
            let shard = self.routing.owner(slot).ok_or(Omission::Unfit)?;
            if self.places[shard.at()].is_none() && !(self.is_ready)(shard) {
                return Err(Omission::Unfit);
            }
            is_split |= first.get_or_insert((shard, slot)).0 != shard;
        }
        if is_split && spec.route == Route::OneShard { Err(Omission::NoItem) } else { Ok(first.filter(|_| !is_split)) }
    }

    #[inline]
    fn add_command(
        &mut self,
        request: &Request,
        command: &[u8],
        location: Option<(ShardIndex, Slot)>,
        flags: u8,
        spans: &mut Vec<Span>,
    ) -> Merging {
        if let Some(location) = location {
            self.add_item(request, command, location, flags);
            return Merging { pieces: 1, scatter: None };
        }
        let (spec, args) = command_of(command, spans).expect("it has been located");
        let Route::Split(merge) = spec.route else { unreachable!("only such a command is split") };
        let owner = |slot| self.routing.owner(slot);
        let plan = SplitPlan::new(spec, args, request.selection.database, owner).expect("it has been located");
        let mut share = Vec::with_capacity(command.len());
        for (at, KeyLocation { shard, slot, .. }) in plan.parts.iter().enumerate() {
            share.clear();
            plan.write_part(args, at, &mut share);
            self.add_item(request, &share, (*shard, slot.expect("a part has keys")), Item::SHARE);
        }
        let scatter = Scatter { part_of_key: plan.part_of_key, ..Scatter::new(merge, spec.is_write()) };
        Merging { pieces: plan.parts.len(), scatter: Some(Box::new(scatter)) }
    }

    #[inline]
    fn add_item(&mut self, request: &Request, command: &[u8], (shard, slot): (ShardIndex, Slot), mut flags: u8) {
        let part = *self.places[shard.at()].get_or_insert_with(|| {
            self.drafts.push(Draft { shard, slot, items: Vec::with_capacity(1024), count: 0, last: None });
            self.drafts.len() as u16 - 1
        });
        let (draft, own) = (&mut self.drafts[usize::from(part)], (self.members.len(), self.requests.len()));
        let last = draft.last.replace(own);
        flags |= if request.resp3 { Item::RESP3 } else { 0 };
        flags |= if last.is_some_and(|(member, _)| member == own.0) { Item::FOLLOWS } else { 0 };
        flags |= if last == Some(own) { Item::CONTINUES } else { 0 };
        Item { number: draft.count, flags, slot, selection: request.selection, request: command }.put(&mut draft.items);
        self.pieces.push(Piece { part, number: draft.count });
        draft.count += 1;
        self.bytes += command.len();
    }

    /// The round, and the items of each of its parts. `sequence` allocates its write ID. `None` if it has no request.
    pub fn finish(self, sequence: impl FnOnce() -> u64, now: Moment) -> Option<(Round, Vec<Vec<u8>>)> {
        let Self { routing, drafts, members, requests, pieces, .. } = self;
        let part_of = |Draft { shard, slot, items, count, .. }| {
            let route = routing.shard(shard);
            (Part::new(shard, route.id, slot, route.log_time, count), items)
        };
        let (parts, items): (Vec<_>, _) = drafts.into_iter().map(part_of).unzip();
        (!parts.is_empty()).then(|| (Round::new(sequence(), parts, (members, requests, pieces), now), items))
    }
}
