//! The Pontoon side: drives the keyspace as a node does, with writes as encoded log entries and reads at the current
//! time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pontoon::keyspace::{Applied, Entry, ExecutionStart, Keyspace, Read, ReadAt, Recording, ScratchKeyspace};
use pontoon::protocol::command::resolve;
use pontoon::protocol::internal::pubsub::{Notice, event_messages, notices};
use pontoon::protocol::internal::request_body::RequestBody;
use pontoon::protocol::internal::transaction::{next_request, put, selected};
use pontoon::protocol::resp::request::{Args, parse_array, write_array};
use pontoon::topology::{Epoch, Level, LogTime, Selection, Slot, Spread};

use crate::across::{carry_out, owner};
use crate::cold::replica::{Habit, Replica, SEED};
use crate::support::has_disk;
use crate::twins;

pub struct Replay {
    replica: Replica,
    selection: Selection,
    /// Where requests over several shards are tried; none: there is one shard.
    bench: Option<ScratchKeyspace>,
    /// A keyspace that executes the same requests on forks.
    twin: Option<Keyspace>,
}

/// The wall clock that Redis has too.
#[allow(clippy::disallowed_methods, reason = "the oracle runs by the same clock")]
pub fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).as_millis() as u64
}

impl Replay {
    pub fn new() -> Self {
        let mut replica = if has_disk() {
            Replica::new(Habit::Eager, 0)
        } else {
            Replica::of(Keyspace::new(SEED), Habit::Resident, 0)
        };
        Slot::all().for_each(|slot| replica.keyspace.own(slot, Epoch(1)));
        replica.keyspace.rise(Level::NEWEST);
        replica.keyspace.set_recording(Recording { events: false, changes: false });
        // Numbers 0 and 2 are spread.
        Self { replica, selection: Spread(0b101).selection(0), bench: None, twin: None }
    }

    pub fn over_shards() -> Self {
        Self { bench: Some(ScratchKeyspace::default()), ..Self::new() }
    }

    pub fn with_twin(mut self) -> Self {
        let mut twin = Self::new().replica.keyspace;
        [&mut self.replica.keyspace, &mut twin]
            .into_iter()
            .for_each(|it| it.set_recording(Recording { events: true, changes: true }));
        Self { twin: Some(twin), ..self }
    }

    pub fn compare_with_twin(&self) {
        self.twin.iter().for_each(|twin| twins::compare_states(&self.replica.keyspace, twin));
    }

    fn is_cold(&self) -> bool {
        self.replica.habit == Habit::Eager
    }

    /// Drops every key from memory, if keys are kept on disk.
    fn cool(&mut self) {
        if self.is_cold() {
            self.replica.cool();
            drop(self.replica.keyspace.take_garbage());
        }
    }

    /// The reply to a request whose keys are in several shards; none: they are not, or it needs all keys.
    fn coordinate(&mut self, body: RequestBody<'_>, mut requests: &[u8], resp3: bool) -> Option<Vec<u8>> {
        let is_cold = self.is_cold();
        let (bench, selection, mut spans, mut slots) = (self.bench.as_mut()?, self.selection, Vec::new(), Vec::new());
        while let Some(request) = next_request(&mut requests, &mut spans) {
            resolve(Args::new(request, &spans)).ok().filter(|spec| !spec.is_beyond_locks(selection.database))?;
        }
        body.put_slots(selection, &mut spans, &mut slots);
        slots.iter().find(|slot| owner(**slot) != owner(slots[0]))?;
        let (body, is_transaction) = match body {
            RequestBody::Command(bytes) => (bytes.into(), false),
            RequestBody::Transaction(bytes) => (bytes.into(), true),
            _ => unreachable!("a command or a transaction"),
        };
        let start = ExecutionStart { body, is_transaction, selection, resp3, slots, seed: 1, date_us: 0 };
        let time = LogTime(wall_ms());
        let reply = carry_out(&mut self.replica.keyspace, bench, start.clone(), time, is_cold);
        if let Some(twin) = &mut self.twin {
            assert_eq!(carry_out(twin, bench, start, time, true), reply);
            twins::compare_notices(&mut self.replica.keyspace, twin);
        }
        Some(reply)
    }

    /// What brings a connection of the other side to the database that is selected here.
    pub fn select(&self) -> Vec<Vec<u8>> {
        vec![b"SELECT".to_vec(), self.selection.database.number().to_string().into()]
    }

    /// The reply to one command; `logged`: even if it is a read.
    pub fn run(&mut self, command: &[Vec<u8>], resp3: bool, logged: bool) -> Vec<u8> {
        self.cool();
        let (mut request, mut out) = (Vec::new(), Vec::new());
        write_array(&mut request, command.iter().map(Vec::as_slice));
        let mut spans = Vec::new();
        parse_array(&request, &mut spans).expect("a request of our own making");
        if let Some(selection) = selected(Args::new(&request, &spans), self.selection) {
            self.selection = selection;
            return b"+OK\r\n".to_vec();
        }
        if let Some(reply) = self.coordinate(RequestBody::Command(&request), &request, resp3) {
            return reply;
        }
        let (time, selection) = (LogTime(wall_ms()), self.selection);
        if logged || resolve(Args::new(&request, &spans)).ok().is_none_or(|spec| spec.is_write()) {
            let applied = self.apply(
                Entry::Write { seen: 0, selection, time, seed: 1, resp3, identity: None, request: &request },
                &mut out,
            );
            assert_eq!(applied, Applied::Reply);
            return out;
        }
        let at = ReadAt { clock: time, resp3, selection, is_weak: false };
        loop {
            let read;
            if self.is_cold() {
                (read, out) = self.replica.read(Args::new(&request, &spans), at);
            } else {
                read = self.replica.keyspace.read(Args::new(&request, &spans), at, &mut out);
            }
            match read {
                Read::Answered => {
                    self.twin.iter().for_each(|twin| twins::compare_read(twin, Args::new(&request, &spans), at, &out));
                    return out;
                }
                Read::Unsettled => drop(self.apply(Entry::Tick { time }, &mut out)),
                Read::NoSource => unreachable!("calls carry their sources"),
                Read::Missed => unreachable!("the replica fetches what a read misses"),
                Read::NotOwner(slot) => panic!("slot {slot} is owned"),
            }
        }
    }

    /// The reply to a transaction.
    pub fn exec(&mut self, watched: &[(&[u8], u64)], commands: &[Vec<Vec<u8>>], resp3: bool) -> Vec<u8> {
        self.cool();
        let (mut requests, mut body, mut out) = (Vec::new(), Vec::new(), Vec::new());
        commands.iter().for_each(|command| write_array(&mut requests, command.iter().map(Vec::as_slice)));
        let selection = self.selection;
        put(&mut body, watched.iter().map(|&(key, version)| (selection.database, key, version)), &requests);
        if let Some(reply) = self.coordinate(RequestBody::Transaction(&body), &requests, resp3) {
            return reply;
        }
        let entry =
            Entry::Exec { seen: 0, selection, time: LogTime(wall_ms()), seed: 1, resp3, identity: None, body: &body };
        assert_eq!(self.apply(entry, &mut out), Applied::Reply);
        out
    }

    /// The version of a key, at the clock.
    pub fn version_of(&mut self, key: &[u8]) -> u64 {
        self.apply(Entry::Tick { time: LogTime(wall_ms()) }, &mut Vec::new());
        if self.is_cold() {
            // This fetches the key.
            self.is_absent(key);
        }
        self.replica.keyspace.version_of(self.selection.database, key).expect("every slot is owned")
    }

    /// Lets commands raise their keyspace events.
    pub fn record_events(&mut self) {
        self.replica.keyspace.set_recording(Recording { events: true, changes: false });
    }

    /// Channel and body of each message that a subscriber is sent for the events of these classes since the last call.
    pub fn take_events(&mut self, classes: &str) -> Vec<[Vec<u8>; 2]> {
        let mut messages = Vec::new();
        self.replica.keyspace.take_notices(|batch| {
            for notice in notices(batch) {
                if let Notice::Event { class, database, name, key } = notice
                    && class.is_among(classes)
                {
                    let keep = |_, channel: &[u8], body: &[u8]| messages.push([channel.to_vec(), body.to_vec()]);
                    event_messages((database, name, key), &mut Vec::new(), keep);
                }
            }
        });
        messages
    }

    /// Whether there is no such key.
    pub fn is_absent(&mut self, key: &[u8]) -> bool {
        self.run(&[b"EXISTS".to_vec(), key.to_vec()], false, false) == b":0\r\n"
    }

    fn apply(&mut self, entry: Entry<'_>, out: &mut Vec<u8>) -> Applied {
        let mut bytes = Vec::new();
        entry.encode(Level::FIRST, &mut bytes);
        let entry = Entry::decode(&bytes).expect("an entry of our own making");
        let applied;
        if self.is_cold() {
            (applied, *out) = self.replica.apply(&entry);
        } else {
            applied = self.replica.keyspace.apply(&entry, out).expect("the entry is well formed");
        }
        if let Some(twin) = &mut self.twin {
            let mut reply = Vec::new();
            assert_eq!((twins::apply_on_fork(twin, &entry, &mut reply), &reply), (applied, &*out), "{entry:?}");
            twins::compare_notices(&mut self.replica.keyspace, twin);
        }
        applied
    }
}
