//! The target table: what its engine allows, and which of its columns get what.

use super::row_binary::{put_length, put_string};
use super::types::{ClickHouseType, arguments, call, unquoted};
use super::{ClickHouseClient, quoted};
use crate::options::refused;
use crate::sink::{SinkChanges, SinkWriterParams, rejection};
use arrow::array::{ArrayRef, RecordBatch};
use eddyline_formats::Datum;
use eddyline_formats::changes::find_column;
use eddyline_formats::convert::from_arrow::{self, ArrayOrigin};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result, SqlState, SqlType};
use std::collections::BTreeSet;

pub(super) const UPSERT_ENGINE: &str = "Use ENGINE = ReplacingMergeTree(version, is_deleted), with a UInt64 \
                             and a UInt8 column that the sink does not have.";

#[derive(Clone, Copy, PartialEq, Eq)]
enum ColumnContent {
    Column(usize),
    Version,
    IsDeleted,
}

pub(super) struct FilledColumn {
    pub name: String,
    pub type_name: String,
    pub of: ClickHouseType,
    content: ColumnContent,
}

pub(super) struct ClickHouseTable {
    /// The sink's, and then those of the engine.
    pub columns: Vec<FilledColumn>,
    /// The INSERT, and the names and types with which its data begins. The server refuses it if the
    /// table has changed.
    pub header: Vec<u8>,
    pub settings: Vec<(&'static str, &'static str)>,
    pub engine: TableEngine,
}

/// What decides how a table replaces and deduplicates rows.
#[derive(PartialEq, Eq)]
pub(super) struct TableEngine {
    pub name: String,
    /// With its arguments, keys and settings.
    definition: String,
    sorting_key: String,
    is_partitioned: bool,
}

/// A database and a table.
pub(super) type ClickHouseTableName = [String; 2];

impl ClickHouseClient {
    pub(super) fn own_table(&self) -> ClickHouseTableName {
        [self.spec.database.clone(), self.spec.table.clone()]
    }

    pub(super) async fn describe_table<const COLUMNS: usize>(
        &self,
        columns: &str,
        [database, name]: &ClickHouseTableName,
    ) -> Result<Vec<[String; COLUMNS]>> {
        let [database, name] = [database, name].map(|name| quoted(name, '\''));
        let own = format!("FROM system.tables WHERE database = {database} AND name = {name}");
        self.query(format!("SELECT {columns} {own}")).await
    }

    pub(super) async fn engine_of(
        &self,
        table: &ClickHouseTableName,
    ) -> Result<Option<TableEngine>> {
        let columns = "engine, engine_full, sorting_key, partition_key";
        let found = self.describe_table(columns, table).await?.pop();
        Ok(found.map(|[name, definition, sorting_key, partition_key]| TableEngine {
            name,
            definition,
            sorting_key,
            is_partitioned: !partition_key.is_empty(),
        }))
    }
}

impl TableEngine {
    /// The most blocks of one insert: it has one for each partition.
    pub async fn blocks_per_insert(&self, client: &ClickHouseClient) -> Result<u64> {
        if !self.is_partitioned {
            return Ok(1);
        }
        let query = "SELECT getSetting('max_partitions_per_insert_block')";
        let limit = client.query(query.into()).await?.pop();
        let limit = limit.and_then(|[limit]| limit.parse().ok()).filter(|limit| *limit > 0);
        Ok(limit.unwrap_or(u64::MAX).min(client.spec.batching.rows as u64))
    }
}

/// The version and deletion columns that the sink fills.
fn engine_columns(
    client: &ClickHouseClient,
    TableEngine { name: engine, definition, .. }: &TableEngine,
) -> Result<Vec<(String, ColumnContent)>> {
    if !client.spec.is_upsert {
        return Ok(Vec::from_iter(
            client.spec.delete_column.clone().map(|name| (name, ColumnContent::IsDeleted)),
        ));
    }
    if !engine.ends_with("ReplacingMergeTree") {
        return Err(Error::unsupported(format!("upserts into a {engine} table are not supported"))
            .with_hint(UPSERT_ENGINE));
    }
    // A replicated table has its path and replica first.
    let given = definition
        .strip_prefix(engine.as_str())
        .and_then(|rest| rest.strip_prefix('('))
        .map(arguments)
        .unwrap_or_default();
    let mut names = given.into_iter().filter(|argument| !argument.starts_with('\'')).map(unquoted);
    let version = names.next().map(|name| (name, ColumnContent::Version));
    let deleted = match (names.next(), client.spec.delete_column.clone()) {
        (Some(own), Some(given)) if own != given => {
            return Err(refused(format!(
                "the table marks deleted rows in column \"{own}\", not \"{given}\""
            )));
        }
        (own, given) => own.or(given).ok_or_else(|| {
            refused("the table has no column that marks deleted rows").with_hint(UPSERT_ENGINE)
        })?,
    };
    Ok(version.into_iter().chain([(deleted, ColumnContent::IsDeleted)]).collect())
}

/// The remedy if a table does not remember so many blocks. Without a window, the server accepts a
/// deduplication token and ignores it.
pub(super) async fn missing_deduplication(
    client: &ClickHouseClient,
    TableEngine { name: engine, definition, .. }: &TableEngine,
    blocks: u64,
) -> Result<Option<String>> {
    let is_replicated = engine.starts_with("Replicated") || engine.starts_with("Shared");
    let setting = if is_replicated {
        "replicated_deduplication_window"
    } else {
        "non_replicated_deduplication_window"
    };
    let default = client
        .query(format!("SELECT value FROM system.merge_tree_settings WHERE name = '{setting}'"))
        .await?;
    let own = definition
        .rsplit_once(&format!(" {setting} = "))
        .map(|(_, value)| value.trim_start_matches('\''));
    let window = own.or(default.first().map(|[value]| value.as_str()));
    let window = window.and_then(|of| of.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok());
    if engine.ends_with("MergeTree") && window >= Some(blocks) {
        return Ok(None);
    }
    Ok(Some(format!(
        "Run ALTER TABLE ... MODIFY SETTING {setting} = {} on a MergeTree table, or set \
         exactly_once = 'false'.",
        blocks.max(1000)
    )))
}

/// `described` has the name, type and kind of default of each column, and the server's time zone.
fn filled_column(
    described: &[[String; 4]],
    sink: &ConnectorSpec,
    name: &str,
    content: ColumnContent,
) -> Result<FilledColumn> {
    let found = find_column(described.iter().map(|[name, ..]| name.as_str()), name);
    let [name, type_name, kind, zone] = &described[found.ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_COLUMN, format!("the table has no column \"{name}\""))
    })?];
    if matches!(kind.as_str(), "MATERIALIZED" | "ALIAS") {
        return Err(refused(format!(
            "column \"{name}\" of the table is computed, and cannot be written"
        )));
    }
    let of = ClickHouseType::parse(type_name, zone, 0).ok_or_else(|| {
        Error::unsupported(format!("type {type_name} of column \"{name}\" is not supported"))
    })?;
    let (fits, ours) = match content {
        ColumnContent::Column(at) => {
            (of.takes(&sink.columns[at].ty.sql_type()), sink.columns[at].ty.sql_type().to_string())
        }
        ColumnContent::Version => (
            matches!(of, ClickHouseType::Number { bytes: 8.., digits: None, .. }),
            "a version of 64 bits".to_owned(),
        ),
        ColumnContent::IsDeleted => (of.takes(&SqlType::Boolean), "0 or 1".to_owned()),
    };
    if !fits {
        return Err(Error::user(
            SqlState::DATATYPE_MISMATCH,
            format!("column \"{name}\" has type {type_name}, which cannot hold {ours}"),
        ));
    }
    Ok(FilledColumn { name: name.clone(), type_name: type_name.clone(), of, content })
}

fn check_key(sink: &ConnectorSpec, columns: &[FilledColumn], sorting_key: &str) -> Result<()> {
    let key = Vec::from_iter(
        sink.options.get("primary_key").into_iter().flat_map(|key| key.split(',')).map(str::trim),
    );
    let ours = sink
        .columns
        .iter()
        .zip(columns)
        .filter(|(own, _)| key.contains(&own.name.as_str()))
        .map(|(_, column)| column.name.clone());
    let listed =
        if sorting_key.starts_with('(') { call(sorting_key).1 } else { arguments(sorting_key) };
    if BTreeSet::from_iter(ours) == listed.into_iter().map(unquoted).collect() {
        return Ok(());
    }
    Err(refused(format!("primary_key must be the columns of the table's ORDER BY ({sorting_key})"))
        .with_detail("The table replaces rows by those."))
}

fn insert_settings(
    client: &ClickHouseClient,
    columns: &[FilledColumn],
) -> Vec<(&'static str, &'static str)> {
    let mut settings = vec![
        ("insert_deduplicate", "1"),
        ("insert_distributed_sync", "1"),
        ("input_format_with_types_use_header", "1"),
    ];
    if client.spec.progress_table.is_some() {
        settings.push(("deduplicate_blocks_in_dependent_materialized_views", "1"));
    }
    if columns.iter().any(|of| of.type_name.contains("JSON")) {
        settings.extend([
            ("input_format_binary_read_json_as_string", "1"),
            ("input_format_try_infer_dates", "0"),
            ("input_format_try_infer_datetimes", "0"),
        ]);
    }
    settings
}

impl ClickHouseTable {
    pub async fn describe(client: &ClickHouseClient, sink: &ConnectorSpec) -> Result<Self> {
        let [database, table] =
            [&client.spec.database, &client.spec.table].map(|name| quoted(name, '\''));
        let name = client.qualified(&client.spec.table);
        let missing = || {
            Error::user(
                SqlState::UNDEFINED_TABLE,
                format!("table {name} does not exist, or the user may not see it"),
            )
        };
        let engine = client.engine_of(&client.own_table()).await?.ok_or_else(missing)?;
        let described = client
            .query(format!(
                "SELECT name, type, default_kind, timezone() FROM system.columns WHERE database = {database} \
                 AND table = {table}"
            ))
            .await?;
        let own = sink
            .columns
            .iter()
            .enumerate()
            .map(|(at, column)| (column.name.clone(), ColumnContent::Column(at)));
        let mut columns: Vec<FilledColumn> = Vec::new();
        for (name, content) in own.chain(engine_columns(client, &engine)?) {
            let column = filled_column(&described, sink, &name, content)?;
            if columns.iter().any(|other| other.name == column.name) {
                return Err(refused(format!("column \"{name}\" would be written twice"))
                    .with_hint("The sink fills the version and the mark of deleted rows itself."));
            }
            columns.push(column);
        }
        if client.spec.is_upsert {
            check_key(sink, &columns, &engine.sorting_key)?;
        } else if client.spec.progress_table.is_some()
            && let Some(remedy) = missing_deduplication(client, &engine, 1).await?
        {
            let message = format!(
                "the {} table does not deduplicate inserts, so a retry could double rows",
                engine.name
            );
            return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message).with_hint(remedy));
        }
        let names =
            Vec::from_iter(columns.iter().map(|column| quoted(&column.name, '`'))).join(", ");
        let mut header =
            format!("INSERT INTO {name} ({names}) FORMAT RowBinaryWithNamesAndTypes\n")
                .into_bytes();
        put_length(columns.len(), &mut header);
        columns
            .iter()
            .map(|of| &of.name)
            .chain(columns.iter().map(|of| &of.type_name))
            .for_each(|text| put_string(text.as_bytes(), &mut header));
        let settings = insert_settings(client, &columns);
        Ok(ClickHouseTable { columns, header, settings, engine })
    }

    fn column_with(&self, content: ColumnContent) -> Option<&str> {
        self.columns.iter().find(|of| of.content == content).map(|of| of.name.as_str())
    }

    pub fn version_column(&self) -> Option<&str> {
        self.column_with(ColumnContent::Version)
    }

    pub fn deletion_column(&self) -> Option<&str> {
        self.column_with(ColumnContent::IsDeleted)
    }

    /// The columns as they are written: 1.0 and 1.00 are one key, also as strings.
    pub fn values(rows: &RecordBatch, key: &[usize]) -> Result<Vec<ArrayRef>> {
        let trimmed = eddyline_formats::message::with_trimmed_numbers(rows)?;
        let column = |at| if key.contains(&at) { &trimmed } else { rows }.column(at).clone();
        Ok((0..rows.num_columns()).map(column).collect())
    }

    /// The body of an insert, which is valid only if no row is rejected.
    pub fn encode(
        &self,
        changes: &SinkChanges,
        sink: &SinkWriterParams,
    ) -> Result<(Vec<u8>, Vec<(usize, Error)>)> {
        let columns = Self::values(&changes.rows, &sink.key)?;
        let values = columns
            .iter()
            .map(|column| from_arrow::reader(column, ArrayOrigin::Own))
            .collect::<Result<Vec<_>>>()?;
        let mut body = self.header.clone();
        let mut rejected = Vec::new();
        for (row, is_delete) in changes.upserts() {
            for FilledColumn { name, type_name, of, content } in &self.columns {
                let value = match content {
                    ColumnContent::Column(at) => values[*at](row),
                    ColumnContent::Version => {
                        Datum::Integer(sink.version_at(changes.start() + row as i64, 1) as i64)
                    }
                    ColumnContent::IsDeleted => Datum::Boolean(is_delete),
                };
                let start = body.len();
                if of.put(&value, &mut body).is_some() {
                    continue;
                }
                body.truncate(start);
                // An earlier version of the row may have been accepted.
                if is_delete && !sink.key.iter().any(|at| *content == ColumnContent::Column(*at)) {
                    of.put_default(&mut body);
                    continue;
                }
                let shown: String = value.to_text()?.chars().take(100).collect();
                rejected.push((
                    row,
                    rejection(format!(
                        "column \"{name}\" has type {type_name}, which cannot hold {shown} exactly"
                    )),
                ));
                break;
            }
        }
        Ok((body, rejected))
    }
}
