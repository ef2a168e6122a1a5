//! Distances between vectors of one length.
//!
//! Sums are taken in a fixed number of lanes and without fused multiplication, so every processor
//! gives the same bits. A view relies on that when it retracts a distance on another machine.

use super::simd_unsafe::block_sum;
use serde::{Deserialize, Serialize};

/// The metric that a vector index orders by.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DistanceMetric {
    /// Euclidean.
    L2,
    /// The negated inner product.
    InnerProduct,
    /// One minus the cosine.
    Cosine,
    /// Manhattan.
    L1,
}

/// What is summed over the pairs of components.
#[derive(Clone, Copy, Debug)]
pub(super) enum DistanceTerm {
    Product,
    SquaredDifference,
    AbsoluteDifference,
}

impl DistanceTerm {
    #[inline(always)]
    fn of(self, a: f32, b: f32) -> f32 {
        match self {
            DistanceTerm::Product => a * b,
            DistanceTerm::SquaredDifference => (a - b) * (a - b),
            DistanceTerm::AbsoluteDifference => (a - b).abs(),
        }
    }

    /// Sums blocks lane by lane, then adds the upper half of the lanes to the lower until one is
    /// left.
    pub(super) fn portable_sum(self, a: &[[f32; 32]], b: &[[f32; 32]]) -> f32 {
        let mut lanes = [0f32; 32];
        for (a, b) in a.iter().zip(b) {
            (0..32).for_each(|lane| lanes[lane] += self.of(a[lane], b[lane]));
        }
        for half in [16, 8, 4, 2, 1] {
            (0..half).for_each(|lane| lanes[lane] += lanes[lane + half]);
        }
        lanes[0]
    }

    #[inline(always)]
    fn sum(self, a: &[f32], b: &[f32]) -> f32 {
        let ((a_blocks, a_rest), (b_blocks, b_rest)) = (a.as_chunks::<32>(), b.as_chunks::<32>());
        a_rest
            .iter()
            .zip(b_rest)
            .fold(block_sum(self, a_blocks, b_blocks), |sum, (a, b)| sum + self.of(*a, *b))
    }
}

/// The sum of products.
#[inline]
pub fn inner_product(a: &[f32], b: &[f32]) -> f32 {
    DistanceTerm::Product.sum(a, b)
}

/// The sum of squared differences.
#[inline]
pub fn squared_l2(a: &[f32], b: &[f32]) -> f32 {
    DistanceTerm::SquaredDifference.sum(a, b)
}

/// The Euclidean length.
pub fn norm(vector: &[f32]) -> f64 {
    vector.iter().map(|value| f64::from(*value).powi(2)).sum::<f64>().sqrt()
}

impl DistanceMetric {
    pub const ALL: [DistanceMetric; 4] = [
        DistanceMetric::L2,
        DistanceMetric::InnerProduct,
        DistanceMetric::Cosine,
        DistanceMetric::L1,
    ];

    /// Its operator, its function, pgvector's operator class, and RisingWave's `distance_type`.
    pub fn names(self) -> [&'static str; 4] {
        match self {
            DistanceMetric::L2 => ["<->", "l2_distance", "vector_l2_ops", "l2"],
            DistanceMetric::InnerProduct => {
                ["<#>", "vector_negative_inner_product", "vector_ip_ops", "inner_product"]
            }
            DistanceMetric::Cosine => ["<=>", "cosine_distance", "vector_cosine_ops", "cosine"],
            DistanceMetric::L1 => ["<+>", "l1_distance", "vector_l1_ops", "l1"],
        }
    }

    /// The value of its operator. The cosine distance to a zero vector is NaN.
    pub fn between(self, a: &[f32], b: &[f32]) -> f64 {
        let value = match self {
            DistanceMetric::L2 => f64::from(squared_l2(a, b)).sqrt(),
            DistanceMetric::InnerProduct | DistanceMetric::L1 => f64::from(self.rank(a, b)),
            DistanceMetric::Cosine => {
                let [both, first, second] =
                    [(a, b), (a, a), (b, b)].map(|(x, y)| f64::from(inner_product(x, y)));
                1.0 - (both / (first * second).sqrt()).clamp(-1.0, 1.0)
            }
        };
        // SQL has one NaN and no negative zero.
        if value.is_nan() { f64::NAN } else { value + 0.0 }
    }

    /// A vector as an index holds it: of length 1 for the cosine. `None` if it has no distance to
    /// anything.
    pub fn prepared(self, vector: &[f32]) -> Option<Vec<f32>> {
        let length = if self == DistanceMetric::Cosine { norm(vector) } else { 1.0 };
        (length > 0.0)
            .then(|| vector.iter().map(|value| (f64::from(*value) / length) as f32).collect())
    }

    /// A number that orders pairs of [`DistanceMetric::prepared`] vectors as their distance does.
    #[inline]
    pub fn rank(self, a: &[f32], b: &[f32]) -> f32 {
        match self {
            DistanceMetric::L2 | DistanceMetric::Cosine => squared_l2(a, b),
            DistanceMetric::InnerProduct => -inner_product(a, b),
            DistanceMetric::L1 => DistanceTerm::AbsoluteDifference.sum(a, b),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_processor_gives_the_same_bits() {
        let blocks = |seed: f32| -> Vec<[f32; 32]> {
            (0..48)
                .map(|block| std::array::from_fn(|at| (seed * (32 * block + at) as f32).tan()))
                .collect()
        };
        let (a, b) = (blocks(0.37), blocks(1.91));
        for term in [
            DistanceTerm::Product,
            DistanceTerm::SquaredDifference,
            DistanceTerm::AbsoluteDifference,
        ] {
            for count in 0..=48 {
                assert_eq!(
                    block_sum(term, &a[..count], &b[..count]).to_bits(),
                    term.portable_sum(&a[..count], &b[..count]).to_bits()
                );
            }
        }
    }
}
