//! Forks: the oracle's commands also run on a twin keyspace, each on a fork of its own. Replies, notices and snapshots must be equal.

use pontoon::keyspace::{Applied, Entry, Keyspace, PIECE_BYTES_MIN, Read, ReadAt};
use pontoon::protocol::resp::request::Args;

use crate::generate::{self, Mix};
use crate::replay::Replay;
use crate::support::RedisServer;
use crate::{BATCH_COMMANDS, run_beside, setting, transactions};

/// Each keyspace draws from its own sequence for these, unless they are logged.
const RANDOM_READS: [&str; 4] = ["randomkey", "hrandfield", "srandmember", "zrandmember"];

#[test]
fn every_command_does_the_same_on_a_fork() {
    use generate::{DATABASES, GEO, HASHES, HYPERLOGLOGS, LISTS, SETS, SORT, SORTED_SETS, STREAMS, STRINGS};
    for mix in [&STRINGS, &LISTS, &SETS, &HASHES, &SORTED_SETS, &SORT, &GEO, &STREAMS, &DATABASES, &HYPERLOGLOGS] {
        run(&RedisServer::start(crate::SERVER_FLAGS), Replay::new(), mix);
    }
    run(&RedisServer::valkey(crate::SERVER_FLAGS), Replay::new(), &generate::FIELD_EXPIRIES);
}

#[test]
fn cross_shard_commands_do_the_same_on_forks() {
    for mix in [&generate::MIXED, &generate::SORT, &generate::SORTED_SETS] {
        run(&RedisServer::start(crate::SERVER_FLAGS), Replay::over_shards(), mix);
    }
}

#[test]
fn transactions_do_the_same_on_forks() {
    let (seed, count) = (setting("PONTOON_SEED").unwrap_or(1), setting("PONTOON_COMMANDS").unwrap_or(BATCH_COMMANDS));
    transactions::run(Replay::new().with_twin(), &generate::STRINGS, seed, count);
}

fn run(server: &RedisServer, replay: Replay, mix: &'static Mix) {
    run_beside(server, replay.with_twin(), mix, 2 * BATCH_COMMANDS);
}

/// Applies an entry to a fork, which then replaces the state.
pub fn apply_on_fork(keyspace: &mut Keyspace, entry: &Entry<'_>, out: &mut Vec<u8>) -> Applied {
    let mut fork = keyspace.fork();
    let applied = fork.apply_blocking(entry, out).expect("the entry is well formed");
    keyspace.adopt(&mut fork);
    keyspace.drop_unrecorded();
    applied
}

pub fn compare_read(twin: &Keyspace, args: Args<'_>, at: ReadAt, expected: &[u8]) {
    let (mut reply, request) = (Vec::new(), args.bytes().escape_ascii());
    assert_eq!(twin.fork_for_read(args, at.selection).read(args, at, &mut reply), Read::Answered, "{request}");
    let compared = if RANDOM_READS.iter().any(|name| args.is(0, name)) { 1 } else { reply.len().max(expected.len()) };
    let (ours, theirs) = (reply.escape_ascii(), expected.escape_ascii());
    assert!(
        reply.iter().take(compared).eq(expected.iter().take(compared)),
        "{request}: {ours} on a fork, not {theirs}"
    );
}

pub fn compare_notices(keyspace: &mut Keyspace, twin: &mut Keyspace) {
    let [plain, forked] = [keyspace, twin].map(|keyspace| {
        let mut notices = String::new();
        keyspace.take_notices(|batch| notices = batch.escape_ascii().to_string());
        notices
    });
    assert_eq!(plain, forked);
}

pub fn compare_states(keyspace: &Keyspace, twin: &Keyspace) {
    assert_eq!(keyspace.usage(), twin.usage());
    assert!(
        keyspace.freeze().pieces(PIECE_BYTES_MIN).eq(twin.freeze().pieces(PIECE_BYTES_MIN)),
        "the snapshots differ"
    );
}
