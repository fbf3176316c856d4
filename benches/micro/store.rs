//! What the store costs under random overwrites: bytes written, bytes of files, and the delay of a log's syncs on the same disk. Exits
//! with 1 if a figure is above its limit.
//!
//! `cargo bench --bench micro -- store`, on Linux; the files are made below the target directory, and need twice the size of the data.
//!
//! | variable | meaning | default |
//! | --- | --- | --- |
//! | `DATA_MB` | the data, counted as the memory limit counts it | 2000 |
//! | `VALUE_BYTES` | only values of this size | 100, then 65536 |
//! | `SHARDS` | how many of the shards to run, each with its usual size and commits | 1 |
//! | `PAUSE_PERCENT` | the pauses of compaction, relative to its work | that of the store |
//!
//! The benchmark plays a node with eight shards and a tenth of the data as memory. It loads all keys in random order, and then makes three
//! random writes per key. Commits wait until compaction has nothing left to do, which is the worst case for the bytes written.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use bytes::Bytes;
use pontoon::storage::store::lsm::{LsmStore, StoreOptions, Stores};
use pontoon::storage::store::{Change, DiskStore, Live, part_bytes};
use pontoon::storage::{Disk, LogOptions, SegmentLog, WriteBatch};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

const SHARDS: u64 = 8;
const SLOTS: u64 = 16384 / SHARDS;
/// What the keyspace counts for a record with a short key, besides its value.
const RECORD_BYTES: u64 = 72;
/// A key of 16 bytes with its version, expiry, sizes and flags.
const HEAD_BYTES: usize = 48;
/// A larger value is stored apart from its head.
const SMALL_BYTES_MAX: usize = 1024;
/// Each commit rewrites a summary of every slot.
const ROOT_BYTES: usize = SLOTS as usize * 64;
/// A node commits when this many keys have changed.
const DIRTY_KEYS_MAX: u64 = 500_000;
/// A prime, with which to load the keys in a scattered order.
const STRIDE: u64 = 2_654_435_761;
const SYNC_INTERVAL: Duration = Duration::from_millis(1);
const IDLE: Duration = Duration::from_secs(10);

pub fn main() -> ExitCode {
    let sizes = setting("VALUE_BYTES").map_or(vec![100, 65536], |bytes| vec![bytes as usize]);
    let missed = sizes.into_iter().filter(|&value_bytes| !measure(value_bytes)).count();
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn setting(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Returns whether all figures are within their limits.
fn measure(value_bytes: usize) -> bool {
    let (node_bytes, shards) = (setting("DATA_MB").unwrap_or(2_000) * 1_000_000, setting("SHARDS").unwrap_or(1));
    let data_bytes = node_bytes / SHARDS * shards;
    let temporary = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for the files");
    let (dir, log_dir) = (temporary.path().join("stores"), temporary.path().join("log"));
    let (memory, record_bytes) = (node_bytes / 10, RECORD_BYTES + value_bytes as u64);
    let keys = node_bytes / SHARDS / record_bytes;
    let batch = keys_per_commit(memory, record_bytes);
    println!(
        "{} MB in {shards} shards, values of {value_bytes} bytes, {batch} keys per commit",
        data_bytes / 1_000_000
    );

    let options = StoreOptions { cache_bytes: memory / 4, ..StoreOptions::default() };
    let pause_ratio = setting("PAUSE_PERCENT").map_or(options.pause_ratio, |percent| percent as f32 / 100.0);
    let stores = Stores::new(StoreOptions { pause_ratio, ..options });
    let create = |number: u64| stores.create(&dir.join(number.to_string())).expect("a store");
    let mut shards: Vec<_> = (0..shards).map(|number| Shard::new(create(number), keys, batch, value_bytes)).collect();
    let (mut log, _) = SegmentLog::open(&Disk::system(), &log_dir, LogOptions::default()).expect("a log");
    let mut log_index = 0;
    let mut syncs_during = |work: &mut dyn FnMut()| time_syncs(&mut log, &mut log_index, work);

    let idle = syncs_during(&mut || thread::sleep(IDLE));
    for first in (0..keys).step_by(batch as usize) {
        let numbers = (first..keys.min(first + batch)).map(|number| number * STRIDE % keys).collect();
        shards.iter_mut().for_each(|shard| shard.write(&numbers));
    }
    let (mut random, mut changed, mut written, mut sizes) = (SmallRng::seed_from_u64(1), 0, 0, Vec::new());
    let start = Instant::now();
    let busy = syncs_during(&mut || {
        let before = written_by_this_thread();
        while changed < 3 * data_bytes {
            for shard in &mut shards {
                let numbers: BTreeSet<u64> = (0..batch).map(|_| random.random_range(0..keys)).collect();
                changed += numbers.len() as u64 * record_bytes;
                shard.write(&numbers);
            }
            sizes.push(file_bytes(&dir));
        }
        written = written_by_this_thread() - before;
    });
    let seconds = start.elapsed().as_secs_f64();
    shards.iter().for_each(|shard| shard.check(&mut random));

    println!(
        "  {seconds:.0} s: {:.1} MB/s changed, {:.0} MB/s written",
        changed as f64 / 1e6 / seconds,
        written as f64 / 1e6 / seconds
    );
    for (name, spans) in [("idle", &idle), ("busy", &busy)] {
        let [p50, p99, p999, max] = [0.5, 0.99, 0.999, 1.0].map(|share| quantile(spans, share));
        println!(
            "  {} syncs, {name}: p50 {p50:.2} ms, p99 {p99:.2} ms, p99.9 {p999:.2} ms, max {max:.2} ms",
            spans.len()
        );
    }
    let of_data = |bytes: Option<&u64>| *bytes.expect("a round") as f64 / data_bytes as f64;
    let rows = [
        (
            "bytes written / bytes changed",
            written as f64 / changed as f64,
            if value_bytes > SMALL_BYTES_MAX { 3.5 } else { 22.0 },
        ),
        ("files / data, afterwards", of_data(sizes.last()), 2.2),
        ("files / data, most between commits", of_data(sizes.iter().max()), 2.2),
        ("p99 of a sync, busy / idle", quantile(&busy, 0.99) / quantile(&idle, 0.99), 6.0),
    ];
    for (name, figure, limit) in rows {
        println!("  {name:<36} {figure:>6.2}   limit {limit:<4} {}", if figure > limit { "MISSED" } else { "" });
    }
    rows.iter().all(|(_, figure, limit)| figure <= limit)
}

/// A node commits its dirtiest shard when too much has changed, and each shard before the log grows too long.
fn keys_per_commit(memory: u64, record_bytes: u64) -> u64 {
    // The shards take turns, so the dirtiest has about twice the average.
    let by_changes = DIRTY_KEYS_MAX.min(memory / 4 / record_bytes) * 2 / (SHARDS + 1);
    let by_log = (memory / 4).clamp(64 << 20, 1 << 30) / record_bytes / SHARDS;
    by_changes.min(by_log).max(1)
}

struct Shard {
    store: LsmStore,
    value_bytes: usize,
    part_bytes: usize,
    /// For each key, the commit that last wrote it, or 0.
    written_in: Vec<u32>,
    commits: u32,
    live: Live,
    /// Values are slices of this, because the store does not compress.
    noise: Bytes,
}

impl Shard {
    fn new(store: LsmStore, keys: u64, batch: u64, value_bytes: usize) -> Self {
        let part_bytes =
            part_bytes(ROOT_BYTES + if value_bytes > SMALL_BYTES_MAX { batch as usize * value_bytes } else { 0 }, 0);
        let mut noise = vec![0; value_bytes.max(ROOT_BYTES) + HEAD_BYTES + 256];
        SmallRng::seed_from_u64(2).fill_bytes(&mut noise);
        let live = Live { bytes: 0, is_retired: Arc::new(|_| false), is_space_scarce: false };
        Self {
            store,
            value_bytes,
            part_bytes,
            written_in: vec![0; keys as usize],
            commits: 0,
            live,
            noise: noise.into(),
        }
    }

    /// Slot, database, generation and hash position. Ascends with the number.
    fn address(&self, number: u64) -> Vec<u8> {
        let place = number * ((SLOTS << 32) / self.written_in.len() as u64);
        [&((place >> 32) as u16).to_be_bytes()[..], &[0; 2], &[0; 4], &(place as u32).to_be_bytes()].concat()
    }

    fn content(&self, commit: u32, len: usize) -> Bytes {
        self.noise.slice(commit as usize % 256..).slice(..len)
    }

    fn head(&self, commit: u32) -> Bytes {
        self.content(commit, HEAD_BYTES + if self.value_bytes > SMALL_BYTES_MAX { 0 } else { self.value_bytes })
    }

    /// Appends the changes that write a value in parts, and delete the parts that an earlier commit wrote.
    fn replace_parts(&self, changes: &mut Vec<Change>, address: &[u8], len: usize, earlier: u32) {
        let part_len = self.part_bytes;
        for commit in [earlier, self.commits].into_iter().filter(|&commit| commit > 0) {
            for (part, at) in (0u32..).zip((0..len).step_by(part_len)) {
                let key = [address, &u64::from(commit).to_be_bytes(), &part.to_be_bytes()].concat();
                let value = (commit == self.commits).then(|| self.content(commit, part_len.min(len - at)));
                changes.push((key.into(), value));
            }
        }
    }

    fn write(&mut self, numbers: &BTreeSet<u64>) {
        self.commits += 1;
        let mut changes = Vec::new();
        for &number in numbers {
            let earlier = std::mem::replace(&mut self.written_in[number as usize], self.commits);
            let address = Bytes::from(self.address(number));
            changes.push((address.clone(), Some(self.head(self.commits))));
            if self.value_bytes > SMALL_BYTES_MAX {
                self.replace_parts(&mut changes, &address, self.value_bytes, earlier);
            }
            if earlier == 0 {
                self.live.bytes += RECORD_BYTES + self.value_bytes as u64;
            }
        }
        self.replace_parts(&mut changes, b"\xff", ROOT_BYTES, self.commits - 1);
        self.store.commit(&mut changes.into_iter().map(Ok)).expect("committed");
        while self.store.maintain(&self.live).expect("compacted") {}
    }

    fn check(&self, random: &mut SmallRng) {
        let view = self.store.view();
        for number in (0..1000).map(|_| random.random_range(0..self.written_in.len())) {
            let found = view.get(&self.address(number as u64)).expect("read");
            assert_eq!(found, Some(self.head(self.written_in[number])));
        }
    }
}

/// The milliseconds that each small write to the log and its sync took during the work, sorted.
fn time_syncs(log: &mut SegmentLog, index: &mut u64, work: &mut dyn FnMut()) -> Vec<f64> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let timer = scope.spawn(|| {
            let (mut batch, mut spans) = (WriteBatch::new(), Vec::new());
            while !is_done.load(Relaxed) {
                *index += 1;
                batch.clear();
                batch.entry(0, *index, 1, 0, &[7; 128]);
                if index.is_multiple_of(1000) {
                    batch.compact(0, *index - 500, 1);
                }
                let start = Instant::now();
                log.write(&mut batch).and_then(|_| log.sync()).expect("synced");
                spans.push(start.elapsed().as_secs_f64() * 1e3);
                thread::sleep(SYNC_INTERVAL);
            }
            spans.sort_by(f64::total_cmp);
            spans
        });
        let worked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Relaxed);
        worked.and_then(|()| timer.join()).expect("no panic")
    })
}

fn quantile(sorted: &[f64], share: f64) -> f64 {
    sorted[((sorted.len() - 1) as f64 * share) as usize]
}

fn written_by_this_thread() -> u64 {
    let counts = fs::read_to_string("/proc/thread-self/io").expect("Linux");
    counts.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).expect("a count")
}

fn file_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| file_bytes(&entry.expect("an entry").path())).sum(),
        Err(_) => path.metadata().expect("a file").len(),
    }
}
