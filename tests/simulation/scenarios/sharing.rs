//! A flooded cache in database 0 beside sessions in database 2, which has a quota, while leaders crash and slots move.

use pontoon::topology::config::{MemoryConfig, Quotas};
use pontoon::topology::{DatabaseSet, EvictionPolicy, Level};

use super::story::Story;
use crate::checkers::history::Reply;
use crate::random::Random;
use crate::setting::Setting;
use crate::streams::StreamId;
use crate::workload::tags;
use crate::workloads::eviction::evicted_keys;
use crate::world::World;
use crate::{faults, number_from};

const SEEDS: u64 = 3;
const LIMIT_BYTES: u64 = 400_000;
const QUOTA_BYTES: u64 = 100_000;
const VALUE_BYTES: usize = 1000;

fn start(seed: u64) -> Story {
    let mut setting = Setting::of_two_shards_at(3, Level::NEWEST);
    setting.limits.delays_tasks = false;
    let mut story = Story::start(World::new(Random::new(seed), &setting));
    let policies = Vec::from_iter(EvictionPolicy::ALL.into_iter().filter(|policy| policy.evicts()));
    let (policy, mut quotas) = (policies[story.world.random.below(policies.len())], Quotas::default());
    quotas.0[2] = QUOTA_BYTES;
    let evict = Some(DatabaseSet::EMPTY.with(0));
    let memory = MemoryConfig { limit_bytes: LIMIT_BYTES, disk_bytes: 0, policy, evict, quotas };
    story.world.propose(|draft| draft.memory = Some(memory));
    story.until("all nodes have the file", |it| {
        let mut running = it.world.members.iter().filter_map(|member| member.running.as_ref());
        running.all(|node| node.supervisor.memory().report().config == memory)
    });
    story
}

/// One key with this name under each tag.
fn keys(name: &str) -> Vec<String> {
    tags().map(|(_, tag)| format!("{{{tag}}}{name}")).collect()
}

/// Writes [`keys`] in one pipeline, which forms rounds. Returns how many were stored, and how many got `OOM`.
fn write(story: &mut Story, client: StreamId, name: &str, value_bytes: usize) -> (usize, usize) {
    let keys = keys(name);
    let lines = Vec::from_iter(keys.iter().map(|key| format!("SET {key} {} EX 100000", "v".repeat(value_bytes))));
    story.send_all(client, &lines);
    let replies = Vec::from_iter(keys.iter().map(|_| story.outcome(client)));
    let refused = replies.iter().filter(|reply| reply.as_ref().is_err_and(|error| error.contains("OOM"))).count();
    (replies.iter().flatten().count(), refused)
}

fn run(seed: u64) {
    println!("seed {seed}");
    let mut story = start(seed);
    let (cache, sessions) = (story.connect(), story.connect());
    assert_eq!(story.ask(sessions, "SELECT 2"), Reply::text("OK"));
    assert_eq!(write(&mut story, sessions, "session", 10), (keys("").len(), 0));

    let rounds = 4 * LIMIT_BYTES as usize / VALUE_BYTES / keys("").len();
    for round in 0..rounds {
        assert_eq!(write(&mut story, cache, &format!("page{round}"), VALUE_BYTES).1, 0, "the cache gets no OOM");
        if round == rounds / 3 {
            let shards = story.world.shards();
            let shard = shards[story.world.random.below(shards.len())];
            let leader = story.world.leader(shard).expect("it has just taken writes");
            faults::down(&mut story.world, leader, false);
        } else if round == rounds / 2 {
            story.world.propose(|draft| draft.weigh(&[2, 3]));
        }
    }
    story.until("the slots have moved", |it| it.world.unsettled().is_empty());
    assert!(evicted_keys(&story.world) > 0);
    for key in keys("session") {
        assert_ne!(story.ask(sessions, &format!("GET {key}")), Reply::Nil, "{key} was evicted");
    }

    let mut stored = 0;
    for round in 0.. {
        let (taken, refused) = write(&mut story, sessions, &format!("large{round}"), VALUE_BYTES);
        stored += taken;
        assert!(stored * VALUE_BYTES < 2 * QUOTA_BYTES as usize, "the quota does not stop {stored} values");
        if refused == keys("").len() {
            break;
        }
    }
    let pairs = Vec::from_iter(keys("pair").iter().map(|key| format!("{key} 1"))).join(" ");
    story.send(sessions, &format!("MSETNX {pairs}"));
    assert!(story.outcome(sessions).is_err_and(|error| error.contains("OOM")));
    story.send(cache, &format!("MSETNX {pairs}"));
    story.outcome(cache).expect("the quota of another database stops no transaction");
    story.end();
}

#[test]
fn a_flooded_cache_evicts_no_session_and_a_quota_stops_only_its_own_database() {
    let first = number_from("PONTOON_SEED");
    let seeds = number_from("PONTOON_SEEDS").unwrap_or(if first.is_some() { 1 } else { SEEDS });
    (first.unwrap_or(0)..).take(seeds as usize).for_each(run);
}
