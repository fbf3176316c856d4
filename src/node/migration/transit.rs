//! Measures how long the last piece of a slot move was in transit (docs/internals/slot-moves.md).
//!
//! That piece carries the source's log time. If it arrives late, the source's clock seems to be behind, and the target would extend every
//! expiry in the slots by the delay. The two wall clocks measure the delay, but they may disagree. So the source also echoes the target's
//! monotonic clock, which gives a time before which the piece cannot have left.
//!
//! The error is therefore at most the skew between the wall clocks, and also at most the round trip.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::MoveStamps;
use crate::topology::{LogTime, ReplicaId};

/// A shorter delay counts as none. Otherwise skewed wall clocks would push log time forward a little with each move.
const NOTICED: Duration = Duration::from_millis(50);
const ECHO_KEPT: Duration = Duration::from_secs(60);

/// On a source's leader: the last `sent_us` of each target replica, and when it arrived.
#[derive(Debug, Default)]
pub struct Echoes(BTreeMap<ReplicaId, (u64, Moment)>);

impl Echoes {
    pub fn receive(&mut self, from: ReplicaId, stamps: MoveStamps, now: Moment) {
        if self.0.insert(from, (stamps.sent_us, now)).is_none() {
            self.0.retain(|_, (_, arrived)| now.since(*arrived) < ECHO_KEPT);
        }
    }

    pub fn stamps_for(&self, to: ReplicaId, now: Moment, wall: LogTime) -> MoveStamps {
        let echo = |(sent_us, arrived): &(u64, Moment)| sent_us.saturating_add(now.since(*arrived).as_micros() as u64);
        let sent_us = now.since(Moment::default()).as_micros() as u64;
        MoveStamps { wall_ms: wall.get(), sent_us, echo_us: self.0.get(&to).map_or(0, echo) }
    }
}

/// How long a message was in transit. Returns `None` if it seems to come from the future: this process has restarted, or has stalled
/// since it read its clocks.
pub fn transit_time(stamps: Option<MoveStamps>, now: Moment, wall: LogTime) -> Option<Duration> {
    let Some(stamps) = stamps.filter(|stamps| stamps.echo_us > 0) else { return Some(Duration::ZERO) };
    let uptime = now.since(Moment::default());
    let earliest = Duration::from_micros(stamps.echo_us);
    if earliest > uptime + NOTICED {
        return None;
    }
    let by_wall_clocks = Duration::from_millis(wall.get().saturating_sub(stamps.wall_ms));
    let transit = by_wall_clocks.min(uptime.saturating_sub(earliest));
    Some(if transit < NOTICED || planted::is(Bug::TransitIgnored) { Duration::ZERO } else { transit })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    /// The target's message takes `there_ms`. The source holds it for 7 s, and its answer takes `back_ms`.
    fn measured_ms(there_ms: u64, back_ms: u64, target_ahead_ms: i64) -> u128 {
        let target = ReplicaId(1);
        let mut echoes = Echoes::default();
        echoes.receive(target, Echoes::default().stamps_for(ReplicaId(2), at(1000), LogTime(0)), at(50_000));
        let stamps = echoes.stamps_for(target, at(57_000), LogTime(900_000));
        let wall = LogTime((900_000 + back_ms).saturating_add_signed(target_ahead_ms));
        transit_time(Some(stamps), at(8000 + there_ms + back_ms), wall).unwrap().as_millis()
    }

    #[test]
    fn a_delay_is_measured_and_a_wrong_wall_clock_is_not_taken_for_one() {
        assert_eq!(measured_ms(1, 2000, 0), 2000);
        assert_eq!(measured_ms(3000, 2000, 0), 2000);
        assert_eq!(measured_ms(3000, 1, 0), 0);
        assert_eq!(measured_ms(1, 1, 300_000), 0);
        assert_eq!(measured_ms(1, 1, -300_000), 0);
        assert_eq!(measured_ms(1, 2000, 300_000), 2001);
    }

    #[test]
    fn an_echo_from_the_future_measures_nothing() {
        let stamps = MoveStamps { wall_ms: 0, sent_us: 0, echo_us: 5_000_000 };
        assert_eq!(transit_time(Some(stamps), at(2000), LogTime(0)), None);
    }
}
