//! A worker's side of [rounds](crate::protocol::internal::round), which execute the batches of its clients (docs/internals/rounds.md).
//!
//! `forming` splits the waiting requests by shard, `round` chooses among them and merges their replies, `sending` addresses the leaders,
//! and `turns` notices contention. This file moves the rounds along, at the end of a turn and at each tick.
//!
//! Invariants: at most one round is undecided; a client is in one round at a time, until its requests in that round are answered.

mod forming;
mod round;
mod sending;
mod turns;

use std::collections::VecDeque;
use std::time::Duration;

use self::forming::Forming;
use self::round::{LATE_MAX, Member, Part, Progress, Round, Sent};
use self::sending::Sender;
use self::turns::{Contention, Turn};
use super::answer::require_strong_reads;
use super::{Core, LARGE_REPLY_BYTES, RaftShards, Router};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::errors;
use crate::protocol::internal::frame::{Refusal, RefusalReason, ReplyHead};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::request_kind::RequestKind;
use crate::protocol::internal::round::{RoundRequest, Settled, Stage};
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::wire::Wire;
use crate::proxy::leaders::Nodes;
use crate::proxy::process::{ClientRef, NodeIndex, Outcome, ShardIndex};
use crate::proxy::routing::{Omission, end_round};
use crate::topology::{LogTime, WriteId};

/// What the replies of one round may add up to. Each part gets its share of that.
const REPLY_BYTES_MAX: usize = 4 << 20;
/// A verdict is repeated if its shard has not answered for this long, as when its reply was too long to keep.
const UNANSWERED_MAX: Duration = Duration::from_secs(1);

/// A stage that was not answered before its round's verdict. Its shard gets no other until it is.
#[derive(Debug)]
struct LateStage {
    shard: ShardIndex,
    sent: Sent,
    identity: Identity,
}

#[derive(Debug, Default)]
pub struct Rounds {
    waiting: VecDeque<ClientRef>,
    undecided: Option<Round>,
    /// Oldest first.
    decided: Vec<Round>,
    late: Vec<LateStage>,
    /// The worker has given up on no round from this write ID on.
    settled_from: u64,
    sender: Sender,
    contention: Contention,
    turn: Turn,
    has_news: bool,
}

/// The parts of a worker that sending uses.
struct Link<'a> {
    nodes: &'a mut Nodes,
    sender: &'a mut Sender,
    now: Moment,
    timeout: Duration,
}

impl<'a> Link<'a> {
    fn new(nodes: &'a mut Nodes, sender: &'a mut Sender, core: &Core) -> Self {
        Self { nodes, sender, now: core.env.now(), timeout: core.env.settings().limits.request_deadline }
    }

    fn send(&mut self, shard: ShardIndex, kind: RequestKind, body: &[u8]) -> Option<Sent> {
        self.sender.send(self.nodes, shard, (kind, body), (self.now, self.timeout))
    }

    fn ask(&mut self, shard: ShardIndex, request: RoundRequest<'_>) -> Option<Sent> {
        self.send(shard, RequestKind::Round, &request.encoded())
    }

    /// Has a shard drop a part of which nothing is chosen. If this gets lost, the shard finds out by itself.
    fn drop_part(&mut self, shard: ShardIndex, identity: Identity) {
        self.ask(shard, RoundRequest::Verdict { identity, counts: true, verdict: &[] });
    }
}

impl Rounds {
    pub fn join(&mut self, client: ClientRef) {
        self.waiting.push_back(client);
        self.has_news |= self.undecided.is_none();
    }

    #[inline]
    pub const fn has_news(&self) -> bool {
        self.has_news
    }

    /// Notes that no request to a node will be answered.
    pub fn note_lost(&mut self, node: NodeIndex) {
        let rounds = self.undecided.iter().chain(&self.decided);
        let asked = if let Turn::Asked(_, sent) = self.turn { Some(sent) } else { None };
        let sent = rounds.flat_map(|round| &round.parts).filter_map(|part| part.sent).chain(asked);
        for lost in Vec::from_iter(sent.filter(|sent| sent.node == node)) {
            self.note_response(lost.id, Err(RefusalReason::Unknown), lost.at);
        }
        self.late.retain(|late| late.sent.node != node);
    }

    /// Notes the reply to a request, or the reason for its refusal. Returns the shard, unless nothing waits for the response.
    fn note_response(&mut self, id: u64, response: Result<&[u8], RefusalReason>, now: Moment) -> Option<ShardIndex> {
        if let Some(round) = &mut self.undecided
            && let Some(at) = round.part_with(id)
        {
            round.note_staged(at, response.ok(), now);
            self.has_news |= round.is_answered();
            return Some(round.parts[at].shard);
        }
        let part_in = |round: &Round| if response.is_ok() { round.part_answered_by(id) } else { round.part_with(id) };
        if let Some((at, round)) = self.decided.iter_mut().find_map(|round| Some((part_in(round)?, round))) {
            match response {
                Ok(reply) => round.note_reply(at, reply, now),
                Err(reason) => round.note_refusal(at, reason != RefusalReason::Forgotten, now),
            }
            self.has_news |= round.is_answered() || round.is_void();
            return Some(round.parts[at].shard);
        }
        match self.turn {
            Turn::Asked(shard, sent) if sent.id == id => {
                (self.turn, self.has_news) = (Turn::Begun(shard), true);
                Some(shard)
            }
            _ => None,
        }
    }

    fn take_late(&mut self, id: u64) -> Option<LateStage> {
        self.late.iter().position(|late| late.sent.id == id).map(|at| self.late.swap_remove(at))
    }
}

/// Handles a reply that belongs to no client's request.
#[inline(never)]
pub fn receive_reply(Router { core, backend, .. }: &mut Router, node: NodeIndex, head: ReplyHead, body: &[u8]) {
    let RaftShards { rounds, nodes, .. } = backend;
    if let Some(shard) = rounds.note_response(head.id, Ok(body), core.env.now()) {
        nodes.routing.merge_applied(shard, node, head.index);
    } else if let Some(late) = rounds.take_late(head.id) {
        Link::new(nodes, &mut rounds.sender, core).drop_part(late.shard, late.identity);
    }
}

/// Handles such a refusal.
pub(super) fn receive_refusal(backend: &mut RaftShards, core: &Core, node: NodeIndex, refusal: &Refusal) {
    let RaftShards { rounds, nodes, .. } = backend;
    if !Sender::has_issued(refusal.id) {
        return;
    }
    rounds.sender.note_refusal();
    core.env.stats().retries(refusal.reason).add(1);
    rounds.take_late(refusal.id);
    let shard = rounds.note_response(refusal.id, Err(refusal.reason), core.env.now());
    if let Some(shard) = shard.filter(|_| refusal.reason == RefusalReason::NotLeader) {
        nodes.routing.merge_hint(shard, node, refusal.leader);
    }
}

#[inline]
pub fn advance_if_due(router: &mut Router) {
    if router.backend.rounds.has_news {
        advance(router);
    }
}

/// Makes the verdict that is due, repeats those that were not answered, delivers the replies that are known, and begins the next round.
#[inline(never)]
pub fn advance(router: &mut Router) {
    let (now, round_trip) = (router.core.env.now(), router.backend.nodes.links.round_trip());
    if let Some(round) = router.backend.rounds.undecided.take_if(|round| round.is_due(round_trip, now)) {
        decide(router, round);
    }
    for mut round in std::mem::take(&mut router.backend.rounds.decided) {
        if round.parts.iter().any(|part| part.is_chosen() && router.backend.is_delayed(part.shard, None)) {
            round.extend_deadline(router.core.env.settings().limits.request_deadline, now);
        }
        let is_over = round.is_over(now);
        let (ready, waiting) =
            std::mem::take(&mut round.members).into_iter().partition(|member| is_over || round.has_replies_for(member));
        round.members = waiting;
        Vec::into_iter(ready).for_each(|member| deliver(router, &round, member));
        if !is_over {
            send_verdict(router, &mut round);
            router.backend.rounds.decided.push(round);
            continue;
        }
        forget(router, &round);
    }
    router.backend.rounds.has_news = false;
    if router.backend.rounds.undecided.is_none() && !router.backend.rounds.waiting.is_empty() && has_turn(router) {
        begin(router);
    }
}

/// Releases the write ID of a round that is over, and has its large replies acknowledged.
fn forget(Router { core, backend, .. }: &mut Router, round: &Round) {
    backend.write_ids.give_back(round.sequence, 1);
    if !round.is_settled() && !planted::is(Bug::AbandonedRoundSettled) {
        backend.rounds.settled_from = backend.rounds.settled_from.max(round.sequence + 1);
        return;
    }
    for Part { shard, slot, born, progress, .. } in &round.parts {
        if let Progress::Ran(replies, _) = progress
            && replies.len() >= LARGE_REPLY_BYTES
        {
            let identity = identity_of(core, backend, round.sequence, *born);
            backend.large_replies.add_write(*shard, (*slot, identity), replies.len());
        }
    }
}

fn identity_of(core: &Core, backend: &RaftShards, sequence: u64, born: LogTime) -> Identity {
    Identity { id: WriteId { session: core.env.settings().session, sequence }, low: backend.write_ids.low(), born }
}

/// Whether the next round may begin. If contention is high, this asks the shard with the lowest ID for the turn.
fn has_turn(Router { core, backend, .. }: &mut Router) -> bool {
    let RaftShards { rounds, nodes, .. } = backend;
    let now = core.env.now();
    match rounds.turn {
        Turn::None if rounds.contention.is_high(now) => {
            let Some(shard) = nodes.routing.owners().min_by_key(|shard| nodes.routing.shard(*shard).id) else {
                return true;
            };
            let sent = Link::new(nodes, &mut rounds.sender, core).ask(shard, RoundRequest::BeginTurn);
            rounds.turn = sent.map_or(Turn::None, |sent| Turn::Asked(shard, sent));
            core.env.stats().round_turns.add(u64::from(sent.is_some()));
        }
        Turn::Asked(shard, sent) if now.since(sent.at) >= LATE_MAX + nodes.links.round_trip() => {
            (rounds.turn, rounds.contention) = (Turn::Begun(shard), Contention::default());
        }
        _ => {}
    }
    !matches!(rounds.turn, Turn::Asked(..))
}

fn end_turn(Router { core, backend, .. }: &mut Router) {
    if let Turn::Begun(shard) = std::mem::take(&mut backend.rounds.turn) {
        Link::new(&mut backend.nodes, &mut backend.rounds.sender, core).ask(shard, RoundRequest::EndTurn);
    }
}

/// Forms a round from the clients that have waited longest, and sends its stages.
fn begin(router: &mut Router) {
    let Router { core, backend: RaftShards { rounds, nodes, write_ids, .. }, .. } = router;
    let (now, limits) = (core.env.now(), core.env.settings().limits);
    rounds.late.retain(|late| {
        nodes.routing.leader_node(late.shard) == Some(late.sent.node)
            && now.since(late.sent.at) < limits.request_deadline
    });
    let is_ready = |shard| {
        let has_room = |node: NodeIndex| nodes.links[node].outbox.waiting_bytes() < limits.link_bytes_max;
        nodes.routing.leader_node(shard).is_some_and(has_room)
            && nodes.routing.shard(shard).log_time != LogTime(0)
            && rounds.late.iter().all(|late| late.shard != shard)
    };
    let (mut forming, mut spans, mut left_out) = (Forming::new(&nodes.routing, &is_ready), Vec::new(), Vec::new());
    while !forming.is_full()
        && let Some(waiting) = rounds.waiting.pop_front()
    {
        let Some(client) = core.clients.get(waiting.id).filter(|client| client.serial == waiting.serial) else {
            continue;
        };
        // Only the queues can make a request wait for its client to read, or for memory.
        let is_paced = client.is_paced() && !core.backpressure.has_output_room(client, now);
        let added = match client.order.is_aborted() || client.has_listed_answers() {
            true => Err(None),
            false if is_paced || !core.memory.replies().is_empty() => Err(Some(Omission::Unfit)),
            false => forming.add_client(waiting, client.order.offered().map(|key| &core.requests[key]), &mut spans),
        };
        left_out.extend(added.err().map(|omission| (waiting.id, omission)));
    }
    match forming.finish(|| write_ids.take(1), now) {
        Some((round, items)) => send_stages(router, round, &items),
        None => end_turn(router),
    }
    left_out.into_iter().for_each(|(id, omission)| end_round(router, id, 0, omission));
}

fn send_stages(Router { core, backend, .. }: &mut Router, mut round: Round, items: &[Vec<u8>]) {
    let until = backend.rounds.decided.first().map_or(round.sequence, |oldest| oldest.sequence);
    let settled = Settled { from: backend.rounds.settled_from, until };
    let (mut shards, mut body) = (Vec::new(), Vec::new());
    round.parts.iter().for_each(|part| part.id.put(&mut shards));
    let all_items: usize = round.parts.iter().map(|part| usize::from(part.count)).sum();
    for (part, items) in round.parts.iter_mut().zip(items) {
        let identity = identity_of(core, backend, round.sequence, part.born);
        let reply_bytes_max = (REPLY_BYTES_MAX * usize::from(part.count) / all_items) as u32;
        body.clear();
        Stage { identity, shards: &shards, settled, reply_bytes_max, items }.put(&mut body);
        let mut link = Link::new(&mut backend.nodes, &mut backend.rounds.sender, core);
        part.sent = link.send(part.shard, RequestKind::Stage, &body);
    }
    core.env.stats().rounds.add(1);
    backend.rounds.undecided = Some(round);
}

fn decide(router: &mut Router, mut round: Round) {
    let Router { core, backend, .. } = router;
    let may_run = |client: ClientRef| {
        core.clients.get(client.id).is_some_and(|it| it.serial == client.serial && !it.order.is_aborted())
    };
    let (now, timeout) = (core.env.now(), core.env.settings().limits.request_deadline);
    for Part { shard, born, sent, .. } in round.decide(may_run, now, now + timeout) {
        let identity = identity_of(core, backend, round.sequence, born);
        match sent {
            Some(sent) => backend.rounds.late.push(LateStage { shard, sent, identity }),
            None => Link::new(&mut backend.nodes, &mut backend.rounds.sender, core).drop_part(shard, identity),
        }
    }
    let chosen = round.members.iter().map(|member| member.requests.len()).sum();
    let conflicts = round.members.iter().filter(|member| member.omission == Some(Omission::Conflict)).count();
    backend.rounds.contention.note(chosen, conflicts, now);
    send_verdict(router, &mut round);
    end_turn(router);
    router.backend.rounds.decided.push(round);
}

/// Sends the verdict to the shards that have not run it, unless their leaders may be about to answer.
fn send_verdict(Router { core, backend, .. }: &mut Router, round: &mut Round) {
    let (now, patience) = (core.env.now(), UNANSWERED_MAX + backend.nodes.links.round_trip() * 3);
    for at in 0..round.parts.len() {
        let Part { shard, born, sent, progress: Progress::Chosen { retry_at, .. }, .. } = round.parts[at] else {
            continue;
        };
        let is_awaited =
            |sent: Sent| backend.nodes.routing.leader_node(shard) == Some(sent.node) && now.since(sent.at) < patience;
        if now < retry_at || sent.is_some_and(is_awaited) {
            continue;
        }
        let (identity, (verdict, counts)) = (identity_of(core, backend, round.sequence, born), round.verdict());
        let mut link = Link::new(&mut backend.nodes, &mut backend.rounds.sender, core);
        if let Some(sent) = link.ask(shard, RoundRequest::Verdict { identity, counts, verdict }) {
            round.parts[at].note_verdict_sent(sent);
        }
    }
}

/// Answers a member's chosen requests, and continues its batch.
fn deliver(router: &mut Router, round: &Round, Member { client, mut requests, mut omission }: Member) {
    if router.core.clients.find(client).is_none() {
        return;
    }
    if round.is_void() && !requests.is_empty() {
        (requests.end, omission) = (requests.start, Some(Omission::Later));
    }
    for request in requests.clone() {
        let mut reply = router.core.clients.take_buffer();
        let is_known = round.write_reply(request, &router.backend.nodes.routing, &mut reply).is_some();
        let key = router.next_item(client.id, reply.len()).expect("a batch keeps its items during a round");
        let request = &router.core.requests[key];
        let (shard, took) =
            (router.backend.nodes.stats_of(request.shard), router.core.env.now().since(request.accepted_at));
        if is_known {
            shard.latencies(request.class, if is_error(&reply) { Outcome::Error } else { Outcome::Ok }).record(took);
            router.core.answer_later(key, reply);
        } else {
            shard.latencies(request.class, Outcome::Unknown).record(took);
            shard.failed.add(1);
            let error = if request.write { errors::OUTCOME_UNKNOWN } else { errors::READ_TIMED_OUT };
            router.core.fail_later(key, error);
        }
    }
    let stats = router.core.env.stats();
    stats.round_requests.add(requests.len() as u64);
    stats.round_omissions.add(u64::from(omission.is_some()));
    require_strong_reads(&mut router.core, client.id);
    end_round(router, client.id, requests.len(), omission);
}
