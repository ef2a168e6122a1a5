//! Access control for the local files and object stores that sources and sinks open with the
//! server's identity.

use crate::file::FileLocation;
use crate::grants::ConnectorOwner;
use eddyline_objects::{CloudService, check_store_host, url_options};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::connector::options::{self, OptionType};
use eddyline_types::{Error, Result, SqlState};
use std::path::{Component, Path, PathBuf};

/// System directories, denied unless `--file-roots` includes them.
const SYSTEM_DIRECTORIES: &[&str] =
    &["/boot", "/dev", "/etc", "/proc", "/run", "/sys", "/var/log", "/var/run"];

/// The system's public certificate authorities, which any connector may trust.
const TRUST_STORES: &[&str] =
    &["/etc/ssl/certs", "/etc/ssl/cert.pem", "/etc/pki/tls/certs", "/etc/pki/ca-trust/extracted"];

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
    /// Rejects a connector that names a file or store that its owner may not access. `revealed` is
    /// `declared` with its secrets decrypted.
    pub fn authorize(
        &self,
        declared: &ConnectorSpec,
        revealed: &ConnectorSpec,
        owner: ConnectorOwner<'_>,
    ) -> Result<()> {
        if !owner.is_superuser() {
            check_own_credentials(revealed)?;
        }
        if crate::aws::uses_machine_identity(revealed)
            && !(owner.is_superuser() && self.cloud_identity)
        {
            return Err(permission_denied(
                "a connector without AWS credentials would use the server's own identity in the \
                 cloud",
            )
            .with_hint(
                "Give aws.credentials.access_key_id and aws.credentials.secret_access_key; \
                 --cloud-identity allows it for superusers.",
            ));
        }
        self.check(revealed, owner.is_superuser())?;
        for (option, path) in named_files(revealed) {
            let is_authority = options::find(option)
                .is_some_and(|declared| declared.routing != options::CredentialRouting::None);
            if is_authority && is_trust_store(&path) {
                continue;
            }
            if !owner.is_superuser() && !owner.is_file_granted(declared, option) {
                return Err(permission_denied(&format!(
                    "permission denied to read the file of option \"{option}\" with the server's \
                     own access"
                ))
                .with_hint("Use a superuser, or a connection that a superuser owns."));
            }
            self.check_whole_file(&path)?;
        }
        // A schema may import further files.
        match (revealed.encode.as_str(), revealed.encode_options.get("schema.location")) {
            ("protobuf", Some(location)) => {
                crate::messages::read_schema("PROTOBUF", location, &|path| {
                    self.check_whole_file(path)
                })
                .map(drop)
            }
            _ => Ok(()),
        }
    }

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

    /// Rejects a source or sink whose path is not allowed.
    fn check(&self, spec: &ConnectorSpec, is_superuser: bool) -> Result<()> {
        let Some(place) = crate::connectors::place(spec)? else { return Ok(()) };
        if place.store_url.starts_with("fs:") {
            return self.check_files(&place);
        }
        self.check_store(&place.store_url, is_superuser)
    }

    fn check_store(&self, url: &str, is_superuser: bool) -> Result<()> {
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

    fn check_files(&self, place: &FileLocation) -> Result<()> {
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
    fn check_whole_file(&self, path: &Path) -> Result<()> {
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

/// Whether a path is in a system trust store, or is librdkafka's keyword for one.
fn is_trust_store(path: &Path) -> bool {
    let is_plain = path.components().all(|part| part != Component::ParentDir);
    path == Path::new("probe")
        || is_plain && TRUST_STORES.iter().any(|store| path.starts_with(store))
}

/// The files that options name, by option. A certificate may be given as text instead.
fn named_files(spec: &ConnectorSpec) -> Vec<(&str, PathBuf)> {
    let is_file =
        |name: &str| options::find(name).is_some_and(|option| option.value == OptionType::File);
    let given = spec.options.iter().chain(&spec.encode_options).filter(|(name, _)| is_file(name));
    let mut files: Vec<(&str, String)> =
        given.map(|(name, path)| (name.as_str(), path.clone())).collect();
    files
        .extend(crate::database::sink::jdbc_root_certificates(spec).map(|path| ("jdbc.url", path)));
    files.retain(|(name, path)| {
        !path.is_empty()
            && !(matches!(*name, "ssl.root.cert" | "ssl.cert" | "jdbc.url")
                && path.contains("-----BEGIN"))
    });
    let path_of = |name: &str, path: &str| {
        PathBuf::from(
            path.strip_prefix("file://").filter(|_| name == "schema.location").unwrap_or(path),
        )
    };
    files.into_iter().map(|(name, path)| (name, path_of(name, &path))).collect()
}

/// Requires explicit credentials: only superusers may use local files or the server's cloud
/// identity.
fn check_own_credentials(spec: &ConnectorSpec) -> Result<()> {
    match crate::connectors::place(spec)? {
        Some(place) if !has_own_credentials(&place.store_url)? => Err(own_access_denied()),
        _ => Ok(()),
    }
}

fn own_access_denied() -> Error {
    permission_denied("permission denied to read or write files with the server's own access")
        .with_hint("This requires a superuser.")
}

fn has_own_credentials(url: &str) -> Result<bool> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &str) -> ConnectorSpec {
        ConnectorSpec {
            connector: "file".into(),
            options: [("path".to_owned(), path.to_owned())].into(),
            ..ConnectorSpec::default()
        }
    }

    fn may(access: &AccessPolicy, path: &str) -> bool {
        access.check(&source(path), true).is_ok()
    }

    #[test]
    fn what_is_the_systems_is_not_for_sql() {
        let access = AccessPolicy::default();
        let dir = tempfile::tempdir().expect("a directory");
        std::os::unix::fs::symlink("/etc", dir.path().join("link")).expect("a link");
        let below = |name: &str| dir.path().join(name).display().to_string();
        for path in ["/data/*.csv", "/srv/a/b.csv", "fs:///data/", &below("a.csv"), &below("*.csv")]
        {
            assert!(may(&access, path), "{path}");
        }
        for path in [
            "/etc/passwd",
            "fs:///etc/passwd",
            "/data/../etc/passwd",
            "/e*/passwd",
            "/**/passwd",
            "/{etc,x}/passwd",
            "/proc/self/environ",
            "/home/ann/.ssh/id_rsa",
            "/home/ann/{.ssh,x}/id_rsa",
            "/home/*/\\.ssh/id_rsa",
            &below("link/passwd"),
            &below("link/*"),
            "../../../../../../../../../../etc/passwd",
        ] {
            assert!(!may(&access, path), "{path}");
        }
    }

    #[test]
    fn roots_are_all_that_is_open() {
        let dir = tempfile::tempdir().expect("a directory");
        let below = |name: &str| dir.path().join(name).display().to_string();
        std::fs::create_dir(below("in")).expect("a folder");
        std::os::unix::fs::symlink("/etc", below("in/link")).expect("a link");
        let access = AccessPolicy {
            file_roots: vec![below("in").into(), "/etc/ssl".into()],
            ..AccessPolicy::default()
        };
        for path in [&below("in/a.csv"), &below("in/**/*.csv"), &below("in/"), "/etc/ssl/x.csv"] {
            assert!(may(&access, path), "{path}");
        }
        for path in [
            &below("a.csv"),
            &below("*/a.csv"),
            &below("in/../a.csv"),
            &below("in/link/passwd"),
            &below("inside/a"),
            "/etc/passwd",
        ] {
            assert!(!may(&access, path), "{path}");
        }
    }

    #[test]
    fn object_stores_need_a_key_and_others_a_known_endpoint() {
        let own = "access_key_id=a&secret_access_key=b";
        let access = AccessPolicy {
            store_endpoints: vec!["http://minio:9000/".into()],
            ..AccessPolicy::default()
        };
        let may = |access: &AccessPolicy, options: &str, is_superuser| {
            access.check(&source(&format!("s3://b/x.csv?{options}")), is_superuser).is_ok()
        };
        assert!(
            !may(&access, "region=a", true)
                && !may(&access, "access_key_id=&secret_access_key=", true)
        );
        assert!(may(
            &AccessPolicy { cloud_identity: true, ..AccessPolicy::default() },
            "region=a",
            true
        ));
        assert!(may(&access, "anonymous=true", false) && may(&access, own, false));
        assert!(may(&access, &format!("{own}&endpoint=http%3A%2F%2Fminio:9000"), false));
        assert!(!may(&access, &format!("{own}&endpoint=http://169.254.169.254"), false));
        assert!(may(&access, &format!("{own}&endpoint=http://169.254.169.254"), true));
    }
}
