//! Second tier: tests against real Redis, Valkey, Tarantool, memcached and beanstalkd servers. `tests/second-tier` installs them.
//!
//! This file is the differential oracle. The same random commands go to a server and to the keyspace, and every reply is compared byte for
//! byte. Each allowed difference is a [`compare::Rule`]. After a difference both sides are emptied, so that one does not hide the next.
//!
//! The seed is printed. `PONTOON_SEED` sets it, and `PONTOON_COMMANDS` the length of a run. `PONTOON_REDIS_SERVER` and
//! `PONTOON_VALKEY_SERVER` name the programs. Hash fields that expire are compared with Valkey 9.1.
//! With `PONTOON_DISK=1`, every key is dropped from memory between any two commands.

#![allow(clippy::disallowed_methods, reason = "black-box tests live in real time and on a real disk")]

#[path = "../model/memcached_requests.rs"]
mod memcached_requests;
#[path = "../support/mod.rs"]
mod support;

/// A keyspace with a store.
#[allow(dead_code, reason = "shared with the model tests")]
#[path = "../model/cold"]
mod cold {
    pub mod disk;
    pub mod replica;
}

mod across;
mod atomic;
mod beanstalk;
mod clients;
mod compare;
mod dump;
mod events;
mod generate;
mod import;
mod memcached;
mod order;
mod pipelines;
mod redis_8;
mod redis_cli;
mod redis_cluster;
mod redis_shards;
mod replay;
mod scripts;
mod streams;
mod tarantool;
mod transactions;
mod twins;
mod way_back;

use std::collections::BTreeMap;

use crate::support::{RedisServer, setting};
use compare::{Comparison, has_order, leaves_other_data};
use generate::{Generator, Mix};
use replay::Replay;

/// The flags of a server to compare with. The limit on values is ours. Its own expiry cycle would make `DBSIZE` depend on timing.
const SERVER_FLAGS: &[&str] = &["--proto-max-bulk-len", "67108864", "--hz", "1"];
const BATCH_COMMANDS: usize = 400;
/// How many differences are shown.
const SHOWN_MAX: usize = 40;

#[test]
fn strings_bits_and_keys() {
    run(&generate::STRINGS, 120_000);
}

#[test]
fn lists() {
    run(&generate::LISTS, 20_000);
}

#[test]
fn hashes() {
    run(&generate::HASHES, 60_000);
}

#[test]
fn fields_that_expire() {
    let server = RedisServer::valkey(SERVER_FLAGS);
    run_beside(&server, Replay::new(), &generate::FIELD_EXPIRIES, 60_000);
}

#[test]
fn transactions_with_and_without_watched_keys() {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    transactions::run(Replay::new(), &generate::STRINGS, seed, setting("PONTOON_COMMANDS").unwrap_or(6_000));
}

#[test]
fn sets() {
    run(&generate::SETS, 60_000);
}

#[test]
fn all_types_on_the_same_keys() {
    run(&generate::MIXED, 60_000);
}

#[test]
fn several_databases() {
    run(&generate::DATABASES, 30_000);
}

#[test]
fn streams_and_their_groups() {
    run(&generate::STREAMS, 40_000);
}

#[test]
fn sort() {
    run(&generate::SORT, 30_000);
}

#[test]
fn sorted_sets_and_keys() {
    run(&generate::SORTED_SETS, 40_000);
}

#[test]
fn places() {
    run(&generate::GEO, 16_000);
}

#[test]
fn hyperloglogs() {
    run(&generate::HYPERLOGLOGS, 4_000);
}

/// Compares the replies to this many commands with those of Redis.
fn run(mix: &'static Mix, commands: usize) {
    run_beside(&RedisServer::start(SERVER_FLAGS), Replay::new(), mix, commands);
}

/// Compares the replies to this many commands with those of a server.
fn run_beside(server: &RedisServer, mut replay: Replay, mix: &'static Mix, commands: usize) {
    let commands = setting("PONTOON_COMMANDS").unwrap_or(commands);
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    println!("PONTOON_SEED={seed}");
    let mut connections = [server.client_of(2), server.client_of(3)];
    let comparison = Comparison::with(&mut connections[0]);
    let mut generator = Generator::new(mix, seed, replay::wall_ms());
    let (mut done, mut differences) = (0, BTreeMap::<String, Vec<String>>::new());
    // All since both sides were last emptied.
    let mut history: Vec<Vec<Vec<u8>>> = Vec::new();
    while done < commands {
        let resp3 = generator.flip();
        let batch: Vec<Vec<Vec<u8>>> = (0..BATCH_COMMANDS).map(|_| generator.command()).collect();
        connections[usize::from(resp3)].exchange(&[replay.select()]);
        let theirs = connections[usize::from(resp3)].exchange(&batch);
        let mut apart = false;
        for (command, theirs) in batch.iter().zip(&theirs) {
            history.push(command.clone());
            let ours = replay.run(command, resp3, generator.flip());
            if comparison.same(command, &ours, theirs) && (ours == *theirs || !has_order(command, &mut replay)) {
                apart = leaves_other_data(command, &ours, theirs);
            } else {
                apart = true;
                let shown = describe(&history, &ours, theirs, resp3);
                let name = String::from_utf8_lossy(&command[0]).to_uppercase();
                differences.entry(name).or_default().push(shown);
            }
            if apart {
                break;
            }
        }
        replay.compare_with_twin();
        if apart {
            let flush = vec![b"FLUSHALL".to_vec()];
            connections[0].exchange(std::slice::from_ref(&flush));
            replay.run(&flush, false, false);
            history.clear();
        }
        done += batch.len();
    }
    let shown: Vec<&str> = differences.values().flat_map(|all| all.iter().take(3)).map(String::as_str).collect();
    let total: usize = differences.values().map(Vec::len).sum();
    assert!(total == 0, "{total} differences, seed {seed}:\n{}", shown[..shown.len().min(SHOWN_MAX)].join("\n"));
    println!("{done} commands, no difference");
}

/// A difference, with the commands before it that touched the same keys.
fn describe(history: &[Vec<Vec<u8>>], ours: &[u8], theirs: &[u8], resp3: bool) -> String {
    let (last, before) = history.split_last().expect("there is a last command");
    let related = |command: &&Vec<Vec<u8>>| command[1..].iter().any(|arg| !arg.is_empty() && last[1..].contains(arg));
    let mut lines: Vec<String> = before.iter().filter(related).map(|command| show(command)).collect();
    let lines = lines.split_off(lines.len().saturating_sub(10));
    format!(
        "after\n    {}\n  {} (RESP{})\n    ours:   {}\n    theirs: {}",
        lines.join("\n    "),
        show(last),
        if resp3 { 3 } else { 2 },
        ours.escape_ascii(),
        theirs.escape_ascii()
    )
}

fn show(command: &[Vec<u8>]) -> String {
    let word = |arg: &Vec<u8>| format!("'{}'", arg[..arg.len().min(100)].escape_ascii());
    command.iter().map(word).collect::<Vec<_>>().join(" ")
}
