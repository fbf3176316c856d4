//! Node registration: binds a node's name to one incarnation (data directory) and fences off earlier ones.
//!
//! Invariants:
//! - A name has one incarnation at a time. An incarnation that was replaced, or whose node was removed, is retired permanently, so two
//!   directories can never alternate under one name.
//! - A new incarnation gets new IDs for all of the node's replicas, and old IDs are never reused. A voter that lost its log therefore
//!   cannot vote as if it still had it. No new replica is in its shard's initial membership, so no shard is bootstrapped a second
//!   time without its data. A shard whose only replica is lost stays lost.

use crate::topology::{Catalog, CatalogOutcome, Incarnation, NodeName};

impl Catalog {
    /// Whether this incarnation may never act again.
    pub fn is_retired(&self, incarnation: Incarnation) -> bool {
        self.retired.contains(&incarnation)
    }

    pub(super) fn apply_register(&mut self, name: &NodeName, incarnation: Incarnation) -> CatalogOutcome {
        let (version, retired) = (self.version, self.is_retired(incarnation));
        let Some(record) = self.nodes.get_mut(name) else { return self.unknown(name) };
        match record.incarnation {
            Some(known) if known == incarnation => CatalogOutcome::Same { version },
            _ if retired => self.retired_for_ever(name, incarnation),
            Some(known) => {
                self.refused(format!("node `{name}` is known with incarnation {known}, and this is {incarnation}"))
            }
            None => {
                record.incarnation = Some(incarnation);
                self.changed()
            }
        }
    }

    pub(super) fn apply_replace(&mut self, name: &NodeName, old: Incarnation, new: Incarnation) -> CatalogOutcome {
        let (version, retired) = (self.version, self.is_retired(new));
        let Some(record) = self.nodes.get_mut(name) else { return self.unknown(name) };
        match record.incarnation {
            Some(known) if known == new => return CatalogOutcome::Same { version },
            _ if retired => return self.retired_for_ever(name, new),
            Some(known) if known == old => record.incarnation = Some(new),
            _ => {
                return self.refused(format!("node `{name}` is no longer known with incarnation {old}"));
            }
        }
        self.retired.insert(old);
        for shard in &mut self.shards {
            for replica in shard.replicas.iter_mut().filter(|replica| replica.node == *name) {
                replica.id = self.next_replica;
                self.next_replica = self.next_replica.next();
            }
            // Leaving replicas were lost with the disk.
            shard.leaving.retain(|replica| replica.node != *name);
        }
        self.drop_empty_nodes();
        self.changed()
    }

    pub(in crate::topology) fn unknown(&self, name: &NodeName) -> CatalogOutcome {
        self.refused(format!("the accepted shards.toml has no node `{name}`"))
    }

    fn retired_for_ever(&self, name: &NodeName, incarnation: Incarnation) -> CatalogOutcome {
        self.refused(format!(
            "node `{name}`: incarnation {incarnation} was replaced by another and cannot be used again"
        ))
    }
}
