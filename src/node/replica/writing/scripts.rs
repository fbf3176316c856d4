//! How a leader rewrites script calls before it proposes them (docs/internals/scripts.md).
//!
//! A script's source must never be missing at apply. A refusal there would be too late, since the client's next writes are already in the
//! log (docs/internals/consistency.md: in order, R1). So a leader relies only on sources that it has logged itself, in its current term.
//!
//! The first source that a leader logs in its term replaces all sources in the state. So the leader knows which ones
//! the state will have, without waiting for apply.

use std::collections::BTreeSet;
use std::convert::Infallible;

use super::subscribers::{ChannelCache, SubscriberCounter, count_subscribers};
use crate::keyspace::{Entry, Keyspace};
use crate::node::replica::proposals::Proposals;
use crate::node::replica::{AppliedLog, Context};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::pubsub::LoggedMessage;
use crate::protocol::internal::request_kind::WriteKind;
use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::script::{CallHead, SHORT_SOURCE_BYTES_MAX, Sha, Shortage, is_call, is_read_call, may_have_calls};
use crate::reclaim::Reclaim;
use crate::topology::{Database, LogTime, Selection, Term};

/// When a shard's logged sources exceed this size, the next source replaces them all.
const SOURCES_BYTES_MAX: usize = 16 << 20;

/// The script sources that the state will have once all proposed entries are applied.
#[derive(Debug, Default)]
pub struct LoggedSources {
    term: Term,
    shas: BTreeSet<Sha>,
    bytes: usize,
    /// Whether these have replaced all earlier sources.
    has_replaced: bool,
    channels: ChannelCache,
}

/// A leader's view of the sources in its shard's replicated state.
pub struct ReplicatedSources<'c, 'a, 't>(pub &'c mut Context<'a, 't>);

impl Reclaim for ReplicatedSources<'_, '_, '_> {
    fn bytes(&self) -> usize {
        let logged = self.0.proposals.logged_sources();
        if logged.term == self.0.log.group().term() && logged.has_replaced {
            return logged.bytes;
        }
        self.0.log.keyspace().map_or(0, Keyspace::logged_source_bytes)
    }

    /// The leader forgets what it has logged in the same step, or it would propose a call whose source apply no longer has.
    fn shrink(&mut self, _: usize) {
        let cx = &mut *self.0;
        let term = cx.log.group().term();
        *cx.proposals.sources() = LoggedSources { term, has_replaced: true, ..LoggedSources::default() };
        cx.propose(&Entry::Source { time: cx.clock(), replaces_all: true, source: b"" });
    }
}

/// Whether a write has to go through [`prepare_calls`].
#[inline]
pub fn may_call(kind: &WriteKind, body: &[u8]) -> bool {
    match kind {
        WriteKind::Command(_) => is_call(body),
        WriteKind::Transaction(_) => may_have_calls(body),
        _ => false,
    }
}

/// Whether a write is a logged read-only call without its source. It has to go through [`prepare_calls`] too.
#[inline]
pub fn is_read_by_hash(kind: &WriteKind, body: &[u8], spans: &mut Vec<Span>) -> bool {
    matches!(kind, WriteKind::Command(_))
        && is_read_call(body)
        && parse_array(body, spans).is_ok()
        && CallHead::of(Args::new(body, spans)).is_some_and(|head| head.source.is_none())
}

/// Logs the long script sources that a write needs. Returns the write's logged form, if that differs: without those sources, and with
/// subscriber counts and with the shortage, if any, of the database in which each call starts.
#[inline(never)]
pub fn prepare_calls(
    kind: &WriteKind,
    (body, selection): (&[u8], Selection),
    time: LogTime,
    shortage_in: impl Fn(Database) -> Option<Shortage>,
    cx: &mut Context<'_, '_>,
) -> Result<Option<Vec<u8>>, RefusalReason> {
    if cx.log.backlog().is_behind_scripts() {
        return Err(RefusalReason::Busy);
    }
    let (term, logged) = (cx.log.group().term(), cx.proposals.sources());
    if logged.term != term || logged.bytes > SOURCES_BYTES_MAX {
        *logged = LoggedSources { term, ..LoggedSources::default() };
    }
    let is_transaction = matches!(kind, WriteKind::Transaction(_));
    rewrite_calls((body, selection), is_transaction, cx, |head, database, log, proposals| {
        let source = head.source.filter(|source| source.len() <= SHORT_SOURCE_BYTES_MAX);
        if source.is_none() && !proposals.sources().shas.contains(&head.sha) {
            log_source(head, time, log, proposals)?;
        }
        head.source = source;
        head.shortage = shortage_in(database);
        Ok(())
    })
}

/// Adds the subscriber counts to a cross-shard request, or to a transaction without calls. `None` if it needs none.
pub fn with_subscribers(body: &[u8], is_transaction: bool, cx: &mut Context<'_, '_>) -> Option<Vec<u8>> {
    if !may_have_calls(body) && !(is_transaction && LoggedMessage::may_be_in(body)) {
        return None;
    }
    let Ok(rewritten) =
        rewrite_calls((body, Selection::DEFAULT), is_transaction, cx, |_, _, _, _| Ok::<_, Infallible>(()));
    rewritten
}

/// Gives each call and message its subscriber counts, and lets `edit` change its shortage or drop its source. `None` if nothing changes.
fn rewrite_calls<E>(
    (body, mut selection): (&[u8], Selection),
    is_transaction: bool,
    cx: &mut Context<'_, '_>,
    mut edit: impl FnMut(&mut CallHead<'_>, Database, &AppliedLog, &mut Proposals) -> Result<(), E>,
) -> Result<Option<Vec<u8>>, E> {
    let mut rest = match is_transaction {
        true => transaction::split(body, cx.turn.spans).map_or(&[][..], |sent| sent.requests()),
        false => body,
    };
    let mut counter = SubscriberCounter::default();
    let mut rewritten = Vec::new();
    let mut copied = 0;
    while let Some(request) = next_request(&mut rest, cx.turn.spans) {
        let args = Args::new(request, cx.turn.spans);
        selection = transaction::selected(args, selection).unwrap_or(selection);
        if let Some(mut message) = LoggedMessage::of(args) {
            message.subscribers = count_subscribers(cx.turn.answers, message.is_sharded, message.channel);
            if message.subscribers > 0 {
                let end = body.len() - rest.len();
                rewritten.extend_from_slice(&body[copied..end - request.len()]);
                message.write(&mut rewritten);
                copied = end;
            }
        }
        let Some(sent) = CallHead::of(args) else { continue };
        let cache = &mut cx.proposals.sources().channels;
        let subscribers = counter.count(&sent, args, cache, cx.log.keyspace(), cx.turn.answers);
        let mut head = CallHead { subscribers: &subscribers, ..sent };
        edit(&mut head, selection.database, cx.log, cx.proposals)?;
        if head.shortage != sent.shortage || head.source.is_some() != sent.source.is_some() || !subscribers.is_empty() {
            let end = body.len() - rest.len();
            rewritten.extend_from_slice(&body[copied..end - request.len()]);
            head.write(args, &mut rewritten);
            copied = end;
        }
    }
    Ok((copied > 0).then(|| {
        rewritten.extend_from_slice(&body[copied..]);
        rewritten
    }))
}

fn log_source(
    head: &CallHead<'_>,
    time: LogTime,
    log: &AppliedLog,
    proposals: &mut Proposals,
) -> Result<(), RefusalReason> {
    let known = log.keyspace().and_then(|keyspace| keyspace.source_for(head));
    let source = head.source.or(known.as_deref()).ok_or(RefusalReason::NoSource)?;
    let logged = proposals.sources();
    let replaces_all = logged.shas.is_empty();
    logged.has_replaced = true;
    logged.shas.insert(head.sha);
    logged.bytes += source.len();
    proposals.push_entry(&Entry::Source { time, replaces_all, source }, log.entry_level(), None);
    Ok(())
}
