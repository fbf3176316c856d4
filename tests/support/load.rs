//! Clients that write while a test injects faults, and the check that their writes survived.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::{Cluster, Stop, is_exhaustive, until};

/// Slows a background client once it has run for a while, except in an exhaustive run. Its thread calls this before each round.
///
/// A long test mostly waits for timers, and its clients would meanwhile take all the CPU time that the other tests need.
pub fn pace() {
    const FULL_SPEED_TIME: Duration = Duration::from_millis(1500);
    const PAUSE_MIN: Duration = Duration::from_millis(15);
    const PAUSE_MAX: Duration = Duration::from_millis(100);
    thread_local! {
        static CLIENT_BEGAN: Instant = Instant::now();
        static ROUND_BEGAN: Cell<Instant> = Cell::new(Instant::now());
    }
    if CLIENT_BEGAN.with(Instant::elapsed) > FULL_SPEED_TIME && !is_exhaustive() {
        std::thread::sleep((3 * ROUND_BEGAN.get().elapsed()).clamp(PAUSE_MIN, PAUSE_MAX));
    }
    ROUND_BEGAN.set(Instant::now());
}

pub fn check_all(cluster: &Cluster, written: &BTreeMap<String, Vec<u32>>) {
    let mut connection = cluster.connect();
    // A session that wrote nothing may see a follower that is a heartbeat behind.
    redis::cmd("CLIENT").arg("READS").arg("strong").query::<String>(&mut connection).unwrap();
    for (prefix, numbers) in written {
        for chunk in numbers.chunks(500) {
            let keys: Vec<String> = chunk.iter().map(|number| format!("{prefix}:{number}")).collect();
            let found: Vec<Option<u32>> = redis::cmd("MGET").arg(&keys).query(&mut connection).unwrap();
            let lost: Vec<_> = chunk.iter().zip(&found).filter(|(n, f)| Some(**n) != **f).collect();
            assert!(lost.is_empty(), "{prefix}: acknowledged and lost: {lost:?}");
        }
    }
}

/// Runs four writers during `faults`. Each also writes before and after, so that even brief faults hit writes in
/// flight.
pub fn under_load(cluster: &mut Cluster, faults: impl FnOnce(&mut Cluster)) -> BTreeMap<String, Vec<u32>> {
    let (written, unknown) = write_during(cluster, faults);
    assert_eq!(unknown, 0, "writes of unknown outcome, though each fault was over in time");
    written
}

/// The same, for faults that may outlast a write's deadline. It also returns how many writes ended as unknown.
pub fn write_during(cluster: &mut Cluster, faults: impl FnOnce(&mut Cluster)) -> (BTreeMap<String, Vec<u32>>, u32) {
    let stop = AtomicBool::new(false);
    let counts: [AtomicUsize; 4] = Default::default();
    let (mut written, mut all_unknown) = (BTreeMap::new(), 0);
    let address = cluster.proxies[0].address.clone();
    std::thread::scope(|scope| {
        let writers: Vec<_> = counts
            .iter()
            .enumerate()
            .map(|(writer, count)| {
                let (stop, address) = (&stop, address.clone());
                scope.spawn(move || {
                    let prefix = format!("w{writer}-{}", std::process::id());
                    let result = write_with(&address, &prefix, stop, count);
                    (prefix, result)
                })
            })
            .collect();
        let stopped = Stop(&stop);
        await_writes(&counts);
        faults(cluster);
        await_writes(&counts);
        drop(stopped);
        for writer in writers {
            let (prefix, (acknowledged, unknown)) = writer.join().unwrap();
            all_unknown += unknown;
            written.insert(prefix, acknowledged);
        }
    });
    (written, all_unknown)
}

/// Waits until ten more writes of each writer were acknowledged.
fn await_writes(counts: &[AtomicUsize]) {
    let now = || counts.iter().map(|count| count.load(Ordering::Relaxed)).collect::<Vec<_>>();
    let before = now();
    until("each writer goes on", || {
        let counts = now();
        let all = counts.iter().zip(&before).all(|(now, before)| now - before >= 10);
        if all { Ok(()) } else { Err(format!("{before:?}, then {counts:?}")) }
    });
}

/// Writes `prefix:0`, `prefix:1`, ... until told to stop, and counts the acknowledged ones. Returns them, and how many ended
/// as unknown.
fn write_with(address: &str, prefix: &str, stop: &AtomicBool, count: &AtomicUsize) -> (Vec<u32>, u32) {
    let client = redis::Client::open(format!("redis://{address}/")).unwrap();
    let mut connection = client.get_connection().unwrap();
    connection.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let (mut acknowledged, mut unknown) = (Vec::new(), 0);
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        pace();
        let key = format!("{prefix}:{number}");
        match redis::cmd("SET").arg(key).arg(number).query::<String>(&mut connection) {
            Ok(_) => {
                acknowledged.push(number);
                count.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                assert_eq!(error.code(), Some("TIMEOUT"), "{error}");
                unknown += 1;
            }
        }
    }
    (acknowledged, unknown)
}

/// Runs an action while a client increments counters on two shards and reads them back. Returns the count reached.
pub fn while_counting(mut client: redis::Connection, act: impl FnOnce()) -> u64 {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let counter = scope.spawn(|| {
            let count = |count: &u64| {
                pace();
                for key in ["{a}", "{d}"] {
                    assert_eq!(redis::cmd("INCR").arg(key).query::<u64>(&mut client).unwrap(), *count);
                    assert_eq!(redis::cmd("GET").arg(key).query::<u64>(&mut client).unwrap(), *count);
                }
                stop.load(Ordering::Relaxed)
            };
            (1..u64::MAX).find(count).unwrap()
        });
        let stop = Stop(&stop);
        act();
        drop(stop);
        counter.join().unwrap()
    })
}
