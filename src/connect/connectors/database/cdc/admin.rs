//! The upstream side of CREATE, DROP and RESNAPSHOT.

use super::contract::{CdcAdmin, CdcDatabase, UpstreamTable};
use super::migration::{TableMigration, rounds, sql_name};
use super::options::{CdcProduct, CdcSourceOptions, CdcTableOptions, PUBLICATION, SERVER_ID, SLOT};
use super::table::CdcTableState;
use crate::connectors::database::{mongodb, mysql, postgres};
use crate::{Offsets, common};
use eddyline_formats::quoted;
use eddyline_protocol::cdc::{EVENT_COLUMNS, MONGODB_CDC, MYSQL_CDC, POSTGRES_CDC};
use eddyline_protocol::{ConnectorSpec, Relation};
use eddyline_types::{Error, Result, SqlState, sql_types};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The upstream columns that `(*)` expands to.
#[derive(Clone, Debug)]
pub struct TableColumns {
    /// Names and types.
    pub columns: Vec<(String, String)>,
    /// For each column, the type that clients see if that is another.
    pub shown_types: Vec<Option<eddyline_types::SqlType>>,
    /// The primary key, if there is one.
    pub key: Vec<String>,
}

/// Parses the options of a source whose secrets are already decrypted.
pub(super) fn source_options(spec: &ConnectorSpec) -> Result<Arc<CdcSourceOptions>> {
    CdcSourceOptions::parse(&common::of_source(spec)?.own).map(Arc::new)
}

async fn connect(options: &Arc<CdcSourceOptions>) -> Result<Box<dyn CdcAdmin>> {
    Ok(match options.product {
        CdcProduct::Postgres => Box::new(postgres::PostgresSource::connect(options).await?),
        CdcProduct::MySql => Box::new(mysql::MySqlSource::connect(options).await?),
        CdcProduct::MongoDb(_) => Box::new(mongodb::MongoSource::connect(options).await?),
    })
}

/// Generates the slot name, publication name or server ID of a new source, where the user gave
/// none.
pub fn with_generated_names(spec: &ConnectorSpec, source: &str) -> ConnectorSpec {
    let (mut spec, random) = (spec.clone(), eddyline_env::random::next_u64() as u32);
    if spec.connector == POSTGRES_CDC {
        let plain: String = source.chars().filter(char::is_ascii_alphanumeric).take(40).collect();
        let slot = spec
            .options
            .entry(SLOT.to_owned())
            .or_insert_with(|| format!("eddyline_{}_{random:08x}", plain.to_lowercase()))
            .clone();
        spec.options.entry(PUBLICATION.to_owned()).or_insert(slot);
    } else if spec.connector == MYSQL_CDC {
        spec.options.entry(SERVER_ID.to_owned()).or_insert_with(|| (random | 1 << 30).to_string());
    }
    spec
}

/// Whether two sources use the same replication slot or server ID.
pub fn share_replication_identity(one: &ConnectorSpec, other: &ConnectorSpec) -> bool {
    one.connector == other.connector
        && one.connector != MONGODB_CDC
        && ["hostname", "port", SLOT, SERVER_ID]
            .iter()
            .all(|name| one.options.get(*name) == other.options.get(*name))
}

pub(crate) fn validate(spec: &ConnectorSpec) -> Result<()> {
    CdcSourceOptions::parse(spec).map(drop)
}

pub(crate) fn validate_table(spec: &ConnectorSpec) -> Result<()> {
    let options = CdcTableOptions::parse(spec)?;
    let declared = spec
        .columns
        .iter()
        .map(|column| (column.name.clone(), sql_types::short_name(&column.ty.data_type)));
    if options.has_events
        && (!declared.eq(event_columns())
            || spec.key != [0]
            || options.snapshot
            || options.changes_schema.is_some())
    {
        return Err(Error::user(
            SqlState::INVALID_TABLE_DEFINITION,
            "a table of change events has fixed columns, and no snapshot",
        )
        .with_hint("Write CREATE TABLE name (*) WITH (events = 'true') FROM ..."));
    }
    if options.timestamp.is_some() && spec.key.is_empty() {
        return Err(Error::unsupported("INCLUDE TIMESTAMP needs a table with a key"));
    }
    if !options.snapshot && spec.key.is_empty() {
        return Err(Error::unsupported("snapshot = 'false' needs a table with a key").with_detail(
            "Without a key, the deletion of a row that was never copied would cancel a later \
             equal row.",
        ));
    }
    Ok(())
}

/// Checks the server, and creates the publication. The reader creates the slot.
pub(crate) async fn set_up(spec: ConnectorSpec) -> Result<()> {
    let options = Arc::new(CdcSourceOptions::parse(&spec)?);
    let mut admin = connect(&options).await?;
    if let Some(import) = &options.import {
        admin.tables(&import.schema).await?;
    }
    admin.set_up().await
}

/// Removes the slot and the publication of a source that is dropped. Only PostgreSQL keeps anything
/// for a reader.
pub fn tear_down(source: &ConnectorSpec) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let options = source_options(source)?;
        if !matches!(options.product, CdcProduct::Postgres) {
            return Ok(());
        }
        postgres::PostgresSource::connect(&options).await?.tear_down().await
    })
}

fn event_columns() -> [(String, String); 6] {
    EVENT_COLUMNS.map(|(name, data_type)| (name.to_owned(), data_type.to_owned()))
}

/// The statement that captures an upstream table under its own name.
pub fn import_statement(source: &Relation, schema: &str, table: &str, into: &str) -> String {
    let upstream = format!("{}.{}", quoted(schema), quoted(table)).replace('\'', "''");
    format!(
        "CREATE TABLE {}.{} (*) FROM {} TABLE '{upstream}'",
        quoted(into),
        quoted(table),
        sql_name(source)
    )
}

/// Checks that the table's key matches the upstream replica identity.
fn check_key(spec: &ConnectorSpec, definition: &UpstreamTable) -> Result<()> {
    let ours = spec
        .key
        .iter()
        .map(|at| definition.named(&spec.columns[*at].name).map(|column| &column.name));
    if ours.collect::<BTreeSet<_>>() == definition.key.iter().map(Some).collect() {
        return Ok(());
    }
    let (message, remedy) = match definition.key.join(", ") {
        key if key.is_empty() => (
            format!("table {} has no key at the source", definition.name),
            "without a PRIMARY KEY".to_owned(),
        ),
        key => (
            format!("the key of table {} at the source is ({key})", definition.name),
            format!("with PRIMARY KEY ({key})"),
        ),
    };
    Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, message)
        .with_hint(format!("Create the table {remedy}, or with (*).")))
}

/// A connection for the statements on a source's tables.
pub struct UpstreamAdmin {
    options: Arc<CdcSourceOptions>,
    connection: Box<dyn CdcAdmin>,
}

impl UpstreamAdmin {
    pub fn connect(source: &ConnectorSpec) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let options = source_options(source)?;
            Ok(UpstreamAdmin { connection: connect(&options).await?, options })
        })
    }

    async fn describe(&mut self, table: &CdcTableOptions) -> Result<UpstreamTable> {
        self.connection.describe(&table.table(&self.options)?, false, table.inherits).await?
    }

    /// The names of the tables in a schema.
    pub async fn tables(&mut self, schema: &str) -> Result<Vec<String>> {
        self.connection.tables(schema).await
    }

    /// Whether one of our tables is a copy of an upstream table.
    pub fn copies(&self, table: &ConnectorSpec, schema: &str, name: &str) -> bool {
        let upstream =
            CdcTableOptions::parse(table).and_then(|options| options.table(&self.options));
        !table.has_cdc_events()
            && upstream.is_ok_and(|upstream| upstream.schema == schema && upstream.name == name)
    }

    /// The columns that are published and readable.
    pub fn columns<'a>(
        &'a mut self,
        table: &'a ConnectorSpec,
    ) -> BoxFuture<'a, Result<TableColumns>> {
        Box::pin(async move {
            if table.has_cdc_events() {
                return Ok(TableColumns {
                    columns: event_columns().into(),
                    shown_types: Vec::new(),
                    key: vec![EVENT_COLUMNS[0].0.to_owned()],
                });
            }
            let found = self.describe(&CdcTableOptions::parse(table)?).await?;
            // Without any privilege, the first read gives the server's error.
            let UpstreamTable { columns, key, .. } = found.project(|column| {
                !column.is_private || found.columns.iter().all(|other| other.is_private)
            });
            Ok(TableColumns {
                shown_types: columns.iter().map(|column| column.shown_type()).collect(),
                columns: columns.into_iter().map(|column| (column.name, column.sql_type)).collect(),
                key,
            })
        })
    }

    /// Enables a table's replication, and returns warnings. If `is_new`, its columns and its key
    /// must match the upstream table.
    pub fn attach<'a>(
        &'a mut self,
        table: &'a ConnectorSpec,
        is_new: bool,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let options = CdcTableOptions::parse(table)?;
            let definition = self.describe(&options).await?;
            if definition.is_schemaless {
                if !options.has_events && (is_new || options.rewrite_of.is_some()) {
                    mongodb::documents::check_columns(table)?;
                }
                return self.connection.attach(&definition).await;
            }
            let mut numbers = Vec::new();
            let mut warnings = Vec::new();
            for ours in table.columns.iter().filter(|_| is_new || options.rewrite_of.is_some()) {
                let rounded =
                    definition.named(&ours.name).filter(|theirs| rounds(ours, &theirs.sql_type));
                warnings.extend(rounded.map(|theirs| {
                    format!(
                        "column \"{}\" rounds the source's values of type {}",
                        ours.name, theirs.source_type
                    )
                }));
            }
            if is_new && !options.has_events {
                for ours in table
                    .columns
                    .iter()
                    .filter(|column| options.timestamp.as_ref() != Some(&column.name))
                {
                    let Some(theirs) = definition.named(&ours.name) else {
                        let known: Vec<&str> = definition
                            .columns
                            .iter()
                            .filter(|column| !column.is_private)
                            .map(|column| column.name.as_str())
                            .collect();
                        let message = format!(
                            "the log of table {} has no column \"{}\"",
                            definition.name, ours.name
                        );
                        return Err(Error::user(SqlState::UNDEFINED_COLUMN, message)
                            .with_hint(format!("It has: {}.", known.join(", "))));
                    };
                    numbers.push(theirs.number);
                }
                check_key(table, &definition)?;
            }
            warnings.extend(
                self.connection
                    .attach(
                        &definition.project(|column| {
                            !column.is_private || numbers.contains(&column.number)
                        }),
                    )
                    .await?,
            );
            Ok(warnings)
        })
    }

    /// The statement that a stale table needs before it can be copied again, given its source's
    /// offsets.
    pub fn required_migration<'a>(
        &'a mut self,
        table: &'a Relation,
        offsets: &'a Offsets,
    ) -> BoxFuture<'a, Result<Option<TableMigration>>> {
        Box::pin(async move {
            let options = CdcTableOptions::parse(&table.spec().cloned().unwrap_or_default())?;
            let mut schema = CdcTableState::load(offsets, table)?.unwrap_or_default().schema;
            schema.observe(self.describe(&options).await?);
            schema.bind(table);
            schema.settle(table, options.changes_schema.unwrap_or(self.options.changes_schema));
            Ok(schema.rewrite(table))
        })
    }
}

/// Stops replicating a dropped table, unless one of the `others` reads the same upstream table.
pub fn detach<'a>(
    source: &'a ConnectorSpec,
    table: &'a ConnectorSpec,
    others: &'a [&'a ConnectorSpec],
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let options = source_options(source)?;
        let name_of = |spec: &ConnectorSpec| CdcTableOptions::parse(spec)?.table(&options);
        let name = name_of(table)?;
        if !matches!(options.product, CdcProduct::Postgres)
            || others.iter().any(|other| name_of(other).is_ok_and(|other| other == name))
        {
            return Ok(());
        }
        postgres::PostgresSource::connect(&options).await?.detach(&name).await
    })
}
