//! Moves the nodes of a tree out of sparse pages. Its shape stays as it is.

use super::{Node, Packed};
use crate::keyspace::collections::relocation::Relocation;

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    pub fn relocate(&mut self, step: &mut Relocation) {
        if let Some(root) = &mut self.root {
            step.items(self.len, |step| root.relocate(step));
        }
    }
}

impl Node {
    fn relocate(&mut self, step: &mut Relocation) {
        match self {
            Self::Leaf(leaf) => leaf.relocate(step),
            Self::Inner(children) => {
                let Some(children) = step.unshared(children) else { return };
                children.relocate_list(step);
                for at in 0..children.len() {
                    step.items(children[at].count, |step| children.node_mut(at).relocate(step));
                }
            }
        }
    }
}
