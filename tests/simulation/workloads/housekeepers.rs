//! Clients that use whole databases at once: commands over all keys inside `MULTI` and scripts, and `SWAPDB`.
//!
//! A spread database holds a fixed number of *tokens*, which `RENAME` moves between shards. A *refill* flushes it and writes all tokens
//! with a new value. A *census* must find each token exactly once and all with one value, and those values must form a linearizable register.
//!
//! Each of two pairs of whole databases is swapped between shards, while clients append to a list in either database. An *audit* must find
//! each appended value in exactly one of the lists. The swaps of the first pair also count themselves, which shows a repeated swap.

use std::collections::BTreeMap;

use pontoon::topology::{Catalog, Slot};

use super::cross_shard::{bytes_of, joined, words};
use crate::checkers::history::{Operation, Outcome, Reply};
use crate::checkers::register::{self, Register};
use crate::checkers::set::{self, Set};
use crate::random::Random;
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workload::{self, Action, SPREAD, command};
use crate::world::{Due, World};

/// The numbers of these clients begin here. Only the first one locks whole shards, which is slow. The others keep it under pressure.
pub const FIRST: usize = 5_000;
const CLIENTS: usize = 6;
const TOKENS: usize = 6;
/// The spread database of the tokens. No other client may use it.
const DATABASE: u8 = 2;
/// The pair whose swaps count themselves.
const COUNTED: usize = 0;

/// Runs the commands in its arguments.
const SCRIPT: &str = "local replies = {} for i, line in ipairs(ARGV) do local words = {} \
        for word in line:gmatch('%S+') do words[#words + 1] = word end replies[i] = redis.call(unpack(words)) end \
        return replies";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Chore {
    Rename,
    Refill,
    Census,
    /// These name a pair of databases.
    Append(usize),
    Swap(usize),
    Audit(usize),
}

use Chore::{Append, Audit, Census, Refill, Rename, Swap};

pub const CHORES: [Chore; 9] = [Rename, Refill, Census, Append(0), Append(1), Swap(0), Swap(1), Audit(0), Audit(1)];

struct Pending {
    chore: Chore,
    /// The unique value that it writes.
    value: u64,
    start_us: u64,
    is_final: bool,
    /// The replies that are still missing. The last one counts.
    replies: usize,
}

struct Connection {
    stream: StreamId,
    input: Vec<u8>,
    pending: Option<Pending>,
}

#[derive(Default)]
pub struct Housekeepers {
    /// The two names of each token. It exists under one of them.
    names: Vec<[String; 2]>,
    pairs: [[u8; 2]; 2],
    connections: BTreeMap<usize, Connection>,
    last_value: u64,
    refills: Vec<Operation<Register>>,
    lists: [Vec<Operation<Set>>; 2],
    /// Once the run is ending: the reads that must still succeed, one at a time.
    final_reads: Option<Vec<Chore>>,
    /// How often each chore has succeeded.
    pub done: BTreeMap<Chore, u64>,
}

impl Housekeepers {
    /// Starts the clients of a cluster with two shards. Each token's first name is in a slot for which `is_moving` holds.
    pub fn start(&mut self, world: &mut World, is_moving: impl Fn(Slot) -> bool) {
        let tags = (0_u32..).filter(|tag| is_moving(Slot::of_key(tag.to_string().as_bytes()))).take(TOKENS);
        self.names = tags.enumerate().map(|(token, tag)| [format!("{{{tag}}}:{token}"), format!("t{token}")]).collect();
        let [left, right] = [0, 1].map(|shard| whole_databases(&world.catalog, shard));
        self.pairs = [0, 1].map(|pair| [left[pair], right[pair]]);
        (0..CLIENTS).for_each(|number| world.schedule(200_000, Due::Client { client: FIRST + number }));
    }

    /// Ends the writes, and starts the final reads.
    pub fn finish(&mut self) {
        self.final_reads = Some(vec![Census, Audit(0), Audit(1)]);
    }

    pub fn is_finished(&self) -> bool {
        self.final_reads.as_ref().is_some_and(Vec::is_empty)
    }

    pub fn check(&self) {
        register::check(&self.refills).unwrap_or_else(|violation| panic!("the tokens: {violation}"));
        for (history, pair) in self.lists.iter().zip(self.pairs) {
            set::check(history).unwrap_or_else(|violation| panic!("databases {pair:?}: {violation}"));
        }
    }

    pub fn act(&mut self, world: &mut World, client: usize) {
        let pause_us = world.random.within(1_000, if client == FIRST { 400_000 } else { 50_000 });
        world.schedule(pause_us, Due::Client { client });
        let Some(chore) = self.next_chore(&mut world.random, client) else { return };
        let proxy = world.random.below(world.proxies.len());
        if !self.connections.contains_key(&client) && world.proxies[proxy].running.is_none() {
            return;
        }
        self.last_value += 1;
        let requests = self.requests(chore, self.last_value, &mut world.random);
        let connection = self.connections.entry(client).or_insert_with(|| Connection {
            stream: world.open_stream(Host::Client(client), Host::Proxy(proxy)),
            input: Vec::new(),
            pending: None,
        });
        world.tell(|| format!("client {client} starts {chore:?} with value {}", self.last_value));
        connection.pending = Some(Pending {
            chore,
            value: self.last_value,
            start_us: world.now_us,
            is_final: self.final_reads.is_some(),
            replies: requests.len(),
        });
        world.send_bytes(connection.stream, 0, requests.concat());
    }

    fn next_chore(&self, random: &mut Random, client: usize) -> Option<Chore> {
        let is_busy = |connection: &Connection| connection.pending.is_some();
        let pair = random.below(self.pairs.len());
        match &self.final_reads {
            Some(_) if self.connections.values().any(is_busy) => None,
            Some(reads) => reads.last().copied(),
            None if self.connections.get(&client).is_some_and(is_busy) => None,
            None if client != FIRST => Some([Rename, Append(pair), Swap(pair), Audit(pair)][random.below(4)]),
            None if self.done.contains_key(&Refill) && random.per_mille(600) => Some(Census),
            None => Some(Refill),
        }
    }

    fn requests(&self, chore: Chore, value: u64, random: &mut Random) -> Vec<Vec<u8>> {
        let side = random.below(2);
        let census = ["DBSIZE".to_owned(), "KEYS *".to_owned(), format!("MGET {}", self.names.concat().join(" "))];
        let (database, requests) = match chore {
            Rename => {
                let names = &self.names[random.below(TOKENS)];
                (DATABASE, vec![command(&["RENAME", &names[side], &names[1 - side]])])
            }
            Refill => {
                let sets = self.names.iter().map(|names| format!("SET {} {value}", names[random.below(2)]));
                let lines: Vec<String> = ["FLUSHDB".to_owned()].into_iter().chain(sets).chain(census).collect();
                (DATABASE, atomically(&lines, random))
            }
            Census => (DATABASE, atomically(&census, random)),
            Append(pair) => (self.pairs[pair][side], vec![command(&["RPUSH", "list", &value.to_string()])]),
            Swap(pair) => {
                let databases = self.pairs[pair];
                let swap = format!("SWAPDB {} {}", databases[side], databases[1 - side]);
                if pair == COUNTED {
                    let lines = ["INCR swaps".to_owned(), swap, format!("RPUSH list {value}")];
                    (databases[0], atomically(&lines, random))
                } else {
                    (DATABASE, vec![bytes_of(&words(&swap))])
                }
            }
            Audit(pair) => {
                let read = |number| [format!("SELECT {number}"), "GET swaps".into(), "LRANGE list 0 -1".into()];
                (self.pairs[pair][side], multi(&self.pairs[pair].map(read).concat()))
            }
        };
        [vec![command(&["SELECT", &database.to_string()])], requests].concat()
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let Some(connection) = self.connections.get_mut(&client).filter(|it| it.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else {
            if let Some(pending) = self.connections.remove(&client).and_then(|it| it.pending) {
                self.record(&pending, world.now_us, Outcome::Unknown);
            }
            return;
        };
        connection.input.extend_from_slice(&bytes);
        while let Some((answer, length)) = replies::parse(&connection.input) {
            connection.input.drain(..length);
            connection.pending.as_mut().expect("a reply that nobody waits for").replies -= 1;
            if let Some(pending) = connection.pending.take_if(|pending| pending.replies == 0) {
                world.tell(|| format!("client {client} receives {answer:?}"));
                let outcome = match answer {
                    Answer::Error(text) if pending.chore == Rename && text == "ERR no such key" => Outcome::NotApplied,
                    // Errors mean what they mean for any other write.
                    answer => workload::outcome(&Action::DeleteAll, answer),
                };
                return self.record(&pending, world.now_us, outcome);
            }
        }
    }

    fn record(&mut self, &Pending { chore, value, start_us, is_final, .. }: &Pending, end_us: u64, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Done(reply) => {
                *self.done.entry(chore).or_default() += 1;
                Outcome::Done(self.interpret(chore, value, &reply))
            }
            other => other,
        };
        if let Some(reads) = self.final_reads.as_mut().filter(|_| is_final && matches!(outcome, Outcome::Done(_))) {
            reads.pop();
        }
        match chore {
            Refill => self.refills.push(Operation::strong(value, start_us, end_us, Register::Set(value), outcome)),
            Census => self.refills.push(Operation::strong(value, start_us, end_us, Register::Get, outcome)),
            Append(pair) | Swap(pair @ COUNTED) => {
                self.lists[pair].push(Operation::strong(value, start_us, end_us, Set::Add(value), outcome));
            }
            Audit(pair) => self.lists[pair].push(Operation::strong(value, start_us, end_us, Set::Read, outcome)),
            Rename | Swap(_) => {}
        }
    }

    /// Checks that a reply is consistent in itself, and returns what a plain register or set would have replied.
    fn interpret(&self, chore: Chore, value: u64, reply: &Reply) -> Reply {
        match (chore, reply.list().unwrap_or_default()) {
            (Census, census) => self.value_of_tokens(census),
            (Refill, [.., size, keys, values]) => {
                let found = self.value_of_tokens(&[size, keys, values].map(Reply::clone));
                assert_eq!(found, Reply::text(value), "a refill does not see its own writes");
                Reply::text("OK")
            }
            (Audit(_), [_, left_swaps, left, _, right_swaps, right]) => {
                // Each swap increments the left counter and then moves it to the right.
                let [left_swaps, right_swaps] = [left_swaps, right_swaps].map(|swaps| swaps.number().unwrap_or(0));
                assert!(matches!(right_swaps - left_swaps, 0 | 1), "a swap was lost or repeated: {reply:?}");
                joined(&[left.clone(), right.clone()])
            }
            (Append(_) | Swap(COUNTED), _) => Reply::Number(1),
            _ => {
                assert_eq!(*reply, Reply::text("OK"), "{chore:?}");
                reply.clone()
            }
        }
    }

    /// The value that all tokens have in a census, or nil if the database is empty.
    fn value_of_tokens(&self, census: &[Reply]) -> Reply {
        let [size, Reply::List(keys), Reply::List(values)] = census else { panic!("no census: {census:?}") };
        let names = self.names.concat();
        let found: Vec<_> = names.iter().zip(values).filter(|(_, value)| **value != Reply::Nil).collect();
        let is_listed = found.iter().all(|(name, _)| keys.contains(&Reply::text(name)));
        assert!(is_listed && keys.len() == found.len(), "KEYS and MGET disagree: {census:?}");
        assert_eq!(*size, Reply::Number(found.len() as i64), "DBSIZE and MGET disagree: {census:?}");
        let Some((_, value)) = found.first() else { return Reply::Nil };
        let is_once = values.chunks(2).all(|token| (token[0] == Reply::Nil) != (token[1] == Reply::Nil));
        assert!(is_once, "a token is missing or exists twice: {census:?}");
        assert!(found.iter().all(|(_, other)| other == value), "a part of a refill is visible: {census:?}");
        (*value).clone()
    }
}

/// The whole databases in the data shard at this index.
fn whole_databases(catalog: &Catalog, shard: usize) -> Vec<u8> {
    let is_there = |home: Slot| catalog.owner(home).id == catalog.data_shards()[shard].id;
    (0..16).filter(|number| SPREAD.selection(*number).database.home().is_some_and(is_there)).collect()
}

fn multi(lines: &[String]) -> Vec<Vec<u8>> {
    let queued = lines.iter().map(|line| bytes_of(&words(line)));
    [command(&["MULTI"])].into_iter().chain(queued).chain([command(&["EXEC"])]).collect()
}

/// Commands as a transaction or as a script.
fn atomically(lines: &[String], random: &mut Random) -> Vec<Vec<u8>> {
    if random.per_mille(500) {
        return multi(lines);
    }
    vec![bytes_of(&[&["EVAL", SCRIPT, "0"].map(str::to_owned)[..], lines].concat())]
}
