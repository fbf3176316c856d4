//! Locks, watches and shares on the state machine alone.

use std::collections::BTreeMap;

use super::super::tasks::tests::{T, block, keyspace, served, step, words};
use super::*;
use crate::keyspace::tests::{apply, read};
use crate::keyspace::{Keyspace, QueueStep};
use crate::random::Random;
use crate::topology::Database;

fn say(keyspace: &mut Keyspace, time: u64, line: &str) -> Vec<String> {
    words(&apply(keyspace, time, &format!("GROUP.{line}")))
}

#[test]
fn a_lock_goes_to_the_oldest_waiter_with_a_higher_token() {
    let g = &mut keyspace();
    assert_eq!(say(g, T, "JOIN lock :a 100 MAX 1 DATA host"), ["1"]);
    assert_eq!(apply(g, T, "GROUP.JOIN lock x 100 MAX 1") + &read(g, T, "TYPE lock"), "*-1\r\n+group\r\n");
    assert_eq!(words(&read(g, T + 30, "GROUP.MEMBERS lock")), ["1", ":a", "1", "1", "host", "70"]);
    for (sequence, line) in
        (1..).zip(["JOIN lock b 100 MAX 1 BLOCK 0", "JOIN lock c 100 MAX 1 BLOCK 0", "WAIT lock 1 0"])
    {
        block(g, sequence, &format!("GROUP.{line}"));
    }
    assert_eq!(
        (say(g, T + 50, "BEAT lock :a 1 100"), served(g)),
        (vec!["1".to_owned()], vec![]),
        "a beat wakes nobody"
    );
    assert_eq!(g.attention_for(FullKey::first(b"lock"), LogTime(T + 60)).wake_in_ms, Some(90));
    assert_eq!(say(g, T + 150, "JOIN lock late 100 MAX 1"), [""; 0], "nobody jumps the line");
    let [(1, token), (3, _)] = &served(g)[..] else { panic!("the first who waits, and the watcher") };
    assert_eq!(
        (say(g, T + 150, "BEAT lock :a 1 100").len(), say(g, T + 150, "LEAVE lock :a 1")),
        (0, vec!["0".to_owned()])
    );
    assert_eq!(say(g, T + 160, &format!("LEAVE lock b {}", token[0])), ["1"]);
    let [(2, next)] = &served(g)[..] else { panic!("the next who waits") };
    assert!(next[0].parse::<u64>().unwrap() > token[0].parse().unwrap());
    block(g, 4, "GROUP.JOIN lock d 100 MAX 1 BLOCK 0");
    apply(g, T + 160, "DEL lock");
    assert_eq!(served(g).len(), 1);
    step(g, T + 260, QueueStep::Wake { database: Database::FIRST, key: b"lock" });
    assert_eq!(read(g, T + 260, "EXISTS lock"), ":0\r\n");
}

#[test]
fn a_client_that_waits_for_a_list_of_that_name_keeps_nobody_from_the_lock() {
    let g = &mut keyspace();
    block(g, 1, "BLPOP lock 0");
    let token = say(g, T, "JOIN lock a 100 MAX 1");
    block(g, 2, "GROUP.JOIN lock b 100 MAX 1 BLOCK 0");
    assert_eq!(say(g, T, &format!("LEAVE lock a {}", token[0])), ["1"]);
    assert!(matches!(served(g)[..], [(2, _)]));
}

#[test]
fn wrong_requests_change_nothing() {
    let g = &mut keyspace();
    ["TASK.PUT queue x", "GROUP.SET g SHARES 4", "GROUP.SET g SHARES 4"]
        .iter()
        .for_each(|line| drop(apply(g, T, line)));
    let before = g.digest();
    let lines = "GROUP.SET g SHARES 5|GROUP.SET h SHARES 16385|GROUP.JOIN g m 0|GROUP.JOIN g m 1 MAX 0|GROUP.JOIN g m 1 MAX|\
        GROUP.JOIN g m 1 BLOCK x|GROUP.JOIN queue m 1|GROUP.BEAT g m x 1|GROUP.MEMBERS queue|TASK.PUT g x|TASK.INFO g";
    lines.split('|').for_each(|line| assert!(apply(g, T, line).starts_with('-'), "{line}"));
    assert_eq!(g.digest(), before);
}

/// What a worker believes.
#[derive(Default)]
struct Worker {
    token: String,
    weight: u64,
    round: u64,
    shares: Vec<u16>,
    /// When it stops unless its lease is renewed.
    until: u64,
}

#[test]
fn no_share_has_two_owners_though_answers_are_lost_and_all_are_divided_in_the_end() {
    for seed in 0..8 {
        let (g, mut random, mut time) = (&mut keyspace(), Random::new(seed), T);
        let mut workers: BTreeMap<usize, Worker> = BTreeMap::new();
        say(g, time, "SET g SHARES 23");
        for turn in 0..700 {
            let is_calm = turn >= 650;
            time += if is_calm { 0 } else { random.below(30) as u64 };
            let name = if is_calm { turn % 6 } else { random.below(6) };
            match workers.get_mut(&name) {
                None if is_calm => {}
                None => {
                    let weight = 1 + random.below(3) as u64;
                    let joined = say(g, time, &format!("JOIN g w{name} 400 WEIGHT {weight}")).pop();
                    workers.extend(
                        joined.map(|token| (name, Worker { token, weight, until: time + 400, ..Worker::default() })),
                    );
                }
                Some(worker) if !is_calm && random.below(25) == 0 => {
                    say(g, time, &format!("LEAVE g w{name} {}", worker.token));
                    workers.remove(&name);
                }
                Some(worker) => {
                    match &say(g, time, &format!("BEAT g w{name} {} 400 SEEN {}", worker.token, worker.round))[..] {
                        [] => drop(workers.remove(&name)),
                        _ if !is_calm && random.below(3) == 0 => {}
                        [round, shares @ ..] => {
                            (worker.round, worker.until) = (round.parse().unwrap(), time + 400);
                            worker.shares = shares.iter().map(|share| share.parse().unwrap()).collect();
                        }
                    }
                }
            }
            let mut worked: Vec<u16> =
                workers.values().filter(|it| it.until > time).flat_map(|it| it.shares.clone()).collect();
            worked.sort_unstable();
            assert!(worked.windows(2).all(|pair| pair[0] != pair[1]), "seed {seed}, turn {turn}: {worked:?}");
        }
        let total: u64 = workers.values().map(|worker| worker.weight).sum();
        assert_eq!(workers.values().map(|worker| worker.shares.len()).sum::<usize>(), 23, "seed {seed}");
        assert!(
            workers.values().all(|it| (it.shares.len() as u64 * total).abs_diff(23 * it.weight) < total),
            "seed {seed}"
        );
    }
}
