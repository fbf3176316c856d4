//! ZUNION, ZINTER and ZDIFF, their storing forms, and ZINTERCARD. Plain sets may be among the inputs: their members have
//! the score 1.
//!
//! Invariant: inputs are processed in order of size, as in Redis, because floating-point sums depend on the order.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{BTreeSet, BinaryHeap};

use super::range::{reply_members, store};
use crate::keyspace::call::{
    CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, integer, meter,
};
use crate::keyspace::store::record::Record;
use crate::keyspace::value::{SetEncoding, SetTexts, SortedSet, Value};
use crate::protocol::errors;
use crate::protocol::numbers::parse_double;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::REDIS_8_FROM;

pub const COMMANDS: Commands = &[
    ("zunionstore", Write(|call| combine_and_store(call, Operation::Union))),
    ("zinterstore", Write(|call| combine_and_store(call, Operation::Intersection))),
    ("zdiffstore", Write(|call| combine_and_store(call, Operation::Difference))),
    ("zunion", Read(|call| combine(call, Operation::Union))),
    ("zinter", Read(|call| combine(call, Operation::Intersection))),
    ("zdiff", Read(|call| combine(call, Operation::Difference))),
    ("zintercard", Read(zintercard)),
];

const NOT_A_WEIGHT: &str = "ERR weight value is not a float";
const NEGATIVE_LIMIT: &str = "ERR LIMIT can't be negative";

/// Which members the result contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Union,
    Intersection,
    /// Those of the first that no other has.
    Difference,
}

/// What the command does with the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Reply,
    Store,
    Count,
}

#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Like `Sum`, with 1 for every score.
    Count,
}

impl Aggregate {
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if matches!(self, Self::Count) { weight } else { score * weight }
    }

    fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            // Opposite infinities sum to zero.
            Self::Sum | Self::Count => number_or_zero(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// What an input key holds.
#[derive(Debug)]
enum Source<'a> {
    Absent,
    Plain(SetTexts<'a>),
    Scored(&'a SortedSet),
}

#[derive(Debug)]
struct Input<'a> {
    source: Source<'a>,
    weight: f64,
}

type Placed<'a> = (u64, &'a [u8], f64);

impl<'a> Input<'a> {
    fn of(record: Option<&'a Record>) -> Result<Self, ErrorReply> {
        let source = match record.map(|record| &record.value) {
            None => Source::Absent,
            Some(Value::Set(set)) => Source::Plain(set.texts()),
            Some(Value::SortedSet(set)) => Source::Scored(set),
            Some(_) => return Err(errors::WRONG_TYPE.into()),
        };
        Ok(Self { source, weight: 1.0 })
    }

    fn len(&self) -> usize {
        match &self.source {
            Source::Absent => 0,
            Source::Plain(set) => set.len(),
            Source::Scored(set) => set.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.source {
            _ if !meter::spend(meter::of_lookup(member, self.len())) => None,
            Source::Absent => None,
            Source::Plain(set) => set.contains(member).then_some(1.0),
            Source::Scored(set) => set.score(member),
        }
    }

    /// All members in hash order, each with its position and score.
    fn members(&self) -> impl Iterator<Item = Placed<'_>> {
        let members: Box<dyn Iterator<Item = Placed<'_>> + '_> = match &self.source {
            Source::Absent => Box::new(std::iter::empty()),
            Source::Plain(set) => Box::new(set.in_hash_order().map(|(place, member)| (place, member, 1.0))),
            Source::Scored(set) => Box::new(set.iter_from_position(0)),
        };
        members.take_while(|(_, member, _)| meter::spend(1 + meter::of_bytes(member.len())))
    }
}

#[derive(Debug)]
struct Query<'a> {
    operation: Operation,
    inputs: Vec<Input<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The count at which to stop.
    limit: usize,
}

impl<'a> Query<'a> {
    /// Parses a command whose key count is the argument at `number`.
    fn parse(
        args: Args<'a>,
        operation: Operation,
        meant: Use,
        level: Level,
        find: impl Fn(&[u8]) -> Option<&'a Record>,
    ) -> Result<Self, ErrorReply> {
        let number = if meant == Use::Store { 2 } else { 1 };
        let said = integer(args, number)?;
        let Some(keys) = usize::try_from(said).ok().filter(|keys| *keys > 0) else {
            let name = String::from_utf8_lossy(args.name()).to_ascii_lowercase();
            return Err(format!("ERR at least 1 input key is needed for '{name}' command").into());
        };
        if keys > args.len() - number - 1 {
            return Err(errors::SYNTAX.into());
        }
        let inputs = args.from(number + 1).take(keys).map(|key| Input::of(find(key)));
        let inputs = inputs.collect::<Result<Vec<_>, _>>()?;
        let mut query = Self { operation, inputs, aggregate: Aggregate::Sum, with_scores: false, limit: usize::MAX };
        query.parse_options(args, number + 1 + keys, meant, level)?;
        if operation != Operation::Difference {
            query.inputs.sort_by_key(Input::len);
        }
        Ok(query)
    }

    fn parse_options(&mut self, args: Args<'_>, first: usize, meant: Use, level: Level) -> CommandResult {
        let scored = self.operation != Operation::Difference && meant != Use::Count;
        let mut position = first;
        while position < args.len() {
            let rest = args.len() - position - 1;
            position += 1;
            match Word::of(args.get(position - 1)).as_slice() {
                b"WEIGHTS" if scored && rest >= self.inputs.len() => {
                    for input in &mut self.inputs {
                        input.weight = parse_double(args.get(position)).ok_or(NOT_A_WEIGHT)?;
                        position += 1;
                    }
                }
                b"AGGREGATE" if scored && rest >= 1 => {
                    self.aggregate = match Word::of(args.get(position)).as_slice() {
                        b"SUM" => Aggregate::Sum,
                        b"MIN" => Aggregate::Min,
                        b"MAX" => Aggregate::Max,
                        b"COUNT" if level >= REDIS_8_FROM => Aggregate::Count,
                        _ => return Err(errors::SYNTAX.into()),
                    };
                    position += 1;
                }
                b"WITHSCORES" if meant == Use::Reply => self.with_scores = true,
                b"LIMIT" if meant == Use::Count && rest >= 1 => {
                    let limit = integer(args, position).ok().and_then(|limit| usize::try_from(limit).ok());
                    let limit = limit.ok_or(NEGATIVE_LIMIT)?;
                    self.limit = if limit == 0 { usize::MAX } else { limit };
                    position += 1;
                }
                _ => return Err(errors::SYNTAX.into()),
            }
        }
        Ok(())
    }

    /// The result, in (score, member) order.
    fn members(&self) -> Vec<(&[u8], f64)> {
        let mut members = match self.operation {
            Operation::Union => self.union(),
            Operation::Intersection => self.intersection().collect(),
            Operation::Difference => self.difference(),
        };
        if !meter::spend(meter::of_sorting(members.len())) {
            return Vec::new();
        }
        members.sort_unstable_by(|a, b| a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal).then(a.0.cmp(b.0)));
        members
    }

    /// A k-way merge: all inputs are in hash order, so equal members are adjacent.
    fn union<'q>(&'q self) -> Vec<(&'q [u8], f64)> {
        if !meter::spend(self.inputs.iter().map(Input::len).sum::<usize>() * meter::of_search(self.inputs.len())) {
            return Vec::new();
        }
        let mut rest: Vec<_> = self.inputs.iter().map(Input::members).collect();
        let head = |input: usize, (place, member, score): Placed<'q>| Head {
            place,
            member,
            input,
            score: number_or_zero(self.aggregate.weighted(score, self.inputs[input].weight)),
        };
        let firsts = rest.iter_mut().enumerate().filter_map(|(input, rest)| Some(head(input, rest.next()?)));
        let mut heads: BinaryHeap<Head<'_>> = firsts.collect();
        let mut members: Vec<(&[u8], f64)> = Vec::with_capacity(self.inputs.iter().map(Input::len).max().unwrap_or(0));
        let mut last_place = None;
        while let Some(mut first) = heads.peek_mut() {
            let Head { place, member, score, input } = *first;
            match rest[input].next() {
                Some(next) => *first = head(input, next),
                None => drop(std::collections::binary_heap::PeekMut::pop(first)),
            }
            match members.last_mut().filter(|(last, _)| last_place == Some(place) && *last == member) {
                Some((_, total)) => *total = self.aggregate.apply(*total, score),
                None => members.push((member, score)),
            }
            last_place = Some(place);
        }
        members
    }

    fn intersection(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let (smallest, others) = self.inputs.split_first().expect("there is at least one key");
        smallest.members().filter_map(move |(_, member, score)| {
            let first = number_or_zero(self.aggregate.weighted(score, smallest.weight));
            let total = others.iter().try_fold(first, |total, other| {
                other
                    .score(member)
                    .map(|score| self.aggregate.apply(total, self.aggregate.weighted(score, other.weight)))
            });
            total.map(|total| (member, total))
        })
    }

    fn difference(&self) -> Vec<(&[u8], f64)> {
        let (first, others) = self.inputs.split_first().expect("there is at least one key");
        let members = first.members().map(|(_, member, score)| (member, score));
        // As in Redis: look up the first's members in the others, or theirs in the first, whichever takes fewer lookups.
        if first.len() * others.len() / 2 <= first.len() + others.iter().map(Input::len).sum::<usize>() {
            return members.filter(|(member, _)| others.iter().all(|other| other.score(member).is_none())).collect();
        }
        let mut gone = BTreeSet::<Cow<'_, [u8]>>::new();
        let is_in_first = |(_, member, _): &Placed<'_>| first.score(member).is_some();
        for other in others {
            match &other.source {
                // No memory is held for the digits of all inputs, so each gets a reader that ends with its turn.
                Source::Plain(set) if set.encoding() == SetEncoding::IntSet => {
                    let brief = Input { source: Source::Plain(set.texts()), weight: other.weight };
                    gone.extend(brief.members().filter(is_in_first).map(|(_, member, _)| member.to_vec().into()));
                }
                _ => gone.extend(other.members().filter(is_in_first).map(|(_, member, _)| member.into())),
            }
        }
        members.filter(|(member, _)| meter::spend(meter::of_search(gone.len())) && !gone.contains(*member)).collect()
    }
}

/// The next member of an input, ordered for a max-heap: the first in hash order is the greatest, and ties go to the first input.
#[derive(Clone, Copy, Debug)]
struct Head<'a> {
    place: u64,
    member: &'a [u8],
    input: usize,
    score: f64,
}

impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.place, other.member, other.input).cmp(&(self.place, self.member, self.input))
    }
}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}

/// ZUNION, ZINTER and ZDIFF.
fn combine(call: &mut ReadCall<'_>, operation: Operation) -> CommandResult {
    let query = Query::parse(call.args, operation, Use::Reply, call.keyspace.level(), |key| call.find(key))?;
    reply_members(&mut call.reply, query.members().into_iter(), query.with_scores);
    Ok(())
}

/// ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE.
fn combine_and_store(call: &mut WriteCall<'_>, operation: Operation) -> CommandResult {
    let query = Query::parse(call.args, operation, Use::Store, call.keyspace.level(), |key| call.find(key))?;
    let members = query.members();
    meter::charge(meter::of_sorted_set(&members))?;
    // The result's encoding depends only on its own members: their number and their lengths.
    let combined = SortedSet::of_ordered(&members, false);
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    store(call, event, call.args.get(1), combined);
    Ok(())
}

fn zintercard(call: &mut ReadCall<'_>) -> CommandResult {
    let query =
        Query::parse(call.args, Operation::Intersection, Use::Count, call.keyspace.level(), |key| call.find(key))?;
    let count = query.intersection().take(query.limit).count();
    call.reply.integer(count as i64);
    Ok(())
}
