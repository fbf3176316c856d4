//! Random commands, transactions and scripts on twins.

use std::collections::BTreeMap;

use pontoon::keyspace::{Entry, Execution, ExecutionStart};
use pontoon::protocol::command::resolve;
use pontoon::protocol::internal::identity::{CancelHow, Identity};
use pontoon::protocol::internal::txn::{LockName, SlotList, TxnStep};
use pontoon::protocol::resp::request::{Args, parse_array};
use pontoon::protocol::wire::Wire;
use pontoon::random::Random;
use pontoon::topology::{EvictionPolicy, ShardId, Slot, Term};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::disk::without_blocking;
use super::generate::{self, Command, Generator, Mix};
use super::grammar::Grammar;
use super::replica::SEED;
use super::twins::{START_MS, Twins, eval, request_of, words};
use super::{commands, seed};

/// The generators' expiries are up to six years away.
const LEAP_MS: u64 = 200 * 24 * 3600 * 1000;

macro_rules! mixes {
    ($($name:ident: $mix:ident)*) => {$(
        #[test]
        fn $name() {
            run(&generate::$mix);
        }
    )*};
}

mixes! {
    strings: STRINGS lists: LISTS sets: SETS hashes: HASHES fields_that_expire: FIELD_EXPIRIES sorted_sets: SORTED_SETS sort: SORT
    places: GEO streams: STREAMS one_stream: ONE_STREAM hyperloglogs: HYPERLOGLOGS all_types: MIXED
    databases: DATABASES all_keys: ALL_KEYS
}

fn run(mix: &'static Mix) {
    let seed = seed();
    let (mut twins, mut generator) = (Twins::new(seed), Generator::new(mix, seed, START_MS));
    let mut cold_keys = 0;
    for _ in 0..commands(600) {
        if generator.one_in(12) {
            let (watched, commands) = (generator.key(), generator.batch(4));
            twins.exec(&[&watched], &commands);
        } else {
            twins.run(&generator.command(), generator.flip());
        }
        if generator.one_in(50) {
            twins.time.0 += LEAP_MS;
        }
        if generator.one_in(50) {
            twins.expire(generator.pick(&[0, 1, 2]));
        }
        let usage = twins.eager().keyspace.disk().cache_usage();
        assert_eq!((usage.resident_bytes < 1000, usage.dirty_addresses), (true, 0));
        cold_keys += usage.cold_keys;
    }
    assert!(cold_keys > 0);
    twins.check_stores();
}

#[test]
fn scripts_that_do_not_declare_all_their_keys() {
    const KEYS: [&str; 5] = ["string", "list", "hash", "sorted", "set"];
    let seed = seed();
    let (mut twins, grammar, mut random) = (Twins::new(seed), Grammar::new(), StdRng::seed_from_u64(seed));
    twins.log("SELECT 1");
    for number in 0..commands(600) {
        let declared = number % (KEYS.len() + 1);
        let fill: String = (declared..KEYS.len()).map(|at| format!("KEYS[{}] = '{}' ", at + 1, KEYS[at])).collect();
        let source = format!("local KEYS = {{unpack(KEYS)}} {fill}{}", grammar.generate("script", &mut random));
        let mut call = eval(&source, &KEYS[..declared.max(1)]);
        call.extend(["7", "some text", "\0\r\n"].map(Vec::from));
        twins.run(&call, true);
    }
    assert!(twins.eager().misses > 0);
    twins.check_stores();
}

/// Two keys with the same hash position.
fn colliding_keys() -> [String; 2] {
    let mut seen = BTreeMap::new();
    let position = |key: &str| xxhash_rust::xxh3::xxh3_64_with_seed(key.as_bytes(), SEED) >> 32;
    let mut keys = (0..).map(|number| format!("{{t}}{number}"));
    keys.find_map(|key| Some([seen.insert(position(&key), key.clone())?, key])).unwrap()
}

/// Commands on large values, with `K` for a key, `L` for a large argument, and `J` for a large document.
const LINES: [&str; 45] = [
    "SET K L",
    "SET K L PX 40",
    "SET K 1 PX 40",
    "SET K 1 KEEPTTL",
    "SET K 1 NX GET",
    "MSET K L K 2",
    "SETRANGE K 1100000 x",
    "APPEND K L",
    "INCR K",
    "STRLEN K",
    "DEL K K",
    "DEL K",
    "EXISTS K K",
    "TYPE K",
    "PTTL K",
    "PEXPIRE K 40",
    "RENAME K K",
    "COPY K K REPLACE",
    "COPY K K DB 4 REPLACE",
    "HSET K f L g L",
    "HPEXPIRE K 20 FIELDS 1 f",
    "HPEXPIRE K 30 FIELDS 2 f g",
    "RPUSH K L x",
    "BLMOVE K K LEFT RIGHT 0",
    "BLPOP K K 0",
    "XADD K * f L",
    "XREAD BLOCK 0 STREAMS K $",
    "TASK.PUT K L",
    "TASK.TAKE K",
    "GROUP.JOIN K a 100",
    "JSON.SET K $ J",
    "JSON.MSET K $ J K $ [1]",
    "JSON.ARRAPPEND K $ J",
    "JSON.MGET K K $[0]",
    "JSON.DEL K",
    "BF.INSERT K CAPACITY 5000 ITEMS L",
    "BF.ADD K L",
    "BF.EXISTS K L",
    "MC.TOUCH K 1",
    "MC.GETS K K",
    "SCAN 0 COUNT 2",
    "KEYS *",
    "RANDOMKEY",
    "SWAPDB 1 4",
    "FLUSHDB",
];

/// Draws from `LINES`, in any database.
pub struct LargeValues {
    keys: Vec<String>,
    pub random: Random,
}

impl LargeValues {
    pub fn new(seed: u64) -> Self {
        let keys = colliding_keys().into_iter().chain(["{t}a", "{t}b", "{t}c", "{u}a"].map(String::from)).collect();
        Self { keys, random: Random::new(seed) }
    }

    fn key(&mut self) -> Vec<u8> {
        self.keys[self.random.below(self.keys.len())].clone().into()
    }

    fn command(&mut self) -> Command {
        let line = LINES[self.random.below(LINES.len())];
        let fill = |word: Vec<u8>| match &word[..] {
            b"K" => self.key(),
            b"L" => vec![b'a' + self.random.below(26) as u8; [1100, 5000, 70_000][self.random.below(3)]],
            b"J" => format!("[{}0]", "1,".repeat(600 << self.random.below(6))).into(),
            _ => word,
        };
        words(line).into_iter().map(fill).collect()
    }

    /// A script that declares one key, runs a few commands, and may then be stopped.
    fn script(&mut self) -> Command {
        let mut call = eval("", &[&String::from_utf8(self.key()).unwrap()]);
        let mut source = "local t = redis.call('TIME') ".to_owned();
        for _ in 0..1 + self.random.below(4) {
            let (command, first) = (self.command(), call.len() - 3);
            source += &format!("t[#t + 1] = redis.pcall(unpack(ARGV, {first}, {})) ", first + command.len() - 1);
            call.extend(command);
        }
        // This key's slot is not owned.
        source +=
            if self.random.below(6) == 0 { "redis.call('SELECT', 0) redis.call('GET', 'foreign')" } else { "return t" };
        call[1] = source.into();
        call
    }

    pub fn step(&mut self, twins: &mut Twins) {
        match self.random.below(12) {
            0..3 => drop(twins.run(&self.script(), true)),
            3 => drop(twins.exec(&[&self.key()], &[self.command(), self.script(), self.command()])),
            4 => {
                drop(twins.run(
                    &eval("return {redis.pcall('STRLEN', '{t}a'), redis.pcall('TYPE', '{t}b')}", &["{t}c"]),
                    false,
                ))
            }
            _ => match self.command() {
                command if command[0].starts_with(b"BL") || command[0] == b"XREAD" => _ = twins.block(&command),
                command => drop(twins.run(&command, self.random.below(2) == 0)),
            },
        }
    }
}

#[test]
fn large_values_colliding_keys_queues_and_blocked_clients() {
    let seed = seed();
    let (mut twins, mut large) = (Twins::new(seed), LargeValues::new(seed));
    twins.replicas[0].keyspace.set_policy(EvictionPolicy::AllkeysRandom);
    twins.log("SELECT 1");
    for _ in 0..commands(1200) {
        large.step(&mut twins);
        let (time, waiter) = (twins.time, twins.resident().waiters().next());
        match (large.random.below(30), waiter) {
            (0, _) => twins.expire(large.random.below(3)),
            (1, _) => {
                let mut victims = Vec::new();
                twins
                    .resident()
                    .choose_victims(1, 1, time, &mut large.random)
                    .iter()
                    .for_each(|it| it.encode(&mut victims));
                twins.apply(&Entry::Evict { time, victims: &victims });
            }
            (2..4, Some((id, slot))) => {
                let identity = Identity { id, low: 0, born: time };
                twins.apply(&Entry::Cancel { time, how: CancelHow::Timeout, resp3: false, slot, identity });
            }
            _ => {}
        }
    }
    assert!(twins.eager().misses > 0);
    twins.check_stores();
}

#[test]
fn scans_and_snapshots_merge_many_pages() {
    let seed = seed();
    let (mut twins, mut random) = (Twins::new(seed), Random::new(seed));
    twins.log("SELECT 1");
    for _ in 0..40 {
        let (name, value) = [("MSET", " 1"), ("MSET", " 2"), ("DEL", "")][random.below(3)];
        let keys: String = (0..1 + random.below(500)).map(|_| format!(" k{}{value}", random.below(600))).collect();
        twins.log(&format!("{name}{keys}"));
        twins.log(&format!("SET k{} 1 PX 30", random.below(600)));
        twins.run(&words(&format!("SCAN {} COUNT {}", random.next() as u32, 1 + random.below(300))), false);
        twins.run(&words("KEYS k1*"), false);
        twins.log("RANDOMKEY");
    }
    let keys: Vec<String> = (0..600).map(|number| format!("k{number}")).collect();
    twins.exec(&[], &keys.iter().map(|key| words(&format!("PEXPIRE {key} 5"))).collect::<Vec<_>>());
    twins.time.0 += 5;
    twins.expire(1);
    assert_eq!(twins.log("DBSIZE"), ":0\\r\\n");
    twins.check_stores();
}

fn owner(slot: Slot) -> ShardId {
    ShardId(1 + u64::from(slot.number() % 3))
}

/// Runs a command as a cross-shard transaction, in which the twins are every participant.
fn across(twins: &mut Twins, command: &Command) {
    let (request, selection, mut spans) = (request_of(command), twins.selection, Vec::new());
    parse_array(&request, &mut spans).unwrap();
    let args = Args::new(&request, &spans);
    let slots: Vec<Slot> = resolve(args).into_iter().flat_map(|spec| spec.slots(args, selection)).collect();
    if slots.iter().all(|slot| owner(*slot) == owner(slots[0])) {
        return drop(twins.run(command, true));
    }
    let start = ExecutionStart {
        body: request[..].into(),
        is_transaction: false,
        selection,
        resp3: false,
        slots,
        seed: 1,
        date_us: 0,
    };
    let (mut execution, mut locks) = (Execution::new(vec![start], &owner), Vec::new());
    let log = |twins: &mut Twins, step: TxnStep<'_>| {
        twins.apply(&Entry::CrossShard { time: twins.time, step: &step.encoded() })
    };
    loop {
        let is_done = execution.run(twins.resident(), &owner).is_some();
        for part in &execution.parts()[locks.len()..] {
            twins.own(part.slots.iter().copied());
            let lock = twins.resident().ledger().last_lock() + 1;
            let name = LockName { coordinator: ShardId(1), term: Term(1), attempt: lock, part: 0 };
            log(twins, TxnStep::Lock { lock, name, slots: SlotList::new(&part.slots, &mut Vec::new()) });
            locks.push((lock, twins.replicas.each_ref().map(|it| it.keyspace.trial(lock, u64::MAX).unwrap())));
        }
        if is_done {
            break;
        }
        for (part, (_, trials)) in locks.iter_mut().enumerate() {
            let mut trials = trials.iter_mut();
            let answers = twins.agree(&request.escape_ascii().to_string(), |replica| {
                let (trial, mut answers) = (trials.next().unwrap(), Vec::new());
                let work = (execution.parts()[part].untried(), u64::MAX);
                let tried =
                    without_blocking(|| replica.scratch.try_unless_slow(&replica.keyspace, trial, work, &mut answers));
                if let Err(mut fork) = tried {
                    fork.run();
                    fork.finish(&replica.keyspace, trial, &mut answers);
                }
                answers
            });
            execution.take_answers(part, None, &answers);
        }
    }
    for (part, (lock, _)) in locks.into_iter().enumerate() {
        log(twins, TxnStep::Finish { lock, work: &execution.work(part) });
    }
}

#[test]
fn cross_shard_commands() {
    let seed = seed();
    for mix in [&generate::MIXED, &generate::DATABASES, &generate::SORTED_SETS] {
        let (mut twins, mut generator) = (Twins::new(seed), Generator::new(mix, seed, START_MS));
        (0..commands(600)).for_each(|_| across(&mut twins, &generator.command()));
        assert!(twins.resident().ledger().last_lock() > 0);
        twins.check_stores();
    }
}
