//! One client's choices among the servers: its replica of each group, and the next group for each keyless procedure.

use std::collections::BTreeMap;

use super::routes::{GroupRoutes, Routes, ServerId};
use super::session::Target;
use crate::random::Random;
use crate::topology::config::CallRoute;

#[derive(Debug)]
pub struct ServerPicker {
    /// The run of slots whose group had a procedure's last call. With one turn for all, two alternating procedures would each reach only
    /// every other group.
    turns: BTreeMap<u32, usize>,
    replicas: Vec<ServerId>,
    random: Random,
}

impl ServerPicker {
    pub const fn new(seed: u64) -> Self {
        Self { turns: BTreeMap::new(), replicas: Vec::new(), random: Random::new(seed) }
    }

    pub fn follow(&mut self, routes: &Routes) {
        self.replicas.retain(|id| routes.group_of_server(*id).is_some_and(|group| group.replicas.contains(id)));
    }

    /// Lets the next read pick again. A server may refuse new connections, and still answer heartbeats.
    pub fn forget(&mut self, server: ServerId) {
        self.replicas.retain(|replica| *replica != server);
    }

    pub fn reads_from(&self, server: ServerId) -> bool {
        self.replicas.contains(&server)
    }

    /// `earlier` is the last result for the same call, which keeps its turn while it waits for a link.
    pub fn pick(
        &mut self,
        routes: &Routes,
        route: CallRoute,
        target: Target,
        earlier: Option<ServerId>,
    ) -> Option<ServerId> {
        let group = match target {
            Target::Slot(slot) => routes.group_of_slot(slot),
            Target::InTurn(procedure) => {
                let leads = |server: &ServerId| routes.groups_with_slots().any(|group| group.leader == Ok(*server));
                return earlier.filter(leads).or_else(|| self.next_leader(routes, procedure));
            }
        };
        if route == CallRoute::Replica && !group.replicas.is_empty() {
            return Some(self.replica(group));
        }
        group.leader.as_ref().ok().copied()
    }

    fn next_leader(&mut self, routes: &Routes, procedure: u32) -> Option<ServerId> {
        let runs = routes.slots.len();
        let turn = self.turns.entry(procedure).or_insert_with(|| self.random.below(runs));
        (0..runs).find_map(|_| {
            *turn = (*turn + 1) % runs;
            routes.groups[routes.slots[*turn].shard].leader.as_ref().ok().copied()
        })
    }

    fn replica(&mut self, group: &GroupRoutes) -> ServerId {
        if let Some(kept) = group.replicas.iter().find(|id| self.replicas.contains(id)) {
            return *kept;
        }
        let picked = group.replicas[self.random.below(group.replicas.len())];
        self.replicas.push(picked);
        picked
    }
}
