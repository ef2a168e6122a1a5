//! Catalogs, which know a table's current metadata and replace it atomically. Both take the REST
//! protocol's updates.

pub(crate) mod folder;
mod http;
pub(crate) mod rest;

use eddyline_types::{Error, ErrorKind, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How to reach a table.
#[derive(Clone)]
pub struct TableSettings {
    pub catalog: CatalogLocation,
    /// The parameters of the object store's URL.
    pub store_parameters: BTreeMap<String, String>,
    /// Checks a local path or the URL of a store before it is used.
    pub authorize: Arc<dyn Fn(&str) -> Result<()> + Send + Sync>,
}

/// Where a table is registered.
#[derive(Clone)]
pub enum CatalogLocation {
    /// The table's folder, or one of its metadata files.
    Folder(String),
    Rest(RestSettings),
}

/// A table in a REST catalog.
#[derive(Clone, Default)]
pub struct RestSettings {
    pub uri: String,
    pub warehouse: Option<String>,
    pub namespace: Vec<String>,
    pub table: String,
    pub headers: Vec<(String, String)>,
    /// OAuth: `client_id:client_secret`, or the secret alone.
    pub credential: Option<String>,
    pub token_uri: Option<String>,
    pub scope: Option<String>,
    pub token: Option<String>,
    pub signer: Option<eddyline_objects::AwsSigner>,
    /// Asks the catalog for credentials to the table's files.
    pub vended_credentials: bool,
    pub timeout: std::time::Duration,
    /// For certificates of its own.
    pub client: Option<eddyline_objects::HttpClient>,
}

pub(crate) fn conflict(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Conflict, SqlState::SERIALIZATION_FAILURE, message)
}
