//! A leader without a memory limit, and a follower in a container of 256 MiB.

use super::*;
use crate::node::memory::process::MemoryReading;
use crate::protocol::errors;
use crate::protocol::internal::request_kind::{RequestKind, WriteKind};
use crate::protocol::reports::memory::CgroupShare;

const FOLLOWER: usize = 2;
const TICKS_PER_SECOND: usize = 40;

impl Cluster {
    fn with_contained_follower(level: Level) -> Self {
        let mut trio = Self::trio();
        trio.adopt_level(level);
        trio.nodes[FOLLOWER].supervisor.memory().share_cgroup(Some(CgroupShare::new(256 << 20, 1)));
        trio.follower_takes(200);
        trio
    }

    fn follower_takes(&mut self, mib: u64) {
        let reading = MemoryReading { resident_bytes: mib << 20, ..MemoryReading::default() };
        self.nodes[FOLLOWER].supervisor.memory_has(reading);
        self.ticks(2);
    }

    /// Sends a write with this ID, which acknowledges no earlier one.
    fn write_as(&mut self, sequence: u64, words: &[&str]) -> Result<String, RefusalReason> {
        let mut named = named(self.wall());
        named.identity.id.sequence = sequence;
        let id = self.ask(0, words, |head| head.kind = RequestKind::Write(WriteKind::Command(Some(named))));
        self.exchange();
        self.reply(id).map(str::to_owned).ok_or_else(|| self.refusal(id).unwrap())
    }
}

const LARGE_WRITE: &[&str] = &["SETRANGE", "k", "49999999", "x"];

#[test]
fn m13_a_write_runs_only_while_every_member_has_the_memory() {
    let mut trio = Cluster::with_contained_follower(Level::NEWEST);
    assert!(trio.outcome(0, LARGE_WRITE).unwrap().contains(errors::WORKING_MEMORY));
    assert_eq!(trio.outcome(0, &["SET", "k", &"v".repeat(12 << 20)]), Err(RefusalReason::TooLong));
    trio.follower_takes(20);
    assert_eq!(trio.outcome(0, LARGE_WRITE).unwrap(), ":50000000\r\n");
}

#[test]
fn a_follower_that_is_short_delays_growth_and_then_fails_it_until_it_falls_silent() {
    let mut trio = Cluster::with_contained_follower(Level::NEWEST);
    trio.follower_takes(220);
    assert_eq!(trio.outcome(0, &["SET", "k", "v"]), Err(RefusalReason::Busy));
    trio.ticks(5 * TICKS_PER_SECOND);
    assert!(trio.outcome(0, &["SET", "k", "v"]).unwrap().starts_with("-OOM"));
    assert_eq!(trio.outcome(0, &["DEL", "k"]).unwrap(), ":0\r\n");
    assert!(trio.nodes[FOLLOWER].supervisor.offers().report().unwrap().is_short);

    trio.separate(0, FOLLOWER);
    trio.ticks(4 * TICKS_PER_SECOND);
    assert_eq!(trio.outcome(0, &["SET", "k", "v"]).unwrap(), "+OK\r\n");
    assert!(trio.outcome(0, LARGE_WRITE).unwrap().contains(errors::WORKING_MEMORY), "it will apply that too");
}

#[test]
fn m20_a_critical_follower_lets_in_only_what_is_known_to_be_safe() {
    let mut trio = Cluster::with_contained_follower(Level::NEWEST);
    for words in
        [&["RPUSH", "jobs", "a", "b", "c"][..], &["XADD", "s", "1", "f", "v"], &["XGROUP", "CREATE", "s", "g", "0"]]
    {
        trio.outcome(0, words).unwrap();
    }
    let read = &["XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"];
    trio.follower_takes(240);
    assert_eq!(trio.outcome(0, read), Err(RefusalReason::Busy), "the shortage may pass");
    assert_eq!(trio.outcome(0, &["LPOP", "jobs"]).unwrap(), "$1\r\na\r\n");

    trio.ticks(3 * TICKS_PER_SECOND);
    assert!(trio.nodes[FOLLOWER].supervisor.offers().report().unwrap().is_critical);
    for words in [&read[..], &["EXPIRE", "jobs", "9"], &["RENAME", "jobs", "{jobs}2"]] {
        assert!(trio.outcome(0, words).unwrap().starts_with("-OOM"), "{words:?}");
    }
    assert_eq!(trio.outcome(0, &["LPOP", "jobs"]).unwrap(), "$1\r\nb\r\n");

    trio.follower_takes(100);
    assert!(trio.outcome(0, read).unwrap().starts_with("*1"));
}

#[test]
fn m27_removals_wait_while_a_critical_follower_holds_a_frozen_copy() {
    let mut trio = Cluster::with_contained_follower(Level::NEWEST);
    trio.outcome(0, &["RPUSH", "jobs", "a", "b", "c"]).unwrap();
    trio.outcome(0, &["SET", "expiring", "v", "EX", "12"]).unwrap();
    trio.ticks(2);
    let copy = trio.replica(FOLLOWER, A).keyspace().unwrap().freeze();
    trio.follower_takes(220);
    trio.ticks(10 * TICKS_PER_SECOND);
    assert_eq!(trio.outcome(0, &["SET", "k", "v"]), Err(RefusalReason::Busy), "the copy's end will end the shortage");
    assert_eq!(trio.outcome(0, &["LPOP", "jobs"]).unwrap(), "$1\r\na\r\n");

    trio.follower_takes(240);
    assert_eq!(trio.outcome(0, &["LPOP", "jobs"]), Err(RefusalReason::Backpressure));
    trio.ticks(4 * TICKS_PER_SECOND);
    assert_eq!(trio.replica(FOLLOWER, A).machine().usage().keys, 2, "active expiry waits too");
    drop(copy);
    trio.ticks(TICKS_PER_SECOND);
    assert_eq!(trio.replica(FOLLOWER, A).machine().usage().keys, 1);
    assert_eq!(trio.outcome(0, &["LPOP", "jobs"]).unwrap(), "$1\r\nb\r\n");
}

#[test]
fn a_cache_that_stays_short_below_its_limit_lowers_it_unless_eviction_is_paused() {
    for level in [Level(7), Level::NEWEST] {
        let mut trio = Cluster::with_contained_follower(Level::NEWEST);
        trio.edit_catalog(|catalog| {
            catalog.level = level;
            catalog.memory.config.policy = crate::topology::EvictionPolicy::AllkeysLru;
        });
        let limits_mib = [220, 100].map(|used_mib| {
            trio.follower_takes(used_mib);
            trio.ticks(3 * TICKS_PER_SECOND);
            trio.nodes[FOLLOWER].supervisor.memory().limit_bytes() >> 20
        });
        assert_eq!(limits_mib[0], if level == Level::NEWEST { 48 } else { 96 });
        assert!(limits_mib[1] > 80, "{limits_mib:?}");
    }
}

#[test]
fn m24_the_ceiling_says_that_a_member_is_short() {
    let mut trio = Cluster::with_contained_follower(Level::NEWEST);
    let is_scarce = [200, 210, 100].map(|mib| {
        trio.follower_takes(mib);
        trio.outcome(0, &["LPOP", "jobs"]).unwrap();
        trio.replica(0, A).keyspace().unwrap().ceiling().is_scarce
    });
    assert_eq!(is_scarce, [false, true, false]);
}

#[test]
fn m18_long_requests_wait_for_permits_which_they_keep_until_they_are_applied() {
    let mut trio = Cluster::trio();
    trio.adopt_level(Level::NEWEST);
    let memory = trio.nodes[0].supervisor.memory().clone();
    memory.share_cgroup(Some(CgroupShare::new(256 << 20, 1)));
    trio.nodes[0].supervisor.memory_has(MemoryReading { resident_bytes: 185 << 20, ..MemoryReading::default() });
    trio.ticks(2);
    for follower in &mut trio.nodes[1..] {
        follower.stall(A);
    }
    let value = "v".repeat(2 << 20);
    let ids = [1, 2, 3].map(|client| {
        trio.ask(0, &["SET", "k", &value], |head| {
            head.client = client;
            head.kind = RequestKind::Write(WriteKind::Command(None));
        })
    });
    trio.exchange();
    assert_eq!(ids.map(|id| trio.refusal(id)), [None, None, Some(RefusalReason::Backpressure)]);
    assert_eq!(memory.permits().held_bytes() >> 20, 16);
    for follower in &mut trio.nodes[1..] {
        follower.resume();
    }
    trio.ticks(10);
    assert_eq!((trio.reply(ids[1]), memory.permits().held_bytes()), (Some("+OK\r\n"), 0));
}

#[test]
fn m21_the_replies_of_a_dead_proxy_pause_writes_for_two_seconds_and_stay_unless_memory_is_critical() {
    let mut trio = Cluster::with_contained_follower(Level::NEWEST);
    trio.outcome(0, &["SETRANGE", "k", "199999", "x"]).unwrap();
    let paused = (1..100).find(|sequence| trio.write_as(*sequence, &["GETEX", "k"]).is_err()).unwrap();
    trio.ticks(TICKS_PER_SECOND);
    assert_eq!(trio.write_as(paused, &["INCR", "n"]), Err(RefusalReason::Backpressure));
    assert!(trio.write_as(1, &["GETEX", "k"]).unwrap().starts_with("$200000"), "a retry passes the pause");
    trio.ticks(2 * TICKS_PER_SECOND);
    assert_eq!(trio.write_as(paused, &["INCR", "n"]).unwrap(), ":1\r\n");
    trio.ticks(3 * TICKS_PER_SECOND);
    assert!(trio.write_as(1, &["GETEX", "k"]).unwrap().starts_with("$200000"));

    trio.follower_takes(240);
    trio.ticks(3 * TICKS_PER_SECOND);
    trio.follower_takes(100);
    assert!(trio.write_as(1, &["GETEX", "k"]).unwrap().contains(errors::REPLY_DROPPED));
}

#[test]
fn a_pipeline_beyond_the_limit_on_writes_in_flight_has_its_first_writes_answered() {
    let mut trio = Cluster::with_contained_follower(Level::NEWEST);
    for follower in &mut trio.nodes[1..] {
        follower.stall(A);
    }
    let value = "v".repeat(200_000);
    let ids = [(); 60].map(|()| {
        trio.ask(0, &["SET", "k", &value], |head| {
            head.client = 1;
            head.kind = RequestKind::Write(WriteKind::Command(None));
        })
    });
    trio.exchange();
    let taken = ids.iter().position(|id| trio.refusal(*id) == Some(RefusalReason::Backpressure)).unwrap();
    for follower in &mut trio.nodes[1..] {
        follower.resume();
    }
    trio.ticks(10);
    assert!(taken > 50);
    assert!(ids[..taken].iter().all(|id| trio.reply(*id) == Some("+OK\r\n")));
    assert!(ids[taken..].iter().all(|id| trio.refusal(*id).is_some()));
}
