//! Counts *strikes*: delays of this node's disk, of its ticks, and of its links to nodes and proxies. `scheduler::suspects`
//! compares them between nodes.
//!
//! Followers measure all of them too, so a node does not look healthy merely because its leaders have left.

use std::collections::BTreeMap;
use std::time::Duration;

use super::syncs::{RecentSyncs, SyncTotals};
use crate::net::Moment;
use crate::node::TICK;
use crate::planted::{self, Bug};
use crate::protocol::reports::health::{CUT_MS, HealthReport, LinkReport, StrikesReport};
use crate::topology::NodeName;
use crate::topology::compact::CollectMap;

/// Delays within this time count as one strike.
const STRIKE_GAP: Duration = Duration::from_secs(2);
/// This long without a strike clears all of them.
const QUIET_TIME: Duration = Duration::from_secs(30);
/// A tick or a round trip may be this much later than usual.
const DELAY_MAX: Duration = Duration::from_millis(100);
const CLOCK_INTERVAL: Duration = TICK.saturating_mul(super::clocks::TELL_TICKS as u32);
/// Clock messages come once a second, or one sleep later. Heartbeats of proxies come more often.
const SILENCE_MAX: Duration = Duration::from_millis(1300);
/// An echo waits for the peer's next message, and may just miss it.
const ECHO_TIME: Duration = Duration::from_secs(2);
/// The usual round trip is the shortest of this period and the one before.
const PERIOD: Duration = Duration::from_secs(3600);
/// A thread that has had 1/N of a CPU since its last tick is late because it has work, which would follow the leaders.
const BUSY_ONE_IN: u32 = 4;
/// Bursts cause varying delays. After so many round trips in a row that are about equally late, the link itself is slow.
const ALWAYS_LATE_FROM: u32 = 10;
/// Regular bursts are at most this many clock messages apart.
const BURST_GAP_MAX: usize = 10;
/// Only a node that sends this much in a second is assumed to fill its link all the time.
const SATURATING_BYTES_MIN: u64 = 1 << 20;

/// What the shell reads before each tick.
#[derive(Clone, Copy, Debug, Default)]
pub struct Readings {
    pub syncs: SyncTotals,
    /// How long the batch that is being written has taken so far.
    pub sync_under_way: Duration,
    /// The CPU time of the thread that ticks.
    pub thread_time: Duration,
    /// How long an idle node sleeps, and whether this one has since its last tick.
    pub sleep_time: Duration,
    pub has_slept: bool,
    /// When any proxy that is still connected was last heard.
    pub proxy_heard: Option<Moment>,
}

#[derive(Debug, Default)]
pub struct Health {
    syncs: RecentSyncs,
    disk: Strikes,
    ticks: Strikes,
    proxy_outages: Strikes,
    proxy_heard: Option<Moment>,
    sleep_time: Duration,
    /// The time of the last tick, and the thread's CPU time then.
    ticked: Option<(Moment, Duration)>,
    links: BTreeMap<NodeName, Link>,
}

#[derive(Debug, Default)]
struct Strikes {
    run: StrikesReport,
    last: Moment,
}

#[derive(Debug)]
struct Link {
    strikes: Strikes,
    silent_since: Moment,
    /// When the peer last echoed a message. Without that, only the peer would notice a cut of the way there.
    echoed: Moment,
    was_heard: bool,
    period_began: Moment,
    /// The shortest round trips of this period and the one before.
    shortest: [Duration; 2],
    bursts: Bursts,
    late_in_a_row: u32,
    /// The first delay of that row.
    row_delay: Duration,
}

/// The most that was sent between two of a peer's clock messages. It is remembered for at least as long as a strike.
#[derive(Debug, Default)]
struct Bursts {
    began: Moment,
    bytes: u64,
    earlier_bytes: u64,
    /// The last samples, newest first.
    recent_bytes: [u64; 2 * BURST_GAP_MAX],
}

impl Bursts {
    fn largest(&self) -> u64 {
        self.bytes.max(self.earlier_bytes)
    }

    fn add(&mut self, bytes: u64, now: Moment) {
        if now.since(self.began) >= QUIET_TIME + 2 * ECHO_TIME {
            *self = Self { began: now, bytes: 0, earlier_bytes: self.bytes, ..*self };
        }
        self.bytes = self.bytes.max(bytes);
        self.recent_bytes.rotate_right(1);
        self.recent_bytes[0] = bytes;
    }

    /// The size that bursts have reached in each of the recent periods.
    fn regular(&self) -> u64 {
        let peaks = self.recent_bytes.chunks(BURST_GAP_MAX).filter_map(|samples| samples.iter().copied().max());
        peaks.min().unwrap_or(0)
    }
}

impl Strikes {
    fn add(&mut self, delay: Duration, now: Moment) {
        let count = self.report(now).count;
        if count == 0 || now.since(self.last) >= STRIKE_GAP || planted::is(Bug::OneStrikeIsBad) {
            self.run = StrikesReport { count: count.saturating_add(1), delay_ms: delay.as_millis() as u64 };
            self.last = now;
        }
    }

    fn report(&self, now: Moment) -> StrikesReport {
        if now.since(self.last) < QUIET_TIME { self.run } else { StrikesReport::default() }
    }
}

impl Link {
    fn new(now: Moment) -> Self {
        Self {
            strikes: Strikes::default(),
            silent_since: now,
            echoed: now,
            was_heard: false,
            period_began: now,
            shortest: [Duration::MAX; 2],
            bursts: Bursts::default(),
            late_in_a_row: 0,
            row_delay: Duration::ZERO,
        }
    }

    fn follow_delay(&mut self, delay: Duration) {
        if delay > DELAY_MAX && delay.abs_diff(self.row_delay) <= self.row_delay / 4 {
            self.late_in_a_row = self.late_in_a_row.saturating_add(1);
        } else {
            self.late_in_a_row = 0;
            self.row_delay = delay;
        }
    }

    /// Records a round trip, and returns by how much it exceeds the usual one.
    fn delay_of(&mut self, round_trip: Duration, now: Moment) -> Duration {
        self.echoed = now;
        if now.since(self.period_began) >= PERIOD {
            self.period_began = now;
            self.shortest = [Duration::MAX, self.shortest[0]];
        }
        self.shortest[0] = self.shortest[0].min(round_trip);
        round_trip.saturating_sub(self.shortest[0].min(self.shortest[1]))
    }
}

impl Health {
    pub fn tick(&mut self, readings: Readings, now: Moment) {
        self.sleep_time = readings.sleep_time;
        if let Some(took) = self.syncs.follow(readings.syncs, readings.sync_under_way, now) {
            self.disk.add(took, now);
        }
        let proxy_silence = readings.proxy_heard.zip(self.proxy_heard).map(|(last, before)| last.since(before));
        self.proxy_heard = self.proxy_heard.max(readings.proxy_heard);
        let Some((before, thread_time)) = self.ticked.replace((now, readings.thread_time)) else { return };
        let elapsed = now.since(before);
        let is_busy = readings.thread_time.saturating_sub(thread_time) >= elapsed / BUSY_ONE_IN;
        let expected = if readings.has_slept { TICK + readings.sleep_time } else { TICK };
        if elapsed >= expected + DELAY_MAX && !is_busy {
            self.ticks.add(elapsed, now);
        }
        if elapsed > SILENCE_MAX / 2 {
            // Frames may have waited unread for this late tick.
            self.proxy_heard = self.proxy_heard.map(|_| now);
        } else if let Some(silence) = proxy_silence.filter(|it| *it > SILENCE_MAX + self.sleep_time) {
            self.proxy_outages.add(silence, now);
        }
    }

    /// Sets the peers from which clock messages are expected.
    pub(super) fn expect<'a>(&mut self, peers: impl Iterator<Item = &'a NodeName>, now: Moment) {
        let mut known = std::mem::take(&mut self.links);
        self.links =
            peers.map(|peer| known.remove_entry(peer).unwrap_or_else(|| (peer.clone(), Link::new(now)))).collect_map();
    }

    /// Records a clock message, and the round trip that it has completed, if any.
    pub(super) fn hear(&mut self, peer: &NodeName, round_trip: Option<Duration>, now: Moment) {
        let Some(link) = self.links.get_mut(peer) else { return };
        let silence = now.since(std::mem::replace(&mut link.silent_since, now));
        if silence > ECHO_TIME {
            // A peer that has just returned has had nothing to echo.
            link.echoed = now;
        }
        let delay = round_trip.map_or(Duration::ZERO, |round_trip| link.delay_of(round_trip, now));
        if round_trip.is_some() {
            link.follow_delay(delay);
        }
        if std::mem::replace(&mut link.was_heard, true) && silence > SILENCE_MAX + self.sleep_time {
            link.strikes.add(delay.max(silence.saturating_sub(CLOCK_INTERVAL)), now);
        } else if delay > DELAY_MAX {
            link.strikes.add(delay, now);
        }
    }

    /// Records how much this node has sent to a peer since that peer's previous clock message.
    pub(super) fn note_sent(&mut self, peer: &NodeName, bytes: u64, now: Moment) {
        if let Some(link) = self.links.get_mut(peer) {
            link.bursts.add(bytes, now);
        }
    }

    pub fn expected_sync(&self) -> Duration {
        self.syncs.expected()
    }

    /// The sync time, if the disk is slow.
    pub fn slow_sync(&self) -> Option<Duration> {
        self.syncs.slow()
    }

    pub fn report(&self, proxies: u64, now: Moment) -> HealthReport {
        let may_saturate = self.links.values().map(|link| link.bursts.largest()).sum::<u64>() >= SATURATING_BYTES_MIN;
        let of_link = |link: &Link| LinkReport {
            strikes: link.strikes.report(now),
            burst_bytes: if may_saturate || link.late_in_a_row < ALWAYS_LATE_FROM { link.bursts.largest() } else { 0 },
            regular_bytes: link.bursts.regular(),
            silent_ms: now.since(link.silent_since.min(link.echoed + ECHO_TIME)).as_millis() as u64,
        };
        // A new link is not known to work. Its peer may be dead.
        let known = self.links.iter().filter(|(_, link)| link.was_heard || of_link(link).silent_ms >= CUT_MS);
        let links = known.map(|(peer, link)| (peer.clone(), of_link(link))).collect_map();
        let proxy_outages = self.proxy_outages.report(now);
        HealthReport { disk: self.disk.report(now), ticks: self.ticks.report(now), links, proxies, proxy_outages }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    /// The strikes after clock messages with these times and round trips.
    fn strikes_after(messages: impl IntoIterator<Item = (u64, u64)>) -> u32 {
        let peer = NodeName::new("peer");
        let mut health = Health::default();
        health.expect([&peer].into_iter(), at(0));
        let mut last_ms = 0;
        for (ms, round_trip_ms) in messages {
            health.hear(&peer, Some(Duration::from_millis(round_trip_ms)), at(ms));
            last_ms = ms;
        }
        health.report(0, at(last_ms)).links[&peer].strikes.count
    }

    #[test]
    fn one_outage_is_one_strike_and_each_flap_is_another() {
        assert_eq!(strikes_after([(9000, 30), (14_000, 4030), (14_000, 3030), (14_001, 2030), (15_000, 30)]), 1);
        let flapping = |seconds: u64| (0..seconds).filter(|it| *it > 27 || it % 9 < 7).map(|it| (it * 1000, 30));
        assert_eq!([19, 28, 57, 58].map(|seconds| strikes_after(flapping(seconds))), [2, 3, 3, 0]);
    }

    #[test]
    fn a_longer_round_trip_becomes_usual_within_two_hours() {
        let slowed = |seconds: u64| (0..seconds).map(|it| (it * 1000, if it < 10 { 30 } else { 190 }));
        assert_eq!([10, 15, 7240].map(|seconds| strikes_after(slowed(seconds))), [0, 3, 0]);
    }

    #[test]
    fn a_late_tick_counts_unless_the_node_has_slept_or_worked() {
        for (has_slept, cpu_ms, count) in [(false, 20, 1), (true, 0, 0), (false, 200, 0)] {
            let mut health = Health::default();
            let readings = Readings { has_slept, sleep_time: Duration::from_millis(200), ..Readings::default() };
            health.tick(readings, at(0));
            health.tick(Readings { thread_time: Duration::from_millis(cpu_ms), ..readings }, at(320));
            assert_eq!(health.report(0, at(320)).ticks.count, count);
        }
    }

    #[test]
    fn a_silence_of_the_proxies_counts_only_if_the_node_was_listening() {
        for (tick_ms, count) in [(25, 1), (2000, 0)] {
            let mut health = Health::default();
            for (ms, heard_ms) in (0..=2000).step_by(tick_ms).map(|ms| (ms, 0)).chain([(2025, 2010)]) {
                health.tick(Readings { proxy_heard: Some(at(heard_ms)), ..Readings::default() }, at(ms));
            }
            assert_eq!(health.report(1, at(2025)).proxy_outages.count, count);
        }
    }

    #[test]
    fn a_peer_that_was_never_heard_does_not_look_reachable() {
        let mut health = Health::default();
        health.expect([&NodeName::new("dead")].into_iter(), at(0));
        assert_eq!([1000, CUT_MS].map(|ms| health.report(0, at(ms)).links.len()), [0, 1]);
    }

    #[test]
    fn light_traffic_explains_varying_delays_but_not_a_constant_one() {
        for (delays_ms, burst_bytes) in [([150, 400], 200_000), ([200, 210], 0)] {
            let peer = NodeName::new("peer");
            let mut health = Health::default();
            let mut now = Moment::default();
            health.expect([&peer].into_iter(), now);
            for delay_ms in std::iter::once(0).chain(delays_ms.repeat(10)) {
                now = now + Duration::from_secs(1);
                health.note_sent(&peer, 200_000, now);
                health.hear(&peer, Some(Duration::from_millis(delay_ms)), now);
            }
            assert_eq!(health.report(0, now).links[&peer].burst_bytes, burst_bytes);
        }
    }

    #[test]
    fn the_delay_of_a_late_clock_message_excludes_the_usual_interval() {
        let peer = NodeName::new("peer");
        let mut health = Health::default();
        health.expect([&peer].into_iter(), at(0));
        health.hear(&peer, None, at(1000));
        health.hear(&peer, None, at(2350));
        assert_eq!(health.report(0, at(2350)).links[&peer].strikes, StrikesReport { count: 1, delay_ms: 350 });
    }

    #[test]
    fn bursts_that_have_just_begun_or_have_ended_are_not_regular() {
        let mut bursts = Bursts::default();
        let regular = (0..40).filter(|second| {
            bursts.add(if *second < 20 { 400_000 } else { 110_000 }, at(second * 1000));
            bursts.regular() == 400_000
        });
        assert_eq!(Vec::from_iter(regular), Vec::from_iter(10..29));
        assert_eq!((bursts.regular(), bursts.largest()), (110_000, 400_000));
    }

    #[test]
    fn periodic_bursts_are_regular_even_after_a_spike() {
        for period in [1, 6, 10] {
            let mut bursts = Bursts::default();
            bursts.add(9_000_000, at(0));
            for second in 1..60 {
                bursts.add(if second % period == 0 { 200_000 } else { 1000 }, at(second * 1000));
                assert!(second < 10 || bursts.regular() == 200_000, "every {period} s, at {second} s");
            }
        }
    }
}
