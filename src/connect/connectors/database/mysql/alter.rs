//! Applies an ALTER TABLE of the binary log to a definition, which gives the columns at that
//! position of the log.
//!
//! A clause that is not understood causes a new snapshot. So does a result that the catalog
//! contradicts once the log has caught up.

use super::statements::BinlogToken;
use super::values;
use crate::connectors::database::cdc::contract::{SourceColumn, TableInvalidation, UpstreamTable};

/// Table options and clauses that change no row.
const HARMLESS: [&str; 20] = [
    "ALGORITHM",
    "ANALYZE",
    "AUTO_INCREMENT",
    "COALESCE",
    "COMMENT",
    "COMPRESSION",
    "DISABLE",
    "ENABLE",
    "ENCRYPTION",
    "FORCE",
    "KEY_BLOCK_SIZE",
    "LOCK",
    "OPTIMIZE",
    "PARTITION",
    "REBUILD",
    "REMOVE",
    "REORGANIZE",
    "ROW_FORMAT",
    "STATS_AUTO_RECALC",
    "STATS_PERSISTENT",
];
/// What ADD, DROP and RENAME name besides columns, partitions and the primary key.
const INDEXES: [&str; 8] =
    ["CHECK", "CONSTRAINT", "FOREIGN", "FULLTEXT", "INDEX", "KEY", "SPATIAL", "UNIQUE"];
const TEXTS: [&str; 8] =
    ["char", "varchar", "tinytext", "text", "mediumtext", "longtext", "enum", "set"];
const OTHER_TYPES: [&str; 21] = [
    "tinyint",
    "smallint",
    "mediumint",
    "int",
    "bigint",
    "decimal",
    "float",
    "double",
    "bit",
    "year",
    "date",
    "datetime",
    "timestamp",
    "time",
    "json",
    "binary",
    "varbinary",
    "tinyblob",
    "blob",
    "mediumblob",
    "longblob",
];

/// The rest of one clause.
struct Clause<'a>(&'a [BinlogToken]);

impl<'a> Clause<'a> {
    fn peek(&self) -> String {
        self.0.first().map(BinlogToken::word).unwrap_or_default()
    }

    fn eat(&mut self, word: &str) -> bool {
        self.peek() == word && self.0.split_off_first().is_some()
    }

    fn name(&mut self) -> Option<&'a str> {
        self.0.split_off_first().map(|token| token.text.as_str())
    }

    fn has(&self, words: &[&str]) -> bool {
        self.0.iter().any(|token| words.contains(&token.word().as_str()))
    }

    /// The tokens between parentheses, if those come next.
    fn group(&mut self) -> &'a [BinlogToken] {
        let inner = if self.eat("(") { split(self.0, ")")[0].0 } else { return &[] };
        self.0 = self.0.get(inner.len() + 1..).unwrap_or_default();
        inner
    }

    /// `IF EXISTS` or `IF NOT EXISTS`.
    fn is_conditional(&mut self) -> bool {
        ["IF", "NOT", "EXISTS"].map(|word| self.eat(word))[0]
    }
}

/// Splits at a token outside parentheses.
fn split<'a>(tokens: &'a [BinlogToken], separator: &str) -> Vec<Clause<'a>> {
    let mut depth = 0;
    let separates = |token: &BinlogToken| {
        let word = token.word();
        let is_outside = depth == 0;
        depth += i32::from(word == "(") - i32::from(word == ")");
        is_outside && word == separator
    };
    tokens.split(separates).map(Clause).collect()
}

/// Whether an ALTER TABLE may give another table other rows.
pub(super) fn moves_rows(clauses: &[BinlogToken]) -> bool {
    split(clauses, ",").iter().any(|clause| {
        clause.has(&["EXCHANGE", "CONVERT"])
            || clause.peek() == "RENAME" && !clause.has(&["COLUMN", "INDEX", "KEY"])
    })
}

/// Applies the clauses after the table's name.
pub(super) fn apply(
    table: &mut UpstreamTable,
    clauses: &[BinlogToken],
    is_mariadb: bool,
) -> Option<TableInvalidation> {
    let mut altering =
        TableAlteration { old: table.clone(), new: table, is_mariadb, changes_rows: false };
    let unknown = split(clauses, ",")
        .into_iter()
        .filter_map(|clause| altering.apply(clause).is_none().then_some(()))
        .count();
    let TableAlteration { old, new, changes_rows, .. } = altering;
    new.key = old
        .key_numbers()
        .into_iter()
        .filter_map(|number| Some(new.column(number)?.name.clone()))
        .collect();
    // The place of a column among hidden ones is not known.
    let is_understood =
        unknown == 0 && !(old.has_hidden_columns && old.last_number != new.last_number);
    (changes_rows || !is_understood).then_some(TableInvalidation::Altered { is_understood })
}

struct TableAlteration<'a> {
    /// Clauses name columns as they were before the statement.
    old: UpstreamTable,
    new: &'a mut UpstreamTable,
    is_mariadb: bool,
    changes_rows: bool,
}

/// A column definition.
struct ColumnClause {
    column: SourceColumn,
    /// It is generated, numbered, or the primary key.
    is_computed: bool,
    /// The position of FIRST or AFTER.
    position: Option<usize>,
}

/// Whether MODIFY leaves all values as they are. Outside strict mode it cuts and replaces what does
/// not fit.
fn keeps_values(old: &SourceColumn, new: &SourceColumn) -> bool {
    let length = |of: &SourceColumn| {
        of.source_type.split(['(', ')']).nth(1).and_then(|length| length.parse::<u32>().ok())
    };
    let rank = |of: &SourceColumn| {
        ["varchar", "text", "mediumtext", "longtext"].iter().position(|name| *name == of.type_id)
    };
    let fits = match old.type_id == new.type_id {
        true => {
            (old.type_id.contains("int") || length(old) <= length(new))
                && old.labels.iter().all(|label| new.labels.contains(label))
        }
        false => rank(old).is_some() && rank(old) < rank(new),
    };
    fits && old.charset == new.charset
        && old.is_required >= new.is_required
        && (old.type_id != "set" || new.labels.starts_with(&old.labels))
}

impl TableAlteration<'_> {
    fn position(&self, old_name: &str) -> Option<usize> {
        let number = self.old.named(old_name)?.number;
        self.new.columns.iter().position(|column| column.number == number)
    }

    /// `None`: the clause is not understood.
    fn apply(&mut self, mut clause: Clause<'_>) -> Option<()> {
        let verb = clause.0.split_off_first()?.word();
        let is_index = INDEXES.contains(&clause.peek().as_str()) && !clause.has(&["PRIMARY"]);
        match (verb.as_str(), clause.peek().as_str()) {
            ("ADD" | "DROP" | "RENAME", _) if is_index => {}
            ("ADD", "PARTITION") => {}
            // MariaDB gives existing rows the default that the same statement sets for a new
            // column.
            ("ALTER", _) => self.changes_rows |= self.new.last_number > self.old.last_number,
            ("ADD" | "DROP" | "TRUNCATE" | "EXCHANGE", "PRIMARY" | "CONSTRAINT" | "PARTITION") => {
                self.changes_rows = true
            }
            ("RENAME", "COLUMN") | ("ADD" | "DROP" | "CHANGE" | "MODIFY", _) => {
                clause.eat("COLUMN");
                let is_conditional = clause.is_conditional();
                if !is_conditional
                    || self.new.named(&clause.0.first()?.text).is_some() != (verb == "ADD")
                {
                    self.alter_column(&verb, clause)?;
                }
            }
            _ if clause.has(&["CHARSET", "CHARACTER", "COLLATE"])
                || (verb == "ENGINE" || clause.has(&["ENGINE"])) && !clause.has(&["INNODB"]) =>
            {
                return None;
            }
            (verb, _) if verb == "ENGINE" || HARMLESS.contains(&verb) => {}
            _ => return None,
        }
        Some(())
    }

    fn alter_column(&mut self, verb: &str, mut clause: Clause<'_>) -> Option<()> {
        if verb == "ADD" {
            for mut clause in
                if clause.peek() == "(" { split(clause.group(), ",") } else { vec![clause] }
            {
                let ColumnClause { column, is_computed, position } =
                    self.column(clause.name()?, clause)?;
                self.changes_rows |= is_computed;
                self.new.last_number += 1;
                self.new.columns.insert(
                    position.unwrap_or(self.new.columns.len()),
                    SourceColumn {
                        number: self.new.last_number,
                        is_private: self.old.has_hidden_columns,
                        ..column
                    },
                );
            }
            return Some(());
        }
        let name = clause.name()?;
        let at = self.position(name)?;
        if verb == "DROP" {
            self.new.columns.remove(at);
            return Some(());
        }
        let name = if verb == "CHANGE" || clause.eat("TO") { clause.name()? } else { name };
        name.clone_into(&mut self.new.columns[at].name);
        if verb != "RENAME" {
            let ColumnClause { column, is_computed, position } = self.column(name, clause)?;
            let old = self.new.columns.remove(at);
            self.changes_rows |= is_computed || !keeps_values(&old, &column);
            let column = SourceColumn { number: old.number, is_private: old.is_private, ..column };
            self.new.columns.insert(position.map_or(at, |to| to - usize::from(to > at)), column);
        }
        Some(())
    }

    /// The name and the arguments of a type, as `information_schema` prints them.
    fn data_type(&self, clause: &mut Clause<'_>) -> Option<(String, String)> {
        let written = clause.name()?.to_lowercase();
        clause.eat("PRECISION");
        let name = match written.as_str() {
            "integer" => "int",
            "bool" | "boolean" => "tinyint",
            "numeric" | "dec" => "decimal",
            "json" if self.is_mariadb => "longtext",
            name if TEXTS.contains(&name)
                || OTHER_TYPES.contains(&name)
                || self.is_mariadb && name == "uuid" =>
            {
                name
            }
            _ => return None,
        };
        let argument = |token: &BinlogToken| match token.quote {
            Some(_) => format!(
                "'{}'",
                token.text.trim_end_matches(' ').replace('\\', "\\\\").replace('\'', "''")
            ),
            None => token.text.clone(),
        };
        let arguments =
            match (name, clause.group().iter().map(argument).collect::<String>().as_str()) {
                ("decimal", "") => "(10,0)".to_owned(),
                ("decimal", digits) if !digits.contains(',') => format!("({digits},0)"),
                ("bit" | "binary" | "char", "") => "(1)".to_owned(),
                (_, "") | ("datetime" | "timestamp" | "time", "0") => String::new(),
                // The argument selects another type.
                ("float" | "text" | "blob", size) if !size.contains(',') => return None,
                (_, given) => format!("({given})"),
            };
        Some((name.to_owned(), arguments))
    }

    fn column(&self, name: &str, mut clause: Clause<'_>) -> Option<ColumnClause> {
        let mut charset = if clause.peek() == "JSON" {
            Some("utf8mb4".to_owned())
        } else {
            self.new.charset.clone()
        };
        let (base, arguments) = self.data_type(&mut clause)?;
        let unsigned = if clause.eat("UNSIGNED") { " unsigned" } else { "" };
        let mut is_required = false;
        // Without `explicit_defaults_for_timestamp`, a TIMESTAMP gets a default.
        let mut has_default = base == "timestamp" && !clause.has(&["NULL"]);
        let mut is_computed = false;
        let mut position = None;
        while let Some(token) = clause.0.split_off_first() {
            match token.word().as_str() {
                "NOT" => is_required |= clause.eat("NULL"),
                "DEFAULT" => has_default = !clause.eat("NULL"),
                "CHARACTER" | "CHARSET" | "COLLATE" => {
                    clause.eat("SET");
                    let given = clause.name()?.split('_').next()?.to_lowercase();
                    charset = Some(if given == "utf8" { "utf8mb3".to_owned() } else { given });
                }
                "AS" | "AUTO_INCREMENT" | "PRIMARY" | "SERIAL" => is_computed = true,
                "FIRST" => position = Some(0),
                "AFTER" => {
                    let before = self.new.named(clause.name()?)?;
                    position =
                        Some(self.new.columns.iter().position(|column| column == before)? + 1);
                }
                "ASCII" | "UNICODE" | "BYTE" | "VARYING" | "ZEROFILL" | "COMPRESSED" => {
                    return None;
                }
                _ => {}
            }
            clause.group();
        }
        let charset = if TEXTS.contains(&base.as_str()) {
            Some(charset.filter(|name| name != "binary" && !name.starts_with("uca"))?)
        } else {
            None
        };
        let column = values::column(name, &format!("{base}{arguments}{unsigned}"), charset);
        Some(ColumnClause {
            column: SourceColumn {
                is_required,
                has_initial_value: is_required || has_default,
                ..column
            },
            is_computed,
            position,
        })
    }
}
