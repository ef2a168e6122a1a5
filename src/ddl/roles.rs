//! CREATE and ALTER USER, and CREATE TOKEN.

use crate::steps;
use eddyline_login::scram::ScramVerifier;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::CancelToken;
use eddyline_session::outcome::StatementOutcome;
use eddyline_session::prepared::TOKEN_COLUMNS;
use eddyline_session::run::settings::texts;
use eddyline_session::session::Session;
use eddyline_sql::statement::{CreateToken, SetRole};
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
    steps::change_one(
        session,
        change,
        if role.replace { "ALTER ROLE" } else { "CREATE ROLE" },
        role.if_not_exists,
        cancel,
    )
    .await
}

/// The token is returned once and cannot be retrieved later.
pub(crate) async fn create_token(
    session: &mut Session,
    new: &CreateToken,
    cancel: &CancelToken,
) -> Result<StatementOutcome> {
    const TAG: &str = "CREATE TOKEN";
    let (text, token) = eddyline_login::tokens::issue(&new.user, new.expires_ms)?;
    let change = CatalogChange::CreateToken(new.name.clone(), token);
    steps::change_one(session, change, TAG, false, cancel).await?;
    texts(TAG, &TOKEN_COLUMNS, vec![vec![text]])
}
