//! What CREATE learns from a source's data: its columns for `(*)`, and whether its files exist.

use crate::access::AccessPolicy;
use crate::connectors::file::FileSnapshot;
use crate::messages::MessageFormat;
use crate::{ReaderStart, common, connectors, registered_columns};
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use eddyline_env::clock;
use eddyline_formats::convert::inferred::INFERRED;
use eddyline_formats::decoder::MessageEncoding;
use eddyline_formats::infer::{InferredSchema, SchemaSampler};
use eddyline_protocol::{ColumnDef, ConnectorSpec};
use eddyline_types::{Error, Result, SqlState};
use futures::future::BoxFuture;
use std::time::Duration;

const SAMPLED_MESSAGES: usize = 10_000;
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(60);
/// How long CREATE waits for a check whose failure is only a warning.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The columns of an authorized source, from its schema or from a sample, and the name of its
/// encoding.
pub fn infer_schema<'a>(
    spec: &'a ConnectorSpec,
    access: &'a AccessPolicy,
) -> BoxFuture<'a, Result<(InferredSchema, String)>> {
    Box::pin(async move {
        if ["schema.registry", "schema.location", crate::network::aws::glue::SCHEMA_ARN]
            .iter()
            .any(|name| spec.encode_options.contains_key(*name))
        {
            let columns = registered_columns(spec).await?;
            let is_stated = spec.encode_options.contains_key(INFERRED);
            let marker = (!is_stated).then(|| (INFERRED, "true".to_owned()));
            let options = marker.into_iter().collect();
            return Ok((
                InferredSchema { columns, options, ..InferredSchema::default() },
                spec.encode.clone(),
            ));
        }
        let sampled = async {
            if spec.has_snapshots() {
                return Ok((
                    crate::IcebergQuery::open(spec, access).await?.schema(),
                    String::new(),
                ));
            }
            if connectors::place(spec)?.is_none() {
                return Ok((sample_topic(spec, access).await?, spec.encode.clone()));
            }
            let files = FileSnapshot::list(spec, access).await?;
            Ok((files.infer(&[]).await?, files.spec.encode))
        };
        let inferred = clock::timeout(SAMPLING_TIMEOUT, sampled)
            .await
            .unwrap_or_else(|| Err(Error::unavailable("reading a sample timed out")));
        inferred.map_err(|error| error.context("cannot infer the columns"))
    })
}

/// Reads the oldest messages, wherever the source itself starts.
async fn sample_topic(spec: &ConnectorSpec, access: &AccessPolicy) -> Result<InferredSchema> {
    if spec.acknowledges() {
        return Err(Error::unsupported(
            "a sample would consume messages that the broker does not deliver again",
        )
        .with_hint("Declare the columns."));
    }
    let (csv, locale) = match MessageFormat::parse(spec, 1)?.settings.encoding {
        MessageEncoding::Json(options) => (None, options.locale),
        MessageEncoding::Csv(format) => (Some(format.clone()), format.locale),
        _ => {
            return Err(Error::user(
                SqlState::INVALID_TABLE_DEFINITION,
                "the messages have no fields",
            )
            .with_hint("Declare one column."));
        }
    };
    let mut options = common::of_source(spec)?.own.options;
    options.retain(|name, _| {
        !["scan.startup.", "include.", "properties.group.id"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    });
    let columns = vec![ColumnDef::new("value", DataType::Binary)];
    let raw = ConnectorSpec {
        options,
        columns,
        format: "plain".into(),
        encode: "bytes".into(),
        encode_options: Default::default(),
        ..spec.clone()
    };
    connectors::check_connection(&raw, access).await?;
    let mut reader = connectors::open(
        &raw,
        ReaderStart { count: 1, is_private: true, ..ReaderStart::default() },
    )?;
    let (mut sampler, mut count) = (SchemaSampler::new(locale), 0);
    while let Some(batch) = reader.next(1024).await? {
        batch.outage.map_or(Ok(()), |outage| Err(Error::unavailable(outage)))?;
        for message in batch.rows.column(0).as_binary::<i32>().iter().flatten() {
            match &csv {
                Some(format) => sampler.add_csv_message(
                    message,
                    format,
                    spec.encode_options.contains_key("delimiter"),
                )?,
                None => sampler.add_json(message, spec.format == "debezium")?,
            }
        }
        count += batch.rows.num_rows();
        if batch.is_caught_up || count >= SAMPLED_MESSAGES {
            break;
        }
    }
    sampler.finish(&spec.encode_options)
}

/// A warning if an authorized source finds no files or topics, or does not reach its schema
/// registry. They may still come. Fails if a store or registry refuses its credentials.
pub fn source_warning<'a>(
    spec: &'a ConnectorSpec,
    access: &'a AccessPolicy,
) -> BoxFuture<'a, Result<Option<String>>> {
    let warn = |error: Error, warning: String| match error.sqlstate() {
        SqlState::INSUFFICIENT_PRIVILEGE => Err(Error::user(error.sqlstate(), error.message())
            .with_hint("Correct the credentials, or skip this check with validate = 'false'.")),
        _ => Ok(Some(warning)),
    };
    Box::pin(async move {
        if let Some(registry) =
            MessageFormat::parse(spec, 1).ok().and_then(|format| format.schemas.registry)
            && let Err(error) = registry.probe(PROBE_TIMEOUT).await
        {
            return warn(error.clone(), format!("{error}; the source keeps trying"));
        }
        if spec.options.contains_key("topic.pattern")
            && let Ok(0) =
                crate::connectors::kafka::count_topics(common::of_source(spec)?.own).await
        {
            let warning = "no topic matches option \"topic.pattern\"; the source waits for topics";
            return Ok(Some(warning.to_owned()));
        }
        if !matches!(connectors::place(spec), Ok(Some(_))) {
            return Ok(None);
        }
        match clock::timeout(PROBE_TIMEOUT, FileSnapshot::list(spec, access)).await {
            Some(Ok(_)) => Ok(None),
            Some(Err(error)) => {
                warn(error.clone(), format!("{}; the source waits for files", error.message()))
            }
            None => Ok(Some(format!(
                "the store has not listed the files within {} s; the source keeps trying",
                PROBE_TIMEOUT.as_secs()
            ))),
        }
    })
}
