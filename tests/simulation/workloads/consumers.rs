//! One stream with producers, the consumers of a group, and followers that wait for what comes after `$`.
//!
//! At the end, the stream must hold every acknowledged entry once, in time order. The group must have received each
//! entry once and in order, and an entry that no consumer saw must be pending for a consumer whose reply was lost. A
//! follower that was seen blocked on a shard must receive the very next entry.

use std::collections::{BTreeMap, BTreeSet};

use pontoon::keyspace::{Read, ReadAt};
use pontoon::protocol::resp::request::{Args, parse_array};
use pontoon::topology::{LogTime, Selection};

use super::subscribers::text;
use crate::checkers::history::{NEVER, Reply};
use crate::replies::{self, Answer};
use crate::streams::{Host, Parcel, StreamId};
use crate::workload::{Key, command, tags};
use crate::world::{Due, World};

/// The numbers of these clients begin here.
pub const FIRST: usize = 2_000;
const SERVED_WITHIN_US: u64 = 6_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Producer,
    Consumer,
    Follower,
    /// It reads every entry, by the ID of the last one that it got.
    Reader,
}

const ROLES: [Role; 8] = {
    use Role::*;
    [Producer, Producer, Consumer, Consumer, Follower, Follower, Follower, Reader]
};

/// An entry's id, and the number of the `XADD` that made it.
type Entry = ((u64, u64), usize);

#[derive(Debug)]
struct Added {
    start_us: u64,
    end_us: u64,
    id: Option<(u64, u64)>,
    is_refused: bool,
}

/// What a reply is awaited for.
#[derive(Debug)]
enum Asked {
    Group,
    Add(usize),
    Delivery,
    Acknowledgment,
    /// `mark`: a key that no other request names. `next`: how many entries there were when a replica was first seen to hold it.
    Next {
        mark: String,
        next: Option<usize>,
    },
}

#[derive(Debug, Default)]
struct Connection {
    stream: StreamId,
    input: Vec<u8>,
    asked: Option<Asked>,
    has_group: bool,
    unacknowledged: Vec<String>,
    /// What its `XREAD`s have returned.
    read: Vec<Entry>,
}

#[derive(Default)]
pub struct Consumers {
    key: Option<Key>,
    connections: BTreeMap<usize, Connection>,
    added: Vec<Added>,
    /// By the consumer's name, which is its connection's. A connection ends with its first error.
    delivered: BTreeMap<String, Vec<Entry>>,
    /// Consumers that may have been sent what they never got.
    unsure: BTreeSet<String>,
    /// What followers got, and where that had to begin.
    followed: Vec<(Option<usize>, Vec<Entry>)>,
    marks: usize,
}

impl Consumers {
    pub fn start(&mut self, world: &mut World) {
        let place = world.random.below(tags().count());
        let (kind, tag) = tags().nth(place).expect("one of them");
        self.key = Some(Key {
            kind,
            place,
            name: format!("{{{tag}}}:stream"),
            database: 0,
            is_apart: false,
            has_large_values: false,
        });
        (0..ROLES.len()).for_each(|number| world.schedule(200_000, Due::Client { client: FIRST + number }));
    }

    /// How many entries consumers and followers have got.
    pub fn received(&self) -> usize {
        self.delivered.values().chain(self.followed.iter().map(|(_, entries)| entries)).map(Vec::len).sum()
    }

    pub fn act(&mut self, world: &mut World, client: usize) {
        let (role, key) = (ROLES[client - FIRST], &self.key.as_ref().expect("it was started").name);
        let pause_us = world.random.within(1_000, if role == Role::Producer { 250_000 } else { 40_000 });
        world.schedule(pause_us, Due::Client { client });
        let Some(connection) = self.connections.get_mut(&client) else { return self.connect(world, client) };
        let (line, asked) = match (&mut connection.asked, role) {
            (Some(Asked::Next { mark, next: next @ None }), _) => return *next = length_while_held(world, key, mark),
            (Some(_), _) => return,
            _ if !connection.has_group => (format!("XGROUP CREATE {key} g 0 MKSTREAM"), Asked::Group),
            (None, Role::Producer) => {
                let number = self.added.len();
                self.added.push(Added { start_us: world.now_us, end_us: NEVER, id: None, is_refused: false });
                (format!("XADD {key} * number {number}"), Asked::Add(number))
            }
            (None, Role::Consumer) if !connection.unacknowledged.is_empty() => {
                let ids = std::mem::take(&mut connection.unacknowledged).join(" ");
                (format!("XACK {key} g {ids}"), Asked::Acknowledgment)
            }
            (None, Role::Consumer) => {
                let (name, count, ms) = (connection.name(), world.random.within(1, 3), world.random.within(1, 500));
                self.unsure.insert(name.clone());
                (format!("XREADGROUP GROUP g {name} COUNT {count} BLOCK {ms} STREAMS {key} >"), Asked::Delivery)
            }
            (None, Role::Follower) => {
                self.marks += 1;
                let mark = format!("{key}:{}", self.marks);
                (format!("XREAD BLOCK 0 STREAMS {key} {mark} $ $"), Asked::Next { mark, next: None })
            }
            (None, Role::Reader) => {
                let (ms, sequence) = connection.read.last().map_or((0, 0), |entry| entry.0);
                let asked = Asked::Next { mark: String::new(), next: Some(connection.read.len()) };
                (format!("XREAD COUNT 3 BLOCK 0 STREAMS {key} {ms}-{sequence}"), asked)
            }
        };
        world.tell(|| format!("client {client} says {line}"));
        world.send_bytes(connection.stream, 0, command(&line.split(' ').collect::<Vec<_>>()));
        connection.asked = Some(asked);
    }

    fn connect(&mut self, world: &mut World, client: usize) {
        let proxy = world.random.below(world.proxies.len());
        if world.proxies[proxy].running.is_some() {
            let stream = world.open_stream(Host::Client(client), Host::Proxy(proxy));
            self.connections.insert(client, Connection { stream, ..Connection::default() });
        }
    }

    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        let Some(connection) = self.connections.get_mut(&client).filter(|it| it.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else { return drop(self.connections.remove(&client)) };
        connection.input.extend_from_slice(&bytes);
        let Some((answer, length)) = replies::parse(&connection.input) else { return };
        assert_eq!(length, std::mem::take(&mut connection.input).len(), "more than one reply");
        world.tell(|| format!("client {client} hears {answer:?}"));
        match (connection.asked.take().expect("a reply that nobody waits for"), answer) {
            (Asked::Group, Answer::Error(text)) if text.starts_with("BUSYGROUP") => connection.has_group = true,
            (asked, Answer::Error(text)) => {
                // Its proxy may not have learned the feature level yet.
                let is_refused =
                    ["UNAVAILABLE", "OOM", "ERR unknown command"].iter().any(|code| text.starts_with(code));
                assert!(is_refused || text.starts_with("TIMEOUT"), "{asked:?} is answered by an error: {text}");
                match asked {
                    Asked::Add(number) => self.added[number].is_refused = is_refused,
                    Asked::Delivery if is_refused => _ = self.unsure.remove(&connection.name()),
                    _ => {}
                }
                world.close_end(stream, 0);
                self.connections.remove(&client);
            }
            (Asked::Group | Asked::Acknowledgment, Answer::Value(_)) => connection.has_group = true,
            (Asked::Add(number), Answer::Value(id)) => {
                (self.added[number].id, self.added[number].end_us) = (Some(id_of(&id)), world.now_us);
            }
            (Asked::Delivery, Answer::Value(reply)) => {
                let entries = entries_read(&reply);
                connection.unacknowledged.extend(entries.iter().map(|((ms, sequence), _)| format!("{ms}-{sequence}")));
                self.unsure.remove(&connection.name());
                self.delivered.entry(connection.name()).or_default().extend(entries);
            }
            (Asked::Next { next, .. }, Answer::Value(reply)) => {
                let entries = entries_read(&reply);
                assert!(!entries.is_empty(), "a read without a timeout has returned nothing");
                connection.read.extend(&entries);
                self.followed.push((next, entries));
            }
        }
    }

    /// Whether the only waiting clients are followers with nothing to read. This must hold soon after `stopped_us`.
    pub fn are_served(&self, world: &World, stopped_us: u64) -> bool {
        let acknowledged = self.added.iter().filter(|added| added.id.is_some()).count();
        let owed = self.connections.values().find(|connection| match &connection.asked {
            Some(Asked::Next { next, .. }) => next.is_some_and(|next| next < acknowledged),
            asked => asked.is_some(),
        });
        assert!(owed.is_none() || world.now_us < stopped_us + SERVED_WITHIN_US, "never answered: {owed:?}");
        owed.is_none()
    }

    /// Checks the results against the replicas' final state, which `ask` reads.
    pub fn check(&self, ask: impl Fn(&Key, &[&str]) -> Reply) {
        let Some(key) = self.key.as_ref().filter(|_| !self.added.is_empty()) else { return };
        let all = entries(&ask(key, &["XRANGE", &key.name, "-", "+"]));
        self.check_entries(&all);
        let place = |entry: &Entry| all.binary_search(entry).unwrap_or_else(|_| panic!("{entry:?} is in no stream"));
        for (next, entries) in &self.followed {
            let first = next.unwrap_or_else(|| place(&entries[0]));
            assert!(all[first..].starts_with(entries), "a follower missed {:?}: it got {entries:?}", all.get(first));
        }
        let mut owners = BTreeMap::new();
        for (name, entries) in &self.delivered {
            assert!(entries.is_sorted(), "{name} got its entries out of order: {entries:?}");
            for entry in entries {
                assert_eq!(owners.insert(place(entry), name.clone()), None, "{entry:?} was delivered twice");
            }
        }
        for pending in list(&ask(key, &["XPENDING", &key.name, "g", "-", "+", "1000000"])) {
            let [id, name, _, count] = list(pending) else { panic!("{pending:?} is not pending") };
            let (at, name) = (all.partition_point(|entry| entry.0 < id_of(id)), text(name).to_owned());
            assert_eq!(count.number(), Some(1), "{pending:?} was delivered twice");
            match owners.insert(at, name.clone()) {
                Some(owner) => assert_eq!(owner, name, "{pending:?} was delivered twice"),
                None => assert!(self.unsure.contains(&name), "{pending:?} was lost on its way"),
            }
        }
        let skipped = (0..owners.len()).find(|at| !owners.contains_key(at));
        assert_eq!(skipped.map(|at| all[at]), None, "the group has passed over an entry");
    }

    fn check_entries(&self, all: &[Entry]) {
        assert!(all.is_sorted_by(|one, next| one.0 < next.0), "ids go back: {all:?}");
        let (mut ids, mut latest_start_us) = (BTreeMap::new(), 0);
        for (id, number) in all {
            let added = &self.added[*number];
            assert!(ids.insert(*number, *id).is_none(), "an entry was added twice: {added:?}");
            assert!(!added.is_refused, "an entry that was refused is there: {added:?}");
            assert!(added.end_us >= latest_start_us, "an entry is behind a later one: {added:?}");
            latest_start_us = latest_start_us.max(added.start_us);
        }
        for (number, added) in self.added.iter().enumerate().filter(|(_, added)| added.id.is_some()) {
            assert_eq!(ids.get(&number), added.id.as_ref(), "an acknowledged entry is lost: {added:?}");
        }
    }
}

impl Connection {
    fn name(&self) -> String {
        format!("{:?}", self.stream).replace(' ', "")
    }
}

/// The length of the stream at a replica at which somebody waits for `mark`, if there is one.
fn length_while_held(world: &World, key: &str, mark: &str) -> Option<usize> {
    let (request, mut spans) = (command(&["XLEN", key]), Vec::new());
    parse_array(&request, &mut spans).expect("a request");
    let at = ReadAt::new(LogTime(0), Selection::DEFAULT);
    let running = world.members.iter().filter_map(|member| member.running.as_ref());
    running.flat_map(|running| running.replicas()).find_map(|replica| {
        let keyspace = replica.keyspace().filter(|it| it.is_awaited(at.selection.database, mark.as_bytes()))?;
        // The stream grows past a waiter that is detached.
        let keyspace = Some(keyspace).filter(|it| it.detached_count() == 0)?;
        let mut out = Vec::new();
        let is_answered = crate::tiering::read(keyspace, Args::new(&request, &spans), at, &mut out) == Read::Answered;
        pontoon::protocol::resp::reply_scan::integer(&out).filter(|_| is_answered).map(|length| length as usize)
    })
}

/// Of a reply to `XREAD` or `XREADGROUP`.
fn entries_read(reply: &Reply) -> Vec<Entry> {
    reply.list().map_or_else(Vec::new, |streams| entries(&list(&streams[0])[1]))
}

fn entries(reply: &Reply) -> Vec<Entry> {
    let number = |fields: &Reply| list(fields)[1].value().expect("a number") as usize;
    list(reply).iter().map(list).map(|entry| (id_of(&entry[0]), number(&entry[1]))).collect()
}

fn id_of(reply: &Reply) -> (u64, u64) {
    let (ms, sequence) = text(reply).split_once('-').expect("an id");
    (ms.parse().expect("a time"), sequence.parse().expect("a sequence"))
}

fn list(reply: &Reply) -> &[Reply] {
    reply.list().unwrap_or_else(|| panic!("{reply:?} is no list"))
}
