//! An Iceberg table as a statement reads it: at one snapshot, and with an error at the first bad
//! value.

use super::source::IcebergSourceSpec;
use crate::access::AccessPolicy;
use crate::{ColumnDefaults, InferredSchema};
use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use eddyline_formats::RecordError;
use eddyline_formats::convert::from_arrow::{ArrayOrigin, BatchConverter};
use eddyline_iceberg::{IcebergTable, MetadataTable, NestedField, TableScanner, TableSnapshot};
use eddyline_protocol::connector::scan::ExternalScan;
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_types::{Error, Result};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt};
use std::sync::Arc;

/// The columns of `"source$name"`.
pub fn metadata_columns(name: &str) -> Option<Vec<ColumnDef>> {
    MetadataTable::ALL.iter().find(|(known, _)| *known == name).map(|(_, table)| table.columns())
}

/// Converts scanned fields to the columns at the same positions.
pub(super) fn converter(
    columns: Vec<ColumnDef>,
) -> impl FnMut(&RecordBatch) -> Result<(RecordBatch, Vec<(usize, RecordError)>)> + Send {
    let mut converter = BatchConverter::new(&columns, &ColumnDefaults::new());
    move |rows| {
        let fields = rows
            .schema_ref()
            .fields()
            .iter()
            .zip(&columns)
            .map(|(field, column)| field.as_ref().clone().with_name(&column.name));
        converter.convert(&Schema::new(Vec::from_iter(fields)), rows, |_| ArrayOrigin::Foreign)
    }
}

/// A table at the snapshot that a connector's options name.
pub struct IcebergQuery {
    table: IcebergTable,
    /// `None`: the current one, with the current columns.
    older: Option<TableSnapshot>,
    metadata_table: Option<MetadataTable>,
}

impl IcebergQuery {
    /// Loads the metadata of an authorized connector's table.
    pub fn open<'a>(
        spec: &'a ConnectorSpec,
        access: &'a AccessPolicy,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let mut spec = crate::common::of_source(spec)?.own;
            let own = spec
                .options
                .extract_if(.., |name, _| {
                    ["snapshot_id", "as_of", "metadata_table"].contains(&name.as_str())
                })
                .collect();
            let mut options = crate::options::OptionReader::new(&own);
            let table =
                IcebergTable::open(IcebergSourceSpec::parse(&spec, Some(access))?.settings, None)
                    .await?;
            let older = match (options.text("snapshot_id"), options.parse("as_of", "a timestamp")?)
            {
                (Some(name), Some(_)) => {
                    return Err(crate::options::invalid("snapshot_id", name, "either it or as_of"));
                }
                (Some(name), None) => Some(table.metadata.snapshot_named(name)?.clone()),
                (None, time) => {
                    time.map(|time| table.metadata.snapshot_at(time).cloned()).transpose()?
                }
            };
            Ok(IcebergQuery {
                table,
                older,
                metadata_table: options.choice("metadata_table", &MetadataTable::ALL)?,
            })
        })
    }

    pub(crate) fn schema(&self) -> InferredSchema {
        let mut schema = InferredSchema::default();
        if let Some(table) = self.metadata_table {
            schema.columns.extend(table.columns().into_iter().map(|of| {
                (of.name, eddyline_types::sql_types::sql_name(&of.ty.data_type).to_string())
            }));
            return schema;
        }
        for field in self.table.metadata.columns(self.older.as_ref()) {
            match field.of.sql_name() {
                _ if field.name == eddyline_protocol::catalog::ROW_ID => {
                    schema.notes.extend([format!(
                        "column \"{}\" is left out: its name is reserved",
                        field.name
                    )])
                }
                Some(of) => schema.columns.push((field.name.clone(), of)),
                None => schema.notes.extend([format!(
                    "column \"{}\" is left out: its type {} cannot be read",
                    field.name, field.of
                )]),
            }
        }
        schema
    }

    /// The field that a column reads.
    pub(super) fn field(&self, column: &ColumnDef, all: &[ColumnDef]) -> Result<NestedField> {
        // A name may have passed to another field. A relation with names that the snapshot lacks
        // means today's.
        let has_all = |older: &&TableSnapshot| {
            all.iter().all(|own| {
                self.table.metadata.columns(Some(older)).iter().any(|field| field.name == own.name)
            })
        };
        let field =
            self.table.metadata.column(&column.name, self.older.as_ref().filter(has_all))?;
        let unreadable = || {
            Error::unsupported(format!(
                "column \"{}\" has the Iceberg type {}, which cannot be read",
                field.name, field.of
            ))
        };
        field
            .of
            .sql_name()
            .map(|_| self.table.metadata.named_as(field, &column.ty.data_type))
            .ok_or_else(unreadable)
    }

    /// The rows of a scan of a relation with these columns.
    pub fn rows(
        self: Arc<Self>,
        columns: Vec<ColumnDef>,
        scan: ExternalScan,
        memory_bytes: usize,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let open = async move {
            let snapshot = self.older.as_ref().or(self.table.metadata.current());
            let read = Vec::from_iter(scan.columns.iter().map(|at| columns[*at].clone()));
            let strict = |(rows, rejected): (RecordBatch, Vec<(usize, RecordError)>)| {
                rejected.into_iter().next().map_or(Ok(rows), |(_, (error, _))| Err(error))
            };
            if let Some(table) = self.metadata_table {
                let rows = table.rows(&self.table, snapshot).await?;
                let converted = BatchConverter::new(&read, &ColumnDefaults::new()).convert(
                    rows.schema_ref(),
                    &rows,
                    |_| ArrayOrigin::Own,
                );
                return Ok(stream::iter([converted.and_then(strict)]).boxed());
            }
            let fields: Vec<_> =
                read.iter().map(|column| self.field(column, &columns)).collect::<Result<_>>()?;
            let unchanged = |at: usize| {
                // Text can convert to NULL, and a length or precision changes values.
                let is_plain = columns[at].ty.length.is_none() && columns[at].ty.declared.is_none();
                self.field(&columns[at], &columns).ok().filter(|field| {
                    is_plain
                        && (field.of != eddyline_iceberg::IcebergType::String
                            || columns[at].ty.data_type == arrow::datatypes::DataType::Utf8)
                })
            };
            let scanner = TableScanner::new(&self.table, &fields, memory_bytes)
                .with_filter(&scan.filter, &unchanged);
            let selections = scanner.plan(snapshot).await?;
            let mut convert = converter(read);
            Ok(scanner
                .read(selections, false)
                .map(move |batch| strict(convert(&batch?.rows)?))
                .boxed())
        };
        open.try_flatten_stream().boxed()
    }
}
