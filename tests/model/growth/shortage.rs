//! Wherever a request takes much memory, a node that lacks it stops the request.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use pontoon::keyspace::contained;
use pontoon::memory_hook::SHORTAGE;
use pontoon::node::memory::fork_pool::ForkPool;

use super::shard::{Command, Outcome, Shard, words};

fn script(source: &str) -> Command {
    [vec![b"EVAL".to_vec(), source.into()], words("1 {a}b")].concat()
}

/// Returns `None` if the request was stopped for lack of memory.
fn run_in_process_of(bytes: u64, request: impl FnOnce() -> Outcome) -> Option<Outcome> {
    let pool = ForkPool::default();
    pool.set_process_bytes(bytes);
    let mut message = None;
    let observed = || {
        catch_unwind(AssertUnwindSafe(request)).unwrap_or_else(|panic| {
            message = panic.downcast_ref::<&str>().copied();
            resume_unwind(panic)
        })
    };
    let outcome = pool.run(None, || contained(observed)).0.ok();
    assert_eq!(message, outcome.is_none().then_some(SHORTAGE));
    outcome
}

/// An error reply would be no way to stop: a replica with more memory has another result.
fn assert_stops_only_without_memory(request: impl Fn(&mut Shard) -> Outcome) {
    let mut shard = Shard::new();
    shard.run(&words("SETRANGE {a}b 12000000 x"));
    assert!(run_in_process_of(1 << 20, || request(&mut shard.copy())).is_none());
    assert!(!run_in_process_of(1 << 40, || request(&mut shard.copy())).unwrap().is_error());
}

#[test]
fn a_script_that_calls_no_command_is_stopped() {
    let growing = script("local all = {} for i = 1, 30 do all[i] = ('x'):rep(1e6) end");
    assert_stops_only_without_memory(|shard| shard.exec(std::slice::from_ref(&growing)));
}

#[test]
fn a_script_that_only_publishes_is_stopped() {
    let publishing = script("local text = ('x'):rep(1e5) for i = 1, 170 do redis.call('PUBLISH', 'c', text) end");
    assert_stops_only_without_memory(|shard| shard.exec(std::slice::from_ref(&publishing)));
}

#[test]
fn a_script_is_stopped_while_its_result_is_written() {
    let repeating = script("local all = {('x'):rep(1e6)} for i = 2, 30 do all[i] = all[1] end return all");
    assert_stops_only_without_memory(|shard| shard.exec(std::slice::from_ref(&repeating)));
}

#[test]
fn a_transaction_is_stopped_before_its_reply_doubles() {
    assert_stops_only_without_memory(|shard| shard.exec(&vec![words("GET {a}b"); 2]));
}

#[test]
fn a_write_is_stopped_before_its_reply_is_cached() {
    assert_stops_only_without_memory(|shard| shard.run(&words("GETDEL {a}b")));
}

#[test]
fn a_read_is_stopped_once_its_long_reply_is_measured() {
    assert_stops_only_without_memory(|shard| shard.read(&words(&format!("MGET{}", " {a}b".repeat(8)))));
}

#[test]
fn a_script_is_stopped_before_a_long_status_is_written() {
    let status = script("return {ok = ('x'):rep(9e6)}");
    assert_stops_only_without_memory(|shard| shard.exec(std::slice::from_ref(&status)));
}

/// A buffer that doubles would take more than was announced: here, space for 32 values.
#[test]
fn a_measured_reply_is_written_without_doubling_its_buffer() {
    let mut shard = Shard::new();
    shard.run(&words("SETRANGE {a}b 12000000 x"));
    let outcome = shard.read(&words(&format!("MGET{}", " {a}b".repeat(17))));
    assert!(outcome.allocated.peak_bytes < outcome.reply_bytes as i64 * 5 / 3, "{outcome:?}");
}

#[test]
fn only_the_arguments_that_a_call_copies_can_stop_its_script() {
    let call = |name: &str| {
        let arguments = "local all = {('x'):rep(1e6)} for i = 2, 30 do all[i] = all[1] end";
        [script(&format!("{arguments} redis.pcall({name}, unpack(all))"))]
    };
    assert_stops_only_without_memory(|shard| shard.exec(&call("'PING'")));
    let mut shard = Shard::new();
    assert!(run_in_process_of(1 << 20, || shard.exec(&call("true"))).is_some());
}
