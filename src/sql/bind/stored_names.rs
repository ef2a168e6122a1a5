//! Unqualified names in stored definitions keep the meaning that they had when the relation was created.
//!
//! A definition is SQL text that is bound again at each use of a view and at each rebuild. Its names are looked up among the relations
//! that it depends on, so that neither a later object nor another search path redirects them. Where two of those share a name, the
//! definition has the creator's search path as the option `search_path`.

use super::names::QualifiedName;
use crate::parse::fold;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::{Catalog, Relation};
use eddyline_types::identifier::quote_ident;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Token, Tokenizer};

/// The schemas and names of what a stored definition depends on.
#[derive(Clone, Debug, Default)]
pub(crate) struct DependencyNames(Vec<QualifiedName>);

impl DependencyNames {
    /// Those of a relation in its catalog. A function has the name that it is called by.
    pub fn of(relation: &Relation, catalog: &Catalog) -> Self {
        let named = |found: &Relation| QualifiedName {
            schema: Some(found.schema_name.clone()),
            name: found.function.as_ref().map_or(&found.name, |function| &function.name).clone(),
        };
        DependencyNames(relation.depends_on.iter().filter_map(|id| catalog.relations.get(id)).map(|found| named(found)).collect())
    }

    /// The schemas in which an unqualified name is looked up, in order.
    pub(crate) fn lookup_order<'a>(&'a self, name: &str, path: &'a [String]) -> Vec<&'a str> {
        let pinned: Vec<&str> = self.0.iter().filter(|known| known.name == name).filter_map(|known| known.schema.as_deref()).collect();
        let path = path.iter().map(String::as_str);
        path.clone().filter(|schema| pinned.contains(schema)).chain(pinned.iter().copied()).chain(path).collect()
    }

    /// Whether two search paths give some name different meanings.
    pub(crate) fn differ(&self, written: &[String], stored: &[String]) -> bool {
        self.0.iter().any(|known| {
            let is_on_path = known.schema.as_ref().is_some_and(|schema| written.contains(schema));
            is_on_path && self.lookup_order(&known.name, written).first() != self.lookup_order(&known.name, stored).first()
        })
    }
}

/// The search path of a definition in a schema, given its option `search_path`.
pub(crate) fn search_path(schema: &str, option: Option<&str>) -> Vec<String> {
    let Some(option) = option else { return vec![schema.to_owned(), DEFAULT_SCHEMA.to_owned()] };
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, option).tokenize().unwrap_or_default();
    let name = |token: Token| if let Token::Word(word) = token { Some(fold(&word.value, word.quote_style.is_some())) } else { None };
    tokens.into_iter().filter_map(name).collect()
}

/// A search path as the value of that option.
pub(crate) fn option_value(path: &[String]) -> String {
    path.iter().map(|schema| quote_ident(schema)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(schemas: &[&str]) -> Vec<String> {
        schemas.iter().map(|schema| (*schema).to_owned()).collect()
    }

    fn dependencies(names: &[(&str, &str)]) -> DependencyNames {
        DependencyNames(
            names.iter().map(|(schema, name)| QualifiedName { schema: Some((*schema).to_owned()), name: (*name).to_owned() }).collect(),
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
