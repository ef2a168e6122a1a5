//! Reads the keys of a Redis sink back: those that match its key template.

use super::RedisSpec;
use super::client::{RedisClient, command};
use super::layout::{RedisTemplate, RedisValueLayout};
use crate::sink_target::{
    KeyTexts, TargetEntry, TargetParams, TargetReader, digest, texts_of, texts_of_object,
};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result};
use redis::Value;
use std::collections::BTreeMap;

const SCAN_KEYS: &[u8] = b"1000";
/// Between the key and the field of an entry.
const FIELD_SEPARATOR: &[u8] = b"\0\0";

pub(super) struct RedisTarget {
    params: TargetParams,
    spec: RedisSpec,
    client: RedisClient,
    /// The nodes that are still to be read, each with its cursor.
    scans: Option<Vec<(Option<String>, Vec<u8>)>>,
}

fn hash_digest(fields: &BTreeMap<Vec<u8>, Vec<u8>>) -> u64 {
    digest(fields.iter().flat_map(|(name, value)| [Some(&**name), Some(&**value)]))
}

/// SCAN may return a key twice, so each entry replaces an earlier one.
fn found(key: Vec<u8>, digest: u64) -> TargetEntry {
    TargetEntry { partition: Some(0), ..TargetEntry::row(key, digest) }
}

impl RedisTarget {
    pub async fn open(params: TargetParams) -> Result<Self> {
        let spec = RedisSpec::parse(&params.spec)?;
        if spec.ttl.is_some() {
            return Err(Error::unsupported("VERIFY SINK is not supported with option \"ttl\"")
                .with_detail("An expired key cannot be told from a missing one."));
        }
        let client = RedisClient::connect(&spec.address, "").await?;
        Ok(RedisTarget { params, spec, client, scans: None })
    }

    fn is_json_key(&self) -> bool {
        matches!(self.spec.key, RedisTemplate::Json(_))
    }

    /// The text of each key column in a rendered template.
    fn columns_in(
        &self,
        template: &RedisTemplate,
        rendered: &[u8],
    ) -> Option<Vec<(usize, Option<String>)>> {
        match template {
            RedisTemplate::Json(_) => Some(
                self.params
                    .key
                    .iter()
                    .copied()
                    .zip(texts_of_object(rendered, &self.params)?)
                    .collect(),
            ),
            RedisTemplate::Text(_) => template.split(str::from_utf8(rendered).ok()?),
        }
    }

    /// Whether the sink could have written a key. A database may have the keys of many
    /// applications.
    fn is_own(&self, key: &[u8]) -> bool {
        let fits = |(at, text): &(usize, Option<String>)| {
            let of = &self.params.spec.columns[*at].ty.data_type;
            eddyline_types::value_parse::parse_column(of, &[text.as_deref()]).is_ok()
        };
        !key.starts_with(super::POSITION_PREFIX.as_bytes())
            && (self.is_json_key()
                || self.columns_in(&self.spec.key, key).is_some_and(|all| all.iter().all(fits)))
    }

    fn entries_of(&self, key: Vec<u8>, reply: Value) -> Vec<TargetEntry> {
        let fields = |reply| {
            redis::from_redis_value::<BTreeMap<Vec<u8>, Vec<u8>>>(reply).unwrap_or_default()
        };
        match (&self.spec.value, reply) {
            (_, Value::Nil) => Vec::new(),
            (RedisValueLayout::String(_), Value::BulkString(value)) => {
                vec![found(key, digest([Some(&*value)]))]
            }
            (RedisValueLayout::Hash, reply @ (Value::Array(_) | Value::Map(_))) => {
                let fields = fields(reply);
                Vec::from_iter((!fields.is_empty()).then(|| found(key, hash_digest(&fields))))
            }
            (RedisValueLayout::Field(..), reply) => {
                let entry = |(name, value): (Vec<u8>, Vec<u8>)| {
                    found([&key, FIELD_SEPARATOR, &name].concat(), digest([Some(&*value)]))
                };
                fields(reply).into_iter().map(entry).collect()
            }
            // It has another type.
            _ => vec![found(key, 0)],
        }
    }
}

#[async_trait]
impl TargetReader for RedisTarget {
    async fn expected(&mut self, rows: &RecordBatch, _: bool) -> Result<Vec<Option<TargetEntry>>> {
        let mut keys = self.spec.key.render(rows)?;
        let digests =
            |values: Vec<Vec<u8>>| Vec::from_iter(values.iter().map(|of| digest([Some(&**of)])));
        let digests = match &self.spec.value {
            RedisValueLayout::String(value) => digests(value.render(rows)?),
            RedisValueLayout::Field(field, value) => {
                for (key, field) in keys.iter_mut().zip(field.render(rows)?) {
                    key.extend([FIELD_SEPARATOR, &field].concat());
                }
                digests(value.render(rows)?)
            }
            RedisValueLayout::Hash => Vec::from_iter((0..rows.num_rows()).map(|row| {
                let fields = self.spec.columns.iter().zip(texts_of(rows, row));
                hash_digest(
                    &fields
                        .filter_map(|(name, text)| Some((name.clone().into(), text?.into())))
                        .collect(),
                )
            })),
        };
        Ok(keys.into_iter().zip(digests).map(|(key, of)| Some(TargetEntry::row(key, of))).collect())
    }

    async fn next(&mut self) -> Result<Option<Vec<TargetEntry>>> {
        let mut scans = match self.scans.take() {
            Some(scans) => scans,
            None => self
                .client
                .primaries()
                .await?
                .into_iter()
                .map(|node| (node, b"0".to_vec()))
                .collect(),
        };
        let Some((node, cursor)) = scans.pop() else { return Ok(None) };
        let pattern = self.spec.key.pattern(&self.spec.columns);
        let scan = command(&[b"SCAN", &cursor, b"MATCH", pattern.as_bytes(), b"COUNT", SCAN_KEYS]);
        let (cursor, mut keys): (Vec<u8>, Vec<Vec<u8>>) =
            self.client.ask(node.as_deref(), scan).await?;
        scans.extend((cursor != b"0").then_some((node, cursor)));
        self.scans = Some(scans);
        keys.retain(|key| self.is_own(key));
        let read: &[u8] =
            if let RedisValueLayout::String(_) = self.spec.value { b"GET" } else { b"HGETALL" };
        let replies =
            self.client.values(keys.iter().map(|key| command(&[read, key])).collect()).await?;
        Ok(Some(
            keys.into_iter().zip(replies).flat_map(|(key, of)| self.entries_of(key, of)).collect(),
        ))
    }

    /// Any text can follow the start of a template.
    async fn is_written_by(
        &mut self,
        _: eddyline_types::ObjectId,
        other: &ConnectorSpec,
    ) -> Result<bool> {
        let [own, other] = [&self.params.spec, other].map(|spec| {
            let Some(template) = spec.encode_options.get("key_format") else { return "{" };
            template.split(['{', '\\']).next().unwrap_or_default()
        });
        Ok(own.starts_with(other) || other.starts_with(own))
    }

    async fn key_texts(&mut self, key: &[u8]) -> Result<Option<KeyTexts>> {
        let columns = match (&self.spec.value, memchr::memmem::find(key, FIELD_SEPARATOR)) {
            (RedisValueLayout::Field(field, _), Some(at)) => {
                let own = self.columns_in(field, &key[at + FIELD_SEPARATOR.len()..]);
                self.columns_in(&self.spec.key, &key[..at])
                    .zip(own)
                    .map(|(key, field)| [key, field].concat())
            }
            _ => self.columns_in(&self.spec.key, key),
        };
        let columns = BTreeMap::from_iter(columns.into_iter().flatten());
        Ok(self.params.key.iter().map(|at| columns.get(at).cloned()).collect())
    }
}
