//! A node's measurements of the last hour, for the dashboard's graphs. No I/O.
//!
//! Intervals end when the date reaches a multiple of their length, so those of different nodes line up.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::Deserialize;

use super::millis;
use crate::net::Moment;
use crate::protocol::reports::measures::{BUCKETS_US, Tally};
use crate::protocol::reports::vitals::{SAMPLE_MS, SAMPLES_MAX, SampleReport};

/// A proxy whose reports cover at least this part of an interval counts as busy throughout. Otherwise a steady load would seem to vary,
/// as an interval gets one report more or less.
const BUSY_PART: f64 = 0.75;

/// The part of a proxy's load report that samples need.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ProxyLoad {
    run_id: String,
    number: u64,
    span_ms: u64,
    all: Tally,
}

/// The node's state at the end of an interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Readings {
    pub memory_bytes: u64,
    pub disk_free_bytes: Option<u64>,
    /// The CPU time of the process since it started.
    pub cpu_time: Duration,
}

/// The start of an interval.
#[derive(Debug)]
struct Start {
    /// The number of intervals between the Unix epoch and this one.
    number: u64,
    at: Moment,
    cpu_time: Duration,
}

#[derive(Debug, Default)]
pub struct Samples {
    newest_first: VecDeque<(Moment, SampleReport)>,
    start: Option<Start>,
    /// For each proxy that has reported in this interval: the number of its last report, the time that its reports cover, and their sum.
    loads: BTreeMap<String, (u64, u64, Tally)>,
}

impl Samples {
    /// Counts a proxy's report, unless it is unreadable or was counted.
    pub fn add_load(&mut self, json: &[u8]) {
        let Ok(ProxyLoad { run_id, number, span_ms, all }) = serde_json::from_slice(json) else { return };
        if self.loads.get(&run_id).is_none_or(|(last, ..)| *last < number) {
            let (last, covered_ms, sum) = self.loads.entry(run_id).or_default();
            *last = number;
            *covered_ms = covered_ms.saturating_add(span_ms);
            add(sum, &all, 1.0);
        }
    }

    /// Ends the interval if its time is up. Only then does it call `read`.
    pub fn advance(&mut self, date_ms: u64, now: Moment, read: impl FnOnce() -> Readings) {
        let number = date_ms / SAMPLE_MS;
        if self.start.as_ref().is_some_and(|start| start.number == number) {
            return;
        }
        let Readings { memory_bytes, disk_free_bytes, cpu_time } = read();
        let Some(start) = self.start.replace(Start { number, at: now, cpu_time }) else { return };
        let span_ms = millis(now.since(start.at)).max(1);
        let mut load = Tally::default();
        for (_, covered_ms, sum) in std::mem::take(&mut self.loads).into_values() {
            let covered = covered_ms as f64 / span_ms as f64;
            add(&mut load, &sum, if covered >= BUSY_PART { 1.0 / covered } else { 1.0 });
        }
        let cpu_percent = millis(cpu_time.saturating_sub(start.cpu_time)) * 100 / span_ms;
        self.newest_first
            .push_front((now, SampleReport { ago_ms: 0, span_ms, load, memory_bytes, disk_free_bytes, cpu_percent }));
        self.newest_first.truncate(SAMPLES_MAX);
    }

    /// The newest `count` samples.
    pub fn report(&self, count: usize, now: Moment) -> Vec<SampleReport> {
        let report =
            |(at, sample): &(Moment, SampleReport)| SampleReport { ago_ms: millis(now.since(*at)), ..sample.clone() };
        self.newest_first.iter().take(count).map(report).collect()
    }
}

/// Adds a tally, scaled by `factor`. Rounds up, so that a single error stays visible.
fn add(sum: &mut Tally, tally: &Tally, factor: f64) {
    let add = |sum: &mut u64, count: u64| *sum = sum.saturating_add((count as f64 * factor).ceil() as u64);
    add(&mut sum.requests, tally.requests);
    add(&mut sum.failed, tally.failed);
    sum.latencies.resize(sum.latencies.len().max(tally.latencies.len().min(BUCKETS_US.len() + 1)), 0);
    sum.latencies.iter_mut().zip(&tally.latencies).for_each(|(sum, count)| add(sum, *count));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(samples: &mut Samples, seconds: u64) {
        let readings =
            Readings { memory_bytes: seconds, disk_free_bytes: None, cpu_time: Duration::from_secs(seconds) / 4 };
        samples.advance(seconds * 1000, Moment::at(Duration::from_secs(seconds)), || readings);
    }

    fn load(run_id: &str, number: u64, failed: u64) -> Vec<u8> {
        let all = Tally { requests: 100, failed, latencies: vec![0, 100] };
        serde_json::to_vec(&serde_json::json!({"run_id": run_id, "number": number, "span_ms": 1000, "all": all}))
            .unwrap()
    }

    #[test]
    fn a_steady_load_is_flat_and_a_burst_is_counted_once() {
        let mut samples = Samples::default();
        advance(&mut samples, 100);
        (1..=8).for_each(|number| samples.add_load(&load("steady", number, 0)));
        [load("burst", 1, 1), load("burst", 1, 1), b"{".to_vec()].iter().for_each(|json| samples.add_load(json));
        advance(&mut samples, 109);
        advance(&mut samples, 110);
        let [sample] = &samples.report(9, Moment::at(Duration::from_secs(113)))[..] else {
            panic!("one interval has ended")
        };
        assert_eq!(sample.load, Tally { requests: 1100, failed: 1, latencies: vec![0, 1100] });
        assert_eq!((sample.ago_ms, sample.span_ms, sample.memory_bytes, sample.cpu_percent), (3000, 10_000, 110, 25));
    }

    #[test]
    fn an_hour_is_kept() {
        let mut samples = Samples::default();
        (0..=7200).for_each(|seconds| advance(&mut samples, seconds));
        let all = samples.report(usize::MAX, Moment::at(Duration::from_secs(7200)));
        assert_eq!((all.len(), all[0].ago_ms, all[SAMPLES_MAX - 1].ago_ms), (SAMPLES_MAX, 0, 3_590_000));
    }
}
