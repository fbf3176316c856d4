//! Backs up a cluster during increments, transfers, resharding and a leader failure, then restores random points in
//! time.
//!
//! `PONTOON_BACKUP_MOMENTS=20` restores that many points in time, from a run in which most slots move.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use pontoon::topology::{SLOT_COUNT, Slot};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::{Commands, Connection, cmd, pipe};

use super::{Follower, at, done, empty_nodes, now_ms, spans};
use crate::support::{Cluster, Stop, config_text, connect, free_ports, until};

const ALL: &[usize] = &[1, 2, 3];
/// Counters, and as many accounts.
const KEYS: usize = 64;
/// A leader's clock may be so far off before its log says so.
const CLOCK_MS: u64 = 1000;

/// An `INCR`: which counter, when it was sent, when it was answered.
struct Counted(usize, u64, u64);

/// A key in each slot.
fn keys_of_all_slots() -> Vec<String> {
    let mut keys = BTreeMap::new();
    for key in (0..).map(|number| format!("k{number}")) {
        keys.entry(Slot::of_key(key.as_bytes())).or_insert(key);
        if keys.len() == SLOT_COUNT {
            break;
        }
    }
    keys.into_values().collect()
}

fn count(mut client: Connection, keys: &[String], stop: &AtomicBool) -> Vec<Counted> {
    let incr = |number: usize| {
        let sent = now_ms();
        cmd("INCR").arg(&keys[number]).exec(&mut client).unwrap();
        Counted(number, sent, now_ms())
    };
    (0..keys.len()).cycle().take_while(|_| !stop.load(Ordering::Relaxed)).map(incr).collect()
}

fn transfer(mut client: Connection, accounts: &[String], mut random: StdRng, stop: &AtomicBool) {
    while !stop.load(Ordering::Relaxed) {
        let [from, to, other] = [(); 3].map(|()| &accounts[random.random_range(0..accounts.len())]);
        let amount = random.random_range(1..1000);
        pipe().atomic().decr(from, 2 * amount).incr(to, amount).incr(other, amount).exec(&mut client).unwrap();
    }
}

fn reshard(cluster: &Cluster, args: &[&str]) {
    until("an edit that is taken", || {
        let output = cluster.run(&[&["reshard"], args, &["--yes"]].concat());
        if output.status.success() { Ok(()) } else { Err(crate::support::printed(&output)) }
    });
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn any_moment_of_a_run_with_resharding_is_restored() {
    let asked = std::env::var("PONTOON_BACKUP_MOMENTS").ok().map(|count| count.parse().unwrap());
    let (moments, seed, weight) = asked.map_or((3, 1, 15), |count| (count, now_ms(), 1));
    let mut random = StdRng::seed_from_u64(seed);
    let text = config_text(1, &free_ports(3), &[ALL, ALL]) + &format!("weight = {weight}\n");
    let mut old = Cluster::start_with(3, &text, &["--snapshot-entries", "2000"]);
    let place = tempfile::tempdir().unwrap();
    let (keys, dir, proxy) = (keys_of_all_slots(), place.path().join("backup"), old.proxies[0].address.clone());
    let mut fill = pipe();
    keys.iter().for_each(|key| _ = fill.set(key, 0));
    fill.exec(&mut old.connect()).unwrap();
    // Half of them are in slots of shard `a`, which all move.
    let spread = |first: usize| {
        let steps = [SLOT_COUNT / (1 + weight), SLOT_COUNT].map(|slots| slots / (KEYS / 2) / 4 * 4);
        let slots = (0..KEYS).map(|number| first + number % 2 * 2 + number / 2 * steps[number % 2]);
        Vec::from_iter(slots.map(|slot| keys[slot].clone()))
    };
    let (counters, accounts, stop) = (spread(0), spread(1), AtomicBool::new(false));
    let flags = ["--full-every", if asked.is_some() { "15s" } else { "3s" }];
    let mut follower = Follower::start(&old, &dir, &flags);
    let began = now_ms();
    let counted = std::thread::scope(|scope| {
        let stopper = Stop(&stop);
        let counting = scope.spawn(|| count(connect(&proxy), &counters, &stop));
        for random in [(); 2].map(|()| StdRng::from_rng(&mut random)) {
            scope.spawn(|| transfer(connect(&proxy), &accounts, random, &stop));
        }
        reshard(&old, &["add-shard", "c", "--nodes", "n1,n2,n3"]);
        follower.catch_up(&old);
        follower.process.kill();
        follower = Follower::start(&old, &dir, &flags);
        let leader = old.leader("a");
        old.nodes.get_mut(&leader).unwrap().kill();
        follower.catch_up(&old);
        old.start_node(&leader);
        reshard(&old, &["remove-shard", "a"]);
        done(&old.run(&["status", "--watch", "--until-settled"]));
        drop(stopper);
        counting.join().unwrap()
    });
    let (ended, log) = (now_ms(), follower.log());
    follower.catch_up(&old);
    follower.stop();
    old.end();
    let url = dir.to_str().unwrap();
    assert!(matches!(spans(url)[..], [(from, until)] if from < began && ended < until), "{:?}\n{log}", spans(url));
    for number in 0..=moments {
        // The last one is without `--at`, and has all.
        let moment = (number < moments).then(|| random.random_range(began..ended));
        let mut new = empty_nodes(1, &[&[1][..]; 3][..1 + number % 3]);
        let flag = moment.map(at);
        done(&new.run(&Vec::from_iter(["restore", url].into_iter().chain(flag.as_deref()))));
        new.start_proxy(&[]);
        let (mut client, what) = (new.connect(), format!("seed {seed}, {moment:?} of {began} to {ended}"));
        let found: (usize, usize) = pipe().cmd("DBSIZE").exists(&keys).query(&mut client).unwrap();
        assert_eq!(found, (SLOT_COUNT, SLOT_COUNT), "{what}");
        let amounts: Vec<i64> = client.mget(&accounts).unwrap();
        assert_eq!(amounts.iter().sum::<i64>(), 0, "{what}");
        let (values, moment): (Vec<usize>, _) = (client.mget(&counters).unwrap(), moment.unwrap_or(u64::MAX / 2));
        for (counter, value) in values.into_iter().enumerate() {
            let own = || counted.iter().filter(|it| it.0 == counter);
            let least = own().filter(|Counted(_, _, answered)| answered + CLOCK_MS < moment).count();
            let most = own().filter(|Counted(_, sent, _)| *sent <= moment + CLOCK_MS).count();
            assert!((least..=most).contains(&value), "{what}: counter {counter}: {value}, not {least} to {most}");
        }
        new.end();
    }
}

#[test]
fn a_backup_that_falls_behind_by_more_than_the_window_reads_the_spool() {
    let old = Cluster::start(1, &[&[1]], &["--log-window-bytes", "64kb"]);
    let (mut client, dir) = (old.connect(), old.data("backup"));
    let follower = Follower::start(&old, &dir, &[]);
    // The longest value needs several answers.
    let values = [200_000, 300_000, 100_000, 400_000, 3_000_000, 10].map(|length| vec![b'v'; length]);
    follower.process.signal("STOP");
    values.iter().enumerate().for_each(|(key, value)| cmd("SET").arg(key).arg(value).exec(&mut client).unwrap());
    until("entries in the spool's files", || match std::fs::read_dir(old.data("n1").join("spool")) {
        Ok(files) => (files.count() >= 3).then_some(()).ok_or_else(|| "too few".to_owned()),
        Err(error) => Err(error.to_string()),
    });
    follower.process.signal("CONT");
    follower.catch_up(&old);
    assert!(!follower.log().contains("a gap"), "{}", follower.log());
    follower.stop();

    let mut new = empty_nodes(1, &[&[1]]);
    done(&new.run(&["restore", dir.to_str().unwrap()]));
    new.start_proxy(&[]);
    let restored: Vec<Vec<u8>> = cmd("MGET").arg(Vec::from_iter(0..values.len())).query(&mut new.connect()).unwrap();
    assert!(restored == values);
    old.end();
    new.end();
}
