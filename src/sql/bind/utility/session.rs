//! Statements about the session: variables, transactions, prepared statements; and those that are
//! accepted or refused by name.

use crate::bind::Binder;
use crate::parse::TransactionTree;
use crate::statement::{
    BoundStatement, DiscardTarget, SavepointKind, TableLock, TransactionStatement,
};
use datafusion::common::DFSchema;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::scalar::ScalarValue;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_types::{Error, Result};
use sqlparser::ast::{self, Ident, ObjectName, Set, Statement};
use std::sync::Arc;

pub fn bind_session(binder: &Binder<'_>, statement: &Statement) -> Result<BoundStatement> {
    let savepoint = |kind, name: &Ident| {
        Ok(BoundStatement::Transaction(TransactionStatement::Savepoint { kind, name: fold(name) }))
    };
    match statement {
        Statement::Set(set) => bind_set(set),
        Statement::ShowVariable { variable } => Ok(show_variable(variable)),
        Statement::Commit { chain, .. } => {
            Ok(BoundStatement::Transaction(TransactionStatement::Commit { chains: *chain }))
        }
        Statement::Rollback { savepoint: None, chain } => {
            Ok(BoundStatement::Transaction(TransactionStatement::Rollback { chains: *chain }))
        }
        Statement::Rollback { savepoint: Some(name), .. } => {
            savepoint(SavepointKind::RollBack, name)
        }
        Statement::Savepoint { name } => savepoint(SavepointKind::Set, name),
        Statement::ReleaseSavepoint { name } => savepoint(SavepointKind::Release, name),
        Statement::Deallocate { name, .. } => {
            let name = if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("all") {
                None
            } else {
                Some(fold(name))
            };
            Ok(BoundStatement::Deallocate { name })
        }
        Statement::Execute { name: Some(name), parameters, using, .. } if using.is_empty() => {
            let values = parameters.iter().map(|p| constant(binder, p)).collect::<Result<_>>()?;
            Ok(BoundStatement::Execute { name: binder.qualified(name)?.name, values })
        }
        Statement::Discard { object_type } => Ok(match object_type {
            ast::DiscardObject::ALL => BoundStatement::Discard(DiscardTarget::All),
            ast::DiscardObject::TEMP => BoundStatement::Discard(DiscardTarget::Temporary),
            ast::DiscardObject::SEQUENCES => BoundStatement::Discard(DiscardTarget::Sequences),
            // Statements are planned again when they have to be.
            ast::DiscardObject::PLANS => BoundStatement::Nothing { tag: "DISCARD PLANS" },
        }),
        Statement::Analyze(_) => Ok(BoundStatement::Nothing { tag: "ANALYZE" }),
        Statement::Vacuum(_) => Ok(BoundStatement::Nothing { tag: "VACUUM" }),
        other => Err(Error::unsupported(format!("{} is not supported", words(other)))),
    }
}

fn fold(ident: &Ident) -> String {
    crate::parse::fold(&ident.value, ident.quote_style.is_some())
}

/// The first words of a statement, for a refusal.
fn words(statement: &Statement) -> String {
    let text = statement.to_string();
    let words: Vec<&str> = text
        .split_whitespace()
        .take_while(|w| w.chars().all(|c| c.is_ascii_uppercase()))
        .take(3)
        .collect();
    if words.is_empty() { "this statement".to_string() } else { words.join(" ") }
}

fn show_variable(variable: &[Ident]) -> BoundStatement {
    let name = variable.iter().map(|i| i.value.to_lowercase()).collect::<Vec<_>>();
    let joined = name.join(" ");
    let name = match joined.as_str() {
        "transaction isolation level" => "transaction_isolation".to_string(),
        "time zone" => "timezone".to_string(),
        "session authorization" => "session_authorization".to_string(),
        _ => name.join("."),
    };
    BoundStatement::ShowVariable { name }
}

fn variable_name(name: &ObjectName) -> String {
    name.0
        .iter()
        .map(|p| p.as_ident().map_or_else(|| p.to_string(), |i| i.value.to_lowercase()))
        .collect::<Vec<_>>()
        .join(".")
}

fn bind_set(set: &Set) -> Result<BoundStatement> {
    match set {
        Set::SingleAssignment { scope, variable, values, .. } => {
            let local = matches!(scope, Some(ast::ContextModifier::Local));
            let value = match values.as_slice() {
                [ast::Expr::Identifier(i)]
                    if i.quote_style.is_none() && i.value.eq_ignore_ascii_case("default") =>
                {
                    None
                }
                many => Some(many.iter().map(setting_text).collect::<Vec<_>>().join(", ")),
            };
            Ok(BoundStatement::SetVariable { name: variable_name(variable), value, local })
        }
        Set::SetTimeZone { local, value } => {
            let text = setting_text(value);
            let value =
                if text.eq_ignore_ascii_case("default") || text.eq_ignore_ascii_case("local") {
                    None
                } else {
                    Some(text)
                };
            Ok(BoundStatement::SetVariable { name: "timezone".into(), value, local: *local })
        }
        Set::SetNames { charset_name, .. } => Ok(BoundStatement::SetVariable {
            name: "client_encoding".into(),
            value: Some(charset_name.value.clone()),
            local: false,
        }),
        Set::SetRole { context_modifier, role_name } => {
            let name = role_name.as_ref().map_or_else(|| "none".to_owned(), fold);
            let local = matches!(context_modifier, Some(ast::ContextModifier::Local));
            Ok(BoundStatement::SetVariable { name: "role".into(), value: Some(name), local })
        }
        Set::SetSessionAuthorization(_) => {
            Err(Error::unsupported("SET SESSION AUTHORIZATION is not supported")
                .with_hint("Use SET ROLE."))
        }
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
            east => east.strip_prefix('-').map_or_else(
                || format!("<{east}>-{}", east.trim_start_matches('+')),
                |west| format!("<{east}>+{west}"),
            ),
        },
        other => other.to_string(),
    }
}

pub fn bind_transaction(binder: &Binder<'_>, tree: &TransactionTree) -> Result<BoundStatement> {
    let (names, mode, nowait) = match tree {
        TransactionTree::Ready(statement) => {
            return Ok(BoundStatement::Transaction(statement.clone()));
        }
        TransactionTree::Lock { tables, mode, nowait } => (tables, *mode, *nowait),
    };
    let mut tables = Vec::new();
    for name in names {
        let relation = if mode == TableLock::Read {
            binder.relation(name)?
        } else {
            binder.target(name, "lock")?
        };
        binder.check_privilege(
            if mode == TableLock::Read { Privilege::Select } else { Privilege::Update },
            &PrivilegeObject::Relation(relation.id),
        )?;
        tables.push(relation.id);
    }
    Ok(BoundStatement::Transaction(TransactionStatement::Lock { tables, mode, nowait }))
}

/// The value of an expression without columns.
pub fn constant(binder: &Binder<'_>, expr: &ast::Expr) -> Result<ScalarValue> {
    let schema = DFSchema::empty();
    let typed = binder.standalone(expr, &schema, None)?;
    let simplifier =
        ExprSimplifier::new(SimplifyContext::builder().with_schema(Arc::new(schema)).build());
    match simplifier.simplify(typed).map_err(|e| binder.failure(e))? {
        Expr::Literal(value, _) => Ok(value),
        other => Err(Error::unsupported(format!("\"{other}\" is not a constant"))),
    }
}
