//! [`HostedRead`]: which shard runs a read whose keys cannot be read apart, such as those of `SINTER`, and what it needs from the others.
//!
//! The *host* is the shard with the largest values that are known, and at first that of the first key. The other shards send copies. Each
//! step is a checked read with an index from the start of the try, so that unflagged steps show one state however late they run.

use std::sync::Arc;

use crate::protocol::command::{CommandId, CommandSpec, Route};
use crate::protocol::internal::hosted::{Copies, Hosted, copy_request};
use crate::protocol::resp::request::{Args, Span};
use crate::proxy::process::{Callee, ShardIndex};
use crate::proxy::routing::route::KeyLocation;
use crate::topology::{Database, LogIndex, Slot};

/// The size limit of all copies of one read. Beyond it, a coordinator is cheaper, because it shrinks the operands where they are.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// Longer values are copied only once it is known that the host's are longer still. A script gets none of them, since it may need little.
const SHORT_BYTES_MAX: usize = 16 << 10;

/// The keys that one shard has.
#[derive(Debug)]
struct Share {
    location: KeyLocation,
    since: LogIndex,
    /// Their positions in the request.
    positions: Vec<usize>,
    /// The size limit that it was last asked with, or zero.
    asked_bytes: usize,
    copies: Option<Copies>,
}

impl Share {
    const fn uncopied_bytes(&self) -> u64 {
        if let Some(Copies::TooLong { bytes }) = self.copies { bytes } else { 0 }
    }

    const fn guests(&self) -> Option<&Vec<u8>> {
        if let Some(Copies::Complete(guests)) = &self.copies { Some(guests) } else { None }
    }

    fn keys<'a>(&self, args: Args<'a>) -> Vec<&'a [u8]> {
        self.positions.iter().map(|at| args.get(*at)).collect()
    }

    const fn part(&self, command: CommandId, request: Vec<u8>) -> Part {
        Part { location: self.location, since: self.since, command, request }
    }
}

/// A checked read that a hosted read needs.
#[derive(Debug)]
pub struct Part {
    pub location: KeyLocation,
    pub since: LogIndex,
    pub command: CommandId,
    pub request: Vec<u8>,
}

/// One try of a hosted read.
#[derive(Debug)]
pub struct HostedRead {
    /// The script that it calls, if any.
    pub callee: Option<Arc<Callee>>,
    database: Database,
    /// The arguments of the request.
    spans: Vec<Span>,
    shares: Vec<Share>,
    /// The shares whose copies are on their way.
    asked: Vec<usize>,
    /// The size limits of one value, in the order in which they are tried.
    limits: [usize; 2],
}

impl HostedRead {
    /// `place` gives the owner of a slot, and its index. Returns `None` if an owner is unknown.
    pub fn new(
        spec: &CommandSpec,
        request: &[u8],
        spans: Vec<Span>,
        database: Database,
        mut place: impl FnMut(Slot) -> Option<(ShardIndex, LogIndex)>,
    ) -> Option<Self> {
        let (args, mut shares) = (Args::new(request, &spans), Vec::<Share>::new());
        for position in spec.key_positions(args) {
            let slot = database.slot(args.get(position));
            let (shard, since) = place(slot)?;
            if let Some(share) = shares.iter_mut().find(|share| share.location.shard == shard) {
                share.location.is_multi_slot |= share.location.slot != Some(slot);
                share.positions.push(position);
            } else {
                let location = KeyLocation { shard, slot: Some(slot), is_multi_slot: false };
                shares.push(Share { location, since, positions: vec![position], asked_bytes: 0, copies: None });
            }
        }
        let long_bytes = COPIED_BYTES_MAX / (spec.key_positions(args).count().max(2) - 1);
        let short_bytes = long_bytes.min(SHORT_BYTES_MAX);
        let limits = [short_bytes, if spec.route == Route::Script { short_bytes } else { long_bytes }];
        Some(Self { callee: None, database, spans, shares, asked: Vec::new(), limits })
    }

    /// Whether the part in flight is the host's, whose reply is the result.
    pub const fn is_at_host(&self) -> bool {
        self.asked.is_empty()
    }

    /// Takes the replies to the last parts, in their order. Returns `false` if one is an error.
    pub fn take_copies<'a>(&mut self, request: &[u8], replies: impl Iterator<Item = &'a [u8]>) -> bool {
        let args = Args::new(request, &self.spans);
        self.asked.drain(..).zip(replies).all(|(at, reply)| {
            let share = &mut self.shares[at];
            share.copies = Copies::of_reply(reply, self.database, &share.keys(args));
            share.copies.is_some()
        })
    }

    /// The parts to send next. `None` if the values are too large, so that the read needs a coordinator.
    pub fn next_parts(&mut self, request: &[u8]) -> Option<Vec<Part>> {
        debug_assert!(self.asked.is_empty(), "a step begins when the previous one is answered");
        let args = Args::new(request, &self.spans);
        let host = (0..self.shares.len()).rev().max_by_key(|at| self.shares[*at].uncopied_bytes())?;
        let others = || (0..self.shares.len()).filter(|at| *at != host);
        self.asked = others().filter(|at| self.shares[*at].guests().is_none()).collect();
        if self.asked.is_empty() {
            let guests = Vec::from_iter(others().filter_map(|at| self.shares[at].guests()).map(Vec::as_slice)).concat();
            self.shares.iter_mut().for_each(|share| share.copies = None);
            let host = &self.shares[host];
            return Some(vec![host.part(CommandId::ReadHost, Hosted::request(request, &guests, &host.keys(args)))]);
        }
        let ask = |at: &usize| {
            let share = &mut self.shares[*at];
            share.asked_bytes = self.limits.into_iter().find(|limit| *limit > share.asked_bytes)?;
            Some(share.part(CommandId::ReadCopy, copy_request(&share.keys(args), share.asked_bytes)))
        };
        self.asked.iter().map(ask).collect()
    }
}
