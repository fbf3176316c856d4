//! A fixed pseudo-random rotation, which spreads a vector's length evenly over its elements: rounds of random signs and
//! a Walsh-Hadamard transform (Ailon and Chazelle, 2009).

use crate::random::Random;

const ROUNDS: usize = 4;

#[derive(Debug)]
pub struct Rotation {
    /// For each round, the signs of one block, scaled so that the transform keeps its length.
    signs: [Vec<f32>; ROUNDS],
}

impl Rotation {
    pub fn new(dimensions: usize) -> Self {
        let block = 1 << dimensions.ilog2();
        let scale = (block as f32).sqrt().recip();
        let mut random = Random::new(0);
        Self { signs: std::array::from_fn(|_| (0..block).map(|_| [scale, -scale][random.below(2)]).collect()) }
    }

    pub fn apply(&self, vector: &mut [f32]) {
        let length = self.signs[0].len();
        let mut input = vec![0.0; length];
        let mut output = vec![0.0; length];
        for (round, signs) in self.signs.iter().enumerate() {
            // The transform needs a power of two, so the rounds alternate between two overlapping blocks.
            let start = round % 2 * (vector.len() - length);
            let block = &mut vector[start..][..length];
            for ((signed, element), sign) in input.iter_mut().zip(&*block).zip(signs) {
                *signed = element * sign;
            }
            for _ in 0..length.ilog2() {
                butterflies(&input, &mut output);
                std::mem::swap(&mut input, &mut output);
            }
            block.copy_from_slice(&input);
        }
    }
}

/// One stage of the transform. In this form (Pease's), all stages are alike, and can use vector instructions.
fn butterflies(input: &[f32], output: &mut [f32]) {
    let (sums, differences) = output.split_at_mut(input.len() / 2);
    for (([one, other], sum), difference) in input.as_chunks().0.iter().zip(sums).zip(differences) {
        *sum = one + other;
        *difference = one - other;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_the_length_of_an_axis_and_spreads_it_over_all_elements() {
        for dimensions in [64, 96, 768, 992] {
            for axis in [0, dimensions / 2, dimensions - 1] {
                let mut vector = vec![0.0; dimensions];
                vector[axis] = 1.0;
                Rotation::new(dimensions).apply(&mut vector);
                assert!((vector.iter().map(|it| it * it).sum::<f32>() - 1.0).abs() < 1e-4);
                assert!(vector.iter().all(|it| it * it < 32.0 / dimensions as f32), "axis {axis} of {dimensions}");
            }
        }
    }
}
