//! The column statistics of a file.

use super::literal::SingleValue;
use super::manifest::{bound, integer, items, member, record};
use super::manifest_schemas;
use super::schema::{IcebergType, NestedField, field_by_id};
use eddyline_formats::Datum;
use eddyline_formats::avro::AvroSchema;
use eddyline_types::Result;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::Statistics;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

static SCHEMA: LazyLock<AvroSchema> = LazyLock::new(|| {
    AvroSchema::physical(&manifest_schemas::record("metrics", manifest_schemas::metrics()))
        .expect("a valid schema")
});

/// What is known of a column's values. NaN is outside the bounds.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredBounds {
    pub lower: Option<SingleValue>,
    pub upper: Option<SingleValue>,
    pub has_no_nulls: bool,
    pub has_only_nulls: bool,
}

impl StoredBounds {
    pub fn of_value(value: &Option<SingleValue>) -> Self {
        StoredBounds {
            lower: value.clone(),
            upper: value.clone(),
            has_no_nulls: value.is_some(),
            has_only_nulls: value.is_none(),
        }
    }

    pub fn of_chunk(chunk: &ColumnChunkMetaData, of: &IcebergType) -> Self {
        let Some(statistics) =
            chunk.statistics().filter(|statistics| !statistics.is_min_max_deprecated())
        else {
            return Self::default();
        };
        let stored = if matches!(statistics, Statistics::Int32(_) | Statistics::Int64(_)) {
            &IcebergType::Long
        } else {
            of
        };
        let value = |bytes| {
            SingleValue::from_bytes(bytes, stored).filter(|value| value.compare(value).is_some())
        };
        StoredBounds {
            lower: statistics.min_bytes_opt().and_then(value),
            upper: statistics.max_bytes_opt().and_then(value),
            has_no_nulls: statistics.null_count_opt() == Some(0),
            has_only_nulls: statistics.null_count_opt() == Some(chunk.num_values() as u64),
        }
    }
}

/// Kept in Avro's encoding, because all files of a table are in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileMetrics(Arc<[u8]>);

impl FileMetrics {
    pub fn of_record(file: &Datum<'_>) -> Result<Self> {
        let mut bytes = Vec::new();
        SCHEMA.write(file, &mut bytes)?;
        Ok(FileMetrics(bytes.into()))
    }

    pub fn to_record(&self) -> Datum<'_> {
        SCHEMA.read(&mut &self.0[..]).unwrap_or(Datum::Null)
    }

    pub fn bounds(&self, field: &NestedField) -> StoredBounds {
        let all = self.to_record();
        let of = |name| {
            let pair = items(member(&all, name))
                .iter()
                .find(|pair| integer(member(pair, "key")) == Some(field.id.into()));
            pair.map_or(&Datum::Null, |pair| member(pair, "value"))
        };
        let nulls = integer(of("null_value_counts"));
        StoredBounds {
            lower: bound(of("lower_bounds"), &field.of),
            upper: bound(of("upper_bounds"), &field.of),
            has_no_nulls: nulls == Some(0),
            has_only_nulls: nulls.is_some_and(|nulls| nulls > 0)
                && nulls == integer(of("value_counts")),
        }
    }

    /// A bound is omitted unless every row group has it.
    pub fn of_footer(
        footer: &ParquetMetaData,
        fields: &[NestedField],
        nan_counts: &BTreeMap<i32, i64>,
    ) -> Result<Self> {
        let mut maps: BTreeMap<&str, Vec<Datum<'_>>> = BTreeMap::new();
        for (at, column) in footer
            .file_metadata()
            .schema_descr()
            .columns()
            .iter()
            .enumerate()
            .filter(|(_, column)| column.max_rep_level() == 0)
        {
            let Some(field) = field_by_id(fields, column.self_type().get_basic_info().id()) else {
                continue;
            };
            let chunks = footer.row_groups().iter().map(|group| group.column(at));
            let nans = nan_counts.get(&field.id).copied();
            let extreme = |side: fn(StoredBounds) -> Option<SingleValue>, order: Ordering| {
                let bounds = chunks
                    .clone()
                    .map(|chunk| StoredBounds::of_chunk(chunk, &field.of))
                    .filter(|bounds| !bounds.has_only_nulls);
                let value = bounds
                    .map(side)
                    .collect::<Option<Vec<_>>>()?
                    .into_iter()
                    .reduce(|a, b| if b.compare(&a) == Some(order) { b } else { a })?;
                // Readers that sort NaN last would skip it by the upper bound.
                (!matches!(value, SingleValue::Float(_)) || nans == Some(0))
                    .then(|| Datum::Bytes(value.to_bytes(&field.of).into()))
            };
            let total = |count: fn(&ColumnChunkMetaData) -> Option<i64>| {
                chunks.clone().map(count).sum::<Option<i64>>().map(Datum::Integer)
            };
            for (name, value) in [
                ("column_sizes", total(|chunk| Some(chunk.compressed_size()))),
                ("value_counts", total(|chunk| Some(chunk.num_values()))),
                (
                    "null_value_counts",
                    total(|chunk| Some(chunk.statistics()?.null_count_opt()? as i64)),
                ),
                ("nan_value_counts", nans.map(Datum::Integer)),
                ("lower_bounds", extreme(|bounds| bounds.lower, Ordering::Less)),
                ("upper_bounds", extreme(|bounds| bounds.upper, Ordering::Greater)),
            ] {
                maps.entry(name).or_default().extend(value.map(|value| {
                    record(vec![("key", Datum::Integer(field.id.into())), ("value", value)])
                }));
            }
        }
        maps.insert(
            "split_offsets",
            footer
                .row_groups()
                .iter()
                .map(|group| Datum::Integer(group.column(0).byte_range().0 as i64))
                .collect(),
        );
        Self::of_record(&record(
            maps.into_iter().map(|(name, pairs)| (name, Datum::List(pairs))).collect(),
        ))
    }
}
