//! The leader's side of a shard's [`Ceiling`] (docs/internals/memory.md): it logs one ahead of the writes that need it, and resumes writes
//! after apply has paused them.
//!
//! A ceiling stays in force until the next, so one is logged only when it no longer fits the shard's size or the node's headroom.
//!
//! Invariant: no write that can be retried is proposed while the applied state is paused. So every write that apply refuses has been
//! answered before a later write of its client is accepted (docs/internals/consistency.md: in order, R1).

use super::Admission;
use crate::keyspace::{Ceiling, Entry};
use crate::node::memory::RaisedGrant;
use crate::node::memory::ReplyWait;
use crate::node::memory::{Headroom, NodeMemory};
use crate::node::replica::Context;
use crate::topology::Term;

/// What a write may add to the shard besides the bytes of its request.
const RECORD_BYTES: u64 = 64;

/// The ceiling that the state will have once all proposed entries are applied.
#[derive(Debug, Default)]
pub struct LoggedCeiling {
    /// The last one proposed, with its term. Without it, that of the applied state is assumed.
    last: Option<(Term, Ceiling)>,
    /// How many more bytes of writes this batch may take before the ceiling is checked again.
    credit_bytes: u64,
    is_resuming: bool,
    raised: Option<RaisedGrant>,
    reply_wait: ReplyWait,
}

impl LoggedCeiling {
    /// Has the next batch check the ceiling.
    pub const fn end_batch(&mut self) {
        self.credit_bytes = 0;
    }

    pub const fn has_reservation(&self) -> bool {
        self.raised.is_some()
    }

    /// Stops relying on the last proposed ceiling, as when its batch was dropped.
    pub const fn forget(&mut self) {
        self.last = None;
    }
}

/// Makes sure that the ceiling allows for a write of `request_bytes`, which must be proposed next.
#[inline]
pub fn make_room(admission: &Admission, request_bytes: usize, cx: &mut Context<'_, '_>) {
    let bytes = request_bytes as u64 + RECORD_BYTES;
    let logged = cx.proposals.ceiling();
    match logged.credit_bytes.checked_sub(bytes) {
        Some(left) => logged.credit_bytes = left,
        None => renew(admission, bytes, cx),
    }
}

#[inline(never)]
fn renew(admission: &Admission, bytes: u64, cx: &mut Context<'_, '_>) {
    let Some(keyspace) = cx.log.keyspace() else {
        cx.proposals.ceiling().credit_bytes = u64::MAX;
        return;
    };
    let group = cx.log.group();
    let own = cx.proposals.ceiling().last.filter(|(term, _)| *term == group.term());
    let current = own.map_or(keyspace.ceiling(), |(_, ceiling)| ceiling);
    let (ceiling, credit_bytes) = match admission.shard_memory().headroom() {
        Some(headroom) => {
            let unapplied_bytes = group.log_bytes(cx.log.applied(), group.last_index()) + cx.proposals.bytes() + bytes;
            let raised = cx.proposals.ceiling().raised.as_ref().and_then(RaisedGrant::open_bytes);
            let raised_bytes = raised.filter(|_| !headroom.is_full).unwrap_or(0);
            let headroom = Headroom { grant_bytes: headroom.grant_bytes.max(raised_bytes), ..headroom };
            fit(current, keyspace.usage().bytes, unapplied_bytes, headroom)
        }
        None => (Ceiling::NONE, u64::MAX),
    };
    let offer = admission.shard_memory().offer();
    let reply_bytes = cx.proposals.ceiling().reply_wait.reply_bytes(keyspace, offer);
    let is_scarce = admission.shard_memory().is_scarce();
    let ceiling = Ceiling { work: offer.work, reply_bytes, is_scarce, ..ceiling };
    // The unapplied part of the log may have a limit that an earlier leader has raised.
    if ceiling != current || own.is_none() && (ceiling.has_grant() || ceiling.has_offer()) {
        cx.proposals.pack(&Entry::Ceiling { time: cx.clock(), ceiling }, cx.log.entry_level(), |_| None);
        cx.proposals.ceiling().last = Some((group.term(), ceiling));
    }
    cx.proposals.ceiling().credit_bytes = credit_bytes;
}

/// Returns `current` if it is close enough to the ceiling that the shard needs, or else that one. Also returns how many more bytes of
/// writes it allows for.
fn fit(current: Ceiling, data_bytes: u64, unapplied_bytes: u64, headroom: Headroom) -> (Ceiling, u64) {
    let slack = headroom.slack_bytes;
    let foreseen = data_bytes + unapplied_bytes;
    let full = data_bytes.saturating_add_signed(headroom.room_bytes);
    // No write that apply executes may then find memory full.
    let full = if headroom.is_evicting { full.max(foreseen + 2 * slack) } else { full };
    let (full, full_slack) = if headroom.is_full { (0, 0) } else { (full, slack) };
    let grant_bytes = headroom.grant_bytes;
    // A raised grant is a quarter above what its request needs.
    let grants = grant_bytes - grant_bytes / 8..=grant_bytes.saturating_add(grant_bytes / 8);
    let fits = (foreseen + slack / 2..=foreseen + 2 * slack).contains(&current.pause_bytes)
        && (full..=full.saturating_add(2 * full_slack)).contains(&current.full_bytes)
        && (current.full_bytes == 0) == headroom.is_full
        && grants.contains(&current.grant_bytes);
    let needed =
        Ceiling { pause_bytes: foreseen + slack, full_bytes: full.saturating_add(full_slack), grant_bytes, ..current };
    let ceiling = if fits { current } else { needed };
    (ceiling, ceiling.pause_bytes - foreseen - slack / 4)
}

/// Repeats `Resume`, since the last one may have been dropped, and deals with the replies that no proxy acknowledges. It also keeps the
/// ceiling up to date on a full node and when offers change, because cross-shard transactions obey it, but do not renew it.
pub fn review(admission: &Admission, cx: &mut Context<'_, '_>) {
    cx.proposals.ceiling().is_resuming = false;
    let Some(keyspace) = cx.log.led_keyspace() else {
        cx.proposals.ceiling().reply_wait = ReplyWait::default();
        return;
    };
    let offer = admission.shard_memory().offer();
    let wait = &mut cx.proposals.ceiling().reply_wait;
    let had_excused = wait.excuses_any();
    let must_drop = wait.review(keyspace, offer, cx.turn.now);
    let has_changed = keyspace.ceiling().work != offer.work || had_excused || wait.excuses_any();
    if has_changed || keyspace.is_memory_full() || admission.shard_memory().has_no_headroom() {
        renew(admission, 0, cx);
        cx.proposals.ceiling().end_batch();
    }
    if must_drop {
        for entry in keyspace.reply_drops(cx.clock()) {
            cx.proposals.pack(&entry, cx.log.entry_level(), |_| None);
        }
    }
}

/// On a leader: proposes to resume writes if apply has paused them, once their memory is reserved. Call it after applied entries have
/// been counted in `memory`.
#[inline]
pub fn resume_if_paused(memory: &NodeMemory, cx: &mut Context<'_, '_>) {
    let is_paused = cx.log.led_keyspace().is_some_and(|keyspace| keyspace.are_writes_paused());
    if is_paused || cx.proposals.ceiling().raised.is_some() {
        follow_reservation(memory, is_paused, cx);
        let awaits_acknowledgments = cx.log.led_keyspace().is_some_and(|keyspace| keyspace.has_too_many_replies());
        if awaits_acknowledgments || cx.proposals.ceiling().raised.as_ref().is_some_and(RaisedGrant::is_queued) {
            cx.proposals.ceiling().is_resuming = false;
            return;
        }
    }
    let was_resuming = std::mem::replace(&mut cx.proposals.ceiling().is_resuming, is_paused);
    if is_paused && !was_resuming {
        cx.counts.write_pauses += 1;
        // The next write gets a ceiling that is judged by the state's, which has proved too low.
        cx.proposals.ceiling().forget();
        cx.propose(&Entry::Resume { time: cx.clock() });
    }
}

#[cold]
fn follow_reservation(memory: &NodeMemory, is_paused: bool, cx: &mut Context<'_, '_>) {
    // The next reservation must see what this one has added.
    memory.publish();
    let wanted_bytes = cx.log.led_keyspace().map_or(0, |keyspace| keyspace.wanted_bytes());
    let last = cx.proposals.is_empty().then(|| cx.log.group().last_index());
    let logged = cx.proposals.ceiling();
    logged.end_batch();
    if wanted_bytes == 0 {
        logged.raised = None;
    } else if memory.is_full() {
        logged.raised.take_if(|raised| raised.is_queued());
    } else if is_paused
        && !logged.is_resuming
        && !logged.raised.as_ref().is_some_and(|raised| raised.covers(wanted_bytes))
    {
        logged.raised = Some(RaisedGrant::request(memory, wanted_bytes, cx.turn.now));
    }
    logged.raised.take_if(|raised| !raised.advance(memory, cx.log.applied(), last, cx.turn.now));
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNGRANTED: Headroom =
        Headroom { room_bytes: 0, slack_bytes: 0, is_evicting: false, is_full: false, grant_bytes: u64::MAX };

    #[test]
    fn a_ceiling_is_kept_while_it_is_close_to_what_the_shard_needs() {
        let headroom = |room_bytes| Headroom { room_bytes, slack_bytes: 100, is_evicting: false, ..UNGRANTED };
        let (first, credit) = fit(Ceiling::NONE, 1000, 50, headroom(5000));
        assert_eq!((first, credit), (Ceiling { pause_bytes: 1150, full_bytes: 6100, ..Ceiling::NONE }, 75));
        for (data_bytes, room_bytes, is_kept) in [
            (1050, 4950, true),
            (1051, 4949, false),
            (900, 5100, true),
            (899, 5101, false),
            // Other shards have grown or shrunk.
            (1000, 4900, true),
            (1000, 4899, false),
            (1000, 5101, false),
        ] {
            assert_eq!(
                fit(first, data_bytes, 50, headroom(room_bytes)).0 == first,
                is_kept,
                "{data_bytes} {room_bytes}"
            );
        }
        assert_eq!(fit(first, 1000, 50, headroom(-5000)).0.full_bytes, 100);
    }

    #[test]
    fn while_keys_can_be_evicted_writes_pause_before_memory_is_full() {
        let headroom = Headroom { room_bytes: 500, slack_bytes: 100, is_evicting: true, ..UNGRANTED };
        let (ceiling, _) = fit(Ceiling::NONE, 1000, 9000, headroom);
        assert!(ceiling.pause_bytes <= ceiling.full_bytes, "{ceiling:?}");
    }

    #[test]
    fn a_raised_grant_and_a_full_node_are_logged_at_once_and_so_is_their_end() {
        let usual = Headroom { room_bytes: 0, slack_bytes: 100, grant_bytes: 100, ..UNGRANTED };
        let mut ceiling = Ceiling::NONE;
        for headroom in
            [usual, Headroom { grant_bytes: 126, ..usual }, usual, Headroom { is_full: true, ..usual }, usual]
        {
            ceiling = fit(ceiling, 0, 0, headroom).0;
            assert_eq!((ceiling.grant_bytes, ceiling.full_bytes == 0), (headroom.grant_bytes, headroom.is_full));
        }
    }
}
