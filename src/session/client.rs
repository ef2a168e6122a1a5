//! Who a client is, and how it is connected.

use crate::identity::LoginProof;
use eddyline_system::ActivityTimes;

/// The database that always exists, and that REST serves by default.
pub const DATABASE: &str = eddyline_protocol::database::DEFAULT_DATABASE;

/// How a client is connected: a label of metrics and of `eddy_catalog.sessions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    Postgres,
    Http,
}

impl ClientProtocol {
    /// The metric label.
    pub fn name(self) -> &'static str {
        match self {
            ClientProtocol::Postgres => "pg",
            ClientProtocol::Http => "http",
        }
    }
}

/// A client's connection parameters.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// How it is connected.
    pub protocol: ClientProtocol,
    /// The user, already authenticated if that is required. The default is `root`.
    pub user: String,
    /// How the user was authenticated.
    pub proof: LoginProof,
    /// Database; one that does not exist gets 3D000.
    pub database: String,
    /// Peer address, for `eddy_catalog.sessions`.
    pub peer: String,
    /// Variables of the start-up message or of the request's `settings`, by lower-case name.
    pub settings: Vec<(String, String)>,
}

/// One connected client, as `eddy_catalog.sessions` shows it.
#[derive(Clone, Debug)]
pub struct SessionInfo {
    /// Number of the session: the process id of the cancel key.
    pub id: i32,
    /// `pg` or `http`.
    pub protocol: &'static str,
    /// User name.
    pub user: String,
    /// Database.
    pub database: String,
    /// Peer address.
    pub peer: String,
    /// Milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// When its transaction, statement and state began.
    pub times: ActivityTimes,
    /// Its `application_name`.
    pub application: String,
    /// `idle`, `active`, `idle in transaction`, `idle in transaction (aborted)`.
    pub state: &'static str,
    /// The statement that runs, or the last one.
    pub statement: String,
}

/// Identifies a session in a cancel request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CancelKey {
    /// Process id of BackendKeyData: the session's number, above 0.
    pub process_id: i32,
    /// Random.
    pub secret: i32,
}
