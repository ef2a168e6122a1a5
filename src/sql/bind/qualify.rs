//! Stored SQL for a reader with another search path: `pg_dump` has none, and needs every name with
//! its schema.

use super::names::folded;
use super::options::ViewOptions;
use super::{DependencyNames, references, stored_names};
use crate::parse::{StatementTree, fold, parse, walk};
use eddyline_expr::functions::extensions;
use eddyline_expr::registry;
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::{Catalog, Relation, RelationKind, StoredExpr};
use eddyline_types::identifier::quote_ident;
use sqlparser::ast::{self, TableFactor, Visitor};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Location, Token, Tokenizer};
use std::ops::ControlFlow;

/// The unqualified names in FROM, and those that WITH defines.
#[derive(Default)]
struct TableNames {
    places: Vec<Location>,
    common: Vec<String>,
}

impl Visitor for TableNames {
    type Break = ();

    fn pre_visit_query(&mut self, query: &ast::Query) -> ControlFlow<()> {
        self.common.extend(
            query
                .with
                .iter()
                .flat_map(|with| &with.cte_tables)
                .map(|table| folded(&table.alias.name)),
        );
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        let TableFactor::Table { name, args, .. } = factor else {
            return ControlFlow::Continue(());
        };
        let takes_relation = ["tumble", "hop", "session", "history"]
            .contains(&name.to_string().to_lowercase().as_str());
        let table = match (name.0.as_slice(), args.as_ref().map(|args| args.args.first())) {
            ([only], None) => only.as_ident(),
            (
                _,
                Some(Some(ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(
                    ast::Expr::Identifier(table),
                )))),
            ) if takes_relation => Some(table),
            _ => None,
        };
        self.places.extend(table.map(|table| table.span.start));
        ControlFlow::Continue(())
    }
}

fn byte_of(text: &str, at: Location) -> usize {
    let line: usize = text.split_inclusive('\n').take(at.line as usize - 1).map(str::len).sum();
    line + text[line..].chars().take(at.column as usize - 1).map(char::len_utf8).sum::<usize>()
}

/// A query or an expression of a stored relation. Relations, functions, types and sequences get
/// their schema unless `path` finds them.
pub fn qualified(text: &str, catalog: &Catalog, of: Option<&Relation>, path: &[String]) -> String {
    let is_own = |(_, expr): &(_, &StoredExpr)| expr.text == text;
    if let Some(of) = of
        && let Some((_, expr)) = of.expressions().into_iter().find(is_own)
    {
        return references::qualified(expr, &of.schema_name, catalog, path);
    }
    let option = of.and_then(|of| ViewOptions::of(of).search_path);
    let written = stored_names::search_path(
        of.map_or(DEFAULT_SCHEMA, |of| &of.schema_name),
        option.as_deref(),
    );
    let dependencies = of.map(|of| DependencyNames::of(of, catalog)).unwrap_or_default();
    qualified_as_written(text, catalog, &written, &dependencies, path)
}

/// The body of a function in some schema, with all names qualified.
pub fn qualified_in(text: &str, catalog: &Catalog, schema: &str) -> String {
    qualified_as_written(
        text,
        catalog,
        &stored_names::search_path(schema, None),
        &DependencyNames::default(),
        &[],
    )
}

/// Whether a search path finds an object, and none of its name before it.
fn is_first_on_path(object: &Relation, catalog: &Catalog, path: &[String]) -> bool {
    let has_name = |schema: &&String| {
        **schema == object.schema_name || catalog.find(schema, &object.name).is_some()
    };
    path.iter().find(has_name) == Some(&object.schema_name)
}

fn qualified_as_written(
    text: &str,
    catalog: &Catalog,
    written: &[String],
    dependencies: &DependencyNames,
    path: &[String],
) -> String {
    let mut tables = TableNames::default();
    for statement in parse(text).unwrap_or_default() {
        if let StatementTree::Sql(tree) = &statement.tree {
            let _ = walk(tree, &mut tables);
        }
    }
    let mut tokens =
        Tokenizer::new(&PostgreSqlDialect {}, text).tokenize_with_location().unwrap_or_default();
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let word = |at: usize| {
        tokens.get(at).map(|token| token.token.to_string().to_lowercase()).unwrap_or_default()
    };
    let named = |name: &str, kind: Option<RelationKind>| {
        let is_it = |found: &Relation| {
            found.function().map_or(&found.name, |function| &function.name) == name
                && kind.is_none_or(|kind| kind == found.kind())
        };
        let in_schema = |schema: &str| {
            catalog.relations.values().find(|found| found.schema_name == schema && is_it(found))
        };
        dependencies.lookup_order(name, written).into_iter().find_map(in_schema)
    };
    let mut result = text.to_owned();
    for (at, token) in tokens.iter().enumerate().rev() {
        let before = word(at.wrapping_sub(1));
        let (found, inside) = match &token.token {
            Token::SingleQuotedString(name)
                if word(at + 2) == "regclass"
                    || ["nextval", "currval"].contains(&&*word(at.wrapping_sub(2))) =>
            {
                (catalog.named(name, written).filter(|_| !name.contains('.')), 1)
            }
            Token::Word(name) if before != "." && word(at + 1) != "." => {
                let name = fold(&name.value, name.quote_style.is_some());
                let found = match () {
                    () if tables.places.contains(&token.span.start) => {
                        named(&name, None).filter(|_| !tables.common.contains(&name))
                    }
                    // A built-in function comes first on every path.
                    () if word(at + 1) == "("
                        && (registry::callable(&name).is_none()
                            || extensions::has_function(&name)) =>
                    {
                        named(&name, Some(RelationKind::Function))
                    }
                    () if before == "::" || before == "as" && word(at + 1) == ")" => {
                        named(&name, Some(RelationKind::Type))
                    }
                    () => None,
                };
                (found, 0)
            }
            _ => continue,
        };
        if let Some(found) = found.filter(|found| !is_first_on_path(found, catalog, path)) {
            let prefix = format!("{}.", quote_ident(&found.schema_name));
            result.insert_str(
                byte_of(text, token.span.start) + inside,
                &if inside > 0 { prefix.replace('\'', "''") } else { prefix },
            );
        }
    }
    result
}
