//! Scalar quantization: a vector's *code* is its rotated offset from a centre, with each element rounded to 8 bits.
//!
//! Two codes give an *estimate*: the squared distance of their vectors, which are normalized for `COSINE`, or for `IP`,
//! the inner product times -2. The rotation makes rounding errors independent of the data's shape, so the error of an
//! estimate is known too.

use super::distance::{elements, inverse_norm};
use super::integer_dot::{BLOCK_BYTES, integer_dot};
use super::rotation::Rotation;
use crate::protocol::search::{Metric, VectorOptions};

/// Shorter vectors are padded before they are rotated, which averages out their rounding errors.
const ELEMENTS_MIN: usize = 64;
/// The centre is the median of this many vectors. A mean would follow a single outlier.
const SAMPLE: usize = 255;
/// Sums of larger squares might overflow.
const ELEMENT_MAX: f32 = 1e16;
const HEAD_BYTES: usize = 2 * size_of::<f32>();
/// By how many standard deviations an estimate is taken to be wrong at most.
const DEVIATIONS: f32 = 4.0;

/// The step between two values of an element, the term that it adds to all its estimates, and the elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code<'a>(pub &'a [u8]);

impl Code<'_> {
    #[inline(always)]
    fn step(self) -> f32 {
        f32::from_le_bytes(self.0.as_chunks().0[0])
    }

    #[inline(always)]
    fn bias(self) -> f32 {
        f32::from_le_bytes(self.0.as_chunks().0[1])
    }

    /// A vector with an infinite or undefined element, or without the direction that `COSINE` needs, is far from all.
    pub fn is_finite(self) -> bool {
        self.bias().is_finite()
    }

    #[inline(always)]
    pub fn estimate(self, other: Code<'_>) -> f32 {
        let product = integer_dot(self.0[HEAD_BYTES..].as_chunks().0, other.0[HEAD_BYTES..].as_chunks().0);
        self.bias() + other.bias() - 2.0 * self.step() * other.step() * product as f32
    }

    /// The cost of an estimate, if codes are read in order.
    #[inline(always)]
    pub const fn steps(self) -> usize {
        1 + self.0.len() / 384
    }
}

#[derive(Debug)]
pub struct Quantizer {
    metric: Metric,
    centre: Vec<f32>,
    rotation: Rotation,
}

fn element_count(dimensions: usize) -> usize {
    dimensions.max(ELEMENTS_MIN).next_multiple_of(BLOCK_BYTES)
}

pub fn code_bytes(dimensions: usize) -> usize {
    HEAD_BYTES + element_count(dimensions)
}

fn normalizer(metric: Metric, vector: &[u8]) -> f32 {
    if metric == Metric::Cosine { inverse_norm(vector) } else { 1.0 }
}

impl Quantizer {
    pub fn trained<'a>(options: VectorOptions, vectors: impl Iterator<Item = &'a [u8]>) -> Self {
        let VectorOptions { metric, dimensions, .. } = options;
        // An offset would change inner products.
        let count = if metric == Metric::InnerProduct { 0 } else { SAMPLE };
        let mut sample = Vec::from_iter(vectors.take(count).map(|it| (elements(it), normalizer(metric, it))));
        let next_median = |_| {
            let column = sample.iter_mut().filter_map(|(rest, factor)| Some(rest.next()? * *factor));
            let mut column = Vec::from_iter(column.filter(|it| it.is_finite()));
            let middle = column.len() / 2;
            if column.is_empty() { 0.0 } else { *column.select_nth_unstable_by(middle, f32::total_cmp).1 }
        };
        let centre = (0..dimensions).map(next_median).collect();
        Self { metric, centre, rotation: Rotation::new(element_count(dimensions)) }
    }

    pub fn encode(&self, vector: &[u8]) -> Vec<u8> {
        let mut code = vec![0; code_bytes(self.centre.len())];
        let (head, rounded) = code.split_at_mut(HEAD_BYTES);
        let factor = normalizer(self.metric, vector);
        let mut offset = vec![0.0; rounded.len()];
        for ((offset, element), centre) in offset.iter_mut().zip(elements(vector)).zip(&self.centre) {
            *offset = element * factor - centre;
        }
        self.rotation.apply(&mut offset);
        // Unlike `f32::max`, this keeps a NaN.
        let largest = f32::from_bits(offset.iter().fold(0, |bits, it| bits.max(it.abs().to_bits())));
        let mut step = 0.0;
        let mut bias = f32::INFINITY;
        if largest < ELEMENT_MAX {
            step = (largest / f32::from(i8::MAX)).max(f32::MIN_POSITIVE);
            for (rounded, element) in rounded.iter_mut().zip(offset) {
                *rounded = ((element / step + 0.5_f32.copysign(element)) as i8).cast_unsigned();
            }
            // With the norm of the rounded offset, the error shrinks with the distance.
            let squares = integer_dot(rounded.as_chunks().0, rounded.as_chunks().0);
            bias = if self.metric == Metric::InnerProduct { 0.0 } else { step * step * squares as f32 };
        }
        head.copy_from_slice([step, bias].map(f32::to_le_bytes).as_flattened());
        code
    }

    /// The highest estimate without error of vectors whose exact distance is rounded to this.
    pub fn estimate_at(&self, distance: f32) -> f32 {
        const ROUNDING: f32 = 1e-6;
        match self.metric {
            Metric::L2 => distance,
            Metric::Cosine => 2.0 * (distance + ROUNDING),
            Metric::InnerProduct => 2.0 * (distance + ROUNDING - 1.0),
        }
    }

    /// A bound on the error of the estimate that two codes have given, which fails very rarely.
    pub fn error_max(&self, estimate: f32, one: Code<'_>, other: Code<'_>) -> f32 {
        /// That of an error that is uniform within one step.
        const VARIANCE: f32 = 1.0 / 12.0;
        /// The elements are normally distributed, so their root mean square is at most about this many steps.
        const TYPICAL_STEPS: f32 = 50.0;
        let count = element_count(self.centre.len()) as f32;
        if !estimate.is_finite() {
            return 0.0;
        }
        if self.metric == Metric::InnerProduct {
            return DEVIATIONS * 2.0 * one.step() * other.step() * TYPICAL_STEPS * (2.0 * count * VARIANCE).sqrt();
        }
        let variance = (one.step() * one.step() + other.step() * other.step()) * VARIANCE;
        // The errors along the vectors' difference, and twice the expected sum of all squared errors.
        DEVIATIONS * 2.0 * variance.sqrt() * estimate.max(0.0).sqrt() + 2.0 * count * variance
    }
}
