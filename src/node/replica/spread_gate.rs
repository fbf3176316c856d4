//! Keeps requests away from a database that changes between spread and whole (docs/internals/membership.md).
//!
//! A proxy routes a request by the `spread` that it knows, and sends that along. The gate refuses a request that reaches a database whose
//! kind is in doubt. While the catalog pauses writes, it refuses all of them, so that the shards can drain.

use super::{Incoming, Replica};
use crate::planted::{self, Bug};
use crate::protocol::access::reached_by;
use crate::protocol::command::{CommandId, Route, resolve};
use crate::protocol::internal::frame::RequestHead;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::{RequestKind, WriteKind};
use crate::protocol::internal::transaction;
use crate::protocol::reports::drain::DrainReport;
use crate::protocol::resp::request::{Args, Span};
use crate::topology::{Catalog, DatabaseSet, Revision, Selection, Spread};

#[derive(Clone, Copy, Debug, Default)]
pub struct SpreadGate {
    /// The `spread` of the requests that pass without a check. `None` during a pause.
    open_for: Option<Spread>,
    spread: Spread,
    /// The databases that are about to change, and the catalog revision that lists them.
    pause: Option<(DatabaseSet, Revision)>,
}

impl SpreadGate {
    pub fn of(catalog: &Catalog) -> Self {
        let pause = catalog.respreading.map(|databases| (databases, catalog.revision));
        Self { open_for: pause.is_none().then_some(catalog.spread), spread: catalog.spread, pause }
    }

    #[inline]
    pub fn is_open_for(&self, selection: Selection) -> bool {
        self.open_for == Some(selection.spread)
    }

    /// Judges a request for which the gate is not open. Returns the head to continue with, or `None` if the request must wait.
    #[inline(never)]
    pub fn review(&self, request: &Incoming<'_>, spans: &mut Vec<Span>) -> Option<RequestHead> {
        let &Incoming { head, body, .. } = request;
        let body = match &head.kind {
            // These end or await what has begun. The items of a stage have their own selections.
            RequestKind::Write(WriteKind::Cancel { .. })
            | RequestKind::Listen
            | RequestKind::Lull
            | RequestKind::Round
            | RequestKind::Stage => return Some(*head),
            RequestKind::Write(_) | RequestKind::CrossShard(_) if self.pause.is_some() => {
                return planted::is(Bug::PauseAdmitsWrites).then_some(*head);
            }
            RequestKind::Write(kind) => kind.body(body),
            RequestKind::CrossShard(kind) => kind.body(body),
            RequestKind::Read(kind) if kind.covers => RequestBody::Cover(body),
            RequestKind::Read(_) => RequestBody::Command(body),
        };
        if planted::is(Bug::OldSpreadServed) {
            return Some(*head);
        }
        let changing = self.pause.map(|(databases, _)| databases).unwrap_or_default();
        let doubtful = changing.union(self.spread.difference(head.selection.spread));
        let reaches_doubtful = watches_any(body, doubtful, spans)
            || body.any_selected(head.selection, spans, |args, selection| {
                !self.reach(args, selection).intersection(doubtful).is_empty()
            });
        // A script may select another database, so it gets the newest `spread`.
        let selection = Selection { spread: self.spread, ..head.selection };
        (!reaches_doubtful).then_some(RequestHead { selection, ..*head })
    }

    fn reach(&self, args: Args<'_>, selection: Selection) -> DatabaseSet {
        match resolve(args) {
            // A proxy probes a slot with this, whatever `spread` is.
            Ok(spec) if spec.id == CommandId::Scan && selection.is_default() && args.len() == 4 && args.is(3, "1") => {
                DatabaseSet::EMPTY
            }
            // During a pause, the newest `spread` is not known.
            Ok(spec) if spec.route == Route::Script && self.pause.is_some() => DatabaseSet::ALL,
            Ok(spec) => reached_by(spec, args, selection.database.number()),
            Err(_) => DatabaseSet::EMPTY,
        }
    }
}

fn watches_any(body: RequestBody<'_>, databases: DatabaseSet, spans: &mut Vec<Span>) -> bool {
    let RequestBody::Transaction(body) = body else { return false };
    transaction::split(body, spans).is_ok_and(|sent| sent.watched().any(|(database, ..)| databases.contains(database)))
}

/// How far a replica has drained, if it has paused writes.
pub fn drain_report(replica: &Replica, catalog: &Catalog) -> Option<DrainReport> {
    let (databases, revision) = replica.spread_gate.pause?;
    let is_idle = replica.log.accepts_proposals()
        && replica.log.health().is_readable()
        && replica.proposals.is_empty()
        && !replica.txn.has_work()
        && !replica.txn.is_busy()
        && replica.migration.is_idle(&replica.log, catalog);
    let mut occupied = replica.machine().databases().into_iter().map(|report| report.database);
    let indexes = replica.keyspace().and_then(|keyspace| keyspace.indexes_report());
    let has_indexes = databases.has(0) && indexes.is_some_and(|indexes| indexes.defined > 0);
    Some(DrainReport {
        replica: replica.id(),
        revision,
        term: replica.group().term(),
        applied: replica.applied(),
        idle_at: is_idle.then(|| replica.group().last_index()),
        has_keys: has_indexes || occupied.any(|it| databases.contains(it) && replica.spread_gate.spread.shows(it)),
    })
}
