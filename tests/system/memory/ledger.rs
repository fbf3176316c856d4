//! A client that writes throughout a run, and remembers what was acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::Verdict;
use super::client::Client;
use crate::support::connect;

/// Enough for every shard to have some.
const KEYS: usize = 128;
/// It leaves the CPUs to the loads.
const PAUSE: Duration = Duration::from_millis(10);

pub struct Ledger {
    is_stopped: Arc<AtomicBool>,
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
        let writer = std::thread::spawn(move || write_until(&stop, &address));
        Self { is_stopped, writer: Some(writer) }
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

fn write_until(stop: &AtomicBool, address: &str) -> Acknowledged {
    // A write that has timed out may take effect after later ones, so it must not lower the value.
    const RAISE: &[u8] = b"if tonumber(redis.call('GET', KEYS[1]) or 0) < tonumber(ARGV[1]) then \
                           return redis.call('SET', KEYS[1], ARGV[1]) end";
    let mut acknowledged = [0; KEYS];
    let mut client = Client::connect(address).expect("the proxy listens");
    for value in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let reply = client.ask(&[b"EVAL", RAISE, b"1", key(value).as_bytes(), value.to_string().as_bytes()]);
        match reply.as_deref() {
            Ok("+OK") => acknowledged[value % KEYS] = value,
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
