//! Reads the table of an Iceberg sink back.

use crate::sink_target::{TargetEntry, TargetParams, TargetReader, TargetValue, digest, keyless};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use async_trait::async_trait;
use eddyline_iceberg::{
    IcebergTable, NestedField, ScannedRows, TableDeclaration, TableScanner, TableSettings,
    stored_rows,
};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::plan::SinkMode;
use eddyline_types::{ObjectId, Result};
use futures::TryStreamExt;
use futures::stream::BoxStream;

pub(super) struct IcebergTarget {
    params: TargetParams,
    settings: TableSettings,
    declared: TableDeclaration,
    /// Loaded once the sink has committed its backlog, which may add columns.
    table: Option<(IcebergTable, Vec<NestedField>)>,
    scan: Option<BoxStream<'static, Result<ScannedRows>>>,
}

/// The start of the names under which a sink keeps its progress in a table's properties.
fn property_prefix(sink: ObjectId) -> String {
    format!("eddyline-{sink}-")
}

/// Some lengths of fixed bytes stand for SQL types. Of those, Iceberg has only UUIDs.
fn printable(column: &ArrayRef) -> Result<ArrayRef> {
    match column.data_type() {
        DataType::FixedSizeBinary(bytes) if *bytes != 16 => {
            Ok(arrow::compute::cast(column, &DataType::Binary)?)
        }
        _ => Ok(column.clone()),
    }
}

impl IcebergTarget {
    pub fn new(
        params: TargetParams,
        settings: TableSettings,
        declared: TableDeclaration,
    ) -> Result<Self> {
        if params.mode != SinkMode::Upserts {
            return Err(keyless());
        }
        Ok(IcebergTarget { params, settings, declared, table: None, scan: None })
    }

    async fn load(&mut self) -> Result<&(IcebergTable, Vec<NestedField>)> {
        let table = IcebergTable::open(self.settings.clone(), None).await?;
        self.declared.bind_any(&table.metadata, &property_prefix(self.params.relation))?;
        let fields = self.declared.targets(&table.metadata)?;
        Ok(self.table.insert((table, fields)))
    }

    /// The entry of each row. The table's types may be wider than the sink's, so they are kept.
    fn entries(&self, stored: &RecordBatch) -> Result<Vec<TargetEntry>> {
        let keys = self.params.key.iter();
        let keys = keys.map(|at| Ok((at.to_string(), printable(stored.column(*at))?, true)));
        let keys = RecordBatch::try_from_iter_with_nullable(keys.collect::<Result<Vec<_>>>()?)?;
        let mut entries = TargetEntry::of_rows(&keys, &Vec::from_iter(0..keys.num_columns()))?;
        let fields = stored.columns().iter().map(|of| SortField::new(of.data_type().clone()));
        let rows = RowConverter::new(fields.collect())?.convert_columns(stored.columns())?;
        for (entry, row) in entries.iter_mut().zip(&rows) {
            entry.value = TargetValue::Row(digest([Some(row.data())]));
        }
        Ok(entries)
    }

    fn expected_rows(
        &self,
        rows: &RecordBatch,
        fields: &[NestedField],
    ) -> Result<Vec<Option<TargetEntry>>> {
        let count = rows.num_rows();
        match stored_rows(rows, fields, &self.params.key) {
            Ok(stored) => Ok(self.entries(&stored)?.into_iter().map(Some).collect()),
            Err(_) if count <= 1 => Ok(vec![None; count]),
            Err(_) => {
                let mut entries = self.expected_rows(&rows.slice(0, count / 2), fields)?;
                entries
                    .extend(self.expected_rows(&rows.slice(count / 2, count - count / 2), fields)?);
                Ok(entries)
            }
        }
    }
}

#[async_trait]
impl TargetReader for IcebergTarget {
    async fn expected(&mut self, rows: &RecordBatch, _: bool) -> Result<Vec<Option<TargetEntry>>> {
        let fields = match &self.table {
            Some((_, fields)) => fields.clone(),
            None => self.load().await?.1.clone(),
        };
        self.expected_rows(rows, &fields)
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let scan = match &mut self.scan {
            Some(scan) => scan,
            None => {
                let memory_bytes = self.params.memory_bytes;
                let (table, fields) = self.load().await?;
                let scanner = TableScanner::new(table, fields, memory_bytes);
                let selections = scanner.plan(table.metadata.current()).await?;
                self.scan.insert(scanner.read(selections, false))
            }
        };
        scan.try_next().await?.map(|scanned| self.entries(&scanned.rows)).transpose()
    }

    async fn is_written_by(&mut self, sink: ObjectId, _: &ConnectorSpec) -> Result<bool> {
        Ok(self.load().await?.0.metadata.newest_sink(&property_prefix(sink)).is_some())
    }
}
