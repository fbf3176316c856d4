//! No command takes far more memory or work than it is charged for (docs/internals/memory.md).
//!
//! Every row of the command table runs on large values: in a pipeline, in a transaction and in a script's loop, in one shard and across
//! two, and with repeated arguments. Work is measured in allocated bytes, which no other load on the machine changes. So work that
//! allocates nothing is not seen here: `expansion` finds that by its CPU time.
//!
//! `cargo test` runs a sample of the cases, which `PONTOON_SEED` selects. `PONTOON_COMMAND` selects all cases of one command instead, and
//! `tests/long-runs growth` runs everything.

#![cfg(debug_assertions)]

mod aggregations;
mod cases;
mod expansion;
mod footprints;
mod released_limits;
mod shapes;
mod shard;
mod shortage;
mod working_memory;

use std::sync::Mutex;

use pontoon::keyspace::Ceiling;
use pontoon::protocol::command::{CommandSpec, Flag};
use pontoon::protocol::errors;
use pontoon::random::Random;
use pontoon::topology::{Level, SLOT_COUNT};

use self::cases::{Case, FAR_FORMS, VALUE_BYTES};
use self::shard::{Command, Outcome, Shard, script_of, words};
use crate::test_size::seed;

/// How many cases `cargo test` runs.
const SAMPLED: usize = 40;
/// How often a request runs in a row.
const RUNS: usize = 24;
/// A cost may be this many times its charge.
const FACTOR: u64 = 10;
/// What a script pays for newly allocated memory.
const BYTES_PER_STEP: u64 = 16;
/// What any number of requests may cost once: copying a shared value, and building a result next to the one that it replaces.
const ONCE_BYTES: u64 = 6 * VALUE_BYTES as u64;
/// What a command over all keys may allocate for its slots, whatever the data.
const ALL_SLOTS_BYTES: u64 = 200 * SLOT_COUNT as u64;
/// What a write may add while memory is full. A batch of `XREADGROUP` comes closest.
const GROWTH_WHILE_FULL_BYTES_MAX: u64 = 128 << 10;
/// A command that is estimated below this threshold must not cost ten times as much.
const SLOW_STEPS: u64 = 1000;
/// How much the shard may grow before its writes are paused.
const SLACK_BYTES: u64 = 64 << 10;
/// The most that refusing a request may allocate at once: the start of its reply, in a buffer that doubles.
const REFUSAL_BYTES_MAX: u64 = 200 << 20;
/// What a request may allocate in all if its values travel between shards. This takes well under a second.
const TRAVEL_WORK_BYTES_MAX: u64 = 1 << 30;
/// What it may hold at once: the answers of its participants, and the values on both sides.
const TRAVEL_BYTES_MAX: u64 = 200 << 20;
/// A script with so few steps takes milliseconds.
const QUICK_STEPS: u64 = 500_000;

/// What went wrong with one case.
type Verdict = Result<(), String>;

fn at_most(what: &str, bytes: impl TryInto<u64>, most: u64, outcome: &Outcome) -> Verdict {
    match bytes.try_into() {
        Ok(bytes) if bytes > most => Err(format!("{what}: {bytes} bytes instead of at most {most}; {outcome:?}")),
        _ => Ok(()),
    }
}

/// What a request may hold at once: multiples of itself, of its reply and of the data that it adds.
fn memory_allowed(outcome: &Outcome) -> u64 {
    FACTOR * (outcome.request_bytes + outcome.reply_bytes + outcome.grown_bytes.max(0).cast_unsigned()) + ONCE_BYTES
}

/// Whether a case makes sense: its command accepts the arguments and the type of the key.
fn is_valid(shard: &Shard, case: &Case) -> bool {
    let command = case.command("{a}d");
    if !case.spec.accepts(command.len()) || !case.has_keys_in_place(&command) {
        return false;
    }
    let outcome = shard.copy().run(&command);
    let limits = [errors::KEY_REPEATED, errors::REPLY_TOO_LONG, "ERR the result of SORT", "ERR the JSON"];
    !outcome.is_error() || limits.iter().any(|limit| outcome.reply.contains(limit))
}

/// A pipeline stops one request past the ceiling, holds no more memory than is counted, and does what is slow on a fork.
fn check_pipeline(original: &Shard, case: &Case) -> Verdict {
    let mut shard = original.copy();
    shard.set_ceiling(Ceiling { pause_bytes: original.bytes() + SLACK_BYTES, ..Ceiling::NONE });
    let mut kept_bytes = 0;
    for run in 0..RUNS {
        let command = case.command(&format!("{{a}}d{run}"));
        let grown_bytes = shard.bytes().saturating_sub(original.bytes());
        let is_slow = shard.is_slow(&command, SLOW_STEPS);
        let outcome = shard.run(&command);
        if outcome.is_paused != (grown_bytes > SLACK_BYTES) {
            return Err(format!("after {grown_bytes} bytes of growth: {outcome:?}"));
        }
        kept_bytes += outcome.allocated.kept_bytes;
        let slots_bytes = if case.spec.keys.is_empty() { ALL_SLOTS_BYTES } else { 0 };
        at_most(
            "memory of a pipeline",
            kept_bytes,
            memory_allowed(&outcome) + FACTOR * grown_bytes + slots_bytes,
            &outcome,
        )?;
        // The first runs may copy what the fixture shares.
        if !is_slow && run > 1 {
            let most = FACTOR * (SLOW_STEPS * BYTES_PER_STEP + outcome.reply_bytes);
            at_most("work of a command that is estimated to be quick", outcome.allocated.total_bytes, most, &outcome)?;
        }
    }
    Ok(())
}

/// A leader admits a write without `DenyOom` while memory is full, so such a write must add little.
fn check_while_full(original: &Shard, case: &Case) -> Verdict {
    if case.spec.flags.has(Flag::DenyOom) {
        return Ok(());
    }
    let mut shard = original.copy();
    shard.set_ceiling(Ceiling { full_bytes: 0, ..Ceiling::NONE });
    let outcome = shard.run(&case.command("{a}d"));
    if case.spec.frees {
        return at_most("growth of a command that frees", outcome.grown_bytes, outcome.reply_bytes, &outcome);
    }
    at_most(
        "growth while memory is full",
        outcome.grown_bytes,
        GROWTH_WHILE_FULL_BYTES_MAX + outcome.request_bytes,
        &outcome,
    )
}

/// A command with repeated arguments is cheap, or refused early.
fn check_repeats(original: &Shard, case: &Case) -> Verdict {
    let command = case.command("{a}d");
    let mut outcomes = vec![original.copy().run(&command)];
    if !case.spec.is_write() {
        outcomes.push(original.copy().read(&command));
    }
    outcomes.iter().try_for_each(|outcome| check_refusal_or_memory("repeated arguments", outcome))
}

fn check_refusal_or_memory(what: &str, outcome: &Outcome) -> Verdict {
    let most = if outcome.reply.contains("ERR") { REFUSAL_BYTES_MAX } else { 0 };
    at_most(&format!("memory of {what}"), outcome.allocated.peak_bytes, most + memory_allowed(outcome), outcome)
}

/// Transactions and scripts free what they replace, scripts pay for what they allocate, and a second shard changes little.
fn check_loops(original: &Shard, case: &Case) -> Verdict {
    let runs = if case.repeats_arguments() { 1 } else { RUNS };
    // Changing the long string between the runs makes any copy of it stale.
    let round = |target| [words("SETBIT {a}b 9 1"), case.command(target)];
    let transaction = |target| -> Vec<Command> {
        std::iter::once(words("INCR {b}calls")).chain(std::iter::repeat_n(round(target), runs).flatten()).collect()
    };
    let script = |target| -> Vec<Command> {
        let source = format!(
            "redis.call('INCR', KEYS[2]) for i = 1, {runs} do redis.pcall('SETBIT', KEYS[1], 9, 1) redis.pcall(unpack(ARGV)) end"
        );
        vec![[vec![b"EVAL".to_vec(), source.into()], words("2 {a}b {b}calls"), case.command(target)].concat()]
    };

    let in_multi = original.copy().exec(&transaction("{a}d"));
    check_refusal_or_memory("a transaction", &in_multi)?;
    let in_script = original.copy().exec(&script("{a}d"));
    let charged_bytes = FACTOR * BYTES_PER_STEP * in_script.steps + FACTOR * in_script.request_bytes + ONCE_BYTES;
    let refusal_bytes = if in_script.is_error() { REFUSAL_BYTES_MAX } else { 0 };
    at_most("work of a script", in_script.allocated.total_bytes, charged_bytes + refusal_bytes, &in_script)?;

    for (what, local, commands) in
        [("transaction", &in_multi, transaction("{a}d")), ("script", &in_script, script("{a}d"))]
    {
        let across = original.copy().exec_across(&commands);
        // Work that allocates nothing in one shard may need a copy across two.
        let in_place = FACTOR * (local.allocated.total_bytes + local.request_bytes) + charged_bytes + ONCE_BYTES;
        let in_place = in_place + if case.spec.keys.is_empty() { runs as u64 * ALL_SLOTS_BYTES } else { 0 };
        // Another database may be in another shard, and a script's `SORT` may run at the coordinator.
        let most = if case.spec.is_sort() || case.spec.name == "move" { TRAVEL_WORK_BYTES_MAX } else { in_place };
        at_most(&format!("work of a cross-shard {what}"), across.allocated.total_bytes, most, &across)?;
        let is_quick = in_script.steps < QUICK_STEPS && !local.is_error();
        if is_quick && across.is_error() && !across.reply.contains("CROSSSLOT") {
            return Err(format!("a {what} is quick in one shard, and fails across two: {across:?}"));
        }
    }
    if case.form.split(' ').any(|word| word == "d") {
        for commands in [transaction("{b}d"), script("{b}d")] {
            let across = original.copy().exec_across(&commands);
            let most = FACTOR * in_multi.allocated.total_bytes + TRAVEL_WORK_BYTES_MAX;
            at_most("memory with a target in another shard", across.allocated.peak_bytes, TRAVEL_BYTES_MAX, &across)?;
            at_most("work with a target in another shard", across.allocated.total_bytes, most, &across)?;
        }
    }
    Ok(())
}

/// Whatever has brought a command's value into place, a replica does little of its work on the engine, and ends up like one that forks.
fn check_as_replica(original: &Shard, case: &Case) -> Verdict {
    let key = format!("{{a}}{}", case.key);
    let mut shard = original.copy();
    shard.run(&words(&format!("RENAME {key} {{a}}aside")));
    let by_script = vec![b"EVAL".to_vec(), b"redis.call('RENAME', KEYS[1], KEYS[2])".to_vec()];
    let is_slow_alone = original.is_slow(&case.command("{a}d"), 2 * SLOW_STEPS);
    for arrival in [
        words(&format!("RENAME {{a}}aside {key}")),
        words(&format!("COPY {{a}}aside {key}")),
        [by_script, words(&format!("2 {{a}}aside {key}"))].concat(),
    ] {
        let commands = [arrival, case.command("{a}d")];
        if shard.compare_attempt(&commands, SLOW_STEPS)? && is_slow_alone {
            return Err(format!("it is slow, but runs in place after {}", commands[0][0].escape_ascii()));
        }
    }
    // With this threshold most cases run in place, and are erased for the last command.
    let erased = [case.command("{a}d"), words("SETRANGE {a}far 4000000 x")];
    original.compare_attempt(&erased, 50 * SLOW_STEPS).map(drop)
}

/// Alone, in a transaction or in a script, a request adds no more than its grant or nothing at all, and does so on every replica.
fn check_grant(original: &Shard, case: &Case) -> Verdict {
    if !case.spec.flags.has(Flag::DenyOom) {
        return Ok(());
    }
    let mut shard = original.copy();
    shard.set_ceiling(Ceiling { grant_bytes: SLACK_BYTES, ..Ceiling::NONE });
    let commands = [case.command("{a}d")];
    for outcome in
        [shard.copy().run(&commands[0]), shard.copy().exec(&commands), shard.copy().run(&script_of(&commands, 1))]
    {
        let most = if outcome.is_paused { 0 } else { SLACK_BYTES + outcome.request_bytes };
        at_most("growth under a grant", outcome.grown_bytes, most, &outcome)?;
    }
    shard.compare_attempt(&commands, 50 * SLOW_STEPS).map(drop)
}

/// Further rounds of a script hold little more, apart from the data that they add, their notifications, and the replies that Lua keeps.
fn check_peak(original: &Shard, case: &Case) -> Verdict {
    const ROUND_BYTES: u64 = 1 << 10;
    let plain = case.command("{a}d");
    let padded = [&plain[..plain.len() - 1], &[vec![b'v'; 32 << 10]]].concat();
    for command in [plain, padded].into_iter().filter(|_| case.spec.is_write() && !case.spec.keys.is_empty()) {
        // A second run may return what the first has stored.
        let mut shard = original.copy();
        let alone = std::cmp::max_by_key(shard.run(&command), shard.run(&command), |it| it.reply_bytes);
        let script = |rounds| script_of(std::slice::from_ref(&command), rounds);
        let few = original.copy().run(&script(RUNS));
        let mut shard = original.copy();
        let many = shard.run(&script(4 * RUNS));
        if alone.is_error() || many.is_error() {
            continue;
        }
        let rounds_bytes = 3 * RUNS as u64 * (ROUND_BYTES + 4 * FACTOR * alone.reply_bytes);
        // Each names its key, and their buffer doubles.
        let notified_bytes = 2 * shard.take_notifications();
        let most = rounds_bytes + notified_bytes + FACTOR * many.grown_bytes.unsigned_abs() + 2 * VALUE_BYTES as u64;
        at_most("memory of more rounds", many.allocated.peak_bytes - few.allocated.peak_bytes, most, &many)?;
    }
    Ok(())
}

fn seeded() -> Random {
    Random::new(seed())
}

fn check(shard: &Shard, case: &Case) -> Verdict {
    if case.repeats_arguments() {
        check_repeats(shard, case)?;
    } else {
        check_pipeline(shard, case)?;
    }
    check_while_full(shard, case)?;
    if case.spec.flags.has(Flag::NoMulti) {
        return Ok(());
    }
    if !case.repeats_arguments() {
        check_as_replica(shard, case)?;
        check_grant(shard, case)?;
        check_peak(shard, case)?;
    }
    check_loops(shard, case)
}

/// Checks all cases of these commands, on all cores.
fn check_all_of(specs: Vec<&'static CommandSpec>) {
    assert!(!specs.is_empty(), "no such command");
    let specs = Mutex::new(specs);
    let faults = Mutex::new(Vec::new());
    let work = || {
        let shard = cases::filled();
        while let Some(spec) = { specs.lock().unwrap().pop() } {
            let valid: Vec<Case> = Case::all_of(spec).filter(|case| is_valid(&shard, case)).collect();
            println!("{}: {} cases", spec.name, valid.len());
            for case in valid {
                if let Err(fault) = check(&shard, &case) {
                    println!("  VIOLATION: {case}: {fault}");
                    faults.lock().unwrap().push(case.to_string());
                }
            }
        }
    };
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
    assert_eq!(faults.into_inner().unwrap(), [""; 0]);
}

#[test]
fn a_sample_of_commands_costs_what_it_is_charged() {
    if let Ok(name) = std::env::var("PONTOON_COMMAND") {
        return check_all_of(cases::specs().filter(|spec| spec.name == name).collect());
    }
    let mut random = seeded();
    let shard = cases::filled();
    let all: Vec<Case> = cases::specs().flat_map(Case::all_of).collect();
    let drawn = std::iter::repeat_with(|| all[random.below(all.len())]);
    for case in drawn.filter(|case| is_valid(&shard, case)).take(SAMPLED) {
        check(&shard, &case).unwrap_or_else(|fault| panic!("{case}: {fault}"));
    }
}

#[test]
#[ignore = "a long run: tests/long-runs growth"]
fn every_command_costs_what_it_is_charged() {
    // A time limit may end the run early, so the seed decides where it starts.
    let mut specs = Vec::from_iter(cases::specs());
    let first = usize::try_from(seed()).unwrap() % specs.len();
    specs.rotate_right(first);
    check_all_of(specs);
}

#[test]
fn requests_that_add_data_keep_to_their_grant_and_free_what_they_overwrite() {
    let shard = cases::filled();
    let adding = cases::specs().filter(|spec| spec.flags.has(Flag::DenyOom) && !spec.flags.has(Flag::NoMulti));
    let of_string = adding.flat_map(Case::all_of).filter(|case| case.key == "b" && !case.repeats_arguments());
    for case in of_string.filter(|case| is_valid(&shard, case)) {
        check_grant(&shard, &case)
            .and_then(|()| check_peak(&shard, &case))
            .unwrap_or_else(|fault| panic!("{case}: {fault}"));
    }
}

#[test]
fn m20_no_command_that_a_critical_node_admits_adds_more_than_its_reply() {
    let shard = cases::filled();
    let freeing = cases::specs().filter(|spec| spec.frees).flat_map(Case::all_of);
    for case in freeing.filter(|case| !case.repeats_arguments() && is_valid(&shard, case)) {
        assert!(!case.spec.flags.has(Flag::DenyOom), "{case}");
        check_while_full(&shard, &case).unwrap_or_else(|fault| panic!("{case}: {fault}"));
    }
}

#[test]
fn a_grant_of_zero_binds_every_transaction_from_level_7() {
    for (level, is_bound) in [(Level(6), false), (Level(7), true)] {
        let mut shard = Shard::at_level(level);
        shard.run(&words("XADD {a}s 1 f v"));
        shard.run(&words("XGROUP CREATE {a}s g 0"));
        shard.run(&words("RPUSH {a}jobs a b"));
        shard.set_ceiling(Ceiling { full_bytes: 0, grant_bytes: 0, ..Ceiling::NONE });
        let outcome = shard.exec(&[words("XREADGROUP GROUP g c STREAMS {a}s >")]);
        assert_eq!(outcome.reply.contains("OOM"), is_bound, "{outcome:?}");
        assert!(!shard.exec(&[words("LPOP {a}jobs")]).is_error());
        assert!(!shard.run(&script_of(&[words("LPOP {a}jobs")], 1)).is_error());
    }
}

#[test]
fn the_notifications_of_a_script_stop_growing() {
    let command = vec![b"INCR".to_vec(), vec![b'k'; 32 << 10]];
    let mut shard = Shard::new().copy();
    let outcome = shard.run(&script_of(&[command], 3000));
    assert!(!outcome.is_error() && outcome.allocated.peak_bytes < 66 << 20, "{outcome:?}");
    assert_eq!(shard.take_notifications() >> 20, 32);
}

#[test]
fn every_command_has_a_case() {
    let shard = cases::filled();
    let has_case = |spec| Case::all_of(spec).any(|case| !case.repeats_arguments() && is_valid(&shard, &case));
    let missing: Vec<&str> = cases::specs().filter(|spec| !has_case(spec)).map(|spec| spec.name).collect();
    assert_eq!(missing, [""; 0], "add their arguments to `FORMS`");
}

#[test]
fn commands_that_once_copied_or_walked_too_much_across_shards_stay_cheap() {
    let shard = cases::filled();
    for (name, form, key) in
        [("flushdb", "", "b"), ("bitcount", "K 0 1", "b"), ("bitpos", "K 1", "b"), ("pfadd", "K 1", "b")]
    {
        let case = Case { spec: cases::specs().find(|spec| spec.name == name).unwrap(), form, key };
        check_loops(&shard, &case).unwrap_or_else(|fault| panic!("{case}: {fault}"));
    }
}

#[test]
fn a_script_does_not_build_a_reply_that_would_stop_it() {
    let mut shard = cases::filled();
    let case = Case { spec: cases::specs().find(|spec| spec.name == "mget").unwrap(), form: "K*", key: "b" };
    check_loops(&shard, &case).unwrap();
    let script = vec![b"EVAL".to_vec(), b"return #redis.call('MGET', unpack(KEYS))[170]".to_vec()];
    let long = shard.exec(&[[script, words(&format!("170{}", " {a}b".repeat(170)))].concat()]);
    assert!(long.reply.contains(&VALUE_BYTES.to_string()), "{long:?}");
}

#[test]
fn a_script_is_stopped_early_if_its_write_repeats_a_value_too_often() {
    let shard = cases::filled();
    for (name, form, key) in [("hgetex", "K ex 100 fields # 1*", "H"), ("xclaim", "K gg cc 0 1-0*", "X")] {
        let case = Case { spec: cases::specs().find(|spec| spec.name == name).unwrap(), form, key };
        check_loops(&shard, &case).unwrap_or_else(|fault| panic!("{case}: {fault}"));
    }

    let mut shard = Shard::new();
    let mut run = |body: &str| {
        let source = format!("local fields = {{}} for i = 1, 40 do fields[i] = i end {body}");
        shard.exec(&[[vec![b"EVAL".to_vec(), source.into()], words("1 {a}h")].concat()]).reply
    };
    let get = |count| format!("return #redis.call('HGETEX', KEYS[1], 'EX', 99, 'FIELDS', {count}, unpack(fields))");
    run("local value = ('x'):rep(1.7e6) for i = 1, 40 do redis.call('HSET', KEYS[1], i, value) end");
    let repeated = run(&format!("for i = 41, 140 do fields[i] = 1 end {}", get(140)));
    assert!(repeated.contains(errors::REPLY_TOO_LONG), "{repeated}");
    assert!(run("return redis.call('HTTL', KEYS[1], 'FIELDS', 1, 1)[1]").contains(":-1"), "it is rolled back");
    assert!(run(&get(40)).contains(":40"), "distinct values may total more than 64 MiB");
}

#[test]
fn a_write_in_a_script_may_return_the_values_of_many_large_keys() {
    let mut shard = Shard::new();
    let mut run = |body: &str| {
        let keys = words("6 {a}1 {a}2 {a}3 {a}4 {a}5 {a}6");
        shard.exec(&[[vec![b"EVAL".to_vec(), body.into()], keys].concat()]).reply
    };
    run("local value = ('x'):rep(11.5e6) for i = 1, 6 do \
         redis.call('XADD', KEYS[i], '1-0', 'f', value) redis.call('XGROUP', 'CREATE', KEYS[i], 'g', 0) end");
    let read = run("local rest = {unpack(KEYS)} for i = 7, 12 do rest[i] = '>' end \
                    return #redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', unpack(rest))");
    assert!(read.contains(":6"), "{read}");
}

#[test]
fn m6_more_rounds_on_one_string_take_little_memory_and_the_same_steps_each() {
    for (key, command) in [
        ("'{a}b'", "'SETRANGE', key, 0, patch"),
        ("'{a}' .. patch", "'SETBIT', key, 9, 1"),
        ("'{a}' .. patch", "'EXPIRE', key, 99"),
    ] {
        let run = |rounds: u32| {
            let mut shard = Shard::new();
            let mut eval = |body: &str| {
                let source = format!("local patch = ('y'):rep(60000) local key = {key} {body}");
                shard.exec(&[[vec![b"EVAL".to_vec(), source.into()], words("1 {a}b")].concat()])
            };
            eval("redis.call('SETRANGE', key, 200000, 'x')");
            eval(&format!("for i = 1, {rounds:03} do redis.call({command}) end"))
        };
        let [one, two, some, many] = [1, 2, 100, 500].map(run);
        assert!(many.allocated.peak_bytes - some.allocated.peak_bytes < 400 << 10, "{some:?} {many:?}");
        assert!(((many.steps - some.steps) / 400).abs_diff(two.steps - one.steps) <= 1, "{command}");
    }
}

#[test]
fn a_script_does_not_build_a_command_beyond_the_size_of_a_request() {
    let source =
        "local all = {('x'):rep(2^20)} for i = 2, 900 do all[i] = all[1] end redis.call('SADD', KEYS[1], unpack(all))";
    let outcome = Shard::new().exec(&[[vec![b"EVAL".to_vec(), source.into()], words("1 {a}s")].concat()]);
    assert!(outcome.reply.contains("MiB of memory") && outcome.allocated.peak_bytes < 16 << 20, "{outcome:?}");
}

#[test]
fn a_chain_of_values_that_move_between_shards_takes_linear_work() {
    let allocated = |count| {
        let mut shard = Shard::new();
        shard.run(&words("SETRANGE {a}k 8000 x"));
        let there_and_back = [words("RENAME {a}k {b}k"), words("RENAME {b}k {a}k")];
        let outcome = shard.exec_across(&Vec::from_iter(std::iter::repeat_n(there_and_back, count).flatten()));
        assert!(!outcome.is_error(), "{outcome:?}");
        outcome.allocated.total_bytes
    };
    let (short, long) = (allocated(30), allocated(150));
    assert!(long < 10 * short, "{short} and {long} bytes");
}

#[test]
fn the_parts_of_a_split_read_are_not_collected_beyond_the_limit() {
    let outcome = cases::filled().exec_across(&[words(&format!("MGET {{b}}none{}", " {a}b".repeat(5000)))]);
    assert!(outcome.reply.contains("CROSSSLOT"), "{outcome:?}");
    assert!(outcome.allocated.peak_bytes.cast_unsigned() < REFUSAL_BYTES_MAX, "{outcome:?}");
}

#[test]
fn no_command_creates_a_string_above_the_limit() {
    const LIMIT: u64 = 64 << 20;
    let mut full = Shard::new();
    full.run(&words(&format!("SETRANGE {{a}}b {} x", LIMIT - 1)));
    for spec in cases::specs().filter(|spec| spec.is_write()) {
        for case in FAR_FORMS.iter().map(|form| Case { spec, form, key: "b" }) {
            let command = case.command("{a}d");
            if !spec.accepts(command.len()) {
                continue;
            }
            let mut shard = full.copy();
            shard.run(&command);
            let length = shard.read(&words("STRLEN {a}b")).reply;
            let length: u64 = length.trim_matches(|it: char| !it.is_ascii_digit()).parse().unwrap_or(0);
            assert!(length <= LIMIT, "{case}: {length} bytes");
        }
    }
}
