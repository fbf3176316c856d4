//! Puts a value at a path, for `JSON.SET`, `JSON.MSET` and `JSON.MERGE`.

use crate::keyspace::call::ErrorReply;
use crate::keyspace::value::Json;
use crate::keyspace::value::json::{
    Addition, Budget, Edits, FloatType, JsonError, Node, Path, merge, merge_all, outermost, relocate,
};

const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";
const NOT_STATIC: &str = "ERR wrong static path: only a path of single names and indexes can add a member";
const NO_ELEMENT: &str = "ERR array index out of range";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Set,
    IfAbsent,
    IfPresent,
    Merge,
}

pub struct Assignment<'a> {
    path: Path<'a>,
    value: Json,
    /// How deep the value nests.
    depth: usize,
    mode: Mode,
}

/// The next version of a document, or `None` if nothing changes.
type Outcome = Result<Option<Json>, ErrorReply>;

impl<'a> Assignment<'a> {
    pub fn parse(path: &'a [u8], value: &[u8], mode: Mode, budget: &mut Budget) -> Result<Self, JsonError> {
        let path = Path::parse(path, budget)?;
        let (value, depth) = Json::parse(value, budget)?;
        Ok(Self { path, value, depth, mode })
    }

    pub fn narrow(&mut self, floats: FloatType, budget: &mut Budget) -> Result<(), JsonError> {
        self.value = floats.narrow(&self.value, budget)?;
        Ok(())
    }

    pub fn apply(self, document: Option<&Json>, budget: &mut Budget) -> Outcome {
        let root = document.map(Json::root);
        let root = match (root, self.mode) {
            (None, Mode::IfPresent) => return Ok(None),
            (Some(_), Mode::IfAbsent) if self.path.is_root() => return Ok(None),
            _ if self.path.is_root() => return Ok(Some(self.merged(root, budget)?.unwrap_or(self.value))),
            (None, _) => return Err(NOT_AT_ROOT.into()),
            (Some(root), _) => root,
        };
        let nodes = self.matches(root, budget)?;
        match (self.mode, nodes.is_empty()) {
            (Mode::IfPresent, true) | (Mode::IfAbsent, false) => Ok(None),
            (_, true) => self.add(root, budget),
            (_, false) => self.replace(root, nodes, budget),
        }
    }

    /// For a later assignment of `JSON.MSET`: decides what to do on the `stored` document, and does it to the `changed`
    /// one if that still allows it.
    pub fn apply_as_matched(self, stored: Option<&Json>, changed: &Json, budget: &mut Budget) -> Outcome {
        let Some(stored) = stored.map(Json::root).filter(|_| !self.path.is_root()) else {
            return self.apply(None, budget);
        };
        let nodes = outermost(self.matches(stored, budget)?);
        if nodes.is_empty() && self.parent(stored, budget)?.is_none() {
            return Ok(None);
        }
        if self.path.definite_length().is_none() {
            return self.replace(changed.root(), relocate(stored, &nodes, changed.root(), budget)?, budget);
        }
        let mode = if nodes.is_empty() { Mode::IfAbsent } else { Mode::IfPresent };
        Self { mode, ..self }.apply(Some(changed), budget)
    }

    fn matches<'d>(&self, root: Node<'d>, budget: &mut Budget) -> Result<Vec<Node<'d>>, JsonError> {
        let nodes = self.path.select(root, budget)?;
        // The next assignment of `JSON.MSET` starts without them.
        budget.release_matches(nodes.len());
        Ok(nodes)
    }

    /// What is stored instead of the value, if anything. Redis stores a patch as it is if it has no target.
    fn merged(&self, old: Option<Node<'_>>, budget: &mut Budget) -> Result<Option<Json>, JsonError> {
        let merges = self.mode == Mode::Merge && (old.is_some() || !budget.follows_redis());
        merges.then(|| merge(old, self.value.root(), budget)).transpose()
    }

    fn replace(&self, root: Node<'_>, mut nodes: Vec<Node<'_>>, budget: &mut Budget) -> Outcome {
        if budget.follows_redis() {
            nodes.retain(|node| budget.check_depth(node.depth() + self.depth).is_ok());
            if nodes.is_empty() {
                return Ok(None);
            }
            if self.mode == Mode::Merge {
                return Ok(Some(merge_all(root, nodes, self.value.root(), budget)?));
            }
        }
        let mut edits = Edits::default();
        for node in outermost(nodes) {
            budget.check_depth(node.depth() + self.depth)?;
            edits.replace(node, &self.merged(Some(node), budget)?.as_ref().unwrap_or(&self.value).text(), budget)?;
        }
        Ok(Some(edits.apply(root, budget)?))
    }

    /// The object to which a path without a match adds a member, and that member's name.
    fn parent<'d>(&'d self, root: Node<'d>, budget: &mut Budget) -> Result<Option<(Node<'d>, &'d [u8])>, ErrorReply> {
        match self.path.addition(root, budget)? {
            Addition::Member(object, name) => Ok(Some((object, name))),
            Addition::NoParent => Ok(None),
            Addition::Element => Err(NO_ELEMENT.into()),
            Addition::Ambiguous => Err(NOT_STATIC.into()),
        }
    }

    fn add(&self, root: Node<'_>, budget: &mut Budget) -> Outcome {
        let Some((object, name)) = self.parent(root, budget)? else { return Ok(None) };
        match budget.check_depth(object.depth() + 1 + self.depth) {
            Err(JsonError::RecursionLimit) if self.mode != Mode::Merge => return Ok(None),
            checked => checked?,
        }
        let member = [b"\"", name, b"\":", &self.merged(None, budget)?.as_ref().unwrap_or(&self.value).text()].concat();
        let mut edits = Edits::default();
        edits.append(object, &member, budget)?;
        Ok(Some(edits.apply(root, budget)?))
    }
}
