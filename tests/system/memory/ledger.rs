//! A client that writes throughout a run, and remembers what was acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::Verdict;
use super::client::Client;
use crate::support::connect;

/// Enough for every shard to have some.
const KEYS: usize = 128;
/// It leaves the CPUs to the loads.
const PAUSE: Duration = Duration::from_millis(10);
/// The loads use database 0, which a run may flush to make room.
const DATABASE: &str = "1";
/// How long a cache may answer `OOM`.
const REFUSAL_MS_MAX: u64 = 5000;

pub struct Ledger {
    is_stopped: Arc<AtomicBool>,
    /// The longest time for which all writes of one key got `OOM`.
    refused_ms: Arc<AtomicU64>,
    writer: Option<JoinHandle<Acknowledged>>,
}

/// The last acknowledged value of each key, or zero. The values only rise.
pub struct Acknowledged([usize; KEYS]);

fn key(number: usize) -> String {
    format!("ledger:{}", number % KEYS)
}

impl Ledger {
    pub fn start(address: &str) -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_stopped);
        let address = address.to_owned();
        let refused_ms = Arc::new(AtomicU64::new(0));
        let refused = Arc::clone(&refused_ms);
        let writer = std::thread::spawn(move || write_until(&stop, &address, &refused));
        Self { is_stopped, refused_ms, writer: Some(writer) }
    }

    pub fn check_refusals(&self) -> Verdict {
        let refused_ms = self.refused_ms.load(Ordering::Relaxed);
        if refused_ms > REFUSAL_MS_MAX {
            Err(format!("the cache has refused writes for {refused_ms} ms"))
        } else {
            Ok(())
        }
    }

    pub fn stop(mut self) -> Acknowledged {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.writer.take().expect("it is stopped once").join().unwrap()
    }
}

impl Drop for Ledger {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

fn write_until(stop: &AtomicBool, address: &str, refused_ms: &AtomicU64) -> Acknowledged {
    // A write that has timed out may take effect after later ones, so it must not lower the value.
    const RAISE: &[u8] = b"if tonumber(redis.call('GET', KEYS[1]) or 0) < tonumber(ARGV[1]) then \
                           return redis.call('SET', KEYS[1], ARGV[1]) end";
    let mut acknowledged = [0; KEYS];
    let mut client = Client::connect(address).expect("the proxy listens");
    assert_eq!(client.ask(&[b"SELECT", DATABASE.as_bytes()]).unwrap(), "+OK");
    let mut refused_since = [None; KEYS];
    for value in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let reply = client.ask(&[b"EVAL", RAISE, b"1", key(value).as_bytes(), value.to_string().as_bytes()]);
        match reply.as_deref() {
            Ok("+OK") => {
                acknowledged[value % KEYS] = value;
                refused_since[value % KEYS] = None;
            }
            Ok(error) if error.contains("OOM") => {
                let since = refused_since[value % KEYS].get_or_insert_with(Instant::now);
                refused_ms.fetch_max(since.elapsed().as_millis() as u64, Ordering::Relaxed);
            }
            Ok(_) => {}
            // The run's other checks report a proxy that is gone.
            Err(_) => break,
        }
        std::thread::sleep(PAUSE);
    }
    Acknowledged(acknowledged)
}

impl Acknowledged {
    pub fn check(&self, address: &str, may_be_evicted: bool) -> Verdict {
        if self.0.iter().all(|value| *value == 0) {
            return Err("no write of the ledger was acknowledged".to_owned());
        }
        let mut client = connect(address);
        redis::cmd("SELECT").arg(DATABASE).exec(&mut client).map_err(|error| error.to_string())?;
        for (number, acknowledged) in self.0.iter().enumerate() {
            let found: Option<usize> =
                redis::cmd("GET").arg(key(number)).query(&mut client).map_err(|error| error.to_string())?;
            let is_evicted = may_be_evicted && found.is_none();
            if found.unwrap_or(0) < *acknowledged && !is_evicted {
                return Err(format!("{} is {found:?}, but {acknowledged} was acknowledged", key(number)));
            }
        }
        Ok(())
    }
}
