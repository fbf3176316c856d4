//! Evaluates paths, as Redis does, or below feature level 5 as RFC 9535 defines.
//!
//! Applying a selector to a value costs the part of that value that is scanned.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::compare::{NumberEquality, are_equal, order, rounded_order};
use super::path::{Comparison, Operand, Query, Segment, Selector, Slice, Test};
use super::{Budget, JsonError, Kind, Node};

/// The matches of a whole path. The budget holds them.
pub fn all<'a>(query: &Query<'_>, root: Node<'a>, budget: &mut Budget) -> Result<Vec<Node<'a>>, JsonError> {
    Selection { root, found: Vec::new(), absolutes: BTreeMap::new(), budget }.matches(query, root)
}

/// The match of singular segments. `charge` takes the cost of each.
#[inline]
pub fn one<'a>(
    segments: &[Segment<'_>],
    mut node: Node<'a>,
    budget: &mut Budget,
    charge: impl Fn(&mut Budget, usize) -> Result<(), JsonError>,
) -> Result<Option<Node<'a>>, JsonError> {
    for segment in segments {
        let (child, cost) = child(node, &segment.selectors[0], budget);
        charge(budget, cost)?;
        let Some(child) = child else { return Ok(None) };
        node = child;
    }
    Ok(Some(node))
}

/// The child with a name or an index, and the selector's cost. Other selectors have no such child.
fn child<'a>(node: Node<'a>, selector: &Selector<'_>, budget: &Budget) -> (Option<Node<'a>>, usize) {
    let (child, collisions) = match (selector, node.kind()) {
        (Selector::Name(name), Kind::Object) => node.member(name),
        (&Selector::Index(index), Kind::Array) => {
            let from_start = if index < 0 { index + node.count() as i64 } else { index };
            let from_start = if budget.follows_redis() { from_start.max(0) } else { from_start };
            (usize::try_from(from_start).ok().and_then(|index| node.children().nth(index)), 0)
        }
        _ => return (None, node.text_len()),
    };
    (child, budget.price(node, scanned_bytes(node, selector, child), 1 + collisions))
}

/// The search for a child ends with that child, unless it counts from the end.
fn scanned_bytes(node: Node<'_>, selector: &Selector<'_>, child: Option<Node<'_>>) -> usize {
    match (child, selector) {
        (None, _) | (_, Selector::Index(..0)) => node.text_len(),
        (Some(child), _) => (child.range().end - node.range().start) as usize,
    }
}

struct Selection<'a, 'b> {
    root: Node<'a>,
    /// The matches so far of the innermost path.
    found: Vec<Node<'a>>,
    /// The matches of the filters' singular paths from the root, by the path's address. They are the same for all elements.
    absolutes: BTreeMap<usize, Option<Node<'a>>>,
    budget: &'b mut Budget,
}

impl<'a> Selection<'a, '_> {
    /// The matches of a whole path, or of one within a filter. The budget holds them.
    fn matches(&mut self, query: &Query<'_>, start: Node<'a>) -> Result<Vec<Node<'a>>, JsonError> {
        let outer = std::mem::take(&mut self.found);
        if !query.is_singular {
            self.add(start)?;
            self.apply_segments(&query.segments)?;
        } else if let Some(node) = one(&query.segments, start, self.budget, Budget::seek)? {
            self.add(node)?;
        }
        Ok(std::mem::replace(&mut self.found, outer))
    }

    fn add(&mut self, node: Node<'a>) -> Result<(), JsonError> {
        self.budget.hold_match()?;
        self.found.push(node);
        Ok(())
    }

    fn apply_segments(&mut self, segments: &[Segment<'_>]) -> Result<(), JsonError> {
        for segment in segments {
            let inputs = std::mem::take(&mut self.found);
            for node in &inputs {
                self.apply_segment(segment, *node)?;
            }
            self.budget.release_matches(inputs.len());
            if self.found.is_empty() {
                break;
            }
        }
        Ok(())
    }

    fn apply_segment(&mut self, segment: &Segment<'_>, node: Node<'a>) -> Result<(), JsonError> {
        self.apply_selectors(segment, node)?;
        if !segment.is_descendant {
            return Ok(());
        }
        // Not recursive, because the depth of the document would multiply that of the filters.
        let mut open = vec![node.children()];
        while let Some(children) = open.last_mut() {
            match children.find(|child| child.is_container()) {
                Some(child) => {
                    self.apply_selectors(segment, child)?;
                    open.push(child.children());
                }
                None => drop(open.pop()),
            }
        }
        Ok(())
    }

    fn apply_selectors(&mut self, segment: &Segment<'_>, node: Node<'a>) -> Result<(), JsonError> {
        for selector in &segment.selectors {
            let (child, cost) = child(node, selector, self.budget);
            // The descent scans all of the value, wherever the match is.
            let bytes = if segment.is_descendant { node.text_len() } else { cost };
            self.budget.scan(bytes)?;
            match selector {
                Selector::Name(_) | Selector::Index(_) => child.map_or(Ok(()), |it| self.add(it))?,
                Selector::Wildcard => node.children().try_for_each(|child| self.add(child))?,
                Selector::Slice(slice) if node.kind() == Kind::Array => self.apply_slice(*slice, node)?,
                Selector::Slice(_) => {}
                Selector::Filter(test) => {
                    for child in node.children() {
                        if self.passes(test, child)? {
                            self.add(child)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn apply_slice(&mut self, Slice { start, end, step }: Slice, array: Node<'a>) -> Result<(), JsonError> {
        let length = array.count() as i64;
        let bound = |index: Option<i64>, default: i64, least: i64| {
            index.map_or(default, |index| if index < 0 { index + length } else { index }.clamp(least, length + least))
        };
        let (first, indexes) = match step.cmp(&0) {
            Ordering::Equal => return Ok(()),
            Ordering::Greater => (bound(start, 0, 0), bound(start, 0, 0)..bound(end, length, 0)),
            Ordering::Less => (bound(start, length - 1, -1), bound(end, -1, -1) + 1..bound(start, length - 1, -1) + 1),
        };
        let before = self.found.len();
        for (index, element) in (0..indexes.end).zip(array.children()) {
            if index >= indexes.start && index.abs_diff(first).is_multiple_of(step.unsigned_abs()) {
                self.add(element)?;
            }
        }
        if step < 0 {
            self.found[before..].reverse();
        }
        Ok(())
    }

    fn passes(&mut self, test: &Test<'_>, node: Node<'a>) -> Result<bool, JsonError> {
        self.budget.scan(0)?;
        match test {
            Test::Any(tests) => self.has_one_that(true, tests, node),
            Test::All(tests) => Ok(!self.has_one_that(false, tests, node)?),
            Test::Not(test) => Ok(!self.passes(test, node)?),
            Test::Exists(query) if query.is_singular => Ok(self.only_match(query, node)?.is_some()),
            Test::Exists(query) => {
                let count = self.matches_in_filter(query, node)?.len();
                self.budget.release_matches(count);
                Ok(count > 0)
            }
            Test::Compare(left, comparison, right) => {
                let has_literal = matches!(left, Operand::Literal(_)) || matches!(right, Operand::Literal(_));
                let left = self.values_of(left, node)?;
                let right = self.values_of(right, node)?;
                self.budget.release_matches(left.held() + right.held());
                let is_negated = matches!(comparison, Comparison::NotEqual);
                Ok(holds_for_any(left.as_slice(), *comparison, right.as_slice(), has_literal, self.budget)?
                    != is_negated)
            }
        }
    }

    /// Whether any of the tests has this outcome.
    fn has_one_that(&mut self, outcome: bool, tests: &[Test<'_>], node: Node<'a>) -> Result<bool, JsonError> {
        for test in tests {
            if self.passes(test, node)? == outcome {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn matches_in_filter(&mut self, query: &Query<'_>, node: Node<'a>) -> Result<Vec<Node<'a>>, JsonError> {
        match query.is_absolute {
            true => self.matches(query, self.root),
            // In the filters of such a path, Redis takes `$` for the value at which it starts.
            false if self.budget.follows_redis() => all(query, node, self.budget),
            false => self.matches(query, node),
        }
    }

    /// The match of a singular path in a filter.
    fn only_match(&mut self, query: &Query<'_>, node: Node<'a>) -> Result<Option<Node<'a>>, JsonError> {
        if !query.is_absolute {
            return one(&query.segments, node, self.budget, Budget::scan);
        }
        self.budget.scan(0)?;
        let address = std::ptr::from_ref(query).addr();
        if let Some(known) = self.absolutes.get(&address) {
            return Ok(*known);
        }
        let found = one(&query.segments, self.root, self.budget, Budget::scan)?;
        self.absolutes.insert(address, found);
        Ok(found)
    }

    fn values_of<'v>(&mut self, operand: &'v Operand<'_>, node: Node<'a>) -> Result<Values<'v>, JsonError>
    where
        'a: 'v,
    {
        Ok(match operand {
            Operand::Literal(text) => Values::One(Some(Node::root(text))),
            Operand::Query(query) if query.is_singular => Values::One(self.only_match(query, node)?),
            Operand::Query(query) => Values::Several(self.matches_in_filter(query, node)?),
        })
    }
}

/// One side of a comparison. Most have at most one value, and allocate nothing.
enum Values<'a> {
    One(Option<Node<'a>>),
    Several(Vec<Node<'a>>),
}

impl<'a> Values<'a> {
    fn as_slice(&self) -> &[Node<'a>] {
        match self {
            Self::One(node) => node.as_slice(),
            Self::Several(nodes) => nodes,
        }
    }

    /// How many of them the budget holds.
    const fn held(&self) -> usize {
        if let Self::Several(nodes) = self { nodes.len() } else { 0 }
    }
}

/// Whether any pair of values passes a comparison, with `!=` taken for `==`.
fn holds_for_any(
    left: &[Node<'_>],
    comparison: Comparison,
    right: &[Node<'_>],
    has_literal: bool,
    budget: &mut Budget,
) -> Result<bool, JsonError> {
    let holds = match comparison {
        Comparison::Equal | Comparison::NotEqual => Ordering::is_eq,
        Comparison::Less => Ordering::is_lt,
        Comparison::LessOrEqual => Ordering::is_le,
        Comparison::Greater => Ordering::is_gt,
        Comparison::GreaterOrEqual => Ordering::is_ge,
    };
    let is_equality = matches!(comparison, Comparison::Equal | Comparison::NotEqual);
    let follows_redis = budget.follows_redis();
    for (one, other) in left.iter().flat_map(|one| right.iter().map(move |other| (*one, *other))) {
        let ordering = if one.is_container() {
            let is_equal = are_equal(one, other, NumberEquality::ByValue, budget)?;
            (is_equal && (is_equality || !follows_redis)).then_some(Ordering::Equal)
        } else {
            let exact = order(one, other, budget)?;
            if follows_redis && (has_literal || !is_equality) { rounded_order(one, other).or(exact) } else { exact }
        };
        if ordering.is_some_and(holds) {
            return Ok(true);
        }
    }
    Ok(!follows_redis && left.is_empty() && right.is_empty() && holds(Ordering::Equal))
}
