//! Serves a replica's log entries to a backup. Only applied, and therefore committed, entries are sent.

use super::BEHIND;
use crate::consensus::{Committed, LogEntry};
use crate::net::Moment;
use crate::node::replica::Replica;
use crate::planted::{self, Bug};
use crate::protocol::internal::backup::{ANSWERED_BYTES, BackupAnswer, EntryId};
use crate::protocol::wire::Wire;

/// Answers [`BackupRequest::Log`](crate::protocol::internal::backup::BackupRequest::Log). `spooled` is a block that was read from the spool.
/// The answer ends before an entry that is neither there nor in memory.
pub fn answer(
    replica: &mut Replica,
    backup: u64,
    after: Option<EntryId>,
    skip: u64,
    spooled: &[LogEntry],
    now: Moment,
) -> Result<Vec<u8>, &'static str> {
    let is_drained = replica.log().trusted_state()?.is_drained();
    let applied = EntryId { index: replica.group().applied().index, term: replica.group().applied().term };
    if !replica.group().is_proven() {
        return Err("its replica has not caught up with a leader since it started");
    }
    let mut last = after.unwrap_or(applied);
    // Terms never fall along one log, so a later entry of an earlier term is from before a revert.
    let is_reverted = last.term < applied.term && !planted::is(Bug::BackupAwaitsLostEntries);
    if last.index > applied.index && !is_reverted {
        return Err(BEHIND);
    }
    if replica.group().term_at(last.index) != Some(last.term) {
        return Ok(BackupAnswer::Forgotten.encoded());
    }
    replica.hold_for(backup, last.index, now);
    // This makes the next response fresher.
    replica.probe();
    let (mut bytes, mut skip) = (Vec::new(), usize::try_from(skip).unwrap_or(usize::MAX));
    while last.index < applied.index && bytes.len() < ANSWERED_BYTES {
        let next = last.index.next();
        let was_read = || Some(Committed::from(&spooled[spooled.binary_search_by_key(&next, |it| it.index).ok()?]));
        let Some(entry) = replica.group().committed_entry(next).or_else(was_read) else {
            if bytes.is_empty() {
                return Err("an applied entry is missing");
            }
            break;
        };
        if skip == 0 {
            if entry.data.len() > ANSWERED_BYTES && !bytes.is_empty() {
                break;
            }
            (entry.data.len() as u32).put(&mut bytes);
        }
        let from = std::mem::take(&mut skip).saturating_sub(size_of::<u32>());
        let rest = entry.data.get(from..).ok_or("more is skipped than the entry has")?;
        bytes.extend_from_slice(&rest[..rest.len().min(ANSWERED_BYTES)]);
        if rest.len() > ANSWERED_BYTES {
            return Ok(BackupAnswer::Unfinished { bytes: &bytes }.encoded());
        }
        last = EntryId { index: entry.index, term: entry.term };
    }
    let is_all = last.index == applied.index;
    let age = replica.reads().age(now).filter(|_| is_all);
    Ok(BackupAnswer::Entries { last, age, is_drained: is_drained && is_all, bytes: &bytes }.encoded())
}
