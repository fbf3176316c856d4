//! The nodes of a field's vectors, and their documents. All but the links is copy-on-write.
//!
//! Invariant: no two nodes have the same code, dead or not. Equal ones would link only to each other.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::codes::{Code, Quantizer, code_bytes};
use super::hnsw::{Hnsw, Node};
use super::owners::Owners;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::search::doc_id::DocId;
use crate::protocol::search::VectorOptions;

#[derive(Clone, Debug)]
pub struct Graph {
    quantizer: Arc<Quantizer>,
    hnsw: Hnsw,
    owners: Owners,
    /// The hash of each node's code, and the node.
    by_hash: Packed<4, 1>,
}

fn hash_of(code: Code<'_>) -> u64 {
    xxh3_64(code.0) >> u32::BITS
}

impl Graph {
    /// The vectors only serve to choose its centre.
    pub fn new<'a>(options: VectorOptions, vectors: impl Iterator<Item = &'a [u8]>) -> Self {
        let quantizer = Quantizer::trained(options, vectors).into();
        Self { quantizer, hnsw: Hnsw::new(options), owners: Owners::new(), by_hash: Packed::default() }
    }

    /// A little more than one node takes.
    pub fn node_bytes(options: VectorOptions) -> u64 {
        /// Its owner, its hash, and its share of the upper layers.
        const OTHER_BYTES: usize = 40;
        (code_bytes(options.dimensions) + 2 * options.degree() * size_of::<Node>() + OTHER_BYTES) as u64
    }

    pub fn quantizer(&self) -> &Quantizer {
        &self.quantizer
    }

    pub const fn hnsw(&self) -> &Hnsw {
        &self.hnsw
    }

    pub const fn owners(&self) -> &Owners {
        &self.owners
    }

    pub fn bytes(&self) -> u64 {
        self.hnsw.bytes() + self.owners.bytes() + self.by_hash.heap_bytes()
    }

    pub fn unlinked_count(&self) -> Node {
        self.hnsw.node_count() - self.hnsw.linked_count()
    }

    /// Whether more than one in so many nodes is dead.
    pub const fn is_dead_by(&self, one_in: Node) -> bool {
        self.hnsw.node_count() - self.owners.live_count() > self.hnsw.node_count() / one_in
    }

    fn find(&self, code: Code<'_>) -> Option<Node> {
        let hash = hash_of(code);
        let start = self.by_hash.search(hash, b"").unwrap_or_else(|at| at);
        let items = self.by_hash.iter_from(start).take_while(|item| item.prefix() == hash);
        items.map(|item| Node::from_be_bytes(item.part(0).as_chunks().0[0])).find(|node| self.hnsw.code(*node) == code)
    }

    pub fn add(&mut self, doc_id: DocId, vector: &[u8]) {
        let code = Code(&self.quantizer.encode(vector));
        let node = self.find(code).unwrap_or_else(|| {
            let node = self.hnsw.push(code);
            self.by_hash.put(hash_of(code), &[node.to_be_bytes()[..].into()]);
            node
        });
        self.owners.add(node, doc_id);
    }

    pub fn remove(&mut self, doc_id: DocId, vector: &[u8]) {
        let node = self.find(Code(&self.quantizer.encode(vector))).expect("every vector has its node");
        self.owners.remove(node, doc_id);
    }
}
