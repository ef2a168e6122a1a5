//! The webhook source: verifies the signature of a POST request and decodes its body into rows.
//!
//! The connector has no reader; the HTTP server passes requests to it.

use super::entry::{Connector, EMPTY_CONNECTOR, SOURCE, SourceConnector};
use crate::messages::MessageFormat;
use crate::options::{OptionReader, invalid};
use arrow::array::RecordBatch;
use eddyline_env::clock;
use eddyline_formats::convert::FieldMapping;
use eddyline_formats::json::{self, JsonOptions, JsonReader, JsonRecord};
use eddyline_formats::{ColumnDefaults, Datum, RowBatchBuilder, base64, hexadecimal};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::sql_types::is_json;
use eddyline_types::{Error, Result, SqlState};
use ring::hmac;
use std::collections::BTreeSet;

/// The maximum age of a signed request, against replay attacks.
const MAX_AGE_SECONDS: u64 = 300;

/// The minimum key length for a secret without the `whsec_` prefix to be decoded as Base64.
const MIN_KEY_BYTES: usize = 12;

/// How requests are authenticated.
#[derive(Clone, Debug, PartialEq)]
struct WebhookSignature {
    /// In lower case.
    header: String,
    /// Before the signature itself, such as `sha256=`.
    prefix: String,
    secret: String,
    scheme: WebhookSignatureScheme,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WebhookSignatureScheme {
    /// The header holds the secret.
    Plain,
    /// HMAC of the body, as hexadecimal digits or Base64.
    Sha256,
    Sha1,
    /// Standard Webhooks: an HMAC of ID, timestamp and body.
    Standard,
}

/// The settings of a table that takes webhooks.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct WebhookSpec {
    signature: Option<WebhookSignature>,
    json: JsonOptions,
}

impl WebhookSpec {
    /// Reads and checks the options.
    pub(crate) fn parse(spec: &ConnectorSpec) -> Result<Self> {
        if !matches!(spec.format.as_str(), "" | "plain")
            || !matches!(spec.encode.as_str(), "" | "json" | "bytes")
        {
            return Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "connector \"webhook\" reads FORMAT PLAIN ENCODE JSON or BYTES only",
            ));
        }
        if spec.encode == "bytes" {
            MessageFormat::parse(spec, spec.columns.len())?;
        }
        let json =
            crate::messages::encodings::json_options(&mut OptionReader::new(&spec.encode_options))?;
        let mut options = OptionReader::new(&spec.options);
        let header = options.text("signature.header");
        let prefix = options.text("signature.prefix").unwrap_or_default().to_owned();
        let scheme = match options.text("signature.algorithm") {
            None | Some("hmac-sha256") => WebhookSignatureScheme::Sha256,
            Some("hmac-sha1") => WebhookSignatureScheme::Sha1,
            Some("standard-webhooks") => WebhookSignatureScheme::Standard,
            Some("none") => WebhookSignatureScheme::Plain,
            Some(other) => {
                return Err(invalid(
                    "signature.algorithm",
                    other,
                    "'hmac-sha256', 'hmac-sha1', 'standard-webhooks', or 'none' if the header \
                     holds the secret itself",
                ));
            }
        };
        let secret = options.text("signature.secret").map(str::to_owned);
        options.finish("connector \"webhook\"")?;
        let header = if scheme == WebhookSignatureScheme::Standard {
            Some(header.unwrap_or("webhook-signature"))
        } else {
            header
        };
        let signature = match (header, secret) {
            (None, None) => None,
            (Some(header), Some(secret)) => {
                Some(WebhookSignature { header: header.to_lowercase(), prefix, secret, scheme })
            }
            _ => {
                return Err(Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "signature.header and signature.secret must be set together",
                ));
            }
        };
        Ok(WebhookSpec { signature, json })
    }

    fn check<'h>(&self, header: impl Fn(&str) -> Option<&'h str>, body: &[u8]) -> Result<()> {
        let Some(wanted) = &self.signature else { return Ok(()) };
        let refused =
            |why: &str| Error::user(SqlState("28000"), format!("invalid webhook signature: {why}"));
        let given = header(&wanted.header)
            .ok_or_else(|| refused(&format!("header {} is missing", wanted.header)))?;
        let given = given.strip_prefix(&wanted.prefix).ok_or_else(|| {
            refused(&format!("header {} does not begin with \"{}\"", wanted.header, wanted.prefix))
        })?;
        let is_right = match wanted.scheme {
            // Comparing digests keeps timing from leaking the secret.
            WebhookSignatureScheme::Plain => {
                let key = hmac::Key::new(hmac::HMAC_SHA256, b"compare");
                hmac::verify(
                    &key,
                    given.as_bytes(),
                    hmac::sign(&key, wanted.secret.as_bytes()).as_ref(),
                )
                .is_ok()
            }
            WebhookSignatureScheme::Standard => {
                let (id, seconds) = header("webhook-id")
                    .zip(header("webhook-timestamp"))
                    .ok_or_else(|| refused("header webhook-id or webhook-timestamp is missing"))?;
                let now = clock::system_millis() / 1000;
                if !seconds.parse::<u64>().is_ok_and(|s| s.abs_diff(now) <= MAX_AGE_SECONDS) {
                    return Err(refused("it is too old, or from the future"));
                }
                let keys: Vec<_> = standard_keys(&wanted.secret)
                    .iter()
                    .map(|key| hmac::Key::new(hmac::HMAC_SHA256, key))
                    .collect();
                let signed = [format!("{id}.{seconds}.").as_bytes(), body].concat();
                let tags =
                    given.split(' ').filter_map(|s| s.strip_prefix("v1,")).filter_map(base64);
                tags.into_iter()
                    .any(|tag| keys.iter().any(|key| hmac::verify(key, &signed, &tag).is_ok()))
            }
            WebhookSignatureScheme::Sha256 | WebhookSignatureScheme::Sha1 => {
                let algorithm = if wanted.scheme == WebhookSignatureScheme::Sha1 {
                    hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY
                } else {
                    hmac::HMAC_SHA256
                };
                let key = hmac::Key::new(algorithm, wanted.secret.as_bytes());
                let tags = [hexadecimal(given), base64(given)];
                tags.into_iter().flatten().any(|tag| hmac::verify(&key, body, &tag).is_ok())
            }
        };
        if is_right { Ok(()) } else { Err(refused("the signature does not match")) }
    }
}

/// The candidate keys of a secret: the Base64 after `whsec_`. Without that prefix, both the raw
/// text and its Base64 decoding, which the Standard Webhooks libraries use.
pub(crate) fn standard_keys(secret: &str) -> Vec<Vec<u8>> {
    match secret.strip_prefix("whsec_").and_then(base64) {
        Some(key) => vec![key],
        None => [secret.as_bytes().to_vec()]
            .into_iter()
            .chain(base64(secret).filter(|key| key.len() >= MIN_KEY_BYTES))
            .collect(),
    }
}

/// Whether a table's requests are authenticated by signature and need no login.
pub fn is_signed_webhook(spec: &ConnectorSpec) -> bool {
    spec.is_pushed() && spec.options.contains_key("signature.secret")
}

/// Decodes a request body: a JSON object, an array of objects, a form, or raw bytes. Columns that
/// have a default and appear in no object are omitted. An error rejects the whole request.
pub fn webhook_rows<'h>(
    spec: &ConnectorSpec,
    defaults: &ColumnDefaults,
    header: impl Fn(&str) -> Option<&'h str>,
    body: &[u8],
    observe: impl FnOnce(&mut RowBatchBuilder),
) -> Result<RecordBatch> {
    let webhook = WebhookSpec::parse(&crate::common::of_source(spec)?.own)?;
    webhook.check(&header, body)?;
    if spec.encode == "bytes" {
        let is_inferred = eddyline_formats::convert::inferred::is_inferred(spec);
        let mut columns = RowBatchBuilder::new(&spec.columns, defaults).inferred(is_inferred);
        columns.append(|row| row.set(0, &Datum::Bytes(body.into()))).map_err(|(error, _)| error)?;
        return columns.finish();
    }
    // curl sends JSON with the form content type by default.
    let is_json = matches!(json::text(body)?.trim_start().as_bytes().first(), Some(b'{' | b'['));
    let is_form = !is_json
        && header("content-type")
            .is_some_and(|kind| kind.starts_with("application/x-www-form-urlencoded"));
    let form = is_form.then(|| form_as_json(body));
    let (mut reader, names) = (
        JsonReader::new(webhook.json),
        RowBatchBuilder::new(&spec.columns, defaults).names().to_vec(),
    );
    let text = form.as_deref().map_or_else(|| json::text(body), Ok)?;
    let body_column = body_column(spec);
    // Each element with its record, and whether that lacks a field for the column of the body.
    let mut records = Vec::new();
    let mut keys = BTreeSet::new();
    for element in json::elements(text)? {
        let record = reader.open(element.as_bytes(), &names)?;
        let own = record.as_ref().map(JsonRecord::keys).unwrap_or_default();
        let is_body = body_column
            .is_some_and(|at| FieldMapping::new(&own, &[], &names).source_of(at).is_none());
        keys.extend(own);
        if record.is_some() || is_body {
            records.push((
                element,
                record.filter(|_| !is_body || element.trim_start().starts_with('{')),
                is_body,
            ));
        }
    }
    let binding = FieldMapping::new(&Vec::from_iter(keys), &[], &names);
    if body_column.is_some() && binding.matched() == 0 && !records.is_empty() {
        records = vec![(text, None, true)];
    }
    let is_only = |at: usize| binding.matched() == 0 && body_column.is_none() && at == 0;
    let is_wanted = |at: &usize| {
        spec.columns[*at].effective_default().is_none()
            || binding.source_of(*at).is_some()
            || is_only(*at)
    };
    let wanted: Vec<_> =
        (0..names.len()).filter(is_wanted).map(|at| spec.columns[at].clone()).collect();
    let body_column = body_column.map(|column| (0..column).filter(is_wanted).count());
    let mut columns = RowBatchBuilder::new(&wanted, defaults);
    for (at, (element, record, is_body)) in records.iter().enumerate() {
        let appended = columns.append(|row| {
            record.iter().try_for_each(|record| record.fill(row))?;
            body_column.filter(|_| *is_body).map_or(Ok(()), |column| {
                row.set(column, &Datum::Document(element.as_bytes().into()))
            })
        });
        appended.map_err(|(error, _)| error.context(format_args!("row {}", at + 1)))?;
    }
    observe(&mut columns);
    columns.finish()
}

/// The column that takes a body without a field of its name, as in RisingWave's `(data JSONB)`: the
/// only one without a default, if it is JSONB.
fn body_column(spec: &ConnectorSpec) -> Option<usize> {
    let mut without_default =
        spec.columns.iter().enumerate().filter(|(_, column)| column.effective_default().is_none());
    let (at, column) = without_default.next()?;
    (is_json(&column.ty.data_type) && without_default.next().is_none()).then_some(at)
}

/// GitHub and Slack put their JSON into the field `payload`. Any other form is an object of its
/// fields.
fn form_as_json(body: &[u8]) -> String {
    let fields: Vec<_> = form_urlencoded::parse(body).collect();
    match fields.as_slice() {
        [(name, json)] if name == "payload" => json.to_string(),
        _ => serde_json::Value::from_iter(fields).to_string(),
    }
}

pub(super) const CONNECTOR: Connector = Connector {
    source: Some(SourceConnector { validate: |spec| WebhookSpec::parse(spec).map(drop), ..SOURCE }),
    alterable: &["signature."],
    ignored: |options, _| options.webhook(),
    delivery: |spec, _| match spec.key.is_empty() {
        true => {
            let remedy = "Give the table a primary key.";
            (Delivery::AtLeastOnce, Some(Caveat::advice("a sender may repeat a request", remedy)))
        }
        false => (Delivery::Idempotent, None),
    },
    ..EMPTY_CONNECTOR
};

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::DataType;
    use eddyline_protocol::ColumnDef;

    fn webhook_rows<'h>(
        spec: &ConnectorSpec,
        header: impl Fn(&str) -> Option<&'h str>,
        body: &[u8],
    ) -> Result<RecordBatch> {
        super::webhook_rows(spec, &ColumnDefaults::new(), header, body, |_| {})
    }

    fn spec(options: &[(&str, &str)]) -> ConnectorSpec {
        ConnectorSpec {
            connector: "webhook".into(),
            options: options.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect(),
            columns: vec![
                ColumnDef::new("id", DataType::Int64),
                ColumnDef::new("name", DataType::Utf8),
            ],
            ..ConnectorSpec::default()
        }
    }

    #[test]
    fn only_signed_requests_become_rows() {
        let signed = spec(&[
            ("signature.header", "X-Hub-Signature-256"),
            ("signature.prefix", "sha256="),
            ("signature.secret", "It's a Secret to Everybody"),
        ]);
        // The example of GitHub's documentation, whose body is no JSON.
        let right = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        let header = |value: &'static str| {
            move |name: &str| (name == "x-hub-signature-256").then_some(value)
        };
        let error = webhook_rows(&signed, header(right), b"Hello, World!").unwrap_err();
        assert_eq!(error.sqlstate(), SqlState::INVALID_TEXT, "{error}");
        for (headers, why) in [
            ("sha256=00", "does not match"),
            (&right[7..], "does not begin"),
            ("sha256=xyz", "does not match"),
        ] {
            let error = webhook_rows(&signed, header(headers), b"Hello, World!").unwrap_err();
            assert!(error.sqlstate().0 == "28000" && error.to_string().contains(why), "{error}");
        }
        let plain = spec(&[
            ("signature.header", "x-token"),
            ("signature.secret", "abc"),
            ("signature.algorithm", "none"),
        ]);
        assert_eq!(
            webhook_rows(&plain, |_| Some("abc"), br#"[{"id":1},{"id":2,"name":"x"}]"#)
                .unwrap()
                .num_rows(),
            2
        );
        assert!(webhook_rows(&plain, |_| Some("abd"), b"{}").is_err());
        assert!(
            webhook_rows(&plain, |_| None, b"{}")
                .unwrap_err()
                .to_string()
                .contains("x-token is missing")
        );
    }

    #[test]
    fn a_bad_row_is_named() {
        let error = webhook_rows(&spec(&[]), |_| None, br#"[{"id":1},{"id":"x"}]"#).unwrap_err();
        assert!(error.to_string().contains("row 2"), "{error}");
        assert_eq!(webhook_rows(&spec(&[]), |_| None, br#" {"id":1} "#).unwrap().num_rows(), 1);
        assert_eq!(webhook_rows(&spec(&[]), |_| None, b"[]").unwrap().num_rows(), 0);
    }
}
