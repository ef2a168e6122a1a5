//! The address, credentials and TLS settings of a database server.

use crate::network::tls::TlsCertificates;
pub(super) use crate::network::tls::TlsMode;
use crate::options::{OptionReader, invalid};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::fmt::Display;
use std::time::Duration;

/// For the connection, TLS and authentication together.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The database product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseDialect {
    Postgres,
    MySql,
}

/// The spellings of RisingWave, libpq and MySQL.
const TLS_MODES: [(&str, TlsMode); 10] = [
    ("disabled", TlsMode::Disabled),
    ("preferred", TlsMode::Preferred),
    ("required", TlsMode::Required),
    ("verify-ca", TlsMode::VerifyCa),
    ("verify-full", TlsMode::VerifyFull),
    ("disable", TlsMode::Disabled),
    ("prefer", TlsMode::Preferred),
    ("require", TlsMode::Required),
    ("verify_ca", TlsMode::VerifyCa),
    ("verify_identity", TlsMode::VerifyFull),
];

/// Connection parameters.
#[derive(Clone)]
pub(crate) struct DatabaseLogin {
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: String,
    pub database: String,
    pub tls: TlsMode,
    pub certificates: TlsCertificates,
    /// The response timeout.
    pub timeout: Duration,
}

impl DatabaseLogin {
    /// Parses the options. The option names for host, user and database differ between sources and
    /// sinks.
    pub fn parse(
        options: &mut OptionReader<'_>,
        dialect: DatabaseDialect,
        [host, user, database]: [&str; 3],
    ) -> Result<Self> {
        let default_port = if dialect == DatabaseDialect::Postgres { 5432 } else { 3306 };
        let login = DatabaseLogin {
            certificates: TlsCertificates::parse(options)?,
            host: options.required(host, "the server's name or address")?.to_owned(),
            port: options.parse("port", "a port number")?.unwrap_or(default_port),
            user: options.required(user, "the user to log in as")?.to_owned(),
            password: options.text("password").unwrap_or_default().to_owned(),
            database: options.required(database, "the name of the database")?.to_owned(),
            tls: options
                .choice("ssl.mode", &TLS_MODES)?
                .or(options.choice("ssl_mode", &TLS_MODES)?)
                .unwrap_or(TlsMode::Preferred),
            timeout: options.duration("timeout", Duration::from_secs(60))?,
        };
        if login.timeout < Duration::from_secs(1) {
            return Err(invalid(
                "timeout",
                options.text("timeout").unwrap_or_default(),
                "at least '1s'",
            ));
        }
        if login.certificates.identity.is_some() && login.tls == TlsMode::Disabled {
            return Err(invalid(
                "ssl.mode",
                "disabled",
                "a mode with TLS, for the client certificate",
            ));
        }
        if login.certificates.root_certificates.is_some() && login.tls < TlsMode::VerifyCa {
            let error = Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "option \"ssl.root.cert\" has no effect without verification",
            );
            return Err(error.with_hint("Set ssl.mode = 'verify-full' or 'verify-ca'."));
        }
        if login.tls == TlsMode::VerifyCa && dialect == DatabaseDialect::MySql {
            // mysql_async 0.37 checks the name whenever it checks the chain.
            return Err(Error::unsupported("ssl.mode = 'verify-ca' is not supported for MySQL")
                .with_hint("Use 'verify-full' or 'required'."));
        }
        Ok(login)
    }

    /// The error for a connection that cannot be made or is lost.
    pub fn unreachable(&self, reason: impl Display) -> Error {
        connection_failed(format!("connection to {}:{} failed: {reason}", self.host, self.port))
    }
}

/// The error for a lost connection.
pub(super) fn connection_failed(message: String) -> Error {
    Error::new(ErrorKind::Unavailable, SqlState("08006"), message)
}

impl DatabaseDialect {
    /// A quoted identifier.
    pub fn identifier(self, name: &str) -> String {
        match self {
            DatabaseDialect::Postgres => eddyline_formats::quoted(name),
            DatabaseDialect::MySql => format!("`{}`", name.replace('`', "``")),
        }
    }

    /// Quoted identifiers with commas between them.
    pub fn identifiers<'a>(self, names: impl IntoIterator<Item = &'a String>) -> String {
        names.into_iter().map(|name| self.identifier(name)).collect::<Vec<_>>().join(", ")
    }

    /// A quoted table name.
    pub fn table(self, table: &super::TableName) -> String {
        format!("{}.{}", self.identifier(&table.schema), self.identifier(&table.name))
    }

    /// A string constant. Our connections switch backslash escapes off, on both servers.
    pub fn literal(self, text: &str) -> String {
        format!("'{}'", text.replace('\'', "''"))
    }
}
