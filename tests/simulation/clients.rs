//! Simulated clients and the history of their operations.
//!
//! A client has one connection to a proxy. It pipelines a few requests, sometimes sends more before those are answered,
//! waits for all replies, and then pauses. It never retries a write. When its connection ends, the unanswered requests
//! have unknown outcomes, and the client reconnects to any proxy as a new session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pontoon::protocol::errors;

use super::checkers::history::{Level, NEVER, Outcome};
use super::random::Random;
use super::replies;
use super::streams::{Host, Parcel, StreamId};
use super::workload::{self, Action, Key, Keys, Mood, Wish, command};
use super::workloads::consumers::{self, Consumers};
use super::workloads::cross_shard;
use super::workloads::housekeepers::{self, Housekeepers};
use super::workloads::payers::{self, Payers};
use super::workloads::pipelines::{self, Pipelines};
use super::workloads::searchers::{self, Searchers};
use super::workloads::subscribers::{self, Listeners};
use super::workloads::takers::{self, Takers};
use super::workloads::workers::{self, Staff};
use super::world::{Due, World};

/// How long after its deadline a request may be answered. Covers the node's own deadline, the return trip and ticks.
const GRACE_US: u64 = 2_500_000;
/// How long a cross-shard wait retries a pop that it has sent (docs/guarantees.md).
const SENT_POP_US: u64 = 25_000_000;
/// How many requests go out at once at most.
const PIPELINE_MAX: u64 = 6;
/// The number of the client whose connections a scenario drives itself.
pub const SCRIPTED: usize = 6_000;

#[derive(Clone, Debug)]
pub struct Operation {
    /// The connection that it went over, counted over all clients.
    pub session: u64,
    pub keys: Vec<usize>,
    pub action: Action,
    pub level: Level,
    pub start_us: u64,
    pub end_us: u64,
    /// None while it waits.
    pub outcome: Option<Outcome>,
    /// How many of its requests may be sent alone, so that the deadlines of later ones start only when they are
    /// answered.
    turns: u64,
    /// The operation before it that was unanswered when it was sent. Its deadline counts from that answer.
    behind: Option<u64>,
    proxy: usize,
}

struct Connection {
    stream: StreamId,
    proxy: usize,
    session: u64,
    level: Level,
    database: u8,
    input: Vec<u8>,
    /// The operations under way, and how many replies to each are missing.
    waiting: VecDeque<(Option<u64>, usize)>,
    mood: Mood,
    /// The place (hash tag) for which it sends more requests without waiting for replies.
    follow_up: Option<usize>,
    /// Members of sets that were added here.
    added: Vec<(usize, u64)>,
}

pub struct Clients {
    pub keys: Keys,
    pub listeners: Listeners,
    pub consumers: Consumers,
    pub staff: Staff,
    pub takers: Takers,
    pub pipelines: Pipelines,
    pub payers: Payers,
    pub searchers: Searchers,
    pub housekeepers: Housekeepers,
    /// The unread input of each open connection of [`SCRIPTED`].
    pub scripted: BTreeMap<StreamId, Vec<u8>>,
    clients: Vec<Option<Connection>>,
    /// By id, from one on.
    pub operations: Vec<Operation>,
    sessions: u64,
    think_max_us: u64,
    /// A start time, and the places whose keys have accepted no write since then. `None` while this is not tracked.
    wanted: Option<(u64, BTreeSet<usize>)>,
    pub stopped: bool,
}

impl Clients {
    pub fn new(world: &mut World, count: usize, think_max_us: u64) -> Self {
        (0..count).for_each(|client| world.schedule(200_000, Due::Client { client }));
        Self {
            keys: Keys::new(&mut world.random, &world.catalog, world.tiering.is_on),
            clients: (0..count).map(|_| None).collect(),
            operations: Vec::new(),
            sessions: 0,
            listeners: Listeners::default(),
            consumers: Consumers::default(),
            staff: Staff::default(),
            takers: Takers::default(),
            pipelines: Pipelines::default(),
            payers: Payers::default(),
            searchers: Searchers::default(),
            housekeepers: Housekeepers::default(),
            scripted: BTreeMap::new(),
            think_max_us,
            wanted: None,
            stopped: false,
        }
    }

    /// Whether all requests have been answered.
    pub fn idle(&self) -> bool {
        self.clients.iter().flatten().all(|connection| connection.waiting.is_empty())
    }

    /// Requires every key to accept a write from now on.
    pub fn want_all(&mut self, now_us: u64) {
        self.wanted = Some((now_us, (0..self.keys.places()).collect()));
    }

    /// The tags whose keys have not accepted a write yet.
    pub fn still_wanted(&self) -> Vec<&str> {
        let names = workload::tags().count();
        let wanted = self.wanted.iter().flat_map(|(_, wanted)| wanted.iter());
        wanted.filter(|place| **place < names).map(|place| self.keys.all[*place].name.as_str()).collect()
    }

    /// A client does the next thing.
    pub fn act(&mut self, world: &mut World, client: usize) {
        if client >= searchers::FIRST {
            return self.searchers.act(world, client, self.stopped);
        }
        if client >= housekeepers::FIRST {
            return self.housekeepers.act(world, client);
        }
        if client >= payers::FIRST {
            return self.payers.act(world, client, self.stopped);
        }
        if client >= pipelines::FIRST {
            return self.pipelines.act(world, client, self.stopped);
        }
        if client >= takers::FIRST {
            return self.takers.act(world, client, self.stopped);
        }
        if client >= workers::FIRST {
            return self.staff.act(world, client);
        }
        if client >= subscribers::FIRST {
            return if self.stopped {
            } else if client >= consumers::FIRST {
                self.consumers.act(world, client)
            } else {
                self.listeners.act(world, client)
            };
        }
        let waits = self.clients[client].as_ref().is_some_and(|connection| !connection.waiting.is_empty());
        let follow_up = self.clients[client].as_mut().and_then(|connection| connection.follow_up.take());
        if self.stopped || waits && follow_up.is_none() {
            return;
        }
        if self.clients[client].is_none() && !self.connect(world, client) {
            let again = world.random.within(5_000, 100_000);
            return world.schedule(again, Due::Client { client });
        }
        let count = if world.random.per_mille(250) { world.random.within(2, PIPELINE_MAX) } else { 1 };
        // Reads and writes of the same key reveal the most about ordering.
        let mood = self.clients[client].as_ref().expect("connected").mood;
        let is_of_one_key = count > 1 && world.random.per_mille(500);
        let place = follow_up.or_else(|| is_of_one_key.then(|| self.keys.any_place(&mut world.random, mood)));
        let mut bytes = Vec::new();
        // A request pipelined behind a blocking command would not be processed.
        let blocks = (0..count).any(|_| self.ask(world, client, &mut bytes, place));
        let connection = self.clients[client].as_mut().expect("connected");
        if is_of_one_key && follow_up.is_none() && !blocks && world.random.per_mille(600) {
            connection.follow_up = place;
            let soon = world.random.within(100, 2_000);
            world.schedule(soon, Due::Client { client });
        }
        world.send_bytes(connection.stream, 0, bytes);
    }

    fn connect(&mut self, world: &mut World, client: usize) -> bool {
        let proxy = world.random.below(world.proxies.len());
        if world.proxies[proxy].running.is_none() {
            return false;
        }
        let stream = world.open_stream(Host::Client(client), Host::Proxy(proxy));
        let level = match world.random.below(10) {
            0..4 => Level::Strong,
            4..8 => Level::Session,
            _ => Level::Any,
        };
        self.sessions += 1;
        world.send_bytes(stream, 0, command(&["CLIENT", "READS", workload::level_name(level)]));
        self.clients[client] = Some(Connection {
            stream,
            proxy,
            session: self.sessions,
            level,
            database: 0,
            input: Vec::new(),
            waiting: [(None, 1)].into(),
            // A writer waits for a majority, so it cannot observe what happens without one.
            mood: if world.random.per_mille(300) { Mood::Read } else { Mood::Mixed },
            follow_up: None,
            added: Vec::new(),
        });
        true
    }

    /// Appends one operation's requests, for the `chosen` place or a random one. Returns whether the operation may
    /// block.
    fn ask(&mut self, world: &mut World, client: usize, bytes: &mut Vec<u8>, chosen: Option<usize>) -> bool {
        let connection = self.clients[client].as_mut().expect("connected");
        let id = self.operations.len() as u64 + 1;
        let place = self.wanted.as_ref().and_then(|(_, wanted)| pick(&mut world.random, wanted));
        let (place, mood) = match place {
            Some(place) => (place, Mood::Write),
            None => {
                (chosen.unwrap_or_else(|| self.keys.any_place(&mut world.random, connection.mood)), connection.mood)
            }
        };
        let behind = connection.waiting.iter().rev().find_map(|(id, _)| *id);
        let Wish { keys, action } = self.keys.wish(&mut world.random, place, id, &mut connection.added, mood);
        let session = connection.session;
        world.tell(|| format!("client {client} session {session} operation {id}: {action:?} of {keys:?}"));
        let names: Vec<&str> = keys.iter().map(|key| self.keys.all[*key].name.as_str()).collect();
        let is_script = world.catalog.spread == workload::SPREAD && names.len() == 1 && world.random.per_mille(150);
        let script = is_script.then(|| workload::script(&mut world.random));
        let key @ &Key { database, is_apart, .. } = &self.keys.all[keys[0]];
        let (request, replies) = if is_apart {
            cross_shard::requests(&action, key, (connection.level, session), &mut world.random)
        } else {
            action.requests(key, &names, script.as_deref())
        };
        if std::mem::replace(&mut connection.database, database) != database {
            bytes.extend(command(&["SELECT", &database.to_string()]));
            connection.waiting.push_back((None, 1));
        }
        bytes.extend(request);
        connection.waiting.push_back((Some(id), replies));
        let patience = action.waits_ms() * 1000 + world.deadline_us + GRACE_US;
        world.schedule(patience, Due::Patience { operation: id });
        let waits = action.waits_ms() > 0;
        // An atomic read has two tries before it goes to a coordinator, and each has a deadline of its own.
        let is_checked = matches!(action, Action::GetAll) && connection.level == Level::Strong && keys.len() > 1;
        self.operations.push(Operation {
            session: connection.session,
            keys,
            level: if action.is_write() { Level::Strong } else { connection.level },
            action,
            start_us: world.now_us,
            end_us: NEVER,
            outcome: None,
            turns: if is_apart || is_checked { 2 } else { is_script.into() },
            behind,
            proxy: connection.proxy,
        });
        waits
    }

    /// Handles input on a client's connection.
    pub fn hear(&mut self, world: &mut World, client: usize, stream: StreamId, parcel: Parcel) {
        if client == SCRIPTED {
            let Parcel::Bytes(bytes) = parcel else { return drop(self.scripted.remove(&stream)) };
            return self.scripted.entry(stream).or_default().extend(bytes);
        }
        if client >= searchers::FIRST {
            return self.searchers.hear(world, client, stream, parcel);
        }
        if client >= housekeepers::FIRST {
            return self.housekeepers.hear(world, client, stream, parcel);
        }
        if client >= payers::FIRST {
            return self.payers.hear(world, client, stream, parcel);
        }
        if client >= pipelines::FIRST {
            return self.pipelines.hear(world, client, stream, parcel);
        }
        if client >= takers::FIRST {
            return self.takers.hear(world, client, stream, parcel);
        }
        if client >= workers::FIRST {
            return self.staff.hear(world, client, stream, parcel);
        }
        if client >= consumers::FIRST {
            return self.consumers.hear(world, client, stream, parcel);
        }
        if client >= subscribers::FIRST {
            return self.listeners.hear(world, client, stream, parcel);
        }
        let Some(connection) = self.clients[client].as_mut().filter(|c| c.stream == stream) else { return };
        let Parcel::Bytes(bytes) = parcel else { return self.lose(world, client) };
        connection.input.extend_from_slice(&bytes);
        let mut used = 0;
        let mut answered = Vec::new();
        while let Some((answer, length)) = replies::parse(&connection.input[used..]) {
            used += length;
            let (id, missing) = connection.waiting.front_mut().expect("a reply that nobody waits for");
            *missing -= 1;
            if *missing == 0 {
                answered.push((*id, answer));
                connection.waiting.pop_front();
            }
        }
        connection.input.drain(..used);
        let done = connection.waiting.is_empty() && used > 0;
        for (id, answer) in answered {
            let Some(id) = id else {
                // A proxy that has not reached its cluster yet refuses `SELECT` and closes the connection.
                assert!(
                    !matches!(&answer, replies::Answer::Error(text) if !text.starts_with("UNAVAILABLE")),
                    "a connection is refused its setting: {answer:?}"
                );
                continue;
            };
            let operation = &self.operations[id as usize - 1];
            // The proxy retries until then, since its writes have IDs. If log time jumps, the shard forgets the IDs
            // early.
            let is_early = workload::says_unknown(&answer)
                && world.now_us < operation.start_us + world.deadline_us
                && world.clocks.true_until_us == NEVER
                && !world.clocks.set_during_start;
            assert!(
                !is_early,
                "at {} us: an unknown outcome before the deadline: {operation:?} {answer:?}",
                world.now_us
            );
            let is_unreadable = matches!(&answer, replies::Answer::Error(text) if text == errors::UNREADABLE);
            assert!(!is_unreadable || world.tiering.has_failed_reads, "no store has failed: {operation:?} {answer:?}");
            let (action, key) = (&operation.action, &self.keys.all[operation.keys[0]]);
            let outcome = if key.is_apart {
                cross_shard::outcome(action, key, answer)
            } else {
                workload::outcome(action, answer)
            };
            self.end(world, id, outcome);
        }
        if done {
            let think = world.random.within(500, self.think_max_us);
            world.schedule(think, Due::Client { client });
        }
    }

    /// Closes a client's connection, even with requests pending.
    pub fn leave(&mut self, world: &mut World, client: usize) {
        if let Some(connection) = &self.clients[client] {
            world.close_end(connection.stream, 0);
            self.lose(world, client);
        }
    }

    pub fn count(&self) -> usize {
        self.clients.len()
    }

    /// A client's connection is gone.
    fn lose(&mut self, world: &mut World, client: usize) {
        let Some(connection) = self.clients[client].take() else { return };
        for (id, _) in connection.waiting {
            id.into_iter().for_each(|id| self.end(world, id, Outcome::Unknown));
        }
        let again = world.random.within(5_000, 100_000);
        world.schedule(again, Due::Client { client });
    }

    /// Checks that an operation was answered in time, unless its proxy was unable to run.
    pub fn look_after(&mut self, world: &mut World, id: u64) {
        let operation = &self.operations[id as usize - 1];
        let proxy = &world.proxies[operation.proxy];
        if operation.outcome.is_some() {
            return;
        }
        // The preceding operation has its own check.
        let first_us =
            operation.behind.map_or(0, |before| self.operations[before as usize - 1].end_us.min(world.now_us));
        let start_us = operation.start_us.max(first_us) + operation.turns * world.deadline_us;
        if world.now_us < start_us + world.deadline_us + GRACE_US {
            return world
                .schedule(start_us + world.deadline_us + GRACE_US - world.now_us, Due::Patience { operation: id });
        }
        // A proxy waits for a read that may be slow as long as the node answers its heartbeats.
        let resumed_us = world.stalled_until_us + GRACE_US;
        if !operation.action.is_write() && world.now_us < resumed_us {
            return world.schedule(resumed_us - world.now_us, Due::Patience { operation: id });
        }
        // A deadline restarts when slow commands no longer delay the shard. The report of that may be held up by a stall.
        let delayed_us = world.delayed_us.filter(|at| at + GRACE_US >= operation.start_us);
        let restarted_us = delayed_us.map(|at| at.max(world.stalled_until_us) + world.deadline_us + GRACE_US);
        if let Some(due_us) = restarted_us.filter(|due_us| world.now_us < *due_us) {
            return world.schedule(due_us - world.now_us, Due::Patience { operation: id });
        }
        let is_cross_shard_wait = operation.action.waits_ms() > 0 && self.keys.all[operation.keys[0]].is_apart;
        let retried_us = world.pops_retried_until_us.get(&operation.proxy).filter(|_| is_cross_shard_wait);
        let popped_us = retried_us.map(|until_us| (start_us + SENT_POP_US).min(*until_us) + GRACE_US);
        if let Some(due_us) = popped_us.filter(|due_us| world.now_us < *due_us) {
            return world.schedule(due_us - world.now_us, Due::Patience { operation: id });
        }
        let excused = proxy.paused || proxy.hindered_us > operation.start_us;
        assert!(excused, "at {} us: operation {id} was never answered: {operation:?}", world.now_us);
        let again = if proxy.paused { GRACE_US } else { world.deadline_us + GRACE_US };
        let second = world.now_us > start_us + 4 * (world.deadline_us + GRACE_US) + 20_000_000;
        assert!(!second, "at {} us: operation {id} was never answered: {operation:?}", world.now_us);
        world.schedule(again, Due::Patience { operation: id });
    }

    fn end(&mut self, world: &mut World, id: u64, outcome: Outcome) {
        world.note(id ^ u64::from(matches!(outcome, Outcome::Done(_))));
        let operation = &mut self.operations[id as usize - 1];
        world.tell(|| format!("operation {id} ends: {outcome:?}"));
        operation.end_us = world.now_us;
        let done = matches!(outcome, Outcome::Done(_));
        operation.outcome = Some(outcome);
        if let Some((since_us, wanted)) = self.wanted.as_mut()
            && done
            && operation.action.is_write()
            && operation.start_us > *since_us
        {
            wanted.retain(|place| !operation.keys.iter().any(|key| self.keys.all[*key].place == *place));
        }
    }
}

fn pick(random: &mut Random, places: &BTreeSet<usize>) -> Option<usize> {
    if places.is_empty() { None } else { places.iter().nth(random.below(places.len())).copied() }
}
