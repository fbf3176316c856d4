//! What a proxy asks of a shard. The request is the client's own, with an [`Envelope`] as one more argument. The shard
//! replies with an error, or with its part as one bulk string.

use super::Definition;
use super::errors::{self, SearchResult};
use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::Level;

wire_struct! {
    pub struct Envelope<'a> {
        pub task: Task<'a>,
        /// The canonical definition that the proxy has found for the request's name.
        pub definition: &'a [u8],
    }
}

wire_enum! {
    pub enum Task<'a> {
        // 1 to 3 are retired.
        /// The part has the distinct tags of a field.
        Tags { field: u32 } = 4,
        /// The part has the slots that may have further documents, and then a batch of keys.
        Keys = 5,
        /// The part is the shard's [`Statistics`]. `level` is the cluster's feature level. All that are served read a request alike.
        Statistics { level: Level } = 6,
        /// The part is a count, followed by hits, rows or groups. `statistics` is empty unless scores matter.
        Results { level: Level, statistics: &'a [u8] } = 7,
        /// The part is the shard's [`IndexCounts`](super::IndexCounts), followed by its [`IndexHealth`](super::IndexHealth).
        Health = 8,
    }
}

/// What BM25 needs to know of all documents. The counts are integers, so their sums do not depend on the shards.
#[derive(Debug, Default)]
pub struct Statistics {
    pub documents: u64,
    /// The number of words in each field.
    pub lengths: Vec<u64>,
    /// The number of documents with each of the query's [counted terms](super::query::Query::counted_terms).
    pub frequencies: Vec<u64>,
}

impl Statistics {
    /// The weighted number of words in an average document.
    pub fn mean_length(&self, definition: &Definition) -> f64 {
        let length: f64 = definition.text_fields().map(|(field, weight)| weight * self.lengths[field] as f64).sum();
        // The first document may have been written after the statistics were taken.
        if length > 0.0 { length / self.documents as f64 } else { 1.0 }
    }

    pub fn sum(parts: &[&[u8]]) -> SearchResult<Self> {
        let mut sum = Self::default();
        for part in parts {
            let part = Self::decoded(part).ok_or(errors::MALFORMED)?;
            sum.documents += part.documents;
            for (sums, counts) in [(&mut sum.lengths, part.lengths), (&mut sum.frequencies, part.frequencies)] {
                sums.resize(counts.len(), 0);
                sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
            }
        }
        Ok(sum)
    }
}

impl Wire<'_> for Statistics {
    fn put(&self, out: &mut Vec<u8>) {
        self.documents.put(out);
        self.lengths.put(out);
        self.frequencies.put(out);
    }

    fn take(rest: &mut &[u8]) -> Option<Self> {
        Some(Self { documents: Wire::take(rest)?, lengths: Wire::take(rest)?, frequencies: Wire::take(rest)? })
    }
}
