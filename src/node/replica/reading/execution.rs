//! Executes one read on a replica's current state.

use super::ReadRequest;
use crate::keyspace::{Read, ReadAt, contained, is_search, is_unchanged_since, slots_to_read};
use crate::node::forks::parse_read;
use crate::node::replica::AppliedLog;
use crate::protocol::internal::frame::ReplyHead;
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::script::may_have_calls;
use crate::topology::LogIndex;

/// Why a read was not executed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NotRead {
    /// It needs a fork.
    Slow,
    /// It is malformed, or there is no keyspace.
    Impossible,
}

/// Executes a read and appends its reply.
pub(super) fn execute(
    log: &AppliedLog,
    asked: &ReadRequest<'_>,
    at: ReadAt,
    spans: &mut Vec<Span>,
    out: &mut Vec<u8>,
) -> Result<Read, NotRead> {
    let (Some(keyspace), Some((wanted, args))) = (log.keyspace(), parse_read(asked.body, asked.covers, spans)) else {
        return Err(NotRead::Impossible);
    };
    let covered = wanted.map(|wanted| slots_to_read(keyspace, &wanted, asked.since.is_some()));
    let slow_steps = log.backlog().steps().slow_steps();
    log.take_read_nothing();
    let start = out.len();
    let read = contained(|| match covered {
        _ if keyspace.disk().is_cold_read(args, at.selection) => {
            keyspace.disk().foreign_slot_of(args, at).map(Read::NotOwner)
        }
        None => keyspace.read_unless_slow(args, at, slow_steps, out),
        Some(covered) if is_search(args) => Some(keyspace.search_unless_slow(&covered, args, at, slow_steps, out)),
        Some(_) if keyspace.is_slow_read(args, at, slow_steps) => None,
        Some(covered) => Some(keyspace.read_covering(&covered, args, at, out)),
    });
    let read = read.unwrap_or_else(|panic| {
        keyspace.fail_read(&panic, args, out, start);
        Some(Read::Answered)
    });
    keyspace.count_reply(at.selection.database, args, out.len() - start);
    log.charge_script_steps();
    read.ok_or(NotRead::Slow)
}

/// Whether the state would answer by the rules of an old release, or the read is a script and the node's script budget is exhausted.
#[inline]
pub(super) fn must_wait(log: &AppliedLog, request: &[u8]) -> bool {
    log.is_unraised() || !log.backlog().may_run_scripts() && may_have_calls(request)
}

/// The index for the reply to a read that the current state answers. `args` matter only for a checked read. One over all keys is
/// executed only if it has passed its check.
#[inline]
pub(super) fn reply_index(log: &AppliedLog, asked: &ReadRequest<'_>, args: Args<'_>, at: ReadAt) -> LogIndex {
    let is_unchanged =
        |since| asked.covers || log.keyspace().is_some_and(|keyspace| is_unchanged_since(keyspace, args, at, since));
    if asked.since.is_some_and(is_unchanged) { ReplyHead::mark_unchanged(log.state_index()) } else { log.state_index() }
}
