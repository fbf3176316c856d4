//! How busy the engines are, which shards cause that, and whether one CPU limits them.
//!
//! An engine's time is wall time, which includes waiting for a CPU. So a busy engine counts as limited only while the machine has idle CPUs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::net::Moment;
use crate::node::workers::Engines;
use crate::protocol::reports::cpu::CpuLimit;
use crate::topology::ShardId;
use crate::topology::compact::CompactSort;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// An engine is limited if it was busy for more than [`BUSY_MAX`] of this time, while at least [`IDLE_MIN`] CPUs were idle.
const WINDOW: Duration = Duration::from_secs(60);
const BUSY_MAX: f64 = 0.8;
const IDLE_MIN: f64 = 0.5;
/// Idle CPUs are measured only while the engines use at least this much of one.
const WATCHED_FROM: f64 = 0.5;
/// The time constant of a shard's moving average.
const SMOOTHING: Duration = Duration::from_secs(3);
/// A shard is named as a cause if it uses this much of what the busiest one does.
const CAUSE_MIN: f64 = 0.25;

/// What the operating system reports for a sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct CpuReading {
    /// The CPU time of the main thread so far.
    pub main_thread: Duration,
    /// The average number of idle CPUs that the node could have used since the previous sample.
    pub idle_cpus: Option<f64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ShardLoad {
    /// Its share of its engine's time since startup.
    pub busy: Duration,
    /// The same in CPUs, as a moving average.
    cpus: f64,
    work: u64,
}

impl ShardLoad {
    pub fn percent(&self) -> u64 {
        (self.cpus.min(1.0) * 100.0).round() as u64
    }
}

#[derive(Debug, Default)]
struct EngineLoad {
    /// The totals at the last sample.
    busy: Duration,
    work: u64,
    shards: BTreeMap<ShardId, ShardLoad>,
}

impl EngineLoad {
    /// Divides the time that the engine was `busy` during `span` among its shards, in proportion to their new work.
    fn divide(&mut self, busy: Duration, span: Duration, work: impl Iterator<Item = (ShardId, u64)> + Clone) {
        let kept = (-span.div_duration_f64(SMOOTHING)).exp();
        self.shards.values_mut().for_each(|shard| shard.cpus *= kept);
        let total = work.clone().map(|(_, work)| work).sum();
        if std::mem::replace(&mut self.work, total) == total {
            return;
        }
        let before = std::mem::take(&mut self.shards);
        let known = work.map(|(shard, work)| (shard, work, before.get(&shard).copied().unwrap_or_default()));
        let all: u64 = known.clone().map(|(_, work, load)| work.saturating_sub(load.work)).sum();
        for (shard, work, load) in known.filter(|(_, work, _)| *work > 0) {
            let part = busy.mul_f64(work.saturating_sub(load.work) as f64 / all.max(1) as f64);
            let cpus = (1.0 - kept).mul_add(part.div_duration_f64(span), load.cpus);
            self.shards.insert(shard, ShardLoad { busy: load.busy + part, cpus, work });
        }
    }
}

#[derive(Debug)]
struct Sample {
    span: Duration,
    /// By engine.
    busy: Vec<Duration>,
    longest_turn: Duration,
    idle_cpus: Option<f64>,
}

#[derive(Debug)]
pub struct Load {
    threads: usize,
    engines: Vec<EngineLoad>,
    /// The time of the last sample, and the main thread's CPU time then.
    sampled: Option<(Moment, Duration)>,
    /// Since the last sample.
    longest_turn: Duration,
    /// Oldest first.
    window: VecDeque<Sample>,
    limits: Vec<CpuLimit>,
    lacks_cpus: bool,
}

impl Load {
    pub(super) fn new(threads: usize, engines: usize) -> Self {
        Self {
            threads,
            engines: (0..engines).map(|_| EngineLoad::default()).collect(),
            sampled: None,
            longest_turn: Duration::ZERO,
            window: VecDeque::new(),
            limits: Vec::new(),
            lacks_cpus: false,
        }
    }

    pub(super) fn note_turn(&mut self, took: Duration) {
        self.longest_turn = self.longest_turn.max(took);
    }

    pub fn is_due(&self, now: Moment) -> bool {
        self.sampled.is_none_or(|(at, _)| now.since(at) >= SAMPLE_INTERVAL)
    }

    /// Whether the next sample needs [`CpuReading::idle_cpus`].
    pub fn wants_idle_cpus(&self) -> bool {
        self.window.back().is_some_and(|last| last.busy.iter().sum::<Duration>() >= last.span.mul_f64(WATCHED_FROM))
    }

    /// Takes a sample if one is due. `totals` has each engine's time in turns so far, and the work of its shards.
    pub(super) fn sample<W>(&mut self, totals: impl Iterator<Item = (Duration, W)>, reading: CpuReading, now: Moment)
    where
        W: Iterator<Item = (ShardId, u64)> + Clone,
    {
        if !self.is_due(now) {
            return;
        }
        let Some((then, main_thread)) = self.sampled.replace((now, reading.main_thread)) else { return };
        let (span, mut all) = (now.since(then), Vec::with_capacity(self.engines.len()));
        for (index, (engine, (total, work))) in self.engines.iter_mut().zip(totals).enumerate() {
            let mut busy = total.saturating_sub(std::mem::replace(&mut engine.busy, total));
            if self.threads == 1 && index != Engines::CATALOG {
                // The only thread also runs the sockets and the log.
                busy = busy.max(reading.main_thread.saturating_sub(main_thread));
            }
            engine.divide(busy, span, work);
            all.push(busy);
        }
        let longest_turn = std::mem::take(&mut self.longest_turn);
        self.window.push_back(Sample { span, busy: all, longest_turn, idle_cpus: reading.idle_cpus });
        while self.window.iter().skip(1).map(|sample| sample.span).sum::<Duration>() >= WINDOW {
            self.window.pop_front();
        }
        let (limits, idle_cpus) = self.idle_cpus().map(|idle| (self.find_limits(), idle)).unwrap_or_default();
        self.lacks_cpus = !limits.is_empty() && idle_cpus < IDLE_MIN;
        self.limits = if self.lacks_cpus { Vec::new() } else { limits };
    }

    /// The average over the window, if it was measured for at least half of it.
    fn idle_cpus(&self) -> Option<f64> {
        let measured = self.window.iter().filter_map(|sample| Some((sample.idle_cpus?, sample.span.as_secs_f64())));
        let seconds: f64 = measured.clone().map(|(_, seconds)| seconds).sum();
        (seconds >= WINDOW.as_secs_f64() / 2.0).then(|| measured.map(|(cpus, span)| cpus * span).sum::<f64>() / seconds)
    }

    fn find_limits(&self) -> Vec<CpuLimit> {
        let span: Duration = self.window.iter().map(|sample| sample.span).sum();
        if span < WINDOW {
            return Vec::new();
        }
        let busy =
            |engine: usize| self.window.iter().map(|it| it.busy[engine]).sum::<Duration>().div_duration_f64(span);
        let data_engines = Engines::CATALOG + 1..self.engines.len();
        let lacks_threads = data_engines.clone().map(busy).sum::<f64>() > BUSY_MAX * self.threads as f64;
        let hot = data_engines.clone().filter(|engine| busy(*engine) > BUSY_MAX);
        let mut groups: Vec<&[EngineLoad]> = hot.map(|engine| &self.engines[engine..=engine]).collect();
        if groups.is_empty() && lacks_threads {
            groups.push(&self.engines[data_engines]);
        }
        let limits = groups.into_iter().map(|engines| CpuLimit { shards: causes(engines), lacks_threads });
        limits.filter(|limit| !limit.shards.is_empty()).collect()
    }

    pub fn of_shard(&self, engine: usize, shard: ShardId) -> ShardLoad {
        self.engines[engine].shards.get(&shard).copied().unwrap_or_default()
    }

    /// The longest turn of any engine in the last minute.
    pub fn longest_turn(&self) -> Duration {
        self.window.iter().map(|sample| sample.longest_turn).fold(self.longest_turn, Duration::max)
    }

    /// What needs more CPU time than it can get, although CPUs are idle.
    pub fn limits(&self) -> &[CpuLimit] {
        &self.limits
    }

    /// Whether the engines need more CPU time than the machine has left.
    pub const fn lacks_cpus(&self) -> bool {
        self.lacks_cpus
    }
}

/// The shards that cause most of the load of these engines, busiest first.
fn causes(engines: &[EngineLoad]) -> Vec<ShardId> {
    let mut shards: Vec<_> = engines.iter().flat_map(|engine| &engine.shards).collect();
    shards.compact_sort_by(|(_, one), (_, other)| other.cpus.total_cmp(&one.cpus));
    let least = shards.first().map_or(0.0, |(_, busiest)| busiest.cpus * CAUSE_MIN);
    shards.into_iter().filter(|(_, load)| load.cpus >= least).map(|(shard, _)| *shard).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node whose shard `n` is in data engine `n`, or in the only one.
    struct Node {
        load: Load,
        seconds: u64,
        /// Each shard's time so far, in milliseconds.
        totals: [u64; 4],
        main_thread_ms: u64,
    }

    impl Node {
        fn new(threads: usize) -> Self {
            let load = Load::new(threads, if threads == 1 { 2 } else { 5 });
            let mut node = Self { load, seconds: 0, totals: [0; 4], main_thread_ms: 0 };
            node.run(1, [0; 4], 0, 0.0);
            node
        }

        fn run(&mut self, seconds: u64, percents: [u64; 4], main_thread_percent: u64, idle_cpus: f64) {
            for _ in 0..seconds {
                self.seconds += 1;
                self.main_thread_ms += 10 * main_thread_percent;
                self.totals.iter_mut().zip(percents).for_each(|(total, percent)| *total += 10 * percent);
                let shards: Vec<_> = (1..).map(ShardId).zip(self.totals).collect();
                let engines = std::iter::once(&[][..]).chain(shards.chunks(if self.load.threads == 1 { 4 } else { 1 }));
                let totals =
                    engines.map(|it| (Duration::from_millis(it.iter().map(|it| it.1).sum()), it.iter().copied()));
                let reading = CpuReading {
                    main_thread: Duration::from_millis(self.main_thread_ms),
                    idle_cpus: self.load.wants_idle_cpus().then_some(idle_cpus),
                };
                self.load.sample(totals, reading, Moment::at(Duration::from_secs(self.seconds)));
            }
        }
    }

    fn limit(shards: &[u64], lacks_threads: bool) -> [CpuLimit; 1] {
        [CpuLimit { shards: shards.iter().copied().map(ShardId).collect(), lacks_threads }]
    }

    #[test]
    fn an_engine_is_limited_after_a_busy_minute_and_until_the_load_drops() {
        let mut node = Node::new(8);
        node.run(59, [5, 95, 60, 0], 0, 3.0);
        assert_eq!(node.load.limits(), []);
        node.run(1, [5, 95, 60, 0], 0, 3.0);
        assert_eq!((node.load.limits(), node.load.lacks_cpus()), (&limit(&[2], false)[..], false));
        assert_eq!([1, 2, 3, 4].map(|it| node.load.of_shard(it, ShardId(it as u64)).percent()), [5, 95, 60, 0]);
        assert_eq!(node.load.of_shard(2, ShardId(2)).busy, Duration::from_secs(57));
        node.run(20, [0; 4], 0, 4.0);
        assert_eq!((node.load.limits(), node.load.of_shard(2, ShardId(2)).percent()), (&[][..], 0));
    }

    #[test]
    fn without_idle_cpus_the_machine_is_the_limit() {
        let mut node = Node::new(8);
        node.run(70, [95, 95, 0, 0], 0, 0.2);
        assert_eq!((node.load.limits(), node.load.lacks_cpus()), (&[][..], true));
    }

    #[test]
    fn shards_that_share_too_few_threads_are_named_together() {
        let mut one = Node::new(1);
        one.run(70, [20, 28, 2, 0], 100, 3.0);
        assert_eq!(one.load.limits(), limit(&[2, 1], true), "half of the thread's time goes to sockets");
        assert_eq!(one.load.of_shard(1, ShardId(2)).percent(), 56);
        let mut two = Node::new(2);
        two.run(70, [40, 45, 50, 55], 0, 3.0);
        assert_eq!(two.load.limits(), limit(&[4, 3, 2, 1], true));
    }

    #[test]
    fn one_long_turn_is_remembered_for_a_minute_but_is_no_limit() {
        let mut node = Node::new(8);
        node.run(70, [1, 0, 0, 0], 0, 3.0);
        node.load.note_turn(Duration::from_secs(55));
        node.run(1, [5500, 0, 0, 0], 0, 3.0);
        node.run(59, [1, 0, 0, 0], 0, 3.0);
        assert_eq!((node.load.limits(), node.load.longest_turn().as_secs()), (&[][..], 55));
        node.run(1, [1, 0, 0, 0], 0, 3.0);
        assert_eq!(node.load.longest_turn(), Duration::ZERO);
    }
}
