//! Moves the nodes of a tree out of sparse pages. Its shape stays as it is.

use std::sync::Arc;

use super::{Node, Packed};
use crate::keyspace::collections::relocation::Relocation;

/// Moves a large part if that is needed.
pub type MovePart<'a> = &'a mut dyn FnMut(&mut Relocation, &mut Arc<[u8]>);

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    pub fn relocate(&mut self, step: &mut Relocation) {
        self.relocate_with(step, &mut Relocation::bytes);
    }

    /// The same for a tree that shares its large parts with another.
    pub fn relocate_with(&mut self, step: &mut Relocation, move_part: MovePart<'_>) {
        if let Some(root) = &mut self.root {
            step.items(self.len, |step| root.relocate(step, move_part));
        }
    }

    /// In a sorted tree, replaces an item's large first part with a new copy, and returns that. Does nothing if the item is shared.
    pub fn copy_first_part(&mut self, prefix: u64, part: &Arc<[u8]>) -> Option<Arc<[u8]>> {
        let mut node = self.root.as_mut()?;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.copy_large(part),
                Node::Inner(children) => {
                    let child = children.child_of::<PREFIX>(prefix, part);
                    node = Arc::get_mut(children)?.node_mut(child);
                }
            }
        }
    }
}

impl Node {
    fn relocate(&mut self, step: &mut Relocation, move_part: MovePart<'_>) {
        match self {
            Self::Leaf(leaf) => leaf.relocate(step, move_part),
            Self::Inner(children) => {
                let Some(children) = step.unshared(children) else { return };
                children.relocate_list(step);
                for at in 0..children.len() {
                    step.items(children[at].count, |step| children.node_mut(at).relocate(step, move_part));
                }
            }
        }
    }
}
