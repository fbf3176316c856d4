//! JSON Merge Patch (RFC 7396).

use std::collections::BTreeMap;

use super::compare::sorted_members;
use super::edit::take_before;
use super::removal::MemberOrder;
use super::{Budget, DOCUMENT_BYTES_MAX, Edits, Json, JsonError, Kind, Node, relocate};

/// The result of patching a value, or an absent one. New members follow the old ones.
pub fn merge(target: Option<Node<'_>>, patch: Node<'_>, budget: &mut Budget) -> Result<Json, JsonError> {
    let mut out = Vec::new();
    write_merged(target, patch, &mut out, budget)?;
    if out.len() > DOCUMENT_BYTES_MAX {
        return Err(JsonError::TooLarge);
    }
    Ok(Json::of_text(out))
}

/// Patches every match in a value. An inner match patches what the outer ones have left at its location.
pub fn merge_all(
    value: Node<'_>,
    mut matches: Vec<Node<'_>>,
    patch: Node<'_>,
    budget: &mut Budget,
) -> Result<Json, JsonError> {
    matches.sort_unstable_by_key(|node| node.start());
    matches.dedup_by_key(|node| node.start());
    let mut rest = &matches[..];
    let mut edits = Edits::default();
    while let Some(&outer) = rest.split_off_first() {
        let inner = take_before(&mut rest, outer.range().end);
        let mut merged = merge(Some(outer), patch, budget)?;
        if !inner.is_empty() {
            let inner = relocate(outer, inner, merged.root(), budget)?;
            merged = budget.drafting(|budget| merge_all(merged.root(), inner, patch, budget))?;
        }
        edits.replace(outer, &merged.text(), budget)?;
    }
    edits.apply(value, budget)
}

fn write_merged(
    target: Option<Node<'_>>,
    patch: Node<'_>,
    out: &mut Vec<u8>,
    budget: &mut Budget,
) -> Result<(), JsonError> {
    if patch.kind() != Kind::Object {
        budget.scan(patch.text_len())?;
        patch.write_to(out);
        return Ok(());
    }
    let changes = sorted_members(patch, budget)?;
    let index_of = |member: Node<'_>| changes.binary_search_by_key(&member.name(), |change| change.name()).ok();
    if budget.follows_redis()
        && changes.iter().any(|change| change.kind() == Kind::Null)
        && let Some(target) = target.filter(|target| target.kind() == Kind::Object)
    {
        budget.release_matches(changes.len());
        return write_reordered(target, patch, out, budget);
    }
    let mut is_applied = vec![false; changes.len()];
    out.push(b'{');
    if let Some(target) = target.filter(|target| target.kind() == Kind::Object) {
        budget.scan(target.text_len())?;
        for member in target.children() {
            budget.scan(0)?;
            let Some(index) = index_of(member) else {
                write_unchanged(member, out);
                continue;
            };
            is_applied[index] = true;
            write_member(Some(member), changes[index], out, budget)?;
        }
    }
    for change in patch.children().filter(|change| index_of(*change).is_some_and(|index| !is_applied[index])) {
        write_member(None, change, out, budget)?;
    }
    out.pop_if(|byte| *byte == b',');
    out.push(b'}');
    budget.release_matches(changes.len());
    Ok(())
}

/// Patches an object in the order of the patch. The last member takes the place of each removed one.
fn write_reordered(target: Node<'_>, patch: Node<'_>, out: &mut Vec<u8>, budget: &mut Budget) -> Result<(), JsonError> {
    budget.scan(target.text_len())?;
    let changes = Vec::from_iter(patch.children());
    let numbers = BTreeMap::from_iter(changes.iter().enumerate().map(|(number, change)| (change.name(), number)));
    let mut indexes = vec![None; changes.len()];
    let mut members = Vec::new();
    for member in target.children() {
        budget.hold_match()?;
        if let Some(number) = numbers.get(member.name()) {
            indexes[*number] = Some(members.len());
        }
        members.push(member);
    }
    let mut order = MemberOrder::new(members.len());
    for (number, (change, index)) in changes.iter().zip(indexes).enumerate() {
        match (change.kind() == Kind::Null, index) {
            (true, Some(index)) => order.remove(index),
            (false, None) => order.push(members.len() + number),
            _ => {}
        }
    }
    out.push(b'{');
    for index in order.iter() {
        match members.get(index).map(|member| (*member, numbers.get(member.name()))) {
            None => write_member(None, changes[index - members.len()], out, budget)?,
            Some((member, Some(number))) => write_member(Some(member), changes[*number], out, budget)?,
            Some((member, None)) => write_unchanged(member, out),
        }
    }
    out.pop_if(|byte| *byte == b',');
    out.push(b'}');
    budget.release_matches(members.len());
    Ok(())
}

fn write_unchanged(member: Node<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(member.label());
    member.write_to(out);
    out.push(b',');
}

/// Writes a patched member and a comma, unless the change removes it.
fn write_member(
    member: Option<Node<'_>>,
    change: Node<'_>,
    out: &mut Vec<u8>,
    budget: &mut Budget,
) -> Result<(), JsonError> {
    if change.kind() != Kind::Null {
        out.extend_from_slice(change.label());
        write_merged(member, change, out, budget)?;
        out.push(b',');
    }
    Ok(())
}
