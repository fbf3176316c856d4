//! Tells relays which messages this worker has, so that they can answer the publishers.
//!
//! A message follows the replies to its subscriber's earlier requests. Those must not show a write that the publisher makes after the
//! message, so the confirmation waits for them, unless they are slow.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::net::Moment;
use crate::protocol::command::CommandId;
use crate::proxy::clients::RequestKey;
use crate::proxy::forward::Core;
use crate::proxy::leaders::Links;
use crate::proxy::process::{ClientId, NodeIndex};

/// Publishers do not wait for a request that is older.
const REQUEST_AGE_MAX: Duration = Duration::from_millis(100);
/// So many of a subscriber's oldest requests are considered.
const REQUESTS_MAX: usize = 64;

/// A node, and the record and the arrival of a request.
type Obstacle = (NodeIndex, u32, Moment);

/// The requests that hold up confirmations, each with the last index of its node's relay feed that may be confirmed meanwhile.
#[derive(Debug, Default)]
pub struct Confirmations(BTreeMap<Obstacle, u64>);

impl Confirmations {
    /// Called before a client is sent a message from the latest batch of this node.
    #[inline]
    pub fn await_replies(&mut self, node: NodeIndex, id: ClientId, core: &Core, links: &Links) {
        let client = &core.clients[id];
        if client.is_answered() {
            return;
        }
        // The client's own messages wait for confirmations, and its blocking command may wait for the publisher.
        let may_wait = |key: &RequestKey| {
            client.blocked != Some(*key)
                && !matches!(core.requests[*key].command.id(), CommandId::Publish | CommandId::SPublish)
        };
        let earlier = core.requests.chain_from(client.oldest()).take(REQUESTS_MAX).take_while(may_wait);
        if let Some(key) = earlier.filter(|key| core.requests[*key].is_pending()).last() {
            let index = links[node].hub.position.index.saturating_sub(1);
            self.0.entry((node, key.0, core.requests[key].accepted_at)).or_insert(index);
        }
    }

    /// Confirms what it can, once for all batches that have arrived together. `node` has sent something, if any.
    #[inline]
    pub fn send(&mut self, node: Option<NodeIndex>, core: &Core, links: &mut Links) {
        if self.0.is_empty() {
            return node.into_iter().for_each(|node| links.confirm_to_hub(node, None));
        }
        let nodes = BTreeSet::from_iter(self.0.keys().map(|(node, ..)| *node).chain(node));
        self.0.retain(|(_, key, accepted_at), _| {
            let request = &core.requests[RequestKey(*key)];
            request.accepted_at == *accepted_at
                && request.is_pending()
                && core.env.now().since(*accepted_at) < REQUEST_AGE_MAX
        });
        for node in nodes {
            let limit = self.0.iter().filter(|((of, ..), _)| *of == node).map(|(_, index)| *index).min();
            links.confirm_to_hub(node, limit);
        }
    }
}
