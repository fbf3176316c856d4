//! [`ReadRequest`]: a read that is about to be executed, whether it has waited or not.

use crate::keyspace::{ReadAt, SourcePin};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::memory::permits::Permit;
use crate::node::reads::WaitingRead;
use crate::node::replica::Context;
use crate::topology::{LogIndex, LogTime, Selection, SlotEpoch};

/// Its fields are those of a [`WaitingRead`].
#[derive(Clone, Copy)]
pub(super) struct ReadRequest<'a> {
    pub body: &'a [u8],
    pub resp3: bool,
    pub selection: Selection,
    pub is_weak: bool,
    pub covers: bool,
    pub after_writes: bool,
    pub since: Option<LogIndex>,
    pub at: Option<SlotEpoch>,
    pub ticket: Ticket,
    pub deadline: Moment,
    pub permit: &'a Permit,
}

impl<'a> ReadRequest<'a> {
    #[inline]
    pub fn of(read: &'a WaitingRead) -> Self {
        let &WaitingRead { resp3, selection, is_weak, covers, after_writes, since, at, ticket, deadline, .. } = read;
        let (body, permit) = (&read.request[..], &read.held.1);
        Self { body, resp3, selection, is_weak, covers, after_writes, since, at, ticket, deadline, permit }
    }

    #[inline]
    pub const fn read_at(&self, clock: LogTime) -> ReadAt {
        ReadAt { clock, resp3: self.resp3, selection: self.selection, is_weak: self.is_weak }
    }

    /// Makes it a read that starts to wait now.
    pub fn to_waiting(self, sources: Vec<SourcePin>, cx: &Context<'_, '_>) -> WaitingRead {
        let Self { body, resp3, selection, is_weak, covers, after_writes, since, at, ticket, deadline, permit } = self;
        let (request, floor, came, held) = (body.to_vec(), cx.log.applied(), cx.turn.now, (sources, permit.transfer()));
        WaitingRead {
            ticket,
            request,
            resp3,
            selection,
            is_weak,
            covers,
            at,
            after_writes,
            floor,
            since,
            came,
            deadline,
            held,
        }
    }
}
