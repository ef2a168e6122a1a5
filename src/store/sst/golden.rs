//! Golden files: what an earlier version of the program wrote must open for ever.
//! `EDDYLINE_BLESS=1` writes the file of a new format version.

use super::read::{ReadContext, SstFile};
use super::write::SstBuilder;
use crate::block::{BlockEpochs, SortedBlock};
use crate::merge::MergeOptions;
use crate::source::{BlockSource, FileChain, MergeReader};
use arrow::array::*;
use arrow::datatypes::{DataType, Field, Int32Type, Schema, TimeUnit};
use bytes::Bytes;
use eddyline_objects::ObjectStorage;
use eddyline_protocol::SstInfo;
use eddyline_types::{Epoch, TableId};
use std::collections::VecDeque;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

fn path(version: u32) -> PathBuf {
    PathBuf::from(std::env::var("CARGO_MANIFEST_DIR").unwrap())
        .join(format!("tests/data/sst-v{version}.sst"))
}

/// Table 3: keys of one length, one epoch, a column of every kind. Table 8: keys of many lengths,
/// many versions, tombstones.
fn blocks() -> Vec<(TableId, SortedBlock)> {
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("int", Arc::new(Int64Array::from(vec![Some(1), None, Some(-3)]))),
        ("small", Arc::new(Int16Array::from(vec![1, 2, 3]))),
        ("float", Arc::new(Float64Array::from(vec![0.5, f64::INFINITY, -0.0]))),
        ("bool", Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)]))),
        ("text", Arc::new(StringArray::from(vec![Some("a"), Some(""), None]))),
        ("bytes", Arc::new(BinaryArray::from_opt_vec(vec![Some(b"\0x"), None, Some(b"")]))),
        (
            "numeric",
            Arc::new(
                Decimal128Array::from(vec![Some(12345), None, Some(-1)])
                    .with_precision_and_scale(38, 10)
                    .unwrap(),
            ),
        ),
        ("time", Arc::new(TimestampMicrosecondArray::from(vec![1, 2, 3]).with_timezone("UTC"))),
        ("date", Arc::new(Date32Array::from(vec![1, 2, 3]))),
        (
            "list",
            Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(vec![
                Some(vec![Some(1), None]),
                None,
                Some(vec![]),
            ])),
        ),
        (
            "struct",
            Arc::new(StructArray::from(vec![(
                Arc::new(Field::new("x", DataType::Int32, true)),
                Arc::new(Int32Array::from(vec![7, 8, 9])) as ArrayRef,
            )])),
        ),
    ];
    let wide =
        RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(n, a)| (n, a, true)))
            .unwrap();
    let first = SortedBlock {
        keys: BinaryArray::from_iter_values([[0u8, 1], [0, 2], [1, 0]]),
        epochs: BlockEpochs::Same(Epoch(77)),
        tombstones: None,
        rows: wide,
    };
    let schema = Arc::new(Schema::new(vec![Field::new(
        "n",
        DataType::Timestamp(TimeUnit::Microsecond, None),
        false,
    )]));
    let values: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![10, 11, 12, 13, 14]));
    let second = SortedBlock {
        keys: BinaryArray::from_iter_values([&b""[..], b"a", b"a", b"a", b"much longer key"]),
        epochs: BlockEpochs::Each(vec![5u64, 9, 7, 2, 4].into()),
        tombstones: Some(vec![false, true, false, false, false].into()),
        rows: RecordBatch::try_new(schema, vec![values]).unwrap(),
    };
    vec![(TableId(3), first), (TableId(8), second)]
}

/// Table 9, since version 2: the flat columns of table 3, repeated until they compress.
fn flat() -> SortedBlock {
    let wide = blocks().remove(0).1;
    let rows = arrow::compute::concat_batches(&wide.rows.schema(), vec![&wide.rows; 40])
        .unwrap()
        .project(&[0, 1, 2, 3, 4, 5, 6, 7, 8])
        .unwrap();
    SortedBlock {
        keys: BinaryArray::from_iter_values((0..120u64).map(u64::to_be_bytes)),
        rows,
        ..wide
    }
}

/// Table 10, since version 3: two columns that do not compress, around a narrow one.
fn with_wide_columns() -> SortedBlock {
    let noise = |seed| -> ArrayRef {
        let hash = move |row: u8| format!("{:x}", xxhash_rust::xxh3::xxh3_128(&[seed, row]));
        Arc::new(StringArray::from_iter_values((0..120).map(hash)))
    };
    SortedBlock {
        rows: RecordBatch::try_from_iter([
            ("a", noise(0)),
            ("n", flat().rows.column(0).clone()),
            ("b", noise(1)),
        ])
        .unwrap(),
        ..flat()
    }
}

/// Table 11, since version 4: only the second column has a zone map.
fn ascending() -> SortedBlock {
    let column = |period: i64| {
        Arc::new(Int64Array::from_iter_values((0..2000).map(|row| row % period - 5))) as ArrayRef
    };
    let rows = RecordBatch::try_from_iter([("a", column(7)), ("b", column(2000))]).unwrap();
    SortedBlock {
        keys: BinaryArray::from_iter_values((0..2000u64).map(u64::to_be_bytes)),
        rows,
        ..flat()
    }
}

fn build(version: u32) -> (Bytes, SstInfo) {
    let sizes = crate::sst::write::SstOptions {
        block_bytes: if version == 1 { 64 } else { 4096 },
        file_bytes: 1 << 20,
        format: version,
    };
    let mut builder = SstBuilder::new(sizes).unwrap();
    for (table, block) in blocks()
        .into_iter()
        .chain((version > 1).then(|| (TableId(9), flat())))
        .chain((version > 2).then(|| (TableId(10), with_wide_columns())))
        .chain((version > 3).then(|| (TableId(11), ascending())))
    {
        builder.start_table(table, &block.rows.schema(), None).unwrap();
        builder.add(block).unwrap();
    }
    builder.finish("sst/golden".into()).unwrap().unwrap()
}

async fn open(bytes: Bytes, info: SstInfo) -> Arc<SstFile> {
    let objects = ObjectStorage::open("memory://").unwrap();
    objects.put("sst/golden", bytes).await.unwrap();
    Arc::new(SstFile::new(Arc::new(info), ReadContext::new(objects, 1 << 20, 0)))
}

async fn values_at(
    file: &Arc<SstFile>,
    epoch: u64,
    reverse: bool,
    keep_tombstones: bool,
) -> Vec<(Vec<u8>, i64, bool)> {
    let range = (Bound::Unbounded, Bound::Unbounded);
    let chain = FileChain {
        reverse,
        keep: 1,
        ..FileChain::new(TableId(8), VecDeque::from([file.clone()]), range.clone())
    };
    let visible = Epoch(epoch);
    let options = MergeOptions {
        visible,
        range,
        keep_tombstones,
        reverse,
        keys: true,
        batch_rows: 2,
        batch_bytes: usize::MAX,
        slice_rows: 2,
        epoch: visible,
        history: None,
    };
    let mut reader = MergeReader::new(vec![BlockSource::Files(Box::new(chain))], options);
    let mut rows = vec![];
    while let Some(block) = reader.next().await.unwrap() {
        let values: &TimestampMicrosecondArray = block.rows.column(0).as_primitive();
        rows.extend(
            (0..block.len())
                .map(|r| (block.key(r).to_vec(), values.value(r), block.is_tombstone(r))),
        );
    }
    rows
}

async fn check(file: Arc<SstFile>, version: u32) {
    if version > 3 {
        let index = &file.section(TableId(11)).await.unwrap().unwrap().index;
        let maps = Vec::from_iter(
            index
                .zone_maps
                .iter()
                .map(|map| (map.column, map.bounds[0], map.bounds.last().unwrap()[1])),
        );
        assert_eq!(maps, [(1, [-5, i64::from(index.blocks[0].rows) - 6], 1994)]);
    }
    if version > 2 {
        let section = file.section(TableId(10)).await.unwrap().unwrap();
        assert_eq!(section.index.wide_columns, [0, 2]);
        for columns in [&[0, 1, 2][..], &[1], &[2, 1]] {
            let read = super::write::join(
                &file.blocks(&section, 0..section.index.blocks.len(), Some(columns)).await.unwrap(),
            )
            .unwrap();
            assert_eq!(read.rows, with_wide_columns().rows.project(columns).unwrap());
        }
    }
    if version > 1 {
        let section = file.section(TableId(9)).await.unwrap().unwrap();
        assert!(
            section.index.blocks.iter().all(|block| block.flags & super::format::IS_PACKED != 0)
        );
        let read = super::write::join(
            &file.blocks(&section, 0..section.index.blocks.len(), None).await.unwrap(),
        )
        .unwrap();
        assert_eq!((read.keys, read.rows), (flat().keys, flat().rows));
    }
    let expected = &blocks()[0].1;
    let section = file.section(TableId(3)).await.unwrap().unwrap();
    assert_eq!(section.schema, expected.rows.schema());
    let numbers = 0..section.index.blocks.len();
    let read = file.blocks(&section, numbers, None).await.unwrap();
    let read = super::write::join(&read).unwrap();
    assert_eq!((&read.keys, &read.rows), (&expected.keys, &expected.rows));
    assert_eq!(read.epoch_range(), (Epoch(77), Epoch(77)));
    let projected = file.blocks(&section, 0..1, Some(&[10, 0])).await.unwrap();
    assert_eq!(
        projected[0].rows,
        expected.rows.slice(0, projected[0].len()).project(&[10, 0]).unwrap()
    );
    assert!(file.section(TableId(4)).await.unwrap().is_none());

    let row = |key: &[u8], value| (key.to_vec(), value, false);
    let (empty, a, long) = (row(b"", 10), |v| row(b"a", v), row(b"much longer key", 14));
    for (epoch, shown) in [
        (u64::MAX, vec![empty.clone(), long.clone()]),
        (9, vec![empty.clone(), long.clone()]),
        (8, vec![empty.clone(), a(12), long.clone()]),
        (6, vec![empty.clone(), a(13), long.clone()]),
        (4, vec![a(13), long.clone()]),
        (2, vec![a(13)]),
        (1, vec![]),
    ] {
        assert_eq!(values_at(&file, epoch, false, false).await, shown, "at {epoch}");
        let mut back = values_at(&file, epoch, true, false).await;
        back.reverse();
        assert_eq!(back, shown, "at {epoch}, backwards");
    }
    assert!(values_at(&file, 9, false, true).await.contains(&(b"a".to_vec(), 11, true)));
}

#[tokio::test]
async fn what_is_written_is_read() {
    for (version, rows) in [(1, 8), (2, 128), (3, 248), (4, 2248)] {
        let (bytes, info) = build(version);
        assert_eq!((info.rows, info.tombstones, info.epochs), (rows, 1, (Epoch(2), Epoch(77))));
        assert_eq!(bytes[bytes.len() - 12], version as u8);
        check(open(bytes, info).await, version).await;
    }
}

#[tokio::test]
async fn the_golden_file_of_every_version_opens() {
    for version in 1..=super::format::VERSION {
        if std::env::var_os("EDDYLINE_BLESS").is_some() && !path(version).exists() {
            std::fs::write(path(version), build(version).0).unwrap();
        }
        let bytes = Bytes::from(std::fs::read(path(version)).unwrap());
        let info = SstInfo { size_bytes: bytes.len() as u64, ..build(version).1 };
        check(open(bytes, info).await, version).await;
    }
}
