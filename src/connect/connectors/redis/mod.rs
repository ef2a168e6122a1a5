//! The Redis sink.
//!
//! Each batch is one MULTI, which also stores the sink's position in a separate key. WATCH on that
//! key fences replaced writers. After an EXEC with an unknown outcome, the position is read back
//! before anything is sent.
//!
//! A cluster has no transaction across slots. There each key has its own MULTI, and the position
//! follows the batch. It is stored in many slots, because each node may lose writes by itself. The
//! lowest copy counts.

mod client;
mod fencing;
mod layout;
mod target;

use super::entry::{Connector, EMPTY_CONNECTOR, SinkConnector};
use crate::guarantee::{Inspection, PeerCheck};
use crate::options::{OptionReader, invalid};
use crate::sink::{SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, planner_options};
use arrow::array::Array;
use async_trait::async_trait;
use client::{RedisAddress, RedisClient, command};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::Caveat;
use eddyline_protocol::plan::change;
use eddyline_types::value_text::TextColumn;
use eddyline_types::{Error, Result, SqlState};
use layout::{RedisTemplate, RedisValueLayout};
use redis::{Pipeline, Value};
use std::collections::BTreeMap;
use std::time::Duration;

const POSITION_PREFIX: &str = "eddyline:sink:";
/// Batches are small because MULTI blocks all other clients.
const BATCH_ROWS: usize = 1000;
/// Enough for each of ten primaries to have one, in 99 % of sinks.
const CLUSTER_POSITION_COPIES: usize = 64;
/// A century. Redis fails on an expiry beyond 64 bits, in the middle of a batch.
const MAX_TTL: Duration = Duration::from_secs(100 * 366 * 86_400);

/// The settings of a sink.
pub(crate) struct RedisSpec {
    address: RedisAddress,
    key: RedisTemplate,
    value: RedisValueLayout,
    /// Milliseconds from a key's last change to its expiry.
    ttl: Option<String>,
    columns: Vec<String>,
}

impl RedisSpec {
    /// Reads and checks the options.
    pub fn parse(spec: &ConnectorSpec) -> Result<Self> {
        let mut options = OptionReader::new(&spec.options);
        planner_options(&mut options);
        let address = RedisAddress::parse(&mut options)?;
        let (key, value) = layout::parse(
            spec,
            options.required("primary_key", "the columns that make the key of a row")?,
        )?;
        let ttl = match (options.text("ttl"), options.duration("ttl", Duration::ZERO)?) {
            (Some(given), ttl) if ttl.as_millis() == 0 || ttl > MAX_TTL => {
                return Err(invalid("ttl", given, "between '1ms' and '100 years'"));
            }
            (given, ttl) => given.map(|_| ttl.as_millis().to_string()),
        };
        options.finish("connector \"redis\"")?;
        Ok(RedisSpec {
            address,
            key,
            value,
            ttl,
            columns: spec.columns.iter().map(|column| column.name.clone()).collect(),
        })
    }

    /// Calls `push` with the commands for some changes, whose keys are given.
    fn push_changes(
        &self,
        changes: &SinkChanges,
        keys: &[Vec<u8>],
        push: &mut dyn FnMut(&[&[u8]]),
    ) -> Result<()> {
        let (rows, ttl) = (&changes.rows, self.ttl.as_ref().map(String::as_bytes));
        let (fields, values) = match &self.value {
            RedisValueLayout::String(value) => (Vec::new(), value.render(rows)?),
            RedisValueLayout::Field(field, value) => (field.render(rows)?, value.render(rows)?),
            RedisValueLayout::Hash => Default::default(),
        };
        let texts: Vec<TextColumn<'_>> =
            rows.columns().iter().map(|column| TextColumn::new(column)).collect();
        for (row, (kind, key)) in changes.kinds.values().iter().zip(keys).enumerate() {
            match (&self.value, *kind) {
                (_, change::SKIPPED | change::BEFORE) => continue,
                (RedisValueLayout::Field(..), change::DELETE) => {
                    push(&[b"HDEL", key, &fields[row]])
                }
                (_, change::DELETE) => push(&[b"DEL", key]),
                (RedisValueLayout::String(_), _) => push(&[b"SET", key, &values[row]]),
                (RedisValueLayout::Field(..), _) => {
                    push(&[b"HSET", key, &fields[row], &values[row]])
                }
                (RedisValueLayout::Hash, _) => {
                    let present =
                        (0..texts.len()).filter(|column| rows.column(*column).is_valid(row));
                    let pairs: Vec<String> = present
                        .flat_map(|column| [self.columns[column].clone(), texts[column].text(row)])
                        .collect();
                    push(&[b"DEL", key]);
                    if !pairs.is_empty() {
                        push(
                            &[&b"HSET"[..], key]
                                .into_iter()
                                .chain(pairs.iter().map(String::as_bytes))
                                .collect::<Vec<_>>(),
                        );
                    }
                }
            }
            ttl.iter()
                .filter(|_| *kind != change::DELETE)
                .for_each(|ttl| push(&[b"PEXPIRE", key, ttl]));
        }
        Ok(())
    }
}

/// A connection to a sink's target.
pub(crate) struct RedisWriter {
    spec: RedisSpec,
    client: RedisClient,
    name: String,
    position_keys: Vec<Vec<u8>>,
    /// The lowest value of `position_keys`.
    position: i64,
}

impl RedisWriter {
    /// Connects and authenticates. `name` is the sink's unique name.
    pub async fn open(spec: &ConnectorSpec, name: &str) -> Result<Self> {
        let spec = RedisSpec::parse(spec)?;
        let client = RedisClient::connect(&spec.address, name).await?;
        let position_keys = match client.is_cluster() {
            true => (0..CLUSTER_POSITION_COPIES)
                .map(|copy| format!("{POSITION_PREFIX}{name}:{copy}").into())
                .collect(),
            false => vec![format!("{POSITION_PREFIX}{name}").into()],
        };
        Ok(RedisWriter { client, spec, name: name.to_owned(), position_keys, position: 0 })
    }

    fn position_reads(&self) -> Vec<redis::Cmd> {
        self.position_keys.iter().map(|key| command(&[b"GET", key])).collect()
    }

    /// The position in the replies to [`Self::position_reads`]. A cache may evict it like any other
    /// key, and then continues at `known`.
    async fn position_of(&self, replies: &[Option<String>], known: i64) -> i64 {
        let mut copies = Vec::new();
        for (key, reply) in self.position_keys.iter().zip(replies) {
            copies.push(match reply.as_ref().and_then(|text| text.parse().ok()) {
                None if known > 0 && self.client.evicts(key).await => known,
                stored => stored.unwrap_or(0),
            });
        }
        copies.into_iter().min().unwrap_or(0)
    }

    /// Returns whether the position was still unchanged.
    async fn apply(&self, changes: &SinkChanges, keys: &[Vec<u8>]) -> Result<bool> {
        let mut by_key: BTreeMap<Vec<u8>, Pipeline> = BTreeMap::new();
        let mut last = Pipeline::new();
        self.spec.push_changes(changes, keys, &mut |words| {
            let pipeline = if self.client.is_cluster() {
                by_key.entry(words[1].to_vec()).or_default()
            } else {
                &mut last
            };
            if pipeline.add_command(command(words)).len() > 1 {
                pipeline.atomic();
            }
        })?;
        self.client.send(by_key.into_values().collect()).await?;
        let store = |key: &Vec<u8>| {
            last.atomic().add_command(command(&[b"SET", key, changes.end.to_string().as_bytes()]));
            std::mem::take(&mut last)
        };
        let stores = Vec::from_iter(self.position_keys.iter().map(store));
        Ok(self.client.send(stores).await? != [Value::Nil])
    }
}

#[async_trait]
impl SinkWriter for RedisWriter {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        self.client.fence(&self.name).await;
        let replies = self.client.texts(self.position_reads()).await?;
        self.position = self.position_of(&replies, first).await;
        if self.position < first {
            let message = format!(
                "Redis has {} changes of this sink, but {first} were delivered",
                self.position
            );
            return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message).with_hint(
                "It was flushed, or has lost writes in a restart or failover. Delete the sink's \
                 keys, and create it again.",
            ));
        }
        Ok(Some(self.position))
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching { rows: BATCH_ROWS, ..SinkBatching::default() }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        let keys = self.spec.key.render(&changes.rows)?;
        let mut checks = Vec::from_iter(
            (!self.client.is_cluster()).then(|| command(&[b"WATCH", &self.position_keys[0]])),
        );
        let position_at = checks.len();
        checks.extend(self.position_reads());
        // MULTI does not roll back on errors. Only field commands can fail, when the key is not a
        // hash.
        checks.extend(
            keys.iter()
                .filter(|_| matches!(self.spec.value, RedisValueLayout::Field(..)))
                .map(|key| command(&[b"TYPE", key])),
        );
        let (replies, replaced) = (self.client.texts(checks).await?, || {
            Error::unavailable("the sink's position in Redis has changed")
        });
        if self.position_of(replies.get(position_at..).unwrap_or_default(), self.position).await
            != self.position
        {
            return Err(replaced());
        }
        let types =
            replies.iter().skip(position_at + self.position_keys.len()).flatten().enumerate();
        let taken = types.filter(|(row, of)| {
            !matches!(of.as_str(), "hash" | "none") && changes.kinds.value(*row) != change::SKIPPED
        });
        let refusal = |row: usize, of: &str| {
            format!("the key \"{}\" holds a {of}, not a hash", String::from_utf8_lossy(&keys[row]))
        };
        let rejected: Vec<_> = taken
            .map(|(row, of)| (row, Error::user(SqlState::DATA_EXCEPTION, refusal(row, of))))
            .collect();
        if !rejected.is_empty() {
            return Ok(SinkWriteOutcome::RejectedRows(rejected));
        }
        self.apply(&changes, &keys).await?.then_some(()).ok_or_else(replaced)?;
        self.position = changes.end;
        Ok(SinkWriteOutcome::All)
    }
}

/// Queues the sink's commands in a transaction and discards it. The server checks the ACL when it
/// queues one.
async fn check_connection(sink: ConnectorSpec) -> Result<Vec<String>> {
    let writer = RedisWriter::open(&sink, "eddyline-0-0").await?;
    let position = &writer.position_keys[0];
    let mut commands: Vec<Vec<&[u8]>> = vec![vec![b"GET", position], vec![b"SET", position, b"0"]];
    let key = writer.spec.key.sample(&writer.spec.columns);
    let mut own: Vec<Vec<&[u8]>> = match writer.spec.value {
        RedisValueLayout::String(_) => vec![vec![b"SET", &key, b""]],
        RedisValueLayout::Hash => vec![vec![b"HSET", &key, b"", b""], vec![b"DEL", &key]],
        RedisValueLayout::Field(..) => vec![vec![b"HSET", &key, b"", b""], vec![b"TYPE", &key]],
    };
    own.extend(writer.spec.ttl.iter().map(|_| vec![b"PEXPIRE", &key[..], b"1"]));
    own.extend((sink.format == "upsert").then(|| match writer.spec.value {
        RedisValueLayout::Field(..) => vec![b"HDEL", &key[..], b""],
        RedisValueLayout::String(_) | RedisValueLayout::Hash => vec![b"DEL", &key[..]],
    }));
    let positions = commands.len();
    commands.extend(own);
    let mut warnings = Vec::new();
    for (at, words) in commands.iter().enumerate() {
        let Some(reason) = writer.client.denial(words).await else { continue };
        let [name, key] = [words[0], words[1]].map(String::from_utf8_lossy);
        if at < positions {
            let message = format!("the Redis user may not {name} the sink's position: {reason}");
            return Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message)
                .with_hint(format!("Add ~{POSITION_PREFIX}* to its ACL.")));
        }
        // An ACL may allow only the keys that the sink's rows really have.
        warnings.push(format!("the Redis user may not {name} a key such as \"{key}\": {reason}"));
    }
    Ok(warnings)
}

/// The sink reports lost writes, and eviction is what a cache is for: neither weakens the guarantee.
async fn inspect(peer: PeerCheck) -> Result<Vec<Caveat>> {
    let client = RedisClient::connect(&RedisSpec::parse(&peer.spec)?.address, "").await?;
    let Some(info) = client.info(POSITION_PREFIX.as_bytes(), b"default").await else {
        return Ok(vec![Caveat::advice(
            "the server's settings cannot be read",
            "Allow the command INFO.",
        )]);
    };
    let value =
        |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let mut caveats = Vec::new();
    if value("maxmemory_policy").is_some_and(|policy| policy.starts_with("allkeys")) {
        caveats.push(Caveat::advice(
            "the server may evict keys",
            "Set maxmemory-policy to noeviction.",
        ));
    }
    if value("aof_enabled") == Some("0") {
        let cause =
            "a restart of the server can lose writes, after which the sink must be created again";
        caveats.push(Caveat::advice(cause, "Set appendonly to yes."));
    }
    if client.is_cluster() {
        let cause = "a cluster has no transaction across keys, so a crash repeats the last batch";
        caveats.push(Caveat::advice(cause, "Use a single server if readers must not see that."));
    }
    Ok(caveats)
}

pub(super) const CONNECTOR: Connector = Connector {
    sink: Some(SinkConnector {
        validate: |spec| RedisSpec::parse(spec).map(drop),
        check_connection: Some(|spec, _| Box::pin(check_connection(spec))),
        open: Some(|opening| {
            Box::pin(async move {
                Ok(Box::new(RedisWriter::open(&opening.spec, &opening.name).await?) as _)
            })
        }),
    }),
    alterable: &["redis.url", "redis.password", "ssl.", "timeout", "ttl"],
    inspect_sink: Some(Inspection { run: |peer| Box::pin(inspect(peer)), repeats: false }),
    open_target: Some(|params| {
        Box::pin(async { Ok(Box::new(target::RedisTarget::open(params).await?) as _) })
    }),
    ..EMPTY_CONNECTOR
};
