//! Sinks into PostgreSQL and MySQL.
//!
//! Whole checkpoints are written in one transaction, together with the sink's position in a
//! progress table. Locking that row first fences replaced writers. After a commit with an unknown
//! outcome, the position is read back before anything is sent.

mod changes;
pub(crate) mod guarantee;
mod options;
pub(crate) mod read_back;
mod references;
mod spellings;
mod statements;
mod target;

pub(crate) use options::jdbc_root_certificates;

use super::login::DatabaseDialect;
use super::{TextRows, field, first, mysql, postgres};
use crate::{SinkBatching, SinkChanges, SinkWriteOutcome, SinkWriter, SinkWriterParams};
use async_trait::async_trait;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result, SqlState};
use options::TargetOptions;
use spellings::SpellingCheck;
use statements::SinkSqlBuilder;
use std::time::Duration;

/// Changes per savepoint, which bounds the search for a rejected row.
const BATCH_ROWS: usize = 1 << 15;

enum TargetConnection {
    Postgres(postgres::PostgresClient),
    MySql(mysql::MySqlClient),
}

impl TargetConnection {
    async fn connect(options: &TargetOptions) -> Result<Self> {
        Ok(match options.dialect {
            DatabaseDialect::Postgres => TargetConnection::Postgres(
                postgres::PostgresClient::connect_unconfigured(&options.login, false).await?,
            ),
            DatabaseDialect::MySql => {
                TargetConnection::MySql(mysql::MySqlClient::connect(&options.login).await?)
            }
        })
    }

    fn is_mariadb(&self) -> bool {
        matches!(self, TargetConnection::MySql(client) if client.is_mariadb)
    }

    async fn query(&mut self, sql: &str) -> Result<TextRows> {
        match self {
            TargetConnection::Postgres(client) => client.query(sql).await,
            TargetConnection::MySql(client) => client.query(sql).await,
        }
    }
}

/// A connection to a sink's target.
pub(crate) struct DatabaseWriter {
    connection: TargetConnection,
    statements: SinkSqlBuilder,
    /// Names the sink in the progress table.
    name: String,
    /// The position in the progress table.
    position: i64,
    /// The identity of the target table at the last commit, or 0.
    identity: i64,
    is_in_transaction: bool,
    /// The target table was missing when this writer connected.
    has_created: bool,
    spellings: SpellingCheck,
    /// The last wait of this transaction for another sink.
    pause: Duration,
    /// The transaction has rows that must not be repeated.
    has_appended: bool,
}

pub(crate) fn validate(spec: &ConnectorSpec) -> Result<()> {
    TargetOptions::parse(spec).map(drop)
}

/// Checks that the target can take the sink's rows, and creates its tables. Returns warnings.
pub(crate) async fn check_connection(spec: ConnectorSpec) -> Result<Vec<String>> {
    let writer = DatabaseWriter::connect(&spec, String::new()).await?;
    let warning = |at: &usize| {
        format!(
            "key column \"{}\" has another type at the target, where two of its values may be one \
             key",
            spec.columns[*at].name
        )
    };
    let rules = &writer.statements.rules;
    let converted =
        rules.converted_keys.keys().filter(|_| writer.spellings != SpellingCheck::Complete);
    Ok(rules.unchecked_keys.iter().chain(converted).map(warning).collect())
}

/// Whether an error is caused by a row's data, so that a retry cannot help.
fn rejects_row(error: &Error) -> bool {
    // Two rows for one key, data exceptions, constraints, WITH CHECK OPTION, exceptions of
    // triggers, and an index entry that is too large.
    ["21", "22", "23", "44", "45", "P0", "54000"]
        .iter()
        .any(|class| error.sqlstate().0.starts_with(class))
}

impl DatabaseWriter {
    pub async fn open(opening: SinkWriterParams) -> Result<Self> {
        Self::connect(&opening.spec, opening.name).await
    }

    async fn connect(spec: &ConnectorSpec, name: String) -> Result<Self> {
        let options = TargetOptions::parse(spec)?;
        let connection = TargetConnection::connect(&options).await?;
        let is_mariadb = connection.is_mariadb();
        let statements = SinkSqlBuilder {
            options,
            columns: spec.columns.clone(),
            is_mariadb,
            rules: Default::default(),
        };
        let mut writer = DatabaseWriter {
            connection,
            statements,
            name,
            position: 0,
            identity: 0,
            has_created: false,
            spellings: SpellingCheck::Off,
            pause: Duration::ZERO,
            has_appended: false,
            is_in_transaction: false,
        };
        if !writer.statements.is_postgres() {
            writer.query(&writer.statements.settings()).await?;
        }
        writer.prepare_target().await?;
        writer.prepare_progress().await?;
        writer.spellings = writer.prepare_spellings().await?;
        Ok(writer)
    }

    async fn query(&mut self, sql: &str) -> Result<TextRows> {
        self.connection.query(sql).await
    }

    async fn prepare_target(&mut self) -> Result<()> {
        let table = self.statements.options.table.clone();
        let mut kind = self.query(&self.statements.kind_of(&table)).await?;
        if kind.is_empty()
            && !self.name.is_empty()
            && self.stored(&self.name.clone()).await.is_ok_and(|position| position > 0)
        {
            let message = format!("table {table} no longer exists at the target");
            return Err(
                Error::user(SqlState::UNDEFINED_TABLE, message).with_hint(target::RESEND_HINT)
            );
        }
        if kind.is_empty() && !self.statements.options.creates_table {
            return Err(Error::user(
                SqlState::UNDEFINED_TABLE,
                format!("table {table} does not exist at the target"),
            )
            .with_hint("Create it, or add create_table_if_not_exists = 'true'."));
        }
        if kind.is_empty() {
            self.query(&self.statements.create_target()).await?;
            self.has_created = true;
            kind = self.query(&self.statements.kind_of(&table)).await?;
        }
        if self.statements.options.changes_schema {
            self.migrate_target().await?;
        }
        self.statements.rules = self.read_rules().await?;
        let remedy = "The target needs the sink's columns, and for upserts a primary key or \
                      unique constraint on exactly primary_key.";
        for probe in self.statements.probes() {
            self.query(&probe).await.map_err(|error| {
                if error.sqlstate().0.starts_with("42") { error.with_hint(remedy) } else { error }
            })?;
        }
        if self.statements.options.dialect == DatabaseDialect::MySql {
            let indexes = self.query(&self.statements.unique_keys()).await?;
            self.statements.check_mysql_table(
                first(&kind, 0),
                &indexes.iter().map(|row| (field(row, 0), field(row, 1))).collect::<Vec<_>>(),
            )?;
        }
        Ok(())
    }

    async fn prepare_progress(&mut self) -> Result<()> {
        let exists = self.statements.kind_of(&self.statements.options.progress);
        if self.query(&exists).await?.is_empty() {
            let created = self.query(&self.statements.create_progress()).await;
            // Another sink may have created it concurrently.
            if created.is_err() && self.query(&exists).await?.is_empty() {
                let remedy = "Grant CREATE in the schema, or create the table as the manual \
                              shows; progress.table names another one.";
                return created.map(drop).map_err(|error| {
                    error.context("the progress table cannot be created").with_hint(remedy)
                });
            }
        }
        self.query(&self.statements.read_position(&self.name)).await.map(drop)
    }

    /// The stored position, which stays locked until the transaction ends.
    async fn begin(&mut self) -> Result<i64> {
        self.query(&self.statements.begin()).await?;
        self.is_in_transaction = true;
        let rows = self.query(&self.statements.read_position(&self.name)).await?;
        first(&rows, 0)
            .parse()
            .map_err(|_| Error::unavailable("the sink's row in the progress table is gone"))
    }

    async fn begin_at_position(&mut self) -> Result<()> {
        match self.begin().await? == self.position {
            true if self.statements.is_postgres() => self.check_shared_keys_immediately().await,
            true => Ok(()),
            false => {
                Err(Error::unavailable("another writer of this sink has committed concurrently"))
            }
        }
    }

    /// A number in the progress table, or 0.
    async fn stored(&mut self, row: &str) -> Result<i64> {
        Ok(first(&self.query(&self.statements.read_position(row)).await?, 0).parse().unwrap_or(0))
    }
}

#[async_trait]
impl SinkWriter for DatabaseWriter {
    async fn position(&mut self, first: i64) -> Result<Option<i64>> {
        if self.has_created && first > 0 {
            return Err(self.recreated());
        }
        self.query(&self.statements.enter_position(&self.name, first)).await?;
        self.position = self.begin().await?;
        self.rollback().await;
        self.identity = self.stored(&self.identity_row()).await?;
        self.check_identity().await?;
        if self.position < first {
            let message = format!(
                "the target has {} changes of this sink, but {first} were delivered",
                self.position
            );
            return Err(Error::user(SqlState::NOT_IN_PREREQUISITE_STATE, message).with_hint(
                "It was restored, or has failed over to a replica that was behind. Empty the \
                 table, and create the sink again.",
            ));
        }
        Ok(Some(self.position))
    }

    fn batching(&self) -> SinkBatching {
        SinkBatching {
            rows: BATCH_ROWS,
            is_transactional: true,
            is_whole: !self.statements.rules.self_references.is_empty(),
            ..SinkBatching::default()
        }
    }

    async fn write(&mut self, changes: SinkChanges) -> Result<SinkWriteOutcome> {
        if !self.is_in_transaction {
            self.begin_at_position().await?;
            self.pause = Duration::ZERO;
            self.has_appended = false;
            self.check_identity().await?;
            let was_whole = self.batching().is_whole;
            self.statements.rules = self.read_rules().await?;
            if self.batching().is_whole && !was_whole {
                return Err(Error::unavailable("the target has a new foreign key"));
            }
        }
        let mut rejected = self.statements.null_keys(&changes);
        if rejected.is_empty() {
            rejected = self.statements.rounded_values(&changes)?;
        }
        let rows =
            if rejected.is_empty() { self.statements.row_changes(&changes) } else { Vec::new() };
        rejected.extend(self.statements.oversized(&rows));
        if rejected.is_empty() {
            match self.try_rows_in_order(&rows).await? {
                Ok(()) => {}
                // Halves of the batch would fail for lack of each other.
                Err(_) if self.batching().is_whole => rejected = self.try_each_row(rows).await?,
                Err(error) => return Ok(SinkWriteOutcome::RejectedBatch(error)),
            }
        }
        Ok(if rejected.is_empty() {
            SinkWriteOutcome::All
        } else {
            SinkWriteOutcome::RejectedRows(rejected)
        })
    }

    async fn commit(&mut self, end: i64, _epoch: eddyline_types::Epoch) -> Result<()> {
        self.query(&self.statements.write_position(&self.name, end)).await?;
        self.store_identity().await?;
        self.query("COMMIT").await?;
        (self.position, self.is_in_transaction) = (end, false);
        Ok(())
    }

    async fn rollback(&mut self) {
        self.is_in_transaction = false;
        // A connection that fails here has lost its transaction too.
        let _ = self.query("ROLLBACK").await;
    }
}
