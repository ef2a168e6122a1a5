//! Zone maps, new in format 4: the smallest and largest value of a column in each block, so that a
//! scan can skip blocks.

use arrow::array::{Array, RecordBatch};
use arrow::datatypes::{ArrowNativeType, DataType, Schema};

/// A section with fewer blocks has no zone maps.
const MIN_BLOCKS: usize = 8;
/// After each run of this many blocks, the maps that would skip little are given up.
const TRIAL_BLOCKS: usize = 256;
const MAX_MAPS: usize = 8;
/// The bounds of no values.
const EMPTY: [i64; 2] = [i64::MAX, i64::MIN];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ZoneMap {
    pub column: usize,
    /// By block.
    pub bounds: Vec<[i64; 2]>,
}

fn widened([low, high]: [i64; 2], [other_low, other_high]: [i64; 2]) -> [i64; 2] {
    [low.min(other_low), high.max(other_high)]
}

fn is_mapped(of: &DataType) -> bool {
    matches!(of, DataType::Int32 | DataType::Int64 | DataType::Date32 | DataType::Timestamp(..))
}

/// The smallest and largest value other than NULL, of a type that has zone maps.
pub(crate) fn bounds(values: &dyn Array) -> Option<[i64; 2]> {
    fn of<T: ArrowNativeType + Into<i64>>(values: &dyn Array) -> [i64; 2] {
        let data = values.to_data();
        let numbers = &data.buffer::<T>(0)[..data.len()];
        match values.nulls() {
            None => numbers.iter().map(|number| [(*number).into(); 2]).fold(EMPTY, widened),
            Some(nulls) => {
                nulls.valid_indices().map(|row| [numbers[row].into(); 2]).fold(EMPTY, widened)
            }
        }
    }
    is_mapped(values.data_type()).then(|| {
        if values.data_type().primitive_width() == Some(4) {
            of::<i32>(values)
        } else {
            of::<i64>(values)
        }
    })
}

impl ZoneMap {
    /// Whether the average block spans less than half of the column's range.
    fn is_selective(&self) -> bool {
        let width = |[low, high]: [i64; 2]| (i128::from(high) - i128::from(low)).max(0);
        let whole = width(self.bounds.iter().copied().fold(EMPTY, widened));
        self.bounds.iter().copied().map(width).sum::<i128>() * 2 < whole * self.bounds.len() as i128
    }
}

/// Collects the zone maps of one section.
#[derive(Default)]
pub(super) struct ZoneMapWriter(Vec<ZoneMap>);

impl ZoneMapWriter {
    pub(super) fn new(schema: &Schema) -> Self {
        let columns = (0..schema.fields().len())
            .filter(|column| is_mapped(schema.field(*column).data_type()));
        ZoneMapWriter(columns.map(|column| ZoneMap { column, bounds: Vec::new() }).collect())
    }

    pub(super) fn add(&mut self, block: &RecordBatch) {
        self.0.retain_mut(|map| {
            let Some(bounds) = block.columns().get(map.column).and_then(|values| bounds(values))
            else {
                return false;
            };
            map.bounds.push(bounds);
            !map.bounds.len().is_multiple_of(TRIAL_BLOCKS) || map.is_selective()
        });
    }

    pub(super) fn finish(self) -> Vec<ZoneMap> {
        self.0
            .into_iter()
            .filter(|map| map.bounds.len() >= MIN_BLOCKS && map.is_selective())
            .take(MAX_MAPS)
            .collect()
    }
}
