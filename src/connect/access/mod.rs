//! Access control for the local files and object stores that sources and sinks open with the
//! server's identity.

mod grants;
mod location;
mod secrets;

pub use grants::ConnectorOwner;
pub(crate) use location::{FileLocation, query_start};
pub use secrets::SecretVault;

use eddyline_objects::{CloudService, check_store_host, url_options};
use eddyline_protocol::connector::options;
use eddyline_types::{Error, Result, SqlState};
use std::path::{Component, Path, PathBuf};

/// System directories, denied unless `--file-roots` includes them.
const SYSTEM_DIRECTORIES: &[&str] =
    &["/boot", "/dev", "/etc", "/proc", "/run", "/sys", "/var/log", "/var/run"];

/// The size limit of inputs that are loaded whole: a schema with its imports, a key or certificate,
/// a registry response, a manifest.
pub(crate) const MAX_WHOLE_BYTES: u64 = 16 << 20;

/// The files and object stores that the server's settings allow connectors to use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessPolicy {
    /// Readable directories. If empty, everything except system directories and hidden files
    /// outside the temporary directory.
    pub file_roots: Vec<PathBuf>,
    /// Object store endpoints that non-superusers may use, in addition to those of the clouds.
    pub store_endpoints: Vec<String>,
    /// Whether a URL without credentials may use the machine's cloud identity.
    pub cloud_identity: bool,
    /// The connector's owner is a superuser. Only [`AccessPolicy::for_owner`] sets it.
    pub is_for_superuser: bool,
}

impl AccessPolicy {
    /// The policy for the locations that a connector learns of only while it runs.
    pub fn for_owner(&self, owner: ConnectorOwner<'_>) -> Self {
        AccessPolicy { is_for_superuser: owner.is_superuser(), ..self.clone() }
    }

    /// Checks such a location: an absolute path, or the URL of a store.
    pub(crate) fn check_location(&self, location: &str) -> Result<()> {
        match location.starts_with('/') {
            is_local if !self.is_for_superuser && (is_local || !has_own_credentials(location)?) => {
                Err(own_access_denied())
            }
            true => self.check_file(Path::new(location)),
            false => self.check_store(location, self.is_for_superuser),
        }
    }

    pub(crate) fn check_store(&self, url: &str, is_superuser: bool) -> Result<()> {
        check_store_host(url)?;
        let options = url_options(url)?;
        let option = |name: &str| options.get(name).filter(|value| !value.is_empty());
        if let Some(service) = CloudService::of(url)
            && !service.has_credentials(&options)
            && !self.cloud_identity
        {
            return Err(permission_denied(
                "a path without credentials would use the server's own identity in the cloud",
            )
            .with_hint(format!(
                "Give {}, or anonymous=true for a public bucket; --cloud-identity allows it.",
                service.credential_options()
            )));
        }
        let is_known = |endpoint: &str| {
            self.store_endpoints.iter().any(|known| {
                known.trim_end_matches('/').eq_ignore_ascii_case(endpoint.trim_end_matches('/'))
            })
        };
        match option("endpoint") {
            Some(endpoint) if !is_superuser && !is_known(endpoint) => {
                let endpoint = options::redacted("s3.endpoint_url", endpoint);
                Err(permission_denied(&format!(
                    "the object store {endpoint} is not among those that users may read"
                ))
                .with_hint("Add it to --store-endpoints to allow it for non-superusers."))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_files(&self, place: &FileLocation) -> Result<()> {
        let pattern = &place.pattern;
        let reached =
            resolved(&Path::new("/").join(pattern.exact.as_ref().unwrap_or(&pattern.folder)));
        self.check_resolved(&reached)?;
        if !self.file_roots.is_empty() {
            return Ok(());
        }
        if let Some(system) = SYSTEM_DIRECTORIES
            .iter()
            .find(|system| pattern.recursive && Path::new(system).starts_with(&reached))
        {
            return Err(system_file_error(system));
        }
        if pattern.exact.is_none() && pattern.names_hidden() { Err(hidden()) } else { Ok(()) }
    }

    /// Refuses a file or folder that is not allowed, or a link to one.
    pub(crate) fn check_file(&self, path: &Path) -> Result<()> {
        self.check_resolved(&resolved(
            &std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
        ))
    }

    /// Checks a file that is loaded whole. A missing file is reported later, by its reader.
    pub(crate) fn check_whole_file(&self, path: &Path) -> Result<()> {
        self.check_file(path)?;
        match std::fs::metadata(path) {
            Ok(file) if !file.is_file() && !file.is_dir() => Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("{} is not a regular file", path.display()),
            )),
            Ok(file) if file.len() > MAX_WHOLE_BYTES => {
                Err(too_large(format_args!("file {}", path.display())))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn check_resolved(&self, reached: &Path) -> Result<()> {
        if !self.file_roots.is_empty() {
            if self.file_roots.iter().any(|root| reached.starts_with(resolved(root))) {
                return Ok(());
            }
            return Err(permission_denied(&format!(
                "{} is in none of the folders that sources may read",
                reached.display()
            ))
            .with_hint("The server's --file-roots names them."));
        }
        if let Some(system) = SYSTEM_DIRECTORIES.iter().find(|system| reached.starts_with(system)) {
            return Err(system_file_error(system));
        }
        let is_hidden = reached
            .components()
            .any(|c| matches!(c, Component::Normal(n) if n.as_encoded_bytes().starts_with(b".")));
        if is_hidden && !reached.starts_with(resolved(&std::env::temp_dir())) {
            Err(hidden())
        } else {
            Ok(())
        }
    }
}

const ROOTS_HINT: &str =
    "Start the server with --file-roots and the folders that sources may read.";

fn system_file_error(folder: &str) -> Error {
    permission_denied(&format!(
        "sources may not read files of the system, such as those in {folder}"
    ))
    .with_hint(ROOTS_HINT)
}

fn hidden() -> Error {
    permission_denied("sources may not read hidden files").with_hint(ROOTS_HINT)
}

/// The error for an input above [`MAX_WHOLE_BYTES`].
pub(crate) fn too_large(what: impl std::fmt::Display) -> Error {
    Error::user(
        SqlState::OUT_OF_MEMORY,
        format!("{what} is larger than {} MiB", MAX_WHOLE_BYTES >> 20),
    )
}

pub(crate) fn own_access_denied() -> Error {
    permission_denied("permission denied to read or write files with the server's own access")
        .with_hint("This requires a superuser.")
}

pub(crate) fn has_own_credentials(url: &str) -> Result<bool> {
    let options = url_options(url)?;
    Ok(CloudService::of(url).is_some_and(|service| service.has_credentials(&options)))
}

pub(crate) fn permission_denied(message: &str) -> Error {
    Error::user(SqlState::INSUFFICIENT_PRIVILEGE, message)
}

/// Canonicalizes the existing prefix of a path and appends the rest, resolving `..` lexically.
fn resolved(path: &Path) -> PathBuf {
    let there = path
        .ancestors()
        .find_map(|known| Some((known.canonicalize().ok()?, path.strip_prefix(known).ok()?)));
    let (mut whole, rest) = there.unwrap_or((PathBuf::from("/"), path));
    for part in rest.components() {
        match part {
            Component::Normal(name) => whole.push(name),
            Component::ParentDir => drop(whole.pop()),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    whole
}
