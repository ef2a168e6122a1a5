//! Roles and their credentials.

use crate::codec::since;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The built-in superuser.
pub const ROOT: &str = "root";
/// The OID of PostgreSQL's bootstrap superuser.
pub const ROOT_OID: u32 = 10;

/// A user or group: CREATE USER, CREATE ROLE.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleDef {
    /// For `pg_roles`.
    pub oid: u32,
    /// A SCRAM-SHA-256 verifier in PostgreSQL's format. With `None`, no password matches.
    pub verifier: Option<String>,
    /// NOSUPERUSER.
    #[serde(deserialize_with = "since::<8, _, _>")]
    pub is_ordinary: bool,
    /// NOLOGIN.
    #[serde(deserialize_with = "since::<8, _, _>")]
    pub cannot_login: bool,
    /// Roles whose privileges it inherits.
    #[serde(deserialize_with = "since::<8, _, _>")]
    pub member_of: BTreeSet<String>,
    /// CONNECTION LIMIT: sessions that it may have on each node.
    #[serde(deserialize_with = "since::<9, _, _>")]
    pub max_sessions: Option<u32>,
    /// VALID UNTIL: when the password expires, in Unix milliseconds.
    #[serde(deserialize_with = "since::<9, _, _>")]
    pub valid_until_ms: Option<u64>,
}

/// A bearer token that authenticates a user over HTTP: CREATE TOKEN.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessToken {
    pub user: String,
    /// SHA-256 of the token.
    pub digest: [u8; 32],
    /// Milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Unix milliseconds; `None` if it does not expire.
    pub expires_ms: Option<u64>,
}

impl AccessToken {
    /// Whether it has not expired.
    pub fn is_valid(&self, now_ms: u64) -> bool {
        self.expires_ms.is_none_or(|end| now_ms < end)
    }
}

/// Options of CREATE USER and ALTER USER. Unspecified ones keep their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleOptions {
    /// The statement has no PASSWORD clause.
    pub keeps_password: bool,
    /// SUPERUSER, NOSUPERUSER.
    pub superuser: Option<bool>,
    /// LOGIN, NOLOGIN.
    pub login: Option<bool>,
    /// Sets the password only if the role has none.
    pub only_first: bool,
    /// CONNECTION LIMIT; `Some(None)` removes it.
    #[serde(deserialize_with = "since::<9, _, _>")]
    pub max_sessions: Option<Option<u32>>,
    /// VALID UNTIL; `Some(None)` removes it.
    #[serde(deserialize_with = "since::<9, _, _>")]
    pub valid_until_ms: Option<Option<u64>>,
}
