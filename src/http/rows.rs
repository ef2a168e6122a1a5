//! Rows of a relation: filtered by equality, or looked up by key.

use crate::app::HttpState;
use crate::body::undefined;
use crate::etag::RelationEtag;
use crate::failure::HttpError;
use crate::format::{
    JsonResponse, JsonRowLayout, ResponseFormat, epoch_members, notices_member, result_json, stream,
};
use crate::openapi::StatementResult;
use crate::page::{NextPage, PageRequest};
use crate::query::{self, RelationName, ident};
use crate::run;
use actix_web::http::header::{HeaderValue, LINK};
use actix_web::{HttpRequest, HttpResponse, web};
use arrow::array::ArrayRef;
use eddyline_formats::json_rows::{self, JsonRows};
use eddyline_protocol::{Catalog, Relation};
use eddyline_session::{CommandTag, StatementOutcome, has_lookup};
use eddyline_types::value_parse::parse_column;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, SqlState};
use futures::StreamExt;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum keys per lookup.
const MAX_KEYS: usize = 1000;

/// The relation of a path.
pub(crate) fn find(catalog: &Catalog, name: &str) -> Result<Arc<Relation>, HttpError> {
    let RelationName { schema, name: relation } = RelationName::parse(name);
    catalog.find(&schema, &relation).cloned().ok_or_else(|| {
        Error::user(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist")).into()
    })
}

/// `GET /v1/views/{name}/rows?col=value&n[gt]=5&order=-n&columns=a,b&limit=10`; `after` selects the
/// next page.
#[utoipa::path(get, path = "/v1/{views|tables}/{name}/rows", operation_id = "get*Rows", summary = "Get rows of a *; other parameters are filters", description = "", params(
    ("columns" = Option<String>, Query, description = "Comma-separated columns to return; default: all"),
    ("order" = Option<String>, Query, description = "Comma-separated sort columns; -name sorts descending"),
    ("limit" = Option<usize>, Query, description = "Maximum rows; default: 1000 for JSON, unlimited for other formats"),
    ("after" = Option<String>, Query, description = "The `next` token of the previous page"),
    ("as_of" = Option<String>, Query, description = "Read the rows as of an epoch or a timestamp"),
    ("shape" = Option<JsonRowLayout>, Query, description = "Layout of rows in JSON"),
    ("filter" = Option<HashMap<String, String>>, Query, description = "column=value, or column[comparison]=value with eq, ne, lt, lte, gt, gte, like, ilike, in (a,b), is (null, not_null, true, false)"),
    ("If-None-Match" = Option<String>, Header, description = "`ETag` of the rows that the client has")
), responses((status = 200, description = "The rows", content((StatementResult = "application/json"), (String = "application/x-ndjson"), (String = "text/csv"), (String = "application/vnd.apache.arrow.stream"))), (status = 304, description = "Not modified")))]
pub(crate) async fn get(
    request: HttpRequest,
    path: web::Path<String>,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let format = ResponseFormat::of(&request)?;
    let name = RelationName::parse(&path);
    let relation = find(&app.catalog(&request), &path)?;
    let versions = RelationEtag::of(&app, &request, &relation);
    if let Some(answer) = versions.known(&app, &request, &relation).await? {
        return Ok(answer);
    }
    if format == ResponseFormat::Json
        && let Some(answer) = find_one(&app, &request, &relation, &versions).await?
    {
        return Ok(answer);
    }
    let mut page = PageRequest::new(
        &relation,
        &crate::database::other_parameters(&request),
        format == ResponseFormat::Json,
    )?;
    let slot = app.admit(&request).await?;
    let mut session = app.session(&request, None, vec![])?;
    if format == ResponseFormat::Json {
        let max_bytes = app.options.max_json_bytes;
        let answer = app.work(async move {
            let _slot = slot;
            loop {
                let (sql, parameters) = page.statement(&name);
                let (outcome, next) =
                    page.take(run::one(&mut session, &sql, &parameters).await?)?;
                let epoch = outcome.epoch;
                let mut answer = JsonResponse::new(session.account());
                result_json(outcome, page.shape, max_bytes, &mut answer).await?;
                match next() {
                    NextPage::Nothing => return Ok((answer, None, epoch)),
                    NextPage::InOrder => page.put_in_order(),
                    NextPage::At(place) => {
                        let next = place.text();
                        answer.add("next", &next);
                        return Ok((answer, Some(next), epoch));
                    }
                }
            }
        });
        let (answer, next, epoch) = answer.await?;
        let mut response = answer.response();
        versions.mark(&mut response, epoch);
        if let Some(link) = next.and_then(|next| link(&request, &next)) {
            response.headers_mut().insert(LINK, link);
        }
        return Ok(response);
    }
    let streamed = app.work(async move {
        let (sql, parameters) = page.statement(&name);
        let (outcome, _) = page.take(run::one(&mut session, &sql, &parameters).await?)?;
        stream(format, outcome, session, slot).await
    });
    let streamed = streamed.await?;
    let epoch = streamed.epoch;
    let mut response = streamed.response();
    versions.mark(&mut response, epoch);
    Ok(response)
}

/// The `Link` header for the next page.
fn link(request: &HttpRequest, next: &str) -> Option<HeaderValue> {
    let others = request
        .query_string()
        .split('&')
        .filter(|pair| !pair.is_empty() && !pair.starts_with("after="));
    let query: Vec<&str> = others.collect();
    let query = if query.is_empty() { String::new() } else { format!("{}&", query.join("&")) };
    HeaderValue::from_str(&format!("<{}?{query}after={next}>; rel=\"next\"", request.path())).ok()
}

/// The body of a lookup.
#[derive(Debug, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"keys": [[42], [43]]})))]
pub(crate) struct LookupRequest {
    keys: Vec<Vec<Value>>,
    columns: Option<Vec<String>>,
}

/// `POST /v1/views/{name}/lookup`: the row of each key in the order asked, `null` for a missing
/// one, all at one epoch.
#[utoipa::path(post, path = "/v1/{views|tables}/{name}/lookup", operation_id = "find*Rows", summary = "Look up rows of a * by key, in request order, with null for a missing key", description = "", request_body = LookupRequest, responses((status = 200, description = "The rows, read at one epoch", body = StatementResult)))]
pub(crate) async fn lookup(
    request: HttpRequest,
    path: web::Path<String>,
    payload: web::Payload,
    app: web::Data<HttpState>,
) -> Result<HttpResponse, HttpError> {
    let asked: LookupRequest = query::body(&app.body(&request, payload).await?)?;
    let relation = find(&app.catalog(&request), &path)?;
    if has_lookup(&relation) {
        return find_all(&app, &request, relation, asked).await;
    }
    let lookup = LookupQuery::new(&relation, &asked)?;
    let sql = lookup.sql(&RelationName::parse(&path), asked.columns.as_deref());
    let slot = app.admit(&request).await?;
    let mut session = app.session(&request, None, vec![])?;
    let answer = app.work(async move {
        let _slot = slot;
        let mut outcome = run::one(&mut session, &sql, &lookup.parameters).await?;
        let schema = outcome
            .schema
            .clone()
            .ok_or_else(|| Error::internal("a lookup returned no columns"))?;
        let width = lookup.width;
        let visible: Vec<usize> = (width..schema.fields().len()).collect();
        let mut found: HashMap<Vec<Vec<u8>>, Vec<u8>> = HashMap::new();
        while let Some(batch) = outcome.rows.next().await {
            let batch = batch?;
            let keys: Vec<TextColumn> =
                batch.columns()[..width].iter().map(|c| TextColumn::new(c.as_ref())).collect();
            let shown = batch.project(&visible).map_err(Error::from)?;
            let rows = JsonRows::new(&shown);
            for row in 0..batch.num_rows() {
                let key = keys.iter().map(|k| k.text(row).into_bytes()).collect();
                let mut text = vec![];
                rows.write_array(row, &mut text);
                found.insert(key, text);
            }
        }
        let shown = Arc::new(schema.project(&visible).map_err(Error::from)?);
        let mut out =
            format!("{{\"columns\":{},\"rows\":[", json_rows::columns(&shown)).into_bytes();
        for (i, key) in lookup.keys.iter().enumerate() {
            if i > 0 {
                out.push(b',');
            }
            out.extend_from_slice(found.get(key).map_or(&b"null"[..], Vec::as_slice));
        }
        let epoch = outcome.epoch.map(epoch_members).unwrap_or_default();
        out.extend_from_slice(format!("]{epoch}{}}}", notices_member(&outcome.notices)).as_bytes());
        Ok(out)
    });
    Ok(HttpResponse::Ok().content_type("application/json").body(answer.await?))
}

/// Resolves column names; `None` means all visible columns.
fn positions(relation: &Relation, names: Option<&[String]>) -> Result<Vec<usize>, HttpError> {
    let seen = relation.columns.iter().enumerate().filter(|(_, column)| !column.hidden);
    let seen: Vec<(usize, &str)> = seen.map(|(i, column)| (i, column.name.as_str())).collect();
    let Some(names) = names else { return Ok(seen.into_iter().map(|(i, _)| i).collect()) };
    let place = |name: &String| {
        seen.iter()
            .find(|(_, n)| n == name)
            .map(|(i, _)| *i)
            .ok_or_else(|| undefined(relation, name).into())
    };
    names.iter().map(place).collect()
}

/// A key column's values in its type.
fn key_values(
    relation: &Relation,
    at: usize,
    texts: &[Option<&str>],
) -> Result<ArrayRef, HttpError> {
    let column = &relation.columns[relation.key[at]];
    Ok(parse_column(&column.ty.data_type, texts)
        .map_err(|e| e.context(format_args!("key column \"{}\"", column.name)))?)
}

/// Looks up all keys in one read. The relation must be stored by its key.
async fn find_all(
    app: &HttpState,
    request: &HttpRequest,
    relation: Arc<Relation>,
    asked: LookupRequest,
) -> Result<HttpResponse, HttpError> {
    check_keys(&relation, &asked)?;
    let columns = positions(&relation, asked.columns.as_deref())?;
    let mut key = vec![];
    for at in 0..relation.key.len() {
        let texts: Vec<Option<String>> =
            asked.keys.iter().map(|given| query::scalar_text(&given[at])).collect();
        key.push(key_values(
            &relation,
            at,
            &texts.iter().map(Option::as_deref).collect::<Vec<_>>(),
        )?);
    }
    let count = asked.keys.len();
    let slot = app.admit(request).await?;
    let mut session = app.session(request, None, vec![])?;
    let answer = app.work(async move {
        let _slot = slot;
        let found = session.lookup(&relation, &key, &columns).await?;
        let found = found
            .ok_or_else(|| Error::internal("storage key does not match the relation's key"))?;
        let rows = JsonRows::new(&found.rows);
        let mut out =
            format!("{{\"columns\":{},\"rows\":[", json_rows::columns(found.rows.schema_ref()))
                .into_bytes();
        let mut places = found.places.iter().enumerate().peekable();
        for place in 0..count {
            if place > 0 {
                out.push(b',');
            }
            match places.next_if(|(_, found)| **found == place) {
                Some((row, _)) => rows.write_array(row, &mut out),
                None => out.extend_from_slice(b"null"),
            }
        }
        let epoch = found.epoch.map(epoch_members).unwrap_or_default();
        out.extend_from_slice(format!("]{epoch}{}}}", notices_member(&found.notices)).as_bytes());
        Ok(out)
    });
    Ok(HttpResponse::Ok().content_type("application/json").body(answer.await?))
}

/// Fast path for a page request that selects a single key.
async fn find_one(
    app: &HttpState,
    request: &HttpRequest,
    relation: &Arc<Relation>,
    versions: &RelationEtag,
) -> Result<Option<HttpResponse>, HttpError> {
    if !has_lookup(relation) {
        return Ok(None);
    }
    let mut pairs = query::pairs(&crate::database::other_parameters(request))?;
    let mut key = vec![];
    for (at, column) in relation.key.iter().enumerate() {
        match pairs.iter().position(|(name, _)| *name == relation.columns[*column].name) {
            Some(pair) => key.push(key_values(relation, at, &[Some(&pairs.remove(pair).1)])?),
            None => return Ok(None),
        }
    }
    if !pairs.is_empty() {
        return Ok(None);
    }
    let columns = positions(relation, None)?;
    let slot = app.admit(request).await?;
    let mut session = app.session(request, None, vec![])?;
    let (relation, max_bytes) = (relation.clone(), app.options.max_json_bytes);
    let answer = app.work(async move {
        let _slot = slot;
        let Some(found) = session.lookup(&relation, &key, &columns).await? else { return Ok(None) };
        let mut answer = JsonResponse::new(session.account());
        result_json(
            StatementOutcome::batch(CommandTag::Rows("SELECT"), found.rows)
                .at(found.epoch)
                .with_notices(found.notices),
            JsonRowLayout::Arrays,
            max_bytes,
            &mut answer,
        )
        .await?;
        Ok(Some((answer, found.epoch)))
    });
    Ok(answer.await?.map(|(answer, epoch)| {
        let mut response = answer.response();
        versions.mark(&mut response, epoch);
        response
    }))
}

fn check_keys(relation: &Relation, asked: &LookupRequest) -> Result<(), HttpError> {
    if asked.keys.len() > MAX_KEYS {
        return Err(Error::user(
            SqlState::LIMIT_EXCEEDED,
            format!("more than {MAX_KEYS} keys in one lookup"),
        )
        .into());
    }
    let names: Vec<&str> =
        relation.key.iter().map(|c| relation.columns[*c].name.as_str()).collect();
    match asked.keys.iter().position(|given| given.len() != names.len()) {
        None => Ok(()),
        Some(n) => Err(HttpError::bad_request(format!(
            "key {} has {} values; the key of \"{}\" is ({})",
            n + 1,
            asked.keys[n].len(),
            relation.name,
            names.join(", ")
        ))),
    }
}

/// The keys of a lookup, in canonical text form.
struct LookupQuery {
    key_columns: Vec<String>,
    width: usize,
    keys: Vec<Vec<Vec<u8>>>,
    /// By key column, its distinct values: the parameters, in order.
    values: Vec<usize>,
    parameters: Vec<Option<String>>,
}

impl LookupQuery {
    fn new(relation: &Relation, asked: &LookupRequest) -> Result<Self, HttpError> {
        let key: Vec<_> = relation.key.iter().map(|&i| &relation.columns[i]).collect();
        if key.is_empty() || key.iter().any(|c| c.hidden) {
            let error = Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("\"{}\" has no key of its own columns to look up", relation.name),
            );
            return Err(error.with_hint("Use .../rows with filters.").into());
        }
        check_keys(relation, asked)?;
        let width = key.len();
        let mut keys = vec![vec![]; asked.keys.len()];
        let (mut parameters, mut values) = (vec![], vec![]);
        for (at, column) in key.iter().enumerate() {
            let mut texts = vec![];
            for given in &asked.keys {
                texts.push(query::scalar_text(&given[at]));
            }
            let refs: Vec<Option<&str>> = texts.iter().map(Option::as_deref).collect();
            let array = parse_column(&column.ty.data_type, &refs)
                .map_err(|e| e.context(format_args!("key column \"{}\"", column.name)))?;
            let shown = TextColumn::new(array.as_ref());
            let mut distinct = std::collections::BTreeSet::new();
            for (n, text) in texts.into_iter().enumerate() {
                // NULL matches no row, so encode it as invalid UTF-8.
                let canonical =
                    if text.is_some() { shown.text(n).into_bytes() } else { vec![0xff] };
                if text.is_some() {
                    distinct.insert(shown.text(n));
                }
                keys[n].push(canonical);
            }
            values.push(distinct.len());
            parameters.extend(distinct.into_iter().map(Some));
        }
        Ok(LookupQuery {
            key_columns: key.iter().map(|c| c.name.clone()).collect(),
            width,
            keys,
            values,
            parameters,
        })
    }

    /// A query with one list of values per key column. For a composite key it returns a superset,
    /// which is filtered afterwards.
    fn sql(&self, name: &RelationName, columns: Option<&[String]>) -> String {
        let mut next = 0;
        let conditions: Vec<String> = self
            .key_columns
            .iter()
            .zip(&self.values)
            .map(|(column, count)| {
                let places: Vec<String> =
                    (next + 1..=next + count).map(|i| format!("${i}")).collect();
                next += count;
                if places.is_empty() {
                    "false".to_owned()
                } else {
                    format!("{} IN ({})", ident(column), places.join(", "))
                }
            })
            .collect();
        let keys: Vec<String> = self
            .key_columns
            .iter()
            .enumerate()
            .map(|(i, c)| format!("{} AS \"key {i}\"", ident(c)))
            .collect();
        let shown = match columns {
            None => "*".to_owned(),
            Some(list) => list.iter().map(|c| ident(c)).collect::<Vec<_>>().join(", "),
        };
        format!(
            "SELECT {}, {shown} FROM {} WHERE {}",
            keys.join(", "),
            name.quoted(),
            conditions.join(" AND ")
        )
    }
}

/// A list of objects from a query over the system catalog.
pub(crate) async fn objects(
    app: &HttpState,
    request: &HttpRequest,
    sql: String,
    parameters: Vec<Option<String>>,
) -> Result<Vec<Value>, HttpError> {
    let slot = app.admit(request).await?;
    let mut session = app.session(request, None, vec![])?;
    let max_bytes = app.options.max_json_bytes;
    let body = app
        .work(async move {
            let _slot = slot;
            let outcome = run::one(&mut session, &sql, &parameters).await?;
            let mut answer = JsonResponse::new(session.account());
            result_json(outcome, JsonRowLayout::Objects, max_bytes, &mut answer).await?;
            Ok(answer)
        })
        .await?;
    let mut value: Value = serde_json::from_slice(body.as_ref())
        .map_err(|e| Error::internal(format!("could not parse generated JSON: {e}")))?;
    match value["rows"].take() {
        Value::Array(rows) => Ok(rows.into_iter().map(crate::format::with_epoch_strings).collect()),
        _ => Ok(vec![json!({})]),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use arrow::datatypes::DataType;
    use eddyline_protocol::ColumnDef;

    pub(crate) fn relation() -> Relation {
        Relation {
            id: eddyline_types::ObjectId(1),
            schema_name: "public".into(),
            name: "v".into(),
            body: eddyline_protocol::RelationBody::MaterializedView("SELECT 1".into()),
            columns: vec![
                ColumnDef::new("a", DataType::Int32),
                ColumnDef::new("b", DataType::Utf8),
                ColumnDef::new("n", DataType::Int64),
            ],
            key: vec![0, 1],
            append_only: false,
            definition: String::new(),
            depends_on: vec![],
            table: None,
            owner: "root".into(),
            created_ms: 0,
            needs_migration: false,
            inputs: Vec::new(),
            time: Default::default(),
            rules: Default::default(),
        }
    }

    #[test]
    fn lookups_become_one_query() {
        let asked = LookupRequest {
            keys: vec![vec![json!("01"), json!("x")], vec![json!(2), json!(null)]],
            columns: Some(vec!["n".into()]),
        };
        let lookup = LookupQuery::new(&relation(), &asked).unwrap();
        assert_eq!(lookup.keys[0], [b"1".to_vec(), b"x".to_vec()]);
        assert_eq!(lookup.parameters, [Some("1".into()), Some("2".into()), Some("x".into())]);
        let wanted = "SELECT \"a\" AS \"key 0\", \"b\" AS \"key 1\", \"n\" FROM \"public\".\"v\" \
                      WHERE \"a\" IN ($1, $2) AND \"b\" IN ($3)";
        assert_eq!(lookup.sql(&RelationName::parse("v"), asked.columns.as_deref()), wanted);
        let short = LookupRequest { keys: vec![vec![json!(1)]], columns: None };
        assert!(
            LookupQuery::new(&relation(), &short).err().unwrap().to_string().contains("(a, b)")
        );
        let wrong = LookupRequest { keys: vec![vec![json!("one"), json!("x")]], columns: None };
        assert!(
            LookupQuery::new(&relation(), &wrong)
                .err()
                .unwrap()
                .to_string()
                .contains("key column \"a\"")
        );
        let mut hidden = relation();
        hidden.columns[0].hidden = true;
        assert_eq!(
            LookupQuery::new(&hidden, &short).err().unwrap().error.sqlstate(),
            SqlState::WRONG_OBJECT_TYPE
        );
    }
}
