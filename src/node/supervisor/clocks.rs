//! Clock skew detection: a node whose wall clock is far from the median does not lead (docs/internals/consistency.md: log time, R8).
//!
//! A leader's wall clock determines dates, and log time slowly follows it. Nodes that share a shard exchange their clocks once a second. A
//! node whose clock stays far off transfers its leaderships to voters with good clocks, and stops campaigning. A shard that has no leader
//! for five seconds (`engine::leaders`) accepts one with a bad clock: the effect on expiries is bounded (`leader_time`), and without a leader
//! nothing can be written. The catalog has no log time and is exempt.
//!
//! A median needs at least three clocks, since with two it is impossible to tell which is wrong. Clock messages share the connection with
//! all other traffic, so they may be delayed, which makes the sender's clock look slow. The least delayed of the last few samples is used.
//!
//! The same messages measure the round trip to each node, for the timeouts that depend on it (docs/internals/timeouts.md). Each carries
//! its sender's monotonic time, and echoes the last one from its receiver, advanced by how long the sender has held it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::peers::Peers;
use crate::net::{Moment, RoundTrip};
use crate::protocol::internal::frame::{Kind, put_message};
use crate::topology::{LogTime, NodeName};

/// Ticks between two clock messages.
pub(super) const TELL_TICKS: u64 = 40;
const OVERDUE: Duration = Duration::from_millis(1100);
/// How long a clock sample stays valid.
const FRESH: Duration = Duration::from_secs(5);
/// The number of samples from which the least delayed is used.
const TELLINGS: usize = 3;
/// How long a clock must be far off before that has consequences.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
/// The fewest clocks, including this node's, that give a median.
const CLOCKS_MIN: usize = 3;

/// Monotonic times in microseconds. They follow the sender's name and a zero byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamps {
    /// By the sender's clock.
    sent_us: u64,
    /// The echoed time on the receiver's clock, plus the time that the sender held it. Zero if there is nothing to echo.
    echo_us: u64,
}

impl Stamps {
    fn put(self, out: &mut Vec<u8>) {
        out.push(0);
        out.extend_from_slice(&self.sent_us.to_le_bytes());
        out.extend_from_slice(&self.echo_us.to_le_bytes());
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (sent, rest) = bytes.strip_prefix(&[0])?.split_first_chunk::<8>()?;
        Some(Self { sent_us: u64::from_le_bytes(*sent), echo_us: u64::from_le_bytes(*rest.first_chunk::<8>()?) })
    }
}

fn micros(now: Moment) -> u64 {
    now.since(Moment::default()).as_micros() as u64
}

/// The clock samples from one node.
#[derive(Debug)]
struct Told {
    at: Moment,
    /// How far its clock was ahead of this node's, newest first.
    ahead_ms: [i64; TELLINGS],
    /// The `sent_us` of the latest message, until it is echoed.
    unechoed_us: Option<u64>,
    round_trip: RoundTrip,
}

impl Told {
    fn ahead_ms(&self) -> i64 {
        self.ahead_ms.into_iter().max().unwrap_or_default()
    }
}

/// The clock offsets and round-trip times of the peers.
#[derive(Debug, Default)]
pub struct Clocks {
    told: BTreeMap<NodeName, Told>,
    /// How far the median is ahead of this node's clock.
    median_ms: i64,
    far_since: Option<Moment>,
    is_far: bool,
    sent: Option<Moment>,
}

impl Clocks {
    /// Records a clock sample from a node.
    pub fn hear(&mut self, node: NodeName, clock: LogTime, now: Moment, wall: LogTime) {
        let ahead =
            i64::try_from(clock.0).unwrap_or(i64::MAX).saturating_sub(i64::try_from(wall.0).unwrap_or(i64::MAX));
        let first = Told { at: now, ahead_ms: [ahead; TELLINGS], unechoed_us: None, round_trip: RoundTrip::default() };
        let told = self.told.entry(node).or_insert(first);
        if now.since(told.at) > FRESH {
            told.ahead_ms = [ahead; TELLINGS];
        }
        told.ahead_ms.rotate_right(1);
        told.ahead_ms[0] = ahead;
        told.at = now;
    }

    /// Records the stamps of the message that was just passed to `hear`. Returns the round trip that they show.
    fn hear_stamps(&mut self, node: &NodeName, stamps: Stamps, now: Moment) -> Option<Duration> {
        let told = self.told.get_mut(node)?;
        told.unechoed_us = Some(stamps.sent_us);
        // An echo from the future is meant for an earlier run of this process.
        let round_trip = Duration::from_micros(micros(now).checked_sub(stamps.echo_us).filter(|_| stamps.echo_us > 0)?);
        told.round_trip.note(round_trip);
        Some(round_trip)
    }

    /// The stamps of a message that is sent to a node now.
    fn stamps_for(&mut self, node: &NodeName, now: Moment) -> Stamps {
        let echo = |told: &mut Told| told.unechoed_us.take()?.checked_add(now.since(told.at).as_micros() as u64);
        Stamps { sent_us: micros(now), echo_us: self.told.get_mut(node).and_then(echo).unwrap_or(0) }
    }

    /// The round trip to the most distant node that reported recently.
    pub fn farthest(&self) -> RoundTrip {
        self.told.values().map(|told| told.round_trip).max_by_key(RoundTrip::estimate).unwrap_or_default()
    }

    /// Checks whether this node's clock is more than `limit` off the median. A zero `limit` disables the check.
    pub fn judge(&mut self, limit: Duration, now: Moment) {
        self.told.retain(|_, told| now.since(told.at) <= FRESH);
        let mut ahead: Vec<i64> = self.told.values().map(Told::ahead_ms).chain([0]).collect();
        ahead.sort_unstable();
        // With an even count, any clock between the two middle ones counts as correct.
        let (low, high) = (ahead[(ahead.len() - 1) / 2], ahead[ahead.len() / 2]);
        self.median_ms = if ahead.len() < CLOCKS_MIN { 0 } else { 0.clamp(low, high) };
        let is_off = !limit.is_zero() && u128::from(self.median_ms.unsigned_abs()) > limit.as_millis();
        self.far_since = is_off.then(|| self.far_since.unwrap_or(now));
        let was_far = self.is_far;
        self.is_far = self.far_since.is_some_and(|since| now.since(since) >= GRACE_PERIOD);
        if self.is_far && !was_far {
            let off_ms = self.off_ms();
            tracing::error!(
                off_ms,
                "this node's clock is far off the median: it will lead no shard until the clock is fixed"
            );
        } else if was_far && !self.is_far {
            tracing::info!("this node's clock is back in sync");
        }
    }

    /// How far this node's clock is ahead of the median.
    pub const fn off_ms(&self) -> i64 {
        -self.median_ms
    }

    /// Whether this node's clock is too far off to lead.
    pub const fn is_far(&self) -> bool {
        self.is_far
    }

    /// Whether a node's clock is known to be near the median.
    fn is_right(&self, node: &NodeName, limit: Duration) -> bool {
        let off = |told: &Told| u128::from((told.ahead_ms() - self.median_ms).unsigned_abs());
        self.told.get(node).is_some_and(|told| off(told) <= limit.as_millis())
    }

    /// If this node's clock is too far off to lead: the nodes whose clocks are right.
    pub(super) fn better(&self, limit: Duration) -> Option<BTreeSet<NodeName>> {
        self.is_far.then(|| self.told.keys().filter(|node| self.is_right(node, limit)).cloned().collect())
    }

    /// Handles a clock message. Returns its sender, and the round trip that it has completed, if any.
    pub(super) fn receive(
        &mut self,
        payload: &[u8],
        peers: &Peers,
        now: Moment,
        wall: LogTime,
    ) -> Option<(NodeName, Option<Duration>)> {
        let (clock, rest) = payload.split_first_chunk::<8>()?;
        let (name, stamps) = rest.split_at(memchr::memchr(0, rest)?);
        let node = NodeName::new(std::str::from_utf8(name).ok()?);
        if peers.contains(&node) {
            self.hear(node.clone(), LogTime(u64::from_le_bytes(*clock)), now, wall);
        }
        let round_trip = Stamps::read(stamps).and_then(|stamps| self.hear_stamps(&node, stamps, now));
        Some((node, round_trip))
    }

    /// Whether the next message must be sent before its tick. A busy node ticks late, which must not look like a silent link.
    pub(super) fn is_overdue(&self, now: Moment) -> bool {
        self.sent.is_some_and(|sent| now.since(sent) >= OVERDUE)
    }

    /// Sends the clock of this node, which is called `own`, to its peers.
    pub(super) fn send(&mut self, own: &NodeName, peers: &Peers, now: Moment, wall: LogTime) {
        self.sent = Some(now);
        for (node, link) in peers.links() {
            let stamps = self.stamps_for(node, now);
            link.send(|out| {
                put_message(out, Kind::Clock, |out| {
                    out.extend_from_slice(&wall.0.to_le_bytes());
                    out.extend_from_slice(own.as_str().as_bytes());
                    stamps.put(out);
                });
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    fn at(seconds: u64) -> Moment {
        Moment::at(Duration::from_secs(seconds))
    }

    /// The clocks of a node that was told this by each of the others, once a second.
    fn told(ahead_ms: &[i64], seconds: u64) -> Clocks {
        let mut clocks = Clocks::default();
        for second in 1..=seconds {
            for (number, ahead) in ahead_ms.iter().enumerate() {
                let clock = LogTime(1_000_000_u64.saturating_add_signed(*ahead));
                clocks.hear(NodeName::new(&format!("n{number}")), clock, at(second), LogTime(1_000_000));
            }
            clocks.judge(LIMIT, at(second));
        }
        clocks
    }

    #[test]
    fn r8_only_a_clock_that_is_far_off_the_median_for_a_while_is_wrong() {
        for (ahead, off, is_far) in [
            (&[0, 100][..], 0, false),
            (&[-60_000, 0], 0, false),
            (&[60_000, 60_100], -60_000, true),
            (&[-60_000, -60_100], 60_000, true),
            (&[60_000, -60_000], 0, false),
            (&[5_000, 5_001], -5_000, false),
            (&[60_000], 0, false),
            (&[], 0, false),
            (&[60_000, 60_000, 0], 0, false),
            (&[60_000, 60_000, 60_000], -60_000, true),
        ] {
            let clocks = told(ahead, 5);
            assert_eq!((clocks.off_ms(), clocks.is_far()), (off, is_far), "{ahead:?}");
        }
        assert!(!told(&[60_000, 60_000], 3).is_far(), "not at once");
        let mut clocks = told(&[60_000, 60_000], 5);
        clocks.judge(LIMIT, at(11));
        assert!(!clocks.is_far(), "nobody told anything for long");
        let mut clocks = told(&[60_000, 60_000], 5);
        clocks.judge(Duration::ZERO, at(6));
        assert!(!clocks.is_far(), "switched off");
    }

    #[test]
    fn the_round_trip_is_measured_whatever_the_clocks_show_and_however_long_an_echo_is_held() {
        let (near, far) = (NodeName::new("near"), NodeName::new("far"));
        let (mut here, mut there) = (Clocks::default(), Clocks::default());
        let ms = |ms| Moment::at(Duration::from_millis(ms));
        let deliver = |to: &mut Clocks, from: &NodeName, stamps: Stamps, now| {
            let mut bytes = Vec::new();
            stamps.put(&mut bytes);
            to.hear(from.clone(), LogTime(0), now, LogTime(0));
            to.hear_stamps(from, Stamps::read(&bytes).unwrap(), now);
        };
        // The other node's monotonic clock is 70 s ahead, and each way takes 100 ms.
        deliver(&mut there, &near, here.stamps_for(&far, ms(1_000)), ms(71_100));
        assert_eq!(there.farthest().last(), None);
        deliver(&mut here, &far, there.stamps_for(&near, ms(71_800)), ms(1_900));
        deliver(&mut here, &near, Stamps { sent_us: 1, echo_us: 1_899_000 }, ms(1_900));
        assert_eq!(here.farthest().allowance(), Duration::from_millis(200));
        assert_eq!(there.stamps_for(&near, ms(72_800)).echo_us, 0, "each stamp is echoed once");

        let mut restarted = Clocks::default();
        deliver(&mut restarted, &far, Stamps { sent_us: 1, echo_us: 5_000_000 }, ms(10));
        assert_eq!(restarted.farthest().last(), None);
        here.judge(LIMIT, ms(8_000));
        assert_eq!(here.farthest().allowance(), Duration::ZERO, "nodes that are gone do not count");
    }

    #[test]
    fn what_comes_late_does_not_make_a_clock_wrong() {
        let mut clocks = Clocks::default();
        for second in 1..20_u64 {
            for name in ["a", "b"] {
                // Two of three come ten seconds late.
                let late = if second.is_multiple_of(3) { 0 } else { 10_000 };
                clocks.hear(NodeName::new(name), LogTime(1_000_000 - late), at(second), LogTime(1_000_000));
            }
            clocks.judge(LIMIT, at(second));
            assert!(second < 3 || clocks.off_ms() == 0);
        }
        assert!(!clocks.is_far());
    }
}
