//! Commands of the whole table, on one large value. The growth test's cases provide their arguments.

use std::io;

use pontoon::random::Random;

use super::cases::{self, Case};
use super::client::{Client, Pipeline, together};
use super::scenario::{magnitude, one_of};
use super::shard::{Command, script_of, words};
use super::site::Site;

/// How many commands run on each value.
const CASES: usize = 8;
/// How many items the values have on which commands are compared.
const SAMPLE_ITEMS: usize = 100;
/// The keys of the cases that can be large, each with the Lua that adds the item `v` with the number `n`.
const BUILDERS: [(&str, &str); 8] = [
    ("l", "redis.call('RPUSH', k, v)"),
    ("s", "redis.call('SADD', k, v)"),
    ("h", "redis.call('HSET', k, n, v)"),
    ("z", "redis.call('ZADD', k, 3377699720527872 + n, v)"),
    ("x", "redis.call('XADD', k, n, 'aa', v)"),
    ("q", "redis.call('TASK.PUT', k, v, 'ID', 'n' .. n)"),
    ("b", "redis.call('APPEND', k, v)"),
    ("j", "redis.call('JSON.ARRAPPEND', k, '$', '\"' .. v .. '\"')"),
];
/// Limits the time that a value takes to build.
const ITEMS_MAX: u64 = 1_000_000;

#[derive(Clone, Copy, Debug)]
pub enum Wrapping {
    Alone,
    Pipeline,
    Transaction,
    Script,
}

pub fn run(site: &Site, wrapping: Wrapping, random: &mut Random) -> io::Result<()> {
    let (name, builder) = one_of(random, &BUILDERS);
    let key = format!("{{a}}{name}");
    let bytes = magnitude(random, site.scenario.unit_bytes() / 16, site.scenario.data_bytes() / 5 * 4);
    let item_bytes = magnitude(random, 8, 100_000);
    let mut client = Client::connect(site.address())?;
    let mut is_built = false;
    for case in draw_cases(name, random) {
        if !is_built || client.ask(&[b"EXISTS", key.as_bytes()])? == ":0" {
            let built_bytes = build(&mut client, &key, builder, bytes, item_bytes)?;
            println!("  {key} has {built_bytes} bytes, in items of {item_bytes}");
            is_built = true;
        }
        // The other hash tag may be in another shard.
        let target = one_of(random, &["{a}d", "{b}d"]);
        let command = case.scaled(target, one_of(random, &[1, 100]));
        // Together, the requests should not walk much more than ten containers.
        let runs_max = (10 * site.scenario.container_bytes() / bytes).clamp(2, 1000);
        let clients = magnitude(random, 1, runs_max.min(20));
        let rounds = magnitude(random, 1, (runs_max / clients).max(1)) as usize;
        let outcomes = together(site.address(), clients, &wrapping.wrap(command, rounds));
        println!("  {case}, {rounds} times by {clients} clients: {outcomes:?}");
        client.ask(&[b"DEL", target.as_bytes()])?;
    }
    client.ask(&[b"DEL", key.as_bytes()]).map(drop)
}

impl Wrapping {
    fn wrap(self, command: Command, rounds: usize) -> Pipeline {
        Pipeline::of(&match self {
            Self::Alone => vec![command],
            Self::Pipeline => vec![command; rounds],
            Self::Transaction => [vec![words("MULTI")], vec![command; rounds], vec![words("EXEC")]].concat(),
            Self::Script => vec![script_of(&[command], rounds)],
        })
    }
}

/// Cases that use this key, and that a small shard accepts. Most commands touch only one item, so each case is the one among several
/// that takes the most memory for the length of its request.
fn draw_cases(key: &str, random: &mut Random) -> Vec<Case> {
    let shard = cases::filled_with(SAMPLE_ITEMS, 0);
    let specs = Vec::from_iter(cases::specs());
    let with_amplification = |case: Case| {
        let command = case.command("{a}d");
        let is_valid = case.spec.accepts(command.len()) && case.has_keys_in_place(&command);
        let outcome = is_valid.then(|| shard.copy().run(&command)).filter(|outcome| !outcome.is_error())?;
        Some((case, outcome.allocated.peak_bytes / outcome.request_bytes as i64))
    };
    let mut drawn = Vec::new();
    while drawn.len() < CASES {
        let commands = magnitude(random, 4, specs.len() as u64);
        let candidates = (0..commands).flat_map(|_| Case::all_of(one_of(random, &specs)));
        let candidates = candidates.filter(|case| case.key == key && case.form.contains('K'));
        let largest = candidates.filter_map(with_amplification).max_by_key(|&(_, amplification)| amplification);
        drawn.extend(largest.map(|(case, _)| case));
    }
    drawn
}

/// Adds items until the key has about `bytes`, or a write is refused. Returns its size.
fn build(client: &mut Client, key: &str, builder: &str, bytes: u64, item_bytes: u64) -> io::Result<u64> {
    const BATCH_BYTES: u64 = 256 << 10;
    let script = format!(
        "local k, padding = KEYS[1], string.rep('v', {item_bytes} - 7) \
         for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do local v = (1000000 + n) .. padding {builder} end"
    );
    let start = match key {
        "{a}j" => vec![words("JSON.SET {a}j $ []")],
        "{a}x" => vec![words("XGROUP CREATE {a}x gg 0 MKSTREAM"), words("XGROUP CREATE {a}x new 0")],
        _ => Vec::new(),
    };
    client.exchange(&Pipeline::of(&start))?;
    let batch = (BATCH_BYTES / item_bytes).clamp(1, 10_000);
    let mut size = 0;
    for first in (1..ITEMS_MAX).step_by(batch as usize) {
        let [from, to] = [first, first + batch - 1].map(|number| number.to_string());
        let reply = client.ask(&[b"EVAL", script.as_bytes(), b"1", key.as_bytes(), from.as_bytes(), to.as_bytes()])?;
        size = client.ask(&[b"MEMORY", b"USAGE", key.as_bytes()])?[1..].parse().unwrap_or(size);
        if size >= bytes || reply.starts_with('-') {
            break;
        }
    }
    Ok(size)
}
