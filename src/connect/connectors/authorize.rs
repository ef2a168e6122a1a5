//! Checks the files, stores and identities that a connector's options name.

use crate::access::{
    AccessPolicy, ConnectorOwner, has_own_credentials, own_access_denied, permission_denied,
};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::connector::options::{self, OptionType};
use eddyline_types::Result;
use std::path::{Component, Path, PathBuf};

/// The system's public certificate authorities, which any connector may trust.
const TRUST_STORES: &[&str] =
    &["/etc/ssl/certs", "/etc/ssl/cert.pem", "/etc/pki/tls/certs", "/etc/pki/ca-trust/extracted"];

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
        if crate::network::aws::uses_machine_identity(revealed)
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

    /// Rejects a source or sink whose path is not allowed.
    fn check(&self, spec: &ConnectorSpec, is_superuser: bool) -> Result<()> {
        let Some(place) = crate::connectors::place(spec)? else { return Ok(()) };
        if place.store_url.starts_with("fs:") {
            return self.check_files(&place);
        }
        self.check_store(&place.store_url, is_superuser)
    }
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
    files.extend(
        crate::connectors::database::sink::jdbc_root_certificates(spec)
            .map(|path| ("jdbc.url", path)),
    );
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
