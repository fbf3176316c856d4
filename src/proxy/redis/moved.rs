//! Handles waiting requests when an edit of the file assigns their slots to other groups.
//!
//! Invariant: a request goes to a group only if the group has all of its keys.

use super::route::unpark;
use super::{Core, RedisShards};
use crate::protocol::internal::transaction::next_request;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Misplaced, RequestKey};
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{Outcome, ShardIndex};
use crate::proxy::routing::{KeyLocation, ShardMap};

impl RedisShards {
    /// Reroutes the waiting requests according to the new file. Those whose keys now span several shards fail as not executed.
    pub(super) fn reroute_parked(&mut self, core: &mut Core) {
        let parked = self.shards.iter_mut().flat_map(|shard| std::mem::take(&mut shard.parked)).flatten();
        let mut parted = Vec::new();
        for key in parked.collect::<Vec<_>>() {
            let Ok(shard) = self.locate_again(core, key) else {
                parted.push(key);
                continue;
            };
            let request = &mut core.requests[key];
            request.shard = shard;
            self.shards[shard.at()].parked[request.queue()].push(key);
        }
        for key in parted {
            unpark(core, key);
            self.give_up(core, key, Outcome::TimedOut);
        }
    }

    /// Ends blocking commands in groups that no longer have all their keys, because new elements go to another group. The commands are not
    /// retried there, since a server may already have popped an element for them.
    pub(super) fn end_moved_waits(&mut self, core: &mut Core) {
        let waits = core.clients.iter().filter_map(|(_, client)| client.blocked().zip(client.backend.own));
        let moved = waits.filter(|(blocked, _)| self.locate_again(core, *blocked) != Ok(core.requests[*blocked].shard));
        for (_, own) in moved.collect::<Vec<_>>() {
            self.give_up_link(core, own, &LinkError::Moved);
        }
    }

    /// The shard that now has all keys of an accepted request. A request without keys stays on its shard if possible.
    fn locate_again(&self, core: &Core, key: RequestKey) -> Result<ShardIndex, Misplaced> {
        let request = &core.requests[key];
        let (mut rest, mut spans, mut found) = (request.body(), Vec::new(), None);
        // A transaction is several requests.
        while let Some(request) = next_request(&mut rest, &mut spans) {
            let args = Args::new(request, &spans);
            let Some(spec) = self.learned.known_spec(args) else { continue };
            match self.locate(spec, args, core.requests[key].selection) {
                Ok(KeyLocation { shard, slot: Some(_), .. })
                    if found.replace(shard).is_none_or(|other| other == shard) => {}
                Ok(KeyLocation { slot: None, .. }) | Err(Misplaced::NoOwner) => {}
                _ => return Err(Misplaced::SeveralShards),
            }
        }
        let same = Some(request.shard).filter(|shard| self.shards[shard.at()].listed);
        let database = core.clients[request.client].backend.database;
        let placed = |shard| self.databases.pool(database, shard);
        let any = || self.shards().next().map(placed);
        Ok(found.map(placed).or(same).or_else(any).unwrap_or(request.shard))
    }
}
