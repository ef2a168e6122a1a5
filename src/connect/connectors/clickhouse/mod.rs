//! The ClickHouse sink, over HTTP. `table` matches columns and checks the engine, `types` and
//! `row_binary` encode values.
//!
//! Upserts carry a rising version, so a repeat changes nothing. Appends rely on insert
//! deduplication, which needs the same batch again: its bounds go into a progress table first.

mod guarantee;
mod row_binary;
mod table;
mod target;
mod types;

use super::entry::{Connector, EMPTY_CONNECTOR, SinkConnector};
use crate::guarantee::{Inspection, by_exactly_once};
use crate::network::service_client::{HTTP_SCHEMES, ServiceClient};
use crate::network::tls::TlsCertificates;
use crate::options::{self, OptionReader, refused};
use crate::sink::{
    SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, is_upsert,
    planner_options, rejection,
};
use async_trait::async_trait;
use eddyline_objects::HttpResponse;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::Delivery;
use eddyline_types::{Error, Result};
use std::time::Duration;
use table::ClickHouseTable;

const TOO_MANY_PARTS: u32 = 252;
const ACCESS_DENIED: u32 = 497;
/// Exceptions about a row: it violates a constraint, its JSON is invalid, or a computed column
/// cannot parse, convert or divide its values.
const ROW_EXCEPTIONS: [u32; 21] =
    [469, 117, 6, 26, 27, 32, 38, 41, 69, 70, 72, 131, 153, 349, 376, 395, 407, 467, 675, 676, 691];
/// Merges need time to catch up.
const MERGE_PAUSE: Duration = Duration::from_secs(3);

pub(crate) struct ClickHouseSpec {
    url: reqwest::Url,
    certificates: TlsCertificates,
    login: Option<(String, String)>,
    timeout: Duration,
    database: String,
    table: String,
    is_upsert: bool,
    delete_column: Option<String>,
    /// Set for exactly-once appends.
    progress_table: Option<String>,
    batching: SinkBatching,
}

impl ClickHouseSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let url = options::url(
            "clickhouse.url",
            options.required("clickhouse.url", "a URL such as 'https://host:8443'")?,
            HTTP_SCHEMES,
        )?;
        let is_upsert = is_upsert(spec)?;
        if is_upsert {
            options.required("primary_key", "the columns of the table's ORDER BY")?;
        }
        let [user, password] =
            ["clickhouse.user", "clickhouse.password"].map(|name| options.text(name));
        let keeps_progress = !is_upsert && options.flag("exactly_once", true)?;
        let parsed = ClickHouseSpec {
            certificates: TlsCertificates::parse_for(&mut options, url.scheme() == "https")?,
            url,
            login: user.or(password).map(|_| {
                (user.unwrap_or("default").to_owned(), password.unwrap_or_default().to_owned())
            }),
            timeout: options.timeout("timeout", 60)?,
            database: options.text("clickhouse.database").unwrap_or("default").to_owned(),
            table: options.required("clickhouse.table", "the table's name")?.to_owned(),
            is_upsert,
            delete_column: options.text("clickhouse.delete.column").map(str::to_owned),
            progress_table: keeps_progress.then(|| {
                options.text("progress.table").unwrap_or("eddyline_sink_progress").to_owned()
            }),
            batching: SinkBatching {
                rows: options.number("batch.rows", 1, 100_000)? as usize,
                linger: options.duration("batch.interval", Duration::from_secs(1))?,
                ..SinkBatching::default()
            },
        };
        if parsed.batching.rows > 1_000_000 || parsed.batching.linger > Duration::from_secs(3600) {
            return Err(refused(
                "a batch can have at most 1,000,000 rows, and wait at most an hour",
            ));
        }
        options
            .finish(&format!(
                "connector \"clickhouse\" with type = '{}'",
                if is_upsert { "upsert" } else { "append-only" }
            ))
            .map(|()| parsed)
    }
}

/// A name between backquotes, or a string between single quotes.
fn quoted(text: &str, quote: char) -> String {
    format!("{quote}{}{quote}", text.replace('\\', "\\\\").replace(quote, &format!("\\{quote}")))
}

/// The code of a failed statement.
fn exception_code(response: &HttpResponse) -> Option<u32> {
    let stated = response
        .headers
        .get("x-clickhouse-exception-code")
        .and_then(|code| code.to_str().ok()?.parse().ok());
    stated.or((!response.is_success()).then_some(0))
}

struct ClickHouseClient {
    spec: ClickHouseSpec,
    http: ServiceClient,
}

impl ClickHouseClient {
    fn new(sink: &ConnectorSpec) -> Result<Self> {
        let spec = ClickHouseSpec::parse(sink)?;
        Ok(ClickHouseClient {
            http: ServiceClient::new("ClickHouse", &spec.url, &spec.certificates, spec.timeout)?,
            spec,
        })
    }

    fn qualified(&self, table: &str) -> String {
        format!("{}.{}", quoted(&self.spec.database, '`'), quoted(table, '`'))
    }

    /// `body` is a statement, and after a line break its data.
    fn request(&self, body: Vec<u8>, settings: &[(&str, &str)]) -> reqwest::RequestBuilder {
        // Without the first, an error may follow status 200. With asynchronous inserts, a success
        // may not be durable.
        let settings = [&[("wait_end_of_query", "1"), ("async_insert", "0")], settings].concat();
        let request = self.http.request(reqwest::Method::POST, &[], &settings).body(body);
        let login = self.spec.login.iter();
        login.fold(request, |request, (user, password)| request.basic_auth(user, Some(password)))
    }

    async fn send(&self, body: Vec<u8>, settings: &[(&str, &str)]) -> Result<HttpResponse> {
        self.http.send(self.request(body, settings)).await
    }

    fn failure(&self, response: &HttpResponse) -> Error {
        let body = String::from_utf8_lossy(&response.body);
        let message = body
            .find("Code: ")
            .or_else(|| body.find("Port "))
            .and_then(|start| body[start..].lines().next());
        self.http.error(message.map_or_else(
            || format!("status {}", response.status.as_u16()),
            |message| message.chars().take(600).collect(),
        ))
    }

    async fn execute(&self, statement: String) -> Result<()> {
        let response = self.send(statement.into(), &[]).await?;
        if exception_code(&response).is_some() || !response.body.is_empty() {
            Err(self.failure(&response))
        } else {
            Ok(())
        }
    }

    async fn query<const COLUMNS: usize>(&self, query: String) -> Result<Vec<[String; COLUMNS]>> {
        let response = self
            .send(
                format!("{query} FORMAT JSONCompactStringsEachRow").into(),
                &[("select_sequential_consistency", "1")],
            )
            .await?;
        let rows = serde_json::Deserializer::from_slice(&response.body)
            .into_iter::<Vec<String>>()
            .map(|row| row.ok()?.try_into().ok());
        rows.collect::<Option<_>>()
            .filter(|_| exception_code(&response).is_none())
            .ok_or_else(|| self.failure(&response))
    }

    /// Returns its name if it was missing.
    async fn create_progress_table(&self) -> Result<Option<&str>> {
        let Some(progress) = &self.spec.progress_table else { return Ok(None) };
        if self.progress(progress, "").await.is_ok() {
            return Ok(None);
        }
        let definition = "(sink String, number Int64, start Int64, end Int64) ENGINE = \
                          ReplacingMergeTree(number) ORDER BY sink";
        let statement =
            format!("CREATE TABLE IF NOT EXISTS {} {definition}", self.qualified(progress));
        self.execute(statement).await.map_err(|error| {
            error.with_hint(format!(
                "Create table {progress} {definition} there, or set exactly_once = 'false'."
            ))
        })?;
        self.progress(progress, "").await.map(|_| Some(progress.as_str()))
    }

    /// The last row of a sink in the progress table: its number, and the bounds of a batch. They
    /// are equal once that is inserted.
    async fn progress(&self, table: &str, sink: &str) -> Result<Option<[i64; 3]>> {
        let query = format!(
            "SELECT number, start, end FROM {} WHERE sink = {} ORDER BY number DESC LIMIT 1",
            self.qualified(table),
            quoted(sink, '\'')
        );
        Ok(self.query(query).await?.pop().map(|row| row.map(|number| number.parse().unwrap_or(0))))
    }
}

pub(crate) async fn check_connection(sink: ConnectorSpec) -> Result<Vec<String>> {
    let client = ClickHouseClient::new(&sink)?;
    let table = ClickHouseTable::describe(&client, &sink).await?;
    // An insert without rows checks the privilege.
    let response = client.send(table.header.clone(), &table.settings).await?;
    if exception_code(&response).is_some() {
        return Err(client.failure(&response));
    }
    let mut warnings = Vec::new();
    if client.spec.is_upsert {
        let [database, name] =
            [&client.spec.database, &client.spec.table].map(|name| quoted(name, '\''));
        let moving = format!(
            "SELECT name FROM system.columns WHERE database = {database} AND table = {name} AND \
             is_in_partition_key AND NOT is_in_sorting_key"
        );
        for [column] in client.query(moving).await? {
            warnings.push(format!(
                "the table is partitioned by column \"{column}\": if its value changes, merges \
                 keep the row's old version"
            ));
        }
    }
    let created = client.create_progress_table().await?;
    warnings.extend(created.filter(|_| table.engine.name.starts_with("Replicated")).map(
        |progress| {
            format!("table {progress} must be replicated too if the URL leads to several replicas")
        },
    ));
    Ok(warnings)
}

pub(crate) struct ClickHouseWriter {
    client: ClickHouseClient,
    table: ClickHouseTable,
    sink: SinkWriterParams,
    /// The number of the last row in the progress table.
    number: i64,
    /// The end of a batch that may have been inserted.
    repeated_end: Option<i64>,
}

impl ClickHouseWriter {
    pub async fn open(sink: SinkWriterParams) -> Result<Self> {
        let client = ClickHouseClient::new(&sink.spec)?;
        Ok(ClickHouseWriter {
            table: ClickHouseTable::describe(&client, &sink.spec).await?,
            client,
            sink,
            number: 0,
            repeated_end: None,
        })
    }

    /// Fails if another writer has added a row since our last one.
    async fn record(&mut self, start: i64, end: i64) -> Result<()> {
        let Some(table) = &self.client.spec.progress_table else { return Ok(()) };
        if self
            .client
            .progress(table, &self.sink.name)
            .await?
            .is_some_and(|[number, ..]| number > self.number)
        {
            return Err(Error::unavailable("the sink writer was fenced by another writer"));
        }
        // The time tells this row from a late one of an earlier writer.
        self.number = (self.number + 1).max(eddyline_env::clock::unix_micros() as i64);
        let values = format!("{}, {}, {start}, {end}", quoted(&self.sink.name, '\''), self.number);
        self.client
            .execute(format!(
                "INSERT INTO {} (sink, number, start, end) VALUES ({values})",
                self.client.qualified(table)
            ))
            .await
    }
}

#[async_trait]
impl SinkWriter for ClickHouseWriter {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        let Some(table) = &self.client.spec.progress_table else { return Ok(None) };
        if first == 0 {
            // CREATE may have skipped its check.
            self.client.create_progress_table().await?;
        }
        let [number, start, end] =
            self.client.progress(table, &self.sink.name).await?.unwrap_or([0, first, first]);
        self.number = number;
        // After a restore, the batch may have had other rows.
        let is_restored = self
            .sink
            .timelines
            .iter()
            .any(|(at, epoch)| *at < end && number < epoch.millis() as i64 * 1000);
        self.repeated_end = (start >= first && end > start && !is_restored).then_some(end);
        Ok(Some(if is_restored { end } else { start }))
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { exact_end: self.repeated_end, ..self.client.spec.batching }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        // The server itself only notices other columns.
        let engine = self.client.engine_of(&self.client.own_table()).await?;
        if engine.as_ref() != Some(&self.table.engine) {
            self.table = ClickHouseTable::describe(&self.client, &self.sink.spec).await?;
        }
        let (body, rejected) = self.table.encode(&changes, &self.sink)?;
        if !rejected.is_empty() {
            return Ok(SinkWriteOutcome::rejecting(rejected));
        }
        self.record(changes.start(), changes.end).await?;
        // Without a token, two batches of equal rows would count as one. A repeated upsert may
        // follow an older one, and must not be dropped.
        let attempt = if self.client.spec.is_upsert { eddyline_env::random::next_u64() } else { 0 };
        let token = format!(
            "{}-{}-{}-{attempt:x}",
            self.sink.name_at(changes.end - 1),
            changes.start(),
            changes.end
        );
        let response = self
            .client
            .send(
                body,
                &[&self.table.settings[..], &[("insert_deduplication_token", &token)]].concat(),
            )
            .await?;
        let error = self.client.failure(&response);
        match exception_code(&response) {
            None if response.body.is_empty() => {
                self.repeated_end = None;
                self.record(changes.end, changes.end).await.map(|()| SinkWriteOutcome::All)
            }
            // The same code says that one insert has too many partitions.
            Some(TOO_MANY_PARTS) if error.message().contains("partitions for single") => {
                Ok(SinkWriteOutcome::RejectedBatch(rejection(error.message())))
            }
            Some(TOO_MANY_PARTS) => Ok(SinkWriteOutcome::RetryAfter(MERGE_PAUSE, error)),
            // When a materialized view fails, the table may have the rows.
            Some(code)
                if ROW_EXCEPTIONS.contains(&code)
                    && !String::from_utf8_lossy(&response.body)
                        .contains("while pushing to view")
                    && ClickHouseTable::describe(&self.client, &self.sink.spec).await?.header
                        == self.table.header =>
            {
                Ok(SinkWriteOutcome::RejectedBatch(rejection(error.message())))
            }
            _ => Err(error),
        }
    }
}

pub(super) const CONNECTOR: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| ClickHouseSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(ClickHouseWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &[
        "clickhouse.url",
        "clickhouse.user",
        "clickhouse.password",
        "ssl.",
        "timeout",
        "batch.",
    ],
    delivery: |spec, _| match spec.format.as_str() {
        "upsert" => (Delivery::Idempotent, None),
        _ => by_exactly_once(spec),
    },
    inspect_sink: Some(Inspection {
        run: |peer| Box::pin(guarantee::inspect(peer)),
        repeats: true,
    }),
    open_target: Some(|params| {
        Box::pin(async { Ok(Box::new(target::ClickHouseTarget::open(params).await?) as _) })
    }),
    ..EMPTY_CONNECTOR
};
