//! The memory limit of a node (`--max-memory`), as its replicas share it.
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

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::keyspace::{Keyspace, Reach, put_rejected, record_slot};
use crate::protocol::command::{Flag, resolve};
use crate::protocol::request::{Args, Span};
use crate::protocol::request_body::RequestBody;
use crate::protocol::request_kind::WriteKind;
use crate::protocol::split::next_part;
use crate::topology::{Selection, Slot};

/// A request's name begins after the number of its arguments.
const NAME_AT_MAX: usize = 16;

/// The memory of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Memory(Rc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    limit_bytes: Cell<u64>,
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

    /// Sets another limit; zero is none.
    pub fn limit(&self, limit_bytes: u64) {
        self.0.limit_bytes.set(limit_bytes);
    }

    /// The limit; zero: none.
    pub fn limit_bytes(&self) -> u64 {
        self.0.limit_bytes.get()
    }

    /// What counts as used.
    pub fn used_bytes(&self) -> u64 {
        self.0.data_bytes.get() + self.0.in_flight_bytes.get()
    }

    /// Whether more is used than may be.
    pub fn is_full(&self) -> bool {
        let limit = self.limit_bytes();
        limit > 0 && self.used_bytes() > limit
    }

    /// Whether more is used than may be, or would be before the last request that adds much.
    pub fn is_full_for(&self, growth: &Growth) -> bool {
        let before_last = growth.0.split_last().map_or(0, |(_, before)| before.iter().map(|(.., new)| new).sum());
        let limit = self.limit_bytes();
        limit > 0 && self.used_bytes() + before_last > limit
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
    use crate::protocol::transaction;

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
