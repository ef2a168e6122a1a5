//! Response formats for rows. JSON is buffered in memory; NDJSON, CSV and Arrow are streamed.

use crate::app::RequestPermit;
use crate::failure::HttpError;
use actix_web::http::header::ACCEPT;
use actix_web::{HttpRequest, HttpResponse};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow_ipc::writer::StreamWriter;
use bytes::Bytes;
use eddyline_env::spawn;
use eddyline_formats::csv::CsvWriter;
use eddyline_formats::json_rows::{self, JsonRows};
use eddyline_ledger::MemoryKind;
use eddyline_session::{
    ClientMemoryAccount, MemoryCharge, Notice, NoticeSeverity, Session, StatementOutcome,
};
use eddyline_types::chunk::slices;
use eddyline_types::{Epoch, Error, SqlState};
use futures::StreamExt;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc;

const RESPONSE_QUEUE_LEN: usize = 4;
/// The rows that are encoded at a time.
const PART_BYTES: usize = 256 << 10;

/// How rows are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseFormat {
    Json,
    Ndjson,
    Csv(CsvWriter),
    Arrow,
}

impl ResponseFormat {
    /// The first supported format in `Accept`; JSON by default.
    pub(crate) fn of(request: &HttpRequest) -> Result<Self, HttpError> {
        match request.headers().get(ACCEPT) {
            None => Ok(ResponseFormat::Json),
            Some(accept) => Self::parse(accept.to_str().unwrap_or_default()),
        }
    }

    fn parse(accept: &str) -> Result<Self, HttpError> {
        let weight = |part: &str| {
            part.split(';')
                .find_map(|parameter| parameter.trim().strip_prefix("q=")?.parse::<f32>().ok())
                .unwrap_or(1.0)
        };
        let mut parts: Vec<&str> = accept.split(',').filter(|part| weight(part) > 0.0).collect();
        parts.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
        for part in parts {
            match part.split(';').next().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
                "" | "*/*" | "application/*" | "application/json" | "text/html" => {
                    return Ok(ResponseFormat::Json);
                }
                "application/x-ndjson" | "application/ndjson" | "application/jsonl" => {
                    return Ok(ResponseFormat::Ndjson);
                }
                "text/csv" | "text/*" => return csv_options(part).map(ResponseFormat::Csv),
                "application/vnd.apache.arrow.stream" => return Ok(ResponseFormat::Arrow),
                _ => {}
            }
        }
        let error = Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("none of the formats in \"Accept: {accept}\" is offered"),
        )
        .with_hint(
            "Use application/json, application/x-ndjson, text/csv or \
             application/vnd.apache.arrow.stream.",
        );
        Err(HttpError { status: Some(actix_web::http::StatusCode::NOT_ACCEPTABLE), ..error.into() })
    }

    fn content_type(self) -> &'static str {
        match self {
            ResponseFormat::Json => "application/json",
            ResponseFormat::Ndjson => "application/x-ndjson",
            ResponseFormat::Csv(_) => "text/csv; charset=utf-8",
            ResponseFormat::Arrow => "application/vnd.apache.arrow.stream",
        }
    }
}

/// What the parameters of `text/csv` ask for.
fn csv_options(media_type: &str) -> Result<CsvWriter, HttpError> {
    let mut parameters = media_type.split(';').filter_map(|parameter| parameter.split_once('='));
    let value = parameters
        .find(|(name, _)| name.trim().eq_ignore_ascii_case("escape_formulas"))
        .map(|(_, value)| value.trim().trim_matches('"'));
    match value {
        None | Some("false") => Ok(CsvWriter::default()),
        Some("true") => Ok(CsvWriter { escapes_formulas: true, ..CsvWriter::default() }),
        Some(other) => Err(HttpError::bad_request(format!(
            "escape_formulas is true or false, not \"{other}\""
        ))),
    }
}

/// The layout of rows in a JSON response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Shape)]
pub(crate) enum JsonRowLayout {
    #[default]
    Arrays,
    Objects,
}

/// A JSON response, charged to the client's memory until it is sent.
pub(crate) struct JsonResponse {
    pub(crate) json: Vec<u8>,
    held: MemoryCharge,
}

impl JsonResponse {
    pub(crate) fn new(account: &ClientMemoryAccount) -> Self {
        JsonResponse { json: vec![], held: account.charge(MemoryKind::Result) }
    }

    /// Appends a field.
    pub(crate) fn add(&mut self, name: &str, value: &str) {
        self.json.pop();
        self.json.extend_from_slice(format!(",\"{name}\":{}}}", json!(value)).as_bytes());
    }

    pub(crate) fn response(self) -> HttpResponse {
        HttpResponse::Ok().content_type("application/json").body(Bytes::from_owner(self))
    }
}

impl AsRef<[u8]> for JsonResponse {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// Serializes a result as `{"tag","columns","rows","epoch"}`, plus any notices. Fails above
/// `max_bytes`.
pub(crate) async fn result_json(
    outcome: StatementOutcome,
    shape: JsonRowLayout,
    max_bytes: usize,
    answer: &mut JsonResponse,
) -> Result<(), HttpError> {
    let StatementOutcome { tag, schema, mut rows, epoch, notices, .. } = outcome;
    let mut body = vec![];
    let mut sent = 0;
    while let Some(batch) = rows.next().await {
        let batch = batch?;
        let writer = JsonRows::new(&batch);
        for row in 0..batch.num_rows() {
            if sent > 0 {
                body.push(b',');
            }
            match shape {
                JsonRowLayout::Arrays => writer.write_array(row, &mut body),
                JsonRowLayout::Objects => writer.write_object(row, &mut body),
            }
            sent += 1;
        }
        let size = answer.json.len() + body.len();
        // Two copies exist at the end.
        answer.held.resize((2 * size).max(answer.held.bytes()))?;
        if size > max_bytes {
            let error = Error::user(
                SqlState::LIMIT_EXCEEDED,
                format!("the result is larger than {max_bytes} bytes of JSON"),
            );
            return Err(error
                .with_hint(
                    "Use LIMIT, or ask for application/x-ndjson, text/csv or Arrow, which are \
                     streamed.",
                )
                .into());
        }
    }
    let out = &mut answer.json;
    out.extend_from_slice(format!("{{\"tag\":{}", json!(tag.text(sent))).as_bytes());
    if let Some(schema) = &schema {
        out.extend_from_slice(
            format!(",\"columns\":{},\"rows\":[", json_rows::columns(schema)).as_bytes(),
        );
        out.extend_from_slice(&body);
        out.push(b']');
    } else if tag.count(sent) > 0 {
        out.extend_from_slice(format!(",\"count\":{}", tag.count(sent)).as_bytes());
    }
    if let Some(epoch) = epoch {
        out.extend_from_slice(epoch_members(epoch).as_bytes());
    }
    out.extend_from_slice(notices_member(&notices).as_bytes());
    out.push(b'}');
    Ok(())
}

/// The members `epoch` and `epoch_str`, with a leading comma. JavaScript rounds the number.
pub(crate) fn epoch_members(epoch: Epoch) -> String {
    format!(",\"epoch\":{epoch},\"epoch_str\":\"{epoch}\"")
}

/// Gives each epoch of an object a twin that is a string.
pub(crate) fn with_epoch_strings(mut object: serde_json::Value) -> serde_json::Value {
    if let Some(members) = object.as_object_mut() {
        let epochs =
            members.iter().filter(|(name, value)| name.ends_with("epoch") && value.is_number());
        let twins = Vec::from_iter(
            epochs.map(|(name, value)| (format!("{name}_str"), value.to_string().into())),
        );
        members.extend(twins);
    }
    object
}

/// The member `notices` of a JSON answer, with its leading comma; empty if there are none.
pub(crate) fn notices_member(notices: &[Notice]) -> String {
    if notices.is_empty() {
        return String::new();
    }
    let notices: serde_json::Value =
        notices.iter().map(|n| json!({"code": n.sqlstate, "message": n.message})).collect();
    format!(",\"notices\":{notices}")
}

/// A message as a header's value. Names of relations may hold any character, so all but printable
/// ASCII is percent-encoded.
fn header_text(message: &str) -> String {
    let is_plain = |byte: u8| (b' '..=b'~').contains(&byte) && byte != b'%';
    message
        .bytes()
        .map(
            |byte| {
                if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }
            },
        )
        .collect()
}

/// Starts a streamed response. The first batch is awaited here, so that an early error sets the
/// status. A later error adds a final `{"error":..}` line in NDJSON and aborts the connection in
/// CSV and Arrow. The session lives as long as the stream.
pub(crate) async fn stream(
    format: ResponseFormat,
    outcome: StatementOutcome,
    session: Session,
    slot: RequestPermit,
) -> Result<StreamedResponse, HttpError> {
    let StatementOutcome { schema, mut rows, epoch, notices, .. } = outcome;
    let schema = schema.unwrap_or_else(|| std::sync::Arc::new(arrow::datatypes::Schema::empty()));
    let first = rows.next().await.transpose()?;
    if let (ResponseFormat::Arrow, Some(first)) = (format, &first) {
        // It rejects some values.
        crate::arrow_response::batch(first)?;
    }
    let (sender, parts) = mpsc::channel(RESPONSE_QUEUE_LEN);
    let task = spawn::task("http rows", async move {
        let _held = (session, slot);
        if let Err(e) = send_rows(format, schema, first, rows, &sender).await {
            tracing::debug!(error = %e, "streamed response ended early");
            let last = match format {
                ResponseFormat::Ndjson => {
                    Ok(Bytes::from(format!("{}\n", HttpError::from(e).to_json())))
                }
                _ => Err(e),
            };
            let _ = sender.send(last).await;
        }
    });
    Ok(StreamedResponse { format, epoch, notices, parts, task })
}

pub(crate) struct StreamedResponse {
    format: ResponseFormat,
    pub(crate) epoch: Option<Epoch>,
    notices: Vec<Notice>,
    parts: mpsc::Receiver<Result<Bytes, Error>>,
    task: spawn::JoinHandle<()>,
}

impl StreamedResponse {
    /// The response. When the client goes away, the query ends with it.
    pub(crate) fn response(self) -> HttpResponse {
        let StreamedResponse { format, epoch, notices, parts, task } = self;
        let mut response = HttpResponse::Ok();
        response.content_type(format.content_type());
        if let Some(epoch) = epoch {
            response.insert_header(("x-epoch", epoch.to_string()));
        }
        for warning in notices.iter().filter(|notice| notice.severity == NoticeSeverity::Warning) {
            response.append_header(("x-warning", header_text(&warning.message)));
        }
        let guard = AbortOnDrop(task);
        response
            .streaming(futures::stream::unfold((parts, guard), |(mut parts, guard)| async move {
                parts.recv().await.map(|part| (part, (parts, guard)))
            }))
    }
}

struct AbortOnDrop(spawn::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn send_rows(
    format: ResponseFormat,
    schema: SchemaRef,
    first: Option<RecordBatch>,
    mut rows: eddyline_session::RowStream,
    parts: &mpsc::Sender<Result<Bytes, Error>>,
) -> Result<(), Error> {
    let mut encoder = ResponseEncoder::new(format, &schema)?;
    // A closed channel means that the client disconnected.
    let send = async |part: Vec<u8>| part.is_empty() || parts.send(Ok(part.into())).await.is_ok();
    let mut next = first;
    while let Some(batch) = next {
        for part in slices(&batch, usize::MAX, PART_BYTES) {
            encoder.write(&part)?;
            if !send(encoder.take()).await {
                return Ok(());
            }
        }
        drop(batch);
        // A feed that has no rows yet sends its header.
        if !send(encoder.take()).await {
            return Ok(());
        }
        next = rows.next().await.transpose()?;
    }
    encoder.finish()?;
    send(encoder.take()).await;
    Ok(())
}

/// Writes batches into a buffer that is taken after each.
struct ResponseEncoder {
    format: ResponseFormat,
    out: Vec<u8>,
    arrow: Option<StreamWriter<Vec<u8>>>,
}

impl ResponseEncoder {
    fn new(format: ResponseFormat, schema: &SchemaRef) -> Result<Self, Error> {
        let mut out = vec![];
        if let ResponseFormat::Csv(writer) = format {
            writer.header(schema.fields().iter().map(|f| f.name()), &mut out);
        }
        let arrow = if format == ResponseFormat::Arrow {
            Some(StreamWriter::try_new(vec![], &crate::arrow_response::schema(schema))?)
        } else {
            None
        };
        Ok(ResponseEncoder { format, out, arrow })
    }

    fn write(&mut self, batch: &RecordBatch) -> Result<(), Error> {
        match (self.format, &mut self.arrow) {
            (_, Some(writer)) => writer.write(&crate::arrow_response::batch(batch)?)?,
            (ResponseFormat::Csv(writer), None) => writer.rows(batch, &mut self.out),
            (_, None) => {
                let rows = JsonRows::new(batch);
                for row in 0..batch.num_rows() {
                    rows.write_object(row, &mut self.out);
                    self.out.push(b'\n');
                }
            }
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Error> {
        if let Some(writer) = &mut self.arrow {
            writer.finish()?;
        }
        Ok(())
    }

    fn take(&mut self) -> Vec<u8> {
        match &mut self.arrow {
            Some(writer) => std::mem::take(writer.get_mut()),
            None => std::mem::take(&mut self.out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_ipc::reader::StreamReader;

    #[test]
    fn the_first_known_format_wins() {
        for (accept, format) in [
            ("*/*", ResponseFormat::Json),
            ("image/png, text/csv;q=0.5", ResponseFormat::Csv(CsvWriter::default())),
            (
                "text/csv; escape_formulas=true",
                ResponseFormat::Csv(CsvWriter { escapes_formulas: true, ..CsvWriter::default() }),
            ),
            ("application/x-ndjson", ResponseFormat::Ndjson),
            ("text/csv;q=0, application/json", ResponseFormat::Json),
            ("text/csv;q=0.1, application/x-ndjson", ResponseFormat::Ndjson),
            ("application/vnd.apache.arrow.stream, */*", ResponseFormat::Arrow),
        ] {
            assert_eq!(ResponseFormat::parse(accept).unwrap(), format, "{accept}");
        }
        assert_eq!(ResponseFormat::parse("image/png").unwrap_err().status.unwrap().as_u16(), 406);
    }

    #[test]
    fn arrow_streams_read_back() {
        let batch = eddyline_formats::testing::sample();
        let mut encoder = ResponseEncoder::new(ResponseFormat::Arrow, &batch.schema()).unwrap();
        let mut bytes = vec![];
        for _ in 0..2 {
            encoder.write(&batch).unwrap();
            bytes.extend(encoder.take());
        }
        encoder.finish().unwrap();
        bytes.extend(encoder.take());
        let read: Vec<RecordBatch> =
            StreamReader::try_new(bytes.as_slice(), None).unwrap().map(|b| b.unwrap()).collect();
        assert_eq!(read, [batch.clone(), batch]);
    }
}
