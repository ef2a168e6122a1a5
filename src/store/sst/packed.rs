//! Packed blocks, new in format 2: flat columns that decode in a few microseconds, so that a point
//! read can afford a whole block.
//!
//! Of fixed-width values only the byte positions that vary are stored. LZ4 is used without frames,
//! and only where it pays.

use super::format::{BlockEntry, HAS_EPOCHS, HAS_TOMBSTONES, SstByteReader, put_u32};
use crate::block::{self, BlockEpochs, SortedBlock};
use arrow::array::{
    Array, ArrayData, ArrayRef, AsArray, BinaryArray, BinaryViewArray, BooleanArray,
    BooleanBufferBuilder, GenericByteArray, NullBufferBuilder, StringViewArray, make_array,
};
use arrow::buffer::{BooleanBuffer, Buffer, MutableBuffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{
    ArrowNativeType, BinaryType, ByteArrayType, DataType, LargeBinaryType, LargeUtf8Type, Schema,
    SchemaRef, Utf8Type,
};
use eddyline_types::key::varying_bytes;
use std::borrow::Cow;
use std::sync::Arc;

const RAW: u8 = 0;
const LZ4: u8 = 1;
const VALUES: u8 = 0;
const PLANES: u8 = 1;
/// With more varying positions, transposing costs more than LZ4.
const MAX_PLANES: usize = 16;
/// Shorter streams are not compressed.
const MIN_COMPRESSED: usize = 64;
/// Number of blocks for which compression of a column is skipped after it saved too little.
const SKIPPED_BLOCKS: u8 = 15;
/// LZ4 cannot compress by more than this.
const MAX_RATIO: usize = 255;

type DecodeResult<T> = Result<T, String>;

/// Whether an SST format packs a table's blocks. Those with nested columns are Arrow IPC messages.
pub(crate) fn is_packed(schema: &Schema, format: u32) -> bool {
    use DataType::{
        Binary, BinaryView, Boolean, FixedSizeBinary, LargeBinary, LargeUtf8, Utf8, Utf8View,
    };
    let is_flat = |of: &DataType| match of {
        Boolean | Utf8 | LargeUtf8 | Binary | LargeBinary | BinaryView | Utf8View => true,
        FixedSizeBinary(1..) => format >= 4,
        other => other.is_primitive(),
    };
    format >= 2 && schema.fields().iter().all(|field| is_flat(field.data_type()))
}

fn fixed_width(of: &DataType) -> Option<usize> {
    if let DataType::FixedSizeBinary(width @ 1..) = of {
        Some(*width as usize)
    } else {
        of.primitive_width()
    }
}

/// Encodes the blocks of one table.
#[derive(Default)]
pub(crate) struct BlockPacker {
    /// By column: blocks until compression is tried again.
    skips: Vec<u8>,
    planes: Vec<u8>,
    compressed: Vec<u8>,
    /// Where the last block's columns are in the output.
    pub columns: Vec<std::ops::Range<usize>>,
}

/// Appends the byte at one position of every value. With a constant width this compiles to vector
/// instructions.
fn extract_plane(values: &[u8], width: usize, at: usize, planes: &mut Vec<u8>) {
    match width {
        4 => planes.extend(
            values.as_chunks().0.iter().map(|value| (u32::from_le_bytes(*value) >> (8 * at)) as u8),
        ),
        8 => planes.extend(
            values
                .as_chunks()
                .0
                .iter()
                .map(|value| (u32::from_le_bytes(half(value, at)) >> (8 * (at % 4))) as u8),
        ),
        _ => planes.extend(values.chunks_exact(width).map(|value| value[at])),
    }
}

/// The four bytes that include a position.
fn half(value: &[u8; 8], at: usize) -> [u8; 4] {
    ((u64::from_le_bytes(*value) >> (8 * (at & 4))) as u32).to_le_bytes()
}

impl BlockPacker {
    /// Appends a block that is not empty; `key_len` as in [`BlockEntry`].
    pub(crate) fn encode(&mut self, block: &SortedBlock, key_len: usize, out: &mut Vec<u8>) {
        self.columns.clear();
        self.skips.resize(block.rows.num_columns() + 2, 0);
        match key_len {
            0 => self.variable(&block.keys, 0, out),
            width => self.fixed(
                &block.keys.value_data()[block.keys.value_offsets()[0] as usize..]
                    [..width * block.len()],
                width,
                0,
                out,
            ),
        }
        if let BlockEpochs::Each(epochs) = &block.epochs {
            self.fixed(epochs.inner(), size_of::<u64>(), 1, out);
        }
        block.tombstones.iter().for_each(|tombstones| put_bits(tombstones, out));
        for (column, number) in block.rows.columns().iter().zip(2..) {
            let start = out.len();
            put_u32(out, 0);
            self.column(column, number, out);
            let length = (out.len() - start - 4) as u32;
            out[start..start + 4].copy_from_slice(&length.to_le_bytes());
            self.columns.push(start..out.len());
        }
    }

    fn column(&mut self, column: &ArrayRef, number: usize, out: &mut Vec<u8>) {
        let nulls = column.nulls().filter(|nulls| nulls.null_count() > 0);
        out.push(nulls.is_some().into());
        nulls.iter().for_each(|nulls| put_bits(nulls.inner(), out));
        match column.data_type() {
            DataType::Boolean => put_bits(column.as_boolean().values(), out),
            DataType::Utf8 => self.variable(column.as_string::<i32>(), number, out),
            DataType::LargeUtf8 => self.variable(column.as_string::<i64>(), number, out),
            DataType::Binary => self.variable(column.as_binary::<i32>(), number, out),
            DataType::LargeBinary => self.variable(column.as_binary::<i64>(), number, out),
            DataType::Utf8View => self.variable(
                &GenericByteArray::<LargeUtf8Type>::from_iter(column.as_string_view()),
                number,
                out,
            ),
            DataType::BinaryView => {
                let numbers = column.as_binary_view();
                let are_inline = numbers.total_buffer_bytes_used() == 0;
                out.push(are_inline.into());
                match are_inline {
                    true => self.fixed(numbers.views().inner(), size_of::<u128>(), number, out),
                    false => self.variable(
                        &GenericByteArray::<BinaryType>::from_iter(numbers),
                        number,
                        out,
                    ),
                }
            }
            primitive => {
                let (data, width) =
                    (column.to_data(), fixed_width(primitive).expect("the schema is flat"));
                self.fixed(
                    &data.buffers()[0][data.offset() * width..][..data.len() * width],
                    width,
                    number,
                    out,
                );
            }
        }
    }

    fn variable<T: ByteArrayType>(
        &mut self,
        array: &GenericByteArray<T>,
        number: usize,
        out: &mut Vec<u8>,
    ) {
        let lengths: Vec<u32> =
            array.offsets().lengths().map(|length| (length as u32).to_le()).collect();
        self.fixed(&Buffer::from_vec(lengths), size_of::<u32>(), number, out);
        let offsets = array.value_offsets();
        self.stream(
            &array.value_data()[offsets[0].as_usize()..offsets[array.len()].as_usize()],
            Some(number),
            out,
        );
    }

    fn fixed(&mut self, values: &[u8], width: usize, number: usize, out: &mut Vec<u8>) {
        let positions = varying_bytes(values, width);
        if positions.len() == width || positions.len() > MAX_PLANES {
            out.push(VALUES);
            return self.stream(values, Some(number), out);
        }
        out.push(PLANES);
        out.extend_from_slice(&values[..width]);
        let mask = out.len();
        out.resize(mask + width.div_ceil(8), 0);
        let mut planes = std::mem::take(&mut self.planes);
        planes.clear();
        for at in &positions {
            out[mask + at / 8] |= 1 << (at % 8);
            extract_plane(values, width, *at, &mut planes);
        }
        self.stream(&planes, (positions.len() * 2 > width).then_some(number), out);
        self.planes = planes;
    }

    /// `column`: the one whose history decides whether LZ4 is tried; `None`: it is not.
    fn stream(&mut self, bytes: &[u8], column: Option<usize>, out: &mut Vec<u8>) {
        let mut stored = (RAW, bytes);
        match column.filter(|_| bytes.len() >= MIN_COMPRESSED).map(|column| &mut self.skips[column])
        {
            None => {}
            Some(skip @ 1..) => *skip -= 1,
            Some(skip) => {
                let room = lz4_flex::block::get_maximum_output_size(bytes.len())
                    .max(self.compressed.len());
                self.compressed.resize(room, 0);
                match lz4_flex::block::compress_into(bytes, &mut self.compressed) {
                    Ok(length) if length < bytes.len() / 8 * 7 => {
                        stored = (LZ4, &self.compressed[..length])
                    }
                    _ => *skip = SKIPPED_BLOCKS,
                }
            }
        }
        out.push(stored.0);
        put_u32(out, stored.1.len() as u32);
        out.extend_from_slice(stored.1);
    }
}

fn put_bits(bits: &BooleanBuffer, out: &mut Vec<u8>) {
    out.extend_from_slice(&bits.sliced()[..bits.len().div_ceil(8)]);
}

/// The columns of a block that are stored apart, with their bytes if those were read.
#[derive(Clone, Copy, Default)]
pub(crate) struct WideColumns<'a> {
    pub positions: &'a [usize],
    pub bytes: Option<&'a [u8]>,
}

/// Decodes a block whose checksum was verified. `columns`: positions in the table's schema, or all.
/// Nothing refers to `bytes` afterwards.
pub(crate) fn decode(
    entry: &BlockEntry,
    schema: &SchemaRef,
    columns: Option<&[usize]>,
    bytes: &[u8],
    wide: WideColumns<'_>,
) -> DecodeResult<SortedBlock> {
    let block = &mut [PackedPart::of_block(entry, bytes)?];
    let rows = block[0].rows;
    let keys = match entry.key_len as usize {
        0 => variable::<BinaryType>(block, None)?,
        width if width.saturating_mul(rows) > i32::MAX as usize => {
            return Err("its keys are too long".into());
        }
        width => BinaryArray::try_new(
            OffsetBuffer::from_repeated_length(width, rows),
            fixed(block, width)?,
            None,
        )
        .map_err(|e| e.to_string())?,
    };
    let epochs = match entry.flags & HAS_EPOCHS {
        0 => BlockEpochs::Same(entry.epochs.0),
        _ => BlockEpochs::Each(fixed(block, size_of::<u64>())?.into()),
    };
    let tombstones = (entry.flags & HAS_TOMBSTONES != 0).then(|| bits(block)).transpose()?;
    let stored = block[0].columns(schema.fields().len(), wide)?;
    let shown = columns
        .map_or(Ok(schema.clone()), |columns| schema.project(columns).map(Arc::new))
        .map_err(|e| e.to_string())?;
    let array = |at: usize| {
        column(
            &mut [stored[columns.map_or(at, |columns| columns[at])]],
            shown.field(at).data_type(),
        )
    };
    let arrays = (0..shown.fields().len()).map(array).collect::<DecodeResult<_>>()?;
    Ok(SortedBlock {
        keys,
        epochs,
        tombstones,
        rows: block::batch(shown, arrays, rows).map_err(|e| e.to_string())?,
    })
}

/// The unread bytes of a block, or of one of its columns.
#[derive(Clone, Copy)]
pub(crate) struct PackedPart<'a> {
    reader: SstByteReader<'a>,
    rows: usize,
}

impl<'a> PackedPart<'a> {
    fn of_block(entry: &BlockEntry, bytes: &'a [u8]) -> DecodeResult<Self> {
        let rows = entry.rows as usize;
        if rows == 0 || rows > bytes.len().saturating_mul(MAX_RATIO) {
            return Err(format!("it cannot hold {rows} rows"));
        }
        Ok(PackedPart { reader: SstByteReader { bytes }, rows })
    }

    /// Finds the `count` columns of a block, and decodes nothing.
    pub(crate) fn locate(
        entry: &BlockEntry,
        count: usize,
        bytes: &'a [u8],
        wide: WideColumns<'a>,
    ) -> DecodeResult<Vec<Self>> {
        let mut block = Self::of_block(entry, bytes)?;
        match entry.key_len as usize {
            0 => block.skip_fixed(size_of::<u32>()).and_then(|()| block.skip_stream())?,
            width => block.skip_fixed(width)?,
        }
        if entry.flags & HAS_EPOCHS != 0 {
            block.skip_fixed(size_of::<u64>())?;
        }
        if entry.flags & HAS_TOMBSTONES != 0 {
            block.bits()?;
        }
        block.columns(count, wide)
    }

    fn skip_fixed(&mut self, width: usize) -> DecodeResult<()> {
        if self.reader.u8()? == PLANES {
            self.reader.take(width + width.div_ceil(8))?;
        }
        self.skip_stream()
    }

    fn skip_stream(&mut self) -> DecodeResult<()> {
        self.reader.u8().and_then(|_| self.reader.bytes()).map(drop)
    }

    fn columns(mut self, count: usize, wide: WideColumns<'a>) -> DecodeResult<Vec<Self>> {
        let mut wide_reader = wide.bytes.map(|bytes| SstByteReader { bytes });
        let mut columns = Vec::with_capacity(count);
        for column in 0..count {
            let bytes = match wide.positions.binary_search(&column) {
                Ok(_) => wide_reader.as_mut().map_or(Ok(&[][..]), SstByteReader::bytes)?,
                Err(_) => self.reader.bytes()?,
            };
            columns.push(PackedPart { reader: SstByteReader { bytes }, ..self });
        }
        self.reader.end().map(|()| columns)
    }

    fn bits(&mut self) -> DecodeResult<&'a [u8]> {
        self.reader.take(self.rows.div_ceil(8))
    }

    /// The next `length` bytes, decompressed if need be.
    fn stream(&mut self, length: usize) -> DecodeResult<Cow<'a, [u8]>> {
        let bytes = match (self.reader.u8()?, self.reader.bytes()?) {
            (RAW, stored) => Cow::Borrowed(stored),
            (LZ4, stored) if length <= stored.len().saturating_mul(MAX_RATIO) => {
                Cow::Owned(lz4_flex::block::decompress(stored, length).map_err(|e| e.to_string())?)
            }
            _ => return Err("a column cannot be decompressed".into()),
        };
        if bytes.len() == length {
            Ok(bytes)
        } else {
            Err("a column has another length than its rows".into())
        }
    }

    fn append_planes(&mut self, width: usize, values: &mut MutableBuffer) -> DecodeResult<()> {
        let (first, mask) = (self.reader.take(width)?, self.reader.take(width.div_ceil(8))?);
        let positions = || (0..width).filter(|at| mask[at / 8] >> (at % 8) & 1 == 1);
        let planes = self.stream(positions().count() * self.rows)?;
        let start = values.len();
        values.repeat_slice_n_times(first, self.rows);
        for (at, plane) in positions().zip(planes.chunks_exact(self.rows)) {
            values.as_slice_mut()[start..]
                .chunks_exact_mut(width)
                .zip(plane)
                .for_each(|(value, byte)| value[at] = *byte);
        }
        Ok(())
    }
}

fn total_rows(parts: &[PackedPart<'_>]) -> usize {
    parts.iter().map(|part| part.rows).sum()
}

/// Decodes one column of some blocks into one array.
pub(crate) fn column(parts: &mut [PackedPart<'_>], of: &DataType) -> DecodeResult<ArrayRef> {
    let rows = total_rows(parts);
    let mut nulls = NullBufferBuilder::new(rows);
    for part in parts.iter_mut() {
        match part.reader.u8()? {
            0 => nulls.append_n_non_nulls(part.rows),
            _ => nulls.append_buffer(&BooleanBuffer::new(part.bits()?.into(), 0, part.rows).into()),
        }
    }
    let nulls = nulls.finish();
    let array: ArrayRef = match of {
        DataType::Boolean => Arc::new(BooleanArray::new(bits(parts)?, nulls)),
        DataType::Utf8 => Arc::new(variable::<Utf8Type>(parts, nulls)?),
        DataType::LargeUtf8 => Arc::new(variable::<LargeUtf8Type>(parts, nulls)?),
        DataType::Binary => Arc::new(variable::<BinaryType>(parts, nulls)?),
        DataType::LargeBinary => Arc::new(variable::<LargeBinaryType>(parts, nulls)?),
        DataType::Utf8View => {
            Arc::new(StringViewArray::from(&variable::<LargeUtf8Type>(parts, nulls)?))
        }
        DataType::BinaryView => views(parts, nulls)?,
        other => {
            let values = fixed(parts, fixed_width(other).ok_or("a nested column is packed")?)?;
            make_array(
                ArrayData::builder(of.clone())
                    .len(rows)
                    .add_buffer(values)
                    .nulls(nulls)
                    .build()
                    .map_err(|e| e.to_string())?,
            )
        }
    };
    parts.iter().try_for_each(|part| part.reader.end()).map(|()| array)
}

/// Each block chooses between inline views and variable values.
fn views(parts: &mut [PackedPart<'_>], nulls: Option<NullBuffer>) -> DecodeResult<ArrayRef> {
    let mut arrays = Vec::new();
    let mut start = 0;
    for alike in parts.chunk_by_mut(|a, b| a.reader.bytes.first() == b.reader.bytes.first()) {
        let nulls = nulls.as_ref().map(|nulls| nulls.slice(start, total_rows(alike)));
        start += total_rows(alike);
        arrays.push(match alike.iter_mut().try_fold(0, |_, part| part.reader.u8())? {
            0 => BinaryViewArray::from(&variable::<BinaryType>(alike, nulls)?),
            _ => {
                BinaryViewArray::try_new(fixed(alike, size_of::<u128>())?.into(), Vec::new(), nulls)
                    .map_err(|e| e.to_string())?
            }
        });
    }
    arrow::compute::concat(&Vec::from_iter(arrays.iter().map(|array| array as &dyn Array)))
        .map_err(|e| e.to_string())
}

fn bits(parts: &mut [PackedPart<'_>]) -> DecodeResult<BooleanBuffer> {
    let mut bits = BooleanBufferBuilder::new(total_rows(parts));
    for part in parts {
        bits.append_packed_range(0..part.rows, part.bits()?);
    }
    Ok(bits.finish())
}

fn variable<T: ByteArrayType>(
    parts: &mut [PackedPart<'_>],
    nulls: Option<NullBuffer>,
) -> DecodeResult<GenericByteArray<T>> {
    let lengths: ScalarBuffer<u32> = fixed(parts, size_of::<u32>())?.into();
    let lengths = || lengths.iter().map(|length| u32::from_le(*length) as usize);
    let total: usize = lengths().sum();
    let stored: usize = parts.iter().map(|part| part.reader.bytes.len()).sum();
    T::Offset::from_usize(total)
        .filter(|_| total / MAX_RATIO <= stored)
        .ok_or("its values are too long")?;
    let offsets = OffsetBuffer::<T::Offset>::from_lengths(lengths());
    let mut values = Vec::new();
    let mut end = 0;
    for part in parts {
        end += part.rows;
        match part.stream(offsets[end].as_usize() - values.len())? {
            Cow::Owned(all) if all.len() == total => values = all,
            some => {
                values.reserve_exact(total - values.len());
                values.extend_from_slice(&some);
            }
        }
    }
    GenericByteArray::try_new(offsets, Buffer::from_vec(values), nulls).map_err(|e| e.to_string())
}

/// The buffer is aligned for any type.
fn fixed(parts: &mut [PackedPart<'_>], width: usize) -> DecodeResult<Buffer> {
    let mut values = MutableBuffer::with_capacity(total_rows(parts) * width);
    for part in parts {
        match part.reader.u8()? {
            VALUES => values.extend_from_slice(&part.stream(part.rows * width)?),
            PLANES => part.append_planes(width, &mut values)?,
            other => return Err(format!("layout {other} is not known")),
        }
    }
    Ok(values.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sst::encode::BlockEncoder;
    use arrow::array::{
        Decimal256Array, FixedSizeBinaryArray, Float64Array, Int16Array, Int64Array,
        LargeBinaryArray, RecordBatch, StringArray,
    };
    use arrow::datatypes::i256;
    use rand::RngExt;

    fn random_block(seed: u64) -> SortedBlock {
        let mut random = eddyline_env::random::seeded(seed);
        let (rows, shift, has_nulls) =
            (random.random_range(2..700), random.random_range(0..64), random.random_bool(0.5));
        let numbers: Vec<Option<i64>> = (0..rows)
            .map(|_| Some(random.random::<i64>() >> shift).filter(|n| !has_nulls || n % 5 != 0))
            .collect();
        let numbers = || numbers.iter().copied();
        let columns: [ArrayRef; 8] = [
            Arc::new(numbers().map(|n| n.map(i64::saturating_abs)).collect::<Int64Array>()),
            Arc::new(numbers().map(|n| n.map(|n| n as i16)).collect::<Int16Array>()),
            Arc::new(numbers().map(|n| n.map(|n| n as f64)).collect::<Float64Array>()),
            Arc::new(
                numbers()
                    .map(|n| n.map(|n| i256::from_i128(n.unsigned_abs().into())))
                    .collect::<Decimal256Array>(),
            ),
            Arc::new(numbers().map(|n| n.map(|n| n % 2 == 0)).collect::<BooleanArray>()),
            Arc::new(
                numbers()
                    .map(|n| n.map(|n| "äb".repeat(n.rem_euclid(200) as usize)))
                    .collect::<StringArray>(),
            ),
            Arc::new(numbers().map(|n| n.map(i64::to_le_bytes)).collect::<LargeBinaryArray>()),
            Arc::new(
                FixedSizeBinaryArray::try_from_sparse_iter_with_size(
                    numbers().map(|n| n.map(|n| i128::from(n).to_be_bytes())),
                    16,
                )
                .unwrap(),
            ),
        ];
        let digits = random.random_range(0..30);
        let block = SortedBlock {
            keys: BinaryArray::from_iter_values((0..rows).map(|row| format!("{row:0digits$}"))),
            epochs: BlockEpochs::Each((0..rows as u64).collect()),
            tombstones: Some((0..rows).map(|row| row % 7 == 3).collect()),
            rows: RecordBatch::try_from_iter_with_nullable(
                columns.map(|column| ("c", column, true)),
            )
            .unwrap(),
        };
        let start = random.random_range(0..rows);
        block.slice(start, random.random_range(1..=rows - start))
    }

    #[test]
    fn slices_come_back_and_damage_is_an_error_or_other_rows() {
        let mut encoder = BlockEncoder::new(4).unwrap();
        for seed in 0..300 {
            let (block, mut bytes) = (random_block(seed), Vec::new());
            let (entry, schema) =
                (encoder.encode(&block, &mut bytes).unwrap(), block.rows.schema());
            let read = decode(&entry, &schema, None, &bytes, WideColumns::default()).unwrap();
            assert_eq!(
                (&read.keys, &read.rows, &read.tombstones),
                (&block.keys, &block.rows, &block.tombstones),
                "seed {seed}"
            );
            assert!((0..block.len()).all(|row| read.epoch(row) == block.epoch(row)));
            assert_eq!(
                decode(&entry, &schema, Some(&[5, 0]), &bytes, WideColumns::default())
                    .unwrap()
                    .rows,
                block.rows.project(&[5, 0]).unwrap()
            );
            let parts =
                PackedPart::locate(&entry, schema.fields().len(), &bytes, WideColumns::default())
                    .unwrap();
            for (part, values) in parts.into_iter().zip(block.rows.columns()) {
                assert_eq!(
                    &column(&mut [part; 2], values.data_type()).unwrap(),
                    &arrow::compute::concat(&[values, values]).unwrap()
                );
            }
            for at in (0..bytes.len()).step_by(bytes.len() / 20 + 1) {
                assert!(
                    decode(&entry, &schema, None, &bytes[..at], WideColumns::default()).is_err()
                );
                bytes[at] ^= 0x55;
                assert!(
                    decode(&entry, &schema, None, &bytes, WideColumns::default())
                        .ok()
                        .is_none_or(|other| other.len() == block.len())
                );
                bytes[at] ^= 0x55;
            }
        }
    }
}
