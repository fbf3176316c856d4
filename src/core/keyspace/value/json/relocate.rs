//! Finds matches again in a later version of their document, by the names and indexes that lead to them. Redis matches
//! first, and then changes one such location after another.

use super::compare::sorted_members;
use super::edit::take_before;
use super::{Budget, JsonError, Kind, Node};

/// The values of `new` where `old` has these matches, which are in the order of the text. Some may be gone.
pub fn relocate<'a>(
    old: Node<'_>,
    mut matches: &[Node<'_>],
    new: Node<'a>,
    budget: &mut Budget,
) -> Result<Vec<Node<'a>>, JsonError> {
    let is_match = !take_before(&mut matches, old.range().start + 1).is_empty();
    let mut found = Vec::from_iter(is_match.then_some(new));
    if matches.is_empty() || old.kind() != new.kind() {
        return Ok(found);
    }
    if new.kind() == Kind::Object {
        let (_, child) = old.children().containing(matches[0].start());
        if matches.last().is_some_and(|last| last.start() < child.range().end) {
            let (same, collisions) = new.member(child.name());
            budget.seek(budget.price(new, new.text_len(), 1 + collisions))?;
            found.extend(same.map(|same| relocate(child, matches, same, budget)).transpose()?.into_iter().flatten());
            return Ok(found);
        }
    }
    let mut members = Vec::new();
    if new.kind() == Kind::Object {
        members = sorted_members(new, budget)?;
    } else {
        budget.seek(new.text_len())?;
    }
    let mut children = old.children();
    let mut elements = new.children().enumerate();
    while let Some(next) = matches.first() {
        let (index, child) = children.containing(next.start());
        let inside = take_before(&mut matches, child.range().end);
        let same = match new.kind() {
            Kind::Object => members.binary_search_by_key(&child.name(), |it| it.name()).ok().map(|at| members[at]),
            _ => elements.find(|(at, _)| *at == index).map(|(_, element)| element),
        };
        if let Some(same) = same {
            found.extend(relocate(child, inside, same, budget)?);
        }
    }
    budget.release_matches(members.len());
    Ok(found)
}
