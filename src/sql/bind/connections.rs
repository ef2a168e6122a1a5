//! The secrets and connections that the options of a statement name.

use super::Binder;
use eddyline_protocol::catalog::secret_name;
use eddyline_protocol::model_cap::{CAP_CONNECTION, CAP_PREFIX};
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

/// Refuses the options of a model call that would evade the caps of its connection. Returns the
/// option that names the connection, if it has caps.
pub fn check_caps(
    binder: &Binder<'_>,
    given: &BTreeMap<String, String>,
) -> Result<Option<(String, String)>> {
    /// They decide what a request costs.
    const PRICED: [&str; 4] = ["model", "max_tokens", "max_completion_tokens", "batch_size"];
    let is_cap = |option: &&String| option.starts_with(CAP_PREFIX);
    let denied = |option: &str, hint: String| {
        let message = format!("permission denied to set {option}");
        Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message).with_hint(hint)
    };
    if let Some(option) = given.keys().find(is_cap) {
        return Err(denied(option, "Only a connection has caps.".into()));
    }
    let (catalog, user) = (binder.context.catalog, binder.context.user);
    let found =
        given.get("connection").and_then(|name| Some((name, catalog.connections.get(name)?)));
    let Some((name, connection)) =
        found.filter(|(_, of)| of.options.keys().any(|key| is_cap(&key)))
    else {
        return Ok(None);
    };
    let is_changed = |option: &&str| {
        // Both names limit the answer.
        let limit = || PRICED[1..3].iter().find_map(|name| connection.options.get(*name));
        let old = connection
            .options
            .get(*option)
            .or_else(|| limit().filter(|_| PRICED[1..3].contains(option)));
        given.get(*option).zip(old).is_some_and(|(new, old)| new != old)
    };
    match PRICED.into_iter().find(is_changed) {
        Some(option) if !catalog.owns(user, &PrivilegeObject::Connection(name.clone())) => {
            Err(denied(option, format!("Connection {name} has caps, so only its owner may.")))
        }
        _ => Ok(Some((CAP_CONNECTION.to_owned(), name.clone()))),
    }
}
