//! How a leader rewrites script calls before it proposes them (docs/internals/scripts.md).
//!
//! A script's source must never be missing at apply. A refusal there would be too late, since the client's next writes are already in the
//! log (docs/internals/consistency.md: in order, R1). So a leader relies only on sources that it has logged itself, in its current term.

use std::collections::BTreeSet;

use super::Replica;
use crate::keyspace::Entry;
use crate::node::engine::Room;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::request_kind::WriteKind;
use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::script::{CallHead, SHORT_SOURCE_BYTES_MAX, Sha, Shortage, is_call, may_have_calls};
use crate::topology::{LogTime, Term};

/// When a shard's logged sources exceed this size, the next source replaces them all.
const SOURCES_BYTES_MAX: usize = 16 << 20;

/// The script sources that the state will have once all proposed entries are applied.
#[derive(Debug, Default)]
pub struct LoggedSources {
    term: Term,
    shas: BTreeSet<Sha>,
    bytes: usize,
}

/// Whether a write has to go through [`Replica::prepare_calls`].
#[inline]
pub fn may_call(kind: &WriteKind, body: &[u8]) -> bool {
    match kind {
        WriteKind::Command(_) => is_call(body),
        WriteKind::Transaction(_) => may_have_calls(body),
        _ => false,
    }
}

impl Replica {
    /// Logs the long script sources that a write needs. Returns the write's logged form, if that differs: without those sources, and with
    /// any memory or disk shortage recorded.
    #[inline(never)]
    pub(super) fn prepare_calls(
        &mut self,
        kind: &WriteKind,
        body: &[u8],
        time: LogTime,
        spans: &mut Vec<Span>,
    ) -> Result<Option<Vec<u8>>, RefusalReason> {
        if !self.backlog.is_empty() {
            return Err(RefusalReason::Busy);
        }
        let (term, logged) = (self.group.term(), &mut self.proposals.sources);
        if logged.term != term || logged.bytes > SOURCES_BYTES_MAX {
            *logged = LoggedSources { term, ..LoggedSources::default() };
        }
        let shortage = match self.room.room {
            Room::Enough => self.memory.is_full().then_some(Shortage::Memory),
            // Another replica is about to lead.
            _ if self.room.is_elsewhere => return Err(RefusalReason::Busy),
            _ => Some(Shortage::Disk),
        };
        let mut rest = match kind {
            WriteKind::Transaction(_) => transaction::split(body, spans).map_or(&[][..], |sent| sent.requests()),
            _ => body,
        };
        let (mut rewritten, mut copied) = (Vec::new(), 0);
        while let Some(request) = next_request(&mut rest, spans) {
            let args = Args::new(request, spans);
            let Some(head) = CallHead::of(args) else { continue };
            let source = head.source.filter(|source| source.len() <= SHORT_SOURCE_BYTES_MAX);
            if source.is_none() && !self.proposals.sources.shas.contains(&head.sha) {
                self.log_source(&head, time)?;
            }
            if shortage != head.shortage || source.is_some() != head.source.is_some() {
                let end = body.len() - rest.len();
                rewritten.extend_from_slice(&body[copied..end - request.len()]);
                CallHead { source, shortage, ..head }.write(args, &mut rewritten);
                copied = end;
            }
        }
        Ok((copied > 0).then(|| {
            rewritten.extend_from_slice(&body[copied..]);
            rewritten
        }))
    }

    fn log_source(&mut self, head: &CallHead<'_>, time: LogTime) -> Result<(), RefusalReason> {
        let known = self.machine.keyspace().and_then(|keyspace| keyspace.source_for(head));
        let source = head.source.or(known.as_deref()).ok_or(RefusalReason::NoSource)?;
        let logged = &mut self.proposals.sources;
        let replaces_all = logged.shas.is_empty();
        logged.shas.insert(head.sha);
        logged.bytes += source.len();
        self.propose_own(&Entry::Source { time, replaces_all, source });
        Ok(())
    }
}
