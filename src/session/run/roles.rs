//! CREATE and ALTER USER.

use crate::ddl;
use crate::outcome::Outcome;
use crate::scram::Verifier;
use crate::session::Session;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_serving::Cancel;
use eddyline_sql::statement::SetRole;
use eddyline_types::Result;

/// Passwords are stored as SCRAM verifiers. Some clients, such as psql's `\password`, send a verifier directly.
pub(crate) async fn set(session: &mut Session, role: &SetRole, cancel: &Cancel) -> Result<Outcome> {
    let verifier = match &role.password {
        Some(text) => Some(Verifier::parse(text).map_or_else(|| Verifier::of(text), Ok)?.to_string()),
        None => None,
    };
    let change = CatalogChange::SetRole { name: role.name.clone(), verifier, replace: role.replace, options: role.options };
    ddl::change_one(session, change, if role.replace { "ALTER ROLE" } else { "CREATE ROLE" }, role.if_not_exists, cancel).await
}
