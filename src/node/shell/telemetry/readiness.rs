//! Node readiness: whether this node does its part for its shards. A rolling restart waits for it.
//!
//! Knowing a leader is not enough, since a replica learns of one long before it has what it missed. It is *caught up* once it has applied
//! an index that the leader confirmed after the node started.
//!
//! A replica that has caught up and then loses its leader is not at fault. It makes the node unready only if no other shard of the node
//! has a leader either, because the node itself may then be cut off.

use std::time::Duration;

use super::survey::Survey;
use crate::cluster::readiness::ELECTION_GRACE;
use crate::net::Moment;
use crate::node::limits::disk_room::Room;
use crate::node::replica::Replica;
use crate::node::shell::runtime::SharedNode;
use crate::node::workers::Scope;
use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, ShardId};

/// How long a starting replica may take to discover an existing leader.
const LEADER_HEARD_MAX: Duration = Duration::from_secs(5);
/// A replica that has a leader and is staler than this is catching up again, as after a partition.
const BEHIND_MAX: Duration = Duration::from_secs(15);

/// A node's progress towards readiness.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum NodeReadiness {
    /// It has not checked its replicas yet.
    #[default]
    Starts,
    /// It will become ready without outside help.
    CatchesUp(String),
    /// It is waiting for an operator, or for nodes that are down.
    Waits(String),
    /// All its replicas are caught up.
    Ready,
}

/// What an engine knows of a replica's readiness.
struct Progress {
    shard: ShardId,
    is_led: bool,
    /// Its readiness if the node is connected to the cluster, and if it may be cut off.
    if_connected: NodeReadiness,
    if_cut_off: NodeReadiness,
}

impl Progress {
    fn of_engine(Scope { engine, now, .. }: Scope<'_>) -> Vec<Self> {
        let Some(catalog) = engine.catalog() else { return Vec::new() };
        let of = |replica: &Replica| Self {
            shard: replica.shard(),
            is_led: !replica.reads().is_leaderless_for(ELECTION_GRACE, now),
            if_connected: NodeReadiness::of_replica(replica, catalog, true, now),
            if_cut_off: NodeReadiness::of_replica(replica, catalog, false, now),
        };
        engine.replicas().map(of).collect()
    }
}

impl NodeReadiness {
    pub(super) async fn of(shared: &SharedNode) -> Self {
        let Some(catalog) = shared.borrow().supervisor().catalog().cloned() else {
            return Self::Waits("the node belongs to no cluster yet".to_owned());
        };
        let missing = {
            let node = shared.borrow();
            if node.supervisor().stops() {
                return Self::Waits("the node is shutting down".to_owned());
            }
            let mut wanted = catalog.shards.iter().filter(|it| !it.closing && it.replica_on(node.name()).is_some());
            let missing = wanted.find(|shard| node.supervisor().replica_id(shard.id).is_none());
            missing.map(|shard| Self::Waits(about(&catalog, shard.id, "does not exist yet")))
        };
        let Survey { answers, silent } = Survey::of(shared, Progress::of_engine).await;
        let mut replicas: Vec<Progress> = answers.into_iter().flatten().collect();
        replicas.compact_sort_by_key(|replica| replica.shard);
        let has_data = replicas.iter().any(|replica| replica.shard != ShardId::CATALOG);
        let is_connected = replicas.iter().any(|it| it.is_led && (it.shard != ShardId::CATALOG || !has_data));
        let silent = silent.first().map(|(shard, _)| Self::CatchesUp(about(&catalog, *shard, "is not responding")));
        let replicas = replicas.into_iter().map(|it| if is_connected { it.if_connected } else { it.if_cut_off });
        let mut all: Vec<Self> = replicas.chain(silent).chain(missing).collect();
        let first = all.iter().position(|it| matches!(it, Self::CatchesUp(_)));
        let first = first.or_else(|| all.iter().position(|it| *it != Self::Ready));
        let room = shared.borrow().supervisor().disks().room();
        first.map_or(Self::Ready, |first| all.swap_remove(first)).given_disk_space(room)
    }

    /// A replica may never catch up until an operator frees disk space. The units that start after the node must not
    /// wait for that.
    fn given_disk_space(self, room: Room) -> Self {
        match self {
            Self::CatchesUp(reason) if room < Room::Enough => {
                Self::Waits(format!("{reason}, and the disk lacks free space"))
            }
            other => other,
        }
    }

    fn of_replica(replica: &Replica, catalog: &Catalog, is_connected: bool, now: Moment) -> Self {
        let says = |what| about(catalog, replica.shard(), what);
        let is_to_vote =
            || catalog.shard(replica.shard()).is_some_and(|it| it.replicas.iter().any(|it| it.id == replica.id()));
        let has_leader = replica.group().leader().is_some();
        let has_caught_up = replica.reads().age(now).is_some_and(|age| !has_leader || age <= BEHIND_MAX);
        if replica.failure().is_some() {
            Self::Waits(says("has stopped"))
        } else if is_connected
            && has_caught_up
            && replica.log().health().is_readable()
            && replica.group().is_full_voter()
        {
            Self::Ready
        } else if replica.reads().is_leaderless_for(LEADER_HEARD_MAX, now) {
            Self::Waits(says("has no leader"))
        } else if !has_leader {
            Self::CatchesUp(says("has no leader"))
        } else if !replica.log().health().is_readable() {
            Self::CatchesUp(says("has no data"))
        } else if !has_caught_up {
            Self::CatchesUp(says("is catching up"))
        } else if !replica.group().is_full_voter() && is_to_vote() {
            Self::CatchesUp(says("does not vote yet"))
        } else {
            Self::Ready
        }
    }

    /// Why it is not ready.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Starts => Some("the node is starting"),
            Self::CatchesUp(reason) | Self::Waits(reason) => Some(reason),
            Self::Ready => None,
        }
    }

    /// Whether it has done all that it can alone. A sequential startup may then continue, since this node may be waiting for the next one.
    pub const fn has_started(&self) -> bool {
        matches!(self, Self::Waits(_) | Self::Ready)
    }
}

fn about(catalog: &Catalog, shard: ShardId, what: &str) -> String {
    format!("the replica of shard {} {what}", catalog.label_of(shard))
}
