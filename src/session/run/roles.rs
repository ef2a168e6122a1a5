//! CREATE and ALTER USER.

use crate::ddl;
use crate::outcome::StatementOutcome;
use crate::scram::ScramVerifier;
use crate::session::Session;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::CancelToken;
use eddyline_sql::statement::SetRole;
use eddyline_types::Result;

/// Passwords are stored as SCRAM verifiers. Some clients, such as psql's `\password`, send a
/// verifier directly.
pub(crate) async fn set(
    session: &mut Session,
    role: &SetRole,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    let verifier = match &role.password {
        Some(text) => Some(
            ScramVerifier::parse(text).map_or_else(|| ScramVerifier::of(text), Ok)?.to_string(),
        ),
        None => None,
    };
    let change = CatalogChange::SetRole {
        name: role.name.clone(),
        verifier,
        replace: role.replace,
        options: role.options,
    };
    ddl::change_one(
        session,
        change,
        if role.replace { "ALTER ROLE" } else { "CREATE ROLE" },
        role.if_not_exists,
        cancel,
    )
    .await
}
