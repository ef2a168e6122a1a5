//! A connection to MySQL, with timeouts and our errors.

use crate::connectors::database::login::{
    CONNECT_TIMEOUT, DatabaseLogin, TlsMode, connection_failed,
};
use crate::connectors::database::{TextRows, first};
use eddyline_env::clock;
use eddyline_types::{Error, Result, SqlState};
use mysql_async::prelude::Queryable;
use mysql_async::{ClientIdentity, Conn, DriverError, OptsBuilder, Row, SslOpts, Value};
use std::time::Duration;

/// ER_SOURCE_FATAL_ERROR_READING_BINLOG.
const BINLOG_UNREADABLE: u16 = 1236;
/// Strict mode makes a target reject values instead of truncating them. A long `net_write_timeout`
/// tolerates backpressure. The rest are settings whose global value could change a result.
const SESSION: &str = "SET NAMES utf8mb4, time_zone = '+00:00', autocommit = 1, net_write_timeout = 86400, \
     sql_mode = 'STRICT_ALL_TABLES,NO_BACKSLASH_ESCAPES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION', \
     sql_select_limit = 18446744073709551615, sql_big_selects = 1, sql_safe_updates = 0, \
     sql_auto_is_null = 0, completion_type = 0";

/// A MySQL connection and its response timeout.
pub(crate) struct MySqlClient {
    pub(super) connection: Conn,
    pub(super) timeout: Duration,
    pub is_mariadb: bool,
}

/// Converts a client error. Server errors keep their SQLSTATE.
pub(super) fn convert(error: mysql_async::Error) -> Error {
    match error {
        mysql_async::Error::Server(error) => {
            let state = match error.code {
                // Access denied, to a database, table, column or command.
                1044 | 1142 | 1143 | 1227 => SqlState::INSUFFICIENT_PRIVILEGE,
                1451 | 1452 => SqlState::FOREIGN_KEY_VIOLATION,
                // Lock wait timeout.
                1205 => SqlState("55P03"),
                // Data errors without an SQLSTATE class of their own: truncation, missing default,
                // invalid string, CHECK.
                1265 | 1364 | 1366 | 3819 => SqlState::DATA_EXCEPTION,
                // The same code says that another replica has our server ID, or that the server is
                // stopping.
                BINLOG_UNREADABLE
                    if ["purged", "not in the master's binlog"]
                        .iter()
                        .any(|part| error.message.contains(part)) =>
                {
                    return crate::connectors::database::cdc::contract::gap(error.message);
                }
                BINLOG_UNREADABLE if !error.message.contains("same server_") => {
                    SqlState::PROTOCOL_VIOLATION
                }
                _ => SqlState::of_code(&error.state),
            };
            Error::user(state, format!("MySQL: {}", error.message))
        }
        other => connection_failed(format!("the connection to MySQL was lost: {other}")),
    }
}

/// Awaits a response, up to the timeout.
pub(super) async fn with_timeout<T>(
    timeout: Duration,
    answer: impl Future<Output = mysql_async::Result<T>>,
) -> Result<T> {
    let late = || {
        connection_failed(format!(
            "the connection to MySQL was lost: no answer for {} s",
            timeout.as_secs()
        ))
    };
    clock::timeout(timeout, answer).await.ok_or_else(late)?.map_err(convert)
}

/// A value of the text protocol.
pub(super) fn bytes(row: &Row, at: usize) -> Option<&[u8]> {
    match row.as_ref(at) {
        Some(Value::Bytes(bytes)) => Some(bytes),
        _ => None,
    }
}

impl MySqlClient {
    pub async fn connect(login: &DatabaseLogin) -> Result<Self> {
        // The library uses the process's default TLS provider, which may already be installed.
        let _ = eddyline_env::crypto::provider().install_default();
        let roots = login.certificates.root_certificates()?;
        let tls = SslOpts::default()
            .with_client_identity(
                login
                    .certificates
                    .identity()?
                    .map(|[chain, key]| ClientIdentity::new(chain.into(), key.into())),
            )
            .with_disable_built_in_roots(roots.is_some())
            .with_root_certs(roots.into_iter().map(Into::into).collect())
            .with_danger_accept_invalid_certs(login.tls < TlsMode::VerifyFull);
        let options = OptsBuilder::default()
            .ip_or_hostname(&login.host)
            .tcp_port(login.port)
            .user(Some(&login.user))
            .pass(Some(&login.password))
            .db_name(Some(&login.database))
            .prefer_socket(false)
            .max_allowed_packet(Some(1 << 30))
            .tcp_keepalive(Some(Duration::from_secs(30)))
            .setup(vec![SESSION]);
        let connecting = async {
            match Conn::new(
                options.clone().ssl_opts((login.tls != TlsMode::Disabled).then_some(tls)),
            )
            .await
            {
                Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer))
                    if login.tls == TlsMode::Preferred =>
                {
                    Conn::new(options).await
                }
                other => other,
            }
        };
        match clock::timeout(CONNECT_TIMEOUT, connecting).await {
            Some(Ok(connection)) => {
                let mut client =
                    MySqlClient { connection, timeout: login.timeout, is_mariadb: false };
                client.is_mariadb =
                    first(&client.query("SELECT version()").await?, 0).contains("MariaDB");
                Ok(client)
            }
            Some(Err(error @ mysql_async::Error::Server(_))) => Err(convert(error)),
            // For an unknown user the server names a random plugin, to prevent user enumeration.
            Some(Err(mysql_async::Error::Driver(DriverError::UnknownAuthPlugin { name }))) => {
                Err(Error::user(
                    SqlState::of_code("28000"),
                    format!(
                        "MySQL: user '{}' does not exist, or its authentication plugin {name} is \
                         not supported",
                        login.user
                    ),
                ))
            }
            Some(Err(error)) => Err(login.unreachable(error)),
            None => Err(login.unreachable("timeout")),
        }
    }

    /// Runs one statement.
    pub async fn query(&mut self, sql: &str) -> Result<TextRows> {
        let rows: Vec<Row> = with_timeout(self.timeout, self.connection.query(sql)).await?;
        let texts = |row: &Row| {
            (0..row.len())
                .map(|at| bytes(row, at).map(|text| String::from_utf8_lossy(text).into_owned()))
                .collect()
        };
        Ok(rows.iter().map(texts).collect())
    }
}
