//! Idle sleep: an idle node ticks less often, to save CPU.
//!
//! Ticks and heartbeats are frequent so that a hung node is detected quickly, and waking for them is an idle node's only cost. A sleeping
//! node sends one heartbeat per tick, however far apart the ticks are. This can delay its elections, but never hastens them.
//!
//! - A standalone node sleeps for a third of the election timeout, so that followers that are awake keep their leader. It wakes up when
//!   a peer is unexpectedly silent.
//! - Nodes in one process (`pontoon dev`) hang together, and one that stops closes its connections, so they sleep for a second. The
//!   first to get work wakes all, because an awake node's election timeout must not expire while its leader sleeps.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use crate::net::Moment;
use crate::node::TICK;
use crate::node::options::ReadOptions;

/// The factor by which periodic work slows down: for nodes that share a process, and for a standalone node.
const SLOWER_TOGETHER: u32 = 40;
const SLOWER_ALONE: u32 = 8;
/// How late a peer's heartbeat may be before a node wakes up.
const LATE: Duration = Duration::from_millis(100);
/// How long a node stays awake after its last activity.
const AWAKE: Duration = Duration::from_secs(5);

/// The count of awake nodes, shared by the nodes of one process. With the default value, a node never sleeps.
#[derive(Clone, Debug, Default)]
pub struct IdleSleep {
    awake: Option<watch::Sender<usize>>,
    slower: u32,
}

impl IdleSleep {
    /// For nodes in one process, each of which gets a clone.
    pub fn together() -> Self {
        Self { awake: Some(watch::Sender::new(0)), slower: SLOWER_TOGETHER }
    }

    /// For a standalone node. It never sleeps if its reads need frequent ticks, for leases or for a tight staleness bound.
    pub fn alone(reads: ReadOptions) -> Self {
        let may_sleep = !reads.lease && reads.max_staleness >= 10 * TICK * SLOWER_ALONE;
        Self { awake: may_sleep.then(|| watch::Sender::new(0)), slower: SLOWER_ALONE }
    }

    /// Sleeps for `usual`. While all nodes sleep, sleeps longer, or until one wakes up.
    pub async fn pause(&self, usual: Duration) {
        match &self.awake {
            Some(awake) if *awake.borrow() == 0 => {
                // Whichever comes first.
                let _ = timeout(usual * self.slower, awake.subscribe().wait_for(|count| *count > 0)).await;
            }
            _ => sleep(usual).await,
        }
    }
}

/// The ticks of one node.
pub struct Ticks {
    idle_sleep: IdleSleep,
    others: watch::Receiver<usize>,
    interval: Interval,
    /// Whether the next tick is delayed by sleep.
    sleeps: bool,
    has_slept: bool,
    is_awake: bool,
    /// The time of its last activity.
    stirred: Moment,
    ticked: Moment,
}

impl Ticks {
    /// The first tick fires immediately.
    pub fn new(idle_sleep: IdleSleep, now: Moment) -> Self {
        let mut interval = interval(TICK);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let others = idle_sleep.awake.as_ref().map_or_else(|| watch::channel(0).1, watch::Sender::subscribe);
        Self {
            idle_sleep,
            others,
            interval,
            sleeps: false,
            has_slept: false,
            is_awake: false,
            stirred: now,
            ticked: now,
        }
    }

    /// Waits for the next tick. Cancellation safe.
    pub async fn next(&mut self) {
        if self.sleeps {
            tokio::select! {
                _ = self.interval.tick() => return self.sleeps = false,
                _ = self.others.wait_for(|count| *count > 0) => {}
            }
            self.sleeps = false;
            self.interval.reset_immediately();
        }
        self.interval.tick().await;
    }

    /// The number of ticks that this one stands for, including those that were slept through.
    pub fn passed(&mut self, now: Moment) -> u64 {
        let since = now.since(std::mem::replace(&mut self.ticked, now));
        match self.idle_sleep.awake {
            Some(_) => (since.as_millis() / TICK.as_millis()).clamp(1, u128::from(self.idle_sleep.slower)) as u64,
            None => 1,
        }
    }

    /// Whether the node sleeps, or would now unless something is unfinished.
    pub fn is_drowsy(&self, now: Moment) -> bool {
        self.idle_sleep.awake.is_some() && (!self.is_awake || now.since(self.stirred) >= AWAKE)
    }

    /// Whether it has slept since the last call.
    pub fn take_slept(&mut self) -> bool {
        std::mem::take(&mut self.has_slept)
    }

    pub fn sleep_time(&self) -> Duration {
        TICK * self.idle_sleep.slower
    }

    /// How long a healthy sleeping node may be silent.
    pub fn silence_max(&self) -> Duration {
        self.sleep_time() + LATE
    }

    /// Records whether the node is active, and lets it sleep if no node is.
    pub fn rest(&mut self, is_stirred: bool, now: Moment) {
        let Some(awake) = &self.idle_sleep.awake else { return };
        if is_stirred {
            self.stirred = now;
        }
        let is_awake = is_stirred || self.is_awake && now.since(self.stirred) < AWAKE;
        if is_awake != std::mem::replace(&mut self.is_awake, is_awake) {
            awake.send_modify(|count| if is_awake { *count += 1 } else { *count -= 1 });
        }
        if !is_awake && !self.sleeps && *awake.borrow() == 0 {
            self.sleeps = true;
            self.has_slept = true;
            self.interval.reset_after(TICK * self.idle_sleep.slower);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    #[tokio::test]
    async fn all_sleep_when_the_last_has_nothing_to_do_and_wake_with_the_first() {
        let idle_sleep = IdleSleep::together();
        let mut nodes = [Ticks::new(idle_sleep.clone(), at(0)), Ticks::new(idle_sleep.clone(), at(0))];
        nodes.iter_mut().for_each(|node| node.rest(true, at(0)));
        nodes[0].rest(false, at(5_000));
        nodes[1].rest(false, at(4_999));
        assert!(nodes.iter().all(|node| !node.sleeps), "one is awake");
        nodes[1].rest(false, at(5_000));
        nodes[0].rest(false, at(5_025));
        assert!(nodes.iter().all(|node| node.sleeps));
        // Nothing but the other wakes it.
        nodes[0].interval.reset_after(Duration::from_secs(3600));
        let [sleeper, other] = &mut nodes;
        tokio::join!(sleeper.next(), async { other.rest(true, at(5_030)) });
        assert!(!nodes[0].sleeps);
        assert_eq!((nodes[0].passed(at(5_500)), nodes[0].passed(at(5_526))), (u64::from(SLOWER_TOGETHER), 1));
    }

    #[tokio::test]
    async fn a_pause_ends_when_one_wakes() {
        let idle_sleep = IdleSleep::together();
        let mut node = Ticks::new(idle_sleep.clone(), at(0));
        tokio::join!(idle_sleep.pause(Duration::from_secs(3600)), async { node.rest(true, at(0)) });
    }

    #[tokio::test]
    async fn a_node_of_its_own_sleeps_unless_its_reads_need_ticks() {
        let usual = ReadOptions::default();
        let sleeps = |reads| Ticks::new(IdleSleep::alone(reads), at(0)).is_drowsy(at(0));
        assert!(sleeps(usual) && !sleeps(ReadOptions { max_staleness: Duration::from_secs(1), ..usual }));
        let mut ticks = Ticks::new(IdleSleep::alone(ReadOptions { lease: true, ..usual }), at(0));
        ticks.next().await;
        ticks.rest(false, at(60_000));
        assert!(!ticks.sleeps);
        assert_eq!(ticks.passed(at(60_000)), 1, "what a node that hung has missed is no sleep");
    }
}
