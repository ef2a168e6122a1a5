//! `POST /v1/tables/{name}/file`: loads a file into a new or an existing table, in one transaction.

use crate::app::HttpState;
use crate::failure::HttpError;
use crate::format::{JsonResponse, JsonRowLayout, result_json};
use crate::openapi::StatementResult;
use crate::query::{self, RelationName, ident};
use crate::rows::find;
use crate::{database, run};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use arrow::array::RecordBatch;
use eddyline_connect::{FileSnapshot, InferredSchema, encoding_of_name};
use eddyline_formats::convert::inferred::INFERRED;
use eddyline_formats::convert::{column_name, match_name};
use eddyline_formats::transcode::{BYTE_ORDER_MARK, Transcoder};
use eddyline_protocol::catalog::schema_of;
use eddyline_protocol::{ColumnDef, Relation};
use eddyline_session::upload_options::{UPLOAD_OPTIONS, UPLOAD_PREFIX, upload_options};
use eddyline_session::{CommandTag, Notice, Session, StatementOutcome, inference_notices};
use eddyline_types::Error;
use futures::{StreamExt, TryStreamExt};
use serde::Deserialize;

const PREVIEW_ROWS: usize = 20;
const SNIFFED_BYTES: usize = 4096;

/// `create` makes the table, `append` adds rows to it, and `replace` deletes its rows first.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
enum UploadMode {
    #[default]
    Create,
    Append,
    Replace,
}

#[utoipa::path(post, path = "/v1/tables/{name}/file", operation_id = "uploadFile", summary = "Load a file into a table, inferring its columns; other parameters are options of the format", params(
    ("format" = Option<String>, Query, description = "csv, xlsx, json, parquet, avro, or the file's name; default: by Content-Type or content"),
    ("mode" = inline(Option<UploadMode>), Query, description = "Default: create"),
    ("dry_run" = Option<bool>, Query, description = "Change nothing, and return the first rows")
), request_body(content((String = "text/csv", example = "Order ID,Total\n1,12.50\n"), (String = "application/octet-stream"))), responses((status = 200, description = "The rows are durable", body = StatementResult)))]
pub(crate) async fn post(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let body = app.body(&request, payload).await?;
    if request.content_type().starts_with("multipart/") {
        let refusal = HttpError::bad_request("a multipart body is not supported")
            .with_hint("Send the file as the body: curl --data-binary @file.");
        return Err(HttpError {
            status: Some(actix_web::http::StatusCode::UNSUPPORTED_MEDIA_TYPE),
            ..refusal
        });
    }
    let mut options = query::pairs(&database::other_parameters(&request))?;
    let mode = query::take(&mut options, "mode")?
        .map(|mode| serde_json::from_value(mode.into()))
        .transpose();
    let mode = mode
        .map_err(|_| {
            HttpError::bad_request("parameter \"mode\" must be create, append or replace")
        })?
        .unwrap_or_default();
    let is_dry_run = query::take_flag(&mut options, "dry_run")?;
    let format = match query::take(&mut options, "format")? {
        Some(name) => encoding_of_name(&name).or(name.contains('.').then_some("csv")),
        None => Some(
            encoding_of_name(&request.content_type().replace(['/', '-'], "."))
                .unwrap_or_else(|| format_of_content(&body)),
        ),
    };
    let format = format.ok_or_else(|| {
        HttpError::bad_request("parameter \"format\" must be csv, xlsx, json, parquet or avro")
    })?;
    let (slot, max_bytes) = (app.admit(&request).await?, app.options.max_json_bytes);
    let mut session = app.session(&request, None, vec![])?;
    let answer = app.work(async move {
        let _slot = slot;
        let file = FileSnapshot::of_upload(body.bytes(), format.to_owned(), options).await?;
        let outcome = load(&mut session, file, &path, mode, is_dry_run).await;
        if session.transaction_status() != eddyline_session::TransactionStatus::Idle {
            // The table's name is free again before the client gets its response.
            run::one(&mut session, "ROLLBACK", &[]).await?;
        }
        let mut answer = JsonResponse::new(session.account());
        result_json(outcome?, JsonRowLayout::Arrays, max_bytes, &mut answer).await?;
        Ok(answer)
    });
    Ok(answer.await?.response())
}

fn format_of_content(content: &[u8]) -> &'static str {
    let (mut decoded, mut rest) = (Vec::new(), content);
    if let Ok(Some(mut transcoder)) = Transcoder::new(content, None) {
        while decoded.is_empty()
            && let Ok(used @ 1..) =
                transcoder.step(&rest[..rest.len().min(SNIFFED_BYTES)], &mut decoded)
        {
            rest = &rest[used..];
        }
        if rest.is_empty() {
            // Reading reports the error.
            let _ = transcoder.finish(&mut decoded);
        }
    }
    let content = if decoded.is_empty() { content } else { &decoded };
    match content.strip_prefix(BYTE_ORDER_MARK).unwrap_or(content).trim_ascii_start() {
        [b'P', b'A', b'R', b'1', ..] => "parquet",
        [b'O', b'b', b'j', 1, ..] => "avro",
        [b'{', ..] => "json",
        [b'[', rest @ ..] if matches!(rest.trim_ascii_start(), [b'{' | b'[' | b']', ..]) => "json",
        _ => "csv",
    }
}

/// The clause by which a new table reads later files as it has read this one.
fn kept_options(file: &FileSnapshot) -> String {
    let kept =
        file.spec.encode_options.iter().filter(|(name, _)| UPLOAD_OPTIONS.contains(&name.as_str()));
    let kept = kept
        .map(|(name, value)| format!("{UPLOAD_PREFIX}{name} = '{}'", value.replace('\'', "''")));
    format!(" WITH ({})", Vec::from_iter(kept).join(", "))
}

/// Infers a file's fields and sets its options. Those of an existing table settle what the request
/// and the file leave open.
async fn infer(file: &mut FileSnapshot, table: Option<&Relation>) -> Result<InferredSchema, Error> {
    let columns = table.iter().flat_map(|table| &table.columns);
    let texts = columns.filter(|column| column.ty.data_type == arrow::datatypes::DataType::Utf8);
    let texts = Vec::from_iter(texts.map(|column| column.name.clone()));
    let mut stored =
        table.map(|table| upload_options(&table.definition)).transpose()?.unwrap_or_default();
    let is_inferred = stored.remove(INFERRED).or(table.is_none().then(|| "true".to_owned()));
    let mut inferred = file.infer(&texts).await;
    let own = inferred.iter().flat_map(|schema| schema.options.keys().copied());
    let known = Vec::from_iter(
        own.chain(file.spec.encode_options.keys().map(String::as_str)).map(str::to_owned),
    );
    let is_separator = |name: &str| name.ends_with("_separator");
    let is_text = !["parquet", "avro"].contains(&file.spec.encode.as_str());
    stored.retain(|name, _| {
        (is_text || name == "date_order")
            && known.iter().all(|own| own != name && !(is_separator(own) && is_separator(name)))
    });
    if !stored.is_empty() {
        file.spec.encode_options.extend(stored);
        inferred = file.infer(&texts).await;
    }
    let mut schema = inferred?;
    schema.options.remove(INFERRED);
    schema.configure(&mut file.spec);
    if let Some(value) = is_inferred {
        file.spec.encode_options.entry(INFERRED.to_owned()).or_insert(value);
    }
    Ok(schema)
}

async fn load(
    session: &mut Session,
    mut file: FileSnapshot,
    name: &str,
    mode: UploadMode,
    is_dry_run: bool,
) -> Result<StatementOutcome, HttpError> {
    let existing = find(&session.catalog(), name).ok().filter(|_| mode != UploadMode::Create);
    let (schema, table) =
        (infer(&mut file, existing.as_deref()).await?, RelationName::parse(name).quoted());
    let mut notices = inference_notices(&schema);
    run::one(session, "BEGIN", &[]).await?;
    match mode {
        UploadMode::Create => {
            let options =
                if session.catalog().is_upgrading() { String::new() } else { kept_options(&file) };
            run::one(
                session,
                &format!("CREATE TABLE {table} ({}){options}", schema.column_list()),
                &[],
            )
            .await?;
            notices
                .insert(0, Notice::notice(format!("inferred columns: {}", schema.column_list())));
        }
        UploadMode::Replace if !is_dry_run => {
            drop(run::one(session, &format!("DELETE FROM {table}"), &[]).await?)
        }
        UploadMode::Replace | UploadMode::Append => {}
    }
    let relation = find(&session.catalog(), name)?;
    let targets = target_columns(&relation, &schema)?;
    let copy = format!(
        "COPY {table} ({}) FROM STDIN",
        Vec::from_iter(targets.iter().map(|column| ident(&column.name))).join(", ")
    );
    let copy = session
        .run(&run::parse_one(session, &copy)?)
        .await?
        .copy_in
        .ok_or_else(|| Error::internal("COPY asked for no rows"))?;
    file.spec.columns = targets
        .into_iter()
        .zip(schema.columns)
        .map(|(target, (name, _))| ColumnDef { name, ..target })
        .collect();
    file.defaults = eddyline_session::column_defaults(
        &session.catalog(),
        &relation.schema_name,
        &file.spec.columns,
    );
    let empty = RecordBatch::new_empty(schema_of(&file.spec.columns));
    let mut rows = file.rows();
    if is_dry_run {
        let first = rows.try_next().await?.unwrap_or(empty);
        return Ok(StatementOutcome::batch(
            CommandTag::Rows("SELECT"),
            first.slice(0, first.num_rows().min(PREVIEW_ROWS)),
        )
        .with_notices(notices));
    }
    let (count, _) =
        session.copy_in(&copy, futures::stream::iter([Ok(empty)]).chain(rows).boxed()).await?;
    let epoch = run::one(session, "COMMIT", &[]).await?.epoch;
    Ok(StatementOutcome::done(CommandTag::Affected("COPY", count)).at(epoch).with_notices(notices))
}

/// The table's column for each of the file's. A file without names fills them in order.
fn target_columns(table: &Relation, file: &InferredSchema) -> Result<Vec<ColumnDef>, Error> {
    let columns = Vec::from_iter(
        table.columns.iter().filter(|column| !column.hidden && column.generated.is_none()),
    );
    let names = Vec::from_iter(columns.iter().map(|column| column.name.as_str()));
    let is_unnamed =
        file.columns.iter().zip(1..).all(|((name, _), number)| *name == format!("column_{number}"));
    let targets = file.columns.iter().enumerate().map(|(at, (field, _))| {
        let found = match_name(&names, field)
            .or_else(|| names.iter().position(|name| column_name(name) == column_name(field)));
        found
            .or(is_unnamed.then_some(at))
            .and_then(|at| columns.get(at).copied().cloned())
            .ok_or_else(|| crate::body::undefined(table, field))
    });
    targets.collect()
}
