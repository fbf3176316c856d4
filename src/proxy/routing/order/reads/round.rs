//! One round of validated reads, in two phases.
//!
//! The first phase fetches the versions of the keys from any replica, and ends at a time T. The second sends the
//! `strong` reads, and directly behind them a `strong` fetch. A version that both fetches return was committed before
//! T, and still current after its read. Versions never repeat, so that read shows the state at T. The first read
//! without such a proof shows a later state, which keeps the order too.
//!
//! Invariant: no reply of a round is delivered before its validation.

use super::{Read, Run, Sending};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, Merge, by_id, command_of};
use crate::protocol::errors::PROXY_MEMORY;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::outage::Outage;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{array, integer};
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::process::ClientId;
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::router::Router;
use crate::proxy::routing::scatter::Scatter;

/// A round keeps no more replies than this. The reads beyond it are sent again.
const HELD_BYTES_MAX: usize = 16 << 20;

/// The current phase of a round.
#[derive(Debug)]
pub(super) struct Round {
    /// The request that fetches the versions.
    fetch: RequestKey,
    /// In the second phase, the versions that the first has fetched.
    before: Option<Vec<i64>>,
    /// The number of unanswered requests.
    missing: usize,
    held_bytes: usize,
    since: Moment,
    /// The number of routing changes at that time.
    routing_changes: u64,
}

impl Round {
    pub(super) const fn fetch(&self) -> RequestKey {
        self.fetch
    }
}

impl Run {
    /// The reads of the round whose versions are fetched. The last one may need none.
    fn checked(&self) -> impl Iterator<Item = &Read> {
        let count = self.of_round().len();
        self.of_round().take(count - usize::from(self.may_be_later(count - 1)))
    }

    /// Whether the round has a read at this position that may show a later state than those before it, and several states if it has parts.
    fn may_be_later(&self, at: usize) -> bool {
        let needs_proof =
            |read: &Read| (read.is_atomic || self.exec.is_some()) && !planted::is(Bug::LastReadUnvalidated);
        self.of_round().nth(at).is_some_and(|read| !needs_proof(read))
    }

    fn checked_keys(&self) -> usize {
        self.checked().map(|read| read.keys).sum()
    }

    /// How many reads at the start of the round show the state between its phases.
    fn count_unchanged(&self, before: &[i64], after: &[i64]) -> usize {
        let mut end = 0;
        let is_unchanged = |read: &&Read| {
            let keys = end..end + read.keys;
            end = keys.end;
            // A negative version marks a key that is about to expire, and that other shards may take for expired already.
            let is_lasting = after[keys.clone()].iter().all(|version| *version >= 0);
            is_lasting && before[keys.clone()] == after[keys] || planted::is(Bug::ReadsUnvalidated)
        };
        self.checked().take_while(is_unchanged).count()
    }
}

impl<B: Backend> Router<B> {
    pub(super) fn open_round(&mut self, id: ClientId) {
        self.core.env.stats().read_rounds.add(1);
        self.core.clients[id].begin_await();
        self.begin_phase(id, None);
    }

    fn begin_phase(&mut self, id: ClientId, before: Option<Vec<i64>>) {
        let is_second = before.is_some();
        let fetch = self.allocate_fetch(id);
        let mut requests = Vec::new();
        if is_second != planted::is(Bug::ReadsBeforeVersions) {
            requests.extend(self.run_of(id).of_round().map(|read| (read.request, ReadLevel::Strong)));
        }
        let is_strong = is_second && !planted::is(Bug::SecondFetchWeak);
        requests.push((fetch, if is_strong { ReadLevel::Strong } else { ReadLevel::Session }));
        if planted::is(Bug::VersionsBeforeReads) {
            requests.rotate_right(1);
        }
        let routing_changes = self.backend.routing_changes();
        let round = Round {
            fetch,
            before,
            missing: requests.len(),
            held_bytes: 0,
            since: self.core.env.now(),
            routing_changes,
        };
        self.run_of(id).round = Some(round);
        for (request, level) in requests {
            if !self.send_in_parts(request, Sending::InRound(level)) {
                self.round_answered(request);
            }
        }
    }

    /// Allocates a request for the versions of the checked keys. It is a `WATCH` that the session does not see.
    fn allocate_fetch(&mut self, id: ClientId) -> RequestKey {
        let watch = by_id(CommandId::Watch).expect("WATCH is a command");
        let run = self.core.clients[id].order.reads.run.as_deref().expect("the client has a run");
        let mut body = Vec::new();
        let mut spans = Vec::new();
        let mut words = ReplyWriter::new(&mut body, false);
        words.array(1 + run.checked_keys());
        words.bulk(watch.name.as_bytes());
        for read in run.checked() {
            let (spec, args) =
                command_of(self.core.requests[read.request].body(), &mut spans).expect("it has been accepted");
            spec.key_positions(args).for_each(|at| words.bulk(args.get(at)));
        }
        let fetch = self.allocate_like(run.reads[0].request, watch);
        let request = &mut self.core.requests[fetch];
        request.fill_with(body);
        request.state = State::Scattered;
        request.answer = Answer::Scatter(Box::new(Scatter::new(Merge::Interleave, false)));
        fetch
    }

    /// Called when all parts of a read or a fetch of a round are answered.
    #[inline(never)]
    pub fn round_answered(&mut self, parent: RequestKey) {
        let id = self.core.requests[parent].client;
        let mut round = self.run_of(id).round.take().expect("a round is in flight");
        if parent != round.fetch {
            round.held_bytes += self.hold_replies(parent, HELD_BYTES_MAX - round.held_bytes);
        }
        round.missing -= 1;
        if round.missing > 0 {
            self.run_of(id).round = Some(round);
        } else {
            self.end_phase(id, round);
        }
    }

    fn end_phase(&mut self, id: ClientId, round: Round) {
        let versions = self.take_versions(id, round.fetch);
        // A read that has followed its slot to another shard may have run after the fetch.
        let is_in_order =
            round.routing_changes == self.backend.routing_changes() || planted::is(Bug::MovedRoundTrusted);
        let took = self.core.env.now().since(round.since);
        let run = self.run_of(id);
        run.spent += took;
        let unchanged = match (round.before, versions) {
            (None, Some(before)) => return self.begin_phase(id, Some(before)),
            (Some(before), Some(after)) if is_in_order => run.count_unchanged(&before, &after),
            _ => 0,
        };
        let in_order = unchanged + usize::from(run.may_be_later(unchanged));
        let reads = Vec::from_iter(run.of_round().map(|read| read.request));
        let exec = run.exec;
        let has_replies = |read: &&RequestKey| !self.core.requests[**read].scatter_mut().parts.is_empty();
        let valid = reads[..in_order].iter().take_while(has_replies).count();
        reads[valid..].iter().for_each(|read| self.drop_replies(*read));
        match exec {
            Some(exec) => self.end_read_only(id, exec, valid),
            None => self.deliver_reads(id, valid),
        }
    }

    /// Frees a fetch. Returns its versions, unless it has failed.
    fn take_versions(&mut self, id: ClientId, fetch: RequestKey) -> Option<Vec<i64>> {
        let merged = self.merge_parts(fetch, |_| true);
        self.core.requests.free(fetch);
        let versions: Option<Vec<i64>> = array(&merged.bytes).and_then(|all| all.into_iter().map(integer).collect());
        self.core.clients.recycle(merged.bytes);
        versions.filter(|versions| versions.len() == self.run_of(id).checked_keys())
    }

    /// Keeps the replies to a read's parts, and returns their size. They are dropped if they exceed `room`, or report
    /// an outage or a lack of memory.
    fn hold_replies(&mut self, parent: RequestKey, room: usize) -> usize {
        let parts = self.core.requests[parent].scatter_mut().parts.clone();
        let replies = || parts.iter().map(|part| self.core.requests[*part].body());
        let bytes = replies().map(<[u8]>::len).sum();
        let is_transient =
            |error: &[u8]| Outage::of(error, false).is_some() || error[1..].starts_with(PROXY_MEMORY.as_bytes());
        if bytes <= room && !replies().any(|reply| reply.starts_with(b"-") && is_transient(reply)) {
            return bytes;
        }
        self.drop_replies(parent);
        0
    }

    pub(super) fn drop_replies(&mut self, parent: RequestKey) {
        for part in std::mem::take(&mut self.core.requests[parent].scatter_mut().parts) {
            self.core.requests.free(part);
        }
    }
}
