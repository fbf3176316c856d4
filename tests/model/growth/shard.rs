//! Runs requests on a keyspace as its leader would, in one shard or across two, and measures them.

use std::time::Duration;

use pontoon::keyspace::{
    Applied, Ceiling, Entry, Execution, ExecutionStart, Frozen, Keyspace, LocalSizing, Prepared, Read, ReadAt,
    SLOW_STEPS, ScratchKeyspace, SlowLimit, WaiterLink,
};
use pontoon::net::Allocations;
use pontoon::net::usage::thread_time;
use pontoon::protocol::internal::identity::Identity;
use pontoon::protocol::internal::transaction;
use pontoon::protocol::internal::txn::{LockName, SlotList, TxnStep};
use pontoon::protocol::resp::request::{Args, parse_array, write_array};
use pontoon::protocol::script::{CallHead, Sha};
use pontoon::protocol::wire::Wire;
use pontoon::topology::{Epoch, Level, LogIndex, LogTime, Selection, SessionId, ShardId, Slot, Spread, Term, WriteId};

pub type Command = Vec<Vec<u8>>;

const TIME: LogTime = LogTime(1000);

pub fn words(line: &str) -> Command {
    line.split(' ').map(Vec::from).collect()
}

/// A script that runs these commands `rounds` times.
pub fn script_of(commands: &[Command], rounds: usize) -> Command {
    let mut calls = Vec::new();
    let mut end = 0;
    for command in commands {
        calls.push(format!("redis.pcall(unpack(ARGV, {}, {}))", end + 1, end + command.len()));
        end += command.len();
    }
    let source = format!("for i = 1, {rounds} do {} end", calls.join(" "));
    [vec![b"EVAL".to_vec(), source.into()], words("1 {a}b"), commands.concat()].concat()
}

/// Encodes a request. `EVAL` becomes the call that a shard gets.
fn encoded(command: &Command) -> Vec<u8> {
    let mut request = Vec::new();
    write_array(&mut request, command.iter().map(Vec::as_slice));
    if command[0] != b"EVAL" {
        return request;
    }
    let mut spans = Vec::new();
    parse_array(&request, &mut spans).unwrap();
    let head = CallHead { sha: Sha::of(&command[1]), source: Some(&command[1]), ..CallHead::default() };
    let mut call = Vec::new();
    head.write(Args::new(&request, &spans), &mut call);
    call
}

fn transaction_of(commands: &[Command]) -> Vec<u8> {
    let mut body = Vec::new();
    transaction::put(&mut body, std::iter::empty(), &commands.iter().flat_map(encoded).collect::<Vec<u8>>());
    body
}

/// Splits the slots between the hash tags `a` and `b`.
fn owner(slot: Slot) -> ShardId {
    ShardId(1 + u64::from(slot >= Slot::of_key(b"a").max(Slot::of_key(b"b"))))
}

/// What a request has done and cost.
#[derive(Debug)]
pub struct Outcome {
    /// The start of the reply.
    pub reply: String,
    pub reply_bytes: u64,
    pub request_bytes: u64,
    pub is_paused: bool,
    /// By how much the data has grown, as the memory limit counts it.
    pub grown_bytes: i64,
    /// What its scripts were charged.
    pub steps: u64,
    pub allocated: Allocations,
}

impl Outcome {
    pub fn is_error(&self) -> bool {
        self.reply.starts_with('-')
    }
}

/// One keyspace with all slots, which stands for both shards of a cross-shard request.
pub struct Shard {
    keyspace: Keyspace,
    sequence: u64,
    selection: Selection,
}

impl Shard {
    pub fn new() -> Self {
        Self::at_level(Level::NEWEST)
    }

    pub fn at_level(level: Level) -> Self {
        let mut keyspace = Keyspace::new(1);
        Slot::all().for_each(|slot| keyspace.own(slot, Epoch(1)));
        keyspace.rise(level);
        keyspace.apply(&Entry::Tick { time: TIME }, &mut Vec::new()).unwrap();
        Self { keyspace, sequence: 0, selection: Selection::DEFAULT }
    }

    /// A copy that shares all values, so that its first change of each may copy it.
    pub fn copy(&self) -> Self {
        Self { keyspace: self.keyspace.fork(), ..*self }
    }

    /// Sends the further requests to this database, with all databases spread.
    pub const fn select_spread(&mut self, number: u8) {
        self.selection = Spread::ALL.selection(number);
    }

    pub fn freeze(&self) -> Frozen {
        self.keyspace.freeze()
    }

    pub fn bytes(&self) -> u64 {
        self.keyspace.usage().bytes
    }

    pub fn footprint(&self) -> u64 {
        self.keyspace.footprint()
    }

    pub fn pad_footprints(&mut self, padding_bytes: u64) {
        self.keyspace.set_sizing(LocalSizing { padding_bytes, ..LocalSizing::default() });
    }

    /// Frees the deleted values, as another thread would.
    pub fn drop_garbage(&mut self) {
        drop(self.keyspace.take_garbage());
    }

    /// Drops the notifications so far, and returns their size.
    pub fn take_notifications(&mut self) -> u64 {
        let mut bytes = 0;
        self.keyspace.take_notices(|notices| bytes = notices.len() as u64);
        bytes
    }

    pub fn set_ceiling(&mut self, ceiling: Ceiling) {
        self.keyspace.limit_reads(ceiling.work);
        self.keyspace.apply(&Entry::Ceiling { time: TIME, ceiling }, &mut Vec::new()).unwrap();
    }

    /// Whether the estimate of a command's work reaches this many steps.
    pub fn is_slow(&self, command: &Command, steps: u64) -> bool {
        self.keyspace.is_slow(&write_entry(&encoded(command), None, self.selection), &SlowLimit::new(steps))
    }

    /// Applies a command as a proxy's write, whose earlier replies have arrived.
    pub fn run(&mut self, command: &Command) -> Outcome {
        let identity = Some(self.next_identity());
        let (request, selection) = (encoded(command), self.selection);
        self.measure(request.len(), |keyspace, out| {
            keyspace.apply_blocking(&write_entry(&request, identity, selection), out).unwrap()
        })
    }

    /// Applies a blocking command. If it has to wait, the reply is empty.
    pub fn block(&mut self, command: &Command) -> Outcome {
        let request = &encoded(command);
        let entry = Entry::Block {
            time: TIME,
            seed: 0,
            resp3: false,
            identity: self.next_identity(),
            link: WaiterLink(1),
            seen: 0,
            selection: self.selection,
            request,
        };
        self.measure(request.len(), |keyspace, out| keyspace.apply_blocking(&entry, out).unwrap())
    }

    const fn next_identity(&mut self) -> Identity {
        self.sequence += 1;
        let id = WriteId { session: SessionId(1), sequence: self.sequence };
        Identity { id, low: self.sequence, born: TIME }
    }

    /// The CPU time that an engine spends on a command or a transaction before it has finished it, or passed it to a fork.
    pub fn time_in_place(&self, commands: &[Command]) -> Duration {
        let request = encoded(&commands[0]);
        let body = transaction_of(commands);
        let entry =
            if commands.len() == 1 { write_entry(&request, None, self.selection) } else { exec_entry(&body, None) };
        let limit = SlowLimit::new(SLOW_STEPS);
        let mut keyspace = self.keyspace.fork();
        let start = thread_time();
        if !keyspace.is_slow(&entry, &limit) {
            keyspace.apply_in_place(&entry, &limit, &mut Vec::new()).unwrap();
        }
        thread_time().saturating_sub(start)
    }

    /// Answers a command without the log.
    pub fn read(&mut self, command: &Command) -> Outcome {
        let request = encoded(command);
        let mut spans = Vec::new();
        parse_array(&request, &mut spans).unwrap();
        let at = ReadAt::new(TIME, self.selection);
        self.measure(request.len(), |keyspace, out| {
            assert_eq!(keyspace.read(Args::new(&request, &spans), at, out), Read::Answered);
            Applied::Reply
        })
    }

    pub fn exec(&mut self, commands: &[Command]) -> Outcome {
        let body = &transaction_of(commands);
        let entry = exec_entry(body, self.keyspace.ceiling().has_grant().then(|| self.next_identity()));
        self.measure(body.len(), |keyspace, out| keyspace.apply_blocking(&entry, out).unwrap())
    }

    /// Applies a transaction to two copies: as an engine would, and on a fork. Returns whether the former finished it in place.
    pub fn compare_attempt(&self, commands: &[Command], slow_steps: u64) -> Result<bool, String> {
        let body = &transaction_of(commands);
        let entry = exec_entry(body, Some(self.copy().next_identity()));
        let limit = SlowLimit::new(slow_steps);
        let [(is_in_place, attempted), (_, forked)] = [true, false].map(|attempts| {
            let mut keyspace = self.keyspace.fork();
            let mut reply = Vec::new();
            let is_in_place = attempts
                && !keyspace.is_slow(&entry, &limit)
                && keyspace.apply_in_place(&entry, &limit, &mut reply).unwrap() != Applied::Missed;
            if !is_in_place {
                keyspace.apply_blocking(&entry, &mut reply).unwrap();
            }
            (is_in_place, (reply, keyspace.freeze().digest(LogIndex(0))))
        });
        if attempted == forked { Ok(is_in_place) } else { Err("an attempt has changed the result".to_owned()) }
    }

    /// Runs a transaction by two-phase commit.
    pub fn exec_across(&mut self, commands: &[Command]) -> Outcome {
        let body = transaction_of(commands);
        let request_bytes = body.len();
        let slots = vec![Slot::of_key(b"a"), Slot::of_key(b"b")];
        let start = ExecutionStart {
            body: body.into(),
            is_transaction: true,
            selection: self.selection,
            resp3: false,
            slots,
            seed: 0,
            date_us: 0,
        };
        self.measure(request_bytes, |keyspace, out| {
            *out = commit_across(keyspace, start);
            Applied::Reply
        })
    }

    fn measure(&mut self, request_bytes: usize, run: impl FnOnce(&mut Keyspace, &mut Vec<u8>) -> Applied) -> Outcome {
        let bytes_before = self.bytes();
        let steps_before = self.keyspace.script_counts().steps;
        let ((applied, reply, reply_bytes), allocated) = Allocations::of(|| {
            let mut out = Vec::new();
            let applied = run(&mut self.keyspace, &mut out);
            (applied, out[..out.len().min(120)].escape_ascii().to_string(), out.len() as u64)
        });
        Outcome {
            reply,
            reply_bytes,
            request_bytes: request_bytes as u64,
            is_paused: applied == Applied::Paused,
            grown_bytes: self.bytes().cast_signed() - bytes_before.cast_signed(),
            steps: self.keyspace.script_counts().steps - steps_before,
            allocated,
        }
    }
}

const fn write_entry(request: &[u8], identity: Option<Identity>, selection: Selection) -> Entry<'_> {
    Entry::Write { time: TIME, seed: 0, resp3: false, identity, seen: 0, selection, request }
}

const fn exec_entry(body: &[u8], identity: Option<Identity>) -> Entry<'_> {
    Entry::Exec { time: TIME, seed: 0, resp3: false, identity, seen: 0, selection: Selection::DEFAULT, body }
}

/// Does what the coordinator and the participants do, and returns the reply.
fn commit_across(keyspace: &mut Keyspace, start: ExecutionStart) -> Vec<u8> {
    let log = |keyspace: &mut Keyspace, step: TxnStep<'_>| {
        keyspace.apply_blocking(&Entry::CrossShard { time: TIME, step: &step.encoded() }, &mut Vec::new()).unwrap();
    };
    let mut execution = Execution::new(vec![start], &owner);
    let mut scratch = ScratchKeyspace::default();
    let mut locks: Vec<(u64, Prepared)> = Vec::new();
    let mut replies = loop {
        if let Some(replies) = execution.run(keyspace, &owner) {
            break replies;
        }
        assert!(execution.rounds() < 2000, "it makes no progress");
        for part in 0..execution.parts().len() {
            while part == locks.len() || !execution.parts()[part].untried().is_empty() {
                if part == locks.len() {
                    let lock = keyspace.ledger().last_lock() + 1;
                    let name = LockName { coordinator: ShardId(1), term: Term(1), attempt: lock, part: 0 };
                    let slots = &execution.parts()[part].slots;
                    log(keyspace, TxnStep::Lock { lock, name, slots: SlotList::new(slots, &mut Vec::new()) });
                    locks.push((lock, keyspace.trial(lock, u64::MAX).expect("the slots were free")));
                }
                let mut answers = Vec::new();
                scratch.try_all(keyspace, &mut locks[part].1, execution.parts()[part].untried(), &mut answers);
                execution.take_answers(part, None, &answers);
            }
        }
    };
    for (part, (lock, prepared)) in locks.into_iter().enumerate() {
        drop(prepared);
        log(keyspace, TxnStep::Finish { lock, work: &execution.work(part) });
    }
    replies.remove(0)
}
