//! Nodes that restart with less than they had applied.

use super::*;
use crate::protocol::internal::node_start::{NodeStart, RecoveredLog};

impl World {
    /// The node restarts with a log of this shard that ends at `last`. Returns after the handshake.
    fn restart_with(&mut self, node: usize, shard: usize, last: u64) {
        self.cut(node);
        let log = RecoveredLog { id: self.status(node, 0).replicas[shard].replica, last: LogIndex(last), voters: 3 };
        self.nodes[node].start = Some(NodeStart { nonce: 1, logs: vec![log] });
        self.nodes[node].connected = true;
        while self.nodes[node].heartbeats == 0 {
            self.tick(10);
        }
    }

    fn report(&mut self, node: usize) {
        let status = self.status(node, 10);
        self.feed(node, |out| status.put(out));
        (0..3).for_each(|_| self.tick(10));
    }

    fn uses(&self, node: u32) -> bool {
        self.frontend.routing().node(NodeIndex(node)).up
    }

    fn exits(&self) -> bool {
        self.frontend.core().env.process().exit.is_made()
    }
}

#[test]
fn a_reverted_majority_is_not_used_and_ends_the_proxy_once_it_has_a_leader() {
    let mut w = World::new();
    w.restart_with(0, 0, 9);
    w.restart_with(1, 0, 9);
    assert!(!w.uses(0) && !w.uses(1) && !w.exits());
    w.report(1);
    assert!(w.exits());
}

#[test]
fn minorities_of_different_shards_are_used_again_once_others_vouch_for_them() {
    let mut w = World::new();
    w.restart_with(0, 0, 9);
    w.restart_with(1, 1, 9);
    w.restart_with(2, 0, 10);
    w.report(0);
    assert!(!w.uses(0) && w.uses(2));
    w.report(2);
    w.report(1);
    assert!(w.uses(0) && w.uses(1) && !w.exits());
}

#[test]
fn one_replica_that_is_fresh_without_what_it_had_applied_proves_a_revert() {
    let mut w = World::new();
    w.restart_with(0, 0, 9);
    for is_fresh in [false, true] {
        let mut status = w.status(0, 9);
        status.replicas[0].fresh = is_fresh;
        status.replicas[0].term.0 += 1;
        w.feed(0, |out| status.put(out));
        (0..3).for_each(|_| w.tick(10));
        assert_eq!(w.exits(), is_fresh);
    }
}
