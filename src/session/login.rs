//! Authentication. It is off until the first user gets a password, and then required of every user.

use crate::client::{ClientProtocol, SessionOptions};
use crate::frontend::Frontend;
use crate::identity::LoginProof;
use eddyline_env::{clock, spawn};
use eddyline_login::scram::{ScramExchange, ScramVerifier};
use eddyline_login::throttle::LoginPermit;
use eddyline_login::tokens;
use eddyline_protocol::Catalog;
use eddyline_protocol::catalog::CatalogChange;
use eddyline_protocol::privileges::Privilege;
use eddyline_protocol::role::{ROOT, RoleDef, RoleOptions};
use eddyline_types::{Error, Result, SqlState};
use ring::hmac;
use std::net::IpAddr;

/// Verified passwords are cached for clients that send one with every request.
const MAX_CACHED_PASSWORDS: usize = 1000;

/// Credentials sent without a challenge.
#[derive(Clone, PartialEq, Eq)]
pub enum LoginCredentials {
    /// A user name and a password.
    Password(String, String),
    /// A token from CREATE TOKEN.
    Token(String),
}

/// One error for an unknown user, a user without a password, and a wrong password.
fn refused(user: &str) -> Error {
    Error::user(SqlState("28P01"), format!("password authentication failed for user \"{user}\""))
}

impl Frontend {
    /// Sets the initial password of `root` at startup, unless it has one.
    pub async fn set_first_password(&self, password: &str) -> Result<()> {
        let verifier = Some(ScramVerifier::of(password)?.to_string());
        let options = RoleOptions { only_first: true, ..RoleOptions::default() };
        let change =
            CatalogChange::SetRole { name: ROOT.to_owned(), verifier, replace: true, options };
        self.coordinator().change_catalog(change).await
    }

    /// Whether authentication is off, according to the cluster's latest catalog.
    pub async fn is_open(&self) -> bool {
        self.try_synchronize().await;
        !self.catalog().requires_authentication()
    }

    /// Starts a SCRAM exchange, and notes what it proves; `None` if authentication is off.
    pub fn challenge(&self, options: &mut SessionOptions) -> Result<Option<ScramExchange>> {
        let catalog = self.catalog();
        options.proof = LoginProof::by_password(&catalog, &options.user);
        if !catalog.requires_authentication() {
            return Ok(None);
        }
        ScramExchange::new(self.verifier(&catalog, &options.user)).map(Some)
    }

    /// A user's verifier, or an indistinguishable mock that matches no password.
    fn verifier(&self, catalog: &Catalog, user: &str) -> ScramVerifier {
        let valid =
            |role: &&RoleDef| role.valid_until_ms.is_none_or(|end| clock::unix_millis() < end);
        let known = catalog
            .roles
            .get(user)
            .filter(valid)
            .and_then(|role| ScramVerifier::parse(role.verifier.as_deref()?));
        known.unwrap_or_else(|| {
            ScramVerifier::mock(user, &self.vault().sign("users who do not exist"))
        })
    }

    /// Whether a user may log in and connect to a database.
    pub fn check_login(&self, user: &str, database: &str) -> Result<()> {
        let catalog = self.catalog();
        if catalog.roles.get(user).is_some_and(|role| role.cannot_login) {
            return Err(Error::user(
                SqlState("28000"),
                format!("role \"{user}\" is not permitted to log in"),
            ));
        }
        if catalog.has_privilege(user, Privilege::Connect, &catalog.database_object(database)) {
            return Ok(());
        }
        Err(Error::user(
            SqlState::INSUFFICIENT_PRIVILEGE,
            format!("permission denied for database \"{database}\""),
        )
        .with_detail("User does not have CONNECT privilege."))
    }

    /// Waits until the throttle allows an attempt from this address.
    pub async fn login_permit(&self, peer: IpAddr) -> LoginPermit {
        self.logins().throttle.turn(peer).await
    }

    /// Records a failed login and returns its error.
    pub async fn refuse_login(&self, user: &str, peer: IpAddr, protocol: ClientProtocol) -> Error {
        metrics::counter!("eddyline_logins_refused_total").increment(1);
        tracing::warn!(user, %peer, "a login was refused");
        self.logins().throttle.failed(peer).await;
        let error = refused(user);
        self.audit().login(user, &peer.to_string(), protocol.name(), Some(&error));
        error
    }

    /// Authenticates a request and returns the user name.
    pub async fn user_of(
        &self,
        credentials: Option<LoginCredentials>,
        peer: IpAddr,
    ) -> Result<(String, LoginProof)> {
        let catalog = self.catalog();
        let proved = |user: &str| (user.to_owned(), LoginProof::by_password(&catalog, user));
        if !catalog.requires_authentication() {
            return Ok(proved(ROOT));
        }
        let (user, password) = match credentials {
            None => {
                return Err(Error::user(
                    SqlState("28000"),
                    "authentication required: send a user name and password, or a token",
                ));
            }
            Some(LoginCredentials::Password(user, password)) => (user, password),
            Some(LoginCredentials::Token(token)) => {
                if let Some((name, token)) = tokens::find(&catalog, &token) {
                    return Ok((token.user.clone(), LoginProof::by_token(&catalog, name, token)));
                }
                let _turn = self.login_permit(peer).await;
                self.refuse_login("", peer, ClientProtocol::Http).await;
                return Err(Error::user(SqlState("28000"), "invalid or expired token"));
            }
        };
        let (logins, verifier) = (self.logins(), self.verifier(&catalog, &user));
        let fitted = verifier.to_string();
        let known = logins.verified.lock().get(&user).cloned();
        if known.is_some_and(|(of, tag)| {
            of == fitted && hmac::verify(&logins.key, password.as_bytes(), tag.as_ref()).is_ok()
        }) {
            return Ok(proved(&user));
        }
        let _turn = self.login_permit(peer).await;
        let tag = hmac::sign(&logins.key, password.as_bytes());
        let fits = spawn::blocking(move || verifier.fits(&password)).await;
        if !fits.map_err(|e| Error::internal(format!("a password could not be checked: {e}")))? {
            return Err(self.refuse_login(&user, peer, ClientProtocol::Http).await);
        }
        let mut verified = logins.verified.lock();
        if verified.len() >= MAX_CACHED_PASSWORDS {
            verified.clear();
        }
        verified.insert(user.clone(), (fitted, tag));
        Ok(proved(&user))
    }
}
