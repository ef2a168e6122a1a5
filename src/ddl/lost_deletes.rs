//! ALTER TABLE .. RESNAPSHOT of a table that reads a compacted topic: deletes the rows whose
//! tombstones were compacted away before they were read.
//!
//! Compaction removes a tombstone only after the key's other messages, so these are the keys that
//! the topic no longer has at all.

use eddyline_connect::sink_target::TargetEntry;
use eddyline_connect::{Offsets, ReaderStart};
use eddyline_env::spawn;
use eddyline_ledger::{MemoryKind, MemoryLedger, MemoryReservation};
use eddyline_protocol::Relation;
use eddyline_protocol::database::split_schema;
use eddyline_serving::reader::RelationReader;
use eddyline_serving::{CancelToken, ReadFreshness};
use eddyline_session::internal::internal_session;
use eddyline_session::{
    AuthorizedConnector, CommandTag, Frontend, Notice, Session, StatementOutcome,
};
use eddyline_sql::statement::apply::literal;
use eddyline_types::identifier::quote_ident;
use eddyline_types::{Error, Result, SqlState};
use futures::TryStreamExt;
use std::collections::HashSet;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

const READ_ROWS: usize = 8192;
const DELETE_ROWS: usize = 1000;
/// What a set takes for a key, besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 96;

/// The keys of the table that have not been seen in the topic.
struct UnseenKeys {
    frontend: Frontend,
    table: Arc<Relation>,
    connector: AuthorizedConnector,
    allows_loss: bool,
    /// See [`TargetEntry::of_rows`].
    keys: HashSet<Vec<u8>>,
    /// How far the topic has been read.
    offsets: Offsets,
    memory: MemoryReservation,
}

fn refusal(message: String) -> Error {
    Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message)
        .with_hint("SET allow_state_loss = on deletes their rows too.")
}

pub(crate) async fn resnapshot(
    session: &mut Session,
    table: &Arc<Relation>,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    session.check_writable("ALTER TABLE")?;
    if session.transaction.is_open() {
        let message = "RESNAPSHOT of a topic cannot run inside a transaction block";
        return Err(Error::user(SqlState("25001"), message));
    }
    let frontend = session.frontend.clone();
    let spec = table.spec().cloned().unwrap_or_default();
    let mut connector = frontend.authorizer(&frontend.catalog()).connector(table, &spec)?;
    connector.spec.options.retain(|name, _| {
        !["properties.group.id", "paused", "source_rate_limit", "on_error"].contains(&name.as_str())
            && !name.starts_with("scan.startup.")
    });
    let allows_loss = session.variables.is_on("allow_state_loss");
    let expiring = cancel.race(eddyline_connect::kafka::topic_that_expires_keys(&connector.spec));
    if let Some(topic) = connector.redactor.result(expiring.await)?.filter(|_| !allows_loss) {
        return Err(refusal(format!(
            "topic \"{topic}\" may lack keys that were not deleted: its cleanup.policy is not known to be compact"
        )));
    }
    let memory = MemoryLedger::global().owner(cancel.owner()).reservation(MemoryKind::Query);
    let (keys, offsets, table) = (HashSet::new(), Offsets::new(), table.clone());
    let mut unseen = UnseenKeys { frontend, table, connector, allows_loss, keys, offsets, memory };
    cancel.race(unseen.read_table()).await?;
    cancel.race(unseen.read_topic()).await?;
    let mut count = 0;
    if !unseen.keys.is_empty() {
        // The table must be resumed even if the client goes away.
        let task = spawn::task("deletion of lost keys", unseen.delete(cancel.clone()));
        count = task.await.map_err(|_| Error::cancelled("the node is stopping"))??;
    }
    let notice = Notice::notice(format!("deleted {count} rows whose keys the topic no longer has"));
    Ok(StatementOutcome::done(CommandTag::Plain("ALTER TABLE".into())).with_notices([notice]))
}

impl UnseenKeys {
    fn key_names(&self) -> impl Iterator<Item = &str> {
        let spec = &self.connector.spec;
        spec.key.iter().map(|at| spec.columns[*at].name.as_str())
    }

    fn keys_of(rows: &arrow::array::RecordBatch) -> Result<impl Iterator<Item = Vec<u8>> + use<>> {
        let all = Vec::from_iter(0..rows.num_columns());
        Ok(TargetEntry::of_rows(rows, &all)?.into_iter().map(|entry| entry.key))
    }

    async fn read_table(&mut self) -> Result<()> {
        let point = self.frontend.serving().pin(&[self.table.id], ReadFreshness::Latest)?;
        let reader = RelationReader::new(&point, self.table.id)?;
        let columns = self.key_names().map(|name| reader.schema().index_of(name));
        let columns = columns.collect::<Result<_, _>>()?;
        let mut scan = reader.scan(vec![(Unbounded, Unbounded)], columns, None)?;
        while let Some(rows) = scan.try_next().await? {
            let keys = Vec::from_iter(Self::keys_of(&rows)?);
            let bytes: usize = keys.iter().map(|key| key.len() + KEY_OVERHEAD_BYTES).sum();
            self.memory.resize(self.memory.bytes() + bytes)?;
            self.keys.extend(keys);
        }
        Ok(())
    }

    /// Reads on to the topic's present end.
    async fn read_topic(&mut self) -> Result<()> {
        let AuthorizedConnector { spec, redactor, access } = &self.connector;
        let catalog = self.frontend.catalog();
        let start = ReaderStart {
            defaults: eddyline_session::column_defaults(
                &catalog,
                &self.table.schema_name,
                &spec.columns,
            ),
            access: access.clone(),
            is_private: true,
            ..ReaderStart::new(0, 1, self.offsets.clone())
        };
        let mut reader = redactor.clone().reader(eddyline_connect::open(spec, start))?;
        while let Some(batch) = reader.next(READ_ROWS).await? {
            batch.outage.map_or(Ok(()), |outage| Err(Error::unavailable(outage)))?;
            if let Some(error) = batch.errors.iter().find(|of| !of.is_warning && !self.allows_loss)
            {
                return Err(refusal(format!(
                    "the keys of some messages are unknown: {}",
                    error.message
                )));
            }
            for key in Self::keys_of(&batch.rows.project(&spec.key)?)? {
                self.keys.remove(&key);
            }
            self.offsets.extend(batch.offsets);
            if batch.is_caught_up {
                break;
            }
        }
        Ok(())
    }

    /// Pauses the table meanwhile, so that no key comes back between the last read and its deletion.
    async fn delete(mut self, cancel: CancelToken) -> Result<usize> {
        let table = self.table.clone();
        let (database, schema) = split_schema(&table.schema_name);
        let name = format!("{}.{}", quote_ident(schema), quote_ident(&table.name));
        let mut session = internal_session(&self.frontend, database)?;
        let mut run = async |sql: String| {
            for statement in session.parse(&sql)? {
                session.run(&statement).await?;
            }
            Ok::<_, Error>(())
        };
        let is_running = table.spec().is_some_and(|spec| !eddyline_connect::is_paused(spec));
        let work = async {
            if is_running {
                run(format!("ALTER TABLE {name} PAUSE; FLUSH")).await?;
            }
            cancel.race(self.read_topic()).await?;
            let columns = Vec::from_iter(self.key_names().map(quote_ident)).join(", ");
            for keys in Vec::from_iter(&self.keys).chunks(DELETE_ROWS) {
                cancel.check()?;
                let keys = Vec::from_iter(keys.iter().map(|key| {
                    let texts = TargetEntry::texts_of_key(key).into_iter().flatten().flatten();
                    format!("({})", Vec::from_iter(texts.map(|text| literal(&text))).join(", "))
                }));
                run(format!("DELETE FROM {name} WHERE ({columns}) IN ({})", keys.join(", ")))
                    .await?;
            }
            Ok(self.keys.len())
        };
        let deleted = work.await;
        if is_running {
            run(format!("ALTER TABLE {name} RESUME")).await?;
        }
        deleted
    }
}
