//! Tells an outage, in which reads after `READONLY` may be stale, from an ordinary change of leader.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster_view::routing::{RoutingTable, ShardIndex};
use crate::net::Moment;

/// A transfer of leadership, or the failover after a crash, takes less time.
const GRACE: Duration = Duration::from_millis(200);

/// Since when such reads have found each shard without a reachable leader.
#[derive(Debug, Default)]
pub struct LeaderlessShards(BTreeMap<ShardIndex, Moment>);

impl LeaderlessShards {
    #[inline(never)]
    pub fn is_in_outage(&mut self, shard: ShardIndex, routing: &RoutingTable, now: Moment) -> bool {
        routing.leader_node(shard).is_none() && now.since(*self.0.entry(shard).or_insert(now)) >= GRACE
    }

    pub fn forget_recovered(&mut self, routing: &RoutingTable) {
        self.0.retain(|shard, _| shard.at() < routing.shards().len() && routing.leader_node(*shard).is_none());
    }
}
