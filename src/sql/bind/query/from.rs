//! The items of FROM: relations, views and subqueries.

use super::scope::{FromItem, NameScope, RangeVariable, ScopeColumn};
use super::{OrderSource, QueryBinder, RowOrder, RowSet, parse_query, plans, refuse, unsupported};
use crate::bind::expr::{TypeDetail, TypedExpr};
use crate::bind::names::{QualifiedName, folded};
use crate::bind::options::ViewOptions;
use crate::bind::utility::verify::DEFINITION;
use crate::bind::{Binder, DependencyNames, column_values, stored_names};
use crate::parse::StatementTree;
use arrow::datatypes::DataType;
use datafusion::common::TableReference;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{
    Expr, LogicalPlan, LogicalPlanBuilder, SubqueryAlias, TableScan, TableSource,
};
use eddyline_expr::bound::{RelationSource, SECURITY_BARRIER};
use eddyline_expr::errors::from_datafusion;
use eddyline_expr::pg_types;
use eddyline_expr::walk::{WalkPlan, WalkTree};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::{ColumnDef, Relation, RelationKind};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{
    self, FunctionArg, FunctionArgExpr, Ident, ObjectName, TableAlias, TableFactor, TableSampleKind,
};
use std::sync::Arc;

const MAX_VIEW_DEPTH: usize = 64;

/// The catalog's columns of types `int2vector` and `oidvector`.
const VECTORS: [&str; 5] = ["indkey", "indclass", "indoption", "indcollation", "proargtypes"];

pub fn scan(name: &str, source: Arc<dyn TableSource>) -> Result<RowSet> {
    let plan = LogicalPlanBuilder::scan(TableReference::bare(name), source, None)
        .and_then(|b| b.build())
        .map_err(from_datafusion)?;
    Ok(RowSet { columns: ScopeColumn::all(plan.schema()), plan, order: RowOrder::default() })
}

/// The same columns, from a subquery that the optimizer pushes only leakproof conditions into.
fn behind_barrier(plan: LogicalPlan) -> Result<LogicalPlan> {
    let columns = plan.schema().columns();
    let barrier = LogicalPlan::SubqueryAlias(
        SubqueryAlias::try_new(Arc::new(plan), SECURITY_BARRIER).map_err(from_datafusion)?,
    );
    let restored = plans::columns(&barrier)
        .into_iter()
        .zip(columns)
        .map(|(value, column)| value.alias_qualified(column.relation, column.name));
    plans::project(barrier, restored.collect())
}

/// Applies the column names of an alias.
pub(super) fn renamed(
    mut columns: Vec<ScopeColumn>,
    alias: &TableAlias,
) -> Result<Vec<ScopeColumn>> {
    let TableAlias { explicit: _, name, columns: names, at } = alias;
    refuse(&[
        (at.is_some(), "AT in an alias"),
        (names.iter().any(|c| c.data_type.is_some()), "a column definition list for this item"),
    ])?;
    if names.len() > columns.len() {
        let message = format!(
            "table \"{}\" has {} columns available but {} columns specified",
            folded(name),
            columns.len(),
            names.len()
        );
        return Err(Error::user(SqlState::INVALID_COLUMN_REFERENCE, message));
    }
    columns.iter_mut().zip(names).for_each(|(column, given)| column.name = folded(&given.name));
    Ok(columns)
}

impl FromItem {
    pub(crate) fn named(rows: RowSet, name: &str) -> Self {
        let RowSet { plan, columns, mut order } = rows;
        if matches!(order.source, OrderSource::Clause | OrderSource::Sorted) {
            order.source = OrderSource::Inherited;
        }
        FromItem {
            plan,
            scope: NameScope::of(RangeVariable {
                name: name.to_owned(),
                columns,
                ..RangeVariable::default()
            }),
            order,
        }
    }

    /// An alias hides the names of all tables inside.
    pub(super) fn aliased(mut self, alias: Option<&TableAlias>) -> Result<Self> {
        let Some(alias) = alias else { return Ok(self) };
        let only =
            self.scope.tables.pop().filter(|_| self.scope.tables.is_empty()).unwrap_or_default();
        let table = RangeVariable {
            name: folded(&alias.name),
            schema: None,
            columns: renamed(self.scope.columns, alias)?,
            ..only
        };
        Ok(FromItem { scope: NameScope::of(table), ..self })
    }
}

impl QueryBinder<'_> {
    /// `lateral` counts the innermost levels that hold the preceding items. Only functions and
    /// LATERAL subqueries see those.
    pub fn table_factor(&mut self, factor: &TableFactor, lateral: usize) -> Result<FromItem> {
        let mut item = self.unfenced_table_factor(factor, lateral)?;
        if self.inference.has_side_effects && !self.binder.for_view {
            let fence = crate::side_effects::fence(&item.plan).map_err(from_datafusion)?;
            item.plan = plans::filter(item.plan, fence)?;
        }
        Ok(item)
    }

    fn unfenced_table_factor(&mut self, factor: &TableFactor, lateral: usize) -> Result<FromItem> {
        match factor {
            TableFactor::Table {
                name,
                alias,
                args,
                with_hints,
                version,
                with_ordinality,
                partitions,
                json_path,
                sample,
                index_hints,
            } => {
                refuse(&[
                    (!with_hints.is_empty() || !index_hints.is_empty(), "a table hint"),
                    (!partitions.is_empty(), "PARTITION"),
                    (json_path.is_some(), "a JSON path in FROM"),
                    (*with_ordinality && args.is_none(), "WITH ORDINALITY on a table"),
                    (args.as_ref().is_some_and(|args| args.settings.is_some()), "SETTINGS"),
                ])?;
                if let Some(item) =
                    self.older_snapshot(name, version.as_ref().filter(|_| args.is_none()))?
                {
                    return self.sampled(item.aliased(alias.as_ref())?, sample.as_ref());
                }
                let mut item = match args {
                    Some(args) => {
                        self.table_function(name, &args.args, *with_ordinality, alias.as_ref())?
                    }
                    None => self.table(name)?.aliased(alias.as_ref())?,
                };
                if let Some(version) = version {
                    item.plan = self.as_of(item.plan, name, version)?;
                }
                self.sampled(item, sample.as_ref())
            }
            TableFactor::Derived { lateral: is_lateral, subquery, alias, sample } => {
                let hidden = self
                    .levels
                    .split_off(self.levels.len() - if *is_lateral { 0 } else { lateral });
                let rows = self.query(subquery)?;
                self.levels.extend(hidden);
                self.sampled(FromItem::named(rows, "").aliased(alias.as_ref())?, sample.as_ref())
            }
            TableFactor::Function { lateral: _, name, args, with_ordinality, alias } => {
                self.table_function(name, args, *with_ordinality, alias.as_ref())
            }
            TableFactor::UNNEST {
                alias,
                array_exprs,
                with_offset,
                with_offset_alias: _,
                with_ordinality,
            } => {
                refuse(&[(*with_offset, "WITH OFFSET")])?;
                let args: Vec<FunctionArg> = array_exprs
                    .iter()
                    .map(|array| FunctionArg::Unnamed(FunctionArgExpr::Expr(array.clone())))
                    .collect();
                self.table_function(
                    &vec![Ident::new("unnest")].into(),
                    &args,
                    *with_ordinality,
                    alias.as_ref(),
                )
            }
            TableFactor::NestedJoin { table_with_joins, alias } => {
                self.joined_table(table_with_joins, lateral)?.aliased(alias.as_ref())
            }
            TableFactor::TableFunction { .. } => Err(unsupported("TABLE()")),
            TableFactor::JsonTable { .. } | TableFactor::OpenJsonTable { .. } => {
                Err(unsupported("JSON_TABLE"))
            }
            TableFactor::Pivot { .. }
            | TableFactor::Unpivot { .. }
            | TableFactor::UnpivotExpr { .. } => Err(unsupported("PIVOT or UNPIVOT")),
            TableFactor::MatchRecognize { .. } => Err(unsupported("MATCH_RECOGNIZE")),
            TableFactor::XmlTable { .. } => Err(unsupported("XMLTABLE")),
            TableFactor::SemanticView { .. } => Err(unsupported("SEMANTIC_VIEW")),
        }
    }

    pub(super) fn table(&mut self, written: &ObjectName) -> Result<FromItem> {
        let (binder, name) = (self.binder, self.binder.qualified(written)?);
        if let Some(rows) =
            name.schema.is_none().then(|| self.common_table(&name.name)).transpose()?.flatten()
        {
            return Ok(FromItem::named(rows, &name.name));
        }
        if let Some(source) = binder.system_table(&name) {
            return self.system_table(&name, source);
        }
        let defined =
            name.name.strip_suffix(DEFINITION).filter(|_| binder.parsed.recomputes_view());
        if let Some(view) = defined.and_then(|view| {
            binder.find(&QualifiedName { schema: name.schema.clone(), name: view.to_owned() })
        }) {
            binder.check_privilege(
                Privilege::Usage,
                &PrivilegeObject::Schema(view.schema_name.clone()),
            )?;
            binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(view.id))?;
            return Ok(FromItem::named(self.view(view)?, &view.name));
        }
        let Some(relation) = binder.find(&name) else {
            if let Some(item) = self.metadata_table(&name)? {
                return Ok(item);
            }
            // RisingWave's catalog tables do not shadow user relations.
            let is_its = name.schema.as_deref().is_none_or(|schema| schema == "rw_catalog");
            let source =
                is_its.then(|| binder.context.system.table("rw_catalog", &name.name)).flatten();
            return self.system_table(&name, source.ok_or_else(|| binder.unknown_relation(&name))?);
        };
        if let Some(source) =
            relation.sequence().and_then(|_| binder.context.system.sequence(relation.id))
        {
            binder.check_privilege(
                Privilege::Usage,
                &PrivilegeObject::Schema(relation.schema_name.clone()),
            )?;
            binder.check_privilege(Privilege::Select, &PrivilegeObject::Relation(relation.id))?;
            return self.system_table(&name, source);
        }
        binder.read(relation)?;
        self.note_mention(written, relation);
        let is_target = self.nesting == 1 && binder.bare.get() == Some(relation.id);
        let mut item = match relation.kind() {
            RelationKind::View => {
                let rows = self.view(relation)?;
                FromItem::named(
                    RowSet { columns: self.bound_columns(relation, &rows.columns), ..rows },
                    &name.name,
                )
            }
            RelationKind::Source if !binder.for_view => {
                FromItem::named(self.messages(relation)?, &name.name)
            }
            _ => self.stored(relation, &name.name, is_target)?,
        };
        // A stored definition knows the relation by the schema that it had then.
        let bound = binder.dependencies.0.iter().find(|input| input.id == relation.id);
        item.scope.tables[0].schema =
            Some(bound.map_or(&relation.schema_name, |input| &input.schema).clone());
        Ok(item)
    }

    pub(super) fn note_mention(&self, written: &ObjectName, relation: &Relation) {
        let name =
            written.0.last().and_then(|part| part.as_ident()).filter(|_| self.function.is_none());
        self.binder.mentions.borrow_mut().extend(name.map(|name| (name.span.start, relation.id)));
    }

    /// Of all columns of a relation, those that the query sees, under the names that it knows.
    pub(super) fn bound_columns(
        &self,
        relation: &Relation,
        all: &[ScopeColumn],
    ) -> Vec<ScopeColumn> {
        self.binder
            .dependencies
            .columns_of(relation)
            .into_iter()
            .map(|(name, at)| ScopeColumn { name, ..all[at].clone() })
            .collect()
    }

    /// A source's messages, read for this query.
    pub(super) fn messages(&mut self, source: &Relation) -> Result<RowSet> {
        let read =
            scan(&self.fresh(&source.name).name, self.binder.context.system.source(source)?)?;
        let mut values = read
            .columns
            .iter()
            .filter_map(|column| Some((source.position_of(&column.name)?, column.value().expr)))
            .collect();
        crate::bind::dml::add_generated(self.binder, source, &mut values)?;
        let catalog = self.binder.context.catalog;
        for (at, value) in
            values.iter_mut().filter(|(at, _)| source.columns[**at].generated.is_some())
        {
            *value = column_values::fitted(catalog, source, &source.columns[*at], value.clone())?;
        }
        let is_present = |column: &ColumnDef| {
            Some(values.get(&source.position_of(&column.name)?)?.clone().is_not_null())
        };
        let plan = plans::filter(
            read.plan,
            column_values::required_generated(source)
                .into_iter()
                .filter_map(is_present)
                .reduce(Expr::and),
        )?;
        let item = |(name, at): (String, usize)| {
            let column = &source.columns[at];
            Some((
                name,
                TypedExpr {
                    expr: values.remove(&at)?,
                    ty: column.ty.data_type.clone(),
                    flavor: TypeDetail::of(column),
                    domain: column.ty.domain.clone(),
                },
            ))
        };
        let items =
            self.binder.dependencies.columns_of(source).into_iter().filter_map(item).collect();
        self.project(plan, items, RowOrder::default())
    }

    /// A scan of all stored columns. Hidden ones have a name only if `shows_hidden`.
    pub fn stored(
        &mut self,
        relation: &Relation,
        name: &str,
        shows_hidden: bool,
    ) -> Result<FromItem> {
        let source = RelationSource {
            skips_locked: std::mem::take(&mut self.skips_locked),
            ..RelationSource::new(relation.id, relation.schema())
        };
        let mut rows = scan(&self.fresh(&relation.name).name, Arc::new(source))?;
        let key = relation
            .key
            .iter()
            .filter(|_| relation.kind() == RelationKind::Table)
            .map(|at| rows.columns[*at].column.clone())
            .collect();
        rows.columns.iter_mut().zip(&relation.columns).for_each(|(column, definition)| {
            (column.flavor, column.domain) =
                (TypeDetail::of(definition), definition.ty.domain.clone())
        });
        if !shows_hidden {
            rows.columns = self.bound_columns(relation, &rows.columns);
        }
        let mut item = FromItem::named(rows, name);
        item.scope.tables[0].key = key;
        item.scope.tables[0].schema = (name == relation.name).then(|| relation.schema_name.clone());
        Ok(item)
    }

    fn system_table(
        &mut self,
        name: &QualifiedName,
        source: Arc<dyn TableSource>,
    ) -> Result<FromItem> {
        if !self.binder.may_read_catalog() {
            return Err(Error::unsupported(format!(
                "a materialized view or sink cannot read the system table \"{}\"",
                name.name
            )));
        }
        self.inference.reads_catalog = true;
        let mut rows = scan(&self.fresh(&name.name).name, source)?;
        for column in rows
            .columns
            .iter_mut()
            .filter(|column| VECTORS.contains(&column.name.as_str()) && column.ty.is_nested())
        {
            column.flavor = TypeDetail::Vector;
        }
        // asyncpg compares the kind of a type as bytes.
        for column in rows.columns.iter_mut().filter(|column| column.name == "typtype") {
            column.flavor = TypeDetail::Scalar(eddyline_types::SqlType::InternalChar);
        }
        rows.columns.iter_mut().for_each(|column| column.hidden = column.name == "tableoid");
        let key = rows
            .columns
            .iter()
            .filter(|column| column.name == "oid")
            .map(|column| column.column.clone())
            .collect();
        let mut item = FromItem::named(rows, &name.name);
        (item.scope.tables[0].key, item.scope.tables[0].schema) =
            (key, Some(name.schema.clone().unwrap_or_else(|| "pg_catalog".into())));
        Ok(item)
    }

    /// The query of a view, bound with the view's search path and its owner's privileges.
    pub fn view(&mut self, view: &Relation) -> Result<RowSet> {
        let outer = self.binder;
        if outer.expanding >= MAX_VIEW_DEPTH {
            return Err(Error::user(
                SqlState::STATEMENT_TOO_COMPLEX,
                format!("views are nested more than {MAX_VIEW_DEPTH} deep"),
            ));
        }
        let query = parse_query(view.query().unwrap_or_default())?;
        let options = ViewOptions::of(view);
        let path = stored_names::search_path(&view.schema_name, options.search_path.as_deref());
        let mut context = outer.context;
        context.search_path = &path;
        // A superuser's own query shows nothing to the owner, whose privileges therefore do not
        // limit it. Nor do they limit a restore: pg_dump creates views, and materialized views WITH
        // NO DATA, before it grants.
        let is_restore = matches!(&outer.parsed.tree, StatementTree::CreateView(tree) if !tree.materialized || tree.has_no_data);
        let is_unrestricted =
            (!outer.for_view || is_restore) && context.catalog.is_superuser(outer.invoker);
        context.user = if options.is_security_invoker || is_unrestricted {
            outer.invoker
        } else {
            context.catalog.acting_owner(view)
        };
        let mut inner = Binder::new(outer.parsed, &context, &[], outer.for_view);
        inner.invoker = outer.invoker;
        inner.dependencies = DependencyNames::of(view, context.catalog);
        (inner.expanding, inner.viewing, inner.zone) =
            (outer.expanding + 1, Some(view.id), outer.zone_of(view)?);
        let mut rows = QueryBinder::new(&inner, self.inference)
            .query(&query)
            .map_err(|e| e.context(format!("in view \"{}\"", view.name)))?;
        outer.reads.borrow_mut().extend(inner.reads.take());
        let names: Vec<&String> = view
            .columns
            .iter()
            .filter(|column| !column.hidden)
            .map(|column| &column.name)
            .collect();
        if rows.columns.len() < names.len() {
            return Err(Error::user(
                SqlState::UNDEFINED_COLUMN,
                format!("the query of view \"{}\" has lost columns", view.name),
            ));
        }
        rows.columns = rows
            .columns
            .into_iter()
            .zip(names)
            .map(|(column, name)| ScopeColumn { name: name.clone(), ..column })
            .collect();
        if options.is_security_barrier {
            rows.plan = behind_barrier(rows.plan)?;
        }
        Ok(rows)
    }

    /// `FOR SYSTEM_TIME AS OF` an epoch, Unix seconds, a timestamp, or an interval before now.
    fn as_of(
        &mut self,
        plan: LogicalPlan,
        name: &ObjectName,
        version: &ast::TableVersion,
    ) -> Result<LogicalPlan> {
        let ast::TableVersion::ForSystemTimeAsOf(written) = version else {
            return Err(Error::user(
                SqlState::SYNTAX_ERROR,
                format!("\"{version}\" is not FOR SYSTEM_TIME AS OF"),
            ));
        };
        if written.to_string().eq_ignore_ascii_case("proctime()") {
            return self.at_processing_time(plan, name);
        }
        if self.binder.for_view {
            let hint = "Put it in the query that reads the view. For a temporal join, write FOR \
                        SYSTEM_TIME AS OF PROCTIME().";
            return Err(unsupported("FOR SYSTEM_TIME in a view or sink").with_hint(hint));
        }
        let moment = self.moment(written)?;
        let past = plan.map_all_up(|node| {
            let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
            let Some(source) = scan.source.downcast_ref::<RelationSource>() else {
                return Ok(Transformed::no(node));
            };
            let source = Arc::new(RelationSource {
                as_of: source.as_of.clone().or_else(|| Some(moment.expr.clone())),
                ..source.clone()
            });
            Ok(Transformed::yes(LogicalPlan::TableScan(TableScan { source, ..scan.clone() })))
        });
        match past.map_err(from_datafusion)? {
            past if past.transformed => Ok(past.data),
            _ => Err(Error::unsupported(format!("\"{name}\" has no history to read")).with_hint(
                "FOR SYSTEM_TIME is for tables, materialized views, and views over them.",
            )),
        }
    }

    /// The operand of FOR SYSTEM_TIME AS OF, as an integer or a `timestamptz`.
    pub(super) fn moment(&mut self, written: &ast::Expr) -> Result<TypedExpr> {
        let mut moment = self.detached(written, "FOR SYSTEM_TIME")?;
        if moment
            .expr
            .has(|part| matches!(part, Expr::Placeholder(_) | Expr::OuterReferenceColumn(..)))
            || plans::has_subquery(&moment.expr)
        {
            return Err(Error::unsupported(
                "FOR SYSTEM_TIME AS OF takes no parameters, columns or subqueries",
            ));
        }
        if let DataType::Interval(_) = moment.ty {
            moment =
                self.call("now", Vec::new()).and_then(|now| self.operator("-", now, moment))?;
        }
        if !moment.ty.is_integer() {
            moment = self.convert(moment, &pg_types::timestamptz())?;
        }
        Ok(moment)
    }

    /// The right side of a temporal join. To a SELECT it is the table as it is now.
    fn at_processing_time(&self, plan: LogicalPlan, name: &ObjectName) -> Result<LogicalPlan> {
        let is_stored = |source: &&RelationSource| {
            self.binder
                .context
                .catalog
                .relations
                .get(&source.relation)
                .is_some_and(|r| r.table.is_some())
        };
        if let LogicalPlan::TableScan(scan) = &plan
            && let Some(source) = scan.source.downcast_ref::<RelationSource>().filter(is_stored)
        {
            let source =
                Arc::new(RelationSource { is_lookup: self.binder.for_view, ..source.clone() });
            return Ok(LogicalPlan::TableScan(TableScan { source, ..scan.clone() }));
        }
        Err(Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!(
                "a temporal join looks rows up in a table or materialized view, and \"{name}\" is \
                 neither"
            ),
        ))
    }

    /// An expression of a clause that has no input columns.
    pub fn detached(&mut self, expr: &ast::Expr, clause: &'static str) -> Result<TypedExpr> {
        self.enter(&FromItem::one_row(), clause);
        let value = self.expr(expr)?;
        self.leave();
        Ok(value)
    }

    /// Both sampling methods select each row independently.
    fn sampled(&mut self, item: FromItem, sample: Option<&TableSampleKind>) -> Result<FromItem> {
        let Some(
            TableSampleKind::BeforeTableAlias(sample) | TableSampleKind::AfterTableAlias(sample),
        ) = sample
        else {
            return Ok(item);
        };
        let ast::TableSample { modifier: _, name: _, quantity, seed, bucket, offset } =
            sample.as_ref();
        refuse(&[
            (seed.is_some(), "TABLESAMPLE ... REPEATABLE"),
            (self.binder.for_view, "TABLESAMPLE in a view or sink"),
        ])?;
        let percent = quantity
            .as_ref()
            .filter(|quantity| quantity.unit.is_none() && bucket.is_none() && offset.is_none());
        let percent = self.detached(
            &percent.ok_or_else(|| unsupported("TABLESAMPLE without a percentage"))?.value,
            "TABLESAMPLE",
        )?;
        let (draw, share) = (
            self.call("random", Vec::new())?,
            self.operator("/", percent, TypedExpr::literal(100f64))?,
        );
        Ok(FromItem {
            plan: plans::filter(item.plan, Some(self.operator("<", draw, share)?.expr))?,
            ..item
        })
    }
}
