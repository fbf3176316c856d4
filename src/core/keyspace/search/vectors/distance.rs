//! Exact distances between vectors. The order of the additions is fixed, so all CPUs get the same result.

use std::ops::Range;

use crate::keyspace::collections::cache_lines::prefetch_line;
use crate::keyspace::collections::vectors::with_wide_vectors;
use crate::protocol::search::Metric;
use crate::protocol::search::query::Probe;

/// Independent sums, which the compiler keeps in vector registers.
const LANES: usize = 16;
/// Single precision is accurate for vectors with these squared norms.
const SQUARED_NORMS: Range<f64> = 1e-30..1e37;

pub fn elements(vector: &[u8]) -> impl Iterator<Item = f32> {
    vector.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
}

/// For each of some pairs of equally long vectors, a sum over their elements. Memory delivers several vectors at once
/// about twice as fast as one after another.
#[inline(always)]
fn sums<'a, const N: usize>(pair: impl Fn(usize) -> [&'a [u8]; 2], term: impl Fn(f32, f32) -> f32) -> [f32; N] {
    const AHEAD_BLOCKS: usize = 4;
    const BLOCK_BYTES: usize = LANES * size_of::<f32>();
    with_wide_vectors(
        #[inline(always)]
        || {
            let blocks = pair(0)[0].len() / BLOCK_BYTES;
            let mut lanes = [[0.0; LANES]; N];
            for block in 0..blocks {
                for (number, lanes) in lanes.iter_mut().enumerate() {
                    let [one, other] = pair(number);
                    prefetch_line(other.as_ptr().wrapping_add((block + AHEAD_BLOCKS).min(blocks) * BLOCK_BYTES));
                    let one = one.as_chunks::<BLOCK_BYTES>().0[block].as_chunks().0;
                    let other = other.as_chunks::<BLOCK_BYTES>().0[block].as_chunks().0;
                    let mut next = *lanes;
                    for lane in 0..LANES {
                        next[lane] += term(f32::from_le_bytes(one[lane]), f32::from_le_bytes(other[lane]));
                    }
                    *lanes = next;
                }
            }
            std::array::from_fn(|number| {
                let [one, other] = pair(number).map(|vector| elements(&vector[blocks * BLOCK_BYTES..]));
                lanes[number].into_iter().chain(one.zip(other).map(|(x, y)| term(x, y))).sum()
            })
        },
    )
}

pub fn dot(one: &[u8], other: &[u8]) -> f32 {
    sums::<1>(|_| [one, other], |x, y| x * y)[0]
}

/// For vectors whose squares would underflow or overflow in single precision.
#[cold]
fn wide_dot(one: &[u8], other: &[u8]) -> f64 {
    elements(one).zip(elements(other)).map(|(x, y)| f64::from(x) * f64::from(y)).sum()
}

/// The factor that gives a vector the length 1.
pub fn inverse_norm(vector: &[u8]) -> f32 {
    let squared_norm = dot(vector, vector);
    if SQUARED_NORMS.contains(&squared_norm.into()) {
        squared_norm.sqrt().recip()
    } else {
        wide_dot(vector, vector).sqrt().recip() as f32
    }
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
        values.chunks(self.probe.vector.len()).map(|vector| self.distances([vector])[0]).reduce(f32::min)
    }

    /// For the values of several documents, whether each is known to be farther away than this.
    pub fn are_beyond<const N: usize>(&self, values: [&[u8]; N], distance: f32) -> [bool; N] {
        let own = &self.probe.vector[..];
        let distances = self.distances(values.map(|it| if it.len() == own.len() { it } else { own }));
        std::array::from_fn(|at| values[at].len() == own.len() && distances[at] > distance)
    }

    fn distances<const N: usize>(&self, vectors: [&[u8]; N]) -> [f32; N] {
        let own = &self.probe.vector[..];
        if self.probe.options.metric == Metric::L2 {
            return sums(move |at| [own, vectors[at]], |x, y| (x - y) * (x - y));
        }
        let products: [f32; N] = sums(move |at| [own, vectors[at]], |x, y| x * y);
        if self.probe.options.metric == Metric::InnerProduct {
            return products.map(|product| 1.0 - product);
        }
        let squared_norms: [f32; N] = sums(move |at| [vectors[at]; 2], |x, y| x * y);
        std::array::from_fn(|at| {
            let squared_norm = f64::from(squared_norms[at]);
            let cosine = if SQUARED_NORMS.contains(&self.squared_norm) && SQUARED_NORMS.contains(&squared_norm) {
                f64::from(products[at]) / (self.squared_norm * squared_norm).sqrt()
            } else {
                wide_dot(own, vectors[at]) / (wide_dot(own, own) * wide_dot(vectors[at], vectors[at])).sqrt()
            };
            (1.0 - cosine as f32).clamp(0.0, 2.0)
        })
    }
}
