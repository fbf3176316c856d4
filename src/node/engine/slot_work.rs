//! Counts each request against the slot of its first key. The keyspace adds long replies, and the steps of costly commands and of scripts.
//!
//! A cross-shard request counts for the slot that selects its coordinator, even if most of its bytes are for another
//! shard. The counters belong to the node and outlive its replicas, so the planner needs one request per node, however
//! many shards there are.

use crate::keyspace::SlotWork;
use crate::protocol::internal::frame::RequestHead;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::RequestKind;
use crate::protocol::internal::round::{Item, Stage};
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::wire::Wire;

const READ_WORK: u64 = 1;
/// All replicas log and apply a write.
const WRITE_WORK: u64 = 4;

#[inline]
pub(super) fn count(work: &SlotWork, head: &RequestHead, body: &[u8], spans: &mut Vec<Span>) {
    let amount = if head.kind.is_write() { WRITE_WORK } else { READ_WORK };
    let amount = amount * (1 + body.len() / SlotWork::BYTES_PER_REQUEST) as u64;
    match head.slot {
        Some(slot) if work.add(slot, amount) => sample(work, head, body, spans),
        None if head.kind == RequestKind::Stage => count_items(work, body, spans),
        _ => {}
    }
}

#[inline(never)]
fn count_items(work: &SlotWork, stage: &[u8], spans: &mut Vec<Span>) {
    for item in Stage::decoded(stage).iter().flat_map(|stage| Item::all_in(stage.items)) {
        let amount = WRITE_WORK * (1 + item.request.len() / SlotWork::BYTES_PER_REQUEST) as u64;
        if work.add(item.slot, amount) && parse_array(item.request, spans).is_ok() {
            work.sample(item.selection.database, Args::new(item.request, spans));
        }
    }
}

#[cold]
fn sample(work: &SlotWork, head: &RequestHead, body: &[u8], spans: &mut Vec<Span>) {
    let body = match &head.kind {
        RequestKind::Read(_) | RequestKind::Listen | RequestKind::Lull => RequestBody::Command(body),
        RequestKind::Write(kind) => kind.body(body),
        RequestKind::CrossShard(kind) => kind.body(body),
        RequestKind::Stage | RequestKind::Round => return,
    };
    body.any_selected(head.selection, spans, |args, selection| {
        work.sample(selection.database, args);
        true
    });
}
