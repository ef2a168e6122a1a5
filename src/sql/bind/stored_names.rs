//! Names in stored definitions keep the meaning that they had when the relation was created.
//!
//! A definition is its text as written and its [`BoundInput`]s, which map the text's names to
//! object IDs and column positions. Where two inputs share a name, the definition has the creator's
//! search path as the option `search_path`.

use crate::parse::fold;
use eddyline_protocol::catalog::{BoundInput, DEFAULT_SCHEMA};
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::identifier::quote_ident;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Token, Tokenizer};
use std::ops::Range;

/// The inputs of the stored definition that is being bound.
#[derive(Clone, Debug, Default)]
pub struct DependencyNames(pub Vec<BoundInput>);

impl DependencyNames {
    pub fn of(relation: &Relation, catalog: &Catalog) -> Self {
        DependencyNames(catalog.inputs_of(relation).into_owned())
    }

    /// The relation that a name meant. The body of a function may name others, which are looked up
    /// as they are now.
    pub fn find<'c>(
        &self,
        catalog: &'c Catalog,
        schema: &str,
        name: &str,
    ) -> Option<&'c std::sync::Arc<Relation>> {
        let bound = self.0.iter().filter(|input| input.name == name && input.schema == schema);
        let mut bound = bound.filter_map(|input| catalog.relations.get(&input.id));
        bound.find(|found| found.function().is_none()).or_else(|| catalog.find(schema, name))
    }

    /// The names and positions of the columns that the definition sees in a relation.
    pub fn columns_of(&self, relation: &Relation) -> Vec<(String, usize)> {
        let Some(input) = self.0.iter().find(|input| input.id == relation.id) else {
            return BoundInput::of(relation, None).columns;
        };
        input
            .columns
            .iter()
            .filter(|(_, at)| relation.columns.get(*at).is_some_and(|column| !column.hidden))
            .cloned()
            .collect()
    }

    /// The schemas in which an unqualified name is looked up, in order.
    pub(crate) fn lookup_order<'a>(&'a self, name: &str, path: &'a [String]) -> Vec<&'a str> {
        let pinned: Vec<&str> = self
            .0
            .iter()
            .filter(|known| known.name == name)
            .map(|known| known.schema.as_str())
            .collect();
        let path = path.iter().map(String::as_str);
        path.clone()
            .filter(|schema| pinned.contains(schema))
            .chain(pinned.iter().copied())
            .chain(path)
            .collect()
    }

    /// Whether two search paths give some name different meanings.
    pub fn differ(&self, written: &[String], stored: &[String]) -> bool {
        self.0.iter().any(|known| {
            let is_on_path = written.contains(&known.schema);
            is_on_path
                && self.lookup_order(&known.name, written).first()
                    != self.lookup_order(&known.name, stored).first()
        })
    }
}

/// The search path of a definition in a schema, given its option `search_path`.
pub fn search_path(schema: &str, option: Option<&str>) -> Vec<String> {
    let Some(option) = option else { return vec![schema.to_owned(), DEFAULT_SCHEMA.to_owned()] };
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, option).tokenize().unwrap_or_default();
    let name = |token: Token| {
        if let Token::Word(word) = token {
            Some(fold(&word.value, word.quote_style.is_some()))
        } else {
            None
        }
    };
    tokens.into_iter().filter_map(name).collect()
}

/// A search path as the value of that option.
pub fn option_value(path: &[String]) -> String {
    path.iter().map(|schema| quote_ident(schema)).collect::<Vec<_>>().join(", ")
}

/// Replaces a range of bytes.
pub type TextEdit = (Range<usize>, String);

/// Insertions at one place keep their order.
pub fn edited(text: &str, mut edits: Vec<TextEdit>) -> Option<String> {
    edits.sort_by_key(|(range, _)| (range.start, range.end));
    let mut result = String::new();
    let mut done = 0;
    for (range, new) in edits {
        result.extend([text.get(done..range.start)?, &new]);
        done = range.end;
    }
    Some(result + text.get(done..)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(schemas: &[&str]) -> Vec<String> {
        schemas.iter().map(|schema| (*schema).to_owned()).collect()
    }

    fn dependencies(names: &[(&str, &str)]) -> DependencyNames {
        DependencyNames(
            names
                .iter()
                .map(|(schema, name)| BoundInput {
                    id: Default::default(),
                    schema: (*schema).to_owned(),
                    name: (*name).to_owned(),
                    columns: Vec::new(),
                })
                .collect(),
        )
    }

    #[test]
    fn only_a_shared_name_needs_the_creators_path() {
        let stored = path(&["u", "public"]);
        let one = dependencies(&[("sales", "orders")]);
        assert_eq!(one.lookup_order("orders", &stored)[0], "sales");
        assert!(!one.differ(&path(&["sales"]), &stored));
        let two = dependencies(&[("public", "people"), ("masked", "people")]);
        assert!(two.differ(&path(&["masked", "public"]), &stored));
        assert!(!two.differ(&path(&["public"]), &stored));
    }

    #[test]
    fn the_option_holds_any_schema_name() {
        let odd = path(&["a, b", "Sales", "it's \"x\"", "select", "public"]);
        assert_eq!(search_path("u", Some(&option_value(&odd))), odd);
    }
}
