//! The end of a continuous backup: what it still has to store after a signal, and when it gives up.
//!
//! Invariant: only a stored restore point from after the signal ends a backup successfully. Time and counts of entries decide only
//! whether to give up.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::net::{Moment, lock};
use crate::protocol::internal::backup::LogPositions;
use crate::protocol::prose::date;
use crate::tools::backup::BackupError;
use crate::tools::backup::BackupStore;
use crate::tools::backup::link::ReadCluster;
use crate::topology::{LogIndex, ShardId};

/// A stopping backup gives up after storing none of the missing writes for this long.
const STALL_MAX: Duration = Duration::from_secs(20);
const POLL_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub struct StopSignals {
    /// Store the writes that have been acknowledged so far, and then end.
    pub finish: CancellationToken,
    /// End now.
    pub abort: CancellationToken,
}

/// How far a shard's log is stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoredLog {
    pub last: LogIndex,
    /// It has every write that was acknowledged before this time.
    pub complete: Option<Moment>,
}

#[derive(Debug, Default)]
pub struct Shutdown {
    signalled: Option<Moment>,
    /// What the leaders that answered had committed just after the signal.
    committed: LogPositions,
    logs: BTreeMap<ShardId, StoredLog>,
    /// Why a log cannot be read.
    troubles: BTreeMap<ShardId, String>,
    /// Why nothing can be stored.
    failure: Option<String>,
    /// The latest restore point, if the stored logs continue an intact full copy.
    restorable_ms: Option<u64>,
    /// The most parts that one attempt at the missing full copy has stored since the signal.
    parts: u64,
    progressed: Moment,
    is_listing: bool,
    store_progress: u64,
}

impl Shutdown {
    pub const fn signalled(&self) -> Option<Moment> {
        self.signalled
    }

    fn begin(&mut self, now: Moment) {
        assert!(self.signalled.replace(now).is_none(), "a backup is stopped once");
        self.progressed = now;
    }

    pub fn note_stored(&mut self, logs: BTreeMap<ShardId, StoredLog>, restorable_ms: Option<u64>, now: Moment) {
        let before = std::mem::replace(&mut self.logs, logs);
        for (shard, log) in &mut self.logs {
            let old = before.get(shard).copied().unwrap_or_default();
            // Writes from after the signal do not count, or the other shards would hide one that is down.
            let was_lacking =
                old.complete < self.signalled && self.committed.get(shard).is_none_or(|end| old.last < *end);
            let is_completed = old.complete < self.signalled && log.complete >= self.signalled;
            if was_lacking && log.last > old.last || is_completed {
                self.progressed = now;
            }
            log.complete = log.complete.max(old.complete);
        }
        self.restorable_ms = restorable_ms;
    }

    /// Notes how many parts the current attempt at a full copy has stored.
    pub const fn note_parts(&mut self, parts: u64, now: Moment) {
        if self.signalled.is_some() && self.restorable_ms.is_none() && parts > self.parts {
            self.parts = parts;
            self.progressed = now;
        }
    }

    /// Gives the backup time to mark its end, or to replace what the final listing has found missing.
    pub const fn note_listed(&mut self, now: Moment) {
        self.progressed = now;
    }

    pub fn set_trouble(&mut self, shard: ShardId, trouble: Option<String>) {
        match trouble {
            Some(trouble) => self.troubles.insert(shard, trouble),
            None => self.troubles.remove(&shard),
        };
    }

    pub fn set_failure(&mut self, failure: Option<String>) {
        self.failure = failure;
    }

    /// The final listing takes longer the more objects there are, so each response of the store counts as progress.
    pub const fn set_listing(&mut self, is_listing: bool) {
        self.is_listing = is_listing;
    }

    fn note_store(&mut self, progress: u64, now: Moment) {
        if std::mem::replace(&mut self.store_progress, progress) != progress && self.is_listing {
            self.progressed = now;
        }
    }

    fn is_stalled(&self, now: Moment) -> bool {
        now.since(self.progressed) >= STALL_MAX
    }

    /// What the backup lacks, one line for each finding.
    fn findings(&self, name_of: impl Fn(ShardId) -> String) -> Vec<String> {
        let mut lines = Vec::from_iter(self.failure.iter().map(|failure| format!("the last error: {failure}")));
        lines.extend(self.is_listing.then(|| "the store has not answered the final listing of its objects".to_owned()));
        if self.logs.is_empty() {
            lines.push("it has stored nothing of any shard since it started".to_owned());
            return lines;
        }
        let Some(restorable_ms) = self.restorable_ms else {
            lines.push("all shards lack a full copy: it was stopped before its full copy was complete".to_owned());
            return lines;
        };
        for (shard, log) in self.logs.iter().filter(|(_, log)| log.complete < self.signalled) {
            let what = match self.committed.get(shard) {
                Some(end) if *end > log.last => format!("lacks its log entries {} to {end}", log.last.next()),
                _ => format!("may lack log entries after {}", log.last),
            };
            let why = self.troubles.get(shard).map_or_else(String::new, |trouble| format!(": {trouble}"));
            lines.push(format!("{} {what}{why}", name_of(*shard)));
        }
        lines.push(format!(
            "the latest restore point is {}, and `pontoon restore --partial` adds what was stored after it",
            date(restorable_ms)
        ));
        lines
    }
}

/// Returns when a stopping backup has to give up. It runs concurrently with the recorder, which may be blocked by its store.
pub async fn supervise(
    shutdown: &Mutex<Shutdown>,
    signals: &StopSignals,
    cluster: &ReadCluster,
    store: &BackupStore,
) -> BackupError {
    signals.finish.cancelled().await;
    lock(shutdown).begin(cluster.clock.now());
    tracing::info!("storing the last writes; a second signal stops the backup without them");
    let stall = async {
        let committed = cluster.committed().await;
        lock(shutdown).committed = committed;
        while !lock(shutdown).is_stalled(cluster.clock.now()) {
            sleep(POLL_PAUSE).await;
            lock(shutdown).note_store(store.0.progress(), cluster.clock.now());
        }
    };
    let when = match signals.abort.run_until_cancelled(stall).await {
        Some(()) => format!("after {} s without progress", STALL_MAX.as_secs()),
        None => "at a second signal".to_owned(),
    };
    let findings = lock(shutdown).findings(|shard| cluster.name(shard)).join("\n  ");
    BackupError::Unavailable(format!(
        "the backup has given up {when}, and may lack acknowledged writes. To store them, start it again\n  {findings}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Moment {
        Moment::at(Duration::from_secs(seconds))
    }

    /// Notes two stored logs, each with its last index and the second up to which it is complete.
    fn store(shutdown: &mut Shutdown, logs: [(u64, u64); 2], now: u64) {
        let logs = logs.map(|(last, complete)| StoredLog { last: LogIndex(last), complete: Some(at(complete)) });
        shutdown.note_stored((1..).map(ShardId).zip(logs).collect(), Some(0), at(now));
    }

    #[test]
    fn only_writes_from_before_the_signal_postpone_giving_up() {
        let mut shutdown = Shutdown::default();
        store(&mut shutdown, [(10, 1), (10, 1)], 2);
        shutdown.begin(at(100));
        shutdown.committed.insert(ShardId(1), LogIndex(30));
        shutdown.set_trouble(ShardId(2), Some("it is down".to_owned()));
        store(&mut shutdown, [(20, 1), (10, 1)], 115);
        assert!(!shutdown.is_stalled(at(134)));
        assert_eq!(
            shutdown.findings(|shard| shard.to_string())[..2],
            ["1 lacks its log entries 21 to 30", "2 may lack log entries after 10: it is down"]
        );

        store(&mut shutdown, [(40, 1), (10, 1)], 130);
        store(&mut shutdown, [(50, 139), (10, 1)], 140);
        store(&mut shutdown, [(60, 149), (10, 1)], 150);
        assert!(!shutdown.is_stalled(at(159)) && shutdown.is_stalled(at(160)));
        assert!(shutdown.findings(|shard| shard.to_string())[0].starts_with("2 may lack"));
    }

    #[test]
    fn a_full_copy_that_keeps_starting_over_is_no_progress() {
        let mut shutdown = Shutdown::default();
        shutdown.begin(at(0));
        for (parts, now) in [(1, 10), (2, 20), (1, 30), (2, 39)] {
            assert!(!shutdown.is_stalled(at(now)));
            shutdown.note_parts(parts, at(now));
        }
        assert!(shutdown.is_stalled(at(40)));
    }
}
