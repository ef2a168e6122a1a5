//! Prints a stored definition with today's names.
//!
//! The text is edited as little as possible, and an edit counts only if the result has the plan of
//! the stored definition. If none has, each changed input becomes a subquery that restores its
//! columns. The result is for display: it never changes what a relation means.

use super::rename::through_parenthesis;
use eddyline_protocol::catalog::BoundInput;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, Relation};
use eddyline_sql::bind::names::{folded, idents, quoted};
use eddyline_sql::bind::options::ViewOptions;
use eddyline_sql::bind::query::parse_query;
use eddyline_sql::bind::stored_names::{self, TextEdit, edited};
use eddyline_sql::bind::{Binder, DependencyNames};
use eddyline_sql::parse::{StatementTree, TextPositions, fold, on_big_stack, parse, walk};
use eddyline_sql::statement::{BindContext, NoSystemTables};
use eddyline_types::ObjectId;
use eddyline_types::identifier::quote_ident;
use regex::{Captures, Regex};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, Ident, SelectItem, TableFactor, Visitor};
use sqlparser::tokenizer::{Location, Span};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::LazyLock;

/// A view or sink whose text binds in today's catalog as it did when it was created. `None` if its
/// stored text does.
pub fn with_current_names(
    relation: &Relation,
    catalog: &Catalog,
    database: &str,
) -> Option<Relation> {
    let text = relation.query()?;
    let path = stored_names::search_path(
        &relation.schema_name,
        ViewOptions::of(relation).search_path.as_deref(),
    );
    let printer = DefinitionPrinter {
        catalog,
        database,
        path,
        inputs: DependencyNames::of(relation, catalog),
        text,
    };
    let is_current = |input: &BoundInput| {
        let found = catalog.relations.get(&input.id).filter(|found| found.function().is_none());
        found.is_none_or(|found| BoundInput::of(found, None) == *input && printer.is_on_path(found))
    };
    if printer.inputs.0.iter().all(is_current) {
        return None;
    }
    let query = on_big_stack(|| printer.query())?;
    let definition = printer.definition(relation, &query)?;
    // Health needs the names that its columns were bound by.
    let renamed = |input: &BoundInput| {
        let now = BoundInput::of(catalog.relations.get(&input.id)?, None);
        Some(BoundInput { columns: input.columns.clone(), ..now })
    };
    let inputs = relation.inputs.iter().filter_map(renamed).collect();
    let mut printed = Relation { definition, inputs, ..relation.clone() };
    printed.set_query(Some(query));
    Some(printed)
}

/// Whether a query, on the default search path, has the plan of a relation's own.
pub(super) fn has_plan_of(
    query: &str,
    relation: &Relation,
    catalog: &Catalog,
    database: &str,
) -> bool {
    let option = ViewOptions::of(relation).search_path;
    let plan = |text: &str, schema: &str, inputs: DependencyNames| {
        let printer = DefinitionPrinter {
            catalog,
            database,
            path: stored_names::search_path(schema, option.as_deref()),
            inputs,
            text,
        };
        let (plan, mentions) = on_big_stack(|| printer.plan(text, printer.inputs.clone()))?;
        Some((plan, Vec::from_iter(mentions.into_iter().map(|(_, id)| id))))
    };
    let own = relation
        .query()
        .and_then(|text| plan(text, &relation.schema_name, DependencyNames::of(relation, catalog)));
    own.is_some()
        && own
            == plan(query, eddyline_protocol::catalog::DEFAULT_SCHEMA, DependencyNames::default())
}

pub(crate) fn bytes_of(positions: &TextPositions, name: &[Ident]) -> Range<usize> {
    let span = Span::union_iter(name.iter().map(|part| part.span));
    positions.byte_of(span.start)..positions.byte_of(span.end)
}

fn dotted(expr: &ast::Expr) -> Option<Vec<Ident>> {
    match expr {
        ast::Expr::Identifier(name) => Some(vec![name.clone()]),
        ast::Expr::CompoundIdentifier(parts) => Some(parts.clone()),
        _ => None,
    }
}

/// An item of FROM that may name a relation.
struct TableMention {
    name: Vec<Ident>,
    alias: Option<Ident>,
    /// The function that takes it: `history`, `tumble`, ...
    function: Option<Vec<Ident>>,
    is_lookup: bool,
}

impl TableMention {
    fn of(factor: &TableFactor) -> Option<Self> {
        let TableFactor::Table { name, alias, args, version, .. } = factor else { return None };
        let relation = match args.as_ref().map(|args| args.args.first()) {
            None => idents(name),
            Some(Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(first)))) => dotted(first)?,
            Some(_) => return None,
        };
        let alias = alias.as_ref().map(|alias| alias.name.clone());
        Some(TableMention {
            name: relation,
            alias,
            function: args.as_ref().map(|_| idents(name)),
            is_lookup: version.is_some(),
        })
    }

    fn own_name(&self) -> &Ident {
        &self.name[self.name.len() - 1]
    }

    /// What qualifies its columns.
    fn qualifier(&self) -> &Ident {
        self.alias.as_ref().unwrap_or(self.own_name())
    }
}

/// The names in a query.
#[derive(Default)]
struct QueryNames {
    tables: Vec<TableMention>,
    common_tables: Vec<String>,
    references: Vec<Vec<Ident>>,
    /// References that are whole items of a select list, and so name a column of the result.
    bare_items: Vec<Span>,
    /// Each `*` that stands for one item of FROM, with the qualifier of that, and whether it is
    /// written.
    stars: Vec<(Span, Ident, bool)>,
}

impl QueryNames {
    fn note_items(&mut self, body: &ast::SetExpr) {
        let select = match body {
            ast::SetExpr::SetOperation { left, right, .. } => {
                return [left, right].into_iter().for_each(|side| self.note_items(side));
            }
            ast::SetExpr::Select(select) => select,
            _ => return,
        };
        for item in &select.projection {
            match (item, select.from.as_slice()) {
                (SelectItem::UnnamedExpr(expr), _) => {
                    self.bare_items.extend(dotted(expr).and_then(|parts| Some(parts.last()?.span)))
                }
                (SelectItem::Wildcard(star), [only]) if only.joins.is_empty() => {
                    let table = TableMention::of(&only.relation);
                    self.stars.extend(table.map(|table| {
                        (star.wildcard_token.0.span, table.qualifier().clone(), false)
                    }));
                }
                (
                    SelectItem::QualifiedWildcard(
                        ast::SelectItemQualifiedWildcardKind::ObjectName(table),
                        star,
                    ),
                    _,
                ) => {
                    self.references.push(
                        [idents(table), vec![Ident::with_span(star.wildcard_token.0.span, "*")]]
                            .concat(),
                    );
                    self.stars.extend(
                        idents(table).pop().map(|table| (star.wildcard_token.0.span, table, true)),
                    );
                }
                _ => {}
            }
        }
    }
}

impl Visitor for QueryNames {
    type Break = ();

    fn pre_visit_query(&mut self, query: &ast::Query) -> ControlFlow<()> {
        self.common_tables.extend(
            query
                .with
                .iter()
                .flat_map(|with| &with.cte_tables)
                .map(|table| folded(&table.alias.name)),
        );
        self.note_items(&query.body);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        self.tables.extend(TableMention::of(factor));
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &ast::Expr) -> ControlFlow<()> {
        self.references.extend(dotted(expr));
        ControlFlow::Continue(())
    }
}

/// How inputs with other columns are printed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ColumnStyle {
    /// References get the new names, and `*` is spelled out.
    Renamed,
    Subquery,
}

/// One mention of a relation in a stored query.
struct MentionSite<'a> {
    names: &'a QueryNames,
    table: &'a TableMention,
    relation: &'a Relation,
    positions: TextPositions,
    /// The bytes of the relation's name.
    name: Range<usize>,
    /// The bytes of the name, with the call of a table function around it.
    whole: Range<usize>,
    /// The names that the query knows the columns by, and their positions.
    columns: Vec<(String, usize)>,
    /// Whether a subquery restores those names.
    is_wrapped: bool,
}

impl MentionSite<'_> {
    /// Selects the columns under the names that the query knows.
    fn select_list(&self) -> Vec<String> {
        let MentionSite { table, relation, columns, .. } = self;
        let mut items: Vec<String> =
            columns.iter().map(|(old, at)| aliased(old, &relation.columns[*at].name)).collect();
        if let Some(function) = table.function.as_ref().and_then(|function| function.last()) {
            items.extend(
                if folded(function) == "history" {
                    ["valid_from", "valid_to"]
                } else {
                    ["window_start", "window_end"]
                }
                .map(String::from),
            );
        }
        items
    }

    fn rename_columns(&self, edits: &mut Vec<TextEdit>) {
        let MentionSite { names, table, relation, positions, name, columns, .. } = self;
        for reference in &names.references {
            let (qualifier, column) = reference.split_at(reference.len() - 1);
            let range = bytes_of(positions, column);
            let is_argument = (name.end..self.whole.end).contains(&range.start);
            if is_argument && !qualifier.is_empty() {
                edits.push((bytes_of(positions, qualifier), quote_ident(&relation.name).into()));
            }
            let may_be_own = !self.is_wrapped
                && range.end != name.end
                && qualifier.last().is_none_or(|of| folded(of) == folded(table.qualifier()));
            let found = columns
                .iter()
                .find(|(old, at)| *old == folded(&column[0]) && *old != relation.columns[*at].name);
            if let Some((old, at)) = found.filter(|_| is_argument || may_be_own) {
                let new = &relation.columns[*at].name;
                edits.push((
                    range,
                    aliased(
                        if names.bare_items.contains(&column[0].span) { old } else { new },
                        new,
                    ),
                ));
            }
        }
    }

    fn expand_stars(&self, edits: &mut Vec<TextEdit>) {
        let MentionSite { names, table, positions, .. } = self;
        let items = self.select_list();
        for (star, qualifier, is_written) in &names.stars {
            if folded(qualifier) == folded(table.qualifier()) {
                let separator =
                    if *is_written { format!(", {qualifier}.") } else { ", ".to_owned() };
                edits.push((
                    positions.byte_of(star.start)..positions.byte_of(star.end),
                    items.join(&separator),
                ));
            }
        }
    }

    /// The references outside the mention that end in `schema.table.column`.
    fn qualified_by(&self, schema: &str, table: &str) -> Vec<&[Ident]> {
        let is_qualified = |reference: &&[Ident]| {
            let [.., its_schema, its_table, _] = reference else { return false };
            folded(its_schema) == schema
                && folded(its_table) == table
                && !self.whole.contains(&self.positions.byte_of(its_table.span.start))
        };
        self.names.references.iter().map(Vec::as_slice).filter(is_qualified).collect()
    }
}

/// The column `new` under the name `old`.
fn aliased(old: &str, new: &str) -> String {
    if old == new {
        quote_ident(new).into()
    } else {
        format!("{} AS {}", quote_ident(new), quote_ident(old))
    }
}

struct DefinitionPrinter<'a> {
    catalog: &'a Catalog,
    database: &'a str,
    path: Vec<String>,
    inputs: DependencyNames,
    /// The stored query.
    text: &'a str,
}

impl DefinitionPrinter<'_> {
    fn is_on_path(&self, relation: &Relation) -> bool {
        self.path
            .iter()
            .find_map(|schema| self.catalog.find(schema, &relation.name))
            .is_some_and(|found| found.id == relation.id)
    }

    /// A query's plan without its internal names, and where the text names relations.
    fn plan(
        &self,
        text: &str,
        dependencies: DependencyNames,
    ) -> Option<(String, Vec<(Location, ObjectId)>)> {
        static NUMBERED: LazyLock<Regex> =
            LazyLock::new(|| Regex::new(r"[\w?]*\x01\d+").expect("a valid pattern"));
        let parsed = parse(text).ok()?.pop()?;
        let context = BindContext {
            catalog: self.catalog,
            search_path: &self.path,
            temporary: "",
            user: ROOT,
            database: self.database,
            settings: &BTreeMap::new(),
            system: &NoSystemTables,
        };
        let binder = Binder::new(&parsed, &context, &[], true).with_dependencies(dependencies);
        let planned = binder.plan_query(parse_query(text).ok()?.as_ref()).ok()?;
        let plan = crate::stream::optimize::optimize(planned.plan.clone()).unwrap_or(planned.plan);
        let mut numbers = BTreeMap::new();
        let renumber = |name: &Captures<'_>| {
            let next = numbers.len();
            format!("#{}", numbers.entry(name[0].to_owned()).or_insert(next))
        };
        Some((
            format!(
                "{:?} {}",
                planned.names,
                NUMBERED.replace_all(&plan.display_indent().to_string(), renumber)
            ),
            binder.mentions.take(),
        ))
    }

    fn query(&self) -> Option<String> {
        let (plan, mentions) = self.plan(self.text, self.inputs.clone())?;
        let mut names = QueryNames::default();
        let _ = walk(&parse_query(self.text).ok()?, &mut names);
        let print = |style: ColumnStyle| {
            let mut edits = self.type_edits();
            for table in &names.tables {
                let Some((_, id)) =
                    mentions.iter().find(|(at, _)| *at == table.own_name().span.start)
                else {
                    continue;
                };
                for edit in self.edits(&names, table, self.catalog.relations.get(id)?, style) {
                    edits.extend(Some(edit).filter(|edit| !edits.contains(edit)));
                }
            }
            edited(self.text, edits)
        };
        let is_function = |input: &&BoundInput| {
            self.catalog.relations.get(&input.id).is_some_and(|found| found.function().is_some())
        };
        let functions =
            DependencyNames(self.inputs.0.iter().filter(is_function).cloned().collect());
        let is_equivalent =
            |text: &String| self.plan(text, functions).is_some_and(|(other, _)| other == plan);
        print(ColumnStyle::Renamed).filter(is_equivalent).or_else(|| print(ColumnStyle::Subquery))
    }

    /// Gives the types in casts their new names and schemas.
    fn type_edits(&self) -> Vec<TextEdit> {
        let tokens = super::deploy::tokens(self.text);
        let text = |at: usize| match tokens.get(at) {
            Some((sqlparser::tokenizer::Token::Word(word), _)) => {
                fold(&word.value, word.quote_style.is_some())
            }
            other => other.map(|(token, _)| token.to_string()).unwrap_or_default(),
        };
        let edit = |first: usize| {
            let last = if text(first + 1) == "." { first + 2 } else { first };
            let is_in_cast = text(first - 1) == "::"
                || text(first - 1) == "as" && matches!(&*text(last + 1), ")" | "[");
            // A typed literal, or an item of a column definition list.
            let follows_name = matches!(&tokens[first - 1].0, sqlparser::tokenizer::Token::Word(_))
                && matches!(&*text(first.wrapping_sub(2)), "(" | ",")
                && !matches!(&*text(first - 1), "select" | "distinct" | "not");
            let is_cast =
                is_in_cast || text(last + 1).starts_with('\'') || follows_name && first != last;
            let input = self.inputs.0.iter().find(|input| {
                is_cast
                    && input.name == text(last)
                    && (first == last || input.schema == text(first))
            })?;
            let now = self.catalog.relations.get(&input.id).filter(|now| {
                now.kind() == eddyline_protocol::RelationKind::Type
                    && (now.schema_name != input.schema || now.name != input.name)
            })?;
            Some((tokens[first].1.start..tokens[last].1.end, now.qualified_name()))
        };
        (1..tokens.len()).filter_map(edit).collect()
    }

    /// The name that must stand for a written one; `None` if that is still right.
    fn new_name(
        &self,
        written: &[Ident],
        relation: &Relation,
        common_tables: &[String],
    ) -> Option<String> {
        let is_same = written
            .iter()
            .rev()
            .zip([&relation.name, &relation.schema_name])
            .all(|(part, now)| folded(part) == *now);
        match written.len() == 1 && self.is_on_path(relation) {
            true if is_same => None,
            true if !common_tables.contains(&relation.name) => Some(quoted(&relation.name)),
            _ => (written.len() == 1 || !is_same).then(|| relation.qualified_name()),
        }
    }

    fn edits(
        &self,
        names: &QueryNames,
        table: &TableMention,
        relation: &Relation,
        style: ColumnStyle,
    ) -> Vec<TextEdit> {
        let positions = TextPositions::new(self.text);
        let name = bytes_of(&positions, &table.name);
        let start = table
            .function
            .as_ref()
            .map_or(name.start, |function| bytes_of(&positions, function).start);
        let has_parentheses = table.function.is_some() || table.is_lookup;
        let end = if has_parentheses {
            start + through_parenthesis(&self.text[start..], 0)
        } else {
            name.end
        };
        let columns = self.inputs.columns_of(relation);
        let is_changed = columns != BoundInput::of(relation, None).columns;
        let is_wrapped = is_changed && style == ColumnStyle::Subquery;
        let new_name = self.new_name(&table.name, relation, &names.common_tables);
        let mut edits = Vec::from_iter(new_name.map(|new| (name.clone(), new)));
        let site = MentionSite {
            names,
            table,
            relation,
            positions,
            name,
            whole: start..end,
            columns,
            is_wrapped,
        };
        site.rename_columns(&mut edits);
        if is_wrapped {
            edits.push((start..start, format!("(SELECT {} FROM ", site.select_list().join(", "))));
            edits.push((end..end, ")".to_owned()));
        } else if is_changed {
            site.expand_stars(&mut edits);
        }
        self.keep_qualifiers(&site, &mut edits);
        edits
    }

    /// Keeps references valid that are qualified by the relation's earlier name or schema.
    fn keep_qualifiers(&self, site: &MentionSite<'_>, edits: &mut Vec<TextEdit>) {
        let MentionSite { table, relation, positions, whole, .. } = site;
        let then = self
            .inputs
            .0
            .iter()
            .find(|input| input.id == relation.id)
            .map_or(&relation.schema_name, |input| &input.schema);
        if table.alias.is_none() && (site.is_wrapped || folded(table.own_name()) != relation.name) {
            edits.push((whole.end..whole.end, format!(" AS {}", table.own_name())));
            // Neither `TABLE name` nor `schema.name.column` works with an alias.
            let keyword =
                super::deploy::tokens(&self.text[..whole.start]).pop().map(|(_, bytes)| bytes);
            edits.extend(
                keyword
                    .filter(|at| self.text[at.clone()].eq_ignore_ascii_case("table"))
                    .map(|at| (at, "SELECT * FROM".to_owned())),
            );
            for reference in site.qualified_by(then, &folded(table.own_name())) {
                let of = &reference[reference.len() - 2];
                let schema =
                    positions.byte_of(reference[0].span.start)..positions.byte_of(of.span.start);
                edits.push((schema, String::new()));
            }
        } else if *then != relation.schema_name {
            for reference in site.qualified_by(then, &relation.name) {
                let schema = std::slice::from_ref(&reference[reference.len() - 3]);
                edits
                    .push((bytes_of(positions, schema), quote_ident(&relation.schema_name).into()));
            }
        }
    }

    /// The whole statement around a printed query.
    fn definition(&self, relation: &Relation, query: &str) -> Option<String> {
        let text = &relation.definition;
        let parsed = parse(text).ok()?.into_iter().next()?;
        let mut edits = Vec::from_iter(
            parsed.text.rfind(self.text).map(|at| (at..at + self.text.len(), query.to_owned())),
        );
        let StatementTree::Create(sink) = &parsed.tree else { return edited(text, edits) };
        let renamed = |name: &[Ident], of: &Relation| {
            self.new_name(name, of, &[]).map(|new| (bytes_of(&parsed.positions, name), new))
        };
        if let Some(name) = sink.from.as_ref().map(idents) {
            let input = self
                .catalog
                .relations
                .get(&self.plan(self.text, self.inputs.clone())?.1.first()?.1)?;
            let range = bytes_of(&parsed.positions, &name);
            let keyword = text[..range.start].to_ascii_lowercase().rfind("from")?;
            let has_all_columns =
                self.inputs.columns_of(input) == BoundInput::of(input, None).columns;
            edits = if has_all_columns {
                Vec::from_iter(renamed(&name, input))
            } else {
                vec![(keyword..range.end, format!("AS {query}"))]
            };
        }
        if let Some(((name, listed), (table, columns))) =
            sink.into.as_ref().zip(relation.spec()?.target_table())
        {
            let table = self.catalog.relations.get(&table)?;
            let end = bytes_of(&parsed.positions, &idents(name)).end;
            edits.extend(renamed(&idents(name), table));
            if listed
                .iter()
                .zip(&columns)
                .any(|(listed, at)| listed.name != table.columns[*at].name)
            {
                edits.push((
                    end..end + through_parenthesis(&text[end..], 0),
                    format!(" ({})", table.column_list(&columns)),
                ));
            }
        }
        edited(text, edits)
    }
}
