//! Wherever a request takes much memory, a node that lacks it stops the request.

use pontoon::keyspace::contained;
use pontoon::node::limits::fork_pool::ForkPool;

use super::shard::{Command, Outcome, Shard, words};

fn script(source: &str) -> Command {
    [vec![b"EVAL".to_vec(), source.into()], words("1 {a}b")].concat()
}

/// An error reply would be no way to stop: a replica with more memory has another result.
fn assert_stops_only_without_memory(request: impl Fn(&mut Shard) -> Outcome) {
    let mut shard = Shard::new();
    shard.run(&words("SETRANGE {a}b 12000000 x"));
    let pool = ForkPool::default();
    let run = || pool.run(None, || contained(|| request(&mut shard.copy())));
    pool.set_process_bytes(1 << 20);
    run().unwrap_err();
    pool.set_process_bytes(1 << 40);
    assert!(!run().unwrap().is_error());
}

#[test]
fn a_script_that_calls_no_command_is_stopped() {
    let growing = script("local all = {} for i = 1, 30 do all[i] = ('x'):rep(1e6) end");
    assert_stops_only_without_memory(|shard| shard.exec(std::slice::from_ref(&growing)));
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
