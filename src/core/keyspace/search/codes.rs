//! One bit for each dimension of a vector, from which a first pass estimates distances (after RaBitQ: Gao and Long, 2024).
//!
//! With z as a vector's offset from the centre, its code is n = |z|², f = n / Σ|zᵢ|, and the signs of z. With p as the
//! query's offset, n - 2f (p · sign z) estimates the squared distance, less a constant.

use std::sync::Arc;

use super::distance::{dot, elements};
use super::doc_id::{DOC_ID_BYTES, DocId};
use super::row::Row;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::vectors::with_wide_vectors;
use crate::protocol::search::{Metric, VectorOptions};

/// With fewer dimensions, one bit for each says too little.
const DIMENSIONS_MIN: usize = 256;
/// The centre is the mean of this many vectors.
const SAMPLE: usize = 1024;
/// It is renewed when the vectors have grown or shrunk by this factor.
const RENEWAL_FACTOR: u64 = 8;
/// The bits to which each element of the query is rounded.
const PLANES: usize = 4;
const WORD_BITS: usize = u64::BITS as usize;
/// n, f and the number of positive signs, as `f32`.
const HEAD_BYTES: usize = 12;

#[derive(Clone, Debug)]
pub struct Codes {
    field: usize,
    is_normalized: bool,
    centre: Arc<[f32]>,
    /// How many vectors there were when the centre was chosen.
    trained_with: u64,
    /// One item for each vector, sorted by ID and code.
    tree: Packed<DOC_ID_BYTES, 1>,
}

/// A query's offset, with each element rounded to `lowest + step * level`.
struct Rounded {
    planes: [Vec<u64>; PLANES],
    lowest: f32,
    step: f32,
    sum: f32,
}

impl Codes {
    pub fn are_useful(options: VectorOptions, vectors: u64) -> bool {
        options.is_approximate
            && options.metric != Metric::InnerProduct
            && options.dimensions >= DIMENSIONS_MIN
            && vectors >= SAMPLE as u64
    }

    pub const fn suit(&self, vectors: u64) -> bool {
        vectors < self.trained_with * RENEWAL_FACTOR && vectors > self.trained_with / RENEWAL_FACTOR
    }

    /// Chooses the centre. The result has no codes yet.
    pub fn trained<'a>(
        field: usize,
        options: VectorOptions,
        vectors: u64,
        rows: impl Iterator<Item = Row<'a>>,
    ) -> Self {
        let mut sums = vec![0.0; options.dimensions];
        let mut codes = Self {
            field,
            is_normalized: options.metric == Metric::Cosine,
            centre: sums[..].into(),
            trained_with: vectors,
            tree: Packed::default(),
        };
        let sample = rows.flat_map(|row| codes.vectors_of(row)).map(|vector| codes.offset(vector));
        for offset in sample.filter(|offset| offset.iter().all(|it| it.is_finite())).take(SAMPLE) {
            sums.iter_mut().zip(offset).for_each(|(sum, element)| *sum += element / SAMPLE as f32);
        }
        codes.centre = sums.into();
        codes
    }

    pub const fn field(&self) -> usize {
        self.field
    }

    pub const fn count(&self) -> usize {
        self.tree.len()
    }

    pub const fn bytes(&self) -> u64 {
        self.tree.heap_bytes()
    }

    fn vectors_of<'a>(&self, row: Row<'a>) -> std::slice::Chunks<'a, u8> {
        row.values(self.field).chunks(size_of_val(&self.centre[..]))
    }

    fn offset(&self, vector: &[u8]) -> Vec<f32> {
        let scale = if self.is_normalized { dot(vector, vector).sqrt().recip() } else { 1.0 };
        elements(vector).zip(self.centre.iter()).map(|(element, centre)| element * scale - centre).collect()
    }

    fn encode(&self, vector: &[u8]) -> Vec<u8> {
        let offset = self.offset(vector);
        let norm: f32 = offset.iter().map(|it| it * it).sum();
        let factor = norm / offset.iter().map(|it| it.abs()).sum::<f32>().max(f32::MIN_POSITIVE);
        let positives = offset.iter().filter(|it| **it > 0.0).count() as f32;
        let head = if norm.is_finite() { [norm, factor, positives] } else { [f32::INFINITY, 0.0, 0.0] };
        let signs = offset.chunks(WORD_BITS).flat_map(|chunk| bits_of(chunk, |it| *it > 0.0).to_le_bytes());
        head.into_iter().flat_map(f32::to_le_bytes).chain(signs).collect()
    }

    pub fn add(&mut self, doc_id: DocId, row: Row<'_>) {
        for vector in self.vectors_of(row) {
            let code = self.encode(vector);
            let at = self.tree.search(doc_id, &code).unwrap_or_else(|at| at);
            self.tree.insert(at, doc_id, &[code[..].into()]);
        }
    }

    pub fn remove(&mut self, doc_id: DocId, row: Row<'_>) {
        for vector in self.vectors_of(row) {
            let existed = self.tree.remove_found(doc_id, &self.encode(vector));
            assert!(existed, "every vector has its code");
        }
    }

    /// Estimates for all IDs, or for those of a sorted list. Returns `None` for a query that has no direction.
    pub fn estimate(&self, query: &[u8], mut wanted: Option<&[DocId]>) -> Option<Vec<(f32, DocId)>> {
        let rounded = Rounded::of(&self.offset(query))?;
        let mut estimates: Vec<(f32, DocId)> = Vec::with_capacity(wanted.map_or(self.count(), <[DocId]>::len));
        self.tree.visit_leaves(&mut |items| {
            with_wide_vectors(
                #[inline(always)]
                || {
                    for item in items {
                        let doc_id = item.prefix();
                        if let Some(wanted) = &mut wanted {
                            *wanted = &wanted[wanted.iter().take_while(|it| **it < doc_id).count()..];
                            if wanted.first() != Some(&doc_id) {
                                continue;
                            }
                        }
                        let estimate = rounded.estimate(item.part(0));
                        match estimates.last_mut() {
                            Some((least, last)) if *last == doc_id => *least = least.min(estimate),
                            _ => estimates.push((estimate, doc_id)),
                        }
                    }
                },
            )
        });
        Some(estimates)
    }
}

fn bits_of<T>(chunk: &[T], is_set: impl Fn(&T) -> bool) -> u64 {
    chunk.iter().fold(0, |bits, item| bits << 1 | u64::from(is_set(item)))
}

impl Rounded {
    fn of(offset: &[f32]) -> Option<Self> {
        let lowest = offset.iter().copied().reduce(f32::min)?;
        let step = (offset.iter().copied().reduce(f32::max)? - lowest) / ((1 << PLANES) - 1) as f32;
        let levels = Vec::from_iter(offset.iter().map(|element| ((element - lowest) / step).round() as u8));
        let planes = std::array::from_fn(|plane| {
            levels.chunks(WORD_BITS).map(|chunk| bits_of(chunk, |level| level >> plane & 1 == 1)).collect()
        });
        let sum: f32 = levels.iter().map(|level| lowest + step * f32::from(*level)).sum();
        sum.is_finite().then_some(Self { planes, lowest, step, sum })
    }

    #[inline(always)]
    fn estimate(&self, code: &[u8]) -> f32 {
        let (head, signs) = code.split_at(HEAD_BYTES);
        let [norm, factor, positives] = std::array::from_fn(|at| f32::from_le_bytes(head.as_chunks().0[at]));
        let signs = signs.as_chunks().0;
        let [ones, twos, fours, eights] = &self.planes;
        let mut levels = 0;
        for ((((signs, one), two), four), eight) in signs.iter().zip(ones).zip(twos).zip(fours).zip(eights) {
            let count = |plane: &u64| u64::from((u64::from_le_bytes(*signs) & plane).count_ones());
            levels += count(one) + 2 * count(two) + 4 * count(four) + 8 * count(eight);
        }
        let product = 2.0 * (self.lowest * positives + self.step * levels as u32 as f32) - self.sum;
        norm - 2.0 * factor * product
    }
}
