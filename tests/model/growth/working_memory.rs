//! Under a limit on working memory, a request takes no more than that by the allocator's count, and one that is refused changes nothing.

use pontoon::keyspace::Ceiling;
use pontoon::net::Allocations;
use pontoon::protocol::command::{CommandId, Flag};
use pontoon::protocol::internal::export::{ExportDialect, ExportPlan, LoadedModules};
use pontoon::protocol::work_limit::WorkLimit;
use pontoon::topology::Spread;

use super::cases::{self, Case};
use super::shard::{Command, Outcome, Shard, script_of, words};
use super::{Verdict, at_most, is_valid, seeded};

const LIMIT_BYTES: u64 = 2 << 20;
/// Enough for each collection to be larger than the limit, once its items are listed.
const ITEMS: usize = 60_000;
const SAMPLED: usize = 30;
/// An import marks all slots, so each gets a head of its own, as with its first key. This does not depend on the data.
const SLOT_HEADS_BYTES: u64 = 16_384 * 368;

fn limited(original: &Shard, bytes: u64) -> Shard {
    let mut shard = original.copy();
    shard.set_ceiling(Ceiling { work: WorkLimit(bytes), ..Ceiling::NONE });
    shard
}

fn is_refused(outcome: &Outcome) -> bool {
    outcome.reply.contains("needs more working memory")
}

fn check(original: &Shard, case: &Case) -> Verdict {
    let command = case.scaled("{a}d", 100);
    let slot_bytes = if case.spec.id == CommandId::ImportHold { SLOT_HEADS_BYTES } else { 0 };
    let judge = |what: &str, run: &dyn Fn(&mut Shard) -> Outcome| {
        let outcome = run(&mut limited(original, LIMIT_BYTES));
        if is_refused(&outcome) && outcome.grown_bytes != 0 {
            return Err(format!("{what} was refused, but has changed data: {outcome:?}"));
        }
        // The allocator also counts the untouched half of a buffer that has doubled. A request's length has a limit of its own.
        at_most(what, outcome.allocated.peak_bytes, 2 * LIMIT_BYTES + slot_bytes + 4 * outcome.request_bytes, &outcome)
    };
    judge("the command", &|shard| shard.run(&command))?;
    if case.spec.flags.has(Flag::NoMulti) {
        return Ok(());
    }
    let repeated = vec![command.clone(); 4];
    judge("a transaction", &|shard| shard.exec(&repeated))?;
    judge("a script", &|shard| shard.run(&script_of(&repeated[..1], 4)))?;
    judge("a transaction across shards", &|shard| shard.exec_across(&[case.scaled("{b}d", 100)]))
}

fn check_all(cases: impl Iterator<Item = Case>, most: usize) {
    let small = cases::filled_with(100, 0);
    let large = cases::filled_with(ITEMS, 0);
    let valid = cases.filter(|case| !case.repeats_arguments() && is_valid(&small, case)).take(most);
    // `tests/long-runs` looks for this line, because its time limit may end the test before the assertion.
    let faulty =
        valid.filter(|case| check(&large, case).inspect_err(|fault| println!("  VIOLATION: {case}: {fault}")).is_err());
    assert_eq!(faulty.count(), 0);
}

#[test]
fn a_sample_of_commands_keeps_to_the_limit() {
    let mut random = seeded();
    let all = Vec::from_iter(cases::specs().flat_map(Case::all_of));
    check_all(std::iter::repeat_with(|| all[random.below(all.len())]), SAMPLED);
}

#[test]
#[ignore = "a long run: tests/long-runs growth"]
fn every_command_keeps_to_the_limit() {
    // The cases of a command that take the most memory on small values stand for the others.
    let small = cases::filled_with(1000, 0);
    let largest = |spec| {
        let mut valid =
            Vec::from_iter(Case::all_of(spec).filter(|case| !case.repeats_arguments() && is_valid(&small, case)));
        valid.sort_by_cached_key(|case| -small.copy().run(&case.command("{a}d")).allocated.peak_bytes);
        valid.into_iter().take(4)
    };
    check_all(cases::specs().flat_map(largest), usize::MAX);
}

#[test]
fn a_large_request_is_refused_as_a_whole_and_runs_with_more_memory() {
    let script = |source: &str| -> Command { [vec![b"EVAL".to_vec(), source.into()], words("1 {a}b")].concat() };
    let mut original = cases::filled();
    original.run(&words("SETRANGE {a}b 2000000 x"));
    let requests = [
        words("SORT {a}l ALPHA STORE {b}d"),
        words("ZUNIONSTORE {b}d 1 {a}z"),
        words("GETDEL {a}b"),
        words("SETRANGE {a}d 900000 x"),
        script("redis.pcall('SORT', '{a}l', 'ALPHA') return 1"),
        script("pcall(string.rep, 'x', 1e6) return 1"),
    ];
    for request in requests {
        let commands = [words("SET {b}first 1"), request];
        for run in [Shard::exec, Shard::exec_across] {
            let refused = run(&mut limited(&original, 200_000), &commands);
            assert!(is_refused(&refused) && refused.grown_bytes == 0, "{refused:?}");
            let accepted = run(&mut limited(&original, 20 << 20), &commands);
            assert_eq!(accepted.reply, run(&mut original.copy(), &commands).reply);
        }
        limited(&original, 200_000).compare_attempt(&commands, 1000).unwrap();
    }
}

#[test]
fn what_is_too_large_to_send_to_another_shard_is_not_built() {
    let original = cases::filled_with(ITEMS, 0);
    for line in ["XINFO STREAM {a}x FULL COUNT 0", "MOVE {a}q 1", "RENAME {a}q {b}d", "COPY {a}x {b}d"] {
        let outcome = limited(&original, LIMIT_BYTES).exec_across(&[words(line)]);
        assert!(is_refused(&outcome), "{line}: {outcome:?}");
        at_most(line, outcome.allocated.peak_bytes, LIMIT_BYTES, &outcome).unwrap();
    }
}

#[test]
fn an_export_copies_no_large_value() {
    let state = cases::filled_with(4000, 1000).freeze();
    let plan = ExportPlan {
        dialect: ExportDialect::Redis74,
        modules: LoadedModules::ALL,
        spread: Spread::DEFAULT,
        functions_only: false,
        is_probe: false,
        databases: None,
    };
    let mut file_bytes = 0;
    let mut count = |piece: &[u8]| {
        file_bytes += piece.len();
        Ok(())
    };
    let (_, allocated) = Allocations::of(|| state.write_rdb(plan, 4096, &mut count).unwrap());
    assert!(file_bytes > 6 * 4_000_000, "{file_bytes}");
    // The longest stream entry is copied into its listpack.
    assert!(allocated.peak_bytes < 1_000_000, "{allocated:?}");
}

#[test]
fn m22_a_large_sorted_set_can_be_trimmed_within_a_small_limit() {
    let mut original = Shard::new();
    for batch in 0..60 {
        let members = String::from_iter((batch * 1000..(batch + 1) * 1000).map(|it| format!(" {it} {it:040}")));
        original.run(&words(&format!("ZADD {{a}}finished{members}")));
    }
    let oldest_third = words("ZREMRANGEBYSCORE {a}finished -inf (20000");
    assert!(original.is_slow(&oldest_third, 1000), "with enough memory, it gets a fork");
    let mut shard = limited(&original, LIMIT_BYTES);
    assert!(!shard.is_slow(&oldest_third, 1000));
    drop(original);
    let outcome = shard.run(&oldest_third);
    assert!(outcome.reply.starts_with(":20000") && outcome.allocated.peak_bytes < 256 << 10, "{outcome:?}");

    let nearly_all = words("ZREMRANGEBYRANK {a}finished 50 -51");
    let mut removed = shard.copy();
    removed.run(&nearly_all);
    let outcome = shard.exec(&[nearly_all]);
    assert!(outcome.reply.contains(":39900"), "{outcome:?}");
    for line in ["ZRANGE {a}finished 45 55 WITHSCORES", "OBJECT ENCODING {a}finished", "MEMORY USAGE {a}finished"] {
        assert_eq!(shard.read(&words(line)).reply, removed.read(&words(line)).reply, "{line}");
    }
}

#[test]
fn many_sets_of_integers_are_neither_copied_nor_spelled_all_at_once() {
    const SETS: usize = 400;
    const SET_BYTES: u64 = 512 * 8;
    let mut original = Shard::new();
    let numbers = |range: std::ops::Range<i64>| String::from_iter(range.map(|it| format!(" {}", i64::MIN + it)));
    original.run(&words(&format!("SADD {{a}}first{}", numbers(0..1100))));
    let keys = Vec::from_iter((0..SETS).map(|number| format!("{{a}}{number}")));
    for key in &keys {
        original.run(&words(&format!("SADD {key}{}", numbers(0..512))));
    }
    let difference = words(&format!("ZDIFFSTORE {{a}}d {} {{a}}first {}", SETS + 1, keys.join(" ")));
    let expiries = Vec::from_iter(keys.iter().map(|key| words(&format!("EXPIRE {key} 100"))));
    for (commands, reply) in [(vec![difference], ":588"), (expiries, ":1")] {
        let outcome = original.copy().exec(&commands);
        assert!(outcome.reply.contains(reply), "{outcome:?}");
        at_most(reply, outcome.allocated.peak_bytes, SETS as u64 * SET_BYTES / 2, &outcome).unwrap();
    }
}
