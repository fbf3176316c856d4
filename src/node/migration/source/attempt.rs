//! One attempt to migrate a batch of slots, driven by the source's leader: copy in rounds, freeze, then send the remainder.
//!
//! Invariants:
//! - An unacknowledged piece is kept, and resent with identical bytes.
//! - Pieces are sent in sequence from the target's position. A report of an earlier position is ignored as stale.
//! - After the freeze, only the target's report or the catalog's record of the slots can end the attempt.

use std::collections::VecDeque;
use std::time::Duration;

use super::super::pace::Rounds;
use super::super::{MoveAction, PIECE_BYTES, encoded};
use super::ahead::{ExportPosition, ReadAhead};
use super::contact::Contact;
use super::{LOG_AGAIN, SourceContext, size_of};
use crate::keyspace::{DataSize, Export, ExportEndHow, ExportReader, Next, Piece, Step};
use crate::net::Moment;
use crate::node::migration::failpoints;
use crate::protocol::internal::migration::{ImportState, MoveBody};
use crate::topology::{MoveId, ReplicaId, ShardId, Slot, SlotEpoch, SlotLocation};

/// The slots are frozen once at most this much changed data remains, which is then sent while requests wait.
const FREEZE_BYTES_MAX: u64 = 64 * 1024;
/// The threshold while failpoints are armed, so that the few writes of a simulation cause further rounds.
const FREEZE_BYTES_ARMED: u64 = 16;
/// Added to the threshold per millisecond of round trip. More data changes during a round on a slow link, and writers would otherwise be
/// throttled for bytes that take no longer to send than the round trip itself.
const FREEZE_BYTES_PER_MS: u64 = 2 * 1024;
/// A query to the target is repeated after this time plus two round trips.
const ASK_AGAIN: Duration = Duration::from_millis(150);
/// How long the target must keep reporting a frozen attempt as unknown before the source believes it. This covers two queries, so
/// four round trips are added.
const DOUBT_MIN: Duration = Duration::from_millis(250);
/// Without an acknowledgement for this long, plus three round trips, the source asks the target for its position.
const CONFIRM_MAX: Duration = Duration::from_millis(300);
/// The most changed keys that are counted per export.
const CHANGED_KEYS_MAX: usize = 100_000;
/// The most empty pieces that are read in one call.
const EMPTY_PIECES_MAX: usize = 64;
/// A copy is stalled if nothing was acknowledged for this long, plus three round trips.
const STANDSTILL: Duration = Duration::from_secs(1);

/// An export of this shard, and its progress at the target.
pub struct Attempt {
    me: (ShardId, ReplicaId),
    /// The export as of the last applied step.
    export: Export,
    /// How far its slots' time was ahead of log time at that step.
    shift_ms: i64,
    /// The size of its slots at the start.
    size: DataSize,
    /// The read cursor. `None` while the target's position is unknown.
    reader: Option<ExportReader>,
    pub ahead: ReadAhead,
    /// The sequence number of the next piece to read.
    sequence: u64,
    /// The sequence number that the target expects next.
    next: u64,
    unconfirmed: VecDeque<Sent>,
    unconfirmed_bytes: usize,
    /// The last round that was read completely.
    round_read: Option<u32>,
    finish_read: bool,
    /// Whether the target's leader does not know this attempt.
    unknown: bool,
    /// Since when the target has reported this frozen attempt as unknown. The report may be stale, so the source asks again before
    /// aborting.
    doubted: Option<Moment>,
    /// Whether it is ready to freeze, but too many other attempts are frozen.
    waits_for_turn: bool,
    /// Whether a node of the target no longer has room for its slots.
    lacks_room: bool,
    /// The outcome that the target has reported.
    fate: Option<ExportEndHow>,
    /// When the target was last queried. `answered` is whether it has responded since.
    asked: Option<Moment>,
    answered: bool,
    /// Whether the last query was a command (`Start` or `Refuse`) rather than an `Ask`.
    told: bool,
    /// The latency of the target's last response.
    answer_took: Option<Duration>,
    /// When the attempt last made progress.
    moved: Moment,
    /// The last step proposed, and when.
    logged: Option<(Step<'static>, Moment)>,
    /// Whether to resend unacknowledged pieces when the target reports its position.
    resend: bool,
    rounds: Rounds,
    /// Bytes sent that are not in the statistics yet.
    sent_bytes: u64,
}

struct Sent {
    sequence: u64,
    cursor: Vec<u8>,
    message: Vec<u8>,
    at: Moment,
    /// Whether the piece was resent. Its acknowledgement is then ambiguous, and gives no latency sample.
    again: bool,
}

impl Attempt {
    pub fn new(export: &Export, context: &SourceContext<'_>) -> Self {
        Self {
            me: context.me,
            export: export.clone(),
            shift_ms: context.keyspace.export_shift_ms(export),
            size: size_of(context.keyspace, export.slots.iter().map(|s| s.slot)),
            reader: None,
            ahead: ReadAhead::default(),
            sequence: 0,
            next: 0,
            unconfirmed: VecDeque::new(),
            unconfirmed_bytes: 0,
            round_read: None,
            finish_read: false,
            unknown: false,
            doubted: None,
            waits_for_turn: false,
            lacks_room: false,
            fate: None,
            asked: None,
            answered: false,
            told: false,
            answer_took: None,
            moved: context.now,
            logged: None,
            resend: false,
            rounds: Rounds::default(),
            sent_bytes: 0,
        }
    }

    pub const fn to(&self) -> ShardId {
        self.export.to
    }

    pub const fn is_frozen(&self) -> bool {
        self.export.is_frozen()
    }

    pub const fn size(&self) -> DataSize {
        self.size
    }

    pub const fn moved_at(&self) -> Moment {
        self.moved
    }

    pub fn slots(&self) -> impl Iterator<Item = Slot> + '_ {
        self.export.slots.iter().map(|s| s.slot)
    }

    pub fn has(&self, slot: Slot) -> bool {
        self.export.has(slot)
    }

    pub fn is_taken(&self) -> bool {
        self.fate == Some(ExportEndHow::Gone)
    }

    pub const fn slows(&self) -> bool {
        self.rounds.slows() && !self.is_frozen()
    }

    /// Whether a write may be accepted now. A stalled copy throttles no writes.
    pub fn admit(&mut self, bytes: usize, now: Moment) -> bool {
        now.since(self.moved) > STANDSTILL || self.rounds.admit(bytes, now)
    }

    pub const fn lose_room(&mut self) {
        self.lacks_room = true;
    }

    pub const fn take_sent(&mut self) -> u64 {
        std::mem::replace(&mut self.sent_bytes, 0)
    }

    /// The new location of one of its slots, once the target has reported owning it.
    pub fn taken(&self, slot: Slot) -> Option<SlotLocation> {
        let epoch = self.export.epoch_of(slot).filter(|_| self.is_taken())?;
        Some(SlotLocation { slot, owner: self.export.to, epoch })
    }

    /// Updates the attempt from the export's current state.
    pub fn follow(&mut self, export: &Export, context: &SourceContext<'_>) {
        let shift_ms = context.keyspace.export_shift_ms(export);
        if shift_ms != self.shift_ms && self.finish_read {
            // Log time jumped forward, and the final piece carries the old time. Read it again from the target's position.
            (self.reader, self.finish_read) = (None, false);
            self.forget_unconfirmed();
        }
        if (export, shift_ms) != (&self.export, self.shift_ms) {
            (self.export, self.shift_ms) = (export.clone(), shift_ms);
            (self.moved, self.waits_for_turn) = (context.now, false);
        }
    }

    const fn id(&self) -> MoveId {
        MoveId { source: self.me.0, number: self.export.number }
    }

    fn message(&self, body: MoveBody<'_>) -> Vec<u8> {
        encoded(self.export.to, self.me, self.id(), body)
    }

    /// Advances the attempt. Returns whether it is freezing its slots.
    pub fn work(
        &mut self,
        context: &SourceContext<'_>,
        contact: &mut Contact,
        may_freeze: bool,
        bytes: &mut usize,
        actions: &mut Vec<MoveAction>,
    ) -> bool {
        if let Some(how) = self.end(context) {
            if how == ExportEndHow::Undo {
                self.refuse(context, contact, actions);
            }
            self.log(Step::ExportEnd { number: self.export.number, how }, context.now, actions);
            return false;
        }
        if self.reader.is_none() {
            self.ask(context, contact, actions);
            return false;
        }
        if self.doubted.is_some() {
            self.ask(context, contact, actions);
        }
        self.find_what_was_lost(context, contact, actions);
        self.read(context, contact, bytes, actions);
        self.end_round(context, contact, may_freeze, actions)
    }

    /// The attempt's outcome, once that is certain.
    fn end(&self, context: &SourceContext<'_>) -> Option<ExportEndHow> {
        if self.fate.is_some() {
            // This replica may not have applied the freeze yet.
            return self.fate.filter(|how| *how != ExportEndHow::Gone || self.is_frozen());
        }
        // A catalog older than the export has no information about it.
        let catalog = context.catalog;
        if catalog.revision < self.export.revision {
            return None;
        }
        if catalog.shard(self.export.to).is_none() {
            let is_past = |s: &SlotEpoch| {
                let range = catalog.range_of(s.slot);
                range.epoch >= s.epoch && range.owner != self.me.0
            };
            let has_gone = self.export.slots.iter().any(is_past);
            return match (has_gone, self.is_frozen()) {
                (false, _) => Some(ExportEndHow::UndoRefused),
                (true, true) => Some(ExportEndHow::Gone),
                (true, false) => None,
            };
        }
        let is_unwanted = |s: &SlotEpoch| catalog.target(s.slot) != self.export.to;
        (!self.is_frozen() && (self.lacks_room || self.export.slots.iter().any(is_unwanted)))
            .then_some(ExportEndHow::Undo)
    }

    fn refuse(&self, context: &SourceContext<'_>, contact: &mut Contact, actions: &mut Vec<MoveAction>) {
        if self.is_logged_lately(context.now) {
            return;
        }
        let message = self.message(MoveBody::Refuse { slots: self.export.slots.clone() });
        let to = contact.to(self.export.to, context.catalog);
        actions.extend(to.into_iter().map(|to| MoveAction::Send { to, message: message.clone() }));
    }

    fn is_logged_lately(&self, now: Moment) -> bool {
        self.logged.as_ref().is_some_and(|(_, at)| now.since(*at) < LOG_AGAIN)
    }

    /// `Some` if the start of round `next` was proposed recently, with `true` if that step is the freeze.
    fn logged_lately(&self, next: u32, now: Moment) -> Option<bool> {
        match self.logged.as_ref()? {
            (Step::ExportRound { round, .. }, at) if *round == next && now.since(*at) < LOG_AGAIN => Some(false),
            (Step::Freeze { round, .. }, at) if *round == next && now.since(*at) < LOG_AGAIN => Some(true),
            _ => None,
        }
    }

    fn log(&mut self, step: Step<'static>, now: Moment, actions: &mut Vec<MoveAction>) -> bool {
        if self.logged.as_ref().is_some_and(|(before, at)| *before == step && now.since(*at) < LOG_AGAIN) {
            return false;
        }
        self.logged = Some((step.clone(), now));
        actions.push(MoveAction::Log(step));
        true
    }

    /// Queries the target's state, or tells it to start or refuse the import. Rate-limited.
    fn ask(&mut self, context: &SourceContext<'_>, contact: &mut Contact, actions: &mut Vec<MoveAction>) {
        if self.asked.is_some_and(|asked| context.now.since(asked) < ASK_AGAIN + contact.round_trip * 2) {
            return;
        }
        self.asked = Some(context.now);
        self.answered = false;
        contact.asks(context.now);
        let slots = self.export.slots.clone();
        let leader = contact.leader(self.export.to, context.catalog);
        let body = match leader {
            Some(_) if self.reader.is_none() && !self.is_frozen() => MoveBody::Start { slots },
            Some(_) if self.unknown && self.is_frozen() => MoveBody::Refuse { slots },
            _ => MoveBody::Ask { slots },
        };
        self.told = !matches!(body, MoveBody::Ask { .. });
        let message = self.message(body);
        let to = contact.to(self.export.to, context.catalog);
        actions.extend(to.into_iter().map(|to| MoveAction::Send { to, message: message.clone() }));
    }

    /// Handles the target's report of its import state.
    pub fn hear(
        &mut self,
        leads: bool,
        state: &ImportState,
        context: &SourceContext<'_>,
        contact: &mut Contact,
        actions: &mut Vec<MoveAction>,
    ) {
        if leads && !self.answered {
            self.answered = true;
            self.answer_took = self.asked.map(|asked| context.now.since(asked));
            self.answer_took.into_iter().for_each(|took| contact.answered(took));
        }
        match state {
            ImportState::Taken => self.settle(ExportEndHow::Gone, context.now),
            ImportState::Refused => self.settle(ExportEndHow::UndoRefused, context.now),
            ImportState::Unknown if leads && self.fate.is_none() => {
                if self.is_frozen() && !self.is_doubted_enough(context.now, contact.round_trip) {
                    return;
                }
                // A leader has applied every earlier decision, so its report is authoritative.
                (self.reader, self.unknown) = (None, true);
                self.forget_unconfirmed();
                if !self.told {
                    self.asked = None;
                    self.ask(context, contact, actions);
                }
            }
            ImportState::Unknown => {}
            ImportState::Importing { next, cursor } => {
                (self.unknown, self.doubted) = (false, None);
                self.hear_importing(*next, cursor, context, contact);
                if std::mem::take(&mut self.resend) {
                    self.send_again(context, contact, actions);
                }
            }
        }
    }

    /// Whether the target has reported the attempt as unknown for long enough. A delayed response may predate the import, so the source
    /// repeats the query for a frozen attempt: the response is then no older than that query.
    fn is_doubted_enough(&mut self, now: Moment, round_trip: Duration) -> bool {
        now.since(*self.doubted.get_or_insert(now)) >= DOUBT_MIN + round_trip * 4
    }

    fn settle(&mut self, how: ExportEndHow, now: Moment) {
        if self.fate.is_none() {
            (self.fate, self.moved) = (Some(how), now);
        }
        self.forget_unconfirmed();
    }

    fn forget_unconfirmed(&mut self) {
        self.unconfirmed.clear();
        self.unconfirmed_bytes = 0;
    }

    fn hear_importing(&mut self, next: u64, cursor: &[u8], context: &SourceContext<'_>, contact: &mut Contact) {
        if self.reader.is_some() && next < self.next {
            return;
        }
        if self.reader.is_none() || next > self.sequence {
            return self.go_on_at(next, cursor, context);
        }
        let mut last = None;
        while self.unconfirmed.front().is_some_and(|sent| sent.sequence < next) {
            last = self.unconfirmed.pop_front();
        }
        let Some(last) = last else { return };
        self.unconfirmed_bytes = self.unconfirmed.iter().map(|sent| sent.message.len()).sum();
        (self.next, self.moved) = (next, context.now);
        let took = context.now.since(last.at);
        self.answer_took = Some(took);
        if !last.again && contact.confirmed(took, context.now) {
            context.bucket.give_way();
        }
        if last.cursor != cursor {
            // The target accepted a piece from an earlier leader of this shard, which had different boundaries.
            self.go_on_at(next, cursor, context);
        }
    }

    fn go_on_at(&mut self, next: u64, cursor: &[u8], context: &SourceContext<'_>) {
        self.reader = if next == 0 { Some(ExportReader::default()) } else { ExportReader::resume(cursor).ok() };
        // The cursor is invalid: the target must refuse the attempt, and the migration restarts.
        self.unknown = self.reader.is_none();
        (self.sequence, self.next, self.moved) = (next, next, context.now);
        (self.round_read, self.finish_read) = (None, false);
        self.forget_unconfirmed();
    }

    fn find_what_was_lost(
        &mut self,
        context: &SourceContext<'_>,
        contact: &mut Contact,
        actions: &mut Vec<MoveAction>,
    ) {
        let Some(first) = self.unconfirmed.front() else { return };
        let since = self.moved.max(first.at);
        if context.now.since(since) >= CONFIRM_MAX + contact.round_trip * 3 {
            self.resend = true;
            self.ask(context, contact, actions);
        }
    }

    fn send_again(&mut self, context: &SourceContext<'_>, contact: &mut Contact, actions: &mut Vec<MoveAction>) {
        let Some(to) = contact.leader(self.export.to, context.catalog) else { return };
        for sent in &mut self.unconfirmed {
            (sent.at, sent.again) = (context.now, true);
            actions.push(MoveAction::Send { to, message: sent.message.clone() });
        }
    }

    /// Reads and sends pieces until the window is full.
    fn read(
        &mut self,
        context: &SourceContext<'_>,
        contact: &mut Contact,
        bytes: &mut usize,
        actions: &mut Vec<MoveAction>,
    ) {
        let Some(to) = contact.leader(self.export.to, context.catalog) else {
            return self.ask(context, contact, actions);
        };
        let (mut empty, on_way_max) = (0, contact.on_way_bytes_max());
        while self.unconfirmed_bytes < on_way_max && !self.finish_read && self.round_read != Some(self.export.round) {
            if *bytes == 0 || empty >= EMPTY_PIECES_MAX || !self.is_frozen() && !context.bucket.has(context.now) {
                return;
            }
            let Some(piece) = self.next_piece(context, actions) else { return };
            let has_body = !piece.body.is_empty();
            match self.message_of(&piece, context) {
                Some(message) => {
                    *bytes = bytes.saturating_sub(message.len());
                    context.bucket.take(message.len(), context.now);
                    self.send(to, piece.cursor, message, context.now, actions);
                }
                None => empty += usize::from(!has_body),
            }
        }
    }

    fn next_piece(&mut self, context: &SourceContext<'_>, actions: &mut Vec<MoveAction>) -> Option<Piece> {
        let reader = self.reader.as_mut()?;
        if !context.keyspace.disk().export_has_cold_keys(&self.export) {
            return context.keyspace.read_export(self.export.number, reader, PIECE_BYTES);
        }
        let position = ExportPosition { export: self.export.clone(), shift_ms: self.shift_ms, reader: reader.clone() };
        let (piece, after) = self.ahead.next(position, actions)?;
        *reader = after;
        Some(piece)
    }

    /// Encodes a piece as a message. `None` if there is nothing to send.
    fn message_of(&mut self, piece: &Piece, context: &SourceContext<'_>) -> Option<Vec<u8>> {
        let (sequence, Piece { body, cursor, next }) = (self.sequence, piece);
        match next {
            Next::Finish(seals) => {
                self.finish_read = true;
                let (log_time, seals) = (context.keyspace.log_time(), seals.clone());
                return Some(self.message(MoveBody::Finish { sequence, log_time, seals, body }));
            }
            Next::RoundDone => self.round_read = Some(self.export.round),
            Next::More => {}
        }
        let urgent = self.is_frozen();
        (!body.is_empty()).then(|| self.message(MoveBody::Piece { urgent, sequence, cursor, body }))
    }

    fn send(&mut self, to: ReplicaId, cursor: Vec<u8>, message: Vec<u8>, now: Moment, actions: &mut Vec<MoveAction>) {
        if self.unconfirmed.is_empty() {
            self.moved = now;
        }
        self.sent_bytes += message.len() as u64;
        self.unconfirmed_bytes += message.len();
        actions.push(MoveAction::Send { to, message: message.clone() });
        self.unconfirmed.push_back(Sent { sequence: self.sequence, cursor, message, at: now, again: false });
        self.sequence += 1;
    }

    /// Once the target has a whole round, starts the next round or the freeze. Returns whether the slots are being frozen.
    fn end_round(
        &mut self,
        context: &SourceContext<'_>,
        contact: &mut Contact,
        may_freeze: bool,
        actions: &mut Vec<MoveAction>,
    ) -> bool {
        let is_read = self.round_read == Some(self.export.round) && self.unconfirmed.is_empty();
        if self.is_frozen() || !is_read {
            return false;
        }
        let (number, round) = (self.export.number, self.export.round + 1);
        if let Some(freezes) = self.logged_lately(round, context.now) {
            return freezes;
        }
        let changed = context.keyspace.changed(number, CHANGED_KEYS_MAX);
        let bytes_max = if failpoints::is_armed() { FREEZE_BYTES_ARMED } else { FREEZE_BYTES_MAX };
        if changed.bytes > bytes_max + FREEZE_BYTES_PER_MS * contact.round_trip.as_millis() as u64 {
            if self.log(Step::ExportRound { number, round }, context.now, actions) {
                self.rounds.ended(changed.bytes, changed.keys, context.now);
            }
            return false;
        }
        if !self.answer_took.is_some_and(|took| contact.is_quick_enough(took)) {
            self.ask(context, contact, actions);
            return false;
        }
        self.waits_for_turn = !may_freeze;
        if may_freeze {
            self.log(Step::Freeze { number, round }, context.now, actions);
        }
        may_freeze
    }

    /// Whether the attempt is stalled by its target. It then does not count against attempts to other shards. Waiting for the rate limiter
    /// is not a stall.
    pub fn stands_still(&self, now: Moment, round_trip: Duration) -> bool {
        let is_read = self.finish_read || self.round_read == Some(self.export.round);
        let waits_for_target = !self.unconfirmed.is_empty() || self.reader.is_none() || is_read;
        now.since(self.moved) > STANDSTILL + round_trip * 3
            && waits_for_target
            && self.fate.is_none()
            && !self.waits_for_turn
            && !self.rounds.slows()
    }

    /// A human-readable reason why the attempt is making no progress, and since when.
    pub fn stall(&self, context: &SourceContext<'_>, contact: Option<&Contact>) -> Option<(&'static str, Moment)> {
        let was_heard = contact.is_some_and(|contact| contact.was_heard_since(self.moved));
        let has_leader = contact.is_some_and(Contact::has_leader);
        let reason = if self.logged.as_ref().is_some_and(|(_, at)| *at >= self.moved) {
            "this shard does not commit the next step: it has no majority"
        } else if self.waits_for_turn {
            "the batch is copied, and waits until fewer other batches are frozen"
        } else if self.slows() {
            "writes outrun the copy; they are slowed until it has caught up"
        } else if !was_heard {
            "no replica of the other shard answers"
        } else if !has_leader {
            "the other shard has no leader"
        } else if self.unconfirmed.is_empty() && self.reader.is_some() {
            if context.bucket.has(context.now) {
                "the other shard answers too slowly for requests to wait for it"
            } else {
                "the rate limit in bytes per second is reached"
            }
        } else {
            "the other shard does not commit what it is sent: it has no majority, or is busy"
        };
        Some((reason, self.moved))
    }
}
