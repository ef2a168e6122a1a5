//! `POST /v1/tables/{name}/rows`: rows into a table, all of them or none, answered when they are durable.

use crate::app::App;
use crate::description::Inserted;
use crate::failure::Failure;
use crate::objects::{self, Objects};
use crate::query::{RelationName, for_type};
use crate::rows::find;
use actix_web::http::header::CONTENT_TYPE;
use actix_web::{HttpRequest, HttpResponse, web};
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray, StringBuilder};
use arrow::datatypes::{Field, Schema};
use eddyline_protocol::{Relation, RelationKind};
use eddyline_session::Request;
use eddyline_types::value_parse::parse_column;
use eddyline_types::{Error, SqlState};
use serde_json::json;
use std::borrow::Cow;
use std::sync::Arc;

/// Takes a JSON array of objects, NDJSON, CSV with a header, or an Arrow stream, by `Content-Type`.
#[utoipa::path(post, path = "/v1/tables/{name}/rows", operation_id = "insertRows", summary = "Insert rows, all or none; answered when they are durable", description = "", params(("Idempotency-Key" = Option<String>, Header, description = "A request that comes again under its key, within a day, is answered and not done again")),
    request_body(content((Vec<Object> = "application/json"), (String = "application/x-ndjson"), (String = "text/csv"), (String = "application/vnd.apache.arrow.stream"))),
    responses((status = 200, description = "They are durable", body = Inserted)))]
pub(crate) async fn post(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<App>,
) -> Result<HttpResponse, Failure> {
    let key = key(&request)?;
    let kind = request.headers().get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or("application/json");
    let kind = kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let relation = find(&app.frontend.catalog(), &path)?;
    if relation.kind != RelationKind::Table {
        let error = Error::user(SqlState::WRONG_OBJECT_TYPE, format!("\"{}\" is a {}, not a table", relation.name, relation.kind.name()));
        return Err(error.into());
    }
    let body = app.body(&request, payload).await?;
    let slot = app.admit().await?;
    let mut session = app.session(&request, None, vec![])?;
    let name = RelationName::parse(&path);
    let done = app.work(async move {
        let _slot = slot;
        let rows = decode(&kind, &body, &relation)?;
        let columns: Vec<String> = rows.schema().fields().iter().map(|f| f.name().clone()).collect();
        if rows.num_rows() == 0 {
            return Ok((json!({ "rows": 0 }), false));
        }
        if columns.is_empty() {
            return Err(Failure::bad_request("the rows have no columns"));
        }
        let Some(key) = key else {
            let (count, epoch) = session.insert(&name.quoted(), &columns, rows).await?;
            return Ok((json!({ "rows": count, "epoch": epoch.0 }), false));
        };
        let done = session.insert_once(&relation, &columns, rows, Request { key: &key, body: &body }).await?;
        Ok((json!({ "rows": done.rows, "epoch": done.epoch.0 }), done.again))
    });
    let (told, again) = done.await?;
    let mut response = HttpResponse::Ok();
    if again {
        response.insert_header(("idempotency-replayed", "true"));
    }
    Ok(response.json(told))
}

/// What the client calls its request, to send it again if it hears no answer. Some put it in quotes, as the standard's draft does.
fn key(request: &HttpRequest) -> Result<Option<String>, Failure> {
    let Some(value) = request.headers().get("idempotency-key") else { return Ok(None) };
    let key = value.to_str().map_err(|_| Failure::bad_request("the Idempotency-Key is not ASCII"))?;
    Ok(Some(key.trim().trim_matches('"').to_owned()))
}

fn decode(kind: &str, body: &[u8], relation: &Relation) -> Result<RecordBatch, Failure> {
    let text = || std::str::from_utf8(body).map_err(|_| Failure::bad_request("the request's body is not UTF-8"));
    match kind {
        // What curl says without being told is taken as JSON, too.
        "" | "application/json" | "application/x-www-form-urlencoded" => {
            let mut rows = Objects::new(relation);
            rows.read_array(body)?;
            from_texts(relation, rows.finish())
        }
        "application/x-ndjson" | "application/ndjson" | "application/jsonl" => {
            let mut rows = Objects::new(relation);
            rows.read_lines(text()?)?;
            from_texts(relation, rows.finish())
        }
        "text/csv" => from_csv(text()?, relation),
        "application/vnd.apache.arrow.stream" => {
            crate::arrow_stream::read(body).map_err(|e| Failure::bad_request(format!("the request's body is no Arrow stream: {e}")))
        }
        other => {
            let error = Error::user(SqlState::INVALID_PARAMETER_VALUE, format!("rows cannot be read as \"{other}\""))
                .with_hint("Use application/json, application/x-ndjson, text/csv or application/vnd.apache.arrow.stream.");
            Err(Failure { status: Some(actix_web::http::StatusCode::UNSUPPORTED_MEDIA_TYPE), ..error.into() })
        }
    }
}

fn from_csv(text: &str, relation: &Relation) -> Result<RecordBatch, Failure> {
    let visible = |name: String| {
        let found = relation.columns.iter().position(|c| c.name == name && !c.hidden);
        found.ok_or_else(|| objects::undefined(relation, &name))
    };
    let mut columns: Option<Vec<(usize, StringBuilder)>> = None;
    let mut rows = 0;
    eddyline_formats::csv::each_record(text, |record| {
        let Some(columns) = &mut columns else {
            let names = record.into_iter().map(Option::unwrap_or_default);
            columns = Some(names.map(|name| Ok((visible(name)?, StringBuilder::new()))).collect::<Result<_, Failure>>()?);
            return Ok(());
        };
        rows += 1;
        if record.len() != columns.len() {
            let message = format!("row {rows} has {} fields, the header {}", record.len(), columns.len());
            return Err(Failure::from(Error::user(SqlState::BAD_COPY_FORMAT, message)));
        }
        columns.iter_mut().zip(record).for_each(|((_, texts), field)| texts.append_option(field));
        Ok(())
    })?;
    let columns = columns.into_iter().flatten().map(|(at, mut texts)| (at, texts.finish()));
    from_texts(relation, (columns.collect(), rows))
}

fn from_texts(relation: &Relation, (columns, rows): (Vec<(usize, StringArray)>, usize)) -> Result<RecordBatch, Failure> {
    let mut fields = vec![];
    let mut arrays: Vec<ArrayRef> = vec![];
    for (at, texts) in columns {
        let column = &relation.columns[at];
        let texts: Vec<Option<Cow<'_, str>>> = texts.iter().map(|text| text.map(|text| for_type(&column.data_type, text))).collect();
        let refs: Vec<Option<&str>> = texts.iter().map(Option::as_deref).collect();
        let array = parse_column(&column.data_type, &refs).map_err(|e| {
            // One value after another finds the row to name; it is only done for rows that are refused.
            let row = refs.iter().position(|text| parse_column(&column.data_type, &[*text]).is_err()).map_or(0, |n| n + 1);
            e.context(format_args!("row {row}, column \"{}\"", column.name))
        })?;
        fields.push(Field::new(&column.name, column.data_type.clone(), true));
        arrays.push(array);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options).map_err(Error::from)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::array::{Array, AsArray};
    use arrow::datatypes::{DataType, Int64Type};
    use eddyline_protocol::ColumnDef;

    fn table() -> Relation {
        let mut hidden = ColumnDef::new("_row_id", DataType::Int64);
        hidden.hidden = true;
        Relation {
            id: eddyline_types::ObjectId(1),
            schema_name: "public".into(),
            name: "t".into(),
            kind: RelationKind::Table,
            columns: vec![hidden, ColumnDef::new("id", DataType::Int64), ColumnDef::new("name", DataType::Utf8)],
            key: vec![0],
            append_only: false,
            spec: None,
            definition: String::new(),
            query: None,
            depends_on: vec![],
            table: None,
            owner: "root".into(),
            created_ms: 0,
            sequence: None,
            function: None,
            index: None,
            subscription: None,
            needs_migration: false,
        }
    }

    #[test]
    fn rows_are_read_in_every_format() {
        let check = |kind: &str, body: &str| {
            let batch = decode(kind, body.as_bytes(), &table()).unwrap();
            assert_eq!(batch.column(0).as_primitive::<Int64Type>().values(), &[1, 2], "{kind}");
            let names = batch.column(1).as_string::<i32>();
            assert!(names.value(0) == "a, b" && names.is_null(1), "{kind}");
        };
        check("application/json", r#"[{"id":1,"name":"a, b"},{"id":"2","name":null}]"#);
        let answer = r#"{"tag":"SELECT 2","columns":[{"name":"id","type":"bigint"},"name"],"rows":[[1,"a, b"],["2",null]],"epoch":7}"#;
        check("application/json", answer);
        check("application/x-ndjson", "{\"id\":1,\"name\":\"a, b\"}\n\n{\"id\":2}\n");
        check("text/csv", "id,name\r\n1,\"a, b\"\r\n2,\r\n");
    }

    #[test]
    fn bad_rows_are_named() {
        for (kind, body, code, part) in [
            ("application/json", "{}", "22023", "rows"),
            ("application/json", r#"{"columns":["id"],"rows":[[1,2]]}"#, "22023", "row 1 has 2 values"),
            ("application/json", r#"{"rows":[[1]],"columns":["id"]}"#, "22023", "before"),
            ("application/json", r#"{"columns":["nope"],"rows":[[1]]}"#, "42703", "\"nope\""),
            ("application/json", "[1]", "22023", "expected"),
            ("application/json", "[{\"id\":", "22P02", "EOF"),
            ("application/json", r#"[{"nope":1}]"#, "42703", "\"nope\""),
            ("application/json", r#"[{"_row_id":1}]"#, "42703", "\"_row_id\""),
            ("application/json", r#"[{"id":1},{"id":"x"}]"#, "22P02", "row 2, column \"id\""),
            ("application/x-ndjson", "{\"id\":1}\nx\n", "22P02", "line 2"),
            ("text/csv", "id,name\n1\n", "22P04", "row 1"),
            ("application/vnd.apache.arrow.stream", "garbage", "22023", "Arrow"),
            ("image/png", "", "22023", "image/png"),
        ] {
            let failure = decode(kind, body.as_bytes(), &table()).unwrap_err();
            assert_eq!(failure.error.sqlstate().0, code, "{body}: {failure}");
            assert!(failure.to_string().contains(part), "{body}: {failure}");
        }
    }
}
