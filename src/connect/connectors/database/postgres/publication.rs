//! Checks the server's settings, and manages the publication.

use super::catalog::oid_of;
use super::client::{APPLICATION, PostgresClient};
use super::{PostgresSource, identifier, literal, select};
use crate::connectors::database::cdc::contract::{
    CdcAdmin, SnapshotRows, UpstreamTable, not_ready,
};
use crate::connectors::database::login::DatabaseDialect::Postgres;
use crate::connectors::database::{TableName, field, first};
use async_trait::async_trait;
use eddyline_types::{Error, Result, SqlState};

/// The first version with `publish_via_partition_root` and `pg_current_snapshot`.
const OLDEST_VERSION: u32 = 13;

/// How the publication publishes a table.
#[derive(Default)]
pub(super) struct PublicationMembership {
    exists: bool,
    is_member: bool,
    has_all_operations: bool,
    is_via_root: bool,
    pub row_filter: Option<String>,
    /// The numbers of the columns in its column list.
    pub column_list: Option<Vec<String>>,
    /// The table is a partition of a published table.
    has_published_ancestor: bool,
    pub has_stored_columns: bool,
    /// Changes when the publication is altered or the table is added to it again.
    pub identity: String,
}

impl PublicationMembership {
    /// Whether every change of the table is published, under its name.
    pub fn check(&self, table: &TableName, publication: &str, is_partitioned: bool) -> Result<()> {
        let (name, table) = (identifier(publication), Postgres.table(table));
        let (problem, remedy) = match self {
            PublicationMembership { exists: false, .. } => (
                "does not exist".to_owned(),
                format!("CREATE PUBLICATION {name} FOR TABLE {table}"),
            ),
            PublicationMembership { is_via_root: true, has_published_ancestor: true, .. } => {
                return Err(not_ready(
                    format!("publication {name} publishes partition {table} as its parent"),
                    "Capture the parent.",
                ));
            }
            PublicationMembership { is_member: false, .. } => (
                format!("does not contain table {table}"),
                format!("ALTER PUBLICATION {name} ADD TABLE {table}"),
            ),
            PublicationMembership { has_all_operations: false, .. } => (
                "leaves out operations".to_owned(),
                format!(
                    "ALTER PUBLICATION {name} SET (publish = 'insert, update, delete, truncate')"
                ),
            ),
            PublicationMembership { is_via_root: false, .. } if is_partitioned => (
                format!("publishes the partitions of {table} separately"),
                format!("ALTER PUBLICATION {name} SET (publish_via_partition_root = true)"),
            ),
            _ => return Ok(()),
        };
        Err(not_ready(
            format!("publication {name} {problem}"),
            format!("Run {remedy} at the source."),
        ))
    }
}

impl PostgresSource {
    pub(super) async fn membership(&mut self, table: &TableName) -> Result<PublicationMembership> {
        let oid = oid_of(table);
        let by_schema = "OR EXISTS (SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid \
                         AND pnnspid = c.relnamespace)";
        // A row filter does not apply if the table's schema is published too.
        let filter = format!(
            "(SELECT r.oid FROM pg_class c WHERE prqual IS NOT NULL AND c.oid = prrelid AND NOT \
             (false {by_schema}))"
        );
        let [filter, columns] =
            if self.client.version >= 15 { [filter.as_str(), "prattrs"] } else { ["NULL"; 2] };
        let published = |tables: &str| {
            format!(
                "EXISTS (SELECT FROM pg_class c WHERE c.oid IN ({tables}) AND (p.puballtables
                 OR EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = c.oid) {}))",
                if self.client.version >= 15 { by_schema } else { "" }
            )
        };
        let sql = format!(
            "SELECT {}, pubinsert AND pubupdate AND pubdelete AND pubtruncate, pubviaroot,
                    {filter}, {}, to_jsonb(p) ->> 'pubgencols' = 's',
                    concat_ws(' ', p.oid, p.xmin, r.oid), {columns}
             FROM pg_publication p LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = {oid} WHERE pubname = {}",
            published(&oid),
            published(&format!(
                "SELECT relid FROM pg_partition_ancestors({oid}) WHERE relid <> {oid}"
            )),
            literal(&self.options.publication)
        );
        let rows = self.client.query(&sql).await?;
        let flag = |at: usize| first(&rows, at) == "t";
        Ok(PublicationMembership {
            exists: !rows.is_empty(),
            is_member: flag(0),
            has_all_operations: flag(1),
            is_via_root: flag(2),
            row_filter: rows.first().and_then(|row| row[3].clone()),
            column_list: rows
                .first()
                .and_then(|row| Some(row[7].as_ref()?.split(' ').map(str::to_owned).collect())),
            has_published_ancestor: flag(4),
            has_stored_columns: flag(5),
            identity: first(&rows, 6).to_owned(),
        })
    }

    /// The comment that marks a publication as created by this source.
    fn mark(&self) -> String {
        format!("Created by Eddyline for replication slot {}", self.options.slot)
    }

    /// Whether the source has created the publication; `None`: there is none.
    async fn owns_publication(&mut self) -> Result<Option<bool>> {
        let sql = format!(
            "SELECT obj_description(oid, 'pg_publication') FROM pg_publication WHERE pubname = {}",
            literal(&self.options.publication)
        );
        Ok(self.client.query(&sql).await?.first().map(|row| field(row, 0) == self.mark()))
    }

    /// The publication starts empty: FOR ALL TABLES would make writes fail in tables without a
    /// replica identity.
    async fn create_publication(&mut self) -> Result<()> {
        if self.owns_publication().await?.is_some() {
            return Ok(());
        }
        let name = identifier(&self.options.publication);
        if !self.options.manages_publication {
            return Err(not_ready(
                format!("publication {name} does not exist"),
                "Create it at the source, or set publication.create.enable = 'true'.",
            ));
        }
        let generated =
            if self.client.version >= 18 { ", publish_generated_columns = stored" } else { "" };
        let sql = format!(
            "CREATE PUBLICATION {name} WITH (publish_via_partition_root = true{generated}); \
             COMMENT ON PUBLICATION {name} IS {}",
            literal(&self.mark())
        );
        let remedy = "Grant the user CREATE on the database, or create a publication and name it \
                      in publication.name.";
        self.client.query(&sql).await.map(drop).map_err(|error| with_remedy(error, remedy))
    }

    /// Removes the slot, and the publication if the source has created it.
    pub async fn tear_down(&mut self) -> Result<()> {
        let name = identifier(&self.options.publication);
        self.drop_slot().await?;
        if self.owns_publication().await? == Some(true) {
            self.client.query(&format!("DROP PUBLICATION {name}")).await?;
        }
        Ok(())
    }

    /// Removes a table from the publication, if this source created the publication.
    pub async fn detach(&mut self, table: &TableName) -> Result<()> {
        if self.owns_publication().await? == Some(true) && self.membership(table).await?.is_member {
            self.client
                .query(&format!(
                    "ALTER PUBLICATION {} DROP TABLE ONLY {}",
                    identifier(&self.options.publication),
                    Postgres.table(table)
                ))
                .await?;
        }
        Ok(())
    }

    async fn check_slot(&mut self) -> Result<()> {
        let slot = &self.options.slot;
        let sql = format!(
            "SELECT plugin = 'pgoutput' AND database = current_database(), active AND application_name IS DISTINCT FROM '{APPLICATION}'
             FROM pg_replication_slots LEFT JOIN pg_stat_activity ON pid = active_pid WHERE slot_name = {}",
            literal(slot)
        );
        let rows = self.client.query(&sql).await?;
        let free = self
            .client
            .query(
                "SELECT count(*) < current_setting('max_replication_slots')::int FROM \
                 pg_replication_slots",
            )
            .await?;
        match (rows.is_empty(), first(&rows, 0), first(&rows, 1)) {
            (true, ..) if first(&free, 0) != "t" => Err(not_ready(
                "all replication slots of the server are in use",
                "Drop one, or raise max_replication_slots.",
            )),
            (true, ..) | (_, "t", "f") => Ok(()),
            (_, "t", _) => Err(Error::user(
                SqlState::OBJECT_IN_USE,
                format!("replication slot \"{slot}\" is in use by another client"),
            )),
            _ => Err(not_ready(
                format!("replication slot \"{slot}\" is not a pgoutput slot of this database"),
                "Choose another slot.name.",
            )),
        }
    }
}

/// Adds a hint to a missing-privilege error.
fn with_remedy(error: Error, remedy: &str) -> Error {
    if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE {
        error.with_hint(remedy)
    } else {
        error
    }
}

#[async_trait]
impl CdcAdmin for PostgresSource {
    async fn set_up(&mut self) -> Result<()> {
        if self.client.version < OLDEST_VERSION {
            return Err(Error::unsupported(format!(
                "change data capture needs PostgreSQL {OLDEST_VERSION} or later"
            )));
        }
        let level = self.client.query("SHOW wal_level").await?;
        if first(&level, 0) != "logical" {
            let message = format!(
                "the server's wal_level is \"{}\", and change data capture needs \"logical\"",
                first(&level, 0)
            );
            return Err(not_ready(
                message,
                "Run ALTER SYSTEM SET wal_level = logical there, and restart the server.",
            ));
        }
        let remedy = format!(
            "Run ALTER ROLE {} REPLICATION at the source.",
            identifier(&self.options.login.user)
        );
        PostgresClient::connect(&self.options.login, true)
            .await
            .map_err(|error| with_remedy(error, &remedy))?;
        self.check_slot().await?;
        self.create_publication().await
    }

    async fn attach(&mut self, table: &UpstreamTable) -> Result<Vec<String>> {
        let remedy = "Grant the user SELECT on the table, and BYPASSRLS if it has row security.";
        self.client
            .query(&format!("{} LIMIT 0", select(table, &SnapshotRows::All, "true")))
            .await
            .map_err(|error| with_remedy(error, remedy))?;
        self.create_publication().await?;
        for name in table.logged_names() {
            let mut membership = self.membership(name).await?;
            let is_added = !membership.is_member && self.options.manages_publication;
            membership.is_member |= is_added;
            membership.check(name, &self.options.publication, table.is_partitioned)?;
            if is_added {
                let sql = format!(
                    "ALTER PUBLICATION {} ADD TABLE ONLY {}",
                    identifier(&self.options.publication),
                    Postgres.table(name)
                );
                self.client.query(&sql).await.map_err(|error| {
                    with_remedy(error, &format!("Run {sql} as the owner of the table."))
                })?;
            }
        }
        Ok(Vec::new())
    }
}
