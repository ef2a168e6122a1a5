//! Who a session is. A name can pass to a new role, so a login keeps the role's OID, and the
//! credential that proved it.

use eddyline_env::clock;
use eddyline_protocol::Catalog;
use eddyline_protocol::role::{AccessToken, ROOT};
use eddyline_types::{Error, Result, SqlState};

/// What was true when a client authenticated. The default is completed when its session opens.
#[derive(Clone, Default)]
pub struct LoginProof {
    /// `None`: `root`, which cannot be dropped, or a name that is no role.
    role: Option<u32>,
    credential: Credential,
}

#[derive(Clone, Default)]
enum Credential {
    #[default]
    None,
    /// With the verifier of that time.
    Password(Option<String>),
    /// With the token's name and digest.
    Token(String, [u8; 32]),
}

impl std::fmt::Debug for LoginProof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LoginProof({:?})", self.role)
    }
}

fn oid_of(catalog: &Catalog, user: &str) -> Option<u32> {
    catalog.roles.get(user).filter(|_| user != ROOT).map(|role| role.oid)
}

impl LoginProof {
    /// A login with the password that the user has in this catalog, or without one if
    /// authentication is off.
    pub fn by_password(catalog: &Catalog, user: &str) -> Self {
        let verifier = catalog.roles.get(user).and_then(|role| role.verifier.clone());
        LoginProof { role: oid_of(catalog, user), credential: Credential::Password(verifier) }
    }

    pub(crate) fn by_token(catalog: &Catalog, name: &str, token: &AccessToken) -> Self {
        let credential = Credential::Token(name.to_owned(), token.digest);
        LoginProof { role: oid_of(catalog, &token.user), credential }
    }

    /// Names the role that has the name now, unless it names one.
    pub(crate) fn complete(&mut self, catalog: &Catalog, user: &str) {
        self.role = self.role.or_else(|| oid_of(catalog, user));
    }

    pub(crate) fn token_digest(&self) -> Option<&[u8; 32]> {
        if let Credential::Token(_, digest) = &self.credential { Some(digest) } else { None }
    }

    /// Fails if its role was dropped, and the name has privileges again. Until then it has those of
    /// PUBLIC, as in PostgreSQL.
    pub(crate) fn check_role(&self, catalog: &Catalog, user: &str) -> Result<()> {
        let Some(role) = self.role else { return Ok(()) };
        if oid_of(catalog, user).map_or_else(|| !catalog.is_superuser(user), |now| now == role) {
            return Ok(());
        }
        let message = format!("permission denied: role \"{user}\" was dropped after this login");
        Err(Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message).with_hint("Connect again."))
    }

    pub(crate) fn check_credential(&self, catalog: &Catalog, user: &str) -> Result<()> {
        let (role, now) = (catalog.roles.get(user), clock::unix_millis());
        let is_valid = match &self.credential {
            _ if !catalog.requires_authentication() => true,
            Credential::None => true,
            Credential::Password(verifier) => role.is_some_and(|role| {
                role.verifier == *verifier && role.valid_until_ms.is_none_or(|end| now < end)
            }),
            Credential::Token(name, digest) => catalog
                .tokens
                .get(name)
                .is_some_and(|token| token.digest == *digest && token.is_valid(now)),
        };
        if is_valid {
            return Ok(());
        }
        Err(Error::user(
            SqlState("28000"),
            "the password or token of this login is no longer valid",
        ))
    }
}
