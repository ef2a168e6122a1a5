//! Instructions beyond the baseline of the target: AVX2, chosen at run time, and prefetch.
#![allow(unsafe_code)]

use super::distance::DistanceTerm;

/// The sum of a term over whole blocks, with the bits that [`DistanceTerm::portable_sum`] gives.
#[inline(always)]
pub(super) fn block_sum(term: DistanceTerm, a: &[[f32; 32]], b: &[[f32; 32]]) -> f32 {
    #[cfg(target_arch = "x86_64")]
    if std::is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { avx2::block_sum(term, a, b) };
    }
    term.portable_sum(a, b)
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use super::DistanceTerm;
    use std::arch::x86_64::*;

    #[target_feature(enable = "avx2")]
    pub(super) fn block_sum(term: DistanceTerm, a: &[[f32; 32]], b: &[[f32; 32]]) -> f32 {
        match term {
            DistanceTerm::Product => sum(a, b, |a, b| _mm256_mul_ps(a, b)),
            DistanceTerm::SquaredDifference => {
                sum(a, b, |a, b| _mm256_mul_ps(_mm256_sub_ps(a, b), _mm256_sub_ps(a, b)))
            }
            DistanceTerm::AbsoluteDifference => {
                sum(a, b, |a, b| _mm256_andnot_ps(_mm256_set1_ps(-0.0), _mm256_sub_ps(a, b)))
            }
        }
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn sum(a: &[[f32; 32]], b: &[[f32; 32]], term: impl Fn(__m256, __m256) -> __m256) -> f32 {
        let mut lanes = [_mm256_setzero_ps(); 4];
        for (a, b) in a.iter().zip(b) {
            for (at, lane) in lanes.iter_mut().enumerate() {
                // SAFETY: a block has 8 values from each of these offsets on, and the loads need no
                // alignment.
                let (a, b) = unsafe {
                    (
                        _mm256_loadu_ps(a.as_ptr().add(8 * at)),
                        _mm256_loadu_ps(b.as_ptr().add(8 * at)),
                    )
                };
                *lane = _mm256_add_ps(*lane, term(a, b));
            }
        }
        let eight =
            _mm256_add_ps(_mm256_add_ps(lanes[0], lanes[2]), _mm256_add_ps(lanes[1], lanes[3]));
        let four = _mm_add_ps(_mm256_castps256_ps128(eight), _mm256_extractf128_ps::<1>(eight));
        let two = _mm_add_ps(four, _mm_movehl_ps(four, four));
        _mm_cvtss_f32(_mm_add_ss(two, _mm_movehdup_ps(two)))
    }
}

/// Starts loading the first 512 bytes of values into the cache.
#[inline(always)]
pub fn prefetch<T>(values: &[T]) {
    #[cfg(target_arch = "x86_64")]
    for offset in (0..size_of_val(values).min(512)).step_by(64) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: SSE is part of x86-64, and a prefetch never faults.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(values.as_ptr().cast::<i8>().wrapping_add(offset)) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = values;
}
