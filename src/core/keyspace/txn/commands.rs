//! Translates one command of a cross-shard transaction into operations on the parts (participants) that hold its keys.
//!
//! | keys in | what is sent between shards |
//! | --- | --- |
//! | one part | the command, and its reply |
//! | several, and it works key by key (`DEL`, `MSET`, `BLPOP`, `XREAD`) | a command and a reply for each key |
//! | several, and it moves an element (`LMOVE`, `SMOVE`) | the element |
//! | several, any other command | the values go to the part with the largest ones (the host), which returns those that changed |
//! | several, and it combines them (`BITOP`, `SINTER`) | the same, after a `reduction` in each part |
//! | several, and it is `PFCOUNT` | the values, which the coordinator reads (`local_read`) |
//!
//! `all_keys`, `scan` and `sort` handle the commands that use keys without naming them.

use std::collections::BTreeMap;

use super::parts::{Asked, Halt, Parts, Purpose};
use super::reduction::{Combination, Reduction, put_result};
use crate::keyspace::call::ErrorReply;
use crate::protocol::command::{CommandId, CommandSpec, Flag, Merge, Route, Taking};
use crate::protocol::errors;
use crate::protocol::internal::pubsub::LoggedMessage;
use crate::protocol::internal::txn::{
    HEAD_OF_ONE, Operation, OperationAnswer, TRAVEL_BYTES_MAX, for_one_key, is_nothing, merge_streams,
};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{bulk, integer, is_error, is_null};
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::protocol::wire::Wire;
use crate::topology::{Database, Selection, ShardId, Slot};

/// Values up to this length are fetched eagerly, before the host of the command is chosen.
pub(super) const SHORT_BYTES_MAX: u32 = 16 << 10;
/// A larger result is prepared at the shard that stores it, which costs a round trip but lets that shard count it against its memory.
const UNPREPARED_BYTES_MAX: usize = 256 << 10;
/// The size of the plain `SET`s that a part commits without preparing them. Its leader does not count so small a growth in advance.
const UNPREPARED_SETS_BYTES_MAX: usize = 16 << 10;
const OK: &[u8] = b"+OK\r\n";

/// A command's reply, which may still depend on outstanding answers from participants.
#[derive(Debug)]
pub(super) enum PendingReply {
    Ready(Vec<u8>),
    Ok,
    Of(Asked),
    /// `OK`, once these operations have been prepared.
    Done(Vec<Asked>),
    Merged(Merge, Vec<Asked>),
    /// Combines the replies of the streams that returned entries. The flag selects RESP3.
    Streams(bool, Vec<Asked>),
}

impl PendingReply {
    pub fn error(error: &ErrorReply) -> Self {
        let mut reply = Vec::new();
        error.write(&mut ReplyWriter::new(&mut reply, false));
        Self::Ready(reply)
    }

    /// Appends the reply to `out`, if all answers have arrived.
    pub fn write(&self, parts: &Parts, out: &mut Vec<u8>) -> Result<(), Halt> {
        let mut put = |reply: &[u8]| {
            out.extend_from_slice(reply);
            Ok(())
        };
        let each: Vec<&[u8]> = match self {
            Self::Ready(reply) => return put(reply),
            Self::Ok => return put(OK),
            Self::Of(asked) => return put(parts.reply(*asked)?),
            Self::Done(each) => {
                each.iter().try_for_each(|asked| parts.confirm(*asked))?;
                return put(OK);
            }
            Self::Merged(_, each) | Self::Streams(_, each) => {
                each.iter().map(|asked| parts.reply(*asked)).collect::<Result<_, _>>()?
            }
        };
        if let Self::Streams(resp3, _) = self {
            merge_streams(&each, *resp3, out);
            return Ok(());
        }
        let mut writer = ReplyWriter::new(out, false);
        let found =
            each.iter().filter(|reply| !is_null(reply)).map(|reply| reply.get(HEAD_OF_ONE..).unwrap_or_default());
        match (self, each.iter().find(|reply| is_error(reply))) {
            (_, Some(error)) => writer.raw(error),
            (Self::Merged(Merge::Sum, _), _) => writer.integer(each.iter().filter_map(|reply| integer(reply)).sum()),
            (Self::Merged(Merge::Interleave, _), _) if found.clone().next().is_some() => {
                writer.array(found.clone().count());
                found.for_each(|element| writer.raw(element));
            }
            _ => writer.raw(each[0]),
        }
        Ok(())
    }
}

/// The operations that ask for the keys of a command.
pub(super) type Loans<'a> = BTreeMap<(Database, &'a [u8]), Asked>;

/// Each key of a command once, and whether it is read.
fn distinct_keys<'a>(spec: &CommandSpec, args: Args<'a>, selection: Selection) -> BTreeMap<(Database, &'a [u8]), bool> {
    let mut keys = BTreeMap::new();
    for (database, key, is_read) in spec.full_keys(args, selection) {
        *keys.entry((database, key)).or_default() |= is_read;
    }
    keys
}

/// A command being executed within a cross-shard transaction.
pub(super) struct TxnCall<'a> {
    pub parts: &'a mut Parts,
    pub spec: &'static CommandSpec,
    pub args: Args<'a>,
    pub selection: Selection,
    pub resp3: bool,
    /// Whether a script calls it.
    pub is_script: bool,
}

impl TxnCall<'_> {
    /// Queues the operations that the command needs. After [`Halt::Waits`], call it again once answers have arrived.
    pub fn carry_out(&mut self, owner: &dyn Fn(Slot) -> ShardId) -> Result<PendingReply, Halt> {
        let (spec, args) = (self.spec, self.args);
        // Check all keys first, or one key could be written while another is rejected.
        let most = self.parts.key_bytes_max;
        if spec.is_write() && spec.key_positions(args).any(|at| args.get(at).len() > most) {
            return Ok(PendingReply::error(&errors::too_large("the key", most).into()));
        }
        let only_part = self.parts.cover(spec.slots(args, self.selection), owner);
        if spec.id == CommandId::SwapDb
            && let Some(reply) = self.swap_databases()?
        {
            return Ok(reply);
        }
        let first = only_part.unwrap_or_default();
        let is_of_one = only_part.is_some();
        let by_key = spec.key_positions(args).map(|at| Some((at, for_one_key(spec, args, at)?)));
        let by_key: Option<Vec<_>> = spec.taking.filter(|_| !is_of_one).and_then(|_| by_key.collect());
        let reply = match (spec.route, spec.taking, by_key) {
            _ if spec.publishes() => self.publish()?,
            _ if spec.is_beyond_locks(self.selection.database) => self.over_all_keys(owner)?,
            _ if self.is_sorted_here() => self.sort(owner)?,
            _ if is_of_one && self.needs_no_prepare(first) => {
                self.whole_command(first, Purpose::Work)?;
                PendingReply::Ok
            }
            _ if is_of_one => PendingReply::Of(self.whole_command(first, self.purpose())?),
            (Route::Split(merge), ..) => self.split(merge)?,
            (_, Some(Taking::Moving), _) => self.move_element()?,
            (_, Some(Taking::First), Some(requests)) => self.take_from_first(&requests)?,
            (_, Some(Taking::Streams), Some(requests)) => self.read_streams(&requests)?,
            _ if spec.name == "smove" => self.move_member()?,
            _ => self.host()?,
        };
        Ok(reply)
    }

    /// Whether the command is a `SET` that cannot fail, and that its part's leader has no reason to see before the commit. That leader
    /// checks what follows other operations for its effect on blocked clients, and counts a larger growth against its memory.
    fn needs_no_prepare(&self, part: usize) -> bool {
        let room_bytes = UNPREPARED_SETS_BYTES_MAX.checked_sub(self.args.bytes().len());
        self.spec.id == CommandId::Set
            && self.args.len() == 3
            && !self.is_script
            && !self.parts.sees_hold
            && self.args.get(2).len() <= self.parts.value_bytes_max
            && room_bytes.is_some_and(|bytes| self.parts.all[part].has_only_unread(bytes))
    }

    fn purpose(&self) -> Purpose {
        // The command table does not say which script registry commands write.
        if self.spec.is_write() || self.spec.route == Route::Script { Purpose::Both } else { Purpose::Answer }
    }

    /// The part that holds the key at argument `position`.
    pub(super) fn part_at(&self, position: usize) -> usize {
        self.parts.of(self.selection.database.slot(self.args.get(position)))
    }

    pub(super) fn command(&mut self, part: usize, purpose: Purpose, request: &[u8]) -> Result<Asked, Halt> {
        let (selection, resp3, seed) = (self.selection, self.resp3, self.parts.seed());
        self.parts.ask(part, purpose, Operation::Command { selection, resp3, seed, request })
    }

    /// Queues the command as it is, which spares parsing it again.
    fn whole_command(&mut self, part: usize, purpose: Purpose) -> Result<Asked, Halt> {
        let request = self.args.bytes();
        let command =
            Operation::Command { selection: self.selection, resp3: self.resp3, seed: self.parts.seed(), request };
        self.parts.ask_parsed(part, purpose, command, Some((self.spec, self.args)))
    }

    fn probe(&mut self, part: usize, request: &[u8]) -> Result<Asked, Halt> {
        self.parts.ask(
            part,
            Purpose::Answer,
            Operation::Probe { selection: self.selection, resp3: self.resp3, request },
        )
    }

    /// Queues the command `name` for the key at `position`, with `more` as further arguments.
    pub(super) fn of_key(
        &mut self,
        purpose: Purpose,
        name: &str,
        position: usize,
        more: &[&[u8]],
    ) -> Result<Asked, Halt> {
        let words = [&[name.as_bytes(), self.args.get(position)], more].concat();
        self.command(self.part_at(position), purpose, &request_of(&words))
    }

    /// Dry-runs the command with its first key also as its second. This gives the reply, except for the type check of the real second key.
    fn probe_first_key(&mut self) -> Result<Asked, Halt> {
        let mut words: Vec<&[u8]> = self.args.from(0).collect();
        words[2] = words[1];
        self.probe(self.part_at(1), &request_of(&words))
    }

    /// Part 0 is on the coordinator's shard. A script's host replaces the count.
    fn publish(&mut self) -> Result<PendingReply, Halt> {
        let logged = LoggedMessage::of(self.args).filter(|_| !self.is_script);
        let LoggedMessage { is_sharded, channel, subscribers, body } =
            logged.unwrap_or_else(|| LoggedMessage::sent_as(self.spec, self.args));
        self.parts.ask(0, Purpose::Work, Operation::Publish { is_sharded, channel, body })?;
        Ok(PendingReply::Ready(format!(":{subscribers}\r\n").into()))
    }

    fn split(&mut self, merge: Merge) -> Result<PendingReply, Halt> {
        let (spec, args) = (self.spec, self.args);
        let trailing = args.from(args.len() - spec.trailing_arguments());
        let each = spec.key_positions(args).map(|at| {
            let values: Vec<&[u8]> = args.from(at + 1).take(spec.key_step() - 1).chain(trailing.clone()).collect();
            self.of_key(self.purpose(), spec.name, at, &values)
        });
        Ok(PendingReply::Merged(merge, each.collect::<Result<_, _>>()?))
    }

    fn take_from_first(&mut self, requests: &[(usize, Vec<u8>)]) -> Result<PendingReply, Halt> {
        let probes = self.probe_each(requests)?;
        for ((position, request), probe) in requests.iter().zip(&probes) {
            if !is_nothing(self.parts.reply(*probe)?) {
                self.command(self.part_at(*position), Purpose::Work, request)?;
                return Ok(PendingReply::Of(*probe));
            }
        }
        Ok(PendingReply::Of(probes[0]))
    }

    /// If the consumer group is missing on any stream, no stream is modified.
    fn read_streams(&mut self, requests: &[(usize, Vec<u8>)]) -> Result<PendingReply, Halt> {
        let probes = self.probe_each(requests)?;
        if !self.spec.is_write() {
            return Ok(PendingReply::Streams(self.resp3, probes));
        }
        for probe in probes {
            if is_error(self.parts.reply(probe)?) {
                return Ok(PendingReply::Of(probe));
            }
        }
        let each =
            requests.iter().map(|(position, request)| self.command(self.part_at(*position), Purpose::Both, request));
        let each = each.collect::<Result<_, _>>()?;
        Ok(PendingReply::Streams(self.resp3, each))
    }

    fn probe_each(&mut self, requests: &[(usize, Vec<u8>)]) -> Result<Vec<Asked>, Halt> {
        requests.iter().map(|(position, request)| self.probe(self.part_at(*position), request)).collect()
    }

    fn move_element(&mut self) -> Result<PendingReply, Halt> {
        let (source, target) = (self.probe_first_key()?, self.of_key(Purpose::Answer, "LLEN", 2, &[])?);
        let Some(element) = bulk(self.parts.reply(source)?).map(<[u8]>::to_vec) else {
            return Ok(PendingReply::Of(source));
        };
        if is_error(self.parts.reply(target)?) {
            return Ok(PendingReply::Of(target));
        }
        let names_ends = self.spec.name.ends_with("lmove");
        let pop = if names_ends && self.args.is(3, "left") { "LPOP" } else { "RPOP" };
        let push = if names_ends && self.args.is(4, "right") { "RPUSH" } else { "LPUSH" };
        self.of_key(Purpose::Work, pop, 1, &[])?;
        self.of_key(Purpose::Work, push, 2, &[&element])?;
        Ok(PendingReply::Of(source))
    }

    fn move_member(&mut self) -> Result<PendingReply, Halt> {
        let (source, target) = (self.probe_first_key()?, self.of_key(Purpose::Answer, "SCARD", 2, &[])?);
        let members = self.of_key(Purpose::Answer, "SCARD", 1, &[])?;
        if integer(self.parts.reply(members)?).is_some_and(|count| count > 0) && is_error(self.parts.reply(target)?) {
            return Ok(PendingReply::Of(target));
        }
        if integer(self.parts.reply(source)?) == Some(1) {
            let member = [self.args.get(3)];
            self.of_key(Purpose::Work, "SREM", 1, &member)?;
            self.of_key(Purpose::Work, "SADD", 2, &member)?;
        }
        Ok(PendingReply::Of(source))
    }

    fn host(&mut self) -> Result<PendingReply, Halt> {
        self.parts.begin_moving_values()?;
        let combination = Combination::of(self.spec, self.args);
        let short_bytes = combination.as_ref().map_or(SHORT_BYTES_MAX, Combination::short_bytes);
        let mut loans = BTreeMap::new();
        for ((database, key), is_read) in distinct_keys(self.spec, self.args, self.selection) {
            loans.insert((database, key), self.borrow(database, key, if is_read { short_bytes } else { 0 })?);
        }
        if let Some(reply) = self.read_locally(&loans)? {
            return Ok(reply);
        }
        let (host, large_bytes) = self.choose_host(&loans)?;
        self.parts.large_bytes = self.parts.large_bytes.max(large_bytes);
        let Reduction { request, results } = match combination.filter(|_| large_bytes > 0) {
            Some(combination) => self.reduce(&combination, host, &self.sizes(&loans)?)?,
            None => Reduction { request: self.args.bytes().to_vec(), results: BTreeMap::new() },
        };
        let mut spans = Vec::new();
        parse_array(&request, &mut spans).expect("it was written as a request");
        let mut travelling = Vec::new();
        for ((database, key), is_read) in distinct_keys(self.spec, Args::new(&request, &spans), self.selection) {
            let asked = match results.get(key) {
                Some(result) => *result,
                None if self.parts.of(database.slot(key)) == host => continue,
                None if matches!(self.parts.answer(loans[&(database, key)])?, OperationAnswer::TooLong { .. }) => {
                    self.borrow(database, key, if is_read { TRAVEL_BYTES_MAX as u32 } else { 0 })?
                }
                None => loans[&(database, key)],
            };
            travelling.push(((database, key), asked));
        }
        let mut guests = Vec::new();
        for (key, asked) in travelling {
            if let Some(error) = put_result(self.parts, asked, key, &mut guests)? {
                return Ok(PendingReply::Ready(error));
            }
        }
        let hosted = self.ask_host(host, &request, &guests)?;
        let (reply, changes) = match self.parts.answer(hosted)? {
            OperationAnswer::Hosted { reply, changes } => (reply.to_vec(), changes.to_vec()),
            OperationAnswer::TooLong { bytes } => return Err(Halt::TooLong(bytes)),
            _ => return Err(Halt::Waits),
        };
        for change in Operation::all_in(&changes) {
            let Some((database, key)) = change.key() else { continue };
            let part = self.parts.of(database.slot(key));
            let is_large = matches!(change, Operation::Put { value, .. } if value.len() > UNPREPARED_BYTES_MAX);
            if is_large && self.spec.flags.has(Flag::DenyOom) {
                let asked = self.parts.ask(part, Purpose::Both, change)?;
                self.parts.confirm(asked)?;
            } else {
                self.parts.ask(part, Purpose::Work, change)?;
            }
        }
        Ok(PendingReply::Ready(reply))
    }

    pub(super) fn borrow(&mut self, database: Database, key: &[u8], bytes_max: u32) -> Result<Asked, Halt> {
        self.parts.ask(self.parts.of(database.slot(key)), Purpose::Answer, Operation::Lend { database, key, bytes_max })
    }

    /// The approximate size of each key that was asked for.
    fn sizes<'k>(&self, loans: &Loans<'k>) -> Result<BTreeMap<&'k [u8], u64>, Halt> {
        let size = |loan| match self.parts.answer(loan)? {
            OperationAnswer::TooLong { bytes } => Ok(bytes),
            OperationAnswer::Lent { value } => Ok(value.len() as u64),
            _ => Ok(0),
        };
        loans.iter().map(|((_, key), loan)| Ok((*key, size(*loan)?))).collect()
    }

    /// Picks the part with the most bytes not yet fetched, and also returns their total over all parts. `SORT` runs at its first key,
    /// because its patterns refer to keys in that slot.
    fn choose_host(&self, loans: &Loans<'_>) -> Result<(usize, u64), Halt> {
        let mut unlent: BTreeMap<usize, u64> = BTreeMap::new();
        for ((database, key), loan) in loans {
            if let OperationAnswer::TooLong { bytes } = self.parts.answer(*loan)? {
                *unlent.entry(self.parts.of(database.slot(key))).or_default() += bytes;
            }
        }
        let total = unlent.values().sum();
        let largest = unlent.into_iter().max_by_key(|(_, bytes)| *bytes).filter(|_| !self.spec.is_sort());
        let first = || self.spec.slots(self.args, self.selection).next().map_or(0, |slot| self.parts.of(slot));
        Ok((largest.map_or_else(first, |(part, _)| part), total))
    }
}
