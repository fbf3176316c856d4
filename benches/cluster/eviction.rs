//! Cache hit rate under Zipf load for each policy: Pontoon (three shards of three replicas, through a proxy) compared
//! with redis-server.
//!
//! ```text
//! cargo bench --bench cluster -- eviction [POLICY ...]
//! READS=strong  KEYS=50000  SEED=1  PONTOON=target/release/pontoon
//! ```
//!
//! Both get the same memory for keys, and the same requests at the same moments: Redis tells idle times in whole seconds, so its hit rate
//! depends on the pace. What a read misses is written. Reads are `session` by default, so that most are answered by followers.

use std::time::{Duration, Instant};

use pontoon::topology::EvictionPolicy;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::{Connection, InfoDict};

use crate::support::cluster::{Cluster, binary};
use crate::support::parts::arguments;
use crate::support::processes::{Running, free_port, listens, wait};

const EXPONENT: f64 = 0.99;
const VALUE: [u8; 100] = [b'v'; 100];
/// Room for about a tenth of the keys.
const MEMORY_BYTES_PER_KEY: u64 = 20;
const BATCH_READS: usize = 200;
/// The first half fills the cache and does not count.
const READS_PER_KEY: u64 = 2;
/// 20,000 reads a second at most.
const BATCH_TIME: Duration = Duration::from_millis(10);

pub fn main() {
    let chosen = arguments();
    let is_chosen = |policy: &EvictionPolicy| chosen.is_empty() || chosen.iter().any(|name| name == policy.name());
    println!("| policy | hits of Pontoon | of redis-server | keys of Pontoon | of redis-server |");
    println!("| --- | --- | --- | --- | --- |");
    EvictionPolicy::ALL.into_iter().filter(|policy| policy.evicts()).filter(is_chosen).for_each(measure);
}

fn measure(policy: EvictionPolicy) {
    let number = |name, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let count = number("KEYS", 50_000);
    let batches = (count * READS_PER_KEY / BATCH_READS as u64) as u32;
    let (dir, port) = (tempfile::tempdir().expect("a directory"), free_port());
    let cluster = Cluster::start(binary(), dir.path(), &["a", "b", "c"], 3, ["", ""], &[]);
    // Histograms of latencies would count against its limit.
    let args = ["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--latency-tracking", "no"];
    let _server = Running::start("", &dir.path().join("redis.log"), "redis-server", &args).expect("redis-server");
    wait("redis-server", || listens(port));
    let mut caches = [cluster.proxy_port, port].map(|port| open(port, policy, count * MEMORY_BYTES_PER_KEY));
    let level = std::env::var("READS").unwrap_or_else(|_| "session".to_owned());
    redis::cmd("CLIENT").arg("READS").arg(level).exec(&mut caches[0]).expect("a read level");

    let zipf = WeightedIndex::new((1..=count).map(|rank| (rank as f64).powf(-EXPONENT))).expect("weights");
    let mut random = StdRng::seed_from_u64(number("SEED", 1));
    let (mut hits, began) = ([0; 2], Instant::now());
    for batch in 0..batches {
        std::thread::sleep((BATCH_TIME * batch).saturating_sub(began.elapsed()));
        let keys: Vec<String> = (0..BATCH_READS).map(|_| format!("key:{:012}", random.sample(&zipf))).collect();
        for (cache, hits) in caches.iter_mut().zip(&mut hits) {
            *hits += read_through(cache, &keys, policy) * usize::from(batch >= batches / 2);
        }
    }
    let [ours, theirs] = hits.map(|hits| 100.0 * hits as f64 / f64::from(batches / 2) / BATCH_READS as f64);
    let keys = caches.map(|mut cache| redis::cmd("DBSIZE").query::<u64>(&mut cache).expect("a number"));
    println!("| `{}` | {ours:.1}% | {theirs:.1}% | {} | {} |", policy.name(), keys[0], keys[1]);
}

/// Sets the limit so far above what the empty server uses.
fn open(port: u16, policy: EvictionPolicy, memory_bytes: u64) -> Connection {
    let mut cache = redis::Client::open(("127.0.0.1", port)).and_then(|it| it.get_connection()).expect("a connection");
    let set = |cache: &mut Connection, bytes: u64| {
        let words = ["SET", "maxmemory-policy", policy.name(), "maxmemory", &bytes.to_string()];
        redis::cmd("CONFIG").arg(&words).exec(cache).expect("a limit");
    };
    set(&mut cache, memory_bytes);
    let info: InfoDict = redis::cmd("INFO").arg("memory").query(&mut cache).expect("INFO");
    set(&mut cache, memory_bytes + info.get::<u64>("used_memory").expect("a number"));
    cache
}

/// Reads the keys and writes those that are missing. Returns how many were there.
fn read_through(cache: &mut Connection, keys: &[String], policy: EvictionPolicy) -> usize {
    let values: Vec<Option<Vec<u8>>> = redis::cmd("MGET").arg(keys).query(cache).expect("no error");
    let expiry: &[&str] = if policy.is_volatile() { &["EX", "3600"] } else { &[] };
    let mut writes = redis::pipe();
    for (key, _) in keys.iter().zip(&values).filter(|(_, value)| value.is_none()) {
        writes.cmd("SET").arg(key).arg(&VALUE[..]).arg(expiry);
    }
    writes.ping().exec(cache).expect("no error");
    values.iter().flatten().count()
}
