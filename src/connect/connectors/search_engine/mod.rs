//! The sink for OpenSearch and Elasticsearch. Each change has its position as an external version,
//! so a repeat or a late request cannot overwrite a newer document. `mapping` adds fields to an
//! index and checks values, and `actions` makes bulk requests.

mod actions;
mod guarantee;
mod mapping;
mod target;

use super::entry::{Connector, EMPTY_CONNECTOR, SinkConnector};
use crate::guarantee::Inspection;
use crate::network::service_client::{HTTP_SCHEMES, ServiceClient};
use crate::network::tls::TlsCertificates;
use crate::options::{self, OptionReader, invalid, refused};
use crate::sink::{
    SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams, is_upsert,
    planner_options, rejection,
};
use actions::BulkAction;
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_objects::HttpResponse;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const OVERLOAD_PAUSE: Duration = Duration::from_secs(2);
/// How long the mappings of an `index_column` are trusted. An index may be rolled over or deleted,
/// so a single one is read for each batch.
const MAPPING_LIFETIME: Duration = Duration::from_secs(5);

const BULK_MEMBERS: &str =
    "error,items.*.status,items.*.error,items.*.failure_store,items.*._index,items.*._id";

struct IndexMapping {
    /// The index that is written, also behind an alias or a data stream.
    index: String,
    fields: Value,
}

pub(crate) struct SearchSinkSpec {
    product: &'static str,
    url: reqwest::Url,
    certificates: TlsCertificates,
    authorization: Option<String>,
    timeout: Duration,
    is_upsert: bool,
    has_key: bool,
    index: Option<String>,
    index_column: Option<usize>,
    routing_column: Option<usize>,
    delimiter: String,
    batch_rows: usize,
    request_bytes: usize,
    /// The mapping of each column.
    properties: Value,
}

/// The value of the header.
fn authorization(options: &mut OptionReader<'_>) -> Result<Option<String>> {
    match (options.text("username"), options.text("password"), options.text("api_key")) {
        (Some(user), Some(password), None) => {
            let login = eddyline_formats::to_base64(format!("{user}:{password}").as_bytes());
            Ok(Some(format!("Basic {login}")))
        }
        (None, None, key) => Ok(key.map(|key| format!("ApiKey {}", key.trim()))),
        _ => Err(refused(
            "give options \"username\" and \"password\" together, or \"api_key\" alone",
        )),
    }
}

impl SearchSinkSpec {
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let url = options::url(
            "url",
            options.required("url", "a URL such as 'https://host:9200'")?,
            HTTP_SCHEMES,
        )?;
        let parsed = SearchSinkSpec {
            product: if spec.connector == "opensearch" { "OpenSearch" } else { "Elasticsearch" },
            certificates: TlsCertificates::parse_for(&mut options, url.scheme() == "https")?,
            url,
            authorization: authorization(&mut options)?,
            timeout: options.timeout("timeout", 60)?,
            is_upsert: is_upsert(spec)?,
            has_key: is_upsert(spec)? || spec.options.contains_key("primary_key"),
            index: options.text("index").map(str::to_owned),
            index_column: options.column("index_column", spec)?,
            routing_column: options.column("routing_column", spec)?,
            delimiter: options.text("delimiter").unwrap_or("_").to_owned(),
            batch_rows: options.number("batch_num_messages", 1, 5000)? as usize,
            request_bytes: (options.number("batch_size_kb", 1, 5120)? as usize)
                .saturating_mul(1024),
            properties: mapping::properties(spec)?,
        };
        if parsed.index.is_some() == parsed.index_column.is_some() {
            return Err(refused("give one of the options \"index\" and \"index_column\""));
        }
        if let Some(index) = parsed.index.as_ref().filter(|index| !actions::is_index_name(index)) {
            return Err(invalid("index", index, actions::INDEX_NAMES));
        }
        if parsed.delimiter.is_empty() || parsed.delimiter.contains(['\\', 'N']) {
            return Err(invalid(
                "delimiter",
                &parsed.delimiter,
                "one or more characters other than \\ and N",
            ));
        }
        let key = Vec::from_iter(
            options.text("primary_key").unwrap_or_default().split(',').map(str::trim),
        );
        let moving = parsed
            .index_column
            .into_iter()
            .chain(parsed.routing_column)
            .find(|at| !key.contains(&spec.columns[*at].name.as_str()));
        if let (true, Some(at)) = (parsed.is_upsert, moving) {
            return Err(refused(format!(
                "column \"{}\" places a document, so it must be part of primary_key",
                spec.columns[at].name
            ))
            .with_detail("A change of its value would otherwise leave the old document behind."));
        }
        if !parsed.is_upsert {
            // It only says which guarantee is asked for.
            options.flag("exactly_once", true)?;
        }
        options.finish(&format!("connector \"{}\"", spec.connector)).map(|()| parsed)
    }
}

/// The type and reason of an error, with its cause.
fn reason(error: &Value) -> String {
    Vec::from_iter(
        [error, &error["type"], &error["reason"], &error["caused_by"]["reason"]]
            .into_iter()
            .filter_map(Value::as_str),
    )
    .join(": ")
}

/// A closed index, or an alias without a write index, also answers 400.
fn is_about_row(error: &Value) -> bool {
    let has = |member: &str, words: &[&str]| {
        words.iter().any(|word| error[member].as_str().is_some_and(|text| text.contains(word)))
    };
    has("type", &["pars", "mapp", "routing_missing"])
        || has("reason", &["mapper [", "object mapping", "immense term", "Limit of "])
}

/// The version that a document has, from the error of a conflict.
fn stored_version(error: &Value) -> Option<u64> {
    error["reason"].as_str()?.rsplit_once("current version [")?.1.split_once(']')?.0.parse().ok()
}

struct SearchClient {
    spec: SearchSinkSpec,
    http: ServiceClient,
}

impl SearchClient {
    fn new(sink: &ConnectorSpec) -> Result<Self> {
        let spec = SearchSinkSpec::parse(sink)?;
        Ok(SearchClient {
            http: ServiceClient::new(spec.product, &spec.url, &spec.certificates, spec.timeout)?,
            spec,
        })
    }

    async fn request(&self, method: Method, path: &[&str], body: Vec<u8>) -> Result<HttpResponse> {
        self.send(method, path, &[], body).await
    }

    async fn send(
        &self,
        method: Method,
        path: &[&str],
        parameters: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<HttpResponse> {
        let is_bulk = path.last() == Some(&"_bulk");
        let request = self.http.request(method, path, parameters);
        let request = request.header(
            "content-type",
            if is_bulk { "application/x-ndjson" } else { "application/json" },
        );
        self.http
            .send(
                self.spec
                    .authorization
                    .iter()
                    .fold(request, |request, value| request.header("authorization", value))
                    .body(body),
            )
            .await
    }

    fn failure(&self, response: &HttpResponse) -> Error {
        let status = response.status;
        self.http.error(format!("status {status} {}", reason(&response.json()["error"])).trim_end())
    }

    /// The fields of an index. Behind an alias or a data stream, the last index is the one that is
    /// written.
    async fn fields(&self, index: &str) -> Result<Option<IndexMapping>> {
        let response = self.request(Method::GET, &[index, "_mapping"], Vec::new()).await?;
        let found = response.json();
        if self.spec.is_upsert
            && response.is_success()
            && found.as_object().is_some_and(|indexes| indexes.len() > 1)
        {
            return Err(refused(format!(
                "\"{index}\" stands for several indexes, so upserts would leave old documents \
                 behind"
            )));
        }
        let last = found.as_object().and_then(|indexes| indexes.iter().next_back());
        let mapping = last.and_then(|(index, of)| {
            Some(IndexMapping { index: index.clone(), fields: of.get("mappings")?.clone() })
        });
        match mapping {
            None if found["error"]["type"] == "index_not_found_exception" => Ok(None),
            mapping => mapping.map(Some).ok_or_else(|| self.failure(&response)),
        }
    }

    /// Creates an index if need be, and adds the columns that its mapping lacks. An index template
    /// goes first. Returns the mapping.
    async fn prepare(&self, index: &str) -> Result<IndexMapping> {
        let known = match self.fields(index).await? {
            Some(known) => known,
            None => {
                let mut created = self.request(Method::PUT, &[index], b"{}".to_vec()).await?;
                if !self.spec.has_key && reason(&created.json()["error"]).contains("data stream") {
                    created =
                        self.request(Method::PUT, &["_data_stream", index], Vec::new()).await?;
                }
                self.fields(index).await?.ok_or_else(|| self.failure(&created))?
            }
        };
        if self.spec.has_key && known.fields["_data_stream_timestamp"]["enabled"] == true {
            return Err(refused(format!(
                "\"{index}\" is a data stream, which needs type = 'append-only' without \
                 primary_key"
            )));
        }
        let Some(missing) = mapping::missing(&self.spec.properties, &known.fields)? else {
            return Ok(known);
        };
        let added = self
            .request(
                Method::PUT,
                &[index, "_mapping"],
                json!({ "properties": missing }).to_string().into(),
            )
            .await?;
        self.fields(index).await?.filter(|_| added.is_success()).ok_or_else(|| self.failure(&added))
    }
}

pub(crate) async fn check_connection(sink: ConnectorSpec) -> Result<Vec<String>> {
    let client = SearchClient::new(&sink)?;
    match &client.spec.index {
        Some(index) => drop(client.prepare(index).await?),
        None => {
            // 403 means that the login is right, and only lacks the privilege to monitor.
            let response = client.request(Method::GET, &[], Vec::new()).await?;
            if response.json()["version"].is_null() && response.status.as_u16() != 403 {
                return Err(client.failure(&response));
            }
        }
    }
    Ok(Vec::new())
}

pub(crate) struct SearchWriter {
    client: SearchClient,
    sink: SinkWriterParams,
    /// This sink has sent no change from this position on.
    sent_end: i64,
    /// By index, with the time at which it was read.
    mappings: BTreeMap<String, (IndexMapping, clock::Instant)>,
    /// When the indexes of an `index_column` were checked.
    inspected: BTreeMap<String, clock::Instant>,
}

impl SearchWriter {
    pub async fn open(sink: SinkWriterParams) -> Result<Self> {
        Ok(SearchWriter {
            client: SearchClient::new(&sink.spec)?,
            sent_end: sink.log_end,
            sink,
            mappings: BTreeMap::new(),
            inspected: BTreeMap::new(),
        })
    }

    /// Notes a document that is stored elsewhere than its later changes will look for it.
    fn check_address(&self, action: &BulkAction, item: &Value) {
        let stored = ["_index", "_id"].map(|name| item[name].as_str());
        let is_moved =
            stored.iter().zip(&action.address).any(|(at, own)| at.is_some_and(|at| at != own));
        let is_indexed = item["error"].is_null() && item["failure_store"].is_null();
        if self.client.spec.is_upsert && is_moved && is_indexed {
            self.sink.guarantee.observe(guarantee::moved_documents("an ingest pipeline"));
        }
    }

    /// Status 200 says nothing of the items.
    fn outcome(&self, actions: &[BulkAction], response: &HttpResponse) -> Result<SinkWriteOutcome> {
        let found = response.json();
        let Some(items) = found["items"]
            .as_array()
            .filter(|items| response.is_success() && items.len() == actions.len())
        else {
            let pause = response.retry_after().unwrap_or(OVERLOAD_PAUSE);
            let error = self.client.failure(response);
            return if response.status.as_u16() == 429 {
                Ok(SinkWriteOutcome::RetryAfter(pause, error))
            } else {
                Err(error)
            };
        };
        // The error of an ingest pipeline has no type of its own. It is about the row if the index
        // takes other documents.
        let is_taken = |item: &Value| {
            ["index", "create"]
                .iter()
                .any(|name| matches!(item[name]["status"].as_u64(), Some(200..300 | 409)))
        };
        let takes_others = self.client.spec.index.is_some() && items.iter().any(is_taken);
        let mut rejected = Vec::new();
        for (action, item) in actions.iter().zip(items) {
            let item = item.as_object().and_then(|item| item.values().next()).unwrap_or(item);
            let error = &item["error"];
            self.check_address(action, item);
            match item["status"].as_u64() {
                Some(200..300) if item["failure_store"] == "used" => rejected.push((
                    action.row,
                    rejection("the document could not be indexed, and is in the failure store"),
                )),
                Some(409)
                    if stored_version(error)
                        > Some(self.sink.version_at(self.sent_end, actions::VERSION_STEP)) =>
                {
                    rejected.push((
                        action.row,
                        rejection(
                            "another writer, such as a newer sink, has given the document a \
                             higher version",
                        ),
                    ));
                }
                Some(200..300 | 409) => {}
                Some(500) if error["type"] == "fail_processor_exception" => {
                    rejected.push((action.row, rejection(reason(error))))
                }
                Some(404) if error.is_null() => {}
                Some(400)
                    if is_about_row(error)
                        || takes_others && error["type"] == "illegal_argument_exception" =>
                {
                    rejected.push((action.row, rejection(reason(error))))
                }
                Some(429) => {
                    return Ok(SinkWriteOutcome::RetryAfter(
                        OVERLOAD_PAUSE,
                        self.client.http.error(reason(error)),
                    ));
                }
                _ => return Err(self.client.http.error(reason(error))),
            }
        }
        Ok(SinkWriteOutcome::rejecting(rejected))
    }
}

#[async_trait]
impl SinkWriter for SearchWriter {
    async fn position(&mut self, _first: i64) -> Result<Option<i64>> {
        Ok(None)
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { rows: self.client.spec.batch_rows, ..SinkBatching::default() }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        self.sent_end = self.sent_end.max(changes.end);
        self.mappings.retain(|_, (_, read_at)| {
            self.client.spec.index.is_none() && read_at.elapsed() < MAPPING_LIFETIME
        });
        let indexes = self.indexes(&changes);
        for index in &indexes {
            if !self.mappings.contains_key(index) {
                let mapping = self.client.prepare(index).await?;
                self.mappings.insert(index.clone(), (mapping, clock::now()));
            }
        }
        self.inspect_written(&indexes).await?;
        let (actions, rejected) = self.actions(&changes)?;
        let mut rest = if rejected.is_empty() { actions.as_slice() } else { &[] };
        let mut limit = self.client.spec.request_bytes;
        while !rest.is_empty() {
            let mut body = Vec::new();
            let mut count = 0;
            while let Some(action) = rest
                .get(count)
                .filter(|action| count == 0 || body.len() + action.lines.len() <= limit)
            {
                body.extend_from_slice(&action.lines);
                count += 1;
            }
            let bytes = body.len();
            let response = self
                .client
                .send(Method::POST, &["_bulk"], &[("filter_path", BULK_MEMBERS)], body)
                .await?;
            match response.status.as_u16() {
                413 if count > 1 => limit = bytes / 2,
                413 => {
                    return Ok(SinkWriteOutcome::rejecting(vec![(
                        rest[0].row,
                        rejection(format!("a request of {bytes} bytes is too large")),
                    )]));
                }
                _ => match self.outcome(&rest[..count], &response)? {
                    SinkWriteOutcome::All => rest = &rest[count..],
                    other => return Ok(other),
                },
            }
        }
        Ok(SinkWriteOutcome::rejecting(rejected))
    }
}

pub(super) const SEARCH_ENGINE: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| SearchSinkSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move { Ok(Box::new(SearchWriter::open(opening).await?) as _) })
        }),
    }),
    alterable: &[
        "url",
        "username",
        "password",
        "api_key",
        "ssl.",
        "timeout",
        "exactly_once",
        "batch_num_messages",
        "batch_size_kb",
    ],
    delivery: |spec, _| guarantee::delivery(spec),
    inspect_sink: Some(Inspection {
        run: |peer| Box::pin(guarantee::inspect(peer)),
        repeats: true,
    }),
    open_target: Some(|params| {
        Box::pin(async { Ok(Box::new(target::SearchTarget::open(params)?) as _) })
    }),
    ..EMPTY_CONNECTOR
};
