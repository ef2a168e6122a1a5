//! One column of a row arena: values by row number, gathered back into Arrow arrays.
//!
//! Fixed-width values sit in plain vectors of their width, so a read is one index; strings and
//! binaries are references into one byte vector; every other type is kept as arrow-row bytes. Slots
//! are reused, so memory follows the number of live rows.

use super::byte_slabs::ByteSlabs;
use arrow::array::{
    Array, ArrayData, ArrayRef, AsArray, BinaryArray, BooleanArray, LargeBinaryArray,
    LargeStringArray, OffsetSizeTrait, StringArray, make_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer, OffsetBuffer};
use arrow::datatypes::DataType;
use arrow_row::{RowConverter, SortField};
use eddyline_expr::memory;
use eddyline_types::{Error, Result};

/// No row: gathers as NULL.
pub const NIL: u32 = u32::MAX;
/// Strings that are fetched together.
const PREFETCHED: usize = 32;

#[derive(Debug)]
enum ColumnStorage {
    W1(Vec<u8>),
    W2(Vec<u16>),
    W4(Vec<u32>),
    W8(Vec<u64>),
    W16(Vec<i128>),
    Bool(Vec<bool>),
    Blob(ByteSlabs),
    /// Types without a form of their own, as arrow-row bytes.
    Rows(ByteSlabs, Box<RowConverter>),
}

/// The values of one column, addressed by row number.
#[derive(Debug)]
pub struct ArenaColumn {
    data_type: DataType,
    values: ColumnStorage,
    /// One byte per row; `None` until the first NULL.
    valid: Option<Vec<u8>>,
    rows: usize,
}

/// The values of a fixed-width array as integers of that width. An array is aligned only for its
/// own type: 16-byte intervals read from a file may be 8-byte aligned.
macro_rules! typed {
    ($data:expr, $width:ty) => {
        &aligned_for::<$width>(&$data.buffers()[0]).typed_data::<$width>()
            [$data.offset()..$data.offset() + $data.len()]
    };
}

pub(super) fn aligned_for<T>(buffer: &Buffer) -> Buffer {
    match buffer.as_ptr().align_offset(align_of::<T>()) {
        0 => buffer.clone(),
        _ => Buffer::from_slice_ref(buffer.as_slice()),
    }
}

fn store<T: Copy + Default>(to: &mut Vec<T>, slots: &[u32], from: &[T], rows: usize) {
    to.resize(rows, T::default());
    for (slot, value) in slots.iter().zip(from) {
        if *slot != NIL {
            to[*slot as usize] = *value;
        }
    }
}

impl ArenaColumn {
    /// An empty column.
    pub fn new(data_type: DataType) -> Result<Self> {
        let values = match &data_type {
            DataType::Boolean => ColumnStorage::Bool(Vec::new()),
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Binary | DataType::LargeBinary => {
                ColumnStorage::Blob(ByteSlabs::default())
            }
            other => match other.primitive_width() {
                Some(1) => ColumnStorage::W1(Vec::new()),
                Some(2) => ColumnStorage::W2(Vec::new()),
                Some(4) => ColumnStorage::W4(Vec::new()),
                Some(8) => ColumnStorage::W8(Vec::new()),
                Some(16) => ColumnStorage::W16(Vec::new()),
                _ => ColumnStorage::Rows(
                    ByteSlabs::default(),
                    Box::new(RowConverter::new(vec![SortField::new(other.clone())])?),
                ),
            },
        };
        Ok(ArenaColumn { data_type, values, valid: None, rows: 0 })
    }

    /// Puts `array[i]` at `slots[i]` (skipping `NIL`); the column then has at least `rows` slots.
    pub fn put(&mut self, array: &ArrayRef, slots: &[u32], rows: usize) -> Result<()> {
        self.rows = self.rows.max(rows);
        let rows = self.rows;
        if array.null_count() > 0 && self.valid.is_none() {
            self.valid = Some(vec![1; rows]);
        }
        if let Some(valid) = &mut self.valid {
            valid.resize(rows, 1);
            for (i, slot) in slots.iter().enumerate().filter(|(_, s)| **s != NIL) {
                valid[*slot as usize] = u8::from(array.is_valid(i));
            }
        }
        let data = array.to_data();
        match &mut self.values {
            ColumnStorage::W1(v) => store(v, slots, typed!(data, u8), rows),
            ColumnStorage::W2(v) => store(v, slots, typed!(data, u16), rows),
            ColumnStorage::W4(v) => store(v, slots, typed!(data, u32), rows),
            ColumnStorage::W8(v) => store(v, slots, typed!(data, u64), rows),
            ColumnStorage::W16(v) => store(v, slots, typed!(data, i128), rows),
            ColumnStorage::Bool(v) => {
                v.resize(rows, false);
                let array = array.as_boolean();
                for (i, slot) in slots.iter().enumerate().filter(|(_, s)| **s != NIL) {
                    v[*slot as usize] = array.value(i);
                }
            }
            ColumnStorage::Blob(blob) => match self.data_type {
                DataType::Utf8 | DataType::Binary => store_bytes::<i32>(blob, slots, &data)?,
                _ => store_bytes::<i64>(blob, slots, &data)?,
            },
            ColumnStorage::Rows(blob, converter) => {
                let encoded = converter.convert_columns(std::slice::from_ref(array))?;
                for (i, slot) in slots.iter().enumerate().filter(|(_, s)| **s != NIL) {
                    blob.set(*slot as usize, encoded.row(i).as_ref())?;
                }
            }
        }
        Ok(())
    }

    /// Refers to the bytes of an array that [`ArenaColumn::gather`] has made of these slots, in
    /// place of its own copy.
    pub fn share(&mut self, gathered: &ArrayRef, slots: &[u32]) {
        if let ColumnStorage::Blob(blob) = &mut self.values {
            blob.share(&gathered.to_data().buffers()[1], slots);
        }
    }

    /// Whether a [cleared](Self::clear) value is an empty one.
    pub fn is_blob(&self) -> bool {
        matches!(self.values, ColumnStorage::Blob(_))
    }

    /// Frees a slot's value.
    pub fn clear(&mut self, slot: u32) {
        if let ColumnStorage::Blob(blob) | ColumnStorage::Rows(blob, _) = &mut self.values {
            blob.clear(slot as usize);
        }
    }

    /// Reclaims memory if there is enough garbage.
    pub fn compact(&mut self) {
        if let ColumnStorage::Blob(blob) | ColumnStorage::Rows(blob, _) = &mut self.values {
            blob.compact();
        }
    }

    /// Keeps only these slots, renumbered 0, 1, ... in order.
    pub fn keep(&mut self, slots: &[u32]) {
        match &mut self.values {
            ColumnStorage::W1(v) => keep_fixed(v, slots),
            ColumnStorage::W2(v) => keep_fixed(v, slots),
            ColumnStorage::W4(v) => keep_fixed(v, slots),
            ColumnStorage::W8(v) => keep_fixed(v, slots),
            ColumnStorage::W16(v) => keep_fixed(v, slots),
            ColumnStorage::Bool(v) => keep_fixed(v, slots),
            ColumnStorage::Blob(blob) | ColumnStorage::Rows(blob, _) => blob.keep(slots),
        }
        if let Some(valid) = &mut self.valid {
            keep_fixed(valid, slots);
        }
        self.rows = slots.len();
    }

    fn nulls(&self, slots: &[u32]) -> Option<NullBuffer> {
        let has_nil = slots.contains(&NIL);
        match &self.valid {
            None if !has_nil => None,
            None => {
                Some(NullBuffer::new(BooleanBuffer::collect_bool(slots.len(), |i| slots[i] != NIL)))
            }
            Some(valid) => {
                let nulls = BooleanBuffer::collect_bool(slots.len(), |i| {
                    slots[i] != NIL && valid[slots[i] as usize] != 0
                });
                Some(NullBuffer::new(nulls)).filter(|n| n.null_count() > 0)
            }
        }
    }

    /// Whether two slots hold the same value, bit by bit; NULL equals NULL.
    pub fn equal(&self, a: u32, b: u32) -> bool {
        let (a, b) = (a as usize, b as usize);
        if let Some(valid) = &self.valid {
            match (valid[a], valid[b]) {
                (0, 0) => return true,
                (0, _) | (_, 0) => return false,
                (_, _) => {}
            }
        }
        match &self.values {
            ColumnStorage::W1(v) => v[a] == v[b],
            ColumnStorage::W2(v) => v[a] == v[b],
            ColumnStorage::W4(v) => v[a] == v[b],
            ColumnStorage::W8(v) => v[a] == v[b],
            ColumnStorage::W16(v) => v[a] == v[b],
            ColumnStorage::Bool(v) => v[a] == v[b],
            ColumnStorage::Blob(blob) | ColumnStorage::Rows(blob, _) => blob.get(a) == blob.get(b),
        }
    }

    /// The values at the given slots; `NIL` gives NULL.
    pub fn gather(&self, slots: &[u32]) -> Result<ArrayRef> {
        let nulls = self.nulls(slots);
        let buffer = match &self.values {
            ColumnStorage::W1(v) => gather_fixed(v, slots),
            ColumnStorage::W2(v) => gather_fixed(v, slots),
            ColumnStorage::W4(v) => gather_fixed(v, slots),
            ColumnStorage::W8(v) => gather_fixed(v, slots),
            ColumnStorage::W16(v) => gather_fixed(v, slots),
            ColumnStorage::Bool(v) => {
                let bits = BooleanBuffer::collect_bool(slots.len(), |i| {
                    slots[i] != NIL && v[slots[i] as usize]
                });
                return Ok(std::sync::Arc::new(BooleanArray::new(bits, nulls)));
            }
            ColumnStorage::Blob(blob) => return gather_blob(&self.data_type, blob, slots, nulls),
            ColumnStorage::Rows(blob, converter) => return gather_rows(blob, converter, slots),
        };
        let builder = ArrayData::builder(self.data_type.clone())
            .len(slots.len())
            .add_buffer(buffer)
            .nulls(nulls);
        Ok(make_array(builder.build()?))
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        let values = match &self.values {
            ColumnStorage::W1(v) => v.capacity(),
            ColumnStorage::W2(v) => v.capacity() * 2,
            ColumnStorage::W4(v) => v.capacity() * 4,
            ColumnStorage::W8(v) => v.capacity() * 8,
            ColumnStorage::W16(v) => v.capacity() * 16,
            ColumnStorage::Bool(v) => v.capacity(),
            ColumnStorage::Blob(b) | ColumnStorage::Rows(b, _) => b.memory_bytes(),
        };
        values + self.valid.as_ref().map_or(0, Vec::capacity)
    }
}

pub(super) fn keep_fixed<T: Copy>(values: &mut Vec<T>, slots: &[u32]) {
    *values = slots.iter().map(|slot| values[*slot as usize]).collect();
}

fn gather_fixed<T: Copy + Default + arrow::datatypes::ArrowNativeType>(
    values: &[T],
    slots: &[u32],
) -> Buffer {
    let out: Vec<T> =
        slots.iter().map(|s| values.get(*s as usize).copied().unwrap_or_default()).collect();
    Buffer::from_vec(out)
}

fn gather_blob(
    data_type: &DataType,
    blob: &ByteSlabs,
    slots: &[u32],
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef> {
    let values: Vec<&[u8]> =
        slots.iter().map(|s| if *s == NIL { &[] } else { blob.get(*s as usize) }).collect();
    let lengths = values.iter().map(|value| value.len());
    let total: usize = lengths.clone().sum();
    // One wide value may be gathered for many rows.
    if total > memory::limit() {
        return Err(memory::exceeded());
    }
    let mut bytes = Vec::with_capacity(total);
    for values in values.chunks(PREFETCHED) {
        // Independent loads overlap their cache misses, which a copy's do not.
        std::hint::black_box(
            values.iter().fold(0, |sum, value| {
                sum ^ value.first().unwrap_or(&0) ^ value.last().unwrap_or(&0)
            }),
        );
        values.iter().for_each(|value| bytes.extend_from_slice(value));
    }
    let bytes = Buffer::from_vec(bytes);
    if matches!(data_type, DataType::LargeUtf8 | DataType::LargeBinary) {
        let offsets = OffsetBuffer::<i64>::from_lengths(lengths);
        return Ok(match data_type {
            DataType::LargeUtf8 => {
                std::sync::Arc::new(LargeStringArray::try_new(offsets, bytes, nulls)?)
            }
            _ => std::sync::Arc::new(LargeBinaryArray::try_new(offsets, bytes, nulls)?),
        });
    }
    if total > i32::MAX as usize {
        return Err(Error::internal("a chunk's strings are larger than 2 GiB"));
    }
    let offsets = OffsetBuffer::<i32>::from_lengths(lengths);
    Ok(match data_type {
        DataType::Utf8 => std::sync::Arc::new(StringArray::try_new(offsets, bytes, nulls)?),
        _ => std::sync::Arc::new(BinaryArray::try_new(offsets, bytes, nulls)?),
    })
}

fn gather_rows(blob: &ByteSlabs, converter: &RowConverter, slots: &[u32]) -> Result<ArrayRef> {
    let parser = converter.parser();
    let rows: Vec<_> =
        slots.iter().filter(|s| **s != NIL).map(|s| parser.parse(blob.get(*s as usize))).collect();
    let dense = converter.convert_rows(rows)?.remove(0);
    let mut next = 0;
    let picks: arrow::array::UInt32Array = slots
        .iter()
        .map(|s| {
            let pick = (*s != NIL).then_some(next);
            next += u32::from(pick.is_some());
            pick
        })
        .collect();
    Ok(arrow::compute::take(&dense, &picks, None)?)
}

fn store_bytes<O: OffsetSizeTrait>(
    blob: &mut ByteSlabs,
    slots: &[u32],
    data: &ArrayData,
) -> Result<()> {
    let (offsets, bytes) = (data.buffer::<O>(0), data.buffers()[1].as_slice());
    for (i, slot) in slots.iter().enumerate().filter(|(_, s)| **s != NIL) {
        blob.set(
            *slot as usize,
            if data.is_valid(i) {
                &bytes[offsets[i].as_usize()..offsets[i + 1].as_usize()]
            } else {
                &[]
            },
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::IntervalMonthDayNanoArray;
    use arrow::buffer::ScalarBuffer;
    use arrow::datatypes::IntervalMonthDayNano;
    use std::sync::Arc;

    #[test]
    fn arrays_may_lie_where_only_their_own_type_is_aligned() {
        let value = |n| IntervalMonthDayNano::new(n, -n, i64::from(n) << 40);
        let all: Vec<IntervalMonthDayNano> = (0..5).map(value).collect();
        let mut words = vec![0u64];
        words.extend(all.iter().flat_map(|v| {
            [u64::from(v.months as u32) | u64::from(v.days as u32) << 32, v.nanoseconds as u64]
        }));
        let buffer = Buffer::from_vec(words);
        for start in [0, 8] {
            // One of the two is not at a multiple of 16.
            let array = IntervalMonthDayNanoArray::new(
                ScalarBuffer::new(buffer.slice_with_length(start, 64), 0, 4),
                None,
            );
            let expected: ArrayRef = Arc::new(IntervalMonthDayNanoArray::from_iter_values(
                array.values().iter().copied(),
            ));
            let mut column = ArenaColumn::new(array.data_type().clone()).unwrap();
            column.put(&(Arc::new(array) as ArrayRef), &[0, 1, 2, 3], 4).unwrap();
            assert_eq!(&column.gather(&[0, 1, 2, 3]).unwrap(), &expected, "from byte {start}");
        }
    }
}
