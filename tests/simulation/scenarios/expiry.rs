//! Expiry on a follower whose clock is ahead. Random runs rarely read a key there in the short time in which the replicas' clocks
//! disagree about it.

use pontoon::topology::{Level, Slot};

use super::story::Story;
use crate::checkers::history::Reply;
use crate::random::Random;
use crate::setting::Setting;
use crate::workload::tags;
use crate::world::World;

const SEEDS_MAX: u64 = 16;
const TTL_US: u64 = 4_000_000;
/// Log time counts whole milliseconds.
const EARLY_MAX_US: u64 = 1_000;
const LATE_MAX_US: u64 = 500_000;

/// Runs seeds until the follower answers reads in one. That depends on the proxy's zone, which the seed selects.
#[test]
fn a_fast_clock_expires_no_key_early() {
    assert!((0..SEEDS_MAX).any(read_until_expiry), "the follower has answered no read");
}

/// Reads a key until it expires, while one follower's wall clock is a second ahead and its clocks run 5% fast. Returns whether that
/// follower has answered reads.
fn read_until_expiry(seed: u64) -> bool {
    println!("seed {seed}");
    let mut setting = Setting::of_two_shards_at(3, Level::NEWEST);
    setting.limits.delays_tasks = false;
    let mut story = Story::start(World::new(Random::new(seed), &setting));
    let key = format!("{{{}}}", tags().next().expect("a tag").1);
    let shard = story.world.catalog.owner(Slot::of_key(key.as_bytes())).id;
    let follower = (story.world.leader(shard).expect("a leader") + 1) % setting.nodes;
    let client = story.connect();
    assert_eq!(story.ask(client, "CLIENT READS session"), Reply::text("OK"));
    let sent_us = story.world.now_us;
    assert_eq!(story.ask(client, &format!("SET {key} v PX {}", TTL_US / 1000)), Reply::text("OK"));
    let clock = &mut story.world.members[follower].clock;
    clock.run_at(story.world.now_us, 1050);
    clock.wall_offset_ms += 1_000;
    while story.ask(client, &format!("GET {key}")) != Reply::Nil {
        assert!(story.world.now_us < sent_us + TTL_US + LATE_MAX_US, "the key outlives its expiry");
    }
    let lived_us = story.world.now_us - sent_us;
    assert!(lived_us + EARLY_MAX_US >= TTL_US, "the key is gone after {lived_us} us of {TTL_US}");
    let replica = story.world.members[follower].running.as_ref().and_then(|it| it.replica(shard)).expect("it runs");
    let has_answered = replica.counts().reads > 0;
    story.end();
    has_answered
}
