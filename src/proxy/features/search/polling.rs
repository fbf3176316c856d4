//! Keeps the proxy's list of indexes current, and tells the nodes of it. These frames are not requests, so an idle
//! worker and its links keep resting.

use std::sync::Arc;

use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::script::registry_slot;
use crate::protocol::search::{IndexList, ListMessage};
use crate::protocol::wire::Wire;
use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::Frontend;
use crate::topology::gates::SEARCH_FROM;

impl Frontend<RaftShards> {
    pub(crate) fn poll_indexes(&mut self) {
        let RaftShards { routing, links, enabled_level, .. } = &mut self.backend;
        if *enabled_level < SEARCH_FROM {
            return;
        }
        let cache = &self.env.server_state().indexes;
        let list = cache.list();
        if let Some(shard) = routing.owner(registry_slot())
            && let Some(leader) = routing.leader_node(shard).filter(|node| links[*node].is_open())
            && cache.claim_poll(self.env.now())
        {
            let message = ListMessage::Ask { shard: routing.shard(shard).id, known: list.digest() };
            links.send(leader, |out| put_message(out, Kind::Indexes, |out| message.put(out)));
        }
        for node in links.nodes() {
            if links[node].is_open() && std::mem::replace(&mut links[node].told_indexes, list.digest()) != list.digest()
            {
                links.send(node, |out| {
                    put_message(out, Kind::Indexes, |out| ListMessage::Keep { list: list.encoded() }.put(out))
                });
            }
        }
    }

    pub(crate) fn receive_index_list(&mut self, payload: &[u8]) -> Result<(), FrameError> {
        let malformed = FrameError::Malformed("indexes");
        let Some(ListMessage::Answer { known, list }) = ListMessage::decoded(payload) else { return Err(malformed) };
        self.env.server_state().indexes.replace(known, &Arc::new(IndexList::decode(list).map_err(|_| malformed)?));
        self.poll_indexes();
        Ok(())
    }
}
