//! Statements in the binary log: which tables they may have changed.
//!
//! Only ALTER TABLE is parsed. Any other that is not known to be harmless triggers a new snapshot
//! of every table whose name it contains.

use super::alter;
use super::dialect::StatementDialect;
use crate::connectors::database::TableName;
use crate::connectors::database::cdc::contract::{
    LoggedStatement, TableInvalidation, UpstreamTable,
};
use eddyline_types::Error;

/// A word, a quoted identifier, a string, or one other character.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BinlogToken {
    pub text: String,
    pub quote: Option<char>,
}

impl BinlogToken {
    /// In upper case; empty if it is quoted.
    pub fn word(&self) -> String {
        if self.quote.is_some() { String::new() } else { self.text.to_ascii_uppercase() }
    }
}

/// What a statement does.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StatementEffect {
    Begin,
    Commit,
    /// Changes before it in its transaction may be undone.
    Rollback,
    Truncate(TableName),
    Nothing,
    /// See [`BinlogStatement::names`].
    Unknown,
}

/// A statement with the database that it ran in.
pub(super) struct BinlogStatement {
    tokens: Vec<BinlogToken>,
    database: String,
    dialect: StatementDialect,
}

fn unescape(escaped: char) -> char {
    match escaped {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        other => other,
    }
}

fn tokens(mut rest: &str, dialect: StatementDialect) -> Vec<BinlogToken> {
    let mut tokens = Vec::new();
    let after = |rest: &str, end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
    while let Some(c) = rest.chars().next() {
        let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii();
        let length = match c {
            // MySQL executes the contents of these comments.
            '/' if rest.starts_with("/*!") => {
                3 + rest[3..].bytes().take_while(u8::is_ascii_digit).count()
            }
            '/' if rest.starts_with("/*M!") => {
                4 + rest[4..].bytes().take_while(u8::is_ascii_digit).count()
            }
            '*' if rest.starts_with("*/") => 2,
            '/' if rest.starts_with("/*") => after(rest, "*/"),
            '-' if rest.starts_with("--")
                && rest.as_bytes().get(2).is_none_or(|next| *next <= b' ' || *next == 0x7f) =>
            {
                after(rest, "\n")
            }
            '#' => after(rest, "\n"),
            '`' | '"' | '\'' => {
                let (mut text, mut chars) = (String::new(), rest[1..].chars());
                while let Some(next) = chars.next().filter(|next| {
                    *next != c || chars.as_str().starts_with(c) && chars.next().is_some()
                }) {
                    text.extend(if next == '\\' && dialect.escapes(c) {
                        chars.next().map(unescape)
                    } else {
                        Some(next)
                    });
                }
                tokens.push(BinlogToken { text, quote: Some(c) });
                rest.len() - chars.as_str().len()
            }
            c if c.is_whitespace() => c.len_utf8(),
            c => {
                let length =
                    if is_word(c) { rest.find(|c| !is_word(c)).unwrap_or(rest.len()) } else { 1 };
                tokens.push(BinlogToken { text: rest[..length].to_owned(), quote: None });
                length
            }
        };
        rest = &rest[length..];
    }
    tokens
}

impl BinlogStatement {
    pub fn new(text: &str, database: &str, dialect: StatementDialect) -> Self {
        let mut statement = BinlogStatement {
            tokens: tokens(text, dialect),
            database: database.to_owned(),
            dialect,
        };
        if statement.word(0) == "SET" && statement.word(1) == "STATEMENT" {
            let end = statement.tokens.iter().position(|token| token.word() == "FOR").unwrap_or(0);
            statement.tokens.drain(..=end);
        }
        statement
    }

    pub fn word(&self, at: usize) -> String {
        self.tokens.get(at).map(BinlogToken::word).unwrap_or_default()
    }

    /// Whether it begins a multi-statement transaction.
    pub fn opens(&self) -> bool {
        let count = self.tokens.len();
        self.effect() == StatementEffect::Begin
            || count > 2 && self.word(count - 2) == "START" && self.word(count - 1) == "TRANSACTION"
    }

    pub fn effect(&self) -> StatementEffect {
        match (self.word(0).as_str(), self.word(1).as_str()) {
            ("BEGIN", _) | ("XA", "START") => StatementEffect::Begin,
            ("COMMIT", _) | ("ROLLBACK", "") => StatementEffect::Commit,
            ("ROLLBACK", _) => StatementEffect::Rollback,
            ("TRUNCATE", second) => {
                let names: Vec<&str> = self
                    .tokens
                    .iter()
                    .skip(if second == "TABLE" { 2 } else { 1 })
                    .map(|token| token.text.as_str())
                    .collect();
                match names[..] {
                    [schema, ".", name, ..] => StatementEffect::Truncate(TableName {
                        schema: schema.into(),
                        name: name.into(),
                    }),
                    [name, ..] => StatementEffect::Truncate(TableName {
                        schema: self.database.clone(),
                        name: name.into(),
                    }),
                    [] => StatementEffect::Unknown,
                }
            }
            (
                "SAVEPOINT" | "RELEASE" | "XA" | "ANALYZE" | "OPTIMIZE" | "FLUSH" | "GRANT"
                | "REVOKE" | "SET",
                _,
            ) => StatementEffect::Nothing,
            ("CREATE", "OR")
                if ["TABLE", "DATABASE", "SCHEMA"].contains(&self.word(3).as_str()) =>
            {
                StatementEffect::Unknown
            }
            // Views, triggers, routines, users and indexes change no rows, and a new table has
            // none.
            ("CREATE", _) | ("DROP", "INDEX" | "VIEW" | "TRIGGER" | "USER") => {
                StatementEffect::Nothing
            }
            _ => StatementEffect::Unknown,
        }
    }

    /// Whether it may name a table in characters that we read otherwise.
    fn may_misread(&self, table: &TableName) -> bool {
        self.dialect.is_inexact && !table.to_string().is_ascii()
    }

    fn adds_unlogged_cascade(&self) -> bool {
        let is_cascade = |at: usize| {
            self.word(at) == "ON"
                && matches!(self.word(at + 1).as_str(), "DELETE" | "UPDATE")
                && matches!(self.word(at + 2).as_str(), "CASCADE" | "SET")
        };
        !self.dialect.logs_cascades && (0..self.tokens.len()).any(is_cascade)
    }

    /// The table that some tokens begin with.
    fn table_name(&self, tokens: &[BinlogToken]) -> Option<TableName> {
        let (schema, name) = match tokens {
            [schema, dot, name, ..] if dot.word() == "." => (&schema.text, name),
            _ => (&self.database, tokens.first()?),
        };
        Some(TableName { schema: schema.clone(), name: name.text.clone() })
    }

    /// The table of an ALTER TABLE, and the tokens after it.
    fn altered(&self) -> Option<(TableName, &[BinlogToken])> {
        let start = (1..4).find(|at| self.word(0) == "ALTER" && self.word(*at) == "TABLE")? + 1;
        match &self.tokens[start
            + if self.word(start) == "IF" && self.word(start + 1) == "EXISTS" { 2 } else { 0 }..]
        {
            [schema, dot, name, rest @ ..] if dot.word() == "." => {
                Some((TableName { schema: schema.text.clone(), name: name.text.clone() }, rest))
            }
            [name, rest @ ..] => {
                Some((TableName { schema: self.database.clone(), name: name.text.clone() }, rest))
            }
            [] => None,
        }
    }
}

/// Whether a statement, as `SHOW BINLOG EVENTS` lists it, may change a table's definition. Its
/// database and character set are taken as unknown.
pub(super) fn may_alter(listed: &str, table: &TableName) -> bool {
    let after_use = listed.strip_prefix("use ").and_then(|rest| rest.split_once("; "));
    let mut dialect = StatementDialect::default();
    dialect.is_inexact = true;
    let statement =
        BinlogStatement::new(after_use.map_or(listed, |(_, text)| text), &table.schema, dialect);
    statement.effect() == StatementEffect::Unknown && !statement.is_dml() && statement.names(table)
}

impl LoggedStatement for BinlogStatement {
    fn is_dml(&self) -> bool {
        ["INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "WITH", "SELECT", "DO"]
            .contains(&self.word(0).as_str())
    }

    fn renames(&self, table: &TableName) -> Option<TableName> {
        let is_to = |token: &BinlogToken| matches!(token.word().as_str(), "TO" | "AS");
        let is_comma = |token: &BinlogToken| token.word() == ",";
        let mut name = table.clone();
        if let Some((_, clauses)) = self.altered().filter(|(altered, _)| altered == table) {
            for clause in clauses.split(is_comma).filter(|clause| alter::moves_rows(clause)) {
                let [verb, rest @ ..] = clause else { continue };
                let rest = if rest.first().is_some_and(is_to) { &rest[1..] } else { rest };
                name = self.table_name(rest).filter(|_| verb.word() == "RENAME").unwrap_or(name);
            }
        } else if self.word(0) == "RENAME" && self.word(1).starts_with("TABLE") {
            let first = if self.word(2) == "IF" { 4 } else { 2 };
            for (from, to) in self
                .tokens
                .get(first..)?
                .split(is_comma)
                .filter_map(|pair| pair.split_at_checked(pair.iter().position(is_to)?))
            {
                name = self
                    .table_name(&to[1..])
                    .filter(|_| self.table_name(from).as_ref() == Some(&name))
                    .unwrap_or(name);
            }
        }
        (name != *table).then_some(name)
    }

    fn apply(&self, table: &mut UpstreamTable) -> Option<TableInvalidation> {
        match self.altered() {
            _ if self.is_dml() => Some(TableInvalidation::Changed(
                "a change that was logged as a statement (binlog_format)",
            )),
            _ if self.may_misread(&table.name) => Some(TableInvalidation::Altered { is_understood: false }),
            Some((name, _)) if name == table.name && self.adds_unlogged_cascade() => {
                Some(TableInvalidation::Unsupported(Error::unsupported(
                    "the table has a new cascading foreign key, whose changes the binary log omits",
                ).with_hint("Drop it, or have the application make those changes.")))
            }
            Some((name, _)) if name == table.name && self.dialect.is_inexact => {
                Some(TableInvalidation::Altered { is_understood: false })
            }
            Some((name, clauses))
                if name == table.name && self.word(1) != "IGNORE" && self.word(2) != "IGNORE" =>
            {
                alter::apply(table, clauses, self.dialect.is_mariadb)
            }
            // Another table refers to it, or has a column of its name.
            Some((name, clauses))
                if name.to_string().to_lowercase() != table.name.to_string().to_lowercase()
                    && !alter::moves_rows(clauses) =>
            {
                None
            }
            _ => Some(TableInvalidation::Altered { is_understood: false }),
        }
    }

    /// Dropping a database names its tables.
    fn names(&self, table: &TableName) -> bool {
        let is = |at: usize, name: &str| {
            self.tokens.get(at).is_some_and(|token| {
                token.quote != Some('\'') && token.text.to_lowercase() == name.to_lowercase()
            })
        };
        if self.may_misread(table) {
            return true;
        }
        if self.word(0) == "DROP" && matches!(self.word(1).as_str(), "DATABASE" | "SCHEMA") {
            return is(self.tokens.len() - 1, &table.schema);
        }
        (0..self.tokens.len()).filter(|at| is(*at, &table.name)).any(|at| {
            match at.checked_sub(2).filter(|_| is(at - 1, ".")) {
                Some(schema) => is(schema, &table.schema),
                None => self.database.eq_ignore_ascii_case(&table.schema),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_name_their_tables_however_they_are_written() {
        let table = TableName { schema: "shop".into(), name: "or`ders".into() };
        let names = |text: &str, database: &str| {
            BinlogStatement::new(text, database, StatementDialect::default()).names(&table)
        };
        assert!(
            names("/* gh-ost */ RENAME TABLE x TO `shop` . `or``ders`", "other")
                && names("/*!40000 alter table `OR``DERS` force */", "shop")
        );
        assert!(names("DROP DATABASE IF EXISTS shop", ""));
        assert!(
            !names("ALTER TABLE `or``ders` FORCE", "other")
                && !names("ALTER TABLE x COMMENT 'it\\'s `or``ders`' -- `or``ders`", "shop")
        );
        assert_eq!(
            BinlogStatement::new(
                "truncate shop.`or``ders` /* c */",
                "",
                StatementDialect::default()
            )
            .effect(),
            StatementEffect::Truncate(table.clone())
        );
    }
}
