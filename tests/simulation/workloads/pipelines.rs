//! Order across shards. Each connection of a writer increments its own *ring* of counters, which are in different slots, in turn.
//!
//! If its pipelines keep their order, no counter is ever ahead of the one before it. Readers check that by reading a ring backwards, in a
//! pipeline too. Each reply also shows that its increment ran exactly once.
//!
//! The readers at `all` also overwrite, delete and read one shared *trio* of keys, each time with one command. Its values are always equal.

use std::collections::{BTreeMap, VecDeque};

use crate::checkers::history::Reply;
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workload::{command, tags};
use crate::world::{Due, World};

/// The numbers of these clients begin here: a writer at limit 4, one at `all`, and the readers.
pub const FIRST: usize = 4_500;
const WRITERS: usize = 2;
const READERS: usize = 4;
/// The readers from this one on read a ring several times in one pipeline, so that their reads are checked.
const FIRST_READER_AT_ALL: usize = FIRST + WRITERS + 2;
const COUNTERS: usize = 4;
const SCRIPT: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";

struct Ring {
    keys: [String; COUNTERS],
    is_all: bool,
    /// The increments that were sent, and how many of them are promised their order.
    sent: usize,
    promised: usize,
    /// The first increment that was seen without the one before it.
    early: Option<usize>,
}

impl Ring {
    /// The key and the reply of the next increment.
    fn advance(&mut self) -> (String, Reply) {
        let next = (self.keys[self.sent % COUNTERS].clone(), Reply::Number((self.sent / COUNTERS + 1) as i64));
        self.sent += 1;
        next
    }

    /// `counts` were read from the last to the first.
    fn observe(&mut self, counts: &[usize]) {
        let ahead = (1..COUNTERS).filter(|at| counts[*at] > counts[at - 1]);
        self.early = ahead.map(|at| counts[at - 1] * COUNTERS + at).chain(self.early).min();
    }
}

enum Expected {
    Exactly(Reply),
    /// A count that a reader asked for.
    Count,
    /// The values of the trio.
    Equal,
    Any,
}

fn trio() -> Vec<String> {
    let tags = Vec::from_iter(tags().map(|(_, tag)| tag));
    Vec::from_iter([0, tags.len() / 2, tags.len() - 1].map(|at| format!("{{{}}}:trio", tags[at])))
}

struct Connection {
    stream: StreamId,
    ring: usize,
    input: Vec<u8>,
    due: VecDeque<Expected>,
    counts: Vec<usize>,
}

impl Connection {
    /// The guarantee excepts a pipeline that its proxy accepted before it learned of a second shard.
    fn is_covered(&self, world: &World) -> bool {
        !world.read_with_one_shard.contains(&self.stream) || world.catalog.data_shards().len() == 1
    }

    fn ask(&mut self, out: &mut Vec<u8>, words: &[&str], reply: Expected) {
        out.extend(command(words));
        self.due.push_back(reply);
    }

    /// `value` is new.
    fn use_trio(&mut self, out: &mut Vec<u8>, kind: usize, value: &str) {
        let keys = trio();
        let (name, expected) = match kind {
            0 => ("DEL", Expected::Any),
            1..4 => ("MSET", Expected::Exactly(Reply::text("OK"))),
            _ => ("MGET", Expected::Equal),
        };
        let mut words = vec![name];
        for key in &keys {
            words.push(key);
            words.extend((name == "MSET").then_some(value));
        }
        self.ask(out, &words, expected);
    }

    fn increment(&mut self, out: &mut Vec<u8>, ring: &mut Ring, kind: usize) {
        let (first, reply) = ring.advance();
        if kind > 1 {
            return self.ask(out, &["INCR", &first], Expected::Exactly(reply));
        }
        let (second, other) = ring.advance();
        let both = Expected::Exactly(Reply::List(vec![reply, other]));
        if kind == 0 {
            return self.ask(out, &["EVAL", SCRIPT, "2", &first, &second], both);
        }
        self.ask(out, &["MULTI"], Expected::Exactly(Reply::text("OK")));
        for key in [first, second] {
            self.ask(out, &["INCR", &key], Expected::Exactly(Reply::text("QUEUED")));
        }
        self.ask(out, &["EXEC"], both);
    }
}

#[derive(Default)]
pub struct Pipelines {
    rings: Vec<Ring>,
    connections: BTreeMap<usize, Connection>,
}

fn count_in(reply: &Reply) -> usize {
    reply.value().unwrap_or(0) as usize
}

impl Pipelines {
    pub fn start(world: &mut World) {
        (0..WRITERS + READERS).for_each(|number| world.schedule(200_000, Due::Client { client: FIRST + number }));
    }

    /// How many increments were checked.
    pub fn ordered(&self) -> usize {
        self.rings.iter().map(|ring| ring.promised).sum()
    }

    pub fn is_idle(&self) -> bool {
        self.connections.values().all(|connection| connection.due.is_empty())
    }

    pub fn act(&mut self, world: &mut World, client: usize, is_stopped: bool) {
        if is_stopped {
            return;
        }
        let pause_us = world.random.within(10_000, 150_000);
        world.schedule(pause_us, Due::Client { client });
        let watched = self.connections.get(&(FIRST + client % WRITERS)).map(|writer| writer.ring);
        let Some(connection) = self.connections.get_mut(&client) else { return self.connect(world, client) };
        let Some(number) = watched.filter(|_| connection.due.is_empty()) else { return };
        connection.ring = number;
        world.read_with_one_shard.remove(&connection.stream);
        let ring = &mut self.rings[number];
        let mut out = Vec::new();
        if client < FIRST + WRITERS {
            for _ in 0..world.random.within(2, if ring.is_all { 14 } else { 4 }) {
                connection.increment(&mut out, ring, world.random.below(8));
            }
        } else if client >= FIRST_READER_AT_ALL && world.random.per_mille(500) {
            for number in 0..world.random.within(1, 5) {
                connection.use_trio(&mut out, world.random.below(8), &format!("{client}:{}:{number}", world.now_us));
            }
        } else {
            let times = if client >= FIRST_READER_AT_ALL { 3 } else { 1 };
            let keys = ring.keys.iter().rev().cycle().take(times * COUNTERS);
            keys.for_each(|key| connection.ask(&mut out, &["GET", key], Expected::Count));
        }
        world.tell(|| format!("client {client} sends {}", out.escape_ascii()));
        world.send_bytes(connection.stream, 0, out);
    }

    fn connect(&mut self, world: &mut World, client: usize) {
        let proxy = world.random.below(world.proxies.len());
        if world.proxies[proxy].running.is_none() {
            return;
        }
        let ring = self.rings.len();
        let is_all = client == FIRST + 1;
        if client < FIRST + WRITERS {
            let mut tags: Vec<String> = tags().map(|(_, tag)| tag).collect();
            let keys =
                std::array::from_fn(|_| format!("{{{}}}:ring{ring}", tags.remove(world.random.below(tags.len()))));
            self.rings.push(Ring { keys, is_all, sent: 0, promised: 0, early: None });
        }
        let stream = world.open_stream(Host::Client(client), Host::Proxy(proxy));
        let mut connection = Connection { stream, ring, input: Vec::new(), due: VecDeque::new(), counts: Vec::new() };
        let mut out = Vec::new();
        let limit = if is_all || client >= FIRST_READER_AT_ALL { "all" } else { "4" };
        for setting in [["CLIENT", "ORDER", limit], ["CLIENT", "READS", "strong"]] {
            connection.ask(&mut out, &setting, Expected::Exactly(Reply::text("OK")));
        }
        world.send_bytes(stream, 0, out);
        self.connections.insert(client, connection);
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let Some(connection) = self.connections.get_mut(&client).filter(|it| it.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else { return drop(self.connections.remove(&client)) };
        connection.input.extend_from_slice(&bytes);
        while let Some((answer, used)) = replies::parse(&connection.input) {
            connection.input.drain(..used);
            world.tell(|| format!("client {client} receives {answer:?}"));
            match (answer, connection.due.pop_front().expect("a reply without a request")) {
                (Answer::Value(reply), Expected::Exactly(due)) => assert_eq!(reply, due, "ring {}", connection.ring),
                (Answer::Value(reply), Expected::Count) => connection.counts.insert(0, count_in(&reply)),
                (Answer::Value(reply), Expected::Equal) => {
                    let is_whole = matches!(&reply, Reply::List(values) if values.len() == 3 && values.iter().all(|it| *it == values[0]));
                    assert!(is_whole, "`MGET` shows a part of a command: {reply:?}");
                }
                (Answer::Value(_), Expected::Any) => {}
                (Answer::Error(error), _) => {
                    // Only at `all` does the promise outlast a failure. Other errors, such as a full disk, leave a gap.
                    let is_outage = error.starts_with("TIMEOUT") || error.starts_with("UNAVAILABLE");
                    if client == FIRST + 1 && is_outage && connection.is_covered(world) {
                        self.rings[connection.ring].promised = self.rings[connection.ring].sent;
                    }
                    world.close_end(stream, 0);
                    return drop(self.connections.remove(&client));
                }
            }
        }
        if connection.due.is_empty() && !connection.is_covered(world) {
            world.close_end(stream, 0);
            self.connections.remove(&client);
        } else if connection.due.is_empty() && !connection.counts.is_empty() {
            let counts = std::mem::take(&mut connection.counts);
            counts.as_chunks::<COUNTERS>().0.iter().for_each(|counts| self.rings[connection.ring].observe(counts));
        } else if client < FIRST + WRITERS && connection.due.is_empty() {
            self.rings[connection.ring].promised = self.rings[connection.ring].sent;
        }
    }

    /// `ask` reads the final state.
    pub fn check(&mut self, ask: impl Fn(&[&str]) -> Reply) {
        let values = Vec::from_iter(trio().iter().map(|key| ask(&["GET", key])));
        assert!(values.iter().all(|it| *it == values[0]), "a command has taken effect in part: {values:?}");
        for ring in &mut self.rings {
            ring.observe(&ring.keys.each_ref().map(|key| count_in(&ask(&["GET", key]))));
            let early = ring.early.filter(|early| *early < ring.promised);
            assert_eq!(early, None, "an increment of {:?} took effect before the one ahead of it", ring.keys);
        }
    }
}
