//! ALTER ... RENAME TO. Dependents refer to the relation by ID. Those without bound inputs get
//! their stored SQL rewritten.

use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::{Catalog, Relation};
use eddyline_sql::bind::names::quoted;
use eddyline_sql::bind::{Binder, references};
use eddyline_sql::parse::{
    AlterAction, AlterTree, ObjectTree, StatementTree, TextPositions, fold, parse, walk,
};
use eddyline_sql::statement::{BoundStatement, DdlStatement, DdlStep};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::ast::{self, Ident, ObjectName, TableFactor, Visitor};
use std::ops::ControlFlow;
use std::sync::Arc;

pub(crate) fn bind_rename(
    binder: &Binder<'_>,
    name: &ObjectName,
    new: &str,
    if_exists: bool,
) -> Result<BoundStatement> {
    const TAG: &str = "ALTER TABLE";
    if let Some(table) = table_of_key(binder, name) {
        let actions =
            vec![AlterAction::RenameConstraint { name: table.key_name(), new: new.to_owned() }];
        let name = ObjectName::from(
            [&table.schema_name, &table.name]
                .map(|part| sqlparser::ast::Ident::with_quote('"', part))
                .to_vec(),
        );
        return super::alter::bind_alter(
            binder,
            &AlterTree { kind: table.kind(), name, if_exists, actions },
        );
    }
    let relation = match binder.relation(name) {
        Ok(relation) => relation,
        Err(e) if if_exists && e.sqlstate() == SqlState::UNDEFINED_TABLE => {
            return Ok(BoundStatement::Nothing { tag: TAG });
        }
        Err(e) => return Err(e),
    };
    let mut catalog = binder.context.catalog.clone();
    let mut steps = renaming(&mut catalog, relation.id, new)?;
    if relation.kind() == eddyline_protocol::RelationKind::Type {
        steps.push(DdlStep::Change(super::relocate::following_rename(binder, &relation, catalog)?));
        return Ok(DdlStatement::new("ALTER TYPE", steps).into());
    }
    if !references::users(binder.context.catalog, std::slice::from_ref(&relation)).is_empty() {
        steps.push(DdlStep::Change(super::relocate::following_rename(binder, &relation, catalog)?));
    }
    Ok(DdlStatement::new(
        format!(
            "ALTER {}",
            if relation.index().is_some() || relation.sequence().is_some() {
                relation.kind().name().to_uppercase()
            } else {
                "TABLE".into()
            }
        ),
        steps,
    )
    .into())
}

/// The table whose primary key has a name. That index is no relation of its own.
fn table_of_key<'a>(
    binder: &Binder<'a>,
    name: &ObjectName,
) -> Option<&'a eddyline_protocol::Relation> {
    let name = binder.qualified(name).ok().filter(|name| binder.find(name).is_none())?;
    let schemas =
        if name.schema.is_some() { name.schema.as_slice() } else { binder.context.search_path };
    let tables = || {
        binder
            .context
            .catalog
            .relations
            .values()
            .filter(|table| table.has_primary_key() && table.key_name() == name.name)
    };
    schemas
        .iter()
        .find_map(|schema| tables().find(|table| table.schema_name == *schema))
        .map(AsRef::as_ref)
}

/// `ALTER .. SWAP WITH`: two relations exchange names. Dependents keep reading the same relation.
pub(crate) fn bind_swap(
    binder: &Binder<'_>,
    name: &ObjectName,
    other: &ObjectName,
) -> Result<BoundStatement> {
    let (first, second) = (binder.relation(name)?, binder.relation(other)?);
    if first.id == second.id
        || first.kind() != second.kind()
        || first.schema_name != second.schema_name
        || first.sequence().is_some()
    {
        return Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            "SWAP WITH needs two tables, views, sources or sinks of one kind in one schema",
        ));
    }
    let (mut catalog, mut steps) = (binder.context.catalog.clone(), Vec::new());
    for (id, new) in [
        (first.id, &format!("swap {}", first.id)),
        (second.id, &first.name),
        (first.id, &second.name),
    ] {
        steps.extend(renaming(&mut catalog, id, new)?);
    }
    Ok(DdlStatement::new(format!("ALTER {}", first.kind().name().to_uppercase()), steps).into())
}

/// The steps that rename a relation. They are applied to `catalog`.
pub(super) fn renaming(catalog: &mut Catalog, id: ObjectId, new: &str) -> Result<Vec<DdlStep>> {
    let relation = catalog
        .relations
        .get(&id)
        .cloned()
        .ok_or_else(|| Error::internal("a relation is missing"))?;
    if catalog.find_any(&relation.schema_name, new).is_some() {
        return Err(Error::user(
            SqlState::DUPLICATE_TABLE,
            format!("relation \"{new}\" already exists"),
        ));
    }
    let indexed =
        relation.index().and_then(|of| Some(of.definition(new, catalog.relations.get(&of.table)?)));
    let own = indexed.map_or_else(|| with_own_name(&relation.definition, new), Ok)?;
    let readers = catalog
        .dependents(id)
        .filter(|reader| reader.inputs.is_empty())
        .map(|reader| reading(reader, &relation, new));
    let texts = std::iter::once(Ok((id, relation.query().map(str::to_owned), own)))
        .chain(readers)
        .collect::<Result<Vec<_>>>()?;
    for (of, query, definition) in &texts {
        if let Some(known) = catalog.relations.get_mut(of).map(Arc::make_mut) {
            known.set_query(query.clone());
            known.definition.clone_from(definition);
            if *of == id {
                new.clone_into(&mut known.name);
            }
        }
    }
    Ok(vec![DdlStep::Change(CatalogChange::Rename { relation: id, name: new.to_owned(), texts })])
}

/// The relation that a statement of a stored definition is about.
pub(super) fn subject(statement: &StatementTree) -> Option<&ObjectName> {
    match statement {
        StatementTree::Create(tree) => Some(&tree.name),
        StatementTree::CreateView(tree) => Some(&tree.name),
        StatementTree::Object(object) => match object.as_ref() {
            ObjectTree::AlterTable(tree) => Some(&tree.name),
            ObjectTree::CreateSubscription(tree) => Some(&tree.name),
            ObjectTree::CreateFunction(tree) => Some(&tree.name),
            ObjectTree::Configure { name, .. }
            | ObjectTree::CreateSequence { name, .. }
            | ObjectTree::CreateDomain { name, .. } => Some(name),
            _ => None,
        },
        StatementTree::Sql(statement) => match statement.as_ref() {
            ast::Statement::CreateType { name, .. }
            | ast::Statement::CreateFunction(ast::CreateFunction { name, .. }) => Some(name),
            _ => None,
        },
        _ => None,
    }
}

/// A relation's definition with its new name.
fn with_own_name(definition: &str, new: &str) -> Result<String> {
    // The CREATE statement, followed by any ALTER statements.
    let parsed = parse(definition)?;
    let names = parsed.iter().filter_map(|statement| subject(&statement.tree));
    let places = names
        .filter_map(|name| {
            Some(NameOccurrence {
                ident: name.0.last()?.as_ident()?.clone(),
                alias: OldAlias::None,
            })
        })
        .collect();
    let Some(statement) = parsed.first() else { return Ok(definition.to_owned()) };
    Ok(replaced(definition, &statement.positions, places, new))
}

/// The rewritten query and definition of a dependent of the renamed relation.
fn reading(
    reader: &Arc<Relation>,
    old: &Relation,
    new: &str,
) -> Result<(ObjectId, Option<String>, String)> {
    if reader.function().is_some() {
        let message = format!(
            "cannot rename {} {}: function {} names it",
            old.kind().name(),
            old.name,
            reader.name
        );
        return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message)
            .with_hint("Drop the function, and create it with the new name."));
    }
    if let Some(of) = reader.index() {
        let table = Relation { name: new.to_owned(), ..old.clone() };
        return Ok((reader.id, None, of.definition(&reader.name, &table)));
    }
    let parsed = parse(&reader.definition)?;
    let sink = parsed.first().and_then(|p| {
        if let StatementTree::Create(tree) = &p.tree { Some((p, tree)) } else { None }
    });
    // CREATE SINK .. FROM name, or INTO name; CREATE TABLE .. FROM name TABLE.
    let named = |name: Option<&ObjectName>| {
        let place =
            NameOccurrence { ident: name?.0.last()?.as_ident()?.clone(), alias: OldAlias::None };
        Some(replaced(&reader.definition, &sink?.0.positions, vec![place], new))
    };
    let is_target = reader.target_table() == Some(old.id);
    let definition = named(sink.and_then(|(_, tree)| match (&tree.into, &tree.captured) {
        (Some((name, _)), _) if is_target => Some(name),
        (_, Some((source, _))) => Some(source),
        _ => tree.from.as_ref(),
    }));
    let Some(query) = reader.query().filter(|_| !is_target) else {
        return Ok((
            reader.id,
            reader.query().map(str::to_owned),
            definition.unwrap_or_else(|| reader.definition.clone()),
        ));
    };
    let parsed = parse(query)?;
    let statement = parsed.first().ok_or_else(|| Error::internal("a view without a query"))?;
    let StatementTree::Sql(tree) = &statement.tree else {
        return Err(Error::internal("the stored text of a view is not a query"));
    };
    let mut found = NameFinder { schema: &old.schema_name, name: &old.name, places: Vec::new() };
    if walk(tree, &mut found).is_break() {
        let message = format!(
            "cannot rename {} {}: the query of {} has a WITH of the same name",
            old.kind().name(),
            old.name,
            reader.name
        );
        return Err(Error::unsupported(message).with_hint("Create it again under the new name."));
    }
    let again = replaced(query, &statement.positions, found.places, new);
    let definition = definition.unwrap_or_else(|| reader.definition.replacen(query, &again, 1));
    Ok((reader.id, Some(again), definition))
}

/// An occurrence of the name in SQL text.
struct NameOccurrence {
    ident: Ident,
    alias: OldAlias,
}

/// Where to insert the old name as an alias, since columns may be qualified by it.
#[derive(Clone, Copy)]
enum OldAlias {
    None,
    Behind,
    /// Behind the parenthesis that ends this many open ones, or the next pair: `TUMBLE(name, ..)`,
    /// `name FOR SYSTEM_TIME AS OF PROCTIME()`.
    BehindParenthesis(usize),
}

/// The length of a text up to the end of that parenthesis.
pub(super) fn through_parenthesis(text: &str, mut open: usize) -> usize {
    let mut quote = None;
    for (at, sign) in text.char_indices() {
        match sign {
            _ if quote.is_some() => quote = quote.filter(|quote| *quote != sign),
            '\'' | '"' => quote = Some(sign),
            '(' => open += 1,
            ')' if open <= 1 => return at + 1,
            ')' => open -= 1,
            _ => {}
        }
    }
    text.len()
}

impl NameFinder<'_> {
    fn note(&mut self, parts: &[&Ident], alias: OldAlias) {
        let in_schema = parts.len() < 2 || folded(parts[parts.len() - 2]) == self.schema;
        if let Some(last) = parts.last().filter(|last| in_schema && folded(last) == self.name) {
            self.places.push(NameOccurrence { ident: (*last).clone(), alias });
        }
    }
}

struct NameFinder<'a> {
    schema: &'a str,
    name: &'a str,
    places: Vec<NameOccurrence>,
}

fn folded(ident: &Ident) -> String {
    fold(&ident.value, ident.quote_style.is_some())
}

impl Visitor for NameFinder<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &ast::Query) -> ControlFlow<()> {
        let hides = query
            .with
            .iter()
            .flat_map(|w| &w.cte_tables)
            .any(|cte| folded(&cte.alias.name) == self.name);
        if hides { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        let TableFactor::Table { name, alias, args, version, .. } = factor else {
            return ControlFlow::Continue(());
        };
        let parts: Vec<&Ident> = name.0.iter().filter_map(|p| p.as_ident()).collect();
        let unless_aliased = |place: OldAlias| if alias.is_none() { place } else { OldAlias::None };
        let Some(args) = args else {
            let is_lookup = version
                .as_ref()
                .is_some_and(|version| version.to_string().to_lowercase().ends_with(" proctime()"));
            self.note(
                &parts,
                unless_aliased(if is_lookup {
                    OldAlias::BehindParenthesis(0)
                } else {
                    OldAlias::Behind
                }),
            );
            return ControlFlow::Continue(());
        };
        let takes_relation = parts.last().is_some_and(|function| {
            matches!(folded(function).as_str(), "tumble" | "hop" | "session" | "history")
        });
        for (at, arg) in args.args.iter().enumerate().filter(|_| takes_relation) {
            let path: Vec<&Ident> = match arg {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(ast::Expr::Identifier(
                    name,
                ))) => vec![name],
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(
                    ast::Expr::CompoundIdentifier(path),
                )) => path.iter().collect(),
                _ => continue,
            };
            // The first argument is the table, and the others may be its columns.
            if at == 0 {
                self.note(&path, unless_aliased(OldAlias::BehindParenthesis(1)))
            } else {
                self.note(&path[..path.len() - 1], OldAlias::None)
            }
        }
        ControlFlow::Continue(())
    }
}

fn replaced(
    text: &str,
    positions: &TextPositions,
    places: Vec<NameOccurrence>,
    new: &str,
) -> String {
    let places: Vec<(usize, usize, OldAlias)> = places
        .into_iter()
        .map(|place| {
            let start = positions.byte_of(place.ident.span.start);
            let length = match place.ident.quote_style {
                Some(quote) => {
                    place.ident.value.replace(quote, &quote.to_string().repeat(2)).len() + 2
                }
                None => place.ident.value.len(),
            };
            (start, start + length, place.alias)
        })
        .collect();
    let mut edits = Vec::new();
    for (start, end, alias) in places {
        let Some(old) = text.get(start..end) else { continue };
        let alias_at = match alias {
            OldAlias::None => None,
            OldAlias::Behind => Some(end),
            OldAlias::BehindParenthesis(open) => {
                Some(end + through_parenthesis(&text[end..], open))
            }
        };
        edits.push((start, end, quoted(new)));
        edits.extend(alias_at.map(|at| (at, at, format!(" AS {old}"))));
    }
    edits.sort_unstable();
    let (mut out, mut last) = (String::with_capacity(text.len() + 32), 0);
    for (start, end, replacement) in edits {
        out.push_str(&text[last..start]);
        out.push_str(&replacement);
        last = end;
    }
    out.push_str(&text[last..]);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_follow_the_name() {
        let view = "SELECT orders.id, o.v FROM orders JOIN public.\"orders\" AS o ON o.id = \
                    orders.id WHERE note = 'orders'";
        let parsed = parse(view).unwrap();
        let StatementTree::Sql(tree) = &parsed[0].tree else { panic!("a query") };
        let mut found = NameFinder { schema: "public", name: "orders", places: Vec::new() };
        assert!(walk(tree, &mut found).is_continue());
        assert_eq!(
            replaced(view, &parsed[0].positions, found.places, "b c"),
            "SELECT orders.id, o.v FROM \"b c\" AS orders JOIN public.\"b c\" AS o ON o.id = \
             orders.id WHERE note = 'orders'"
        );
        assert_eq!(
            with_own_name("CREATE TABLE  t (t INT)", "u").unwrap(),
            "CREATE TABLE  \"u\" (t INT)"
        );
        assert_eq!(
            with_own_name("CREATE TABLE t (t INT);\nALTER TABLE t ADD t2 INT", "u").unwrap(),
            "CREATE TABLE \"u\" (t INT);\nALTER TABLE \"u\" ADD t2 INT"
        );
        assert_eq!(
            with_own_name("CREATE VIEW s.v AS SELECT 1 AS v", "w").unwrap(),
            "CREATE VIEW s.\"w\" AS SELECT 1 AS v"
        );
    }
}
