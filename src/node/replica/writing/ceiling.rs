//! The leader's side of a shard's [`Ceiling`] (docs/internals/memory.md): it logs one ahead of the writes that need it, and resumes writes
//! after apply has paused them.
//!
//! A ceiling stays in force until the next, so one is logged only when it no longer fits the shard's size or the node's headroom.
//!
//! Invariant: no write that can be retried is proposed while the applied state is paused. So every write that apply refuses has been
//! answered before a later write of its client is accepted (docs/internals/consistency.md: in order, R1).

use crate::keyspace::{Ceiling, Entry};
use crate::node::limits::memory::{Headroom, Memory};
use crate::node::replica::Context;
use crate::topology::Term;
use crate::topology::gates::CEILINGS_FROM;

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
}

impl LoggedCeiling {
    /// Has the next batch check the ceiling.
    pub const fn end_batch(&mut self) {
        self.credit_bytes = 0;
    }

    /// Stops relying on the last proposed ceiling, as when its batch was dropped.
    pub const fn forget(&mut self) {
        self.last = None;
    }

    /// Has `Resume` proposed again if writes are still paused, since the last one may have been dropped. A duplicate does no harm.
    pub const fn retry_resume(&mut self) {
        self.is_resuming = false;
    }
}

/// Makes sure that the ceiling allows for a write of `request_bytes`, which must be proposed next.
#[inline]
pub fn make_room(memory: &Memory, request_bytes: usize, cx: &mut Context<'_, '_>) {
    let bytes = request_bytes as u64 + RECORD_BYTES;
    let logged = cx.proposals.ceiling();
    match logged.credit_bytes.checked_sub(bytes) {
        Some(left) => logged.credit_bytes = left,
        None => renew(memory, bytes, cx),
    }
}

#[inline(never)]
fn renew(memory: &Memory, bytes: u64, cx: &mut Context<'_, '_>) {
    let Some(keyspace) = cx.log.keyspace().filter(|_| cx.log.entry_level() >= CEILINGS_FROM) else {
        cx.proposals.ceiling().credit_bytes = u64::MAX;
        return;
    };
    let group = cx.log.group();
    let own = cx.proposals.ceiling().last.filter(|(term, _)| *term == group.term());
    let current = own.map_or(keyspace.ceiling(), |(_, ceiling)| ceiling);
    let (ceiling, credit_bytes) = match memory.headroom() {
        Some(headroom) => {
            let unapplied_bytes = group.log_bytes(cx.log.applied(), group.last_index()) + cx.proposals.bytes() + bytes;
            fit(current, keyspace.usage().bytes, unapplied_bytes, headroom)
        }
        None => (Ceiling::NONE, u64::MAX),
    };
    if ceiling != current {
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
    let fits = (foreseen + slack / 2..=foreseen + 2 * slack).contains(&current.pause_bytes)
        && (full..=full.saturating_add(2 * slack)).contains(&current.full_bytes);
    let ceiling =
        if fits { current } else { Ceiling { pause_bytes: foreseen + slack, full_bytes: full.saturating_add(slack) } };
    (ceiling, ceiling.pause_bytes - foreseen - slack / 4)
}

/// On a leader: proposes to resume writes if apply has paused them. Call it after applying entries.
#[inline]
pub fn resume_if_paused(cx: &mut Context<'_, '_>) {
    let is_paused = cx.log.led_keyspace().is_some_and(|keyspace| keyspace.are_writes_paused());
    let was_resuming = std::mem::replace(&mut cx.proposals.ceiling().is_resuming, is_paused);
    if is_paused && !was_resuming {
        cx.counts.write_pauses += 1;
        // The next write gets a ceiling that is judged by the state's, which has proved too low.
        cx.proposals.ceiling().forget();
        cx.propose(&Entry::Resume { time: cx.clock() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ceiling_is_kept_while_it_is_close_to_what_the_shard_needs() {
        let headroom = |room_bytes| Headroom { room_bytes, slack_bytes: 100, is_evicting: false };
        let (first, credit) = fit(Ceiling::NONE, 1000, 50, headroom(5000));
        assert_eq!((first, credit), (Ceiling { pause_bytes: 1150, full_bytes: 6100 }, 75));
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
        let headroom = Headroom { room_bytes: 500, slack_bytes: 100, is_evicting: true };
        let (ceiling, _) = fit(Ceiling::NONE, 1000, 9000, headroom);
        assert!(ceiling.pause_bytes <= ceiling.full_bytes, "{ceiling:?}");
    }
}
