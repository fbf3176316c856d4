//! Exact distances between vectors. The order of the additions is fixed, so all CPUs get the same result.

use crate::keyspace::collections::vectors::with_wide_vectors;
use crate::protocol::search::Metric;
use crate::protocol::search::query::Probe;

/// Independent sums, which the compiler keeps in vector registers.
const LANES: usize = 16;

pub fn elements(vector: &[u8]) -> impl Iterator<Item = f32> {
    vector.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

#[inline(always)]
fn sum(one: &[u8], other: &[u8], term: impl Fn(f32, f32) -> f32) -> f32 {
    let [(one, one_rest), (other, other_rest)] =
        [one, other].map(|vector| vector.as_chunks::<4>().0.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (one, other) in one.iter().zip(other) {
        for lane in 0..LANES {
            sums[lane] += term(f32::from_le_bytes(one[lane]), f32::from_le_bytes(other[lane]));
        }
    }
    let rest =
        one_rest.iter().zip(other_rest).map(|(one, other)| term(f32::from_le_bytes(*one), f32::from_le_bytes(*other)));
    sums.into_iter().chain(rest).sum()
}

pub fn dot(one: &[u8], other: &[u8]) -> f32 {
    with_wide_vectors(
        #[inline(always)]
        || sum(one, other, |x, y| x * y),
    )
}

fn squared_distance(one: &[u8], other: &[u8]) -> f32 {
    with_wide_vectors(
        #[inline(always)]
        || sum(one, other, |x, y| (x - y) * (x - y)),
    )
}

/// Measures distances from one vector.
#[derive(Debug)]
pub struct Ruler<'a> {
    pub probe: &'a Probe,
    squared_norm: f64,
}

impl<'a> Ruler<'a> {
    pub fn new(probe: &'a Probe) -> Self {
        Self { probe, squared_norm: dot(&probe.vector, &probe.vector).into() }
    }

    /// The distance to the nearest of a field's vectors, if it has any.
    pub fn distance(&self, values: &[u8]) -> Option<f32> {
        let own = &self.probe.vector;
        let distances = values.chunks(own.len()).map(|other| match self.probe.options.metric {
            Metric::L2 => squared_distance(own, other),
            Metric::InnerProduct => 1.0 - dot(own, other),
            Metric::Cosine => {
                let cosine = f64::from(dot(own, other)) / (self.squared_norm * f64::from(dot(other, other))).sqrt();
                (1.0 - cosine as f32).clamp(0.0, 2.0)
            }
        });
        distances.reduce(f32::min)
    }
}
