//! Sets made of sets: SINTER, SUNION, SDIFF, what stores them, SINTERCARD.
//!
//! All large sets are in the same order, that of the hashes, so results come out in it and are stored without being sorted.
//!
//! Of sets in insertion order results have the order that Redis gives them. An intersection has that of the smallest set. For a union or a
//! difference Redis adds members to a new set one by one, which is an `intset` until the first one comes that is no number.

use std::collections::{BTreeMap, BTreeSet};

use crate::keyspace::apply::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall};
use crate::keyspace::apply::events::EventClass;
use crate::keyspace::value::{Collection, ItemOrder, Set, SetEncoding, sort_numbers};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

/// The commands here.
pub const COMMANDS: Commands = &[
    ("sinterstore", Write(|call| store(call, inter, "sinterstore"))),
    ("sunionstore", Write(|call| store(call, union, "sunionstore"))),
    ("sdiffstore", Write(|call| store(call, diff, "sdiffstore"))),
    ("sinter", Read(|call| reply(call, inter))),
    ("sunion", Read(|call| reply(call, union))),
    ("sdiff", Read(|call| reply(call, diff))),
    ("sintercard", Read(sintercard)),
];

/// Members of the operands that are the result, with their positions.
#[derive(Debug, Default)]
pub struct Combined<'a> {
    members: Vec<(u64, &'a [u8])>,
    /// What Redis gives a key that it stores the result to.
    encoding: SetEncoding,
    order: ItemOrder,
}

impl<'a> Combined<'a> {
    fn of(members: Vec<(u64, &'a [u8])>, order: ItemOrder) -> Self {
        let encoding = SetEncoding::of_members(members.len(), members.iter().map(|member| member.1));
        Self { members, encoding, order }
    }

    /// The members as a client gets them.
    pub fn in_order(&self) -> Vec<&'a [u8]> {
        let mut members: Vec<&[u8]> = self.members.iter().map(|member| member.1).collect();
        if (self.encoding, self.order) == (SetEncoding::IntSet, ItemOrder::Hashed) {
            sort_numbers(&mut members);
        }
        members
    }

    /// Sorts the first members, which were added while the result was an `intset`.
    fn sort_first(mut self, count: usize) -> Self {
        if self.order == ItemOrder::Inserted {
            self.members[..count].sort_by_cached_key(|member| parse_i64(member.1));
        }
        self
    }

    /// Of members that are added one by one.
    fn added(members: Vec<(u64, &'a [u8])>, order: ItemOrder) -> Self {
        let numbers = leading_numbers(members.iter().map(|member| member.1), order);
        Self::of(members, order).sort_first(numbers)
    }
}

/// How many members in insertion order come before the first one that is no number.
fn leading_numbers<'a>(members: impl Iterator<Item = &'a [u8]>, order: ItemOrder) -> usize {
    members.take_while(|member| order == ItemOrder::Inserted && parse_i64(member).is_some()).count()
}

/// An operation on sets; a key that is not there is no set.
pub type SetFunction = for<'a> fn(&[Option<&'a Set>]) -> Combined<'a>;

/// Answers with the result of an operation on all keys.
fn reply(call: &mut ReadCall<'_>, operation: SetFunction) -> CommandResult {
    let sets = call.args.from(1).map(|key| call.collection::<Set>(key)).collect::<Result<Vec<_>, _>>()?;
    let members = operation(&sets).in_order();
    call.reply.set(members.len());
    members.into_iter().for_each(|member| call.reply.bulk(member));
    Ok(())
}

/// Stores the result of an operation on all keys but the first to the first.
fn store(call: &mut WriteCall<'_>, operation: SetFunction, event: &str) -> CommandResult {
    let args = call.args;
    let sets = args.from(2).map(|key| call.collection::<Set>(key)).collect::<Result<Vec<_>, _>>()?;
    let combined = operation(&sets);
    let result = Set::of_ordered(combined.members.into_iter(), combined.order, combined.encoding);
    let count = result.len();
    call.store_result(EventClass::Set, event, args.get(1), (count > 0).then(|| result.into_value()));
    call.reply.integer(count as i64);
    Ok(())
}

/// What all sets have.
pub fn inter<'a>(sets: &[Option<&'a Set>]) -> Combined<'a> {
    let smallest = sets.iter().flatten().min_by_key(|set| set.len());
    Combined::of(common(sets).collect(), smallest.map_or(ItemOrder::Hashed, |set| set.order()))
}

/// What any set has.
pub fn union<'a>(sets: &[Option<&'a Set>]) -> Combined<'a> {
    let (mut members, mut different, mut seen) = (Vec::new(), 0, BTreeSet::new());
    // Of what many sets have, no more than twice is held at a time, and a set that is named again has nothing new.
    for set in sets.iter().flatten().filter(|set| seen.insert(std::ptr::from_ref::<Set>(set))) {
        members.extend(set.positioned());
        if members.len() > different * 2 {
            // Sorted runs one after the other are merged.
            members.sort();
            members.dedup();
            different = members.len();
        }
    }
    members.sort();
    members.dedup();
    let all = Combined::of(members, ItemOrder::Hashed);
    if all.encoding != SetEncoding::ListPack || sets.iter().flatten().all(|set| set.order() == ItemOrder::Hashed) {
        return all;
    }
    let mut missing: BTreeMap<&[u8], u64> = all.members.iter().map(|&(position, member)| (member, position)).collect();
    let each = sets.iter().flatten().filter(|set| seen.remove(&std::ptr::from_ref::<Set>(set)));
    let added = each.flat_map(|set| set.in_order()).filter_map(|member| Some((missing.remove(member)?, member)));
    Combined::added(added.collect(), ItemOrder::Inserted)
}

/// What the first set has and no other.
pub fn diff<'a>(sets: &[Option<&'a Set>]) -> Combined<'a> {
    let Some((&Some(first), others)) = sets.split_first() else { return Combined::default() };
    let others: Vec<&Set> = others.iter().flatten().copied().collect();
    if others.iter().any(|other| std::ptr::eq(*other, first)) {
        return Combined::default();
    }
    // Redis's choice between two ways to the same members; it shows in the encoding of what is stored.
    let by_lookup = first.len() * (others.len() + 1) / 2;
    let by_removal = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    if by_lookup <= by_removal {
        let kept = first.positioned().filter(|member| !others.iter().any(|set| set.contains(member.1)));
        return Combined::added(kept.collect(), first.order());
    }
    let mut gone: Vec<usize> =
        others.iter().flat_map(|set| set.iter()).filter_map(|member| first.rank(member)).collect();
    gone.sort_unstable();
    gone.dedup();
    let numbers = leading_numbers(first.iter(), first.order());
    let numbers = numbers - gone.partition_point(|&rank| rank < numbers);
    let mut gone = gone.into_iter().peekable();
    let ranked = first.positioned().enumerate();
    let members = ranked.filter(|(rank, _)| gone.next_if_eq(rank).is_none()).map(|(_, member)| member).collect();
    Combined { members, encoding: SetEncoding::of_members(first.len(), first.iter()), order: first.order() }
        .sort_first(numbers)
}

/// The members of the smallest set that all others have.
fn common<'a>(sets: &[Option<&'a Set>]) -> impl Iterator<Item = (u64, &'a [u8])> + use<'a> {
    let mut sets: Vec<&Set> = sets.iter().copied().collect::<Option<_>>().unwrap_or_default();
    sets.sort_by_key(|set| set.len());
    let smallest = sets.first().copied();
    sets.retain(|set| smallest.is_some_and(|smallest| !std::ptr::eq(*set, smallest)));
    let members = smallest.into_iter().flat_map(|set| set.positioned());
    members.filter(move |member| sets.iter().all(|set| set.contains(member.1)))
}

fn sintercard(call: &mut ReadCall<'_>) -> CommandResult {
    let (keys, limit) = parse_card(call.args)?;
    let sets = call.args.from(2).take(keys).map(|key| call.collection::<Set>(key)).collect::<Result<Vec<_>, _>>()?;
    call.reply.integer(common(&sets).take(limit).count() as i64);
    Ok(())
}

/// How many keys there are, and the count to stop at.
fn parse_card(args: Args<'_>) -> Result<(usize, usize), ErrorReply> {
    let keys = parse_i64(args.get(1)).filter(|&keys| keys > 0).ok_or(errors::NUMKEYS_NOT_POSITIVE)?;
    let keys = usize::try_from(keys).ok().filter(|&keys| keys <= args.len() - 2).ok_or(errors::NUMKEYS_TOO_MANY)?;
    let (mut limit, mut position) = (0, 2 + keys);
    while position < args.len() {
        if !args.is(position, "limit") || position + 1 == args.len() {
            return Err(errors::SYNTAX.into());
        }
        let number = parse_i64(args.get(position + 1)).and_then(|limit| usize::try_from(limit).ok());
        limit = number.ok_or(errors::LIMIT_NEGATIVE)?;
        position += 2;
    }
    Ok((keys, if limit == 0 { usize::MAX } else { limit }))
}
