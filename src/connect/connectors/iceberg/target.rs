//! Reads the table of an Iceberg sink back.

use super::query::converter;
use crate::sink_target::{TargetEntry, TargetParams, TargetReader, keyless};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_iceberg::{
    IcebergTable, NestedField, ScannedRows, TableDeclaration, TableScanner, TableSettings,
    stored_rows,
};
use eddyline_protocol::plan::SinkMode;
use eddyline_types::Result;
use futures::TryStreamExt;
use futures::stream::BoxStream;

pub(super) struct IcebergTarget {
    params: TargetParams,
    settings: TableSettings,
    declared: TableDeclaration,
    /// Loaded once the sink has committed its backlog, which may add columns.
    table: Option<(IcebergTable, Vec<NestedField>)>,
    scan: Option<BoxStream<'static, Result<ScannedRows>>>,
    /// Rows of the table that the sink's columns cannot hold.
    unreadable: usize,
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
        Ok(IcebergTarget { params, settings, declared, table: None, scan: None, unreadable: 0 })
    }

    async fn load(&mut self) -> Result<&(IcebergTable, Vec<NestedField>)> {
        let table = IcebergTable::open(self.settings.clone(), None).await?;
        self.declared.bind_any(&table.metadata, &format!("eddyline-{}-", self.params.relation))?;
        let fields = self.declared.targets(&table.metadata)?;
        Ok(self.table.insert((table, fields)))
    }

    /// The entry of each row in the table's types.
    fn entries(&self, stored: &RecordBatch) -> Result<Vec<Option<TargetEntry>>> {
        let mut columns = self.params.spec.columns.clone();
        columns.iter_mut().for_each(|column| (column.nullable, column.required) = (true, false));
        let (rows, rejected) = converter(columns)(stored)?;
        let mut entries = TargetEntry::of_rows(&rows, &self.params.key)?.into_iter();
        let mut rejected = rejected.iter().map(|(row, _)| *row).peekable();
        let entry = |row| if rejected.next_if_eq(&row).is_some() { None } else { entries.next() };
        Ok((0..stored.num_rows()).map(entry).collect())
    }

    fn expected_rows(
        &self,
        rows: &RecordBatch,
        fields: &[NestedField],
    ) -> Result<Vec<Option<TargetEntry>>> {
        let count = rows.num_rows();
        match stored_rows(rows, fields, &self.params.key) {
            Ok(stored) => self.entries(&stored),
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
        let Some(scanned) = scan.try_next().await? else { return Ok(None) };
        let entries = Vec::from_iter(self.entries(&scanned.rows)?.into_iter().flatten());
        self.unreadable += scanned.rows.num_rows() - entries.len();
        Ok(Some(entries))
    }

    fn warnings(&self) -> Vec<String> {
        Vec::from_iter((self.unreadable > 0).then(|| {
            format!(
                "{} rows of the table were left out: the sink's columns cannot hold them",
                self.unreadable
            )
        }))
    }
}
