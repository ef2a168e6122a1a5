//! Reads table definitions from PostgreSQL's catalog, and checks that the WAL records every change.
//!
//! The queries lock a user's table only to see whether an attached partition is empty, and only if
//! nobody has locked it.

use super::publication::PublicationMembership;
use super::{PostgresSource, literal};
use crate::connectors::database::cdc::contract::{
    PartitionRange, SourceColumn, StoragePart, UpstreamCatalog, UpstreamTable, not_ready,
};
use crate::connectors::database::login::DatabaseDialect::Postgres;
use crate::connectors::database::{TableName, TextRows, field, first};
use async_trait::async_trait;
use eddyline_types::{Error, Result, SqlState};

/// The OID of a table, as SQL.
pub(super) fn oid_of(table: &TableName) -> String {
    format!(
        "(SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE \
         n.nspname = {} AND c.relname = {})",
        literal(&table.schema),
        literal(&table.name)
    )
}

/// `tree(oid, links, is_native)`: a table and its partitions at all levels, or with `inherits` its
/// children.
///
/// `links` changes when one is detached and attached again. `is_native` says that it was created in
/// its place: ATTACH PARTITION updates the catalog row of each user column, so none is left from
/// the command that made the system columns.
fn tree(oid: &str, inherits: bool) -> String {
    format!(
        "WITH RECURSIVE tree(oid, links, is_native) AS (SELECT {oid}::oid, '', true UNION ALL
         SELECT c.oid, links || ' ' || i.xmin, is_native AND EXISTS (SELECT FROM pg_attribute a JOIN pg_attribute s USING (attrelid)
           WHERE attrelid = c.oid AND a.attnum > 0 AND s.attnum = -1 AND a.xmin = s.xmin AND a.cmin = s.cmin)
         FROM pg_inherits i JOIN tree ON tree.oid = i.inhparent
         JOIN pg_class c ON c.oid = i.inhrelid AND (c.relispartition OR {inherits} AND c.relpersistence <> 't'))"
    )
}

/// The enum labels and composite fields within the type of attribute `a`, as
/// [`SourceColumn::type_versions`].
const TYPE_VERSIONS: &str = "CASE WHEN a.atttypid >= 16384 THEN (
    WITH RECURSIVE used(id) AS (SELECT a.atttypid UNION SELECT part FROM used JOIN pg_type u ON u.oid = id, LATERAL (
      SELECT u.typbasetype UNION ALL SELECT u.typelem UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = u.typrelid
      UNION ALL SELECT rngsubtype FROM pg_range r WHERE id::text IN (rngtypid::text, to_jsonb(r) ->> 'rngmultitypid')) parts(part) WHERE part >= 16384)
    SELECT json_agg(version) FROM used JOIN pg_type u ON u.oid = id, LATERAL (
      SELECT e.oid || ' ' || e.xmin FROM pg_enum e WHERE enumtypid = id UNION ALL
      SELECT id || ' ' || string_agg(attisdropped::int::text, '' ORDER BY attnum) FROM pg_attribute WHERE attrelid = u.typrelid HAVING count(*) > 0) versions(version)) END";

/// The column and the bounds of the top-level partition that contains table `c`.
const PARTITION_RANGE: &str = "SELECT p.partattrs[0], nullif(bound[1], 'MINVALUE'), nullif(bound[2], 'MAXVALUE')
    FROM pg_partitioned_table p JOIN pg_opclass o ON o.oid = p.partclass[0] JOIN pg_attribute a ON a.attrelid = p.partrelid AND a.attnum = p.partattrs[0]
      JOIN pg_inherits i ON i.inhparent = p.partrelid JOIN pg_partition_ancestors(c.oid) up ON up.relid = i.inhrelid JOIN pg_class top ON top.oid = up.relid,
      regexp_match(pg_get_expr(top.relpartbound, 0), '^FOR VALUES FROM [(]''?([^'']*)''?[)] TO [(]''?([^'']*)''?[)]$') bound
    WHERE p.partstrat = 'r' AND p.partnatts = 1 AND o.opcdefault AND bound IS NOT NULL
      AND a.atttypid = ANY ('{int2,int4,int8,date,timestamp,timestamptz,uuid}'::regtype[])";

/// Our type for a built-in one, by its name in `pg_type` and its modifier. Anything else is kept as
/// its text.
fn sql_type(name: &str, modifier: i64) -> String {
    let (precision, scale) = ((modifier - 4) >> 16, (((modifier - 4) & 0x7ff) ^ 1024) - 1024);
    match name {
        "numeric" if modifier < 0 => "numeric".into(),
        "numeric" => format!("numeric({precision}, {scale})"),
        "bpchar" if modifier >= 0 => format!("char({})", modifier - 4),
        "vector" if modifier > 0 => format!("vector({modifier})"),
        "vector" => name.into(),
        "json" | "timetz" | "int4range" | "int8range" | "numrange" | "daterange" | "tsrange"
        | "tstzrange" => name.into(),
        "oid" => "int8".into(),
        "bool" | "int2" | "int4" | "int8" | "float4" | "float8" | "bytea" | "jsonb" | "uuid"
        | "inet" | "cidr" => name.into(),
        "date" | "time" | "timestamp" | "timestamptz" | "interval" => name.into(),
        _ => "text".into(),
    }
}

impl PostgresSource {
    /// Rows of name, type, built-in base type, modifier, is an array, generated, number, place in
    /// the key, type ID, is private, has an initial value, labels, type versions.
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
                       AND CASE c.relreplident WHEN 'i' THEN i.indisreplident ELSE i.indisprimary END),
                    a.atttypid || ' ' || a.atttypmod, NOT has_column_privilege(a.attrelid, a.attnum, 'SELECT'),
                    a.attname IN ({} SELECT attname FROM tree JOIN pg_attribute ON attrelid = tree.oid WHERE atthasmissing),
                    (SELECT json_agg(enumlabel ORDER BY enumlabel) FROM pg_enum WHERE enumtypid = t.oid AND NOT is_array), {TYPE_VERSIONS}
             FROM base JOIN pg_attribute a ON a.attrelid = {oid} AND a.attnum = base.attnum JOIN pg_type t ON t.oid = type
             ORDER BY a.attnum, depth DESC",
            tree(oid, true)
        );
        self.client.query(&sql).await
    }

    /// The table itself and its children, or its partitions. Rows of qualified name, replica
    /// identity, persistence, kind, OID, file node, estimated rows, links, whether all its rows are
    /// in the log, schema, name, and the column and bounds of a [`PartitionRange`].
    async fn leaves(&mut self, oid: &str, inherits: bool) -> Result<TextRows> {
        let sql = format!(
            "{} SELECT DISTINCT ON (c.oid) c.oid::regclass, relreplident, relpersistence, relkind, c.oid, relfilenode, reltuples::int8, links,
                    CASE WHEN relfilenode <> c.oid THEN false WHEN is_native THEN true WHEN reltuples > 0 THEN false
                         WHEN c.oid NOT IN (SELECT relation FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock')
                         THEN pg_relation_size(c.oid) = 0 END, nspname, relname, r.*
             FROM tree JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = relnamespace
             LEFT JOIN LATERAL ({PARTITION_RANGE} AND p.partrelid = {oid}) r ON true WHERE relkind <> 'p' ORDER BY c.oid, links",
            tree(oid, inherits)
        );
        self.client.query(&sql).await
    }

    /// Checks that the log has the changes of a table's inheritance children, and adds their
    /// memberships to its version.
    async fn check_children(&mut self, table: &mut UpstreamTable) -> Result<Result<()>> {
        for child in &table.children {
            let membership = self.membership(child).await?;
            if membership.row_filter != table.filter {
                return Ok(Err(not_ready(
                    format!("table {child} or its parent has a row filter"),
                    "Publish both without one.",
                )));
            }
            if let Err(error) = membership.check(child, &self.options.publication, false) {
                return Ok(Err(error));
            }
            table.version += &membership.identity;
        }
        Ok(Ok(()))
    }
}

/// A key is unique only within one table, so a parent with children is captured as a table without
/// a key.
fn check_inheritance(table: &UpstreamTable, leaves: &TextRows) -> Result<()> {
    let lacking = Vec::from_iter(
        leaves
            .iter()
            .filter(|leaf| !table.children.is_empty() && field(leaf, 1) != "f")
            .map(|leaf| field(leaf, 0)),
    );
    if lacking.is_empty() {
        return Ok(());
    }
    Err(not_ready(
        format!("table {} has inheritance children, so no key identifies its rows", table.name),
        format!(
            "Set REPLICA IDENTITY FULL on {}, or leave the children out with the table option \
             inherit = 'false'.",
            lacking.join(", ")
        ),
    ))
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
        if identity != "f"
            && !(has_key && identity != "n" && (identity == "i") == (root_identity == "i"))
        {
            let message = format!(
                "table {name} has no replica identity; publishing it would make UPDATE and DELETE \
                 fail at the source"
            );
            return Err(not_ready(
                message,
                format!(
                    "Give it a primary key that is not deferrable, or run ALTER TABLE {name} \
                     REPLICA IDENTITY FULL."
                ),
            ));
        }
    }
    Ok(())
}

/// Columns and key.
fn columns(
    attributes: &TextRows,
    membership: &PublicationMembership,
) -> (Vec<SourceColumn>, Vec<String>) {
    let column = |row: &Vec<Option<String>>| {
        let element = sql_type(field(row, 2), field(row, 3).parse().unwrap_or(-1));
        let sql_type = match field(row, 4) {
            "t" if field(row, 7).is_empty() => format!("{element}[]"),
            // An array or a vector cannot be in a key.
            "t" => "text".into(),
            _ if element.starts_with("vector") && !field(row, 7).is_empty() => "text".into(),
            _ => element,
        };
        SourceColumn {
            name: field(row, 0).to_owned(),
            source_type: field(row, 1).to_owned(),
            sql_type,
            number: field(row, 6).parse().unwrap_or(0),
            type_id: field(row, 8).to_owned(),
            is_private: field(row, 9) == "t",
            has_initial_value: field(row, 10) == "t",
            labels: serde_json::from_str(field(row, 11)).unwrap_or_default(),
            type_versions: serde_json::from_str(field(row, 12)).unwrap_or_default(),
            ..SourceColumn::default()
        }
    };
    let mut key: Vec<(u32, String)> = attributes
        .iter()
        .filter_map(|row| Some((field(row, 7).parse().ok()?, field(row, 0).to_owned())))
        .collect();
    key.sort();
    let is_logged = |row: &&Vec<Option<String>>| match &membership.column_list {
        Some(listed) => listed.iter().any(|number| number == field(row, 6)),
        None => field(row, 5).is_empty() || field(row, 5) == "s" && membership.has_stored_columns,
    };
    (
        attributes.iter().filter(is_logged).map(column).collect(),
        key.into_iter().map(|(_, name)| name).collect(),
    )
}

#[async_trait]
impl UpstreamCatalog for PostgresSource {
    async fn describe(
        &mut self,
        table: &TableName,
        is_attached: bool,
        inherits: bool,
    ) -> Result<Result<UpstreamTable>> {
        // Renaming a table renames its row type. Changes made under another name were not applied.
        let sql = format!(
            "SELECT c.oid, c.relkind, c.relreplident, t.xmin, c.relnatts, (SELECT oid FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p'),
                    has_table_privilege(c.oid, 'SELECT')
             FROM pg_class c LEFT JOIN pg_type t ON t.oid = c.reltype WHERE c.oid = {}",
            oid_of(table)
        );
        let class = self.client.query(&sql).await?;
        let oid = first(&class, 0);
        let kind = first(&class, 1);
        if class.is_empty() {
            let error = Error::user(
                SqlState::UNDEFINED_TABLE,
                format!("table {} does not exist at the source", Postgres.table(table)),
            );
            return Ok(Err(error));
        }
        if !matches!(kind, "r" | "p") {
            return Ok(Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                format!("{table} is not a table, so its changes are not in the WAL"),
            )));
        }
        let attributes = self.attributes(oid).await?;
        let leaves = self.leaves(oid, inherits).await?;
        let membership = self.membership(table).await?;
        let (columns, key) = columns(&attributes, &membership);
        let is_full = leaves.iter().any(|leaf| field(leaf, 1) == "f");
        let is_needed = |name: &str| {
            key.iter().any(|column| column == name) || is_full && self.client.version >= 18
        };
        let unlogged = attributes
            .iter()
            .map(|row| field(row, 0))
            .find(|name| is_needed(name) && columns.iter().all(|column| column.name != *name));
        let check = || {
            check_leaves(&leaves, first(&class, 2), !key.is_empty())?;
            if let Some(name) = unlogged {
                return Err(unpublished_identity(table, name));
            }
            if is_attached {
                membership.check(table, &self.options.publication, kind == "p")
            } else {
                Ok(())
            }
        };
        let checked = check();
        let mut found =
            upstream_table(table, &class, &attributes, &leaves, membership, columns, key);
        let published = self.check_children(&mut found).await?;
        let published = if is_attached { published } else { Ok(()) };
        Ok(check_inheritance(&found, &leaves).and(checked).and(published).map(|()| found))
    }

    async fn name_of(&mut self, table: &UpstreamTable) -> Result<Option<TableName>> {
        let sql = format!(
            "SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = {}",
            table.oid.unwrap_or(0)
        );
        let rows = self.client.query(&sql).await?;
        Ok(rows
            .first()
            .map(|row| TableName { schema: field(row, 0).into(), name: field(row, 1).into() }))
    }

    async fn tables(&mut self, schema: &str) -> Result<Vec<String>> {
        let sql = format!(
            "SELECT relname FROM pg_namespace n LEFT JOIN pg_class c ON c.relnamespace = n.oid AND relkind IN ('r', 'p') AND NOT relispartition
             WHERE nspname = {} ORDER BY 1",
            literal(schema)
        );
        let rows = self.client.query(&sql).await?;
        if rows.is_empty() {
            return Err(Error::user(
                SqlState::INVALID_SCHEMA_NAME,
                format!("schema \"{schema}\" does not exist at the source"),
            ));
        }
        Ok(rows.into_iter().flatten().flatten().collect())
    }

    /// Changes that these transactions made before the table was published are neither in the log
    /// nor in a concurrent snapshot. A standby does not know their locks, so all open ones count.
    async fn writers(&mut self, table: &UpstreamTable) -> Result<Vec<String>> {
        let sql = format!(
            "{} SELECT DISTINCT coalesce('process ' || pid, 'prepared') || ', ' || virtualtransaction FROM pg_locks JOIN tree ON relation = tree.oid
             WHERE granted AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
               AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
             UNION ALL SELECT 'transaction ' || xid || ' of the primary'
             FROM txid_current_snapshot() s, generate_series(txid_snapshot_xmin(s), txid_snapshot_xmax(s) - 1) xid
             WHERE pg_is_in_recovery() AND txid_status(xid) = 'in progress'",
            tree(&oid_of(&table.name), !table.children.is_empty())
        );
        Ok(self.client.query(&sql).await?.iter().map(|row| field(row, 0).to_owned()).collect())
    }
}

fn unpublished_identity(table: &TableName, name: &str) -> Error {
    let message = format!(
        "the replica identity of table {table} has the column \"{name}\", which is \
                     not published"
    );
    not_ready(message, "Publish it, or use a replica identity without it.")
}

/// `class` is the table's row of `pg_class`, as `describe` selects it.
fn upstream_table(
    table: &TableName,
    class: &TextRows,
    attributes: &TextRows,
    leaves: &TextRows,
    membership: PublicationMembership,
    columns: Vec<SourceColumn>,
    key: Vec<String>,
) -> UpstreamTable {
    let oid = first(class, 0);
    let kind = first(class, 1);
    let shape = columns.iter().map(|column| format!("{} {}", column.name, column.source_type));
    let numbers = attributes.iter().map(|row| field(row, 6).to_owned());
    let layout: Vec<String> = shape
        .chain(numbers)
        .chain(leaves.iter().map(|leaf| format!("{}:{}", field(leaf, 4), field(leaf, 5))))
        .collect();
    let children = leaves.iter().filter(|leaf| kind == "r" && field(leaf, 4) != oid);
    let children = Vec::from_iter(
        children
            .map(|leaf| TableName { schema: field(leaf, 9).into(), name: field(leaf, 10).into() }),
    );
    let part = |leaf: &[Option<String>]| StoragePart {
        range: field(leaf, 11).parse().ok().map(|column| PartitionRange {
            column,
            from: leaf[12].clone(),
            to: leaf[13].clone(),
        }),
        version: [field(leaf, 5), field(leaf, 7)].concat(),
        is_logged: field(leaf, 8) == "t",
        attached_by: field(leaf, 7)
            .split(' ')
            .filter_map(|xid| xid.parse().ok())
            .max()
            .filter(|_| field(leaf, 4) == field(leaf, 5)),
    };
    UpstreamTable {
        name: table.clone(),
        oid: oid.parse().ok(),
        last_number: columns
            .iter()
            .map(|column| column.number)
            .chain(first(class, 4).parse())
            .max()
            .unwrap_or(0),
        has_hidden_columns: first(class, 6) != "t",
        is_partitioned: kind == "p",
        identity: format!("{oid} {}", membership.identity),
        version: format!("{} {}", first(class, 3), first(class, 5)),
        layout: format!(
            "{:x} {}",
            xxhash_rust::xxh3::xxh3_64(layout.join("\0").as_bytes()),
            first(class, 3)
        ),
        estimated_rows: leaves
            .iter()
            .filter_map(|leaf| field(leaf, 6).parse::<u64>().ok())
            .reduce(|all, rows| all + rows),
        parts: leaves.iter().map(|leaf| (field(leaf, 4).to_owned(), part(leaf))).collect(),
        filter: membership.row_filter,
        key: if children.is_empty() { key } else { Vec::new() },
        columns,
        children,
        ..UpstreamTable::default()
    }
}
