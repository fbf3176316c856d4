//! Random scripts, compared with `redis-server` and between two replicas. `PONTOON_COMMANDS` sets how many.

mod grammar;

use pontoon::keyspace::{Applied, Entry, Keyspace, Loader, PIECE_BYTES_MIN};
use pontoon::protocol::resp::request::{Args, parse_array, write_array};
use pontoon::protocol::script::{CallHead, Sha};
use pontoon::topology::{Epoch, Level, LogTime, Selection, Slot};
use rand::prelude::*;

use crate::setting;
use crate::support::RedisServer;
use grammar::Grammar;

const BATCH_SCRIPTS: usize = 200;
const SHOWN_MAX: usize = 10;
const KEYS: [&str; 5] = ["string", "list", "hash", "sorted", "set"];

/// A keyspace that has all slots, and the number of its last entry. The time and the seed of an entry follow from that.
struct Replica {
    keyspace: Keyspace,
    index: u64,
}

impl Replica {
    fn new() -> Self {
        let mut keyspace = Keyspace::new(0x5eed);
        Slot::all().for_each(|slot| keyspace.own(slot, Epoch(1)));
        keyspace.rise(Level(1));
        Self { keyspace, index: 0 }
    }

    fn copy_by_snapshot(&self) -> Self {
        let mut loader = Loader::new();
        self.keyspace.freeze().pieces(PIECE_BYTES_MIN).for_each(|piece| loader.push(&piece).expect("a good piece"));
        Self { keyspace: loader.finish().expect("a whole snapshot"), index: self.index }
    }

    fn apply(&mut self, call: &[u8], resp3: bool) -> Vec<u8> {
        self.index += 1;
        let (time, selection, mut reply) = (LogTime(1_000_000 + self.index / 3), Selection::DEFAULT, Vec::new());
        let entry = Entry::Write { time, seed: self.index, resp3, identity: None, seen: 0, selection, request: call };
        assert_eq!(self.keyspace.apply(&entry, &mut reply), Ok(Applied::Reply));
        reply
    }

    /// The reply to each call, and the steps that it took.
    fn apply_all(&mut self, calls: &[Vec<u8>]) -> Vec<(Vec<u8>, u64)> {
        let apply = |call: &Vec<u8>| {
            let before = self.keyspace.script_counts().steps;
            (self.apply(call, true), self.keyspace.script_counts().steps - before)
        };
        calls.iter().map(apply).collect()
    }
}

fn eval(source: &str) -> Vec<Vec<u8>> {
    ["EVAL", source, "5"].into_iter().chain(KEYS).chain(["7", "some text", "\0\r\n"]).map(Vec::from).collect()
}

/// `EVAL` as a shard gets it.
fn call(source: &str) -> Vec<u8> {
    let (mut request, mut spans, mut call) = (Vec::new(), Vec::new(), Vec::new());
    write_array(&mut request, eval(source).iter().map(Vec::as_slice));
    parse_array(&request, &mut spans).expect("a request of our own making");
    let head = CallHead { sha: Sha::of(source.as_bytes()), source: Some(source.as_bytes()), ..CallHead::default() };
    head.write(Args::new(&request, &spans), &mut call);
    call
}

/// Random scripts by a rule of the grammar. Each batch begins with `first`.
fn batches(rule: &str, first: &str) -> impl ExactSizeIterator<Item = Vec<String>> {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    println!("PONTOON_SEED={seed}");
    let (grammar, mut random) = (Grammar::new(), StdRng::seed_from_u64(seed));
    (0..setting("PONTOON_COMMANDS").unwrap_or(3_000_usize).div_ceil(BATCH_SCRIPTS)).map(move |_| {
        let scripts = (0..BATCH_SCRIPTS).map(|_| grammar.generate(rule, &mut random));
        std::iter::once(first.to_owned()).chain(scripts).collect()
    })
}

/// Redis 7.2.11 leaves line feeds in a script's error. Pontoon makes spaces of them, as Debian's Redis does.
fn on_one_line(mut reply: Vec<u8>) -> Vec<u8> {
    if let [b'-', text @ .., b'\r', b'\n'] = &mut reply[..] {
        text.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
    }
    reply
}

#[test]
fn scripts_answer_as_in_redis() {
    let server = RedisServer::start(crate::SERVER_FLAGS);
    let (mut connections, mut replica) = ([server.client_of(2), server.client_of(3)], Replica::new());
    let (mut differences, mut done, mut errors) = (Vec::new(), 0, 0);
    for (number, batch) in batches("script", "redis.call('del', unpack(KEYS))").enumerate() {
        let mut commands: Vec<_> = batch.iter().map(|source| eval(source)).collect();
        // Redis keeps every script.
        commands.push(vec!["SCRIPT".into(), "FLUSH".into()]);
        for (source, theirs) in batch.iter().zip(connections[number % 2].exchange(&commands)) {
            let ours = replica.apply(&call(source), number % 2 == 1);
            (done, errors) = (done + 1, errors + usize::from(theirs.starts_with(b"-")));
            if ours != on_one_line(theirs.clone()) {
                differences.push(format!(
                    "{source}\n    ours:   {}\n    theirs: {}",
                    ours.escape_ascii(),
                    theirs.escape_ascii()
                ));
                // The keys may differ now.
                break;
            }
        }
    }
    differences.sort_by_key(String::len);
    let total = differences.len();
    assert!(total == 0, "{total} differences, the shortest:\n{}", differences[..total.min(SHOWN_MAX)].join("\n"));
    assert!(errors < done / 2, "{errors} of {done} scripts fail: the grammar tests too little");
    println!("{done} scripts, {errors} errors among them, no difference");
}

#[test]
fn scripts_do_the_same_on_a_replica_that_starts_from_a_snapshot() {
    let batches = batches("unportable script", "if math.random(9) == 1 then redis.call('del', unpack(KEYS)) end");
    let (half, mut first, mut second) = (batches.len() / 2, Replica::new(), None);
    for (number, batch) in batches.enumerate() {
        if number == half {
            second = Some(first.copy_by_snapshot());
        }
        // The step count includes compilation. So no source is used twice, since only one replica might have it cached.
        let calls: Vec<_> =
            batch.iter().zip(0..).map(|(source, at)| call(&format!("{source} -- {number} {at}"))).collect();
        let expected = first.apply_all(&calls);
        let Some(second) = &mut second else { continue };
        // A new thread has a fresh interpreter.
        let got = std::thread::scope(|scope| scope.spawn(|| second.apply_all(&calls)).join()).expect("no panic");
        for (source, (got, expected)) in batch.iter().zip(got.iter().zip(&expected)) {
            assert_eq!(got, expected, "{source}");
        }
    }
    let [first, second] = [first, second.expect("there is a batch")].map(|replica| replica.keyspace);
    assert_eq!((first.digest(), first.script_sum()), (second.digest(), second.script_sum()));
    println!("the sum of both: {:?}", first.script_sum());
}
