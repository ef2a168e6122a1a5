//! Decides from partition values and bounds that a manifest, a file or a row group has no wanted
//! row.

use crate::format::literal::SingleValue;
use crate::format::manifest::ContentFile;
use crate::format::metrics::StoredBounds;
use crate::format::partition::{PartitionSpec, PartitionTransform};
use crate::{IcebergType, NestedField, TableMetadata};
use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use eddyline_protocol::connector::scan::PruningFilter;
use std::cmp::Ordering;
use std::ops::Bound;

/// What a column must be: NULL, or within inclusive limits.
type WantedValues = Option<[Option<SingleValue>; 2]>;

pub(super) enum FilePredicate {
    Column(NestedField, WantedValues),
    All(Vec<FilePredicate>),
    Any(Vec<FilePredicate>),
}

impl Default for FilePredicate {
    fn default() -> Self {
        FilePredicate::All(Vec::new())
    }
}

/// `None` if the value does not compare as the stored ones do.
fn limit(bound: &Bound<ArrayRef>, of: &IcebergType, inward: i128) -> Option<SingleValue> {
    let (Bound::Included(value) | Bound::Excluded(value)) = bound else { return None };
    let is_comparable = match (value.data_type(), &of.to_arrow().ok()?) {
        (DataType::Timestamp(unit, _), DataType::Timestamp(stored, _)) => unit == stored,
        (DataType::Decimal128(_, scale), DataType::Decimal128(_, stored)) => scale == stored,
        // Writers disagree on the order of UUIDs.
        (given, stored) => {
            given == stored && *of != IcebergType::Uuid || given.is_integer() && stored.is_integer()
        }
    };
    match SingleValue::of_array(is_comparable.then_some(value)?).ok()?.pop()?? {
        SingleValue::Integer(value) if matches!(bound, Bound::Excluded(_)) => {
            Some(SingleValue::Integer(value.saturating_add(inward)))
        }
        value => value.compare(&value).map(|_| value),
    }
}

pub(super) fn overlaps(wanted: &WantedValues, bounds: &StoredBounds) -> bool {
    let Some([low, high]) = wanted else { return !bounds.has_no_nulls };
    let is_above = |a: &Option<SingleValue>, b: &Option<SingleValue>| {
        a.as_ref().zip(b.as_ref()).and_then(|(a, b)| a.compare(b)) == Some(Ordering::Greater)
    };
    !bounds.has_only_nulls && !is_above(low, &bounds.upper) && !is_above(&bounds.lower, high)
}

/// The limits of the partition values of rows within these limits.
fn transformed(
    limits: &[Option<SingleValue>; 2],
    transform: PartitionTransform,
    of: &IcebergType,
) -> [Option<SingleValue>; 2] {
    use PartitionTransform::*;
    let [low, high] = limits.clone().map(|limit| match limit? {
        SingleValue::Integer(value)
            if !matches!(of, IcebergType::Decimal(..)) && i64::try_from(value).is_err() =>
        {
            None
        }
        value => transform.apply(value, of),
    });
    match (transform, high) {
        // Truncated integers may have wrapped around.
        (Bucket(_) | Truncate(_), _)
            if limits[0] != limits[1]
                && (matches!(transform, Bucket(_))
                    || matches!(of, IcebergType::Int | IcebergType::Long)) =>
        {
            [None, None]
        }
        // Early writers rounded times before 1970 up.
        (Year | Month | Day | Hour, Some(SingleValue::Integer(high @ ..0))) => {
            [low, Some(SingleValue::Integer(high + 1))]
        }
        (_, high) => [low, high],
    }
}

impl FilePredicate {
    /// `field` gives the field that a column reads unchanged.
    pub fn new(filter: &PruningFilter, field: &dyn Fn(usize) -> Option<NestedField>) -> Self {
        let parts =
            |parts: &[PruningFilter]| parts.iter().map(|part| Self::new(part, field)).collect();
        let primitive =
            |column: &usize| field(*column).filter(|field| field.of.children().is_empty());
        match filter {
            PruningFilter::All(all) => Self::All(parts(all)),
            PruningFilter::Any(any) => Self::Any(parts(any)),
            PruningFilter::IsNull(column) => {
                primitive(column).map(|field| Self::Column(field, None)).unwrap_or_default()
            }
            PruningFilter::Range(column, low, high) => {
                let Some(field) = primitive(column) else { return Self::default() };
                let high = limit(high, &field.of, -1);
                // NaN is above all numbers, and in no bound.
                let low = limit(low, &field.of, 1)
                    .filter(|low| high.is_some() || !matches!(low, SingleValue::Float(_)));
                Self::Column(field, Some([low, high]))
            }
        }
    }

    /// The rows that a file of equality deletes may delete, by its bounds.
    pub fn of_deletes(file: &ContentFile, table: &TableMetadata) -> Self {
        // NaN is in no bound, and writers disagree on the order of UUIDs.
        let is_ordered = |field: &&NestedField| {
            !matches!(field.of, IcebergType::Float | IcebergType::Double | IcebergType::Uuid)
                && field.of.children().is_empty()
        };
        let columns = file.equality_ids.iter().filter_map(|id| {
            table.columns(None).iter().find(|field| field.id == *id).filter(is_ordered)
        });
        let column = |field: &NestedField| {
            let StoredBounds { lower, upper, has_no_nulls, .. } = file.metrics.bounds(field);
            let is_bounded = lower.is_some() || upper.is_some();
            let values = Self::Column(field.clone(), Some([lower, upper]));
            match (is_bounded, has_no_nulls) {
                (false, _) => Self::default(),
                (true, true) => values,
                (true, false) => Self::Any(vec![values, Self::Column(field.clone(), None)]),
            }
        };
        Self::All(columns.map(column).collect())
    }

    fn holds(&self, test: &dyn Fn(&NestedField, &WantedValues) -> bool) -> bool {
        match self {
            Self::Column(field, wanted) => test(field, wanted),
            Self::All(parts) => parts.iter().all(|part| part.holds(test)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(test)),
        }
    }

    pub fn may_match(&self, bounds: &dyn Fn(&NestedField) -> StoredBounds) -> bool {
        self.holds(&|field, wanted| overlaps(wanted, &bounds(field)))
    }

    pub fn may_match_partitions(&self, spec: &PartitionSpec, bounds: &[StoredBounds]) -> bool {
        self.holds(&|field, wanted| {
            spec.fields.iter().zip(bounds).filter(|(part, _)| part.source_id == field.id).all(
                |(part, bounds)| match part.transform() {
                    PartitionTransform::Void | PartitionTransform::Unknown => true,
                    transform => overlaps(
                        &wanted.as_ref().map(|limits| transformed(limits, transform, &field.of)),
                        bounds,
                    ),
                },
            )
        })
    }

    pub fn may_match_file(&self, spec: &PartitionSpec, file: &ContentFile) -> bool {
        self.may_match_partitions(
            spec,
            &Vec::from_iter(file.partition.iter().map(StoredBounds::of_value)),
        ) && self.may_match(&|field| file.metrics.bounds(field))
    }
}
