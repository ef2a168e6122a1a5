//! Statements in the binary log: which tables they may have changed.
//!
//! Statements are only tokenized. One that is not known to be harmless triggers a new snapshot of every table whose name it contains.

use crate::database::TableName;

/// A word, a quoted identifier, or one other character.
#[derive(Debug, PartialEq, Eq)]
struct BinlogToken {
    text: String,
    is_quoted: bool,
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
pub(super) struct BinlogStatement<'a> {
    tokens: Vec<BinlogToken>,
    database: &'a str,
}

fn tokens(mut rest: &str) -> Vec<BinlogToken> {
    let mut tokens = Vec::new();
    let after = |rest: &str, end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
    while let Some(c) = rest.chars().next() {
        let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii();
        let length = match c {
            // MySQL executes the contents of these comments.
            '/' if rest.starts_with("/*!") => 3 + rest[3..].bytes().take_while(u8::is_ascii_digit).count(),
            '/' if rest.starts_with("/*") => after(rest, "*/"),
            '-' if rest.starts_with("-- ") => after(rest, "\n"),
            '#' => after(rest, "\n"),
            '`' | '"' | '\'' => {
                let (mut text, mut chars) = (String::new(), rest[1..].chars());
                while let Some(next) = chars.next().filter(|next| *next != c || chars.as_str().starts_with(c) && chars.next().is_some()) {
                    text.extend(if next == '\\' && c == '\'' { chars.next() } else { Some(next) });
                }
                tokens.extend((c != '\'').then_some(BinlogToken { text, is_quoted: true }));
                rest.len() - chars.as_str().len()
            }
            c if c.is_whitespace() => c.len_utf8(),
            c => {
                let length = if is_word(c) { rest.find(|c| !is_word(c)).unwrap_or(rest.len()) } else { 1 };
                tokens.push(BinlogToken { text: rest[..length].to_owned(), is_quoted: false });
                length
            }
        };
        rest = &rest[length..];
    }
    tokens
}

impl<'a> BinlogStatement<'a> {
    pub fn new(text: &str, database: &'a str) -> Self {
        BinlogStatement { tokens: tokens(text), database }
    }

    fn word(&self, at: usize) -> String {
        self.tokens.get(at).filter(|token| !token.is_quoted).map(|token| token.text.to_ascii_uppercase()).unwrap_or_default()
    }

    /// Whether it begins a multi-statement transaction.
    pub fn opens(&self) -> bool {
        let count = self.tokens.len();
        self.effect() == StatementEffect::Begin || count > 2 && self.word(count - 2) == "START" && self.word(count - 1) == "TRANSACTION"
    }

    pub fn effect(&self) -> StatementEffect {
        match (self.word(0).as_str(), self.word(1).as_str()) {
            ("BEGIN", _) | ("XA", "START") => StatementEffect::Begin,
            ("COMMIT", _) | ("ROLLBACK", "") => StatementEffect::Commit,
            ("ROLLBACK", _) => StatementEffect::Rollback,
            ("TRUNCATE", second) => {
                let names: Vec<&str> =
                    self.tokens.iter().skip(if second == "TABLE" { 2 } else { 1 }).map(|token| token.text.as_str()).collect();
                match names[..] {
                    [schema, ".", name, ..] => StatementEffect::Truncate(TableName { schema: schema.into(), name: name.into() }),
                    [name, ..] => StatementEffect::Truncate(TableName { schema: self.database.into(), name: name.into() }),
                    [] => StatementEffect::Unknown,
                }
            }
            ("SAVEPOINT" | "RELEASE" | "XA" | "ANALYZE" | "OPTIMIZE" | "FLUSH" | "GRANT" | "REVOKE" | "SET", _) => StatementEffect::Nothing,
            // Views, triggers, routines, users and indexes change no rows, and a new table has none.
            ("CREATE", _) | ("DROP", "INDEX" | "VIEW" | "TRIGGER" | "USER") => StatementEffect::Nothing,
            _ => StatementEffect::Unknown,
        }
    }

    /// Whether it may name a table, or drops its database.
    pub fn names(&self, table: &TableName) -> bool {
        let is = |at: usize, name: &str| self.tokens.get(at).is_some_and(|token| token.text.to_lowercase() == name.to_lowercase());
        if self.word(0) == "DROP" && matches!(self.word(1).as_str(), "DATABASE" | "SCHEMA") {
            return is(self.tokens.len() - 1, &table.schema);
        }
        (0..self.tokens.len()).filter(|at| is(*at, &table.name)).any(|at| match at.checked_sub(2).filter(|_| is(at - 1, ".")) {
            Some(schema) => is(schema, &table.schema),
            None => self.database.eq_ignore_ascii_case(&table.schema),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_name_their_tables_however_they_are_written() {
        let table = TableName { schema: "shop".into(), name: "or`ders".into() };
        let names = |text: &str, database: &str| BinlogStatement::new(text, database).names(&table);
        assert!(
            names("/* gh-ost */ RENAME TABLE x TO `shop` . `or``ders`", "other")
                && names("/*!40000 alter table `OR``DERS` force */", "shop")
        );
        assert!(names("DROP DATABASE IF EXISTS shop", ""));
        assert!(
            !names("ALTER TABLE `or``ders` FORCE", "other") && !names("ALTER TABLE x COMMENT 'it\\'s `or``ders`' -- `or``ders`", "shop")
        );
        assert_eq!(BinlogStatement::new("truncate shop.`or``ders` /* c */", "").effect(), StatementEffect::Truncate(table.clone()));
    }
}
