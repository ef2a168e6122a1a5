//! Privilege checks for the secrets and connections that a connector uses.
//!
//! USAGE on a connection grants its credentials and files, but only for the connection's own
//! address.

use crate::access::permission_denied;
use eddyline_protocol::catalog::{ConnectionDef, secret_name};
use eddyline_protocol::connector::options::{self, CredentialRouting};
use eddyline_protocol::privileges::{Privilege, PrivilegeObject};
use eddyline_protocol::role::ROOT;
use eddyline_protocol::{Catalog, ConnectorSpec};
use eddyline_types::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};

type OptionValues = BTreeMap<String, String>;

/// A role whose privileges a connector runs with.
#[derive(Clone, Copy)]
pub struct ConnectorOwner<'a> {
    catalog: &'a Catalog,
    name: &'a str,
}

fn routing(name: &str) -> CredentialRouting {
    // A shared proxy picks the server by this header.
    if name.eq_ignore_ascii_case("http.header.host") {
        return CredentialRouting::Trust;
    }
    options::find(name).map_or(CredentialRouting::None, |option| option.routing)
}

/// An option with which `new` would send credentials to another address than `old`, or less
/// securely. Options without an address match any address.
fn rerouted<'a>(old: &'a OptionValues, new: &'a OptionValues) -> Option<&'a str> {
    let has_address = old.keys().any(|name| routing(name) == CredentialRouting::Address);
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    changed.map(String::as_str).find(|name| match routing(name) {
        CredentialRouting::None => false,
        CredentialRouting::Address | CredentialRouting::Trust => {
            has_address || old.contains_key(*name)
        }
        CredentialRouting::Transport => old.contains_key(*name),
    })
}

fn credential_rerouted_error(credential: &str, connection: &str, option: &str) -> Error {
    permission_denied(&format!(
        "permission denied to set \"{option}\": option \"{credential}\" of connection \
         {connection} stays with its address"
    ))
    .with_hint(format!(
        "Leave \"{option}\" as the connection has it, or give \"{credential}\" too."
    ))
}

impl<'a> ConnectorOwner<'a> {
    /// An owner that is not a role in the catalog was a superuser while authentication was off.
    pub fn new(catalog: &'a Catalog, name: &'a str) -> Self {
        ConnectorOwner { catalog, name: if catalog.roles.contains_key(name) { name } else { ROOT } }
    }

    /// Whether it bypasses privileges.
    pub fn is_superuser(&self) -> bool {
        self.catalog.is_superuser(self.name)
    }

    fn may_use(&self, object: &PrivilegeObject) -> bool {
        self.catalog.has_privilege(self.name, Privilege::Usage, object)
    }

    /// The usable connections that set an option to its value in `spec`.
    fn granting_connections<'s>(
        &'s self,
        spec: &'s ConnectorSpec,
        option: &'s str,
    ) -> impl Iterator<Item = (&'s String, &'s ConnectionDef)> {
        let given = spec.options.get(option).filter(|_| !spec.encode_options.contains_key(option));
        self.catalog.connections.iter().filter(move |(name, connection)| {
            given.is_some()
                && connection.options.get(option) == given
                && self.may_use(&PrivilegeObject::Connection((*name).clone()))
        })
    }

    /// Whether a superuser's connection grants access to the file that an option names.
    pub(crate) fn is_file_granted(&self, spec: &ConnectorSpec, option: &str) -> bool {
        let mut granting_connections = self.granting_connections(spec, option);
        granting_connections.any(|(_, connection)| {
            ConnectorOwner::new(self.catalog, &connection.owner).is_superuser()
                && rerouted(&connection.options, &spec.options).is_none()
        })
    }

    /// Each secret needs USAGE on itself, or on a connection that has it for the same address.
    pub fn check_secrets(&self, spec: &ConnectorSpec) -> Result<()> {
        for (option, value) in spec.options.iter().chain(&spec.encode_options) {
            let Some(name) = secret_name(value) else { continue };
            let secret = PrivilegeObject::Secret(name.to_owned());
            let granting_connections = || {
                self.granting_connections(spec, option).filter(|(_, lender)| {
                    ConnectorOwner::new(self.catalog, &lender.owner).may_use(&secret)
                })
            };
            if self.may_use(&secret)
                || granting_connections()
                    .any(|(_, lender)| rerouted(&lender.options, &spec.options).is_none())
            {
                continue;
            }
            let moved = granting_connections().find_map(|(connection, lender)| {
                Some(credential_rerouted_error(
                    option,
                    connection,
                    rerouted(&lender.options, &spec.options)?,
                ))
            });
            return Err(moved.unwrap_or_else(|| {
                permission_denied(&format!("permission denied for secret {name}")).with_hint(
                    format!(
                        "Role {} needs USAGE on it, or on a connection that has it.",
                        self.name
                    ),
                )
            }));
        }
        Ok(())
    }

    /// The connection that a definition names needs USAGE, and its inline credentials stay with its
    /// address. `own`: the options that the definition gives itself. `before`: the options before
    /// an ALTER.
    pub fn check_connection(
        &self,
        spec: &ConnectorSpec,
        name: &str,
        own: &BTreeSet<String>,
        before: Option<&OptionValues>,
    ) -> Result<()> {
        let object = PrivilegeObject::Connection(name.to_owned());
        let connection = self.catalog.connections.get(name);
        if connection.is_some() && !self.may_use(&object) {
            return Err(permission_denied(&format!("permission denied for connection {name}"))
                .with_hint(format!("Role {} needs USAGE on it.", self.name)));
        }
        let is_borrowed = |(option, value): &(&String, &String)| {
            !own.contains(*option) && !options::credentials(option, value).is_empty()
        };
        for (credential, value) in spec.options.iter().filter(is_borrowed) {
            let home = match connection
                .filter(|connection| connection.options.get(credential) == Some(value))
            {
                Some(_) if self.catalog.owns(self.name, &object) => None,
                Some(connection) => Some(&connection.options),
                // The connection was dropped: its credentials remain bound to the previous address.
                None => before,
            };
            if let Some(option) = home.and_then(|home| rerouted(home, &spec.options)) {
                return Err(credential_rerouted_error(credential, name, option));
            }
        }
        Ok(())
    }

    /// The options of a model call. Only a superuser or a connection sets `api_base`.
    pub fn check_endpoint(&self, spec: &ConnectorSpec) -> Result<()> {
        if spec.options.contains_key("api_base")
            && !self.is_superuser()
            && self.granting_connections(spec, "api_base").next().is_none()
        {
            return Err(permission_denied("permission denied to set api_base").with_hint(format!(
                "Role {} needs USAGE on a connection that has it.",
                self.name
            )));
        }
        self.check_secrets(spec)
    }
}
