//! No request occupies an engine for long, whichever write has created its data, and at whatever size.
//!
//! This measures the CPU time of one thread, so it also finds work that neither allocates nor reports to the meter.

use std::time::Duration;

use pontoon::protocol::command::Flag;

use super::cases::{self, Case};
use super::shard::{Command, Shard, script_of, words};
use super::{is_valid, seeded};

/// Ten times the allowance of a request.
const IN_PLACE_MAX: Duration = Duration::from_millis(100);
/// With this factor, the lengths in the forms reach the size limit of a string.
const FACTOR_MAX: u32 = 128;

fn plain_cases() -> impl Iterator<Item = Case> {
    let specs = cases::specs().filter(|spec| !spec.flags.has(Flag::NoMulti));
    specs.flat_map(Case::all_of).filter(|case| !case.repeats_arguments())
}

/// Returns the shard after a write, if that has made a large value appear at an absent key.
fn created_by(original: &Shard, write: &Case) -> Option<Shard> {
    if !write.spec.is_write() || !write.form.split(' ').any(|word| word == "d") || !is_valid(original, write) {
        return None;
    }
    let mut shard = original.copy();
    shard.run(&write.command("{a}d"));
    (shard.copy().run(&words("DEL {a}d")).grown_bytes < -4096).then_some(shard)
}

fn assert_quick(shard: &Shard, commands: &[Command], what: &str) {
    let is_quick = (0..3).any(|_| shard.time_in_place(commands) <= IN_PLACE_MAX);
    assert!(is_quick, "{what} runs in place for {:?}", shard.time_in_place(commands));
}

/// Draws writes that create a key and commands that use it, and runs each pair at every size.
fn check_pairs(fixtures: &[Shard], writes: usize, uses_per_write: usize) {
    let mut random = seeded();
    let all: Vec<Case> = plain_cases().collect();
    let mut draw = || all[random.below(all.len())];
    for _ in 0..writes {
        let mut drawn = std::iter::repeat_with(&mut draw);
        let (write, created) = drawn.find_map(|write| Some((write, created_by(&fixtures[0], &write)?))).unwrap();
        let on_new_key = drawn.filter(|case| case.form.contains('K')).map(|case| Case { key: "d", ..case });
        for case in on_new_key.filter(|case| is_valid(&created, case)).take(uses_per_write) {
            let mut sizes: Vec<_> = (0..=FACTOR_MAX.ilog2())
                .map(|power| [write.scaled("{a}d", 1 << power), case.scaled("{a}e", 1 << power)])
                .collect();
            sizes.dedup();
            for (number, shard) in fixtures.iter().enumerate() {
                for (power, pair) in sizes.iter().enumerate() {
                    let what = format!("{write}; {case} (fixture {number}, doubled {power} times)");
                    assert_quick(shard, &pair[..1], &format!("the first of {what}"));
                    assert_quick(shard, pair, &format!("the transaction {what}"));
                    assert_quick(shard, &[script_of(pair, 1 << 20)], &format!("a loop of {what}"));
                }
            }
        }
    }
}

#[test]
fn c11_a_sample_of_pairs_is_quick_or_leaves_the_engine() {
    check_pairs(&[cases::filled(), cases::filled_with(500, 4096)], 12, 4);
}

#[test]
#[ignore = "a long run: tests/long-runs growth"]
fn c11_many_pairs_are_quick_or_leave_the_engine() {
    let shapes = [(4000, 0), (500, 0), (32_000, 0), (256_000, 0), (60, 4096), (500, 4096), (4000, 4096)];
    check_pairs(&shapes.map(|(many, padding_bytes)| cases::filled_with(many, padding_bytes)), 150, 12);
}
