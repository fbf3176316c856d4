//! Sends the [steps](super::tries) of a read over all keys that must not show half of a transaction.

use std::time::Duration;

use super::tries::{Replies, Step, Tries};
use super::{AllKeys, Purpose, Round, send_round};
use crate::planted::{self, Bug};
use crate::protocol::errors;
use crate::protocol::internal::coverage::SlotRuns;
use crate::protocol::internal::frame::RequestHead;
use crate::protocol::internal::lull::LullRequest;
use crate::protocol::internal::request_kind::RequestKind;
use crate::protocol::resp::reply_scan::{integer, is_error};
use crate::proxy::clients::{Deadline, RequestKey};
use crate::proxy::forward::Router;
use crate::proxy::forward::dispatch::head;
use crate::proxy::process::ClientId;
use crate::proxy::routing::KeyLocation;
use crate::topology::gates::CHECKED_READS_FROM;

/// Whether a client's reads over all keys are checked. One shard, or a whole database, shows one state anyway.
pub fn checks_all_keys(router: &Router, id: ClientId) -> bool {
    router.core.clients[id].session.is_atomic(false)
        && router.coordinates_all_keys()
        && !router.selection(id).database.is_whole()
        && router.backend.nodes.is_enabled(CHECKED_READS_FROM) == Some(true)
        && !planted::is(Bug::AllKeysUnchecked)
}

fn state(router: &mut Router, parent: RequestKey) -> &mut AllKeys {
    router.core.requests[parent].backend.all_keys.as_mut().expect("it is a read over all keys")
}

fn tries(router: &mut Router, parent: RequestKey) -> &mut Tries {
    state(router, parent).tries.as_mut().expect("it is checked")
}

/// Sends the current step.
pub fn send_step(router: &mut Router, parent: RequestKey) {
    let (step, routing) = (tries(router, parent).step(), &router.backend.nodes.routing);
    let mut timeout = router.core.env.settings().limits.request_deadline;
    let all_keys = router.core.requests[parent].backend.all_keys.as_mut().expect("it is a read over all keys");
    let probes = (step == Step::Probe).then(|| all_keys.probes(routing));
    // If the step has no parts, the read then ends as incomplete.
    all_keys.left = SlotRuns::all();
    let (purpose, parts) = match step {
        Step::Try => (Purpose::Try, all_keys.parts(routing)),
        Step::Fetch => (Purpose::Fetch, all_keys.parts(routing)),
        Step::Probe => (Purpose::Probe, probes.unwrap_or_default()),
        Step::Lull(request) => {
            let mut shards = Vec::from_iter(routing.slots_by_owner().iter().map(|(shard, _)| *shard));
            if let LullRequest::Begin(_) = request {
                router.core.env.stats().lulls.add(1);
                shards = Vec::from_iter(shards.into_iter().min_by_key(|shard| routing.shard(*shard).id));
                // It may have to wait for another lull, and for the time after that.
                timeout *= 2;
            }
            let part = |shard| (KeyLocation { shard, slot: None, is_multi_slot: false }, request.encode());
            (Purpose::Lull, shards.into_iter().map(part).collect())
        }
        Step::Done | Step::Fail => unreachable!("nothing is sent after the end"),
    };
    let round = Round::new(all_keys, purpose, Deadline::after(router.core.env.now(), timeout));
    send_round(router, parent, &round, parts);
}

/// Takes the replies to the current step. Either sends the next, or leaves the parts that make the result.
pub fn continue_tries(router: &mut Router, parent: RequestKey) {
    let (now, round_trip) = (router.core.env.now(), router.backend.nodes.links.round_trip());
    let lacks_slots = !state(router, parent).left.is_empty();
    let mut keys = std::mem::take(&mut router.core.requests[parent].scatter_mut().parts);
    let parts = || keys.iter().map(|part| &router.core.requests[*part]);
    let left_ms = parts().find_map(|part| integer(part.body())).unwrap_or(0);
    let replies = Replies {
        is_flagged: parts().any(|part| !part.delivery.is_unchanged),
        lacks_slots,
        left: Duration::from_millis(left_ms.unsigned_abs()),
    };
    let has_error = parts().any(|part| is_error(part.body()));
    let step = if has_error { Step::Done } else { tries(router, parent).advance(replies, now, round_trip) };
    let kept = match step {
        Step::Done => keys.len(),
        Step::Fail => {
            let error = format!("-{}\r\n", errors::TRANSACTIONS_PREVAIL);
            router.core.requests[keys[0]].keep_reply(error.as_bytes(), None);
            1
        }
        _ => 0,
    };
    keys.drain(kept..).for_each(|part| router.core.requests.free(part));
    router.core.requests[parent].scatter_mut().parts = keys;
    if kept == 0 {
        send_step(router, parent);
    } else if tries(router, parent).is_in_lull(now) {
        end_lull(router, parent);
    }
}

/// Tells the leaders that a read needs its lull no longer. Their responses are ignored.
fn end_lull(router: &mut Router, parent: RequestKey) {
    let (nodes, request) = (&mut router.backend.nodes, &router.core.requests[parent]);
    let client = &mut router.core.clients[request.client];
    for (shard, _) in nodes.routing.slots_by_owner() {
        let Some(node) = nodes.routing.leader_node(*shard) else { continue };
        let at = client.backend.queue_at(*shard);
        let queue = &client.backend.queues[at];
        let head = head(0, client.serial, request, None, queue, &nodes.routing, router.core.env.now());
        let head = RequestHead { kind: RequestKind::Lull, remaining_ms: u32::MAX, ..head };
        nodes.links.for_output(node).put_request(&head, &LullRequest::End.encode(), None);
    }
}
