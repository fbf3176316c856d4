//! Equality and order of JSON values. The order of an object's members never matters.

use std::cmp::Ordering;

use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::{Budget, JsonError, Kind, Node, Number, unescape};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberEquality {
    /// `3` equals `3.0`, as in a filter.
    ByValue,
    /// They differ, as for `JSON.ARRINDEX`.
    BySpelling,
}

/// Orders two numbers, strings or booleans. Other values are either equal texts, or have no order.
pub fn order(one: Node<'_>, other: Node<'_>, budget: &mut Budget) -> Result<Option<Ordering>, JsonError> {
    if one.kind() != other.kind() {
        return budget.scan(0).map(|()| None);
    }
    budget.scan(one.text_len() + other.text_len())?;
    Ok(match one.kind() {
        Kind::Number if is_natural(one) && is_natural(other) => {
            Some(one.text_len().cmp(&other.text_len()).then_with(|| one.flat().cmp(other.flat())))
        }
        Kind::Number => {
            budget.handle(1)?;
            one.number().zip(other.number()).map(|(one, other)| one.order(other))
        }
        Kind::Boolean if budget.follows_redis() => Some(one.flat().cmp(other.flat())),
        Kind::String => Some(unescape(one.inside()).cmp(&unescape(other.inside()))),
        _ => one.has_text_of(other).then_some(Ordering::Equal),
    })
}

/// Orders two long numbers as Redis does: as floats, unless both are signed integers. `None` for other values, and for
/// numbers that every float holds exactly.
pub fn rounded_order(one: Node<'_>, other: Node<'_>) -> Option<Ordering> {
    const EXACT_DIGITS: usize = 15;
    if one.text_len().max(other.text_len()) <= EXACT_DIGITS {
        return None;
    }
    match (one.number()?.signed(), other.number()?.signed()) {
        (Number::Integer(one), Number::Integer(other)) => Some(one.cmp(&other)),
        (one, other) => one.as_float().partial_cmp(&other.as_float()),
    }
}

/// Such numbers are ordered without parsing them, because they have no leading zeros.
fn is_natural(number: Node<'_>) -> bool {
    number.flat().iter().all(u8::is_ascii_digit)
}

pub fn are_equal(
    one: Node<'_>,
    other: Node<'_>,
    numbers: NumberEquality,
    budget: &mut Budget,
) -> Result<bool, JsonError> {
    budget.scan(one.text_len().min(other.text_len()))?;
    if one.has_text_of(other) {
        return Ok(true);
    }
    // Without another spelling of a number, only the order of members can differ.
    if one.kind() != other.kind() || numbers == NumberEquality::BySpelling && one.text_len() != other.text_len() {
        return Ok(false);
    }
    match one.kind() {
        Kind::Number if numbers == NumberEquality::ByValue => Ok(order(one, other, budget)? == Some(Ordering::Equal)),
        Kind::Array => {
            budget.scan(one.text_len() + other.text_len())?;
            are_all_equal(one.children(), other.children(), numbers, budget)
        }
        Kind::Object => {
            let mine = sorted_members(one, budget)?;
            let theirs = sorted_members(other, budget)?;
            budget.release_matches(mine.len() + theirs.len());
            are_all_equal(mine.into_iter(), theirs.into_iter(), numbers, budget)
        }
        _ => Ok(false),
    }
}

fn are_all_equal<'a, 'b>(
    mine: impl Iterator<Item = Node<'a>>,
    mut theirs: impl Iterator<Item = Node<'b>>,
    numbers: NumberEquality,
    budget: &mut Budget,
) -> Result<bool, JsonError> {
    for one in mine {
        let Some(other) = theirs.next().filter(|other| other.name() == one.name()) else { return Ok(false) };
        if !are_equal(one, other, numbers, budget)? {
            return Ok(false);
        }
    }
    Ok(theirs.next().is_none())
}

/// The members of an object by name. The budget holds them.
pub(super) fn sorted_members<'a>(object: Node<'a>, budget: &mut Budget) -> Result<Vec<Node<'a>>, JsonError> {
    budget.scan(object.text_len())?;
    let members = object.children().map(|member| budget.hold_match().map(|()| member));
    let mut members = members.collect::<Result<Vec<_>, _>>()?;
    members.sort_unstable_by_key(|member| member.name());
    Ok(members)
}

/// A digest that ignores the order of members, which Redis changes when it deletes one.
pub fn unordered_digest(node: Node<'_>) -> u128 {
    let labelled = |label: &[u8], digest: u128| xxh3_128(&[label, &digest.to_le_bytes()].concat());
    match node.kind() {
        Kind::Object => {
            let members = node.children().map(|member| labelled(member.label(), unordered_digest(member)));
            labelled(b"{", members.fold(0, u128::wrapping_add))
        }
        Kind::Array => {
            let mut hash = Box::new(Xxh3::new());
            node.children().for_each(|element| hash.update(&unordered_digest(element).to_le_bytes()));
            labelled(b"[", hash.digest128())
        }
        _ => xxh3_128(node.flat()),
    }
}
