//! Runs in which the cluster is a cache.
//!
//! While clients run, the eviction policy is a volatile one and memory is often tight. Values with an expiry may be
//! evicted at any time, and all others are checked as strictly as usual. After the histories are checked, all keys
//! become evictable and one node is left with no memory for keys.

use std::sync::Arc;

use pontoon::node::replica::Replica;
use pontoon::topology::config::MemoryConfig;
use pontoon::topology::{CatalogCommand, EvictionPolicy, Level, MemoryChange};

use crate::clients::Clients;
use crate::setting::Setting;
use crate::world::World;
use crate::{agreed, compare_states, standing, step};

const EMPTIED_WITHIN_US: u64 = 10_000_000;

/// Turns a run into a cache with one of the four volatile policies, unless it tests expiry times.
pub fn make_cache(policy: usize, setting: &mut Setting) {
    if !setting.counts_elapsed {
        let mut policies = EvictionPolicy::ALL.into_iter().filter(|policy| policy.is_volatile());
        let catalog = Arc::make_mut(&mut setting.catalog);
        catalog.memory.config.policy = policies.nth(policy).expect("there are four");
        catalog.level = Level::NEWEST;
    }
}

/// Keys that all nodes have evicted, also before they were restarted.
pub fn evicted_keys(world: &World) -> u64 {
    let running = world.members.iter().filter_map(|member| member.running.as_ref());
    let before: u64 = world.members.iter().map(|member| member.evicted_before).sum();
    before + running.map(|running| running.supervisor.memory().report().evicted_keys).sum::<u64>()
}

/// Leaves one node no memory. Its shards must evict all keys on all replicas, whichever node leads them.
pub fn squeeze(world: &mut World, clients: &mut Clients) {
    let policies = [EvictionPolicy::AllkeysLru, EvictionPolicy::AllkeysLfu, EvictionPolicy::AllkeysRandom];
    let policy = policies[world.random.below(policies.len())];
    if world.catalog.memory.config.has_disk() {
        world.propose(|draft| {
            draft.memory = Some(MemoryConfig { limit_bytes: 1, disk_bytes: 1, policy, ..MemoryConfig::default() })
        });
    } else {
        let (config, base) = (MemoryConfig { policy, ..MemoryConfig::default() }, world.catalog.memory.changed);
        world.decide(&CatalogCommand::SetMemory { change: MemoryChange { config, base } });
    }
    let (node, until_us) = (world.random.below(world.members.len()), world.now_us + EMPTIED_WITHIN_US);
    // Faults that were planned earlier may still end, and lift the limit.
    let is_empty = |world: &World| {
        world.members[node].running.as_ref().is_some_and(|running| {
            running.supervisor.memory().limit(1);
            // Queues and groups stay.
            let queues = |replica: &Replica| replica.keyspace().map_or(0, |it| it.queues().count() as u64);
            running.replicas().all(|replica| replica.machine().usage().keys == queues(replica))
        })
    };
    while !(is_empty(world) && agreed(world)) {
        assert!(world.now_us < until_us, "node {node} stays above its memory limit: {:#?}", standing(world));
        step(world, clients, None);
    }
    compare_states(world);
}
