//! What is known of a relation's rows: their number, a sample, and the distinct values of each
//! column.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use eddyline_types::Result;

#[derive(Debug)]
pub struct RelationStatistics {
    pub rows: f64,
    /// Conditions are evaluated on it, so it serves as the histogram of any expression.
    pub sample: RecordBatch,
    /// By column.
    pub distinct: Vec<f64>,
    /// The column that it is distributed and first sorted by.
    pub leading_key: Option<usize>,
}

impl RelationStatistics {
    /// Each cluster has rows that are stored together. Columns beyond those of the schema are
    /// ignored.
    pub fn new(schema: &SchemaRef, rows: usize, clusters: &[RecordBatch]) -> Result<Self> {
        let sample = arrow::compute::concat_batches(schema, clusters)?;
        let cluster_of = Vec::from_iter(
            clusters
                .iter()
                .enumerate()
                .flat_map(|(at, rows)| std::iter::repeat_n(at, rows.num_rows())),
        );
        let rows = rows.max(1) as f64;
        let distinct = sample
            .columns()
            .iter()
            .map(|values| distinct(values, &cluster_of, rows).unwrap_or(rows).clamp(1.0, rows))
            .collect();
        Ok(RelationStatistics { rows, sample, distinct, leading_key: None })
    }
}

/// The estimator Duj1 of Haas and Stokes. A value counts once per cluster, because equal values are
/// often stored together.
fn distinct(values: &ArrayRef, cluster_of: &[usize], rows: f64) -> Option<f64> {
    cluster_of.first()?;
    let mut hashes = vec![0; values.len()];
    create_hashes([values], &RandomState::with_seed(0), &mut hashes).ok()?;
    let mut seen = Vec::from_iter(hashes.into_iter().zip(cluster_of));
    seen.sort_unstable();
    seen.dedup();
    let groups = || seen.chunk_by(|a, b| a.0 == b.0);
    let singletons = groups().filter(|group| group.len() == 1).count() as f64;
    let unsampled = (1.0 - values.len() as f64 / rows).max(0.0);
    Some(groups().count() as f64 / (1.0 - unsampled * singletons / seen.len() as f64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::Int64Array;
    use std::sync::Arc;

    #[test]
    fn distinct_values_of_unique_clustered_and_repeating_columns() {
        let cluster = |at: i64| {
            let column = |of: fn(i64) -> i64| {
                (
                    "c",
                    Arc::new(Int64Array::from_iter_values((at * 10_000..).take(50).map(of)))
                        as ArrayRef,
                )
            };
            RecordBatch::try_from_iter([
                column(|row| row),
                column(|row| row / 10),
                column(|row| row % 7),
            ])
            .unwrap()
        };
        let clusters = Vec::from_iter((0..100).map(cluster));
        let statistics =
            RelationStatistics::new(&clusters[0].schema(), 1_000_000, &clusters).unwrap();
        assert_eq!(
            Vec::from_iter(statistics.distinct.iter().map(|count| count.round())),
            [1e6, 1e5, 7.0]
        );
    }
}
