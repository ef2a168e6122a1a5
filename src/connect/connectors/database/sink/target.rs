//! What a sink reads from its target's catalog: how keys compare, foreign keys to the table itself,
//! and whether it is still the same table.

use super::DatabaseWriter;
use crate::connectors::database::{field, first, mysql};
use arrow::datatypes::DataType;
use eddyline_protocol::fault::TARGET_DIVERGED;
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::{self, digits, holds};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

pub(super) const RESEND_HINT: &str = "CREATE OR REPLACE SINK delivers all rows again.";

/// Properties of the target that decide how changes are written. Columns are positions among the
/// sink's.
#[derive(Default)]
pub(super) struct TargetRules {
    /// Key columns in which the target may merge values, with the SQL around the column that
    /// compares it exactly.
    pub inexact_keys: BTreeMap<usize, [String; 2]>,
    /// Text key columns that the target converts to this type. `Utf8` stands for `char(n)`, which
    /// removes trailing spaces.
    pub converted_keys: BTreeMap<usize, DataType>,
    /// Key columns whose two types allow no exact comparison.
    pub unchecked_keys: Vec<usize>,
    /// The other columns that have outgrown a table which the sink may have created, with their types
    /// there.
    pub outgrown: BTreeMap<usize, DataType>,
    /// Its unique index has NULLS NOT DISTINCT.
    pub has_null_keys: bool,
    /// MySQL's `max_allowed_packet`.
    pub max_statement_bytes: Option<usize>,
    /// MySQL's FLOAT key columns, which it compares in double precision.
    pub float_keys: Vec<usize>,
    /// The referencing and the referenced columns of each foreign key that is checked or cascades
    /// before the commit.
    pub self_references: Vec<[Vec<usize>; 2]>,
}

struct TargetColumn {
    /// Our corresponding type, if there is one.
    data_type: Option<DataType>,
    /// Its collation, precision or index prefix makes different values of that type equal.
    is_inexact: bool,
    is_padded: bool,
    /// What MySQL's MODIFY must repeat; `None` if that is more than NOT NULL.
    attributes: Option<String>,
}

impl DatabaseWriter {
    fn position_of(&self, name: &str) -> Option<usize> {
        let is_same = |ours: &str| {
            ours == name
                || !self.statements.is_postgres() && ours.to_lowercase() == name.to_lowercase()
        };
        self.statements.columns.iter().position(|column| is_same(&column.name))
    }

    pub(super) fn regclass(&self, table: &str) -> String {
        format!("{}::regclass", self.statements.options.dialect.literal(table))
    }

    async fn target_columns(&mut self) -> Result<BTreeMap<usize, TargetColumn>> {
        let is_postgres = self.statements.is_postgres();
        let sql = match is_postgres {
            true => format!(
                "SELECT attname, CASE typcategory WHEN 'S' THEN 'text' ELSE format_type(coalesce(nullif(typbasetype, 0), atttypid), greatest(atttypmod, typtypmod)) END,
                        CASE typcategory WHEN 'S' THEN typname NOT IN ('text', 'varchar') OR atttypmod > 0 OR to_jsonb(c) ->> 'collisdeterministic' = 'false'
                                         WHEN 'D' THEN greatest(atttypmod, typtypmod) BETWEEN 0 AND 5 END::int, '', NULL,
                        ('bpchar'::regtype IN (atttypid, typbasetype))::int
                 FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_collation c ON c.oid = attcollation WHERE attrelid = {} AND attnum > 0",
                self.regclass(&self.statements.target())
            ),
            false => format!(
                "SELECT column_name, column_type,
                        collation_name NOT IN ('utf8mb4_0900_bin', 'utf8mb4_nopad_bin') OR data_type IN ('char', 'varchar', 'binary') OR datetime_precision < 6
                          OR data_type = 'double' AND numeric_scale >= 0
                          OR column_name IN (SELECT column_name FROM information_schema.statistics WHERE {0} AND non_unique = 0 AND sub_part > 0),
                        CASE WHEN coalesce(column_default, 'NULL') = 'NULL' AND extra = '' AND column_comment = '' THEN if(is_nullable = 'NO', ' NOT NULL', '') END,
                        character_set_name, data_type = 'char'
                 FROM information_schema.columns WHERE {0}",
                self.statements.is_table(&self.statements.options.table)
            ),
        };
        let rows = self.query(&sql).await?;
        let column = |row: &Vec<Option<String>>| {
            let name = if is_postgres || field(row, 1).starts_with("decimal") {
                field(row, 1).to_owned()
            } else {
                mysql::sql_type(field(row, 1), row[4].as_deref())
            };
            let column = TargetColumn {
                data_type: sql_types::parse_name(&name),
                is_inexact: field(row, 2) == "1",
                is_padded: field(row, 5) == "1",
                attributes: row[3].clone(),
            };
            Some((self.position_of(field(row, 0))?, column))
        };
        Ok(rows.iter().filter_map(column).collect())
    }

    /// A type that holds the values of both sides, if the target's does not.
    fn widened(&self, at: usize, theirs: &DataType) -> Option<String> {
        let ours = &self.statements.columns[at].ty.data_type;
        let is_zone_new = matches!(
            (ours, theirs),
            (DataType::Timestamp(_, Some(_)), DataType::Timestamp(_, None))
        );
        if self.statements.is_postgres()
            && (is_zone_new || *ours == DataType::Boolean && *theirs == DataType::Int32)
        {
            return Some(self.statements.column_type(at));
        }
        if holds(theirs, ours) || !theirs.is_number() && *theirs != DataType::Date32 {
            return None;
        }
        let wanted = match digits(ours).zip(digits(theirs)) {
            _ if holds(ours, theirs)
                || ours.is_floating() && theirs.is_number()
                || *theirs == DataType::Float32 && ours.is_number() =>
            {
                self.statements.column_type(at)
            }
            Some((own, other)) => {
                format!(
                    "decimal({}, {})",
                    (i32::from(own.0.max(other.0)) + i32::from(own.1.max(other.1))).min(65),
                    own.1.max(other.1)
                )
            }
            None => return None,
        };
        (sql_types::parse_name(&wanted).as_ref() != Some(theirs)).then_some(wanted)
    }

    /// A table that the user has created may round on purpose.
    fn outgrown(&self, columns: Vec<(usize, TargetColumn)>) -> BTreeMap<usize, DataType> {
        let is_outgrown = |(at, theirs): &(usize, DataType)| {
            self.statements.options.creates_table
                && sql_types::parse_name(&self.statements.column_type(*at)).as_ref() != Some(theirs)
                && self.widened(*at, theirs).is_some()
        };
        let types = columns.into_iter().filter_map(|(at, column)| Some((at, column.data_type?)));
        types.filter(is_outgrown).collect()
    }

    /// Adds the columns that the target lacks, and widens numbers and dates that cannot hold ours.
    pub(super) async fn migrate_target(&mut self) -> Result<()> {
        let found = self.target_columns().await?;
        let sql = &self.statements;
        let mut actions = Vec::new();
        for at in 0..sql.columns.len() {
            let name = sql.name(at);
            let Some(theirs) = found.get(&at) else {
                actions.push(format!("ADD COLUMN {name} {}", sql.column_type(at)));
                continue;
            };
            let Some(wanted) =
                theirs.data_type.as_ref().and_then(|theirs| self.widened(at, theirs))
            else {
                continue;
            };
            actions.push(match &theirs.attributes {
                _ if sql.is_postgres() => {
                    format!("ALTER COLUMN {name} TYPE {wanted} USING {name}::{wanted}")
                }
                Some(attributes) => format!("MODIFY {name} {wanted}{attributes}"),
                None => {
                    let message = format!(
                        "column {name} of the target must become {wanted}, which would remove its \
                         other attributes"
                    );
                    return Err(Error::user(SqlState::OBJECT_IN_USE, message)
                        .with_hint("Alter it at the target."));
                }
            });
        }
        if !actions.is_empty() {
            // Statements of one message are one transaction.
            let settings =
                if sql.is_postgres() { format!("{}; ", sql.settings()) } else { String::new() };
            self.query(&format!("{settings}ALTER TABLE {} {}", sql.target(), actions.join(", ")))
                .await?;
        }
        Ok(())
    }

    async fn read_limits(&mut self) -> Result<TargetRules> {
        if !self.statements.is_postgres() {
            let max_statement_bytes =
                first(&self.query("SELECT @@max_allowed_packet").await?, 0).parse().ok();
            return Ok(TargetRules { max_statement_bytes, ..TargetRules::default() });
        }
        let sql = format!(
            "SELECT indexrelid, attname FROM pg_index i JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey[:indnkeyatts - 1])
             WHERE indrelid = {} AND indpred IS NULL AND indexprs IS NULL AND to_jsonb(i) ->> 'indnullsnotdistinct' = 'true' ORDER BY 1",
            self.regclass(&self.statements.target())
        );
        let (rows, key) = (self.query(&sql).await?, &self.statements.options.key);
        let is_key = |index: &[Vec<Option<String>>]| {
            index.len() == key.len()
                && index
                    .iter()
                    .all(|row| self.position_of(field(row, 1)).is_some_and(|at| key.contains(&at)))
        };
        Ok(TargetRules {
            has_null_keys: rows.chunk_by(|a, b| a[0] == b[0]).any(is_key),
            ..TargetRules::default()
        })
    }

    pub(super) async fn read_rules(&mut self) -> Result<TargetRules> {
        let mut rules = self.read_limits().await?;
        let is_postgres = self.statements.is_postgres();
        let (keys, others): (Vec<_>, Vec<_>) = self
            .target_columns()
            .await?
            .into_iter()
            .partition(|(at, _)| self.statements.options.key.contains(at));
        rules.outgrown = self.outgrown(others);
        for (at, column) in keys {
            let ours = &self.statements.columns[at].ty.data_type;
            let theirs = column.data_type.as_ref().unwrap_or(&DataType::Null);
            rules.float_keys.extend((!is_postgres && *theirs == DataType::Float32).then_some(at));
            let converted_back = format!("::text::{}", sql_types::sql_name(ours));
            let is_time = |of: &DataType| matches!(of, DataType::Timestamp(..) | DataType::Date32);
            let is_padded =
                self.statements.columns[at].ty.length.is_some_and(|length| length.blanks_ignored);
            if *ours == DataType::Utf8
                && (column.is_padded && !is_padded
                    || !matches!(theirs, DataType::Utf8 | DataType::Null | DataType::Binary))
            {
                rules.converted_keys.insert(at, theirs.clone());
            }
            let exact = match (ours, theirs) {
                (DataType::Utf8, DataType::Utf8) if column.is_inexact && is_postgres => {
                    ["", "::text COLLATE \"C\""]
                }
                (DataType::Utf8, DataType::Utf8) if column.is_inexact => {
                    ["CAST(CONVERT(", " USING utf8mb4) AS BINARY)"]
                }
                (_, DataType::Utf8) => continue,
                (DataType::Utf8, DataType::Interval(_)) if !is_postgres => {
                    ["CAST(", " AS TIME(6))"]
                }
                (DataType::Utf8, _) if theirs.is_number() || theirs.is_temporal() => ["", ""],
                _ if rules.converted_keys.contains_key(&at) => continue,
                _ if holds(theirs, ours) && !column.is_inexact
                    || (ours.is_integer() || *ours == DataType::Boolean) && theirs.is_integer() =>
                {
                    continue;
                }
                _ if is_postgres
                    && (ours.is_number() && theirs.is_floating()
                        || ours.is_floating() && theirs.is_number()) =>
                {
                    ["", "::text::numeric"]
                }
                _ if is_postgres && is_time(ours) && is_time(theirs) => ["", &converted_back],
                (DataType::Timestamp(..), DataType::Date32) => ["CAST(", " AS DATETIME(6))"],
                _ if ours == theirs
                    || ours.is_number() && theirs.is_exact_number()
                    || is_time(ours) && is_time(theirs) =>
                {
                    ["", ""]
                }
                (DataType::Time64(_), _) if theirs.is_temporal() => ["", ""],
                _ => {
                    rules.unchecked_keys.push(at);
                    continue;
                }
            };
            rules.inexact_keys.insert(at, exact.map(str::to_owned));
        }
        let sql = match is_postgres {
            true => format!(
                "SELECT conname, a.attname, b.attname FROM pg_constraint, unnest(conkey, confkey) k(child, parent), pg_attribute a, pg_attribute b
                 WHERE conrelid = {} AND confrelid = conrelid AND NOT (condeferrable AND confdeltype = 'a')
                   AND (a.attrelid, a.attnum, b.attrelid, b.attnum) = (conrelid, child, conrelid, parent) ORDER BY 1",
                self.regclass(&self.statements.target())
            ),
            false => format!(
                "SELECT constraint_name, column_name, referenced_column_name FROM information_schema.key_column_usage
                 WHERE {} AND referenced_table_schema = table_schema AND referenced_table_name = table_name ORDER BY 1",
                self.statements.is_table(&self.statements.options.table)
            ),
        };
        for key in self.query(&sql).await?.chunk_by(|a, b| a[0] == b[0]) {
            let side = |at: usize| {
                key.iter().map(|row| self.position_of(field(row, at))).collect::<Option<Vec<_>>>()
            };
            rules.self_references.extend(side(1).zip(side(2)).map(<[_; 2]>::from));
        }
        Ok(rules)
    }

    /// The row of the progress table that holds the target's identity.
    pub(super) fn identity_row(&self) -> String {
        format!("{} target", self.name)
    }

    /// In PostgreSQL, the OIDs of the progress table and the target. In MySQL, the target's
    /// creation time, negative while it is empty.
    async fn identity(&mut self) -> Result<i64> {
        let target = self.statements.target();
        let sql = match self.statements.is_postgres() {
            true => {
                format!(
                    "SELECT {}::oid::int8 << 32 | {}::oid::int8",
                    self.regclass(&self.statements.progress()),
                    self.regclass(&target)
                )
            }
            false => format!(
                "SELECT unix_timestamp(create_time) * if(EXISTS (SELECT 1 FROM {target}), 1, -1) \
                 FROM information_schema.tables WHERE {}",
                self.statements.is_table(&self.statements.options.table)
            ),
        };
        match self.query(&sql).await {
            Err(error) if error.sqlstate() == SqlState::INSUFFICIENT_PRIVILEGE => Ok(0),
            rows => Ok(first(&rows?, 0).parse().unwrap_or(0)),
        }
    }

    /// Fails if the target was recreated since the last commit.
    pub(super) async fn check_identity(&mut self) -> Result<()> {
        let now = self.identity().await?;
        let is_recreated = match self.statements.is_postgres() {
            // A restore from a dump changes both OIDs.
            true => now != self.identity && now >> 32 == self.identity >> 32,
            // ALTER TABLE changes the time too.
            false => self.identity > 0 && now < 0 && now != -self.identity,
        };
        if is_recreated { Err(self.recreated()) } else { Ok(()) }
    }

    pub(super) fn recreated(&self) -> Error {
        let message = format!(
            "table {} was recreated at the target, and may lack rows that were delivered",
            self.statements.options.table
        );
        Error::user(TARGET_DIVERGED, message).with_hint(RESEND_HINT)
    }

    pub(super) async fn store_identity(&mut self) -> Result<()> {
        if self.statements.is_postgres() {
            // It may have been recreated before the first write locked it.
            self.check_identity().await?;
        }
        let now = self.identity().await?;
        if std::mem::replace(&mut self.identity, now) != now {
            self.query(&self.statements.enter_position(&self.identity_row(), now)).await?;
            self.query(&self.statements.write_position(&self.identity_row(), now)).await?;
        }
        Ok(())
    }
}
