//! Reads the table of a ClickHouse upsert sink back. Rows are compared in the RowBinary format.

use super::table::{ClickHouseTable, FilledColumn};
use super::types::ClickHouseType;
use super::{ClickHouseClient, exception_code, quoted};
use crate::sink_target::{KeyTexts, TargetEntry, TargetParams, TargetReader, digest, keyless};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_formats::convert::from_arrow::{self, ArrayOrigin};
use eddyline_formats::{hexadecimal, to_hex};
use eddyline_objects::{HttpFailure, HttpResponse};
use eddyline_types::{Result, SqlType};
use std::time::Duration;

/// The response begins when the whole query has run.
const SCAN_TIMEOUT: Duration = Duration::from_secs(86_400);

pub(super) struct ClickHouseTarget {
    params: TargetParams,
    client: ClickHouseClient,
    table: ClickHouseTable,
    /// The columns outside the key that can decide a row's partition or expiry.
    placing: Vec<usize>,
    response: Option<reqwest::Response>,
    /// The start of a line.
    rest: Vec<u8>,
}

/// The server stores such a value in a form of its own.
fn is_comparable(column: &FilledColumn) -> bool {
    !column.type_name.contains("JSON")
}

impl ClickHouseTarget {
    pub async fn open(params: TargetParams) -> Result<Self> {
        let client = ClickHouseClient::new(&params.spec)?;
        if !client.spec.is_upsert {
            return Err(keyless());
        }
        let table = ClickHouseTable::describe(&client, &params.spec).await?;
        let [database, name] = client.own_table().map(|name| quoted(&name, '\''));
        let query = format!(
            "SELECT name FROM system.columns WHERE database = {database} AND table = {name} AND NOT \
             is_in_sorting_key AND (is_in_partition_key OR startsWith(type, 'Date'))"
        );
        let own = &table.columns[..params.spec.columns.len()];
        let placing = client.query(query).await?.into_iter();
        let placing =
            placing.filter_map(|[name]| own.iter().position(|of| of.name == name)).collect();
        Ok(ClickHouseTarget { params, client, table, placing, response: None, rest: Vec::new() })
    }

    fn compared(&self) -> Vec<usize> {
        (0..self.params.spec.columns.len())
            .filter(|at| is_comparable(&self.table.columns[*at]))
            .collect()
    }

    async fn start(&self) -> Result<reqwest::Response> {
        let encoded = |columns: &[usize]| {
            let names = columns.iter().map(|at| quoted(&self.table.columns[*at].name, '`'));
            format!("hex(formatRow('RowBinary', {}))", Vec::from_iter(names).join(", "))
        };
        let is_live = self
            .table
            .deletion_column()
            .map_or("1".into(), |name| format!("NOT {}", quoted(name, '`')));
        let query = format!(
            "SELECT {}, {} FROM {} FINAL WHERE {is_live} FORMAT TabSeparated",
            encoded(&self.params.key),
            encoded(&self.compared()),
            self.client.qualified(&self.client.spec.table)
        );
        let settings = [("select_sequential_consistency", "1")];
        let request = self.client.request(query.into(), &settings).timeout(SCAN_TIMEOUT);
        let mut response = request.send().await.map_err(|error| self.lost(error))?;
        let (status, headers) = (response.status(), response.headers().clone());
        let mut head = HttpResponse { status, headers, body: Vec::new() };
        if exception_code(&head).is_none() {
            return Ok(response);
        }
        head.body = response.chunk().await.ok().flatten().unwrap_or_default().into();
        Err(self.client.failure(&head))
    }

    fn lost(&self, error: reqwest::Error) -> eddyline_types::Error {
        self.client.http.error(HttpFailure::from(error))
    }

    /// A table function for the one row of an entry's key.
    fn key_row(&self, key: &[u8]) -> String {
        let columns = self.params.key.iter().map(|at| &self.table.columns[*at]);
        let structure =
            Vec::from_iter(columns.map(|of| format!("{} {}", quoted(&of.name, '`'), of.type_name)));
        format!(
            "format(RowBinary, {}, unhex('{}'))",
            quoted(&structure.join(", "), '\''),
            to_hex(key)
        )
    }

    /// The values of a query's first row. `from` follows its select list.
    async fn texts(&self, columns: &[usize], from: &str) -> Result<Option<KeyTexts>> {
        let texts = Vec::from_iter(columns.iter().map(|at| self.text(*at))).join(", ");
        let query = format!("SELECT toJSONString([{texts}]) FROM {from} LIMIT 1");
        Ok(self.client.query(query).await?.pop().and_then(|[of]| serde_json::from_str(&of).ok()))
    }

    /// An expression for a column's value as PostgreSQL's text.
    fn text(&self, at: usize) -> String {
        let FilledColumn { name, of, .. } = &self.table.columns[at];
        let (name, mut of) = (quoted(name, '`'), of);
        if let ClickHouseType::Nullable(inner) = of {
            of = inner;
        }
        match (self.params.spec.columns[at].ty.sql_type(), of) {
            (SqlType::Bytea, _) => format!("concat('\\\\x', hex({name}))"),
            (SqlType::Timestamptz(_), ClickHouseType::Time { zone: Some(_), .. }) => {
                format!("toString({name}, 'UTC')")
            }
            _ => format!("toString({name})"),
        }
    }
}

#[async_trait]
impl TargetReader for ClickHouseTarget {
    async fn expected(
        &mut self,
        rows: &RecordBatch,
        only_keys: bool,
    ) -> Result<Vec<Option<TargetEntry>>> {
        let values = ClickHouseTable::values(rows, &self.params.key)?;
        let values = values.iter().map(|column| from_arrow::reader(column, ArrayOrigin::Own));
        let values = values.collect::<Result<Vec<_>>>()?;
        let compared = if only_keys { Vec::new() } else { self.compared() };
        let encode = |columns: &[usize], row: usize| {
            let mut bytes = Vec::new();
            columns
                .iter()
                .try_for_each(|at| self.table.columns[*at].of.put(&values[*at](row), &mut bytes))?;
            Some(bytes)
        };
        let entry = |row: usize| {
            Some(TargetEntry::row(
                encode(&self.params.key, row)?,
                digest([Some(&*encode(&compared, row)?)]),
            ))
        };
        Ok((0..rows.num_rows()).map(entry).collect())
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let mut response = match self.response.take() {
            Some(response) => response,
            None => self.start().await?,
        };
        let piece = clock::timeout(self.client.spec.timeout, response.chunk()).await;
        let piece =
            piece.ok_or_else(|| self.client.http.error("timeout while reading the table"))?;
        self.response = Some(response);
        let malformed = || self.client.http.error("the table's rows end with an error");
        let Some(piece) = piece.map_err(|error| self.lost(error))? else {
            return if self.rest.is_empty() { Ok(None) } else { Err(malformed()) };
        };
        self.rest.extend_from_slice(&piece);
        let whole = memchr::memrchr(b'\n', &self.rest).map_or(0, |at| at + 1);
        let entry = |line: &str| {
            let (key, row) = line.split_once('\t')?;
            Some(TargetEntry::row(hexadecimal(key)?, digest([Some(&*hexadecimal(row)?)])))
        };
        let lines = str::from_utf8(&self.rest[..whole]).map_err(|_| malformed())?.lines();
        let entries = lines.map(entry).collect::<Option<_>>().ok_or_else(malformed)?;
        self.rest.drain(..whole);
        Ok(Some(entries))
    }

    async fn key_texts(&mut self, key: &[u8]) -> Result<Option<KeyTexts>> {
        Ok(self.texts(&self.params.key, &self.key_row(key)).await.unwrap_or_default())
    }

    /// A mark of deletion must be merged with its row, and must not expire before it.
    async fn deletion_texts(&mut self, key: &[u8]) -> Result<Vec<(usize, Option<String>)>> {
        if self.placing.is_empty() {
            return Ok(Vec::new());
        }
        let names = self.params.key.iter().map(|at| quoted(&self.table.columns[*at].name, '`'));
        let from = format!(
            "{} FINAL WHERE ({}) IN (SELECT * FROM {})",
            self.client.qualified(&self.client.spec.table),
            Vec::from_iter(names).join(", "),
            self.key_row(key)
        );
        let texts = self.texts(&self.placing, &from).await?.unwrap_or_default();
        Ok(self.placing.iter().copied().zip(texts).collect())
    }

    fn warnings(&self) -> Vec<String> {
        let skipped = self.table.columns.iter().filter(|column| !is_comparable(column));
        skipped
            .map(|of| format!("column \"{}\" was not compared: it has type JSON", of.name))
            .collect()
    }
}
