//! Import progress: the counters that the threads update, and the progress lines made from them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use serde::Serialize;

use crate::net::lock;
use crate::protocol::prose::{duration, size};

/// The phase of a source's reader. With several readers, the earliest phase is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportPhase {
    #[default]
    Connecting,
    /// Validating a file before anything is written.
    Checking,
    /// Waiting until no write of an earlier run is in flight.
    Settling,
    /// Writing a snapshot to the spool.
    Receiving,
    Copying,
    Following,
    Comparing,
}

/// The state of the connection on which a master sends its replication stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StreamLink {
    #[default]
    Down,
    /// The stream cannot be continued, and a new snapshot may not be requested yet.
    Postponed,
    Up,
}

/// The progress of one source: a file, a server, or a master of a Redis Cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartProgress {
    pub phase: ImportPhase,
    /// The progress of this phase, in any unit. A `total` of 0 means unknown.
    pub done: u64,
    pub total: u64,
    /// The bytes received but not yet written to the cluster. `lag` is the age of the oldest one.
    pub lag_bytes: u64,
    pub lag: Duration,
    link: StreamLink,
}

/// The counters that all threads share.
#[derive(Default)]
pub struct ImportMeter {
    /// Keys that were written or compared.
    pub keys: AtomicU64,
    /// Keys that the current pass has compared.
    pub passed_keys: AtomicU64,
    /// Keys that `--merge` found in the cluster.
    pub kept: AtomicU64,
    pub commands: AtomicU64,
    pub libraries: AtomicU64,
    pub bytes: AtomicU64,
    parts: Mutex<BTreeMap<usize, PartProgress>>,
    /// The reason for waiting, by server.
    troubles: Mutex<BTreeMap<String, String>>,
}

/// A snapshot of the meter.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MeterReading {
    pub phase: ImportPhase,
    elapsed_ms: u64,
    keys: u64,
    commands: u64,
    bytes: u64,
    left_out: u64,
    keys_per_second: u64,
    commands_per_second: u64,
    bytes_per_second: u64,
    /// The completed fraction of this phase, from 0 to 1.
    part_done: Option<f64>,
    lag_bytes: u64,
    lag_ms: u64,
    /// The estimated time until this phase ends, or until the lag is gone.
    left_ms: Option<u64>,
    waits_for: Vec<String>,
    /// The work remaining in this phase. `pace` is the smoothed amount of it done per millisecond.
    #[serde(skip)]
    rest: f64,
    #[serde(skip)]
    pace: Option<f64>,
}

impl ImportMeter {
    pub fn update(&self, part: usize, change: impl FnOnce(&mut PartProgress)) {
        change(lock(&self.parts).entry(part).or_default());
    }

    pub fn enter(&self, part: usize, phase: ImportPhase) {
        self.update(part, |progress| (progress.phase, progress.done, progress.total) = (phase, 0, 0));
    }

    /// Called before another method reads the source.
    pub fn forget_parts(&self) {
        lock(&self.parts).clear();
    }

    /// Sets the reason for waiting on a server, or clears it with `None`.
    pub fn set_trouble(&self, server: &str, trouble: Option<String>) {
        match trouble {
            Some(trouble) => lock(&self.troubles).insert(server.to_owned(), trouble),
            None => lock(&self.troubles).remove(server),
        };
    }

    pub fn phase(&self) -> ImportPhase {
        let shown =
            |part: &PartProgress| if part.link == StreamLink::Postponed { ImportPhase::Connecting } else { part.phase };
        lock(&self.parts).values().map(shown).min().unwrap_or_default()
    }

    pub fn set_link(&self, part: usize, link: StreamLink) {
        self.update(part, |progress| progress.link = link);
    }

    /// Whether every snapshot has been copied, and every master is sending its stream.
    pub fn is_following(&self) -> bool {
        self.phase() >= ImportPhase::Following && lock(&self.parts).values().all(|part| part.link == StreamLink::Up)
    }

    pub fn read(&self, before: &MeterReading, elapsed: Duration, left_out: u64) -> MeterReading {
        let parts: Vec<PartProgress> = lock(&self.parts).values().copied().collect();
        let phase = self.phase();
        let (elapsed_ms, lag_bytes) = (elapsed.as_millis() as u64, parts.iter().map(|part| part.lag_bytes).sum());
        let passed_ms = elapsed_ms.saturating_sub(before.elapsed_ms).max(1);
        let per_second = |now: u64, then: u64| now.saturating_sub(then) * 1000 / passed_ms;
        let [keys, commands, bytes] = [&self.keys, &self.commands, &self.bytes].map(|count| count.load(Relaxed));
        let passed_keys = self.passed_keys.load(Relaxed);
        let keys = if phase == ImportPhase::Comparing && passed_keys > 0 { passed_keys } else { keys };
        let share = |part: &PartProgress| match part.total {
            _ if part.phase > phase => Some(1.0),
            0 => None,
            total => Some((part.done as f64 / total as f64).min(1.0)),
        };
        let shares: Option<f64> = parts.iter().map(share).sum();
        let part_done = shares.filter(|_| !parts.is_empty()).map(|sum| sum / parts.len() as f64);
        let rest = part_done.map_or(lag_bytes as f64, |done| 1.0 - done);
        let is_same = before.phase == phase && before.part_done.is_some() == part_done.is_some();
        let step = (before.rest - rest) / passed_ms as f64;
        let pace = is_same.then(|| before.pace.map_or(step, |pace| 0.7 * pace + 0.3 * step));
        let lag_ms = parts.iter().map(|part| part.lag.as_millis() as u64).max().unwrap_or(0);
        MeterReading {
            phase,
            elapsed_ms,
            keys,
            commands,
            bytes,
            left_out,
            keys_per_second: per_second(keys, before.keys),
            commands_per_second: per_second(commands, before.commands),
            bytes_per_second: per_second(bytes, before.bytes),
            part_done,
            lag_bytes,
            lag_ms,
            left_ms: pace.filter(|pace| *pace > 0.0 && rest > 0.0).map(|pace| (rest / pace) as u64),
            waits_for: lock(&self.troubles).iter().map(|(server, trouble)| format!("{server}: {trouble}")).collect(),
            rest,
            pace,
        }
    }
}

impl MeterReading {
    pub fn line(&self) -> String {
        let Self { keys, commands, keys_per_second, commands_per_second, .. } = self;
        let percent = self.part_done.map(|done| format!(" {:.0}%", (done * 100.0).floor())).unwrap_or_default();
        let speed = size(self.bytes_per_second);
        let mut parts = vec![match self.phase {
            ImportPhase::Connecting => "connecting".to_owned(),
            ImportPhase::Checking => format!("checking{percent}"),
            ImportPhase::Settling => "waiting until no earlier write is in flight".to_owned(),
            ImportPhase::Receiving => format!("receiving a snapshot{percent}"),
            ImportPhase::Copying => format!("copying{percent}: {keys} keys, {keys_per_second} keys/s, {speed}/s"),
            ImportPhase::Following => {
                format!("following: {keys} keys, {commands} commands, {commands_per_second} commands/s, {speed}/s")
            }
            ImportPhase::Comparing => format!("comparing{percent}: {keys} keys, {keys_per_second} keys/s"),
        }];
        let is_near = self.phase == ImportPhase::Following && self.lag_ms < 1000;
        if is_near {
            parts.push(format!("lag {} ms", self.lag_ms));
        } else if self.lag_bytes > 0 {
            parts.push(format!("lag {} ({})", duration(self.lag_ms), size(self.lag_bytes)));
        }
        parts.extend(self.left_ms.filter(|_| !is_near).map(|ms| format!("{} left", duration(ms))));
        parts.extend((self.left_out > 0).then(|| format!("{} left out", self.left_out)));
        parts.extend(self.waits_for.iter().map(|trouble| format!("waits for {trouble}")));
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_follows_only_while_all_masters_send_their_streams() {
        let meter = ImportMeter::default();
        assert!(!meter.is_following());
        (0..2).for_each(|part| meter.enter(part, ImportPhase::Following));
        meter.set_link(0, StreamLink::Up);
        for (link, phase, is_following) in [
            (StreamLink::Down, ImportPhase::Following, false),
            (StreamLink::Postponed, ImportPhase::Connecting, false),
            (StreamLink::Up, ImportPhase::Following, true),
        ] {
            meter.set_link(1, link);
            assert_eq!((meter.phase(), meter.is_following()), (phase, is_following));
        }
    }

    #[test]
    fn speed_and_time_left_follow_from_two_looks() {
        let meter = ImportMeter::default();
        let at = |done: u64, before: &MeterReading| {
            meter.update(0, |part| (part.phase, part.done, part.total) = (ImportPhase::Copying, done, 8));
            meter.keys.store(done * 100, Relaxed);
            meter.read(before, Duration::from_secs(done), 0)
        };
        let first = at(1, &MeterReading::default());
        assert_eq!(first.left_ms, None);
        let line = at(2, &first).line();
        assert!(line.starts_with("copying 25%: 200 keys, 100 keys/s") && line.ends_with("6 s left"), "{line}");
    }
}
