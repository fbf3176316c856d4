//! Decides how to handle each command in a master's replication stream. No I/O.
//!
//! A key in the cluster is *in step* (it reflects exactly the commands so far), *ahead* (it was refetched, and reflects a later offset), or
//! *spoiled* (it must be refetched). A command is executed if all its keys are in step and in one slot. It is skipped if all the keys that
//! it writes are ahead of it. Otherwise those keys become spoiled.

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;

use crate::keyspace::{ForeignEffect, ImportedAdd, imported_add};
use crate::protocol::command::{CommandId, CommandSpec, KeyFlag, Route, resolve_replicated};
use crate::protocol::resp::request::Args;
use crate::topology::Slot;

/// A longer request would keep a shard busy, or exceed its limit.
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// A database number and a key name.
pub type NamedKey = (u32, Vec<u8>);

/// One command of the stream.
pub struct StreamCommand<'a> {
    pub args: Args<'a>,
    pub database: u32,
    /// The replication offset of its end.
    pub offset: u64,
    /// Whether the master executed it so long ago that a relative expiry would be noticeably off.
    pub is_late: bool,
}

/// How to handle a command.
#[derive(Debug, PartialEq, Eq)]
pub enum StreamStep<'a> {
    Nothing,
    Select(u32),
    /// Send it. It writes these keys.
    Send(Vec<NamedKey>),
    /// Send these single-key commands instead.
    SendParts(Vec<(NamedKey, Vec<&'a [u8]>)>),
    /// Remove the master's keys of one database, or of all.
    Flush(Option<u32>),
    /// Remove the master's keys of these Redis Cluster slots.
    FlushSlots(Vec<RangeInclusive<u16>>),
    /// It changes the function libraries.
    Function,
    /// It is a script, whose declared keys are spoiled now.
    Script,
    /// Ask the master for its keys.
    Unknown,
    /// Its effect can only be obtained from a new snapshot.
    Snapshot,
}

/// Tracks which keys are ahead or spoiled.
#[derive(Default)]
pub struct KeyLedger {
    /// Commands up to this offset may or may not have been applied.
    unsure_until: u64,
    ahead: HashMap<NamedKey, u64>,
    spoiled: BTreeSet<NamedKey>,
}

impl KeyLedger {
    pub fn unsure_until(offset: u64) -> Self {
        Self { unsure_until: offset, ..Self::default() }
    }

    /// Decides how to handle a command. `wants` returns whether a key is part of the import.
    pub fn step<'a>(
        &mut self,
        command: &StreamCommand<'a>,
        wants: &mut dyn FnMut(u32, &[u8]) -> bool,
    ) -> StreamStep<'a> {
        let StreamCommand { args, database, offset, .. } = *command;
        if args.is(0, "SWAPDB") {
            return StreamStep::Snapshot;
        }
        if args.is(0, "SELECT") && args.len() == 2 {
            return String::from_utf8_lossy(args.get(1)).parse().map_or(StreamStep::Snapshot, StreamStep::Select);
        }
        if args.is(0, "FUNCTION") && args.len() > 1 {
            return StreamStep::Function;
        }
        let Ok(spec) = resolve_replicated(args) else {
            return match ForeignEffect::of(args) {
                ForeignEffect::Keys(names) => {
                    let wanted = names.into_iter().filter(|name| wants(database, name));
                    wanted.for_each(|name| self.spoil_at((database, name.to_vec()), offset));
                    StreamStep::Nothing
                }
                ForeignEffect::FlushSlots(slots) => StreamStep::FlushSlots(slots),
                ForeignEffect::AnyKey => StreamStep::Snapshot,
                ForeignEffect::Metadata | ForeignEffect::AnyArgument => StreamStep::Unknown,
            };
        };
        let is_script = spec.route == Route::Script && matches!(spec.name, "eval" | "evalsha" | "fcall");
        match spec.id {
            CommandId::FlushAll => return StreamStep::Flush(None),
            CommandId::FlushDb => return StreamStep::Flush(Some(database)),
            // An import leaves out the messages that a stream remembers.
            _ if spec.name == "xidmprecord" => return StreamStep::Nothing,
            _ if !spec.is_write() && !is_script => return StreamStep::Nothing,
            _ => {}
        }
        let is_plain = offset > self.unsure_until && args.bytes().len() <= REQUEST_BYTES_MAX;
        if matches!(spec.route, Route::Split(_)) && args.len() > 1 + spec.key_step() {
            let words: Vec<&[u8]> = args.from(1).collect();
            let parts = words.chunks(spec.key_step()).filter_map(|part| {
                let (key, words) = ((database, part[0].to_vec()), [&[args.name()], part].concat());
                let is_sent = wants(database, part[0]) && self.judge(std::slice::from_ref(&key), &[], offset, is_plain);
                is_sent.then_some((key, words))
            });
            return StreamStep::SendParts(parts.collect());
        }
        if spec.id == CommandId::XAdd
            && let Some(add) = imported_add(args)
        {
            let ImportedAdd::Plain(words) = add else { return StreamStep::Nothing };
            let key = (database, args.get(1).to_vec());
            let is_sent = wants(database, &key.1) && self.judge(std::slice::from_ref(&key), &[], offset, is_plain);
            return StreamStep::SendParts(Vec::from_iter(is_sent.then_some((key, words))));
        }
        let (mut written, read) = keys_of(spec, args, database);
        let mut all = written.iter().chain(&read);
        let first = all.next();
        // Assume that only database 0 is spread. If the cluster's file spreads others, the cluster uses a cross-shard transaction.
        let is_near = |one: &NamedKey, other: &NamedKey| {
            one.0 == other.0 && (one.0 != 0 || Slot::of_key(&one.1) == Slot::of_key(&other.1))
        };
        let is_together = all.all(|key| first.is_some_and(|first| is_near(first, key)));
        let count = written.len();
        written.retain(|(database, name)| wants(*database, name));
        let is_whole = written.len() == count && read.iter().all(|(database, name)| wants(*database, name));
        // In the cluster, the number would name another database, which may be another application's.
        let names_database = other_database(spec, args).is_some();
        let is_repeatable =
            !(is_script || names_database || !spec.is_repeatable || command.is_late && has_duration(spec, args));
        match self.judge(&written, &read, offset, is_plain && is_together && is_whole && is_repeatable) {
            true => StreamStep::Send(written),
            false if is_script => StreamStep::Script,
            false => StreamStep::Nothing,
        }
    }

    /// Whether to send a command. If not, the keys that it writes are ahead of it or become spoiled.
    fn judge(&mut self, written: &[NamedKey], read: &[NamedKey], offset: u64, may_send: bool) -> bool {
        if written.iter().all(|key| self.is_ahead(key, offset)) {
            return false;
        }
        let is_in_step = |key| !self.is_ahead(key, offset) && !self.spoiled.contains(key);
        let is_sent = may_send && written.iter().chain(read).all(is_in_step);
        if !is_sent {
            self.spoiled.extend(written.iter().cloned());
        }
        is_sent
    }

    fn is_ahead(&self, key: &NamedKey, offset: u64) -> bool {
        self.ahead.get(key).is_some_and(|until| *until >= offset)
    }

    pub fn spoil(&mut self, key: NamedKey) {
        self.spoiled.insert(key);
    }

    /// A command that ends at this offset has changed a key in an unknown way.
    pub fn spoil_at(&mut self, key: NamedKey, offset: u64) {
        self.judge(&[key], &[], offset, false);
    }

    /// Records a flush that ends at this offset. Keys that were ahead of it were removed too, and must be refetched.
    pub fn flushed(&mut self, offset: u64) {
        self.spoiled.extend(self.ahead.drain().filter(|(_, until)| *until >= offset).map(|(key, _)| key));
    }

    pub fn take_spoiled(&mut self) -> Vec<NamedKey> {
        std::mem::take(&mut self.spoiled).into_iter().collect()
    }

    /// A key was written as the master had it at this offset.
    pub fn retaken(&mut self, key: NamedKey, offset: u64) {
        self.ahead.insert(key, offset);
    }

    /// Records that the stream is applied up to this offset. Returns the offset from which all keys are caught up.
    pub fn forget_before(&mut self, offset: u64) -> u64 {
        self.ahead.retain(|_, until| *until > offset);
        self.ahead.values().copied().fold(offset.max(self.unsure_until), u64::max)
    }
}

/// The keys that a command may write, and those that it only reads.
fn keys_of(spec: &CommandSpec, args: Args<'_>, database: u32) -> (Vec<NamedKey>, Vec<NamedKey>) {
    let other = other_database(spec, args);
    let (mut written, mut read, mut positions) = (Vec::new(), Vec::new(), spec.key_positions(args));
    while let Some((position, flags)) = positions.next_with_flags() {
        let name = args.get(position).to_vec();
        if flags.has(KeyFlag::Ro) {
            read.push((database, name));
            continue;
        }
        if spec.id == CommandId::Move {
            written.push((database, name.clone()));
        }
        written.push((other.unwrap_or(database), name));
    }
    (written, read)
}

/// The destination database of `MOVE` or `COPY`, if the command names one.
fn other_database(spec: &CommandSpec, args: Args<'_>) -> Option<u32> {
    let position = match spec.id {
        CommandId::Move => 2,
        CommandId::Copy => (4..args.len()).rfind(|at| args.is(at - 1, "DB"))?,
        _ => return None,
    };
    str::from_utf8(args.get(position)).ok()?.parse().ok()
}

/// Whether a command sets an expiry relative to its execution time. Redis 7 rewrites such commands to use absolute times.
fn has_duration(spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_option = |from: usize, word: &str| (from..args.len()).any(|at| args.is(at, word));
    match spec.name {
        "expire" | "pexpire" | "setex" | "psetex" => true,
        "set" => has_option(3, "EX") || has_option(3, "PX"),
        "restore" => args.get(2) != b"0" && !has_option(4, "ABSTTL"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::{parse_array, request_of};

    /// What is sent of a line that ends at an offset, and what it spoils. Keys that begin with `x` are not wanted.
    fn step(ledger: &mut KeyLedger, offset: u64, line: &str) -> (usize, String) {
        let (request, mut spans) = (request_of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()), Vec::new());
        parse_array(&request, &mut spans).unwrap();
        let command = StreamCommand { args: Args::new(&request, &spans), database: 0, offset, is_late: true };
        let sent = match ledger.step(&command, &mut |_, name| name[0] != b'x') {
            StreamStep::Send(_) => 1,
            StreamStep::SendParts(parts) => parts.len(),
            _ => 0,
        };
        let spoiled =
            ledger.take_spoiled().into_iter().map(|(database, name)| format!("{database}:{}", name.escape_ascii()));
        (sent, spoiled.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_command_is_sent_or_skipped_or_its_keys_are_taken_anew() {
        let mut ledger = KeyLedger::unsure_until(10);
        ledger.retaken((0, b"{t}new".to_vec()), 50);
        for (offset, line, sent, spoiled) in [
            (10, "INCR a", 0, "0:a"),
            (10, "INCR {t}new", 0, ""),
            (11, "INCR a", 1, ""),
            (50, "INCR {t}new", 0, ""),
            (51, "INCR {t}new", 1, ""),
            (20, "RENAME {t}a {t}b", 1, ""),
            (20, "RENAME a b", 0, "0:a 0:b"),
            (20, "SUNIONSTORE {t}a {t}new", 0, "0:{t}a"),
            (20, "SUNIONSTORE {t}a x{t}", 0, "0:{t}a"),
            (20, "SUNIONSTORE {t}new a", 0, ""),
            (20, "MSET a 1 x 2 {t}new 3 b 4", 2, ""),
            (20, "SET x 1", 0, ""),
            (20, "MOVE a 3", 0, "0:a 3:a"),
            (20, "COPY a b DB 2", 0, "2:b"),
            (20, "COPY {t}a {t}b DB 0", 0, "0:{t}b"),
            (20, "MOVE a 20", 0, "0:a 20:a"),
            (20, "SORT {t}a BY w* STORE {t}b", 0, "0:{t}b"),
            (20, "SET a EX PXAT 5", 1, ""),
            (20, "SET a 1 EX 5", 0, "0:a"),
            (20, "EVAL return 1 a", 0, "0:a"),
            (20, "PUBLISH a b", 0, ""),
            (20, "XADD a IDMP p m 1-1 f v", 1, ""),
            (20, "XADD a IDMP p m * f v", 0, ""),
            (20, "XIDMPRECORD a p m 1-1", 0, ""),
            (20, "MSETEX 3 a 1 x 2 b 3 PXAT 5", 0, "0:a 0:b"),
        ] {
            assert_eq!(step(&mut ledger, offset, line), (sent, spoiled.to_owned()), "{line}");
        }
        assert_eq!(ledger.forget_before(20), 50);
        ledger.flushed(30);
        assert_eq!(step(&mut ledger, 31, "INCR {t}new"), (0, "0:{t}new".to_owned()));
    }
}
