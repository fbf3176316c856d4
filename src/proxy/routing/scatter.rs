//! Scatter-gather: splits a multi-shard request into parts, and merges their replies.
//!
//! Invariant: if a part fails, the whole reply is an error that names the shard, never a silently partial result.

use std::io::Write;

use super::order::reads::Steps;
use super::route::KeyLocation;
use super::scan::Scan;
use crate::protocol::command::{CommandSpec, Merge};
use crate::protocol::errors;
use crate::protocol::internal::split::put_ordinal;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{array, integer, is_error, is_null, reply_end};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{ReplyPlan, RequestKey};
use crate::proxy::process::{Callee, ShardIndex};
use crate::topology::{Database, ShardName, Slot};

/// The state of a request whose parts are in flight.
#[derive(Debug)]
pub struct Scatter {
    pub merge: Merge,
    pub write: bool,
    pub missing: u32,
    pub parts: Vec<RequestKey>,
    /// The part that each key went to, in the order of the keys (interleaved replies only).
    pub part_of_key: Vec<u16>,
    /// A random number that selects one of several replies.
    pub rng: u64,
    /// Whether the sum goes into the reply to `INFO`, and is not the reply.
    pub info: bool,
    /// The transaction in which that `INFO` was queued.
    pub queued_in: Option<Box<ReplyPlan>>,
    /// For `WATCH`: the keys whose versions the replies contain.
    pub watched: Vec<Box<[u8]>>,
    /// For `SCAN`: the call whose pages the parts are.
    pub scan: Option<Box<Scan>>,
    /// For a checked read that cannot be split: what follows its parts.
    pub steps: Option<Box<Steps>>,
    /// For a transaction that only reads: how the reply to each command is merged, and from how many of the parts.
    pub commands: Vec<(Self, usize)>,
}

impl Scatter {
    pub const fn new(merge: Merge, write: bool) -> Self {
        Self {
            merge,
            write,
            missing: 0,
            parts: Vec::new(),
            part_of_key: Vec::new(),
            rng: 0,
            info: false,
            queued_in: None,
            watched: Vec::new(),
            scan: None,
            steps: None,
            commands: Vec::new(),
        }
    }

    /// Whether a part may fail without failing a client's request. `INFO` succeeds without the key counts of a shard.
    pub const fn tolerates_errors(&self) -> bool {
        self.info
    }

    /// For a hosted read, the script that it calls, if any.
    pub fn hosted_callee(&self) -> Option<&Callee> {
        if let Steps::Hosted(hosted) = self.steps.as_deref()? { hosted.callee.as_deref() } else { None }
    }

    /// Registers another outstanding part.
    pub fn add(&mut self, part: RequestKey) {
        self.parts.push(part);
        self.missing += 1;
    }
}

/// A request split by shard.
#[derive(Debug, Default)]
pub struct SplitPlan {
    /// The parts, in the order of their first keys.
    pub parts: Vec<KeyLocation>,
    /// The part that each key goes to.
    pub part_of_key: Vec<u16>,
    /// Arguments per key.
    pub step: usize,
    /// Arguments after the last key, which every part gets.
    trailing: usize,
    slots: Vec<Slot>,
}

impl SplitPlan {
    /// Splits a request whose keys start at argument 1 and are evenly spaced. Returns `None` if `owner` does not know a slot's owner.
    pub fn new(
        spec: &CommandSpec,
        args: Args<'_>,
        database: Database,
        owner: impl Fn(Slot) -> Option<ShardIndex>,
    ) -> Option<Self> {
        let step = spec.key_step();
        let trailing = spec.trailing_arguments();
        let keys = (args.len() - 1 - trailing).div_ceil(step);
        let (part_of_key, slots) = (Vec::with_capacity(keys), Vec::with_capacity(keys));
        let mut plan = Self { step, trailing, part_of_key, slots, ..Self::default() };
        for position in (1..args.len() - trailing).step_by(step) {
            let slot = database.slot(args.get(position));
            let shard = owner(slot)?;
            let part = match plan.parts.iter().position(|p| p.shard == shard) {
                Some(part) => part,
                None => {
                    plan.parts.push(KeyLocation { shard, slot: Some(slot), is_multi_slot: false });
                    plan.parts.len() - 1
                }
            };
            plan.parts[part].is_multi_slot |= plan.parts[part].slot != Some(slot);
            plan.part_of_key.push(part as u16);
            plan.slots.push(slot);
        }
        Some(plan)
    }

    pub fn slots(&self) -> &[Slot] {
        &self.slots
    }

    pub fn is_of_one_slot(&self) -> bool {
        self.slots.iter().all(|slot| *slot == self.slots[0])
    }

    /// Appends the request of one part.
    pub fn write_part(&self, args: Args<'_>, part: usize, out: &mut Vec<u8>) {
        let keys: Vec<usize> = self.keys_of(part).collect();
        self.write_request(args, &keys, out);
    }

    /// Appends one part as a [split command](crate::protocol::internal::split), subdivided by slot. Returns the number of pieces.
    /// A single piece is appended as a plain request.
    pub fn write_split(&self, args: Args<'_>, part: usize, out: &mut Vec<u8>) -> u32 {
        let mut keys: Vec<usize> = self.keys_of(part).collect();
        // The sort must be stable: if a key appears twice, the last value wins.
        keys.sort_by_key(|key| self.slots[*key]);
        let mut by_slot = keys.chunk_by(|one, other| self.slots[*one] == self.slots[*other]).enumerate().peekable();
        let mut count = 0;
        while let Some((ordinal, keys)) = by_slot.next() {
            if ordinal > 0 || by_slot.peek().is_some() {
                put_ordinal(out, ordinal as u32);
            }
            self.write_request(args, keys, out);
            count += 1;
        }
        count
    }

    fn keys_of(&self, part: usize) -> impl Iterator<Item = usize> {
        let keys = self.part_of_key.iter().enumerate();
        keys.filter(move |(_, of)| usize::from(**of) == part).map(|(key, _)| key)
    }

    fn write_request(&self, args: Args<'_>, keys: &[usize], out: &mut Vec<u8>) {
        let mut request = ReplyWriter::new(out, false);
        request.array(1 + keys.len() * self.step + self.trailing);
        request.bulk(args.name());
        for key in keys {
            let first = 1 + key * self.step;
            (first..first + self.step).for_each(|at| request.bulk(args.get(at)));
        }
        args.from(args.len() - self.trailing).for_each(|word| request.bulk(word));
    }
}

#[derive(Clone, Copy, Debug)]
pub struct PartReply<'a> {
    pub shard: &'a ShardName,
    pub bytes: &'a [u8],
}

/// Appends the merged reply. Returns whether it is an error.
pub fn merge_replies(scatter: &Scatter, parts: &[PartReply<'_>], out: &mut Vec<u8>) -> bool {
    let start = out.len();
    let merged = match failure(parts) {
        Some(failed) => Err(failed),
        None => merge(scatter, parts, out),
    };
    let Err(failed) = merged else { return false };
    out.truncate(start);
    write_failure(scatter, parts, failed, out);
    true
}

/// Appends the reply to a transaction that only reads, or else the first error of a part. Returns whether it is an error.
pub fn merge_commands(commands: &[(Scatter, usize)], mut parts: &[PartReply<'_>], out: &mut Vec<u8>) -> bool {
    if let Some(failed) = failure(parts) {
        out.extend_from_slice(failed.part.bytes);
        return true;
    }
    ReplyWriter::new(out, false).array(commands.len());
    for (scatter, count) in commands {
        match parts.split_off(..*count).unwrap_or_default() {
            [only] => out.extend_from_slice(only.bytes),
            several => _ = merge_replies(scatter, several, out),
        }
    }
    false
}

fn failure<'a>(parts: &[PartReply<'a>]) -> Option<Failed<'a>> {
    let failed = parts.iter().filter(|p| is_error(p.bytes));
    // Report an unknown outcome first, because the other errors give stronger guarantees.
    let unknown = |p: &&PartReply<'_>| p.bytes[1..].starts_with(errors::OUTCOME_UNKNOWN.as_bytes());
    let part = *failed.clone().find(unknown).or_else(|| failed.clone().next())?;
    let text = part.bytes[1..].strip_suffix(b"\r\n").unwrap_or(&part.bytes[1..]);
    Some(Failed { part, text, count: failed.count() })
}

struct Failed<'a> {
    part: PartReply<'a>,
    text: &'a [u8],
    count: usize,
}

impl<'a> Failed<'a> {
    const fn unexpected(part: PartReply<'a>) -> Self {
        Self { part, text: errors::UNEXPECTED_REPLY.as_bytes(), count: 1 }
    }
}

fn write_failure(scatter: &Scatter, parts: &[PartReply<'_>], failed: Failed<'_>, out: &mut Vec<u8>) {
    let mut text = String::from_utf8_lossy(failed.text);
    let has_effect = scatter.write && failed.count < parts.len();
    if has_effect {
        text = errors::of_part_only(&text).into();
    }
    let mut line = errors::part_failed(failed.part.shard.as_str(), &text);
    if scatter.write && failed.count > 1 {
        line.push_str("; other parts failed as well");
    }
    if has_effect {
        line.push_str(if failed.count == 1 {
            "; the parts for other shards took effect"
        } else {
            ", and the rest took effect"
        });
    }
    ReplyWriter::new(out, false).error(&line);
}

fn merge<'a>(scatter: &Scatter, parts: &[PartReply<'a>], out: &mut Vec<u8>) -> Result<(), Failed<'a>> {
    match scatter.merge {
        Merge::AllOk => out.extend_from_slice(b"+OK\r\n"),
        Merge::Sum => {
            let mut sum = 0_i64;
            for part in parts {
                sum = sum.saturating_add(integer(part.bytes).ok_or(Failed::unexpected(*part))?);
            }
            ReplyWriter::new(out, false).integer(sum);
        }
        Merge::Concatenate => concatenate(parts, out)?,
        Merge::Interleave => interleave(&scatter.part_of_key, parts, out)?,
        Merge::Least => least(parts, out)?,
        Merge::Counts => counts(parts, out)?,
        Merge::AnyOne => {
            let values: Vec<_> = parts.iter().filter(|p| !is_null(p.bytes)).collect();
            let chosen = values.get(scatter.rng as usize % values.len().max(1)).copied().or(parts.first());
            out.extend_from_slice(chosen.map_or(b"$-1\r\n", |p| p.bytes));
        }
    }
    Ok(())
}

fn concatenate<'a>(parts: &[PartReply<'a>], out: &mut Vec<u8>) -> Result<(), Failed<'a>> {
    let mut total = 0;
    let mut bodies = Vec::with_capacity(parts.len());
    for part in parts {
        let (count, body) = number_line(part.bytes, b'*').ok_or(Failed::unexpected(*part))?;
        total += count.max(0);
        bodies.push(body);
    }
    write!(out, "*{total}\r\n").expect("a Vec takes all bytes");
    bodies.iter().for_each(|body| out.extend_from_slice(body));
    Ok(())
}

/// Merges maps of statistics, as [`Merge::Counts`] describes.
fn counts<'a>(parts: &[PartReply<'a>], out: &mut Vec<u8>) -> Result<(), Failed<'a>> {
    let lines = |part: &PartReply<'a>| part.bytes.split_inclusive(|byte| *byte == b'\n');
    let mut others: Vec<_> = parts.iter().map(lines).collect();
    let mut is_summed = true;
    for line in parts.first().into_iter().flat_map(lines) {
        let numbers = others.iter_mut().zip(parts).map(|(lines, part)| lines.next().ok_or(Failed::unexpected(*part)));
        let numbers: Vec<i64> = numbers.collect::<Result<Vec<_>, _>>()?.into_iter().filter_map(integer).collect();
        is_summed &= line != Merge::FIRST_MAXIMUM;
        match numbers.iter().copied().max() {
            Some(most) => ReplyWriter::new(out, false).integer(if is_summed { numbers.iter().sum() } else { most }),
            None => out.extend_from_slice(line),
        }
    }
    Ok(())
}

fn least<'a>(parts: &[PartReply<'a>], out: &mut Vec<u8>) -> Result<(), Failed<'a>> {
    let mut least: Vec<i64> = Vec::new();
    for (at, part) in parts.iter().enumerate() {
        let numbers = array(part.bytes).and_then(|all| all.into_iter().map(integer).collect::<Option<Vec<_>>>());
        let numbers = numbers.filter(|numbers| at == 0 || numbers.len() == least.len());
        let numbers = numbers.ok_or(Failed::unexpected(*part))?;
        least = if at == 0 { numbers } else { least.iter().zip(numbers).map(|(one, other)| other.min(*one)).collect() };
    }
    let mut reply = ReplyWriter::new(out, false);
    reply.array(least.len());
    least.into_iter().for_each(|number| reply.integer(number));
    Ok(())
}

fn interleave<'a>(part_of_key: &[u16], parts: &[PartReply<'a>], out: &mut Vec<u8>) -> Result<(), Failed<'a>> {
    let mut rests = Vec::with_capacity(parts.len());
    for part in parts {
        rests.push(number_line(part.bytes, b'*').ok_or(Failed::unexpected(*part))?.1);
    }
    ReplyWriter::new(out, false).array(part_of_key.len());
    for part in part_of_key {
        let part = usize::from(*part);
        let end = reply_end(rests[part]).ok().flatten().ok_or(Failed::unexpected(parts[part]))?;
        let (value, rest) = rests[part].split_at(end);
        out.extend_from_slice(value);
        rests[part] = rest;
    }
    Ok(())
}

/// The number in a line that starts with `kind`, and what follows the line.
fn number_line(bytes: &[u8], kind: u8) -> Option<(i64, &[u8])> {
    let rest = bytes.strip_prefix(&[kind])?;
    let end = memchr::memchr(b'\r', rest)?;
    let number = parse_i64(&rest[..end])?;
    Some((number, rest.get(end + 2..)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scatter(merge: Merge, write: bool, part_of_key: &[u16]) -> Scatter {
        Scatter { part_of_key: part_of_key.to_vec(), rng: 5, ..Scatter::new(merge, write) }
    }

    fn merged(scatter: &Scatter, replies: &[&str]) -> String {
        let names: Vec<_> = (0..replies.len()).map(|i| ShardName::new(&format!("s{i}"))).collect();
        let parts: Vec<_> =
            names.iter().zip(replies).map(|(shard, r)| PartReply { shard, bytes: r.as_bytes() }).collect();
        let mut out = Vec::new();
        merge_replies(scatter, &parts, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn replies_of_parts_become_one() {
        let interleaved = scatter(Merge::Interleave, false, &[0, 1, 0]);
        assert_eq!(
            merged(&interleaved, &["*2\r\n$1\r\na\r\n$-1\r\n", "*1\r\n$3\r\nb\r\n\r\n"]),
            "*3\r\n$1\r\na\r\n$3\r\nb\r\n\r\n$-1\r\n"
        );
        assert_eq!(merged(&scatter(Merge::Sum, true, &[]), &[":2\r\n", ":40\r\n"]), ":42\r\n");
        assert_eq!(merged(&scatter(Merge::AllOk, true, &[]), &["+OK\r\n", "+OK\r\n"]), "+OK\r\n");
        assert_eq!(
            merged(&scatter(Merge::Concatenate, false, &[]), &["*1\r\n$1\r\na\r\n", "*0\r\n", "*1\r\n$1\r\nb\r\n"]),
            "*2\r\n$1\r\na\r\n$1\r\nb\r\n"
        );
        let least = scatter(Merge::Least, false, &[]);
        assert_eq!(merged(&least, &["*2\r\n:1\r\n:0\r\n", "*2\r\n:0\r\n:1\r\n"]), "*2\r\n:0\r\n:0\r\n");
        assert!(merged(&least, &["*2\r\n:1\r\n:0\r\n", "*1\r\n:0\r\n"]).contains("unexpected reply"));
        assert_eq!(merged(&scatter(Merge::AnyOne, false, &[]), &["$-1\r\n", "$1\r\nx\r\n"]), "$1\r\nx\r\n");
        assert_eq!(merged(&scatter(Merge::AnyOne, false, &[]), &["$-1\r\n", "$-1\r\n"]), "$-1\r\n");
    }

    #[test]
    fn a_failed_part_fails_the_whole_and_is_named() {
        assert_eq!(
            merged(&scatter(Merge::AllOk, true, &[]), &["+OK\r\n", "-TIMEOUT gone\r\n"]),
            "-TIMEOUT the part of this request for shard s1 failed: gone; the parts for other shards took effect\r\n"
        );
        let (unsent, unknown) = (format!("-{}\r\n", errors::NOT_SENT), format!("-{}\r\n", errors::OUTCOME_UNKNOWN));
        for error in [errors::NOT_SENT, errors::OVERLOADED, errors::DISK_FULL, &errors::Cause::Locks.not_executed()] {
            let reply = format!("-{error}\r\n");
            let partly = merged(&scatter(Merge::AllOk, true, &[]), &[&reply, "+OK\r\n"]);
            assert_eq!(partly.split(' ').next(), reply.split(' ').next());
            assert!(!partly.contains("nothing was changed") && !partly.contains("request was not"), "{partly}");
            assert!(merged(&scatter(Merge::AllOk, true, &[]), &[&reply, &reply]).contains("nothing was changed"));
        }
        let text = merged(&scatter(Merge::AllOk, true, &[]), &[&unsent, "+OK\r\n", &unknown]);
        assert!(text.starts_with("-TIMEOUT the part of this request for shard s2 failed: the outcome"), "{text}");
        assert!(text.ends_with("; other parts failed as well, and the rest took effect\r\n"), "{text}");
        assert_eq!(
            merged(&scatter(Merge::Interleave, false, &[0]), &["*1\r\n$9\r\nabc\r\n"]),
            "-ERR the part of this request for shard s0 failed: unexpected reply\r\n"
        );
    }
}
