//! Tables that describe an Iceberg table.

use super::files::SnapshotFiles;
use crate::{IcebergTable, TableSnapshot};
use arrow::array::RecordBatch;
use arrow::datatypes::DataType::{Int32, Int64, Utf8};
use eddyline_formats::convert::TickUnit;
use eddyline_formats::{ColumnDefaults, Datum, RowBatchBuilder};
use eddyline_protocol::ColumnDef;
use eddyline_types::Result;
use eddyline_types::sql_types::{JSONB, timestamptz};
use futures::future::BoxFuture;

/// Its columns are named as in Spark.
#[derive(Clone, Copy, Debug)]
pub enum MetadataTable {
    Snapshots,
    Files,
}

impl MetadataTable {
    pub const ALL: [(&str, Self); 2] = [("snapshots", Self::Snapshots), ("files", Self::Files)];

    pub fn columns(self) -> Vec<ColumnDef> {
        let columns = match self {
            Self::Snapshots => [
                ("committed_at", timestamptz()),
                ("snapshot_id", Int64),
                ("parent_id", Int64),
                ("sequence_number", Int64),
                ("operation", Utf8),
                ("manifest_list", Utf8),
                ("summary", JSONB),
            ],
            Self::Files => [
                ("content", Int32),
                ("file_path", Utf8),
                ("file_format", Utf8),
                ("spec_id", Int32),
                ("record_count", Int64),
                ("file_size_in_bytes", Int64),
                ("referenced_data_file", Utf8),
            ],
        };
        columns.map(|(name, of)| ColumnDef::new(name, of)).into()
    }

    pub fn rows<'a>(
        self,
        table: &'a IcebergTable,
        snapshot: Option<&'a TableSnapshot>,
    ) -> BoxFuture<'a, Result<RecordBatch>> {
        Box::pin(async move {
            let mut files = SnapshotFiles::default();
            files.load(table, snapshot.filter(|_| matches!(self, Self::Files))).await?;
            let mut rows = RowBatchBuilder::new(&self.columns(), &ColumnDefaults::new());
            let mut push = |values: [Datum<'_>; 7]| {
                rows.append(|row| {
                    values.iter().enumerate().try_for_each(|(at, value)| row.set(at, value))
                })
                .map_err(|(error, _)| error)
            };
            match self {
                Self::Snapshots => table.metadata.snapshots.iter().try_for_each(|snapshot| {
                    push([
                        Datum::Timestamp(snapshot.timestamp_ms as i64, TickUnit::Millis, true),
                        Datum::Integer(snapshot.snapshot_id),
                        snapshot.parent_snapshot_id.map_or(Datum::Null, Datum::Integer),
                        Datum::Integer(snapshot.sequence_number),
                        Datum::text(snapshot.operation()),
                        snapshot.manifest_list.as_deref().map_or(Datum::Null, Datum::text),
                        Datum::text(&snapshot.summary.to_string()),
                    ])
                })?,
                Self::Files => files.live().try_for_each(|file| {
                    push([
                        Datum::Integer(file.kind as i64),
                        Datum::text(&file.path),
                        Datum::text(&file.format),
                        Datum::Integer(file.spec_id.into()),
                        Datum::Integer(file.rows.into()),
                        Datum::Integer(file.size_bytes as i64),
                        file.referenced_file.as_deref().map_or(Datum::Null, Datum::text),
                    ])
                })?,
            }
            rows.finish()
        })
    }
}
