//! What replacing a function does to the constraints, generated columns and indexes that call it.

use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::constraint::CheckConstraint;
use eddyline_protocol::domain_type::DomainType;
use eddyline_protocol::function::FunctionDef;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::stored_expr::ExprSite;
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationBody, RelationKind, StoredExpr};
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
    let dependents = before.with_dependents([old.id]);
    let domains = Vec::from_iter(
        dependents
            .iter()
            .filter_map(|id| before.relations.get(id))
            .filter(|of| of.kind() == RelationKind::Type),
    );
    let mut callers = FunctionCallers {
        binder,
        replaced: old,
        after,
        changed: dependents.clone(),
        is_inlined: !is_procedural(new) && !reads.iter().filter_map(function).any(is_procedural),
        notices: Vec::new(),
    };
    // A cast has the constraints of its domain.
    for domain in domains {
        let now = callers.follow(domain)?;
        callers.after.relations.insert(domain.id, Arc::new(now));
    }
    callers.notices.clear();
    let mut rewritten = Vec::new();
    for relation in before.relations.values() {
        rewritten.extend(Some(callers.follow(relation)?).filter(|now| *now != **relation));
    }
    let schemas = [&old.schema_name; 2].map(String::clone);
    let step = (!rewritten.is_empty()).then(|| {
        DdlStep::Change(CatalogChange::Relocate { rewritten, schemas, moved: Some(Vec::new()) })
    });
    Ok(DdlStatement {
        notices: callers.notices,
        ..DdlStatement::new("CREATE FUNCTION", Vec::from_iter(step))
    })
}

struct FunctionCallers<'a> {
    binder: &'a Binder<'a>,
    replaced: &'a Relation,
    /// With the new definition.
    after: Catalog,
    /// The replaced function, and the functions and types that depend on it.
    changed: Vec<ObjectId>,
    /// The new definition is SQL throughout.
    is_inlined: bool,
    notices: Vec<String>,
}

impl FunctionCallers<'_> {
    /// Whether an expression calls a changed function. Fails if it no longer could.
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
        for (_, expr) in was.expressions().into_iter().filter(|(site, _)| *site == ExprSite::Index)
        {
            if self.is_affected(expr, was, format_args!("Index {}", was.name))? {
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
            if !self.is_affected(
                &condition.sql,
                of,
                format_args!("Constraint {name} on {}", of.name),
            )? {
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
