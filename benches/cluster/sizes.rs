//! What size costs other writes: the `SET` rate while a node fills, and the wait of a small write while another shard takes a huge one.
//!
//! `cargo bench --bench cluster -- sizes` fails if a ratio misses its floor. The CPUs are shared as in `one-redis`. `ROUNDS` is 5.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use pontoon::topology::{SLOT_COUNT, Slot};

use crate::one_redis::{CPUS, rate};
use crate::resp::Client;
use crate::support::cluster::{Cluster, binary};
use crate::support::table::{Table, Target};

const KEYS: u32 = 6_000_000;
const FIRST_KEYS: u32 = KEYS / 10;
/// So many that nearly every `SET` adds a key.
const KEY_NAMES: &str = "2000000000";
const HUGE_BYTES: usize = 60 << 20;

/// The rate of one node over all keys, and over the first tenth.
fn filling_rates() -> [f64; 2] {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &["a"], 1, CPUS, &[]);
    cluster.await_health("a");
    let counts = [FIRST_KEYS, KEYS - FIRST_KEYS];
    let seconds = counts.map(|count| f64::from(count) / rate(cluster.proxy_port, "set", 32, count, KEY_NAMES));
    [f64::from(KEYS) / (seconds[0] + seconds[1]), f64::from(FIRST_KEYS) / seconds[0]]
}

/// In milliseconds: the longest small write during a huge one, and the huge one.
fn waits_ms(port: u16) -> [f64; 2] {
    let key_in = |is_first_shard: bool| {
        let is_there = |key: &String| (Slot::of_key(key.as_bytes()).index() < SLOT_COUNT / 2) == is_first_shard;
        (0..).map(|number| format!("k{number}")).find(is_there).expect("both shards have slots")
    };
    let timed = |client: &mut Client, words: &[&str]| {
        let began = Instant::now();
        assert_eq!(client.ask_words(words), "+OK");
        began.elapsed()
    };
    let (value, small_key) = ("v".repeat(HUGE_BYTES), key_in(false));
    let mut client = Client::connect(port);
    std::thread::scope(|scope| {
        let huge = scope.spawn(|| timed(&mut Client::connect(port), &["SET", &key_in(true), &value]));
        let mut longest = Duration::ZERO;
        while !huge.is_finished() {
            longest = longest.max(timed(&mut client, &["SET", &small_key, "v"]));
        }
        [longest, huge.join().expect("the huge write succeeds")].map(|time| time.as_secs_f64() * 1000.0)
    })
}

pub fn main() -> ExitCode {
    let mut table = Table::new(std::env::var("ROUNDS").map_or(5, |text| text.parse().expect("a number")));
    for _ in 0..table.rounds() {
        let target = Target { goal: 0.9, floor: 0.7 };
        table.add("SETs/s up to 6 million keys, to the first 0.6 million", target, filling_rates());
    }
    table.print_rows();
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &["a", "b"], 3, CPUS, &[]);
    for _ in 0..table.rounds() {
        ["a", "b"].into_iter().for_each(|shard| cluster.await_health(shard));
        let target = Target { goal: 0.1, floor: 0.5 };
        table.add(
            "longest small write of another shard, to a SET of 60 MiB (ms)",
            target,
            waits_ms(cluster.proxy_port),
        );
    }
    table.print_rows();
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
