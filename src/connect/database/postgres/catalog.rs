//! Reads table definitions from PostgreSQL's catalog, and checks that the WAL records every change.
//!
//! The queries read catalogs only, so they wait for no lock on a user's table.

use super::{PostgresSource, literal};
use crate::database::cdc::contract::{SourceColumn, UpstreamCatalog, UpstreamTable, not_ready};
use crate::database::login::DatabaseDialect::Postgres;
use crate::database::{TableName, TextRows, field, first};
use async_trait::async_trait;
use eddyline_types::{Error, Result, SqlState};

/// Digits that a NUMERIC column holds, on each side of the point if it has no precision.
const NUMERIC_DIGITS: i64 = 38;

/// The OID of a table, as SQL.
pub(super) fn oid_of(table: &TableName) -> String {
    format!(
        "(SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = {} AND c.relname = {})",
        literal(&table.schema),
        literal(&table.name)
    )
}

/// `tree(oid)`: a table and its partitions at all levels.
fn tree(oid: &str) -> String {
    format!(
        "WITH RECURSIVE tree(oid) AS (SELECT {oid}::oid UNION ALL \
         SELECT i.inhrelid FROM pg_inherits i JOIN tree ON tree.oid = i.inhparent JOIN pg_class c ON c.oid = i.inhrelid AND c.relispartition)"
    )
}

/// Our type for a built-in one, by its name in `pg_type` and its modifier. Anything else is kept as its text.
fn sql_type(name: &str, modifier: i64) -> String {
    let (precision, scale) = ((modifier - 4) >> 16, (modifier - 4) & 0xffff);
    match name {
        "numeric" if modifier < 0 => "numeric".into(),
        "numeric" if precision <= NUMERIC_DIGITS && scale <= precision => format!("numeric({precision}, {scale})"),
        "numeric" if precision - scale <= NUMERIC_DIGITS && scale <= NUMERIC_DIGITS => "numeric".into(),
        "bpchar" if modifier >= 0 => format!("char({})", modifier - 4),
        "vector" if modifier > 0 => format!("vector({modifier})"),
        "vector" => name.into(),
        "json" => "jsonb".into(),
        "oid" => "int8".into(),
        "bool" | "int2" | "int4" | "int8" | "float4" | "float8" | "bytea" | "jsonb" | "uuid" | "inet" | "cidr" => name.into(),
        "date" | "time" | "timestamp" | "timestamptz" | "interval" => name.into(),
        _ => "text".into(),
    }
}

impl PostgresSource {
    /// Rows of name, type, built-in base type, modifier, is an array, generated, number, place in the key.
    async fn attributes(&mut self, oid: &str) -> Result<TextRows> {
        let sql = format!(
            "WITH RECURSIVE base(attnum, type, modifier, is_array, depth) AS (
               SELECT attnum, atttypid, atttypmod, false, 0 FROM pg_attribute WHERE attrelid = {oid} AND attnum > 0 AND NOT attisdropped
               UNION ALL
               SELECT attnum, CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END, CASE t.typtype WHEN 'd' THEN t.typtypmod ELSE modifier END,
                      is_array OR t.typtype <> 'd', depth + 1
               FROM base JOIN pg_type t ON t.oid = type
               WHERE t.typtype = 'd' OR NOT is_array AND t.typinput = 'array_in'::regproc AND t.typdelim = ',')
             SELECT DISTINCT ON (a.attnum) a.attname, format_type(a.atttypid, a.atttypmod),
                    CASE WHEN (t.typnamespace = 'pg_catalog'::regnamespace OR t.typname = 'vector' AND t.typtype = 'b') AND a.attndims < 2 THEN t.typname END, modifier, is_array AND a.attndims < 2,
                    a.attgenerated, a.attnum,
                    (SELECT k.n FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid, unnest(i.indkey) WITH ORDINALITY k(attnum, n)
                     WHERE c.oid = {oid} AND k.attnum = a.attnum AND k.n <= i.indnkeyatts AND i.indimmediate AND i.indisvalid
                       AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END)
             FROM base JOIN pg_attribute a ON a.attrelid = {oid} AND a.attnum = base.attnum JOIN pg_type t ON t.oid = type
             ORDER BY a.attnum, depth DESC"
        );
        self.client.query(&sql).await
    }

    /// Rows of name, replica identity, persistence, kind, OID with file node, estimated rows: the table itself, or its partitions.
    async fn leaves(&mut self, oid: &str) -> Result<TextRows> {
        let columns = "c.oid::regclass, c.relreplident, c.relpersistence, c.relkind, c.oid || ':' || c.relfilenode, c.reltuples::int8";
        self.client
            .query(&format!("{} SELECT {columns} FROM tree JOIN pg_class c USING (oid) WHERE relkind <> 'p' ORDER BY c.oid", tree(oid)))
            .await
    }
}

/// Publishing a table without a replica identity would make the owner's UPDATE and DELETE fail.
fn check_leaves(leaves: &TextRows, root_identity: &str, has_key: bool) -> Result<()> {
    for leaf in leaves {
        let (name, identity) = (field(leaf, 0), field(leaf, 1));
        if field(leaf, 2) != "p" || field(leaf, 3) != "r" {
            return Err(not_ready(
                format!("table {name} is unlogged or foreign, so its changes are not in the WAL"),
                "Capture a logged table.",
            ));
        }
        if identity != "f" && !(has_key && identity != "n" && (identity == "i") == (root_identity == "i")) {
            let message = format!("table {name} has no replica identity; publishing it would make UPDATE and DELETE fail at the source");
            return Err(not_ready(
                message,
                format!("Give it a primary key that is not deferrable, or run ALTER TABLE {name} REPLICA IDENTITY FULL."),
            ));
        }
    }
    Ok(())
}

/// Columns and key. `has_stored`: the log has stored generated columns.
fn columns(attributes: &TextRows, has_stored: bool) -> (Vec<SourceColumn>, Vec<String>) {
    let column = |row: &Vec<Option<String>>| {
        let element = sql_type(field(row, 2), field(row, 3).parse().unwrap_or(-1));
        let sql_type = match field(row, 4) {
            "t" if field(row, 7).is_empty() => format!("{element}[]"),
            // An array or a vector cannot be in a key.
            "t" => "text".into(),
            _ if element.starts_with("vector") && !field(row, 7).is_empty() => "text".into(),
            _ => element,
        };
        SourceColumn { name: field(row, 0).to_owned(), source_type: field(row, 1).to_owned(), charset: None, sql_type }
    };
    let mut key: Vec<(u32, String)> =
        attributes.iter().filter_map(|row| Some((field(row, 7).parse().ok()?, field(row, 0).to_owned()))).collect();
    key.sort();
    let is_logged = |row: &&Vec<Option<String>>| field(row, 5).is_empty() || field(row, 5) == "s" && has_stored;
    (attributes.iter().filter(is_logged).map(column).collect(), key.into_iter().map(|(_, name)| name).collect())
}

#[async_trait]
impl UpstreamCatalog for PostgresSource {
    async fn describe(&mut self, table: &TableName, is_attached: bool) -> Result<Result<UpstreamTable>> {
        // Renaming a table renames its row type. Changes made under another name were not applied.
        let sql = format!(
            "SELECT c.oid, c.relkind, c.relreplident, t.xmin FROM pg_class c LEFT JOIN pg_type t ON t.oid = c.reltype WHERE c.oid = {}",
            oid_of(table)
        );
        let class = self.client.query(&sql).await?;
        let (oid, kind) = (first(&class, 0), first(&class, 1));
        if class.is_empty() {
            let error = Error::user(SqlState::UNDEFINED_TABLE, format!("table {} does not exist at the source", Postgres.table(table)));
            return Ok(Err(error));
        }
        if !matches!(kind, "r" | "p") {
            return Ok(Err(Error::user(SqlState::WRONG_OBJECT_TYPE, format!("{table} is not a table, so its changes are not in the WAL"))));
        }
        let (attributes, leaves, membership) = (self.attributes(oid).await?, self.leaves(oid).await?, self.membership(table).await?);
        let (columns, key) = columns(&attributes, membership.has_stored_columns);
        let is_full = leaves.iter().any(|leaf| field(leaf, 1) == "f");
        let is_needed = |name: &str| key.iter().any(|column| column == name) || is_full && self.client.version >= 18;
        let unlogged =
            attributes.iter().map(|row| field(row, 0)).find(|name| is_needed(name) && columns.iter().all(|column| column.name != *name));
        let check = || {
            check_leaves(&leaves, first(&class, 2), !key.is_empty())?;
            if let Some(name) = unlogged {
                let message = format!("the replica identity of table {table} has the generated column \"{name}\", which is not published");
                return Err(not_ready(message, "Use a replica identity without it."));
            }
            if is_attached { membership.check(table, &self.options.publication, kind == "p") } else { Ok(()) }
        };
        let shape = columns.iter().map(|column| format!("{} {}", column.name, column.source_type));
        let numbers = attributes.iter().map(|row| field(row, 6).to_owned());
        let layout: Vec<String> = shape.chain(numbers).chain(leaves.iter().map(|leaf| field(leaf, 4).to_owned())).collect();
        Ok(check().map(|()| UpstreamTable {
            name: table.clone(),
            is_partitioned: kind == "p",
            identity: format!("{oid} {}", membership.identity),
            layout: format!("{:x} {}", xxhash_rust::xxh3::xxh3_64(layout.join("\0").as_bytes()), first(&class, 3)),
            estimated_rows: leaves.iter().filter_map(|leaf| field(leaf, 5).parse::<u64>().ok()).reduce(|all, rows| all + rows),
            columns,
            key,
        }))
    }

    /// Changes that these transactions made before the table was published are neither in the log nor in a concurrent snapshot.
    async fn writers(&mut self, table: &UpstreamTable) -> Result<Vec<String>> {
        let sql = format!(
            "{} SELECT DISTINCT coalesce('process ' || pid, 'prepared') || ', ' || virtualtransaction FROM pg_locks JOIN tree ON relation = tree.oid
             WHERE granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database())",
            tree(&oid_of(&table.name))
        );
        Ok(self.client.query(&sql).await?.iter().map(|row| field(row, 0).to_owned()).collect())
    }
}
