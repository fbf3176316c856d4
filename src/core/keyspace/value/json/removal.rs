//! Removes matches as Redis does, one after another: an object's last member moves into each gap, and a repeated index
//! removes the element that has moved up.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::edit::take_before;
use super::pieces::SPLIT_BYTES;
use super::{Budget, Edits, Json, JsonError, Kind, Node, unescape};

/// Returns the value without these matches inside it, and the number of removals.
pub fn remove_all(root: Node<'_>, mut matches: Vec<Node<'_>>, budget: &mut Budget) -> Result<(Json, usize), JsonError> {
    if let [only] = matches[..]
        && (only.is_element() || root.text_len() <= SPLIT_BYTES)
    {
        return Ok((remove_one(root, only, budget)?, 1));
    }
    matches.sort_unstable_by_key(|node| node.start());
    let mut removal = Removal { budget, count: 0 };
    Ok((removal.without(root, &matches)?, removal.count))
}

/// The common case, which needs no second search for the match.
fn remove_one(root: Node<'_>, node: Node<'_>, budget: &mut Budget) -> Result<Json, JsonError> {
    let last = if node.is_element() { node } else { root.last_sibling_of(node) };
    let mut edits = Edits::default();
    edits.remove(last, last);
    if last.start() != node.start() {
        budget.scan((last.range().end - node.range().end) as usize)?;
        edits.replace_member(node, last.label(), last.to_document());
    }
    edits.apply(root, budget)
}

struct Removal<'b> {
    budget: &'b mut Budget,
    count: usize,
}

/// A child with its index.
type Indexed<'a> = (usize, Node<'a>);

impl Removal<'_> {
    fn without(&mut self, value: Node<'_>, matches: &[Node<'_>]) -> Result<Json, JsonError> {
        let mut edits = Edits::default();
        self.remove_within(value, matches, &mut edits)?;
        edits.apply(value, self.budget)
    }

    /// The way to the matches is free, because finding them has paid for the same scans.
    fn remove_within(&mut self, value: Node<'_>, mut matches: &[Node<'_>], edits: &mut Edits) -> Result<(), JsonError> {
        let mut children = value.children();
        let mut removed = Vec::new();
        let mut deeper = BTreeMap::new();
        while let Some(next) = matches.first() {
            let (index, child) = children.containing(next.start());
            let inside = take_before(&mut matches, child.range().end);
            match inside.iter().take_while(|node| node.depth() == child.depth()).count() {
                0 => drop(deeper.insert(index, (child, inside))),
                repeats => removed.extend(std::iter::repeat_n((index, child), repeats)),
            }
        }
        if value.kind() == Kind::Array {
            self.remove_elements(value, &removed, edits)?;
        } else if !removed.is_empty() {
            for (gap, (index, member)) in self.remove_members(value, removed, edits)? {
                let inside = deeper.remove(&index).map(|(_, inside)| inside).unwrap_or_default();
                edits.replace_member(gap, member.label(), self.without(member, inside)?);
            }
        }
        deeper.into_values().try_for_each(|(child, inside)| self.remove_within(child, inside, edits))
    }

    fn remove_elements(
        &mut self,
        array: Node<'_>,
        removed: &[Indexed<'_>],
        edits: &mut Edits,
    ) -> Result<(), JsonError> {
        let mut elements = array.children();
        let mut next = 0;
        for (index, _) in removed {
            let Some(element) = elements.nth(index.saturating_sub(next)) else { break };
            if *index < next {
                self.budget.scan(element.text_len())?;
            }
            next = next.max(*index) + 1;
            edits.remove(element, element);
            self.count += 1;
        }
        Ok(())
    }

    /// Cuts the object short, and returns each gap with the member that moves there.
    fn remove_members<'a>(
        &mut self,
        object: Node<'a>,
        mut removed: Vec<Indexed<'a>>,
        edits: &mut Edits,
    ) -> Result<Vec<(Node<'a>, Indexed<'a>)>, JsonError> {
        removed.dedup_by_key(|(index, _)| *index);
        self.count += removed.len();
        self.budget.pass(object)?;
        self.budget.handle(2 * removed.len())?;
        let kept = object.count() - removed.len();
        let tail = Vec::from_iter(object.children().skip(kept));
        edits.remove(tail[0], tail[tail.len() - 1]);
        if removed[0].0 >= kept {
            return Ok(Vec::new());
        }
        // Names that are numbers come last, in descending order.
        removed.sort_by_cached_key(|(_, member)| {
            let number = str::from_utf8(member.name()).ok().and_then(|name| name.parse::<u64>().ok());
            (number.map(Reverse), unescape(member.name()))
        });
        let mut order = MemberOrder::new(kept + tail.len());
        removed.iter().for_each(|(index, _)| order.remove(*index));
        let gaps = removed.into_iter().filter(|(index, _)| *index < kept);
        Ok(gaps.map(|(index, gap)| (gap, (order.at(index), tail[order.at(index) - kept]))).collect())
    }
}

/// The order of an object's members, which are named by their first indexes. Only the moved ones take memory.
pub(super) struct MemberOrder {
    count: usize,
    members: BTreeMap<usize, usize>,
    places: BTreeMap<usize, usize>,
}

impl MemberOrder {
    pub const fn new(count: usize) -> Self {
        Self { count, members: BTreeMap::new(), places: BTreeMap::new() }
    }

    fn at(&self, place: usize) -> usize {
        self.members.get(&place).copied().unwrap_or(place)
    }

    pub fn remove(&mut self, member: usize) {
        self.count -= 1;
        let place = self.places.get(&member).copied().unwrap_or(member);
        self.put(place, self.at(self.count));
    }

    pub fn push(&mut self, member: usize) {
        self.put(self.count, member);
        self.count += 1;
    }

    fn put(&mut self, place: usize, member: usize) {
        self.members.insert(place, member);
        self.places.insert(member, place);
    }

    pub fn iter(&self) -> impl Iterator<Item = usize> {
        (0..self.count).map(|place| self.at(place))
    }
}
