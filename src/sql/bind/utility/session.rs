//! Statements about the session: variables, transactions, prepared statements; and those that are accepted or refused by name.

use crate::bind::Binder;
use crate::bind::ddl::{drop, functions};
use crate::statement::{Bound, Discard, SavepointKind};
use datafusion::common::DFSchema;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::scalar::ScalarValue;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, Ident, ObjectName, ObjectType, Set, Statement};
use std::sync::Arc;

pub(crate) fn bind_session(binder: &Binder<'_>, statement: &Statement) -> Result<Bound> {
    match statement {
        Statement::Set(set) => bind_set(set),
        Statement::ShowVariable { variable } => Ok(show_variable(variable)),
        Statement::Commit { .. } => Ok(Bound::Commit),
        Statement::Rollback { savepoint: None, .. } => Ok(Bound::Rollback),
        Statement::Rollback { savepoint: Some(name), .. } => Ok(Bound::Savepoint { kind: SavepointKind::RollBack, name: fold(name) }),
        Statement::Savepoint { name } => Ok(Bound::Savepoint { kind: SavepointKind::Set, name: fold(name) }),
        Statement::ReleaseSavepoint { name } => Ok(Bound::Savepoint { kind: SavepointKind::Release, name: fold(name) }),
        Statement::CreateSchema { schema_name, if_not_exists, .. } => bind_create_schema(binder, schema_name, *if_not_exists),
        Statement::Drop { object_type: ObjectType::Schema, names, if_exists, cascade, .. } => {
            drop::bind_drop_schema(binder, names, *if_exists, *cascade)
        }
        Statement::Deallocate { name, .. } => {
            let name = if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("all") { None } else { Some(fold(name)) };
            Ok(Bound::Deallocate { name })
        }
        Statement::Execute { name: Some(name), parameters, using, .. } if using.is_empty() => {
            let values = parameters.iter().map(|p| constant(binder, p)).collect::<Result<_>>()?;
            Ok(Bound::Execute { name: binder.qualified(name)?.name, values })
        }
        Statement::CreateType { name, representation } => crate::bind::ddl::user_types::bind_create(binder, name, representation.as_ref()),
        Statement::AlterType(alter) => crate::bind::ddl::user_types::bind_alter(binder, alter),
        Statement::CreateFunction(create) => functions::bind_create(binder, create),
        Statement::DropFunction(drop) => functions::bind_drop(binder, drop),
        Statement::Discard { object_type } => Ok(match object_type {
            ast::DiscardObject::ALL => Bound::Discard(Discard::All),
            ast::DiscardObject::TEMP => Bound::Discard(Discard::Temporary),
            ast::DiscardObject::SEQUENCES => Bound::Discard(Discard::Sequences),
            // Statements are planned again when they have to be.
            ast::DiscardObject::PLANS => Bound::Nothing { tag: "DISCARD PLANS" },
        }),
        Statement::LISTEN { .. } | Statement::NOTIFY { .. } => Err(Error::unsupported("LISTEN and NOTIFY are not supported")
            .with_hint("Let a sink tell about changes: CREATE SINK ... FROM view.")),
        Statement::UNLISTEN { .. } => Ok(Bound::Nothing { tag: "UNLISTEN" }),
        Statement::Analyze(_) => Ok(Bound::Nothing { tag: "ANALYZE" }),
        Statement::Truncate(truncate) => {
            let restart = matches!(truncate.identity, Some(ast::TruncateIdentityOption::Restart));
            crate::bind::ddl::steps::truncate(binder, &truncate.table_names, restart)
        }
        Statement::Vacuum(_) => Ok(Bound::Nothing { tag: "VACUUM" }),
        other => Err(Error::unsupported(format!("{} is not supported", words(other)))),
    }
}

fn fold(ident: &Ident) -> String {
    crate::parse::fold(&ident.value, ident.quote_style.is_some())
}

/// The first words of a statement, for a refusal.
fn words(statement: &Statement) -> String {
    let text = statement.to_string();
    let words: Vec<&str> = text.split_whitespace().take_while(|w| w.chars().all(|c| c.is_ascii_uppercase())).take(3).collect();
    if words.is_empty() { "this statement".to_string() } else { words.join(" ") }
}

fn show_variable(variable: &[Ident]) -> Bound {
    let name = variable.iter().map(|i| i.value.to_lowercase()).collect::<Vec<_>>();
    let joined = name.join(" ");
    let name = match joined.as_str() {
        "transaction isolation level" => "transaction_isolation".to_string(),
        "time zone" => "timezone".to_string(),
        "session authorization" => "session_authorization".to_string(),
        _ => name.join("."),
    };
    Bound::ShowVariable { name }
}

fn variable_name(name: &ObjectName) -> String {
    name.0.iter().map(|p| p.as_ident().map_or_else(|| p.to_string(), |i| i.value.to_lowercase())).collect::<Vec<_>>().join(".")
}

fn bind_set(set: &Set) -> Result<Bound> {
    match set {
        Set::SingleAssignment { scope, variable, values, .. } => {
            let local = matches!(scope, Some(ast::ContextModifier::Local));
            let value = match values.as_slice() {
                [ast::Expr::Identifier(i)] if i.quote_style.is_none() && i.value.eq_ignore_ascii_case("default") => None,
                many => Some(many.iter().map(setting_text).collect::<Vec<_>>().join(", ")),
            };
            Ok(Bound::SetVariable { name: variable_name(variable), value, local })
        }
        Set::SetTimeZone { local, value } => {
            let text = setting_text(value);
            let value = if text.eq_ignore_ascii_case("default") || text.eq_ignore_ascii_case("local") { None } else { Some(text) };
            Ok(Bound::SetVariable { name: "timezone".into(), value, local: *local })
        }
        Set::SetNames { charset_name, .. } => {
            Ok(Bound::SetVariable { name: "client_encoding".into(), value: Some(charset_name.value.clone()), local: false })
        }
        // All isolation levels give the same here: a read sees whole epochs.
        Set::SetTransaction { .. } => Ok(Bound::Nothing { tag: "SET" }),
        Set::SetRole { context_modifier, role_name } => {
            let name = role_name.as_ref().map_or_else(|| "none".to_owned(), fold);
            let local = matches!(context_modifier, Some(ast::ContextModifier::Local));
            Ok(Bound::SetVariable { name: "role".into(), value: Some(name), local })
        }
        Set::SetSessionAuthorization(_) => Err(Error::unsupported("SET SESSION AUTHORIZATION is not supported").with_hint("Use SET ROLE.")),
        other => Err(Error::unsupported(format!("{other} is not supported"))),
    }
}

fn setting_text(expr: &ast::Expr) -> String {
    match expr {
        ast::Expr::Value(v) => match &v.value {
            ast::Value::SingleQuotedString(s) | ast::Value::DoubleQuotedString(s) => s.clone(),
            other => other.to_string(),
        },
        ast::Expr::Identifier(i) => i.value.clone(),
        // `SET TIME ZONE INTERVAL '+00:00' HOUR TO MINUTE`.
        ast::Expr::Interval(interval) => match setting_text(&interval.value) {
            east if !east.contains(':') => east,
            east => east
                .strip_prefix('-')
                .map_or_else(|| format!("<{east}>-{}", east.trim_start_matches('+')), |west| format!("<{east}>+{west}")),
        },
        other => other.to_string(),
    }
}

fn bind_create_schema(binder: &Binder<'_>, name: &ast::SchemaName, if_not_exists: bool) -> Result<Bound> {
    let name = match name {
        ast::SchemaName::Simple(name) => binder.qualified(name)?.name,
        other => return Err(Error::unsupported(format!("CREATE SCHEMA {other} is not supported")).with_hint("Use CREATE SCHEMA name.")),
    };
    let is_reserved = name.starts_with("pg_") && name != binder.context.temporary;
    if is_reserved || crate::bind::names::SYSTEM_SCHEMAS.contains(&name.as_str()) {
        return Err(Error::user(SqlState("42939"), format!("unacceptable schema name \"{name}\""))
            .with_detail("The prefix \"pg_\" is reserved for system schemas."));
    }
    if binder.schema_exists(&name) && !if_not_exists {
        return Err(Error::user(SqlState::DUPLICATE_SCHEMA, format!("schema \"{name}\" already exists")));
    }
    Ok(Bound::CreateSchema { name, if_not_exists })
}

/// The value of an expression without columns.
pub(crate) fn constant(binder: &Binder<'_>, expr: &ast::Expr) -> Result<ScalarValue> {
    let schema = DFSchema::empty();
    let typed = binder.standalone(expr, &schema, None)?;
    let simplifier = ExprSimplifier::new(SimplifyContext::builder().with_schema(Arc::new(schema)).build());
    match simplifier.simplify(typed).map_err(|e| binder.failure(e))? {
        Expr::Literal(value, _) => Ok(value),
        other => Err(Error::unsupported(format!("\"{other}\" is not a constant"))),
    }
}
