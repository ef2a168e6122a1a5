//! Completes the syntax tree of a CREATE with `(*)`. Discovered names never pass through the
//! parser.

use super::ParsedStatement;
use crate::bind::types::parse_type;
use crate::parse::{ColumnTree, LocatedName, StatementTree};
use eddyline_types::{Error, Result};

/// What a source's data or schema says about it.
#[derive(Clone, Debug, Default)]
pub struct DiscoveredSchema {
    /// Names and SQL types.
    pub columns: Vec<(String, String)>,
    /// Used unless the statement declares a key.
    pub key: Vec<String>,
    /// Used unless the statement names one, or it is empty.
    pub encoding: String,
    pub encode_options: Vec<(String, String)>,
    pub options: Vec<(String, String)>,
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn option_list(options: &[(String, String)]) -> String {
    Vec::from_iter(
        options.iter().map(|(name, value)| format!("{name} = '{}'", value.replace('\'', "''"))),
    )
    .join(", ")
}

impl DiscoveredSchema {
    fn column_list(&self) -> String {
        let key = (!self.key.is_empty()).then(|| {
            format!(
                "PRIMARY KEY ({})",
                Vec::from_iter(self.key.iter().map(|name| quoted(name))).join(", ")
            )
        });
        Vec::from_iter(
            self.columns.iter().map(|(name, of)| format!("{} {of}", quoted(name))).chain(key),
        )
        .join(", ")
    }

    /// Adds the encoding and the options to a definition, in which `after_encoding` bytes follow
    /// the name of an encoding.
    fn with_clauses(&self, text: &str, after_encoding: Option<usize>) -> String {
        let (start, end) = text.split_at(text.len() - after_encoding.unwrap_or(0));
        // The text may end in a comment.
        let gap = if start.contains("--") { "\n" } else { " " };
        let format = (after_encoding.is_none() && !self.encoding.is_empty())
            .then(|| format!("{gap}FORMAT PLAIN ENCODE {}", self.encoding.to_uppercase()));
        let end = match end.strip_prefix('(') {
            _ if self.encode_options.is_empty() => end.to_owned(),
            Some(stated) => format!("({}, {stated}", option_list(&self.encode_options)),
            None => format!("{gap}({}) {end}", option_list(&self.encode_options)),
        };
        let with =
            (!self.options.is_empty()).then(|| format!("\nWITH ({})", option_list(&self.options)));
        format!(
            "{start}{}{}{}",
            format.unwrap_or_default(),
            end.trim_end(),
            with.unwrap_or_default()
        )
    }
}

impl ParsedStatement {
    /// The statement to bind. Its text is the definition to store, and its error positions stay
    /// those of the user's text.
    pub fn completed(&self, mut found: DiscoveredSchema) -> Result<Self> {
        let mut statement = self.clone();
        let complete = || Error::unsupported("columns cannot be discovered in this statement");
        let StatementTree::Create(tree) = &mut statement.tree else { return Err(complete()) };
        let (before, after) = tree.without_columns.take().ok_or_else(complete)?;
        found.key.retain(|_| tree.primary_key.is_empty());
        let listed = format!("{before}{}{after}", found.column_list());
        statement.text = found.with_clauses(&listed, tree.after_encoding);
        tree.options_at = tree.options_at.map(|at| at + listed.len() - self.text.len());
        let located = |name: String| LocatedName {
            name,
            position: self.offset + before.chars().count() as u32 + 1,
        };
        for (at, (name, of)) in found.columns.into_iter().enumerate() {
            let data_type = parse_type(&of)?;
            tree.columns.insert(
                at,
                ColumnTree {
                    name: located(name),
                    data_type,
                    not_null: false,
                    default: None,
                    generated: None,
                    numbered: None,
                },
            );
        }
        tree.has_star = false;
        tree.primary_key.extend(found.key.into_iter().map(located));
        tree.options.extend(found.options);
        tree.encode_options.extend(found.encode_options);
        if tree.encode.is_empty() && !found.encoding.is_empty() {
            (tree.format, tree.encode) = ("plain".into(), found.encoding);
        }
        Ok(statement)
    }
}
