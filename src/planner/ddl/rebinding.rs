//! Compiled expressions hold the bodies of functions and the labels of enums. This binds constraints
//! again when those change, and reports the generated columns and indexes that cannot follow.

use datafusion::logical_expr::Expr;
use eddyline_expr::encode::decode;
use eddyline_expr::walk::WalkTree;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::constraint::{CheckConstraint, RowExpr};
use eddyline_protocol::domain_type::DomainType;
use eddyline_protocol::function::FunctionDef;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationBody, RelationKind, StoredExpr};
use eddyline_sql::bind::expr::ranked_type;
use eddyline_sql::bind::{Binder, dml, references, stored_names};
use eddyline_sql::statement::{BindContext, DdlStatement, DdlStep};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use std::sync::Arc;

/// The steps and notices that go before the replacement or creation of `old`. `reads` are the
/// dependencies of `new`.
pub(super) fn follow_replacement(
    binder: &Binder<'_>,
    old: &Relation,
    new: &FunctionDef,
    reads: &[ObjectId],
) -> Result<DdlStatement> {
    let before = binder.context.catalog;
    let is_procedural = |function: &FunctionDef| function.procedural.is_some();
    let function = |id: &ObjectId| before.relations.get(id)?.function();
    let mut after = before.clone();
    after.relations.insert(
        old.id,
        Arc::new(Relation { body: RelationBody::Function(new.clone()), ..old.clone() }),
    );
    let is_inlined = !is_procedural(new) && !reads.iter().filter_map(function).any(is_procedural);
    ExprRebinder::new(binder, old, after, is_inlined).rebind_all("CREATE FUNCTION")
}

/// The steps and notices that go after the new labels of an enum.
pub(super) fn follow_labels(
    binder: &Binder<'_>,
    of: &Relation,
    labels: &[String],
) -> Result<DdlStatement> {
    let mut after = binder.context.catalog.clone();
    after.set_labels(of.id, labels);
    ExprRebinder::new(binder, of, after, true).rebind_all("ALTER TYPE")
}

struct ExprRebinder<'a> {
    binder: &'a Binder<'a>,
    replaced: &'a Relation,
    /// With the new definition.
    after: Catalog,
    /// The replaced function or enum, and the functions and types that depend on it.
    changed: Vec<ObjectId>,
    /// The new definition is SQL throughout.
    is_inlined: bool,
    notices: Vec<String>,
}

impl<'a> ExprRebinder<'a> {
    fn new(
        binder: &'a Binder<'a>,
        replaced: &'a Relation,
        after: Catalog,
        is_inlined: bool,
    ) -> Self {
        let changed = binder.context.catalog.with_dependents([replaced.id]);
        ExprRebinder { binder, replaced, after, changed, is_inlined, notices: Vec::new() }
    }

    fn rebind_all(mut self, tag: &str) -> Result<DdlStatement> {
        let before = self.after.clone();
        let changed = self.changed.iter().filter_map(|id| before.relations.get(id));
        // A cast has the constraints of its domain.
        for domain in Vec::from_iter(changed.filter(|of| of.kind() == RelationKind::Type)) {
            let now = self.follow(domain)?;
            self.after.relations.insert(domain.id, Arc::new(now));
        }
        self.notices.clear();
        let mut rewritten = Vec::new();
        for relation in before.relations.values() {
            rewritten.extend(Some(self.follow(relation)?).filter(|now| *now != **relation));
        }
        let schemas = [&self.replaced.schema_name; 2].map(String::clone);
        let step = (!rewritten.is_empty()).then(|| {
            DdlStep::Change(CatalogChange::Relocate { rewritten, schemas, moved: Some(Vec::new()) })
        });
        Ok(DdlStatement { notices: self.notices, ..DdlStatement::new(tag, Vec::from_iter(step)) })
    }

    /// Whether a compiled expression holds the labels of the changed type.
    fn holds_labels(&self, compiled: &RowExpr) -> bool {
        let is_ranked = |part: &Expr| ranked_type(part) == Some(self.replaced.id);
        self.replaced.kind() == RelationKind::Type
            && decode(&compiled.expr.bytes).is_ok_and(|expr| expr.has(is_ranked))
    }

    /// Whether an expression names a changed object. Fails if it no longer could.
    fn is_affected(
        &self,
        expr: &StoredExpr,
        of: &Relation,
        what: std::fmt::Arguments<'_>,
    ) -> Result<bool> {
        let named = references::referenced(expr, of, &self.after);
        // A new function must not capture the calls of another.
        let earlier = references::referenced(expr, of, self.binder.context.catalog);
        let is_captured = earlier.iter().any(|old| named.iter().all(|now| now.id != old.id));
        let is_affected =
            !is_captured && named.iter().any(|object| self.changed.contains(&object.id));
        if is_affected && !self.is_inlined {
            let message = format!(
                "cannot replace function {} because other objects depend on it",
                self.replaced.name
            );
            return Err(Error::user(SqlState::DEPENDENT_OBJECTS, message).with_detail(format!(
                "{what} calls it, and can only call functions that are written in SQL."
            )));
        }
        Ok(is_affected)
    }

    fn follow(&mut self, was: &Relation) -> Result<Relation> {
        let mut now = was.clone();
        self.recompile(&mut now.rules.checks, was)?;
        for column in &mut now.columns {
            if let Some(text) = &column.generated
                && self.is_affected(
                    text,
                    was,
                    format_args!("Column {} of {}", column.name, was.name),
                )?
                && let Err(error) =
                    self.bind_for(was, |binder| crate::stream::table::check_generated(binder, was))
            {
                let (column, table) = (&column.name, &was.name);
                self.notices.push(format!(
                    "generated column \"{column}\" of \"{table}\" is no longer valid, so writes \
                     or a restore of its dump will fail: {}",
                    error.message()
                ));
            }
            self.follow_type(column, was)?;
        }
        for compiled in was.index().into_iter().flat_map(|index| index.details.expressions()) {
            let is_stale = match self.replaced.kind() {
                RelationKind::Type => self.holds_labels(compiled),
                _ => self.is_affected(&compiled.sql, was, format_args!("Index {}", was.name))?,
            };
            if is_stale {
                self.notices.push(format!(
                    "index \"{}\" keeps the previous definition until it is created again",
                    was.name
                ));
                break;
            }
        }
        Ok(now)
    }

    fn follow_type(&mut self, column: &mut ColumnDef, of: &Relation) -> Result<()> {
        column.ty.domain.iter_mut().try_for_each(|domain| self.follow_domain(domain, of))?;
        let mut fields =
            column.ty.declared.iter_mut().flat_map(|declared| &mut Arc::make_mut(declared).fields);
        fields.try_for_each(|field| self.follow_type(field, of))
    }

    /// Each column has its own copy of its domain.
    fn follow_domain(&mut self, domain: &mut Arc<DomainType>, of: &Relation) -> Result<()> {
        // A domain's own copy has no ID. A replacement binds its function a second time, in a
        // catalog without the domain.
        let mut own = self.after.relations.get(&domain.of.id).map_or(of, AsRef::as_ref).clone();
        if own.as_domain().is_none() {
            return Ok(());
        }
        let domain = Arc::make_mut(domain);
        own.columns = Vec::from_iter(own.as_domain().map(|(_, base)| ColumnDef {
            name: "value".into(),
            hidden: false,
            ..base
        }));
        self.recompile(&mut domain.checks, &own)?;
        domain.parent.iter_mut().try_for_each(|parent| self.follow_domain(parent, of))
    }

    /// An expression's privileges were checked when it was created, and it cannot read a relation.
    fn bind_for<T>(&self, of: &Relation, bind: impl FnOnce(&Binder<'_>) -> Result<T>) -> Result<T> {
        let path = stored_names::search_path(&of.schema_name, None);
        let context = BindContext {
            catalog: &self.after,
            search_path: &path,
            user: ROOT,
            ..self.binder.context
        };
        bind(&Binder::new(self.binder.parsed, &context, &[], false))
    }

    /// As in PostgreSQL, existing rows are not checked again.
    fn recompile(&mut self, checks: &mut [CheckConstraint], of: &Relation) -> Result<()> {
        for CheckConstraint { name, condition, .. } in checks {
            let what = format_args!("Constraint {name} on {}", of.name);
            if !self.is_affected(&condition.sql, of, what)? && !self.holds_labels(condition) {
                continue;
            }
            match self.bind_for(of, |binder| {
                dml::row_condition(binder, of, &dml::parse_expr(&condition.sql)?, "CHECK")
            }) {
                Ok(new) => (condition.expr, condition.columns) = (new.expr, new.columns),
                Err(error) => self.notices.push(format!(
                    "constraint \"{name}\" keeps the previous definition: {}",
                    error.message()
                )),
            }
        }
        Ok(())
    }
}
