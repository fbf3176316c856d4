//! Whether a waiter may be served: only while a live proxy holds its request (docs/internals/consistency.md: live waiters, R18).
//!
//! A waiter is *attached* to the proxy connection that sent its request. The leader logs [`Entry::Detach`] when
//! that connection breaks or falls silent, and for all connections when it begins to lead. A detached waiter keeps its place in the queues
//! of its keys, but is passed over until its proxy sends the request again. Waiters arrive detached when their slot moves.

use std::sync::Arc;

use super::super::value::ValueType;
use super::BlockedClients;
use super::commands::offered;
use super::waiting::Waiter;
use crate::keyspace::call::AwaitedType;
use crate::keyspace::entry::{Entry, WaiterLink};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::{Apply, Keyspace, Store};
use crate::planted::{self, Bug};
use crate::protocol::internal::identity::Identity;
use crate::protocol::resp::request::Span;
use crate::topology::history::DETACHING_FROM;
use crate::topology::{Level, Selection, WriteId};

impl BlockedClients {
    /// Detaches the waiters of one connection, or all waiters.
    pub fn detach(&mut self, link: Option<WaiterLink>) {
        for waiter in self.waiting.attached_to(link) {
            self.parted.push((waiter.id, waiter.slot()));
            if planted::is(Bug::DetachedWaiterServed) {
                continue;
            }
            Arc::make_mut(&mut self.waiting).set_link(waiter.id, None);
        }
    }
}

impl Store {
    /// Whether [`Apply::serve_waiters`] would try this waiter for this key. A value of another type does not end a wait.
    fn has_something_for(&self, waiter: &Waiter, key: FullKey<'_>) -> bool {
        let value = self.live(key, self.log_time()).map(|record| &record.value);
        match waiter.awaited {
            AwaitedType::List | AwaitedType::SortedSet => value.and_then(offered) == Some(waiter.awaited),
            AwaitedType::Stream => {
                waiter.group.is_some() || value.is_some_and(|value| value.value_type() == ValueType::Stream)
            }
            AwaitedType::Task => self.may_have_task(key),
            AwaitedType::Place | AwaitedType::Round => true,
        }
    }
}

impl Keyspace {
    pub fn detached_count(&self) -> u64 {
        self.blocking.waiting.detached_count() as u64
    }

    /// How many waiters are attached: the clients that are known to be blocked.
    pub fn attached_count(&self) -> u64 {
        self.waiter_count() - self.detached_count()
    }

    /// A waiter's place among all waiters of the shard.
    pub fn waiter_place(&self, id: WriteId) -> Option<u64> {
        self.blocking.waiting.number_of(id)
    }

    /// Builds a log entry that reattaches a waiter whose client has no proxy.
    pub fn reattachment(&self, id: WriteId, level: Level) -> Option<Vec<u8>> {
        let Waiter { resp3, database, ref request, .. } = *self.blocking.waiting.find(id)?;
        let (time, seen, link) = (self.log_time(), self.ownership(), WaiterLink::UNKNOWN);
        let (identity, selection) = (Identity { id, low: 0, born: time }, Selection { database, ..Selection::DEFAULT });
        let mut bytes = Vec::new();
        Entry::Block { time, seed: 0, resp3, identity, link, seen, selection, request }.encode(level, &mut bytes);
        Some(bytes)
    }
}

impl Apply<'_> {
    /// Attaches a waiter whose request was sent again, and serves it if it missed something while it was detached.
    pub(super) fn reattach(&mut self, id: WriteId, link: WaiterLink, spans: &mut Vec<Span>) {
        if self.level() < DETACHING_FROM {
            return;
        }
        let Some(waiter) = Arc::make_mut(&mut self.state.blocking.waiting).set_link(id, Some(link)) else { return };
        self.watch_queues_of(&waiter);
        // The other waiters of its keys have been tried. Trying them again would make the requests after an election quadratic.
        if waiter.keys.iter().any(|key| self.has_something_for(&waiter, FullKey::new(waiter.database, key))) {
            self.serve(&waiter, spans);
        }
    }
}
