//! The memory limit of a node (`--max-memory`, or the cluster's if that is lower), as its replicas share it.
//!
//! What counts is what the node can know exactly and at once: the bytes that the keyspaces of all its replicas account for,
//! and the entries that its leaders proposed and have not applied. The process's real memory is more than that (the log's
//! window, buffers, copies that a snapshot holds), and too noisy to decide by.
//!
//! A shard's leader decides, by the memory of its own node, before anything is proposed: apply never looks at memory
//! (docs/internals/consistency.md: pure apply, R6), so replicas that follow take every entry, whatever their nodes' limits are.
//!
//! A command is taken while no more than the limit is used, however much it adds: one command may go over it. So that many at once
//! do not, a short one that makes a long value ([`Reach`]) counts as far as it reaches until it is applied, once for each key;
//! and a transaction is taken if each of its requests would be, one after the other.
//!
//! Under a policy that evicts, memory is full only when nothing is left to evict. Keys go for what writes turned out to add, not for what is in
//! flight, which may only replace something. So a node is above its limit for a moment, and writers wait when that gets too much.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::keyspace::{Keyspace, Reach, put_rejected, record_slot};
use crate::protocol::command::{Flag, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::WriteKind;
use crate::protocol::internal::split::next_part;
use crate::protocol::reports::memory::{MemoryReport, lower_limit};
use crate::protocol::resp::request::{Args, Span};
use crate::topology::{EvictionPolicy, MemoryRecord, Selection, Slot};

/// A request's name begins after the number of its arguments.
const NAME_AT_MAX: usize = 16;
/// How far writes may be ahead of eviction. Those in flight have a limit of their own.
const OVERSHOOT_BYTES_MAX: u64 = 32 << 20;
/// Under a volatile policy one part in so many of the limit may be in flight, however little there is to evict: or pipelines would crawl.
const IN_FLIGHT_ONE_IN: u64 = 64;

/// The memory of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Memory(Rc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    own_limit_bytes: Cell<u64>,
    cluster: Cell<MemoryRecord>,
    /// The lower of both limits.
    limit_bytes: Cell<u64>,
    /// What eviction could free, roughly.
    evictable_bytes: Cell<u64>,
    /// What the keyspaces held when that was nothing; else zero.
    pinned_bytes: Cell<u64>,
    /// What the overshoot counts from: the limit, or how near eviction has come to one that was lowered. Writes go on meanwhile.
    baseline_bytes: Cell<u64>,
    evicted_keys: Cell<u64>,
    data_bytes: Cell<u64>,
    in_flight_bytes: Cell<u64>,
    /// Keys that entries which are not applied make long.
    growing: RefCell<BTreeMap<Box<[u8]>, Growing>>,
}

#[derive(Debug, Default)]
struct Growing {
    /// What the longest makes of it.
    bytes: u64,
    /// How many there are.
    entries: u32,
}

/// What a write adds beyond its own length, in the order of its requests: each key, what it will take, and what of it is new.
#[derive(Debug, Default)]
pub struct Growth(Vec<(Box<[u8]>, u64, u64)>);

impl Memory {
    /// Nothing is used. `limit_bytes`: zero is no limit.
    pub fn new(limit_bytes: u64) -> Self {
        let memory = Self::default();
        memory.limit(limit_bytes);
        memory
    }

    /// Sets another limit of the node's own; zero is none.
    pub fn limit(&self, limit_bytes: u64) {
        if self.0.own_limit_bytes.replace(limit_bytes) != limit_bytes {
            self.renew_limit();
        }
    }

    /// Sets the cluster's limit and policy. Returns whether they changed.
    pub fn configure(&self, record: MemoryRecord) -> bool {
        let changes = self.0.cluster.replace(record).config != record.config;
        if changes {
            self.renew_limit();
        }
        changes
    }

    fn renew_limit(&self) {
        let limit = lower_limit(self.0.own_limit_bytes.get(), self.0.cluster.get().config.limit_bytes);
        self.0.limit_bytes.set(limit);
        self.0.baseline_bytes.set(limit.max(self.0.data_bytes.get()));
    }

    /// What is evicted at the limit.
    pub fn policy(&self) -> EvictionPolicy {
        self.0.cluster.get().config.policy
    }

    /// What others are told.
    pub fn report(&self) -> MemoryReport {
        let MemoryRecord { config, changed, .. } = self.0.cluster.get();
        let (own_limit_bytes, evicted_keys) = (self.0.own_limit_bytes.get(), self.0.evicted_keys.get());
        MemoryReport { used_bytes: self.used_bytes(), own_limit_bytes, config, changed, evicted_keys }
    }

    /// A leader here evicted so many keys.
    pub fn count_evicted(&self, keys: u64) {
        self.0.evicted_keys.set(self.0.evicted_keys.get() + keys);
    }

    /// How much more the keyspaces hold than they may.
    pub fn excess_bytes(&self) -> u64 {
        match self.limit_bytes() {
            0 => 0,
            limit => self.0.data_bytes.get().saturating_sub(limit),
        }
    }

    /// Eviction could free so much, and so much above the limit will stay for now, which no writer is to wait for.
    pub fn expect(&self, evictable_bytes: u64, stuck_bytes: u64) {
        self.0.evictable_bytes.set(evictable_bytes);
        self.0.pinned_bytes.set(if evictable_bytes == 0 { self.0.data_bytes.get() } else { 0 });
        let reached = self.0.baseline_bytes.get().min(self.0.data_bytes.get());
        self.0.baseline_bytes.set(reached.max(self.limit_bytes().saturating_add(stuck_bytes)));
    }

    /// Whether a write that adds has to wait until keys are evicted, or until it is known what those in flight leave to evict.
    pub fn is_eviction_behind(&self) -> bool {
        if self.limit_bytes() == 0 || !self.policy().evicts() || self.is_full() {
            return false;
        }
        let above = |bytes: u64| bytes.saturating_sub(self.0.baseline_bytes.get());
        // What is written without an expiry could not be made up for.
        let risked = self.0.evictable_bytes.get().max(self.limit_bytes() / IN_FLIGHT_ONE_IN);
        above(self.0.data_bytes.get()) > OVERSHOOT_BYTES_MAX
            || (self.policy().is_volatile() && above(self.used_bytes()) > risked)
    }

    /// The limit; zero: none.
    pub fn limit_bytes(&self) -> u64 {
        self.0.limit_bytes.get()
    }

    /// What counts as used.
    pub fn used_bytes(&self) -> u64 {
        self.0.data_bytes.get() + self.0.in_flight_bytes.get()
    }

    /// Whether more is used than may be, and eviction cannot help.
    pub fn is_full(&self) -> bool {
        self.is_full_for(&Growth::default())
    }

    /// The same, or it would be so before the last request that adds much.
    pub fn is_full_for(&self, growth: &Growth) -> bool {
        let limit = self.limit_bytes();
        if limit == 0 {
            return false;
        }
        let before_last = growth.0.split_last().map_or(0, |(_, before)| before.iter().map(|(.., new)| new).sum());
        self.kept_bytes() + before_last > limit
    }

    /// How much may be added until it is full.
    pub fn room_bytes(&self) -> u64 {
        if self.limit_bytes() == 0 { u64::MAX } else { self.limit_bytes().saturating_sub(self.kept_bytes()) }
    }

    /// What cannot be evicted.
    fn kept_bytes(&self) -> u64 {
        if self.policy().evicts() { self.0.pinned_bytes.get() } else { self.used_bytes() }
    }

    /// What is new of what a request reaches, after those that are in flight and those before it in `growth`.
    fn add_reach(&self, reach: Reach<'_>, growth: &mut Growth) {
        let in_flight = self.0.growing.borrow().get(reach.key).map_or(0, |growing| growing.bytes);
        let before = growth.0.iter().filter(|(key, ..)| **key == *reach.key).map(|(_, bytes, _)| *bytes).max();
        let known = reach.present_bytes.max(in_flight).max(before.unwrap_or(0));
        growth.0.push((reach.key.into(), reach.bytes, reach.bytes.saturating_sub(known)));
    }

    /// A keyspace that had `before` bytes has `after`.
    pub fn account(&self, before: u64, after: u64) {
        self.0.data_bytes.set(self.0.data_bytes.get() - before + after);
    }

    /// Counts an entry, and what it adds beyond its length, as used for as long as what this returns lives.
    pub fn carry(&self, bytes: usize, growth: Growth) -> InFlight {
        let bytes = bytes as u64 + growth.0.iter().map(|(.., new)| new).sum::<u64>();
        self.0.in_flight_bytes.set(self.0.in_flight_bytes.get() + bytes);
        let note = |(key, bytes, _): (Box<[u8]>, u64, u64)| {
            let mut all = self.0.growing.borrow_mut();
            let growing = all.entry(key.clone()).or_default();
            (growing.bytes, growing.entries) = (growing.bytes.max(bytes), growing.entries + 1);
            key
        };
        InFlight { memory: self.clone(), bytes, growing: growth.0.into_iter().map(note).collect() }
    }
}

/// An entry that is proposed and not yet applied.
#[derive(Debug)]
pub struct InFlight {
    memory: Memory,
    bytes: u64,
    growing: Vec<Box<[u8]>>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let total = &self.memory.0.in_flight_bytes;
        total.set(total.get() - self.bytes);
        for key in &self.growing {
            let mut all = self.memory.0.growing.borrow_mut();
            if let Some(growing) = all.get_mut(key) {
                growing.entries -= 1;
                if growing.entries == 0 {
                    all.remove(key);
                }
            }
        }
    }
}

/// What a write adds beyond its own length, by the state as it is. Nothing is looked at where there is no limit.
pub fn growth(
    memory: &Memory,
    keyspace: &Keyspace,
    kind: &WriteKind,
    selection: Selection,
    body: &[u8],
    spans: &mut Vec<Span>,
) -> Growth {
    let mut growth = Growth::default();
    let may_reach_far = match kind {
        _ if memory.limit_bytes() == 0 => false,
        WriteKind::Command(_) => may_reach_far(body),
        WriteKind::Transaction(_) => true,
        WriteKind::Cover(_) | WriteKind::Split(_) | WriteKind::Block(_) | WriteKind::Cancel { .. } => false,
    };
    if may_reach_far {
        kind.body(body).any_selected(selection, spans, |args, selection| {
            keyspace.reach(args, selection.database).into_iter().for_each(|reach| memory.add_reach(reach, &mut growth));
            false
        });
    }
    growth
}

/// Whether a request's name may be one of those that [`Keyspace::reach`] knows: most are ruled out by length and first letter.
fn may_reach_far(request: &[u8]) -> bool {
    let Some(at) = request.iter().take(NAME_AT_MAX).position(|byte| *byte == b'$') else { return true };
    let name = match &request[at + 1..] {
        [length, b'\r', b'\n', first, ..] => (*length, first.to_ascii_uppercase()),
        [b'1', b'1', b'\r', b'\n', first, ..] => (b'+', first.to_ascii_uppercase()),
        _ => return false,
    };
    matches!(name, (b'4', b'C') | (b'5', b'B') | (b'6', b'S') | (b'8', b'S' | b'B') | (b'+', b'S' | b'Z'))
}

/// Whether a write is refused while memory is full. `spans` is room to work in.
pub fn request_adds(kind: &WriteKind, body: &[u8], spans: &mut Vec<Span>) -> bool {
    let adds = |args: Args<'_>| resolve(args).is_ok_and(|spec| spec.flags.has(Flag::DenyOom));
    match kind.body(body) {
        // Its parts are all alike.
        RequestBody::Split(mut rest) => {
            next_part(&mut rest, spans).is_some_and(|part| adds(Args::new(part.request, spans)))
        }
        body => body.any_command(spans, adds),
    }
}

/// The parts of a write that has a name, each with the slot that its answer belongs to: what rejects it in the log. `slot`: that of its
/// first key.
pub fn rejected_parts(
    kind: &WriteKind,
    slot: Option<Slot>,
    selection: Selection,
    body: &[u8],
    spans: &mut Vec<Span>,
) -> Vec<u8> {
    let mut parts = Vec::new();
    if let RequestBody::Split(mut rest) = kind.body(body) {
        while let Some(part) = next_part(&mut rest, spans) {
            let slot = record_slot(Args::new(part.request, spans), selection);
            slot.into_iter().for_each(|slot| put_rejected(&mut parts, part.ordinal, slot));
        }
    } else {
        slot.into_iter().for_each(|slot| put_rejected(&mut parts, 0, slot));
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::transaction;

    #[test]
    fn data_and_what_is_on_its_way_to_become_data_count_until_they_are_gone() {
        let memory = Memory::new(100);
        memory.account(0, 60);
        assert!(!memory.is_full());
        let (one, other) = (memory.carry(30, Growth::default()), memory.carry(11, Growth::default()));
        assert_eq!((memory.used_bytes(), memory.is_full()), (101, true));
        drop(one);
        memory.account(60, 89);
        assert_eq!((memory.used_bytes(), memory.is_full()), (100, false), "the limit itself may be used");
        drop(other);
        memory.account(89, 0);
        assert_eq!(memory.used_bytes(), 0);
    }

    #[test]
    fn writers_wait_when_they_outrun_eviction_but_not_for_a_lowered_limit_or_a_stalled_shard() {
        let (memory, far) = (Memory::new(0), 10 * OVERSHOOT_BYTES_MAX);
        let mut record = MemoryRecord::default();
        (record.config.limit_bytes, record.config.policy) = (100, EvictionPolicy::AllkeysLru);
        memory.account(0, far);
        memory.configure(record);
        for (held, stuck, waits) in
            [(far, 0, false), (2 * far, 0, true), (50, 0, false), (far, 0, true), (far, far, false)]
        {
            memory.account(memory.used_bytes(), held);
            memory.expect(held, stuck);
            assert_eq!((memory.is_eviction_behind(), memory.is_full()), (waits, false), "{held} {stuck}");
        }
    }

    #[test]
    fn without_a_limit_it_is_never_full() {
        let memory = Memory::new(0);
        memory.account(0, u64::MAX / 2);
        assert!(!memory.is_full());
        memory.limit(1);
        assert!(memory.is_full());
    }

    #[test]
    fn commands_that_may_add_are_known_by_their_flag() {
        let mut spans = Vec::new();
        for (request, expected) in [
            (&b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n"[..], true),
            (b"*3\r\n$6\r\nappend\r\n$1\r\nk\r\n$1\r\nv\r\n", true),
            (b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n", false),
            (b"*3\r\n$6\r\nEXPIRE\r\n$1\r\nk\r\n$1\r\n1\r\n", false),
            (b"*1\r\n$8\r\nFLUSHALL\r\n", false),
            (b"*1\r\n$7\r\nUNKNOWN\r\n", false),
            (b"*1\r\n$3\r\nSE", false),
        ] {
            let adds = request_adds(&WriteKind::Command(None), request, &mut spans);
            assert_eq!(adds, expected, "{}", request.escape_ascii());
            let queued = [b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", request].concat();
            let mut body = Vec::new();
            transaction::put(&mut body, std::iter::empty(), &queued);
            let adds = request_adds(&WriteKind::Transaction(None), &body, &mut spans);
            assert_eq!(adds, expected, "{}", queued.escape_ascii());
        }
    }
}
