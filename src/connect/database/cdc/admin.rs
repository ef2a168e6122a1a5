//! The upstream side of CREATE, DROP and RESNAPSHOT.

use super::contract::{CdcAdmin, CdcDatabase, UpstreamTable};
use super::options::{CdcSourceOptions, CdcTableOptions, PUBLICATION, SERVER_ID, SLOT};
use super::table::{check_key, source_column};
use crate::common;
use crate::database::login::DatabaseDialect;
use crate::database::{mysql, postgres};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::cdc::POSTGRES_CDC;
use eddyline_types::{Error, Result, SqlState};
use std::sync::Arc;

/// The upstream columns that `(*)` expands to.
#[derive(Clone, Debug)]
pub struct TableColumns {
    /// Names and types.
    pub columns: Vec<(String, String)>,
    /// The primary key, if there is one.
    pub key: Vec<String>,
}

/// Parses the options of a source whose secrets are already decrypted.
pub(super) fn source_options(spec: &ConnectorSpec) -> Result<Arc<CdcSourceOptions>> {
    CdcSourceOptions::parse(&common::of_source(spec)?.own).map(Arc::new)
}

async fn connect(options: &Arc<CdcSourceOptions>) -> Result<Box<dyn CdcAdmin>> {
    Ok(match options.dialect {
        DatabaseDialect::Postgres => Box::new(postgres::PostgresSource::connect(options).await?),
        DatabaseDialect::MySql => Box::new(mysql::MySqlSource::connect(options).await?),
    })
}

async fn describe(source: &ConnectorSpec, table: &ConnectorSpec) -> Result<(Box<dyn CdcAdmin>, UpstreamTable)> {
    let options = source_options(source)?;
    let name = CdcTableOptions::parse(table)?.table(&options)?;
    let mut admin = connect(&options).await?;
    let definition = admin.describe(&name, false).await??;
    Ok((admin, definition))
}

/// Generates the slot name, publication name or server ID of a new source, where the user gave none.
pub fn with_generated_names(spec: &ConnectorSpec, source: &str) -> ConnectorSpec {
    let (mut spec, random) = (spec.clone(), eddyline_env::random::next_u64() as u32);
    if spec.connector == POSTGRES_CDC {
        let plain: String = source.chars().filter(char::is_ascii_alphanumeric).take(40).collect();
        let slot = spec.options.entry(SLOT.to_owned()).or_insert_with(|| format!("eddyline_{}_{random:08x}", plain.to_lowercase())).clone();
        spec.options.entry(PUBLICATION.to_owned()).or_insert(slot);
    } else {
        spec.options.entry(SERVER_ID.to_owned()).or_insert_with(|| (random | 1 << 30).to_string());
    }
    spec
}

/// Whether two sources use the same replication slot or server ID.
pub fn share_replication_identity(one: &ConnectorSpec, other: &ConnectorSpec) -> bool {
    one.connector == other.connector
        && ["hostname", "port", SLOT, SERVER_ID].iter().all(|name| one.options.get(*name) == other.options.get(*name))
}

pub(crate) fn validate(spec: &ConnectorSpec) -> Result<()> {
    CdcSourceOptions::parse(spec).map(drop)
}

pub(crate) fn validate_table(spec: &ConnectorSpec) -> Result<()> {
    if !CdcTableOptions::parse(spec)?.snapshot && spec.key.is_empty() {
        return Err(Error::unsupported("snapshot = 'false' needs a table with a key")
            .with_detail("Without a key, the deletion of a row that was never copied would cancel a later equal row."));
    }
    Ok(())
}

/// Checks the server, and creates the publication. The reader creates the slot.
pub(crate) async fn set_up(spec: ConnectorSpec) -> Result<()> {
    connect(&Arc::new(CdcSourceOptions::parse(&spec)?)).await?.set_up().await
}

/// Removes the slot and the publication of a source that is dropped. MySQL keeps nothing for a replica.
pub async fn tear_down(source: &ConnectorSpec) -> Result<()> {
    let options = source_options(source)?;
    if options.dialect == DatabaseDialect::MySql {
        return Ok(());
    }
    postgres::PostgresSource::connect(&options).await?.tear_down().await
}

/// The names of the tables in a schema of the source.
pub async fn schema_tables(source: &ConnectorSpec, schema: &str) -> Result<Vec<String>> {
    connect(&source_options(source)?).await?.tables(schema).await
}

/// The columns of a table at the source.
pub async fn columns(source: &ConnectorSpec, table: &ConnectorSpec) -> Result<TableColumns> {
    let (_, UpstreamTable { columns, key, .. }) = describe(source, table).await?;
    Ok(TableColumns { columns: columns.into_iter().map(|column| (column.name, column.sql_type)).collect(), key })
}

/// Validates a table against the upstream table and enables its replication. Returns warnings.
/// If `is_new`, all its columns must exist upstream.
pub async fn attach(source: &ConnectorSpec, table: &ConnectorSpec, is_new: bool) -> Result<Vec<String>> {
    let (mut admin, definition) = describe(source, table).await?;
    if let Some(column) = table.columns.iter().find(|column| is_new && source_column(&definition, &column.name).is_none()) {
        let known: Vec<&str> = definition.columns.iter().map(|column| column.name.as_str()).collect();
        let message = format!("the log of table {} has no column \"{}\"", definition.name, column.name);
        return Err(Error::user(SqlState::UNDEFINED_COLUMN, message).with_hint(format!("It has: {}.", known.join(", "))));
    }
    check_key(table, &definition)?;
    admin.attach(&definition).await
}

/// Stops replicating a dropped table, unless one of the `others` reads the same upstream table.
pub async fn detach(source: &ConnectorSpec, table: &ConnectorSpec, others: &[&ConnectorSpec]) -> Result<()> {
    let options = source_options(source)?;
    let name_of = |spec: &ConnectorSpec| CdcTableOptions::parse(spec)?.table(&options);
    let name = name_of(table)?;
    if options.dialect == DatabaseDialect::MySql || others.iter().any(|other| name_of(other).is_ok_and(|other| other == name)) {
        return Ok(());
    }
    postgres::PostgresSource::connect(&options).await?.detach(&name).await
}
