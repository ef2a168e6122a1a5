//! Reads the documents of a search sink back, with a scroll. Only the sink's fields are compared.

use super::actions::{document_id, text};
use super::{SearchClient, mapping};
use crate::sink_target::{KeyTexts, TargetEntry, TargetParams, TargetReader, digest, keyless};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_formats::json_rows::JsonRows;
use eddyline_formats::message::with_trimmed_numbers;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PAGE_DOCUMENTS: usize = 1000;
const SCROLL_LIFETIME: &str = "5m";

pub(super) struct SearchTarget {
    params: TargetParams,
    client: SearchClient,
    /// Those that are still to be read. With `index_column`, the query's rows name them.
    indexes: BTreeSet<String>,
    /// The index that is being read, and its scroll's ID.
    scroll: Option<(String, Value)>,
}

/// Writes a value so that neither the order of members nor the form of a number matters: a server
/// may have parsed the document.
fn canonical(value: &Value, out: &mut String) {
    match value {
        Value::Object(members) => {
            let mut members = Vec::from_iter(members.iter().filter(|(_, of)| !of.is_null()));
            members.sort_by_key(|(name, _)| *name);
            out.push('{');
            for (name, member) in members {
                out.push_str(&format!("{name:?}:"));
                canonical(member, out);
            }
            out.push('}');
        }
        Value::Array(items) => {
            out.push('[');
            items.iter().for_each(|item| canonical(item, out));
            out.push(']');
        }
        Value::Number(number) if number.is_f64() => {
            out.push_str(&format!("{},", number.as_f64().unwrap_or_default()))
        }
        other => out.push_str(&format!("{other},")),
    }
}

/// The inverse of [`document_id`].
fn split_id(id: &str, delimiter: &str) -> KeyTexts {
    let (mut values, mut rest) = (vec![Some(String::new())], id);
    while let Some(mut next) = rest.chars().next() {
        if let Some(after) = rest.strip_prefix(delimiter) {
            values.push(Some(String::new()));
            rest = after;
            continue;
        }
        let is_escape = next == '\\' && rest.len() > 1;
        rest = &rest[usize::from(is_escape)..];
        next = rest.chars().next().unwrap_or(next);
        rest = &rest[next.len_utf8()..];
        match values.last_mut() {
            Some(last) if is_escape && next == 'N' => *last = None,
            Some(Some(last)) => last.push(next),
            _ => {}
        }
    }
    values
}

impl SearchTarget {
    pub fn open(params: TargetParams) -> Result<Self> {
        let client = SearchClient::new(&params.spec)?;
        if !client.spec.has_key {
            return Err(keyless());
        }
        let indexes = client.spec.index.iter().cloned().collect();
        Ok(SearchTarget { params, client, indexes, scroll: None })
    }

    /// An index's name has no slash.
    fn key(&self, index: &str, id: &str) -> Vec<u8> {
        if self.client.spec.index.is_some() { id.into() } else { format!("{index}/{id}").into() }
    }

    fn digest(&self, document: &Value, routing: Option<&str>) -> u64 {
        let mut text = String::new();
        let fields = self.params.spec.columns.iter().filter(|column| column.name != mapping::ID);
        fields.for_each(|column| canonical(&document[&column.name], &mut text));
        digest([Some(text.as_bytes()), routing.map(str::as_bytes)])
    }

    /// `None` if the index does not exist.
    async fn post(
        &self,
        path: &[&str],
        parameters: &[(&str, &str)],
        body: Value,
    ) -> Result<Option<Value>> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into() };
        let response = self.client.send(Method::POST, path, parameters, body).await?;
        let found = response.json();
        if found["error"]["type"] == "index_not_found_exception" {
            return Ok(None);
        }
        if !response.is_success() {
            return Err(self.client.failure(&response));
        }
        if found.is_null()
            || found["timed_out"] == true
            || found["_shards"]["failed"].as_u64() > Some(0)
        {
            return Err(self.client.http.error("not all shards of the index have answered"));
        }
        Ok(Some(found))
    }

    async fn next_page(&mut self) -> Result<Option<(String, Value)>> {
        if let Some((index, id)) = self.scroll.take() {
            let request = json!({ "scroll": SCROLL_LIFETIME, "scroll_id": id });
            let page = self.post(&["_search", "scroll"], &[], request).await?;
            return page
                .map(|page| Some((index, page)))
                .ok_or_else(|| Error::unavailable("the index was deleted"));
        }
        while let Some(index) = self.indexes.pop_first() {
            self.post(&[&index, "_refresh"], &[], Value::Null).await?;
            let parameters = [("scroll", SCROLL_LIFETIME)];
            let request = json!({ "size": PAGE_DOCUMENTS, "sort": ["_doc"] });
            if let Some(page) = self.post(&[&index, "_search"], &parameters, request).await? {
                return Ok(Some((index, page)));
            }
        }
        Ok(None)
    }
}

#[async_trait]
impl TargetReader for SearchTarget {
    async fn expected(
        &mut self,
        rows: &RecordBatch,
        only_keys: bool,
    ) -> Result<Vec<Option<TargetEntry>>> {
        let key = with_trimmed_numbers(&rows.project(&self.params.key)?)?;
        let routing = rows.project(self.client.spec.routing_column.as_slice())?;
        let routing = with_trimmed_numbers(&routing)?;
        let (documents, mut entries) = (JsonRows::new(rows), Vec::new());
        for row in 0..rows.num_rows() {
            let spec = &self.client.spec;
            let own = spec.index_column.and_then(|at| text(rows.column(at), row));
            let own = own.filter(|name| super::actions::is_index_name(name));
            let index = spec.index.as_ref().or(own.as_ref());
            let id = document_id(key.columns(), row, &spec.delimiter).ok();
            let mut document = Vec::new();
            if !only_keys {
                documents.write_object(row, &mut document);
            }
            let routing = routing.columns().first().and_then(|column| text(column, row));
            let document = serde_json::from_slice(&document).unwrap_or_default();
            let digest = self.digest(&document, routing.as_deref().filter(|of| !of.is_empty()));
            entries.push(
                index.zip(id).map(|(index, id)| TargetEntry::row(self.key(index, &id), digest)),
            );
            self.indexes.extend(own.filter(|_| !only_keys));
        }
        Ok(entries)
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let Some((index, mut page)) = self.next_page().await? else { return Ok(None) };
        let hits = page["hits"]["hits"].as_array().map_or(&[][..], Vec::as_slice);
        if hits.iter().any(|hit| hit["_source"].is_null()) {
            return Err(Error::unsupported(format!(
                "index \"{index}\" does not store its documents"
            )));
        }
        let entry = |hit: &Value| {
            let key = self.key(&index, hit["_id"].as_str().unwrap_or_default());
            // An alias may have a routing of its own.
            let is_own = self.client.spec.routing_column.is_some() || hit["_index"] == *index;
            let routing = hit["_routing"].as_str().filter(|_| is_own);
            TargetEntry::row(key, self.digest(&hit["_source"], routing))
        };
        let entries = Vec::from_iter(hits.iter().map(entry));
        let id = page["_scroll_id"].take();
        if entries.is_empty() {
            // It would expire by itself.
            let body = json!({ "scroll_id": id }).to_string().into();
            self.client.request(Method::DELETE, &["_search", "scroll"], body).await.ok();
        } else {
            self.scroll = Some((index, id));
        }
        Ok(Some(entries))
    }

    async fn key_texts(&mut self, key: &[u8]) -> Result<Option<KeyTexts>> {
        let spec = &self.client.spec;
        let id = str::from_utf8(key).ok();
        let id =
            if spec.index.is_some() { id } else { id.and_then(|key| Some(key.split_once('/')?.1)) };
        Ok(id.map(|id| match self.params.key.len() {
            1 => vec![Some(id.to_owned())],
            _ => split_id(id, &spec.delimiter),
        }))
    }

    /// Either name may be an alias.
    async fn is_written_by(
        &mut self,
        _: eddyline_types::ObjectId,
        other: &ConnectorSpec,
    ) -> Result<bool> {
        let (Some(own), Some(other)) = (&self.client.spec.index, other.options.get("index")) else {
            return Ok(true);
        };
        let own = self.client.fields(own).await?.map(|found| found.index);
        // An index that this user may not see is another one.
        let other = self.client.request(Method::GET, &[other, "_mapping"], Vec::new()).await?;
        Ok(own.is_some_and(|own| other.is_success() && !other.json()[own].is_null()))
    }

    fn warnings(&self) -> Vec<String> {
        let warning = "only the indexes that the query's rows name were read";
        Vec::from_iter(self.client.spec.index_column.map(|_| warning.to_owned()))
    }
}
