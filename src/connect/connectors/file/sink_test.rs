//! The file sink's protocol: crashes between its steps, a second writer, and a restore.

use super::FileSinkWriter;
use crate::{SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams};
use arrow::array::{ArrayRef, Int16Array, Int64Array, RecordBatch};
use arrow::datatypes::DataType;
use eddyline_protocol::plan::{SinkMode, change};
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

async fn writer(folder: &Path, first: i64) -> (FileSinkWriter, Option<i64>) {
    let options = [("path", folder.to_str().unwrap()), ("partition_by", "part")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let columns = ["n", "part"].map(|name| ColumnDef::new(name, DataType::Int64)).into();
    let spec = ConnectorSpec {
        connector: "file".into(),
        options: options.into(),
        encode: "json".into(),
        columns,
        ..Default::default()
    };
    let opening = SinkWriterParams {
        guarantee: Default::default(),
        relation: Default::default(),
        name: "s".into(),
        timelines: vec![],
        log_end: 0,
        created: Default::default(),
        spec,
        key: vec![],
        mode: SinkMode::Appends,
        access: Default::default(),
        resources: Default::default(),
    };
    let mut writer = FileSinkWriter::open(opening).unwrap();
    let position = writer.position(first).await.unwrap();
    (writer, position)
}

fn changes(positions: Range<i64>, first_value: i64) -> SinkChanges {
    let column = |value: &dyn Fn(i64) -> i64| {
        Arc::new(Int64Array::from_iter_values(positions.clone().map(value))) as ArrayRef
    };
    let rows = RecordBatch::try_from_iter([
        ("n", column(&|n| n + first_value)),
        ("part", column(&|n| n % 2)),
    ])
    .unwrap();
    SinkChanges {
        kinds: Int16Array::from(vec![change::PUT; rows.num_rows()]),
        rows,
        end: positions.end,
    }
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut all: Vec<PathBuf> = (0..2)
        .flat_map(|part| std::fs::read_dir(folder.join(format!("part={part}"))).unwrap())
        .map(|f| f.unwrap().path())
        .collect();
    all.sort();
    all
}

fn stored(folder: &Path) -> Vec<i64> {
    let text: String =
        files(folder).iter().map(|file| std::fs::read_to_string(file).unwrap()).collect();
    let mut all: Vec<i64> =
        text.lines().map(|line| line[5..line.len() - 1].parse().unwrap()).collect();
    all.sort_unstable();
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_batch_is_repeated_with_its_own_range() {
    let dir = tempfile::tempdir().unwrap();
    let ((mut first, _), (mut zombie, _)) =
        (writer(dir.path(), 0).await, writer(dir.path(), 0).await);
    assert!(matches!(first.write(changes(0..10, 0)).await, Ok(SinkWriteOutcome::All)));
    assert!(zombie.write(changes(0..14, 0)).await.is_err(), "the range is taken");
    // As if it had crashed after one of its two files.
    std::fs::remove_file(dir.path().join(format!("_eddyline/s/{:020}.done", 0))).unwrap();
    std::fs::remove_file(&files(dir.path())[1]).unwrap();
    let (mut second, position) = writer(dir.path(), 0).await;
    assert_eq!((position, second.batching().exact_end), (Some(0), Some(10)));
    for range in [0..10, 10..20] {
        assert!(matches!(second.write(changes(range, 0)).await, Ok(SinkWriteOutcome::All)));
    }
    assert!(zombie.write(changes(0..14, 0)).await.is_err(), "a later range is taken");
    assert_eq!(stored(dir.path()), (0..20).collect::<Vec<_>>());
    assert_eq!(writer(dir.path(), 20).await.1, Some(20));
    let (mut restored, position) = writer(dir.path(), 0).await;
    assert!(
        position == Some(10)
            && matches!(
                restored.write(changes(10..20, 100)).await,
                Ok(SinkWriteOutcome::Stopped(_))
            )
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_unfinished_batch_of_format_1_is_completed() {
    let (dir, name) = (tempfile::tempdir().unwrap(), format!("{:020}", 0));
    let manifests = dir.path().join("_eddyline/s");
    std::fs::create_dir_all(&manifests).unwrap();
    std::fs::write(
        manifests.join(name),
        include_bytes!("../../../../tests/upgrade/file-sink/manifest.json"),
    )
    .unwrap();
    let (mut writer, position) = writer(dir.path(), 0).await;
    assert_eq!((position, writer.batching().exact_end), (Some(0), Some(10)));
    assert!(matches!(writer.write(changes(0..10, 0)).await, Ok(SinkWriteOutcome::All)));
    assert_eq!(stored(dir.path()), (0..10).collect::<Vec<_>>());
}
