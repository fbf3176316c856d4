//! Whether a proxy is short of memory (docs/internals/containers.md). It judges by all that the process uses, and so also covers what no
//! other limit counts, such as the buffers of TLS sessions and of sockets.

use std::sync::Mutex;
use std::time::Duration;

use crate::net::Moment;
use crate::net::gauge::{Anchor, Gauge, read_purging_above};

/// The container has this many units.
const UNITS: u64 = 25;
/// The process is short, or critical, when fewer units than these are free.
const SHORT_UNITS: u64 = 5;
const CRITICAL_UNITS: u64 = 3;
/// How often the memory is read while it is ample, and while it is scarce. Sockets fill without any allocation.
const AMPLE_INTERVAL: Duration = Duration::from_millis(50);
const SCARCE_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scarcity {
    Ample,
    /// It takes no new client or subscription, and reads from heavy clients in turns.
    Short,
    /// It also closes clients.
    Critical,
}

#[derive(Debug)]
pub struct ProcessGauge {
    gauge: Gauge,
    short_bytes: u64,
    critical_bytes: u64,
    /// `None` if a test supplies the readings.
    read_at: Option<Mutex<Moment>>,
}

impl Default for ProcessGauge {
    /// A gauge that is never short.
    fn default() -> Self {
        Self { read_at: None, ..Self::new(1 << 60) }
    }
}

impl ProcessGauge {
    pub fn new(container_bytes: u64) -> Self {
        let unit_bytes = container_bytes / UNITS;
        Self {
            gauge: Gauge::default(),
            short_bytes: container_bytes - SHORT_UNITS * unit_bytes,
            critical_bytes: container_bytes - CRITICAL_UNITS * unit_bytes,
            read_at: Some(Mutex::default()),
        }
    }

    #[cfg(test)]
    pub fn supplied(container_bytes: u64, used_bytes: u64) -> Self {
        let gauge = Self { read_at: None, ..Self::new(container_bytes) };
        gauge.gauge.record(used_bytes, Anchor::default());
        gauge
    }

    #[cfg(test)]
    pub fn supply(&self, scarcity: Scarcity) {
        let used_bytes = [0, self.short_bytes + 1, self.critical_bytes + 1][scarcity as usize];
        self.gauge.record(used_bytes, Anchor::default());
    }

    #[inline]
    pub fn scarcity(&self) -> Scarcity {
        match self.gauge.used_bytes() {
            bytes if bytes <= self.short_bytes => Scarcity::Ample,
            bytes if bytes <= self.critical_bytes => Scarcity::Short,
            _ => Scarcity::Critical,
        }
    }

    /// Takes a new reading if one is due. The allocator's count includes pages that were never touched, so a client is refused or closed
    /// only after this.
    pub fn refresh(&self, now: Moment) -> Scarcity {
        let interval = if self.scarcity() == Scarcity::Ample { AMPLE_INTERVAL } else { SCARCE_INTERVAL };
        if let Some(Ok(mut read_at)) = self.read_at.as_ref().map(Mutex::try_lock)
            && now.since(*read_at) >= interval
        {
            *read_at = now;
            let used_bytes = read_purging_above(self.short_bytes);
            self.gauge.record(used_bytes, Anchor::now(1));
        }
        self.scarcity()
    }
}
