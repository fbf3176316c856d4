//! Limits the lines that scripts write with `redis.log`, so that a loop cannot fill the disk or displace other lines.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use crate::keyspace::SCRIPT_LOG_TARGET;
use crate::net::{Clock, Moment, lock};

/// So many lines pass at once, and then one in each [`LINE_INTERVAL`].
const BURST_LINES: u32 = 1000;
const LINE_INTERVAL: Duration = Duration::from_millis(10);
/// How long dropped lines are collected for one report.
const REPORT_DELAY: Duration = Duration::from_secs(1);

pub struct ScriptLogLimit {
    clock: Clock,
    quota: Arc<Mutex<Quota>>,
}

#[derive(Default)]
struct Quota {
    /// When a whole burst is available again.
    refilled: Moment,
    unreported: u64,
    has_reporter: bool,
}

impl Quota {
    fn admits(&mut self, now: Moment) -> bool {
        let has_room = self.refilled < now + LINE_INTERVAL * BURST_LINES;
        if has_room {
            self.refilled = self.refilled.max(now) + LINE_INTERVAL;
        } else {
            self.unreported += 1;
        }
        has_room
    }

    fn take_unreported(&mut self) -> u64 {
        self.has_reporter = false;
        std::mem::take(&mut self.unreported)
    }
}

impl ScriptLogLimit {
    pub fn new(clock: Clock) -> Self {
        Self { clock, quota: Arc::default() }
    }

    /// A thread makes the report, because no further line may come. Returns whether it has started.
    fn report_later(&self) -> bool {
        let quota = Arc::clone(&self.quota);
        let report = move || {
            std::thread::sleep(REPORT_DELAY);
            let lines = lock(&quota).take_unreported();
            tracing::warn!(lines, "scripts call redis.log too often, so lines were dropped");
        };
        std::thread::Builder::new().name("pontoon-log".to_owned()).spawn(report).is_ok()
    }
}

impl<S: Subscriber> Layer<S> for ScriptLogLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if event.metadata().target() != SCRIPT_LOG_TARGET {
            return true;
        }
        let mut quota = lock(&self.quota);
        let is_admitted = quota.admits(self.clock.now());
        if !is_admitted && !quota.has_reporter {
            quota.has_reporter = self.report_later();
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_passes_and_then_a_hundred_lines_per_second() {
        let mut quota = Quota::default();
        let admitted = [5, 5, 6, 600].map(|second| {
            let now = Moment::at(Duration::from_secs(second));
            (0..2000).filter(|_| quota.admits(now)).count()
        });
        assert_eq!(admitted, [1000, 0, 100, 1000]);
        assert_eq!(quota.take_unreported(), 5900);
    }
}
