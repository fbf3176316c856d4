//! Set algebra: SINTER, SUNION, SDIFF, their STORE variants, and SINTERCARD.
//!
//! All large sets are in hash order, so results are produced in that order and stored without sorting.
//!
//! For sets in insertion order, results have the same order as in Redis. An intersection follows the smallest set. For a union or
//! difference, Redis adds members one by one to a new set, which is an `intset` until the first non-integer arrives.

use std::collections::{BTreeMap, BTreeSet};

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall, meter};
use crate::keyspace::value::{Collection, ItemOrder, Set, SetEncoding, SetTexts, sort_numbers};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[
    ("sinterstore", Write(|call| store(call, inter, "sinterstore"))),
    ("sunionstore", Write(|call| store(call, union, "sunionstore"))),
    ("sdiffstore", Write(|call| store(call, diff, "sdiffstore"))),
    ("sinter", Read(|call| reply(call, inter))),
    ("sunion", Read(|call| reply(call, union))),
    ("sdiff", Read(|call| reply(call, diff))),
    ("sintercard", Read(sintercard)),
];

/// The cost of merging a member into a union.
const MERGE_STEPS: usize = 10;

/// The result of an operation: members borrowed from the operands, with their positions.
#[derive(Debug, Default)]
pub struct Combined<'a> {
    members: Vec<(u64, &'a [u8])>,
    /// The encoding that Redis gives the stored result.
    encoding: SetEncoding,
    order: ItemOrder,
}

impl<'a> Combined<'a> {
    fn of(members: Vec<(u64, &'a [u8])>, order: ItemOrder) -> Self {
        let encoding = SetEncoding::of_members(members.len(), members.iter().map(|member| member.1));
        Self { members, encoding, order }
    }

    /// The members in reply order.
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

    /// The result that Redis gets by adding these members one by one.
    fn added(members: Vec<(u64, &'a [u8])>, order: ItemOrder) -> Self {
        let numbers = leading_numbers(members.iter().map(|member| member.1), order);
        Self::of(members, order).sort_first(numbers)
    }
}

/// For insertion order: how many members precede the first non-integer.
fn leading_numbers<'a>(members: impl Iterator<Item = &'a [u8]>, order: ItemOrder) -> usize {
    members.take_while(|member| order == ItemOrder::Inserted && parse_i64(member).is_some()).count()
}

/// A set operation. A missing key is passed as `None`.
pub type SetFunction = for<'a> fn(&'a [Option<SetTexts<'_>>]) -> Combined<'a>;

fn readers<'a>(
    sets: impl Iterator<Item = Result<Option<&'a Set>, ErrorReply>>,
) -> Result<Vec<Option<SetTexts<'a>>>, ErrorReply> {
    sets.map(|set| Ok(set?.map(Set::texts))).collect()
}

/// Replies with the result of an operation on all keys.
fn reply(call: &mut ReadCall<'_>, operation: SetFunction) -> CommandResult {
    let sets = readers(call.args.from(1).map(|key| call.collection(key)))?;
    let members = operation(&sets).in_order();
    call.reply.set(members.len());
    members.into_iter().for_each(|member| call.reply.bulk(member));
    Ok(())
}

/// Applies an operation to all keys except the first, and stores the result in the first.
fn store(call: &mut WriteCall<'_>, operation: SetFunction, event: &str) -> CommandResult {
    let args = call.args;
    let sets = readers(args.from(2).map(|key| call.collection(key)))?;
    let combined = operation(&sets);
    meter::charge(combined.members.iter().map(|member| meter::ITEM_STEPS + meter::of_bytes(member.1.len())).sum())?;
    let result = Set::of_ordered(combined.members.into_iter(), combined.order, combined.encoding);
    let count = result.len();
    call.store_result(EventClass::Set, event, args.get(1), (count > 0).then(|| result.into_value()));
    call.reply.integer(count as i64);
    Ok(())
}

pub fn inter<'a>(sets: &'a [Option<SetTexts<'_>>]) -> Combined<'a> {
    let smallest = sets.iter().flatten().min_by_key(|set| set.len());
    Combined::of(common(sets).collect(), smallest.map_or(ItemOrder::Hashed, |set| set.order()))
}

pub fn union<'a>(sets: &'a [Option<SetTexts<'_>>]) -> Combined<'a> {
    if !meter::spend(sets.iter().flatten().map(|set| of_passing(set, MERGE_STEPS)).sum()) {
        return Combined::default();
    }
    let (mut members, mut different, mut seen) = (Vec::new(), 0, BTreeSet::new());
    // Deduplicate whenever the list doubles, to bound memory. Skip sets that are passed more than once.
    for set in sets.iter().flatten().filter(|set| seen.insert(std::ptr::from_ref::<Set>(set))) {
        members.extend(set.positioned());
        if members.len() > different * 2 {
            // The stable sort merges the consecutive sorted runs.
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

/// The members of the first set that are in no other.
pub fn diff<'a>(sets: &'a [Option<SetTexts<'_>>]) -> Combined<'a> {
    let Some((Some(first), others)) = sets.split_first() else { return Combined::default() };
    let others: Vec<&Set> = others.iter().flatten().map(|set| &**set).collect();
    // Mirror Redis's choice between its two algorithms, because it affects the encoding of the stored result.
    let by_lookup = first.len() * (others.len() + 1) / 2;
    let by_removal = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    let lookups: usize = if by_lookup <= by_removal {
        others.iter().map(|set| of_passing(first, meter::of_search(set.len()))).sum()
    } else {
        others.iter().map(|set| of_passing(set, meter::of_search(first.len()))).sum()
    };
    // The charge comes first, because sets that share memory here may not do so on another replica.
    if !meter::spend(first.len() + lookups) || others.iter().any(|other| std::ptr::eq::<Set>(*other, &**first)) {
        return Combined::default();
    }
    if by_lookup <= by_removal {
        let kept = first.positioned().filter(|member| !others.iter().any(|set| set.contains(member.1)));
        return Combined::added(kept.collect(), first.order());
    }
    let mut gone = Vec::new();
    for other in others {
        gone.extend(other.texts().iter().filter_map(|member| first.rank(member)));
    }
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
fn common<'a>(sets: &'a [Option<SetTexts<'a>>]) -> impl Iterator<Item = (u64, &'a [u8])> + use<'a> {
    let mut sets: Vec<&SetTexts<'_>> = sets.iter().map(Option::as_ref).collect::<Option<_>>().unwrap_or_default();
    sets.sort_by_key(|set| set.len());
    let members = sets.first().copied().into_iter().flat_map(|set| set.positioned());
    // Only the next set sees every member.
    let mut find_in_second = sets.get(1).map(|second| second.finder_for(sets[0]));
    members.take_while(|_| meter::spend(1)).filter(move |&(position, member)| {
        let mut has = |set: &Set| match &mut find_in_second {
            _ if std::ptr::eq::<Set>(set, &**sets[0]) => true,
            Some(find) if std::ptr::eq::<Set>(set, &**sets[1]) => find(position, member),
            _ => set.contains(member),
        };
        sets[1..].iter().all(|set| meter::spend(meter::of_lookup(member, set.len())) && has(set))
    })
}

/// The cost of reading all members of a set, and spending `steps` on each.
fn of_passing(set: &Set, steps: usize) -> usize {
    set.len() * steps + meter::of_bytes(set.heap_bytes() as usize)
}

fn sintercard(call: &mut ReadCall<'_>) -> CommandResult {
    let (keys, limit) = parse_card(call.args)?;
    let sets = readers(call.args.from(2).take(keys).map(|key| call.collection(key)))?;
    call.reply.integer(common(&sets).take(limit).count() as i64);
    Ok(())
}

/// Parses the number of keys and the LIMIT.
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
