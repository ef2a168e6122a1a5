//! What replacing or dropping a function does to constraints, generated columns and indexes. They
//! record no dependency on it, so their text is searched for its calls.

use super::{deploy, qualify};
use crate::bind::{Binder, dml, stored_names};
use crate::parse::fold;
use crate::statement::{BindContext, DdlStatement, DdlStep};
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::constraint::{CheckConstraint, KeyPart};
use eddyline_protocol::domain_type::DomainType;
use eddyline_protocol::function::FunctionDef;
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, ColumnDef, Relation, RelationKind};
use eddyline_types::{Error, ObjectId, Result, SqlState};
use sqlparser::tokenizer::Token;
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
    let functions = |ids: &[ObjectId]| {
        Vec::from_iter(
            ids.iter()
                .filter_map(|id| before.relations.get(id))
                .filter_map(|of| Some((&*of.schema_name, of.function.as_ref()?))),
        )
    };
    let mut after = before.clone();
    after
        .relations
        .insert(old.id, Arc::new(Relation { function: Some(new.clone()), ..old.clone() }));
    let dependents = before.with_dependents([old.id]);
    let domains = Vec::from_iter(
        dependents
            .iter()
            .filter_map(|id| before.relations.get(id))
            .filter(|of| of.kind == RelationKind::Type),
    );
    let mut callers = FunctionCallers {
        binder,
        replaced: old,
        after,
        changed: [functions(&dependents), vec![(&*old.schema_name, new)]].concat(),
        domains: domains.clone(),
        is_inlined: !is_procedural(new)
            && !functions(reads).iter().any(|(_, function)| is_procedural(function)),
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
    /// The replaced function and those that call it, with their schemas.
    changed: Vec<(&'a str, &'a FunctionDef)>,
    /// The domains that call them, and the composite types with such fields.
    domains: Vec<&'a Arc<Relation>>,
    /// The new definition is SQL throughout.
    is_inlined: bool,
    notices: Vec<String>,
}

/// The number of arguments of a call, given the tokens after its opening parenthesis.
fn argument_count<'t>(tokens: impl Iterator<Item = &'t Token>) -> usize {
    let mut depth = 0;
    let mut count = 0;
    for token in tokens {
        match token {
            Token::RParen | Token::RBracket if depth == 0 => break,
            Token::RParen | Token::RBracket => depth -= 1,
            Token::LParen | Token::LBracket => depth += 1,
            Token::Comma if depth == 0 => count += 1,
            _ => {}
        }
        count = count.max(1);
    }
    count
}

/// Whether an expression of a relation calls one of some functions, which come with their schemas,
/// or casts to one of some domains.
fn uses(
    text: &str,
    of: &Relation,
    catalog: &Catalog,
    functions: &[(&str, &FunctionDef)],
    domains: &[&Arc<Relation>],
) -> bool {
    let tokens = deploy::tokens(&qualify::qualified(text, catalog, Some(of), &[]));
    let is_named = |token: &Token, name: &str| matches!(token, Token::Word(word) if fold(&word.value, word.quote_style.is_some()) == name);
    (0..tokens.len()).any(|at| {
        let [(schema, _), (Token::Period, _), (name, _), rest @ ..] = &tokens[at..] else {
            return false;
        };
        let [(Token::LParen, _), rest @ ..] = rest else {
            return domains.iter().any(|domain| {
                is_named(schema, &domain.schema_name) && is_named(name, &domain.name)
            });
        };
        let count = argument_count(rest.iter().map(|(token, _)| token));
        functions.iter().any(|(own, function)| {
            is_named(schema, own) && is_named(name, &function.name) && function.takes(count)
        })
    })
}

/// A test that is far cheaper than [`uses`].
fn may_name(text: &str, name: &str) -> bool {
    text.to_lowercase().contains(&name.to_lowercase().replace('"', "\"\""))
}

fn index_expressions(of: &Relation) -> impl Iterator<Item = &String> {
    of.index.iter().flat_map(|index| {
        let keys = index.details.keys.iter().filter_map(|key| {
            if let KeyPart::Expression(expr) = &key.value { Some(expr) } else { None }
        });
        keys.chain(&index.details.predicate).map(|expr| &expr.sql)
    })
}

/// A notice for each relation that stays although it calls a dropped function. PostgreSQL refuses
/// such a DROP, but our releases did not.
pub(super) fn remaining_callers(catalog: &Catalog, dropped: &[Arc<Relation>]) -> Vec<String> {
    let functions = Vec::from_iter(
        dropped.iter().filter_map(|of| Some((&*of.schema_name, of.function.as_ref()?))),
    );
    if functions.is_empty() {
        return Vec::new();
    }
    let calls = |of: &Relation| {
        let columns =
            of.columns.iter().flat_map(|column| column.generated.iter().chain(&column.default));
        let checks = of.rules.checks.iter().map(|check| &check.condition.sql);
        columns
            .chain(checks)
            .chain(index_expressions(of))
            .any(|text| uses(text, of, catalog, &functions, &[]))
    };
    let callers = catalog
        .relations
        .values()
        .filter(|of| calls(of) && dropped.iter().all(|other| other.id != of.id));
    let consequence = "writes or a restore of its dump will fail until that exists again";
    callers
        .map(|of| {
            format!("{} \"{}\" calls a dropped function: {consequence}", of.kind.name(), of.name)
        })
        .collect()
}

impl FunctionCallers<'_> {
    /// Whether an expression calls a changed function. Fails if it no longer could.
    fn is_affected(
        &self,
        text: &str,
        of: &Relation,
        what: std::fmt::Arguments<'_>,
    ) -> Result<bool> {
        if self.domains.is_empty()
            && !self.changed.iter().any(|(_, function)| may_name(text, &function.name))
        {
            return Ok(false);
        }
        // A new function must not capture the calls of another.
        let text = &qualify::qualified(text, self.binder.context.catalog, Some(of), &[]);
        let is_affected = uses(text, of, &self.after, &self.changed, &self.domains);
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
        for text in index_expressions(was) {
            if self.is_affected(text, was, format_args!("Index {}", was.name))? {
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
        column.domain.iter_mut().try_for_each(|domain| self.follow_domain(domain, of))?;
        let mut fields =
            column.declared.iter_mut().flat_map(|declared| &mut Arc::make_mut(declared).fields);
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
