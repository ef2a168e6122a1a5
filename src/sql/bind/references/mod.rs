//! What stored expressions refer to. The binder records it, and DROP, RENAME, dumps and `pg_depend`
//! read it. An expression without a record is resolved when it is needed.

mod earlier;

pub use earlier::with_references;

use super::names::{folded, idents};
use super::stored_names::{self, edited};
use super::{Binder, user_functions};
use crate::parse::{StatementTree, parse, walk};
use eddyline_protocol::catalog::DEFAULT_SCHEMA;
use eddyline_protocol::stored_expr::{ExprSite, Reference, ReferenceKind};
use eddyline_protocol::{Catalog, Relation, RelationKind, StoredExpr};
use eddyline_types::ObjectId;
use eddyline_types::identifier::quote_ident;
use sqlparser::ast::{self, Visitor};
use sqlparser::tokenizer::Span;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// The functions whose first argument names a sequence.
pub const SEQUENCE_FUNCTIONS: &[&str] = &["nextval", "currval", "setval"];

/// A name in the text of an expression.
struct Mention {
    kind: ReferenceKind,
    schema: Option<String>,
    name: String,
    /// It is a string constant.
    is_constant: bool,
    /// With the schema, and with the quotes of a constant.
    bytes: Range<usize>,
}

#[derive(Default)]
struct MentionFinder(Vec<FoundName>);

struct FoundName {
    kind: ReferenceKind,
    parts: Vec<String>,
    is_constant: bool,
    span: Span,
}

/// The built-in function that a call names, if it has no other schema.
fn builtin_name(call: &ast::Function) -> Option<String> {
    match idents(&call.name).as_slice() {
        [name] => Some(folded(name)),
        [schema, name] if folded(schema) == "pg_catalog" => Some(folded(name)),
        _ => None,
    }
}

fn arguments(call: &ast::Function) -> &[ast::FunctionArg] {
    match &call.args {
        ast::FunctionArguments::List(list) => &list.args,
        ast::FunctionArguments::None | ast::FunctionArguments::Subquery(_) => &[],
    }
}

/// A string constant inside any casts and parentheses.
fn constant(mut expr: &ast::Expr) -> Option<(String, Span)> {
    while let ast::Expr::Cast { expr: inner, .. } | ast::Expr::Nested(inner) = expr {
        expr = inner;
    }
    let (ast::Expr::Value(value) | ast::Expr::TypedString(ast::TypedString { value, .. })) = expr
    else {
        return None;
    };
    Some((value.value.clone().into_string()?, value.span))
}

/// The name of the sequence in a call of one of some sequence functions.
fn sequence_argument(expr: &ast::Expr, functions: &[&str]) -> Option<(String, Span)> {
    let ast::Expr::Function(call) = expr else { return None };
    builtin_name(call).filter(|name| functions.contains(&name.as_str()))?;
    match arguments(call).first()? {
        ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(argument)) => constant(argument),
        _ => None,
    }
}

/// The name of the sequence, if an expression is only a call of `nextval`.
pub(super) fn numbering_sequence(expr: &ast::Expr) -> Option<String> {
    let call = crate::bind::dml::without_parentheses(expr);
    sequence_argument(call, &["nextval"]).map(|(name, _)| name)
}

/// Whether an expression calls one of some built-in functions.
pub fn calls(expr: &impl ast::Visit, functions: &[&str]) -> bool {
    struct CallFinder<'a>(&'a [&'a str]);
    impl Visitor for CallFinder<'_> {
        type Break = ();
        fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<()> {
            let ast::Expr::Function(call) = expr else { return ControlFlow::Continue(()) };
            match builtin_name(call) {
                Some(name) if self.0.contains(&name.as_str()) => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        }
    }
    walk(expr, &mut CallFinder(functions)).is_break()
}

impl MentionFinder {
    fn name(&mut self, kind: ReferenceKind, name: &ast::ObjectName) {
        let parts = idents(name);
        let span = Span::union_iter(parts.iter().map(|part| part.span));
        let parts = parts.iter().map(folded).collect();
        self.0.push(FoundName { kind, parts, is_constant: false, span });
    }

    fn constant(&mut self, kind: ReferenceKind, constant: Option<(String, Span)>) {
        let Some((text, span)) = constant else { return };
        // A number is an OID.
        if text.parse::<u32>().is_err() && self.0.iter().all(|known| known.span != span) {
            let parts = Catalog::name_parts(&text);
            self.0.push(FoundName { kind, parts, is_constant: true, span });
        }
    }

    fn data_type(&mut self, of: &ast::DataType) {
        match of {
            ast::DataType::Custom(name, _) => self.name(ReferenceKind::Type, name),
            ast::DataType::Array(
                ast::ArrayElemTypeDef::SquareBracket(element, _)
                | ast::ArrayElemTypeDef::Qualified(element, _)
                | ast::ArrayElemTypeDef::AngleBracket(element)
                | ast::ArrayElemTypeDef::Parenthesis(element),
            ) => self.data_type(element),
            _ => {}
        }
    }
}

impl Visitor for MentionFinder {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<()> {
        self.constant(ReferenceKind::Relation, sequence_argument(expr, SEQUENCE_FUNCTIONS));
        match expr {
            ast::Expr::Function(call) => {
                self.name(ReferenceKind::Function(arguments(call).len()), &call.name);
            }
            ast::Expr::Cast { expr, data_type: ast::DataType::Regclass, .. } => {
                self.constant(ReferenceKind::Relation, constant(expr));
            }
            ast::Expr::TypedString(ast::TypedString {
                data_type: ast::DataType::Regclass, ..
            }) => {
                self.constant(ReferenceKind::Relation, constant(expr));
            }
            ast::Expr::Cast { expr, data_type: ast::DataType::Custom(name, _), .. }
                if idents(name).last().is_some_and(|name| folded(name) == "regtype") =>
            {
                self.constant(ReferenceKind::Type, constant(expr));
            }
            ast::Expr::Cast { data_type, .. }
            | ast::Expr::TypedString(ast::TypedString { data_type, .. }) => {
                self.data_type(data_type)
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

/// The names in an expression, built-in ones included. A text that cannot be parsed has none.
fn mentions(text: &str) -> Vec<Mention> {
    const SELECT: &str = "SELECT ";
    let parsed = parse(&format!("{SELECT}{text}")).unwrap_or_default().pop();
    let Some(parsed) = parsed else { return Vec::new() };
    let mut finder = MentionFinder::default();
    if let StatementTree::Sql(tree) = &parsed.tree {
        let _ = walk(tree, &mut finder);
    }
    let mention = |FoundName { kind, mut parts, is_constant, span }| {
        // The parser's rewrites add calls that are not in the text.
        let start = Some(span.start).filter(|start| start.line > 0)?;
        let byte = |at| parsed.positions.byte_of(at).checked_sub(SELECT.len());
        let name = parts.pop()?;
        Some(Mention {
            kind,
            schema: parts.pop(),
            name,
            is_constant,
            bytes: byte(start)?..byte(span.end)?,
        })
    };
    finder.0.into_iter().filter_map(mention).collect()
}

/// The object that a reference means in a catalog.
fn target<'c>(reference: &Reference, catalog: &'c Catalog) -> Option<&'c Arc<Relation>> {
    let Reference { kind, schema, name } = reference;
    match kind {
        ReferenceKind::Relation => catalog.find(schema, name),
        ReferenceKind::Type => catalog.find(schema, name).filter(|of| !of.columns.is_empty()),
        ReferenceKind::Function(_) => {
            catalog.relations.values().find(|of| is_call_of(reference, of))
        }
    }
}

/// A reference has no argument types, so it stands for all overloads.
fn is_call_of(reference: &Reference, of: &Relation) -> bool {
    let ReferenceKind::Function(count) = reference.kind else { return false };
    let function = of.function().filter(|_| of.schema_name == reference.schema);
    function.is_some_and(|function| function.name == reference.name && function.takes(count))
}

impl Mention {
    fn in_schema(&self, schema: &str) -> Reference {
        Reference { kind: self.kind, schema: schema.to_owned(), name: self.name.clone() }
    }

    /// What it means on a search path.
    fn resolve<'c>(&self, catalog: &'c Catalog, path: &[String]) -> Option<&'c Arc<Relation>> {
        let find = |schema: &str| target(&self.in_schema(schema), catalog);
        match (&self.schema, self.kind) {
            (Some(schema), _) => find(schema),
            (None, ReferenceKind::Function(_)) if user_functions::is_reserved(&self.name) => None,
            (None, ReferenceKind::Function(_)) => path.iter().find_map(|schema| {
                find(schema).filter(|of| of.function().is_some_and(|f| !f.needs_schema))
            }),
            (None, ReferenceKind::Relation) => {
                path.iter().find_map(|schema| find(schema)).or_else(|| find(DEFAULT_SCHEMA))
            }
            (None, _) => path.iter().find_map(|schema| find(schema)),
        }
    }

    /// How to write another object in its place.
    fn spelling(&self, schema: Option<&str>, name: &str) -> String {
        let name = match schema {
            Some(schema) => format!("{}.{}", quote_ident(schema), quote_ident(name)),
            None => quote_ident(name).into_owned(),
        };
        if self.is_constant { format!("'{}'", name.replace('\'', "''")) } else { name }
    }
}

fn name_of(object: &Relation) -> &str {
    object.function().map_or(&object.name, |function| &function.name)
}

/// The names in an expression of a relation in `schema`, with their objects.
fn resolved<'c>(
    expr: &StoredExpr,
    schema: &str,
    catalog: &'c Catalog,
) -> Vec<(Mention, Option<&'c Arc<Relation>>)> {
    if expr.is_self_contained() {
        return Vec::new();
    }
    let path = stored_names::search_path(schema, None);
    let resolve = |mention: Mention| {
        let object = match &expr.references {
            None if earlier::is_writers_choice(expr, &mention, catalog) => None,
            None => mention.resolve(catalog, &path),
            Some(recorded) => {
                let meant = mention.in_schema(mention.schema.as_deref().unwrap_or(schema));
                recorded.contains(&meant).then(|| target(&meant, catalog)).flatten()
            }
        };
        (mention, object)
    };
    mentions(expr).into_iter().map(resolve).collect()
}

/// The objects that an expression of a relation names.
pub fn referenced<'c>(
    expr: &StoredExpr,
    of: &Relation,
    catalog: &'c Catalog,
) -> Vec<&'c Arc<Relation>> {
    match &expr.references {
        Some(recorded) => {
            let targets = |one: &Reference| match one.kind {
                ReferenceKind::Function(_) => {
                    Vec::from_iter(catalog.relations.values().filter(|of| is_call_of(one, of)))
                }
                _ => Vec::from_iter(target(one, catalog)),
            };
            recorded.iter().flat_map(targets).collect()
        }
        None => {
            let names = resolved(expr, &of.schema_name, catalog);
            names.into_iter().filter_map(|(_, object)| object).collect()
        }
    }
}

/// An expression for a relation in `schema` whose names mean these objects. Those in other schemas
/// are qualified, so that no later object captures them.
fn pinned(
    text: &str,
    names: Vec<(Mention, Option<&Arc<Relation>>)>,
    schema: &str,
    catalog: &Catalog,
) -> StoredExpr {
    let mut edits = Vec::new();
    let mut references = Vec::new();
    let mut is_complete = true;
    for (mention, object) in names {
        let Some(object) = object else {
            is_complete &= mention.kind != ReferenceKind::Relation;
            continue;
        };
        let name = name_of(object);
        if mention.name != name || mention.schema.as_deref().unwrap_or(schema) != object.schema_name
        {
            // SERIAL spells a sequence in this way too. A domain's default keeps its qualifier.
            let is_plain = mention.kind == ReferenceKind::Relation
                && mention.schema.is_none()
                && [schema, &object.schema_name] == [DEFAULT_SCHEMA; 2];
            let qualifier = (!is_plain).then_some(object.schema_name.as_str());
            edits.push((mention.bytes.clone(), mention.spelling(qualifier, name)));
        }
        let reference =
            Reference { name: name.to_owned(), ..mention.in_schema(&object.schema_name) };
        if !references.contains(&reference) {
            references.push(reference);
        }
    }
    let Some(text) = edited(text, edits) else { return text.into() };
    StoredExpr { text, references: (is_complete && !catalog.is_upgrading()).then_some(references) }
}

/// An expression of a relation after a rename or a move, given the catalog before and after it.
pub fn following(expr: &StoredExpr, of: &Relation, [before, after]: [&Catalog; 2]) -> StoredExpr {
    let mut names = resolved(expr, &of.schema_name, before);
    let schema = &after.relations.get(&of.id).map_or(of, AsRef::as_ref).schema_name;
    let mut is_affected = *schema != of.schema_name;
    for object in names.iter_mut().filter_map(|(_, object)| object.as_mut()) {
        let Some(now) = after.relations.get(&object.id) else { continue };
        is_affected |= (&now.schema_name, &now.name) != (&object.schema_name, &object.name);
        *object = now;
    }
    if !is_affected {
        return expr.clone();
    }
    let is_dangling = |reference: &Reference| target(reference, before).is_none();
    let is_known = expr.references.as_ref().is_some_and(|all| !all.iter().any(is_dangling));
    let new = pinned(expr, names, schema, after);
    StoredExpr { references: new.references.filter(|_| is_known), ..new }
}

/// An expression of a relation in `schema` for a reader with another search path.
pub fn qualified(expr: &StoredExpr, schema: &str, catalog: &Catalog, path: &[String]) -> String {
    let edit = |(mention, object): (Mention, Option<&Arc<Relation>>)| {
        // The name of a dropped object must not find one in another schema.
        let is_recorded =
            expr.references.iter().flatten().any(|one| *one == mention.in_schema(schema));
        let own = object.map(|of| of.schema_name.as_str()).or(is_recorded.then_some(schema))?;
        let found =
            path.iter().find(|schema| target(&mention.in_schema(schema), catalog).is_some());
        let is_clear = mention.schema.is_some() || found.is_some_and(|found| found == own);
        (!is_clear).then(|| (mention.bytes.clone(), mention.spelling(Some(own), &mention.name)))
    };
    let edits = resolved(expr, schema, catalog).into_iter().filter_map(edit);
    edited(expr, edits.collect()).unwrap_or_else(|| expr.text.clone())
}

/// The expressions that name one of some objects, outside those: a description of each, and its
/// object.
pub fn users<'c>(catalog: &'c Catalog, objects: &[Arc<Relation>]) -> Vec<(String, &'c Relation)> {
    let is_listed = |relation: &Relation| objects.iter().any(|object| object.id == relation.id);
    let mut users = Vec::new();
    for of in catalog.relations.values().filter(|of| !is_listed(of)) {
        for (site, expr) in of.expressions() {
            let named =
                referenced(expr, of, catalog).into_iter().filter(|object| is_listed(object));
            users.extend(named.map(|object| (described(site, of), object.as_ref())));
        }
    }
    users
}

/// Describes the generated columns and constraints that call a function, directly or not. Stored
/// rows keep what its earlier definitions gave.
pub fn evaluated_at_writes(catalog: &Catalog, function: ObjectId) -> Vec<String> {
    let callers = catalog.with_dependents([function]);
    let of_relation = |of: &Arc<Relation>| {
        let calls = |(site, expr): &(ExprSite<'_>, &StoredExpr)| {
            matches!(site, ExprSite::Generated(_) | ExprSite::Check(_))
                && referenced(expr, of, catalog).iter().any(|named| callers.contains(&named.id))
        };
        Vec::from_iter(
            of.expressions().into_iter().filter(calls).map(|(site, _)| described(site, of)),
        )
    };
    let tables = catalog.relations.values().filter(|of| of.kind() == RelationKind::Table);
    tables.flat_map(of_relation).collect()
}

fn described(site: ExprSite<'_>, of: &Relation) -> String {
    let relation = format!("{} {}", of.kind().name(), of.name);
    match site {
        ExprSite::Default(at) => {
            format!("default value for column {} of {relation}", of.columns[at].name)
        }
        ExprSite::Generated(at) => format!("column {} of {relation}", of.columns[at].name),
        ExprSite::Check(name) => format!("constraint {name} on {relation}"),
        ExprSite::Index | ExprSite::Domain => relation,
    }
}

/// A warning for each expression that stays although it names a dropped object. PostgreSQL refuses
/// such a DROP, but our releases did not.
pub fn left_dangling(catalog: &Catalog, dropped: &[Arc<Relation>]) -> Vec<String> {
    let warning = |(user, object): (String, &Relation)| {
        format!(
            "{user} depends on dropped {} {}: writes or a restore of its dump will fail until that exists again",
            object.kind().name(),
            object.name
        )
    };
    let is_dropped = |id| dropped.iter().any(|gone| gone.id == id);
    let owned = catalog.relations.values().filter(|of| of.owning_table().is_some_and(is_dropped));
    let all = Vec::from_iter(dropped.iter().chain(owned).cloned());
    users(catalog, &all).into_iter().map(warning).collect()
}

impl Binder<'_> {
    /// A new expression of a relation in `schema`. Its names mean what they do in this session.
    pub fn stored_expr(&self, text: &str, schema: &str) -> StoredExpr {
        let catalog = self.context.catalog;
        // The scripts of pg_dump have no search path.
        let own = stored_names::search_path(schema, None);
        let resolve = |mention: Mention| {
            let object = mention.resolve(catalog, self.context.search_path);
            let object = object.or_else(|| mention.resolve(catalog, &own));
            (mention, object)
        };
        pinned(text, mentions(text).into_iter().map(resolve).collect(), schema, catalog)
    }

    /// Binds the defaults and generated columns that the table in the catalog lacks.
    pub fn bind_column_expressions(&self, table: &mut Relation) {
        let known =
            self.context.catalog.relations.get(&table.id).map_or(&[][..], |old| &old.columns);
        for (at, column) in table.columns.iter_mut().enumerate() {
            let old = known.get(at);
            let is_new =
                |expr: &&mut StoredExpr| old.is_none_or(|old| old.default.as_ref() != Some(expr));
            let default = column.default.iter_mut().filter(is_new);
            let generated = column.generated.iter_mut().filter(|_| old.is_none());
            for expr in default.chain(generated).filter(|expr| expr.references.is_none()) {
                *expr = self.stored_expr(expr, &table.schema_name);
            }
        }
    }
}
