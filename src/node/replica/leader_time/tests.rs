//! Log times of leaders whose wall clocks jump and drift, and of those that follow them.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::consensus::VoterTime;
use crate::topology::Term;

fn at(ms: u64) -> Moment {
    Moment::at(Duration::from_millis(ms))
}

#[test]
fn r8_log_time_counts_elapsed_time_when_the_wall_clock_is_set_right() {
    for (wall, tenth) in [(310_000, 10_101), (10_100, 10_100), (10_101, 10_101), (10, 10_099)] {
        let time = LeaderTime::of_elapsed_time(at(0), LogTime(10_000));
        assert_eq!(time.at(at(100), LogTime(wall), LogTime(0)), LogTime(tenth), "{wall}");
    }
    let mut time = LeaderTime::of_elapsed_time(at(0), LogTime(300_000));
    for second in 1..=60_000 {
        time.go_on(at(second * 1000), LogTime(second * 1000), LogTime(0));
    }
    assert_eq!(time.at(at(60_000_000), LogTime(60_000_000), LogTime(0)), LogTime(60_000_000), "they agree in the end");
}

#[test]
fn what_the_log_said_goes_on_by_the_own_clock() {
    let mut of_state = HeardTime::default();
    of_state.begin(LogTime(1_000), at(0));
    assert_eq!(of_state.at(at(0), LogTime(21_000), 0), LogTime(21_000), "nobody wrote for long");
    assert_eq!(of_state.at(at(100), LogTime(301_000), 0), LogTime(1_100), "the wall clock was set");
    let mut heard = HeardTime::default();
    assert_eq!(heard.at(at(5), LogTime(7_000), -300), LogTime(7_300), "nothing was heard");
    heard.hear(LogTime(1_000), at(0));
    heard.hear(LogTime(1_500), at(2_000));
    assert_eq!(heard.at(at(3_000), LogTime(0), 0), LogTime(4_000), "the second came late");
    assert_eq!(heard.at(at(3_000), LogTime(5_300), 300), LogTime(4_000), "whatever the wall clock says");
    // Nothing was committed for a minute, and what had been proposed before is committed now.
    heard.hear(LogTime(1_600), at(60_000));
    assert_eq!(heard.at(at(60_000), LogTime(0), 0), LogTime(61_000));
    for second in 61..90 {
        heard.hear(LogTime(second * 990), at(second * 1000));
    }
    assert_eq!(heard.at(at(90_000), LogTime(0), 0).0 / 1000, 89, "what is old counts no more");
}

#[test]
fn r8_a_vote_corrects_a_late_estimate_and_a_wrong_wall_clock() {
    let mut voted = VotedTime::default();
    voted.observe(Term(7), None, at(0));
    voted.observe(Term(7), Some(VoterTime { estimate: LogTime(100_000), applied: LogTime(99_000) }), at(300));
    voted.observe(Term(7), Some(VoterTime { estimate: LogTime(99_500), applied: LogTime(99_000) }), at(300));
    for (own, is_known, last, expected, why) in [
        (99_100, true, 99_000, 100_100, "its entries came late"),
        (103_000, true, 99_000, 103_000, "the voter's came late"),
        (100_400, false, 99_000, 100_400, "the vote was in transit"),
        (103_000, false, 99_000, 100_100, "the wall clock was set"),
        (110_000, false, 109_000, 110_000, "the voter missed a jump"),
    ] {
        assert_eq!(voted.correct(LogTime(own), is_known, LogTime(last), at(400)), LogTime(expected), "{why}");
    }
    voted.observe(Term(8), None, at(500));
    assert_eq!(voted.correct(LogTime(99_100), true, LogTime(99_000), at(500)), LogTime(99_100));
}

#[test]
fn the_log_hears_of_a_distance_that_is_none_of_noise() {
    let distance =
        |known, ms| distance_to_log(known, LogTime(1_000_000_u64.saturating_add_signed(ms)), LogTime(1_000_000));
    for (known, ms, wanted) in [
        (0, 999, None),
        (0, -999, None),
        (0, 1_000, Some(1_000)),
        (0, -300_000, Some(-300_000)),
        (-300_000, -299_501, None),
        (-300_000, -299_500, Some(-299_500)),
        (600, 240, Some(0)),
        (600, 260, None),
        (-300_000, 0, Some(0)),
    ] {
        assert_eq!(distance(known, ms), wanted, "{known} {ms}");
    }
}

/// A machine: how fast its clocks run, and how far its wall clock is off.
struct Machine {
    rate_ppm: u64,
    off_ms: i64,
    heard: HeardTime,
}

impl Machine {
    fn now(&self, true_ms: u64) -> Moment {
        Moment::at(Duration::from_micros(true_ms * self.rate_ppm / 1000))
    }

    fn wall(&self, true_ms: u64) -> LogTime {
        LogTime((EPOCH_MS + true_ms).saturating_add_signed(self.off_ms))
    }
}

const EPOCH_MS: u64 = 1_700_000_000_000;
const STEP_MS: u64 = 100;

/// How far a clock may be off the others while its machine leads.
const OFF_MAX_MS: i64 = 2500;
/// The maximum delay of a log entry.
const LATE_MAX_MS: u64 = 50;

/// Machines whose clocks are all wrong together, and set right one after the other, while leaders change and single machines restart.
fn story(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let all_off_ms = [-1, 1][random.random_range(0..2)] * random.random_range(6_000..400_000);
    let machine = |random: &mut StdRng| Machine {
        rate_ppm: random.random_range(999_900..1_000_100),
        off_ms: all_off_ms + random.random_range(-OFF_MAX_MS..OFF_MAX_MS),
        heard: HeardTime::default(),
    };
    let mut machines: Vec<Machine> = (0..3).map(|_| machine(&mut random)).collect();
    let (mut leader, mut last, mut known_ms) = (0, LogTime(0), 0);
    let mut time = LeaderTime::of_elapsed_time(
        machines[0].now(0),
        machines[0].heard.at(machines[0].now(0), machines[0].wall(0), 0),
    );
    let start = time.at(machines[0].now(0), machines[0].wall(0), last);
    let (mut changes, mut agreed_since) = (0, 0);
    for step in 1..6_000 {
        let true_ms = step * STEP_MS;
        match random.random_range(0..2_000) {
            0..3 => {
                let set = random.random_range(0..3);
                machines[set].off_ms = random.random_range(-OFF_MAX_MS..OFF_MAX_MS);
                agreed_since = step;
            }
            // A restarted machine learns the time before it leads.
            3..8 if machines.iter().all(|machine| machine.heard.best.is_some()) => {
                leader = random.random_range(0..3);
                let (now, wall) = (machines[leader].now(true_ms), machines[leader].wall(true_ms));
                time = LeaderTime::of_elapsed_time(now, machines[leader].heard.at(now, wall, known_ms).max(last));
                (changes, agreed_since) = (changes + 1, step);
            }
            8 if leader != 1 => machines[1].heard = HeardTime::default(),
            _ => {}
        }
        let (now, wall) = (machines[leader].now(true_ms), machines[leader].wall(true_ms));
        time.go_on(now, wall, last);
        let next = time.at(now, wall, last);
        assert!(next >= last, "seed {seed}: log time goes back");
        known_ms = distance_to_log(known_ms, wall, next).unwrap_or(known_ms);
        if step.is_multiple_of(7) {
            last = next;
            let late_ms = random.random_range(0..LATE_MAX_MS);
            for machine in &mut machines {
                machine.heard.hear(last, machine.now(true_ms + late_ms));
            }
        }
        let elapsed = next.0 - start.0;
        let bound = true_ms / 100 + LATE_MAX_MS * changes + 100;
        assert!(elapsed.abs_diff(true_ms) <= bound, "seed {seed}: {true_ms} ms took {elapsed}, {changes} leaders");
        let date = next.0.saturating_add_signed(known_ms);
        assert!(step == agreed_since || date.abs_diff(wall.0) <= AGREEING_MS, "seed {seed}: a date is off");
    }
}

#[test]
fn r8_whatever_clocks_and_leaders_do_log_time_counts_elapsed_time() {
    (0..300).for_each(story);
}

#[test]
fn r8_a_new_shard_counts_the_time_that_its_first_slot_was_in_transit() {
    // The source sent the slot at 10,000. Only a wall clock that agrees with the source can tell how long ago that was.
    for (wall, expected) in [(10_030, 10_030), (10_499, 10_499), (10_500, 10_000), (9_000, 10_000)] {
        let mut time = LeaderTime::until_first_slot(at(0), LogTime(0));
        time.settle(at(700), LogTime(wall), LogTime(10_000));
        assert_eq!(time.at(at(700), LogTime(wall), LogTime(10_000)), LogTime(expected), "{wall}");
        assert!(!time.is_provisional());
    }
}
