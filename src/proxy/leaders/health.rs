//! Failure detection for a node connection: when to connect, when to send a heartbeat, and when to drop the connection.
//!
//! Pure logic: it takes `now` and returns what to do. Reconnects use exponential backoff. The first retries are quick, because a refused
//! connection usually means a restart. Later ones are up to a second apart, with jitter, so that a fleet of proxies does not reconnect in
//! lockstep.

use std::time::Duration;

use crate::net::{Moment, RoundTrip};
use crate::proxy::process::HealthTimes;

/// The state of the connection to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Disconnected. The next attempt is at this time.
    Down(Moment),
    /// Connecting or handshaking since this time.
    Connecting(Moment),
    /// Requests may be sent.
    Up,
}

/// What is due for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    Nothing,
    Connect,
    /// Send a heartbeat with this sequence number.
    Heartbeat(u64),
    /// Close the connection, which has timed out.
    GiveUp,
}

/// The health of one node, as one connection's end sees it.
#[derive(Debug)]
pub struct Health {
    times: HealthTimes,
    phase: Phase,
    failures: u32,
    heard: Moment,
    /// When it last showed that it receives, too.
    responded: Moment,
    /// The earliest time for the next heartbeat.
    next_heartbeat: Moment,
    rests: bool,
    sequence: u64,
    asked: Moment,
    /// The heartbeat being timed, and when it was sent. On a high-latency link, later ones are sent before its answer arrives.
    timed: Option<(u64, Moment)>,
    round_trip: RoundTrip,
}

impl Health {
    /// The state for a new node. The first connect is due immediately.
    pub fn new(times: HealthTimes, now: Moment) -> Self {
        Self {
            times,
            phase: Phase::Down(now),
            failures: 0,
            heard: now,
            responded: now,
            next_heartbeat: now,
            rests: false,
            sequence: 0,
            asked: now,
            timed: None,
            round_trip: RoundTrip::default(),
        }
    }

    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// Whether requests may be sent.
    pub const fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Up)
    }

    /// The last measured round trip of a heartbeat.
    pub const fn round_trip(&self) -> Option<Duration> {
        self.round_trip.last()
    }

    /// What a timeout adds for each round trip to this node.
    pub fn allowance(&self) -> Duration {
        self.round_trip.allowance()
    }

    /// Roughly the time until the next connect, unless the node is connected.
    pub fn next_attempt(&self, now: Moment) -> Option<Duration> {
        match self.phase {
            Phase::Down(at) => Some(at.since(now)),
            Phase::Connecting(_) => Some(self.times.connect_max),
            Phase::Up => None,
        }
    }

    /// Failed connects since the last success.
    pub const fn failures(&self) -> u32 {
        self.failures
    }

    /// What is due now; [`Due::Connect`] and [`Due::Heartbeat`] count as done when they are returned.
    pub fn due(&mut self, now: Moment) -> Due {
        match self.phase {
            Phase::Down(at) if now >= at => {
                self.phase = Phase::Connecting(now);
                Due::Connect
            }
            Phase::Down(_) => Due::Nothing,
            Phase::Connecting(since) if now.since(since) >= self.times.connect_max * (1 + self.failures.min(1)) => {
                Due::GiveUp
            }
            Phase::Connecting(_) => Due::Nothing,
            Phase::Up if self.silence(now) >= self.times.silence_max => Due::GiveUp,
            Phase::Up if now >= self.next_heartbeat => {
                self.next_heartbeat =
                    now + if self.rests { self.times.heartbeat_at_rest } else { self.times.heartbeat };
                self.sequence += 1;
                self.asked = now;
                self.timed.get_or_insert((self.sequence, now));
                Due::Heartbeat(self.sequence)
            }
            Phase::Up => Due::Nothing,
        }
    }

    /// Sets whether the connection is idle, in which case heartbeats are less frequent.
    pub fn rest(&mut self, rests: bool) {
        if std::mem::replace(&mut self.rests, rests) && !rests {
            self.next_heartbeat = self.next_heartbeat.min(self.asked + self.times.heartbeat);
        }
    }

    /// Makes the next heartbeat due now.
    pub fn hurry(&mut self, now: Moment) {
        self.next_heartbeat = now;
    }

    /// Whether it rests, and has sent no heartbeat at this moment.
    pub fn is_between_idle_heartbeats(&self, now: Moment) -> bool {
        self.is_up() && self.rests && self.asked < now
    }

    /// Records a completed handshake.
    pub fn connected(&mut self, now: Moment) {
        self.phase = Phase::Up;
        self.failures = 0;
        self.timed = None;
        self.heard(now);
        self.next_heartbeat = now;
    }

    /// Records a lost connection or a failed connect, and schedules the retry. `jitter` is any random number.
    pub fn disconnected(&mut self, now: Moment, jitter: u64) {
        let exponent = self.failures.min(16);
        let pause = self.times.backoff_min.saturating_mul(1 << exponent).min(self.times.backoff_max);
        let share = 50 + u32::try_from(jitter % 51).unwrap_or(0);
        self.failures = self.failures.saturating_add(1);
        self.round_trip = RoundTrip::default();
        self.phase = Phase::Down(now + pause * share / 100);
    }

    /// Resets the backoff after an address change, since failures at the old address do not apply to the new one.
    pub fn moved(&mut self, now: Moment) {
        self.failures = 0;
        self.phase = Phase::Down(now);
    }

    /// How long the silence has lasted beyond `silence_max`.
    pub fn overdue(&self, now: Moment) -> Duration {
        self.silence(now).saturating_sub(self.times.silence_max)
    }

    /// A node that receives nothing may keep sending notifications. Those only double the time that it may leave heartbeats unanswered.
    fn silence(&self, now: Moment) -> Duration {
        now.since(self.heard).max(now.since(self.responded).saturating_sub(self.times.silence_max))
    }

    /// Records that something was received, which the node may have sent by itself.
    pub fn heard_anything(&mut self, now: Moment) {
        self.heard = now;
    }

    /// Records that a response was received.
    pub fn heard(&mut self, now: Moment) {
        self.heard = now;
        self.responded = now;
    }

    /// Records the status that answers the heartbeat with this sequence number.
    pub fn answered(&mut self, sequence: u64, now: Moment) {
        if let Some((_, sent)) = self.timed.take_if(|(timed, _)| sequence >= *timed) {
            self.round_trip.note(now.since(sent));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    #[test]
    fn a_silent_node_is_given_up_and_any_frame_keeps_it() {
        let mut health = Health::new(HealthTimes::default(), at(0));
        assert_eq!(health.due(at(0)), Due::Connect);
        assert_eq!(health.due(at(1)), Due::Nothing);
        health.connected(at(5));
        assert_eq!(health.due(at(5)), Due::Heartbeat(1));
        assert_eq!(health.due(at(50)), Due::Nothing);
        health.answered(1, at(50));
        assert_eq!(health.due(at(105)), Due::Heartbeat(2));
        health.answered(2, at(108));
        assert_eq!(health.round_trip(), Some(Duration::from_millis(3)));
        health.heard(at(900));
        assert_eq!(health.due(at(2399)), Due::Heartbeat(3));
        assert_eq!(health.due(at(2400)), Due::GiveUp);
        assert_eq!(health.overdue(at(2600)), Duration::from_millis(200));
    }

    #[test]
    fn a_node_of_which_nobody_wants_anything_is_asked_less_often() {
        let mut health = Health::new(HealthTimes::default(), at(0));
        health.connected(at(0));
        health.rest(true);
        let mut beats = |from: u64, to: u64, rests: bool| {
            health.rest(rests);
            (from..to).filter(|ms| matches!(health.due(at(*ms)), Due::Heartbeat(_))).collect::<Vec<_>>()
        };
        assert_eq!(beats(0, 750, true), [0, 500]);
        assert_eq!(beats(750, 900, false), [750, 850], "at once when somebody does");
    }

    #[test]
    fn reconnects_start_fast_and_stay_bounded() {
        let mut health = Health::new(HealthTimes::default(), at(0));
        let mut now = 0;
        let mut pauses = Vec::new();
        for round in 0..12 {
            while health.due(at(now)) != Due::Connect {
                now += 1;
            }
            health.disconnected(at(now), round * 7);
            let Phase::Down(next) = health.phase() else { panic!("down") };
            pauses.push(next.since(at(now)).as_millis() as u64);
        }
        assert!(pauses[0] <= 10 && pauses[1] <= 20, "{pauses:?}");
        assert!(pauses.iter().all(|p| (5..=1000).contains(p)), "{pauses:?}");
        assert!(pauses[11] >= 500, "{pauses:?}");
    }

    #[test]
    fn a_handshake_that_hangs_is_given_up() {
        let mut health = Health::new(HealthTimes::default(), at(0));
        assert_eq!(health.due(at(0)), Due::Connect);
        assert_eq!(health.due(at(999)), Due::Nothing);
        assert_eq!(health.due(at(1000)), Due::GiveUp);
        health.disconnected(at(1000), 0);
        assert_eq!([1010, 3009, 3010].map(|ms| health.due(at(ms))), [Due::Connect, Due::Nothing, Due::GiveUp]);
    }

    #[test]
    fn a_round_trip_that_is_longer_than_the_time_between_heartbeats_is_measured() {
        let mut health = Health::new(HealthTimes::default(), at(0));
        health.connected(at(0));
        assert_eq!([0, 100, 200].map(|ms| health.due(at(ms))), [1, 2, 3].map(Due::Heartbeat));
        health.answered(0, at(150));
        health.answered(1, at(210));
        assert_eq!(health.due(at(300)), Due::Heartbeat(4));
        health.answered(2, at(310));
        assert_eq!((health.round_trip(), health.allowance().as_millis()), (Some(Duration::from_millis(210)), 210));
    }
}
