//! One log for replicas with different habits. After each entry, their replies, notifications and snapshots must be equal.

use std::fmt::Debug;

use pontoon::keyspace::{Applied, Entry, Keyspace, Loader, PIECE_BYTES_MIN, Read, ReadAt, WaiterLink};
use pontoon::protocol::command::resolve;
use pontoon::protocol::internal::identity::Identity;
use pontoon::protocol::internal::transaction::{self, selected};
use pontoon::protocol::resp::request::{Args, parse_array, write_array};
use pontoon::protocol::script::{CallHead, Sha};
use pontoon::topology::{
    Database, Epoch, Level, LogIndex, LogTime, Selection, SessionId, ShardId, Slot, Spread, WriteId,
};

use super::generate::Command;
use super::replica::{Habit, Replica};

pub const START_MS: u64 = 1_800_000_000_000;
/// Each replica answers these in its own way, unless they are logged.
const LOCAL_READS: [&str; 5] = ["randomkey", "hrandfield", "srandmember", "zrandmember", "object"];

pub fn words(line: &str) -> Command {
    line.split(' ').map(Vec::from).collect()
}

/// Encodes a request. `EVAL` becomes the call that a shard gets.
pub fn request_of(command: &Command) -> Vec<u8> {
    let (mut request, mut spans, mut call) = (Vec::new(), Vec::new(), Vec::new());
    write_array(&mut request, command.iter().map(Vec::as_slice));
    if command[0] != b"EVAL" {
        return request;
    }
    parse_array(&request, &mut spans).unwrap();
    let head = CallHead { sha: Sha::of(&command[1]), source: Some(&command[1]), ..CallHead::default() };
    head.write(Args::new(&request, &spans), &mut call);
    call
}

pub fn eval(source: &str, keys: &[&str]) -> Command {
    ["EVAL", source, &keys.len().to_string()].iter().chain(keys).map(|word| Vec::from(*word)).collect()
}

pub fn snapshot(keyspace: &Keyspace) -> Vec<u8> {
    keyspace.freeze().pieces(PIECE_BYTES_MIN).collect::<Vec<_>>().concat()
}

pub struct Twins {
    /// The resident one comes first.
    pub replicas: [Replica; 3],
    pub time: LogTime,
    pub selection: Selection,
    /// Whether the shard takes each slot when a request first names it. A snapshot of all slots after each entry would be slow.
    pub takes_slots: bool,
    /// Makes its sessions differ from those of other twins, since cached replies move with their slots.
    seed: u64,
    sequence: u64,
}

impl Twins {
    pub fn new(seed: u64) -> Self {
        let replicas = [Habit::Resident, Habit::Eager, Habit::Erratic].map(|habit| Replica::new(habit, seed));
        // Numbers 0 and 2 are spread.
        let selection = Spread(0b101).selection(0);
        let mut twins = Self { replicas, time: LogTime(START_MS), selection, takes_slots: true, seed, sequence: 0 };
        twins.own(Database::all().filter_map(Database::home).chain(Slot::new(0)));
        twins
    }

    pub fn resident(&self) -> &Keyspace {
        &self.replicas[0].keyspace
    }

    pub fn eager(&mut self) -> &mut Replica {
        &mut self.replicas[1]
    }

    pub fn own(&mut self, slots: impl IntoIterator<Item = Slot>) {
        for slot in slots {
            self.replicas.iter_mut().for_each(|replica| replica.keyspace.own(slot, Epoch(1)));
        }
    }

    /// Asks all replicas, and returns the answer on which they agree.
    pub fn agree<T: Debug + PartialEq>(&mut self, about: &str, mut ask: impl FnMut(&mut Replica) -> T) -> T {
        let [resident, cold @ ..] = &mut self.replicas;
        let expected = ask(resident);
        for replica in cold {
            let got = ask(replica);
            assert!(
                got == expected,
                "{:?}: {about:.600}\n{:.900}\n{:.900}",
                replica.habit,
                format!("{got:?}"),
                format!("{expected:?}")
            );
        }
        expected
    }

    pub fn apply(&mut self, entry: &Entry<'_>) -> (Applied, String) {
        let mut bytes = Vec::new();
        entry.encode(Level::NEWEST, &mut bytes);
        let (entry, about) = (Entry::decode(&bytes).unwrap(), bytes.escape_ascii().to_string());
        let outcome = self.agree(&about, |replica| {
            let (applied, reply) = replica.apply(&entry);
            (applied, reply.escape_ascii().to_string())
        });
        self.agree(&format!("notifications of {about}"), |Replica { keyspace, .. }| {
            let mut notices = String::new();
            keyspace.take_notices(|batch| notices = batch.escape_ascii().to_string());
            (notices, keyspace.take_served(), keyspace.take_parted())
        });
        self.replicas.iter_mut().for_each(Replica::rest);
        self.agree(&format!("totals after {about}"), |Replica { keyspace, .. }| {
            (keyspace.usage(), keyspace.big_keys(ShardId(1), 8), keyspace.queues().count())
        });
        self.agree(&format!("snapshot after {about}"), |replica| snapshot(&replica.keyspace));
        let due = |keyspace: &Keyspace| keyspace.next_expiry().unwrap_or(LogTime(u64::MAX));
        assert!(self.replicas.iter().all(|it| due(&it.keyspace) <= due(self.resident())), "a late timer after {about}");
        outcome
    }

    fn identity(&mut self, session: u128) -> Identity {
        self.sequence += 1;
        let id = WriteId { session: SessionId(u128::from(self.seed) << 64 | session), sequence: self.sequence };
        Identity { id, low: self.sequence.saturating_sub(3), born: self.time }
    }

    fn take_slots(&mut self, args: Args<'_>, selection: Selection) {
        if let Some(spec) = resolve(args).ok().filter(|_| self.takes_slots) {
            self.own(spec.slots(args, selection));
        }
    }

    /// Logs a command that is written with single spaces, and returns the escaped reply.
    pub fn log(&mut self, line: &str) -> String {
        self.run(&words(line), true)
    }

    /// Runs a command. A read, or any script, is logged only if `is_logged`.
    pub fn run(&mut self, command: &Command, is_logged: bool) -> String {
        let (request, mut spans) = (request_of(command), Vec::new());
        parse_array(&request, &mut spans).unwrap();
        let args = Args::new(&request, &spans);
        if let Some(selection) = selected(args, self.selection) {
            self.selection = selection;
            return String::new();
        }
        self.take_slots(args, self.selection);
        self.time.0 += 1;
        let (time, selection, resp3) = (self.time, self.selection, self.time.0.is_multiple_of(3));
        let may_read =
            resolve(args).is_ok_and(|spec| !spec.is_write()) && !LOCAL_READS.iter().any(|name| args.is(0, name));
        if is_logged || !(may_read || command[0] == b"EVAL") {
            let (identity, seen) = (Some(self.identity(1)), self.resident().ownership());
            return self
                .apply(&Entry::Write { time, seed: time.0, resp3, identity, seen, selection, request: &request })
                .1;
        }
        loop {
            let (read, reply) = self.agree(&request.escape_ascii().to_string(), |replica| {
                let (read, reply) = replica.read(args, ReadAt { clock: time, resp3, selection, is_weak: false });
                (read, reply.escape_ascii().to_string())
            });
            if read != Read::Unsettled {
                self.eager().drop_all();
                return reply;
            }
            self.apply(&Entry::Tick { time });
        }
    }

    /// Logs a blocking command.
    pub fn block(&mut self, command: &Command) -> Applied {
        let (request, mut spans) = (request_of(command), Vec::new());
        parse_array(&request, &mut spans).unwrap();
        self.take_slots(Args::new(&request, &spans), self.selection);
        let (identity, link) = (self.identity(2 + u128::from(self.sequence)), WaiterLink(1));
        let (time, selection, seen) = (self.time, self.selection, self.resident().ownership());
        self.apply(&Entry::Block { time, seed: 0, resp3: false, identity, link, seen, selection, request: &request }).0
    }

    pub fn exec(&mut self, watched: &[&[u8]], commands: &[Command]) -> String {
        let (database, mut requests, mut body, mut spans) =
            (self.selection.database, Vec::new(), Vec::new(), Vec::new());
        for request in commands.iter().map(request_of) {
            parse_array(&request, &mut spans).unwrap();
            self.take_slots(Args::new(&request, &spans), self.selection);
            requests.extend(request);
        }
        self.own(watched.iter().map(|key| database.slot(key)));
        let watched: Vec<_> =
            watched.iter().map(|key| (database, *key, self.resident().version_of(database, key).unwrap())).collect();
        transaction::put(&mut body, watched.into_iter(), &requests);
        let (identity, seen, time) = (Some(self.identity(1)), self.resident().ownership(), self.time);
        self.apply(&Entry::Exec { time, seed: 1, resp3: false, identity, seen, selection: self.selection, body: &body })
            .1
    }

    /// Lets one of the replicas lead, until it finds no more expired keys. None may be left then.
    pub fn expire(&mut self, leader: usize) {
        let time = self.time;
        self.apply(&Entry::Tick { time });
        loop {
            let mut addresses = Vec::new();
            let due = self.replicas[leader].keyspace.fork().disk().find_due(time, 100).unwrap();
            due.addresses.iter().for_each(|address| address.encode(&mut addresses));
            if addresses.is_empty() {
                break;
            }
            self.apply(&Entry::Expire { time, addresses: &addresses });
        }
        for Replica { keyspace, habit, .. } in &mut self.replicas {
            let due = keyspace.fork().disk().find_due(time, 100).unwrap();
            assert_eq!(due.addresses, [], "{habit:?}");
            keyspace.disk_mut().refresh_timers(due);
            assert!(keyspace.next_expiry().is_none_or(|at| at > time), "{habit:?} keeps a timer that has passed");
        }
    }

    /// Compares the digests, and checks that the stores hold no more than a new one would.
    pub fn check_stores(&mut self) {
        self.agree("digests", |replica| replica.keyspace.freeze().digest(LogIndex(1)));
        let mut loader = Loader::new();
        loader.push(&snapshot(self.resident())).unwrap();
        let mut fresh = Replica::of(loader.finish().unwrap(), Habit::Eager, 0);
        fresh.checkpoint();
        for replica in &mut self.replicas[1..] {
            replica.checkpoint();
            replica.compact();
            assert_eq!(replica.disk.table_entries(), fresh.disk.table_entries(), "{:?}", replica.habit);
        }
    }
}
