//! The inner product of two codes. It is exact, so all CPUs get the same sum.

pub const BLOCK_BYTES: usize = 32;

/// Signed elements, from -127 to 127. So the sum of two products fits 16 bits.
pub type Block = [u8; BLOCK_BYTES];

#[inline]
pub fn integer_dot(one: &[Block], other: &[Block]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has the feature.
        return unsafe { with_avx2(one, other) };
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        // SAFETY: the CPU has the feature.
        return unsafe { with_neon(one, other) };
    }
    with_plain_loop(one, other)
}

fn with_plain_loop(one: &[Block], other: &[Block]) -> i32 {
    let pairs = one.as_flattened().iter().zip(other.as_flattened());
    pairs.map(|(x, y)| i32::from(x.cast_signed()) * i32::from(y.cast_signed())).sum()
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn with_avx2(one: &[Block], other: &[Block]) -> i32 {
    use std::arch::x86_64::*;
    // SAFETY: a block has the 32 bytes that are read, and they need no alignment.
    let load = |block: &Block| unsafe { _mm256_loadu_si256(block.as_ptr().cast()) };
    let mut sums = _mm256_setzero_si256();
    for (x, y) in one.iter().zip(other) {
        let x = load(x);
        // The first operand is unsigned, so its signs move to the second.
        let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(x), _mm256_sign_epi8(load(y), x));
        sums = _mm256_add_epi32(sums, _mm256_madd_epi16(pairs, _mm256_set1_epi16(1)));
    }
    let four = _mm_add_epi32(_mm256_castsi256_si128(sums), _mm256_extracti128_si256::<1>(sums));
    let two = _mm_add_epi32(four, _mm_unpackhi_epi64(four, four));
    _mm_cvtsi128_si32(two) + _mm_extract_epi32::<1>(two)
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn with_neon(one: &[Block], other: &[Block]) -> i32 {
    use std::arch::aarch64::*;
    // SAFETY: a block has the 32 bytes that are read, and they need no alignment.
    let load = |block: &Block| unsafe { vld1q_s8_x2(block.as_ptr().cast()) };
    let pairs = |x, y| vmlal_high_s8(vmull_s8(vget_low_s8(x), vget_low_s8(y)), x, y);
    let mut low = vdupq_n_s32(0);
    let mut high = vdupq_n_s32(0);
    for (x, y) in one.iter().zip(other) {
        let x = load(x);
        let y = load(y);
        low = vpadalq_s16(low, pairs(x.0, y.0));
        high = vpadalq_s16(high, pairs(x.1, y.1));
    }
    vaddvq_s32(vaddq_s32(low, high))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn vector_instructions_give_the_sum_of_the_plain_loop() {
        let mut random = Random::new(1);
        for blocks in [1, 2, 3, 24, 1024] {
            let mut element = |_| (random.below(255) as u8).wrapping_sub(127);
            let drawn = [(); 2].map(|()| Vec::from_iter((0..blocks).map(|_| std::array::from_fn(&mut element))));
            let extremes = [127_i8, -127].map(|it| vec![[it.cast_unsigned(); BLOCK_BYTES]; blocks]);
            let codes = [drawn, extremes].concat();
            for one in &codes {
                for other in &codes {
                    assert_eq!(integer_dot(one, other), with_plain_loop(one, other));
                }
            }
        }
    }
}
