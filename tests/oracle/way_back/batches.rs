//! Random commands with random cuts: the commands of each batch must make a real server equal to the cut, without an error.

use pontoon::keyspace::rdb::ValueContents;
use pontoon::keyspace::rdb::file::translate;
use pontoon::keyspace::{Cut, Difference, Entry, Keyspace, ReplicaTarget};
use pontoon::protocol::internal::export::ExportDialect;
use pontoon::protocol::resp::request::{Args, parse_first, write_array};
use pontoon::topology::{Epoch, Level, LogTime, Selection, Slot, Spread};
use rand::prelude::*;
use rand::rngs::StdRng;

use crate::generate::{self, Command, Generator, Mix};
use crate::support::{RedisServer, setting};

const MIXES: [&Mix; 8] = [
    &generate::STRINGS,
    &generate::LISTS,
    &generate::HASHES,
    &generate::SETS,
    &generate::SORTED_SETS,
    &generate::STREAMS,
    &generate::ONE_STREAM,
    &generate::MIXED,
];
const COMMANDS: usize = 4000;
const SEED: u64 = 7;

/// Edits large values anywhere, which the other generators do not have.
fn edit_large(random: &mut StdRng) -> Command {
    let element = format!("e{}", random.random_range(0..3000));
    let index = random.random_range(-500..500);
    let many = |random: &mut StdRng, head: &str, each: &str| {
        let words = (0..random.random_range(1..400)).map(|_| format!("{each}e{}", random.random_range(0..3000)));
        format!("{head} {}", Vec::from_iter(words).join(" "))
    };
    let line = match random.random_range(0..20) {
        0 => many(random, "LPUSH list", ""),
        1 => many(random, "RPUSH list", ""),
        2 => format!("LPOP list {}", random.random_range(1..200)),
        3 => format!("RPOP list {}", random.random_range(1..200)),
        4 | 5 => format!("LSET list {index} {element}"),
        6 | 7 => format!("LREM list 0 {element}"),
        8..=10 => format!("LINSERT list AFTER {element} {index}"),
        11 => many(random, "SADD set", ""),
        12 => many(random, "SREM set", ""),
        13 => many(random, "HSET hash", &format!("f{index} ")),
        14 => format!("HSET hash {element} {}", "long".repeat(20)),
        15 => many(random, "HDEL hash", ""),
        16 => many(random, "ZADD zset", &format!("{index}.25 ")),
        17 => many(random, "ZREM zset", ""),
        18 => format!("SETRANGE text {} {element}", random.random_range(0..90_000)),
        _ => format!("PEXPIRE {} 99999999", ["list", "set", "hash", "zset", "text"][random.random_range(0..5)]),
    };
    line.split(' ').map(Vec::from).collect()
}

fn now_ms() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

fn apply(keyspace: &mut Keyspace, time: u64, command: &[Vec<u8>]) -> Vec<u8> {
    let (mut request, mut reply) = (Vec::new(), Vec::new());
    write_array(&mut request, command.iter().map(Vec::as_slice));
    let (selection, seen) = (Selection::DEFAULT, u64::MAX);
    let entry = Entry::Write {
        time: LogTime(time),
        seed: time,
        resp3: false,
        identity: None,
        seen,
        selection,
        request: &request,
    };
    keyspace.apply(&entry, &mut reply).unwrap();
    reply
}

/// The content of a bulk string.
fn content(reply: &[u8]) -> Option<&[u8]> {
    let start = reply.iter().position(|byte| *byte == b'\n')? + 1;
    reply.get(start..reply.len() - 2)
}

fn digest(dump: &[u8]) -> Option<u128> {
    content(dump).map(|payload| ValueContents::of_payload(&translate(payload).unwrap()).unwrap().digest())
}

fn run(server: &RedisServer, dialect: ExportDialect, name: &str, mut next: impl FnMut() -> Command) {
    let seed = setting("PONTOON_SEED").unwrap_or(1);
    let (mut random, mut client, time) = (StdRng::seed_from_u64(seed), server.client(), now_ms());
    client.ask("FLUSHALL");
    let mut keyspace = Keyspace::new(SEED);
    Slot::all().for_each(|slot| keyspace.own(slot, Epoch(1)));
    keyspace.rise(Level::NEWEST);
    keyspace.collect_changed_keys(true);
    let (mut before, mut left) = (None, setting("PONTOON_COMMANDS").unwrap_or(COMMANDS));
    while left > 0 {
        let written = Vec::from_iter((0..random.random_range(1..50).min(left)).map(|_| next()));
        left -= written.len();
        written.iter().for_each(|command| drop(apply(&mut keyspace, time, command)));
        let after = Cut::new(SEED, Spread::DEFAULT, keyspace.restored_slots());
        let changed = keyspace.collect_changed_keys(true);
        let target =
            ReplicaTarget { dialect, modules: Default::default(), marker: b"marker", batch_bytes_max: usize::MAX };
        let batch = Difference { before: before.as_ref(), after: &after, changed: Some(&changed) }
            .batch(target)
            .unwrap()
            .commands;
        before = Some(after);

        let (mut rest, mut spans, mut commands) = (&batch[..], Vec::new(), Vec::<Command>::new());
        while !rest.is_empty() {
            let (request, later) = rest.split_at(parse_first(rest, &mut spans).unwrap());
            commands.push(Args::new(request, &spans).from(0).map(Vec::from).collect());
            rest = later;
        }
        // Outside a transaction, each command has its own reply.
        commands.retain(|command| command.len() > 1);
        let show =
            |command: &Command| command.join(&b' ').escape_ascii().to_string().chars().take(200).collect::<String>();
        let story = || format!("{name}, seed {seed}, batch:\n{}", Vec::from_iter(commands.iter().map(show)).join("\n"));
        for (command, reply) in commands.iter().zip(client.exchange(&commands)) {
            assert!(!reply.starts_with(b"-"), "{}: {}\n{}", show(command), reply.escape_ascii(), story());
        }
        client.ask("SELECT 0");
        let keys = crate::compare::elements(&apply(&mut keyspace, time, &[b"KEYS".into(), b"*".into()]));
        assert_eq!(client.ask("DBSIZE").trim_matches([':', '\r', '\n']), keys.len().to_string(), "{}", story());
        for key in keys.iter().map(|key| content(key).unwrap()) {
            let reads = ["DUMP", "PEXPIRETIME"].map(|name| vec![name.into(), key.to_vec()]);
            let (ours, theirs) = (reads.each_ref().map(|it| apply(&mut keyspace, time, it)), client.exchange(&reads));
            assert!(
                digest(&ours[0]) == digest(&theirs[0]) && ours[1] == theirs[1],
                "{}\n{}",
                key.escape_ascii(),
                story()
            );
        }
    }
}

/// Whether a command may give a field a later expiry than the server can store. Its replica would get the latest possible one.
fn is_too_late(command: &Command, dialect: ExportDialect) -> bool {
    let is_in_seconds = |word: &Vec<u8>| {
        ["HEXPIRE", "HEXPIREAT", "EX", "EXAT"].iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
    };
    let limit_ms: u64 = if dialect == ExportDialect::Valkey9 { 1 << 61 } else { 1 << 45 };
    let limit = if command.iter().any(is_in_seconds) { limit_ms >> 10 } else { limit_ms };
    command.iter().filter_map(|word| std::str::from_utf8(word).ok()?.parse::<u64>().ok()).any(|number| number > limit)
}

fn run_all(server: &RedisServer, dialect: ExportDialect) {
    let seed = setting("PONTOON_SEED").unwrap_or(1);
    let with_field_expiries = (dialect != ExportDialect::Plain).then_some(&generate::FIELD_EXPIRIES);
    for (number, mix) in MIXES.into_iter().chain(with_field_expiries).enumerate() {
        let mut generator = Generator::new(mix, seed, now_ms());
        let is_capped = number == MIXES.len();
        let mut commands =
            std::iter::repeat_with(|| generator.command()).filter(|it| !(is_capped && is_too_late(it, dialect)));
        run(server, dialect, &format!("mix {number}"), || commands.next().unwrap());
    }
    let mut random = StdRng::seed_from_u64(seed);
    run(server, dialect, "large values", || edit_large(&mut random));
}

#[test]
fn batches_keep_redis_7_equal() {
    run_all(&RedisServer::start(&[]), ExportDialect::Plain);
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn batches_keep_redis_8_equal() {
    run_all(&RedisServer::redis_8(&[]), ExportDialect::Redis74);
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn batches_keep_valkey_equal() {
    run_all(&RedisServer::valkey(&[]), ExportDialect::Valkey9);
}
