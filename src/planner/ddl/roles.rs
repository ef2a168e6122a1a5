//! Users: CREATE, ALTER and DROP USER or ROLE; their tokens.

use datafusion::common::ScalarValue;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_sql::bind::Binder;
use eddyline_sql::bind::utility::session::constant;
use eddyline_sql::parse::{RoleClauses, RoleTree};
use eddyline_sql::statement::{BoundStatement, CreateToken, DdlStatement, SetRole};
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast;

/// The time of VALID UNTIL in milliseconds since the Unix epoch; `None`: no expiry.
fn end(binder: &Binder<'_>, text: &str) -> Result<Option<u64>> {
    if text.trim().eq_ignore_ascii_case("infinity") {
        return Ok(None);
    }
    let (data_type, value) = (
        ast::DataType::Timestamp(None, ast::TimezoneInfo::Tz),
        ast::Value::SingleQuotedString(text.to_owned()).into(),
    );
    let time =
        ast::Expr::TypedString(ast::TypedString { data_type, value, uses_odbc_syntax: false });
    match constant(binder, &time)? {
        ScalarValue::TimestampMicrosecond(Some(micros), _) => {
            Ok(Some(u64::try_from(micros / 1000).unwrap_or(0)))
        }
        other => Err(Error::internal(format!("{other} is not a time"))),
    }
}

pub(crate) fn bind_role(binder: &Binder<'_>, tree: &RoleTree) -> Result<BoundStatement> {
    match tree {
        RoleTree::Set {
            name,
            clauses: RoleClauses { password, valid_until, options },
            replace,
            if_not_exists,
        } => {
            if !replace && (name.starts_with("pg_") || matches!(name.as_str(), "public" | "none")) {
                return Err(Error::user(
                    SqlState("42939"),
                    format!("role name \"{name}\" is reserved"),
                ));
            }
            let name = role_name(binder, name);
            let mut options = *options;
            options.valid_until_ms =
                valid_until.as_ref().map(|text| end(binder, text)).transpose()?;
            let (password, replace, if_not_exists) = (password.clone(), *replace, *if_not_exists);
            Ok(BoundStatement::SetRole(Box::new(SetRole {
                name,
                password,
                options,
                replace,
                if_not_exists,
            })))
        }
        RoleTree::Drop { names, if_exists } => {
            if names.iter().any(|name| name == binder.context.user) {
                return Err(Error::user(SqlState::OBJECT_IN_USE, "current user cannot be dropped"));
            }
            let mut names = names.clone();
            if *if_exists {
                names.retain(|name| binder.context.catalog.roles.contains_key(name));
            }
            if names.is_empty() {
                return Ok(BoundStatement::Nothing { tag: "DROP ROLE" });
            }
            Ok(DdlStatement::of_change("DROP ROLE", CatalogChange::DropRoles(names), false).into())
        }
        RoleTree::CreateToken { name, user, valid_until } => {
            let user = user
                .as_ref()
                .map_or_else(|| binder.context.user.to_owned(), |user| role_name(binder, user));
            let expires_ms = valid_until.as_ref().map(|text| end(binder, text)).transpose()?;
            Ok(BoundStatement::CreateToken(Box::new(CreateToken {
                name: name.clone(),
                user,
                expires_ms,
            })))
        }
        RoleTree::DropToken { name, if_exists } => Ok(DdlStatement::of_change(
            "DROP TOKEN",
            CatalogChange::DropToken(name.clone()),
            *if_exists,
        )
        .into()),
    }
}

/// A role as a statement names it.
pub(crate) fn role_name(binder: &Binder<'_>, name: &str) -> String {
    if matches!(name, "current_user" | "current_role" | "session_user") {
        binder.context.user
    } else {
        name
    }
    .to_owned()
}
