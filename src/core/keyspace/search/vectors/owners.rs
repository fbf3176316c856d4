//! The documents that have each node's vector. A node without any is *dead*.

use super::chunks::Chunks;
use super::hnsw::Node;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::search::doc_id::DocId;

/// No document ID has these bits.
const DEAD: u64 = 1 << 63;
const HAS_OTHERS: u64 = 1 << 62;

/// A document is listed once for each time that it has the vector.
#[derive(Clone, Debug)]
pub struct Owners {
    /// One owner of each node, with the flags.
    first: Chunks<u64>,
    others: Packed<4, 1>,
    live_count: Node,
}

impl Owners {
    pub fn new() -> Self {
        Self { first: Chunks::new(1), others: Packed::default(), live_count: 0 }
    }

    pub const fn live_count(&self) -> Node {
        self.live_count
    }

    pub const fn vector_count(&self) -> usize {
        self.live_count as usize + self.others.len()
    }

    pub const fn bytes(&self) -> u64 {
        self.first.bytes() + self.others.heap_bytes()
    }

    /// Calls `test` with the owners of a node until it returns `true`.
    #[inline]
    pub fn any(&self, node: Node, mut test: impl FnMut(DocId) -> bool) -> bool {
        let first = self.first.get(node as usize)[0];
        first != DEAD && (test(first & !HAS_OTHERS) || first & HAS_OTHERS != 0 && self.others_of(node).any(test))
    }

    fn others_of(&self, node: Node) -> impl Iterator<Item = DocId> {
        let start = self.others.search_uncached(node.into(), b"").unwrap_or_else(|at| at);
        let items = self.others.iter_from(start).take_while(move |item| item.prefix() == u64::from(node));
        items.map(|item| DocId::from_be_bytes(item.part(0).as_chunks().0[0]))
    }

    pub fn add(&mut self, node: Node, doc_id: DocId) {
        self.first.grow_to(node as usize + 1, || DEAD);
        let first = &mut self.first.get_mut(node as usize)[0];
        if *first == DEAD {
            *first = doc_id;
            self.live_count += 1;
            return;
        }
        *first |= HAS_OTHERS;
        let part = &doc_id.to_be_bytes()[..];
        let at = self.others.search(node.into(), part).unwrap_or_else(|at| at);
        self.others.insert(at, node.into(), &[part.into()]);
    }

    pub fn remove(&mut self, node: Node, doc_id: DocId) {
        let mut first = self.first.get(node as usize)[0] & !HAS_OTHERS;
        let mut unlisted = Some(doc_id);
        if first == doc_id {
            unlisted = self.others_of(node).next();
            first = unlisted.unwrap_or(DEAD);
        }
        if let Some(other) = unlisted {
            let existed = self.others.remove_found(node.into(), &other.to_be_bytes());
            assert!(existed, "a document owns the nodes of its vectors");
        }
        if self.others_of(node).next().is_some() {
            first |= HAS_OTHERS;
        }
        self.live_count -= Node::from(first == DEAD);
        self.first.get_mut(node as usize)[0] = first;
    }
}
