//! The secrets and connections that the options of a statement name.

use super::Binder;
use eddyline_protocol::catalog::secret_name;
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;

/// Whether all secrets that options name exist, and may be used.
pub fn check_secrets(binder: &Binder<'_>, options: &BTreeMap<String, String>) -> Result<()> {
    for name in options.values().filter_map(|v| secret_name(v)) {
        if !binder.context.catalog.secrets.contains_key(name) {
            return Err(Error::user(
                SqlState("42704"),
                format!("secret \"{name}\" does not exist"),
            ));
        }
        binder.check_privilege(Privilege::Usage, &PrivilegeObject::Secret(name.to_owned()))?;
    }
    Ok(())
}

/// Merges a connection's options into a connector's. The statement's options take precedence.
pub fn with_connection(
    binder: &Binder<'_>,
    given: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>> {
    check_secrets(binder, given)?;
    let mut options = given.clone();
    // USAGE on a connection covers its secrets.
    if let Some(name) = options.remove("connection") {
        let connection = binder.context.catalog.connections.get(&name);
        let connection = connection.ok_or_else(|| {
            Error::user(SqlState("42704"), format!("connection \"{name}\" does not exist"))
        })?;
        binder.check_privilege(Privilege::Usage, &PrivilegeObject::Connection(name))?;
        for (name, value) in &connection.options {
            // The connection's owner must still have USAGE on the secret.
            if let Some(secret) = secret_name(value)
                .filter(|_| !options.contains_key(name))
                .map(|secret| PrivilegeObject::Secret(secret.to_owned()))
                && binder.context.catalog.roles.contains_key(&connection.owner)
                && !binder.context.catalog.has_privilege(
                    &connection.owner,
                    Privilege::Usage,
                    &secret,
                )
            {
                binder.check_privilege(Privilege::Usage, &secret)?;
            }
            options.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    Ok(options)
}
