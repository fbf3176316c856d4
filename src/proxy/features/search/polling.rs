//! Keeps the proxy's list of indexes current, and tells the nodes of it. These frames are not requests, so an idle
//! worker and its links keep resting.

use std::sync::Arc;

use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::script::registry_slot;
use crate::protocol::search::{IndexList, ListMessage};
use crate::protocol::wire::Wire;
use crate::proxy::forward::Router;
use crate::proxy::leaders::Nodes;

pub(crate) fn poll_indexes(router: &mut Router) {
    let Nodes { routing, links, .. } = &mut router.backend.nodes;
    let cache = &router.core.env.server_state().indexes;
    let list = cache.list();
    if let Some(shard) = routing.owner(registry_slot())
        && let Some(leader) = routing.leader_node(shard).filter(|node| links[*node].is_open())
        && cache.claim_poll(router.core.env.now())
    {
        let message = ListMessage::Ask { shard: routing.shard(shard).id, known: list.digest() };
        links.send(leader, |out| put_message(out, Kind::Indexes, |out| message.put(out)));
    }
    for node in links.nodes() {
        if links[node].is_open() && std::mem::replace(&mut links[node].told_indexes, list.digest()) != list.digest() {
            links.send(node, |out| {
                put_message(out, Kind::Indexes, |out| ListMessage::Keep { list: list.encoded() }.put(out))
            });
        }
    }
}

pub fn receive_index_list(router: &mut Router, payload: &[u8]) -> Result<(), FrameError> {
    let malformed = FrameError::Malformed("indexes");
    let Some(ListMessage::Answer { known, list }) = ListMessage::decoded(payload) else { return Err(malformed) };
    router.core.env.server_state().indexes.replace(known, &Arc::new(IndexList::decode(list).map_err(|_| malformed)?));
    poll_indexes(router);
    Ok(())
}
