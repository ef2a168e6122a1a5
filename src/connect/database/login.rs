//! The address, credentials and TLS settings of a database server.

use crate::options::{OptionReader, invalid};
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::fmt::Display;
use std::time::Duration;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::ParsedCertificate;

/// For the connection, TLS and authentication together.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Several times the bundle of all public authorities.
const MAX_PEM_BYTES: u64 = 4 << 20;
const PEM_START: &str = "-----BEGIN";

/// The database product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseDialect {
    Postgres,
    MySql,
}

/// As libpq's `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TlsMode {
    Disabled,
    Preferred,
    Required,
    VerifyCa,
    VerifyFull,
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
    /// PEM text, or the path of a PEM file.
    root_certificates: Option<String>,
    /// The client certificate and its key, in the same forms.
    identity: Option<[String; 2]>,
    /// The response timeout.
    pub timeout: Duration,
}

impl DatabaseLogin {
    /// Parses the options. The option names for host, user and database differ between sources and sinks.
    pub fn parse(options: &mut OptionReader<'_>, dialect: DatabaseDialect, [host, user, database]: [&str; 3]) -> Result<Self> {
        let default_port = if dialect == DatabaseDialect::Postgres { 5432 } else { 3306 };
        let identity = match (options.text("ssl.cert"), options.text("ssl.key"), options.text("ssl.key.location")) {
            (None, None, None) => None,
            (Some(chain), ..) if chain.contains("PRIVATE KEY") => {
                return Err(invalid("ssl.cert", "...", "only certificates; the key belongs in ssl.key"));
            }
            (_, Some(key), _) if !key.contains(PEM_START) => {
                return Err(invalid("ssl.key", "...", "PEM text; ssl.key.location takes a path"));
            }
            (Some(certificate), Some(key), None) | (Some(certificate), None, Some(key)) => Some([certificate, key].map(str::to_owned)),
            _ => {
                return Err(Error::user(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "a client certificate needs ssl.cert, and either ssl.key or ssl.key.location",
                ));
            }
        };
        let login = DatabaseLogin {
            identity,
            host: options.required(host, "the server's name or address")?.to_owned(),
            port: options.parse("port", "a port number")?.unwrap_or(default_port),
            user: options.required(user, "the user to log in as")?.to_owned(),
            password: options.text("password").unwrap_or_default().to_owned(),
            database: options.required(database, "the name of the database")?.to_owned(),
            tls: options.choice("ssl.mode", &TLS_MODES)?.or(options.choice("ssl_mode", &TLS_MODES)?).unwrap_or(TlsMode::Preferred),
            root_certificates: options.text("ssl.root.cert").map(str::to_owned),
            timeout: options.duration("timeout", Duration::from_secs(60))?,
        };
        if login.timeout < Duration::from_secs(1) {
            return Err(invalid("timeout", options.text("timeout").unwrap_or_default(), "at least '1s'"));
        }
        if login.identity.is_some() && login.tls == TlsMode::Disabled {
            return Err(invalid("ssl.mode", "disabled", "a mode with TLS, for the client certificate"));
        }
        if login.root_certificates.is_some() && login.tls < TlsMode::VerifyCa {
            let error = Error::user(SqlState::INVALID_PARAMETER_VALUE, "option \"ssl.root.cert\" has no effect without verification");
            return Err(error.with_hint("Set ssl.mode = 'verify-full' or 'verify-ca'."));
        }
        if login.tls == TlsMode::VerifyCa && dialect == DatabaseDialect::MySql {
            // mysql_async 0.37 checks the name whenever it checks the chain.
            return Err(
                Error::unsupported("ssl.mode = 'verify-ca' is not supported for MySQL").with_hint("Use 'verify-full' or 'required'.")
            );
        }
        Ok(login)
    }

    /// The trusted certificate authorities as PEM; `None` means the public ones.
    pub fn root_certificates(&self) -> Result<Option<Vec<u8>>> {
        self.root_certificates.as_ref().map(|given| read_pem("ssl.root.cert", given)).transpose()
    }

    /// The client certificate chain and its private key, as PEM.
    pub fn identity(&self) -> Result<Option<[Vec<u8>; 2]>> {
        let Some([chain, key]) = &self.identity else { return Ok(None) };
        let [chain, key] = [read_pem("ssl.cert", chain)?, read_pem("ssl.key.location", key)?];
        // The errors of the libraries may quote the key.
        PrivateKeyDer::from_pem_slice(&key)
            .map_err(|_| invalid("ssl.key", "...", "an unencrypted private key in PEM, with its line breaks"))?;
        let is_valid = CertificateDer::from_pem_slice(&chain).is_ok_and(|first| ParsedCertificate::try_from(&first).is_ok());
        if is_valid { Ok(Some([chain, key])) } else { Err(invalid("ssl.cert", "...", "an X.509 version 3 certificate in PEM")) }
    }

    /// The error for a connection that cannot be made or is lost.
    pub fn unreachable(&self, reason: impl Display) -> Error {
        connection_failed(format!("connection to {}:{} failed: {reason}", self.host, self.port))
    }
}

fn read_pem(option: &str, given: &str) -> Result<Vec<u8>> {
    if let Some(start) = given.find(PEM_START) {
        return Ok(given[start..].lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into());
    }
    let is_small_file = std::fs::metadata(given).is_ok_and(|file| file.is_file() && file.len() <= MAX_PEM_BYTES);
    let pem = is_small_file.then(|| std::fs::read(given).ok()).flatten();
    // A byte order mark may precede the first line.
    let pem = pem.and_then(|mut pem| Some(pem.split_off(memchr::memmem::find(&pem, PEM_START.as_bytes())?)));
    pem.ok_or_else(|| invalid(option, given, "PEM text, or the path of a readable PEM file in UTF-8"))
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
