//! [`Round`]: which requests a worker chooses, when it may repeat them, and what their replies are. It sends nothing itself.
//!
//! Invariants: the verdict never changes; it chooses a prefix of each member's requests, and only requests whose items are all staged.

use std::ops::Range;
use std::time::Duration;

use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::deadlines;
use crate::protocol::internal::round::{Choice, FENCED, RAN, Receipt, Staged, choose};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::wire::Wire;
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::{ClientRef, NodeIndex, ShardIndex};
use crate::proxy::routing::{Omission, PartReply, Scatter, merge_replies};
use crate::topology::{LogTime, ShardId, Slot};

/// Once half the shards have answered, the others get three times as long again, but at least this.
const LATE_MIN: Duration = Duration::from_millis(20);
/// The longest wait for the first answer, and for the others after it.
pub const LATE_MAX: Duration = Duration::from_millis(250);
/// The pause before a verdict is repeated to a shard that has refused it.
const RETRY_PAUSE: Duration = Duration::from_millis(15);

/// A client that has requests in a round.
#[derive(Debug)]
pub struct Member {
    pub client: ClientRef,
    /// After the verdict, only those that are chosen.
    pub requests: Range<usize>,
    /// Why its next request is not among them, unless the round had no room for that.
    pub omission: Option<Omission>,
}

/// An item: the position of its part, and its number there.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    pub part: u16,
    pub number: u16,
}

/// How the reply to one command is put together from those to its items.
#[derive(Debug)]
pub struct Merging {
    pub pieces: usize,
    pub scatter: Option<Box<Scatter>>,
}

/// A client's request.
#[derive(Debug)]
pub struct Planned {
    pub pieces: Range<usize>,
    pub is_transaction: bool,
    /// Empty if it is a command that is not split.
    pub commands: Vec<Merging>,
}

/// A request to a node that has not been answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    pub id: u64,
    pub node: NodeIndex,
    pub at: Moment,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// Its stage has not been answered.
    Staging,
    Staged(Staged),
    /// The shard has nothing to do in this round.
    Omitted,
    /// It has chosen items, and has not run them as far as the worker knows.
    Chosen {
        is_fenced: bool,
        retry_at: Moment,
    },
    /// The replies, and where that of each item is.
    Ran(Vec<u8>, Vec<Range<u32>>),
    /// The shard cannot tell the replies any more.
    Unknown,
}

/// One shard's part of a round.
#[derive(Debug)]
pub struct Part {
    pub shard: ShardIndex,
    pub id: ShardId,
    /// That of its first item.
    pub slot: Slot,
    /// The round's first-sent time at that shard.
    pub born: LogTime,
    pub count: u16,
    pub progress: Progress,
    pub sent: Option<Sent>,
    /// The IDs under which its verdict was sent before. A slow shard answers those first.
    repeated: Vec<u64>,
    chosen: Vec<u8>,
}

impl Part {
    pub fn new(shard: ShardIndex, id: ShardId, slot: Slot, born: LogTime, count: u16) -> Self {
        let (progress, repeated, chosen) = (Progress::Staging, Vec::new(), Vec::new());
        Self { shard, id, slot, born, count, progress, sent: None, repeated, chosen }
    }

    pub fn note_verdict_sent(&mut self, sent: Sent) {
        self.repeated.extend(self.sent.replace(sent).map(|earlier| earlier.id));
    }

    fn receipt(&self, number: u16) -> Receipt {
        match &self.progress {
            Progress::Staged(staged) => staged.receipts[usize::from(number)],
            Progress::Staging if planted::is(Bug::UnheardItemChosen) => Receipt::Staged,
            _ => Receipt::Later,
        }
    }

    pub const fn is_chosen(&self) -> bool {
        matches!(self.progress, Progress::Chosen { .. })
    }

    fn reply(&self, number: u16) -> Option<&[u8]> {
        let Progress::Ran(replies, places) = &self.progress else { return None };
        let place = &places[usize::from(number)];
        Some(&replies[place.start as usize..place.end as usize])
    }

    /// Parses the replies to its chosen items.
    fn parse_replies(&self, body: &[u8]) -> Option<Progress> {
        let (mut rest, mut places) = (body.strip_prefix(&[RAN])?, Vec::with_capacity(self.count.into()));
        for number in 0..usize::from(self.count) {
            let is_chosen = self.chosen.get(number / 8).is_some_and(|byte| byte >> (number % 8) & 1 == 1);
            let length = if is_chosen { <&[u8]>::take(&mut rest)?.len() } else { 0 };
            let end = (body.len() - rest.len()) as u32;
            places.push(end - length as u32..end);
        }
        rest.is_empty().then(|| Progress::Ran(body.into(), places))
    }
}

#[derive(Debug)]
pub struct Round {
    /// That of its write ID.
    pub sequence: u64,
    pub parts: Vec<Part>,
    /// Those that have not been given their outcome.
    pub members: Vec<Member>,
    requests: Vec<Planned>,
    pieces: Vec<Piece>,
    began: Moment,
    /// The number of parts that are [`Progress::Staging`], or after the verdict [`Progress::Chosen`].
    open: usize,
    /// When the first stage was answered, and when half of them were.
    answered: [Option<Moment>; 2],
    verdict: Vec<u8>,
    /// Whether a shard has run its part, so that all others will.
    counts: bool,
    deadline: Moment,
}

impl Round {
    pub fn new(
        sequence: u64,
        parts: Vec<Part>,
        (members, requests, pieces): (Vec<Member>, Vec<Planned>, Vec<Piece>),
        began: Moment,
    ) -> Self {
        let (open, answered, verdict) = (parts.len(), [None; 2], Vec::new());
        Self {
            sequence,
            parts,
            members,
            requests,
            pieces,
            began,
            open,
            answered,
            verdict,
            counts: false,
            deadline: began,
        }
    }

    pub fn part_with(&self, id: u64) -> Option<usize> {
        self.parts.iter().position(|part| part.sent.is_some_and(|sent| sent.id == id))
    }

    /// The part that still waits for the reply to this or to a later copy of the verdict.
    pub fn part_answered_by(&self, id: u64) -> Option<usize> {
        self.part_with(id).or_else(|| self.parts.iter().position(|it| it.is_chosen() && it.repeated.contains(&id)))
    }

    /// Restarts the wait for the shards, as an ordinary request does while its shard is busy with slow commands.
    pub fn extend_deadline(&mut self, timeout: Duration, now: Moment) {
        if now.since(self.began) < deadlines::LONGEST {
            self.deadline = now + timeout;
        }
    }

    /// Whether all shards have answered its stages, or after the verdict that.
    pub const fn is_answered(&self) -> bool {
        self.open == 0
    }

    /// Notes the reply to a stage. `None` if that was refused or lost.
    pub fn note_staged(&mut self, at: usize, reply: Option<&[u8]>, now: Moment) {
        let part = &mut self.parts[at];
        debug_assert_eq!(part.progress, Progress::Staging, "a part is staged once");
        let staged = reply.and_then(Staged::decoded).filter(|staged| staged.receipts.len() == usize::from(part.count));
        (part.progress, part.sent) = (staged.map_or(Progress::Omitted, Progress::Staged), None);
        self.open -= 1;
        self.answered[0].get_or_insert(now);
        if self.open * 2 <= self.parts.len() {
            self.answered[1].get_or_insert(now);
        }
    }

    /// Whether it is time for the verdict, so that a slow shard does not delay the requests for the others.
    pub fn is_due(&self, round_trip: Duration, now: Moment) -> bool {
        let [first, half] = self.answered;
        let latest = first.unwrap_or(self.began) + LATE_MAX;
        let due = half.map_or(latest, |half| latest.min(half + LATE_MIN.max(half.since(self.began) * 3)));
        self.is_answered() || now >= due + round_trip * 3
    }

    /// Makes the verdict. `may_run` says whether a client still wants its requests to run. Returns the parts that it does not list, and
    /// whose shards hold their locks or have not answered.
    pub fn decide(&mut self, may_run: impl Fn(ClientRef) -> bool, now: Moment, deadline: Moment) -> Vec<Part> {
        for at in 0..self.members.len() {
            let is_wanted = may_run(self.members[at].client);
            let Range { start, end } = self.members[at].requests;
            let omission_at = |request| if is_wanted { self.omission_of(request) } else { Some(Omission::Later) };
            if let Some((cut, omission)) = (start..end).find_map(|request| Some((request, omission_at(request)?))) {
                (self.members[at].requests.end, self.members[at].omission) = (cut, Some(omission));
            }
            let chosen_end = if planted::is(Bug::VerdictSkipsItem) { end } else { self.members[at].requests.end };
            for request in &self.requests[start..chosen_end] {
                for Piece { part, number } in &self.pieces[request.pieces.clone()] {
                    choose(&mut self.parts[usize::from(*part)].chosen, *number);
                }
            }
        }
        let mut unlisted = Vec::new();
        for part in &mut self.parts {
            let old = Part {
                progress: std::mem::replace(&mut part.progress, Progress::Omitted),
                repeated: Vec::new(),
                chosen: Vec::new(),
                ..*part
            };
            part.sent = None;
            match old.progress {
                Progress::Staged(Staged { lock: Some(lock), .. }) if !part.chosen.is_empty() => {
                    Choice { shard: part.id, lock, chosen: &part.chosen }.put(&mut self.verdict);
                    part.progress = Progress::Chosen { is_fenced: false, retry_at: now };
                }
                Progress::Staging | Progress::Staged(Staged { lock: Some(_), .. }) => unlisted.push(old),
                _ => {}
            }
        }
        (self.open, self.deadline) = (self.parts.iter().filter(|part| part.is_chosen()).count(), deadline);
        unlisted
    }

    fn omission_of(&self, request: usize) -> Option<Omission> {
        let omission = |piece: &Piece| match self.parts[usize::from(piece.part)].receipt(piece.number) {
            Receipt::Staged => None,
            Receipt::Conflict => Some(Omission::Conflict),
            Receipt::Later => Some(Omission::Later),
            Receipt::Unfit => Some(Omission::Unfit),
        };
        let omissions = self.pieces[self.requests[request].pieces.clone()].iter().map(omission);
        if planted::is(Bug::HalfCommandChosen) { omissions.min()? } else { omissions.max()? }
    }

    /// The verdict, and whether it is known to count.
    pub fn verdict(&self) -> (&[u8], bool) {
        (&self.verdict, self.counts)
    }

    /// Notes a shard's reply to the verdict.
    pub fn note_reply(&mut self, at: usize, reply: &[u8], now: Moment) {
        let part = &mut self.parts[at];
        debug_assert!(part.is_chosen(), "only such a part is sent the verdict");
        part.sent = None;
        if reply == FENCED {
            // It will adopt the verdict if another shard has committed it.
            part.progress = Progress::Chosen { is_fenced: true, retry_at: now + RETRY_PAUSE };
            return;
        }
        part.progress = part.parse_replies(reply).unwrap_or(Progress::Unknown);
        self.counts |= part.progress != Progress::Unknown;
        self.open -= 1;
    }

    /// Notes that a shard has not answered the verdict. If it `may_retry`, it is sent it again.
    pub fn note_refusal(&mut self, at: usize, may_retry: bool, now: Moment) {
        let part = &mut self.parts[at];
        part.sent = None;
        match &mut part.progress {
            Progress::Chosen { retry_at, .. } if may_retry => *retry_at = now + RETRY_PAUSE,
            progress => (*progress, self.open) = (Progress::Unknown, self.open - 1),
        }
    }

    /// Whether the verdict can never count, because each of its shards has fenced the round. Its requests may then be sent again.
    pub fn is_void(&self) -> bool {
        let is_fenced = |part: &Part| matches!(part.progress, Progress::Chosen { is_fenced: true, .. });
        let mut listed = self.parts.iter().filter(|part| part.progress != Progress::Omitted);
        self.open > 0 && if planted::is(Bug::VoidFromOneShard) { listed.any(is_fenced) } else { listed.all(is_fenced) }
    }

    /// Whether no shard needs the verdict any more.
    pub fn is_settled(&self) -> bool {
        self.is_void() || self.parts.iter().all(|part| matches!(part.progress, Progress::Omitted | Progress::Ran(..)))
    }

    /// Whether nothing more will be learned about it.
    pub fn is_over(&self, now: Moment) -> bool {
        self.is_answered() || self.is_void() || now >= self.deadline
    }

    /// Whether all shards have answered that run a member's requests.
    pub fn has_replies_for(&self, member: &Member) -> bool {
        let mut pieces = self.requests[member.requests.clone()].iter().flat_map(|it| &self.pieces[it.pieces.clone()]);
        pieces.all(|piece| !self.parts[usize::from(piece.part)].is_chosen())
    }

    /// Appends the reply to a chosen request. Returns `None` if its outcome is unknown.
    #[inline]
    pub fn write_reply(&self, request: usize, routing: &RoutingTable, out: &mut Vec<u8>) -> Option<()> {
        let Planned { pieces, is_transaction, commands } = &self.requests[request];
        let mut pieces = &self.pieces[pieces.clone()];
        let reply_to = |piece: &Piece| {
            let part = &self.parts[usize::from(piece.part)];
            Some(PartReply { shard: &routing.shard(part.shard).name, bytes: part.reply(piece.number)? })
        };
        if *is_transaction {
            ReplyWriter::new(out, false).array(commands.len());
        }
        if commands.is_empty() {
            out.extend_from_slice(reply_to(&pieces[0])?.bytes);
        }
        for Merging { pieces: count, scatter } in commands {
            let own = pieces.split_off(..*count)?;
            match scatter {
                Some(scatter) => {
                    _ = merge_replies(scatter, &own.iter().map(reply_to).collect::<Option<Vec<_>>>()?, out)
                }
                None => out.extend_from_slice(reply_to(&own[0])?.bytes),
            }
        }
        Some(())
    }
}
