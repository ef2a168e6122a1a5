//! MongoDB's connection strings.

use crate::connectors::database::login::CONNECT_TIMEOUT;
use crate::connectors::database::login::DatabaseLogin;
use crate::network::tls::{TlsCertificates, TlsMode};
use crate::options::{OptionReader, invalid, percent_decoded, refused};
use eddyline_types::{Error, Result};
use std::collections::BTreeMap;
use std::time::Duration;

const URL: &str = "mongodb.url";
/// Parameters about writes and connection pools, which do not apply to a source. Atlas puts some of
/// them into every URL.
const INAPPLICABLE: [&str; 8] = [
    "retrywrites",
    "w",
    "journal",
    "wtimeoutms",
    "retryreads",
    "maxpoolsize",
    "minpoolsize",
    "maxidletimems",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MongoMechanism {
    ScramSha1,
    ScramSha256,
    X509,
}

/// What a URL has beyond a [`DatabaseLogin`].
#[derive(Clone)]
pub(crate) struct MongoAddress {
    pub(super) hosts: Vec<(String, u16)>,
    /// The only host names the others in DNS.
    pub(super) has_srv: bool,
    pub(super) is_direct: bool,
    pub(super) replica_set: Option<String>,
    pub(super) auth_source: Option<String>,
    /// The URL's path.
    pub(super) default_database: Option<String>,
    pub(super) mechanism: Option<MongoMechanism>,
    pub(super) application: String,
    /// How long a primary is looked for, and how long one member may take to answer.
    pub(super) selection_timeout: Duration,
    pub(super) connect_timeout: Duration,
}

pub(super) fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) =
        text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, "27017"));
    Some((
        Some(host.trim_matches(['[', ']']).to_lowercase()).filter(|host| !host.is_empty())?,
        port.parse().ok()?,
    ))
}

/// By their names in lower case.
pub(super) fn parameters(query: &str) -> BTreeMap<String, String> {
    form_urlencoded::parse(query.as_bytes())
        .map(|(name, value)| (name.to_lowercase(), value.into_owned()))
        .collect()
}

impl MongoAddress {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<(Self, DatabaseLogin)> {
        let wanted = "a URL such as 'mongodb://user:password@host:27017/database' or \
                      'mongodb+srv://...', with the password percent-encoded";
        let wrong = || invalid(URL, "...", wanted);
        let given = options.required(URL, wanted)?.trim();
        let (scheme, rest) = given
            .split_once("://")
            .filter(|(scheme, _)| matches!(*scheme, "mongodb" | "mongodb+srv"))
            .ok_or_else(wrong)?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = Some(rest.split_once('/').unwrap_or((rest, "")))
            .filter(|(_, path)| !path.contains('@'))
            .ok_or_else(wrong)?;
        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let has_srv = scheme.ends_with("srv");
        let mut given = parameters(query);
        let mut flag = |name: &str| {
            given.remove(name).map(|value| value.parse::<bool>().map_err(|_| wrong())).transpose()
        };
        let tls = match (
            flag("tls")?.or(flag("ssl")?).unwrap_or(has_srv),
            flag("tlsinsecure")?.or(flag("tlsallowinvalidcertificates")?),
            flag("tlsallowinvalidhostnames")?,
        ) {
            (false, ..) => TlsMode::Disabled,
            (_, Some(true), _) => TlsMode::Required,
            (_, _, Some(true)) => TlsMode::VerifyCa,
            _ => TlsMode::VerifyFull,
        };
        let is_direct = flag("directconnection")?.unwrap_or(false);
        // 0 stands for the default.
        let mut timeout = |name: &str| {
            let millis = given.remove(name).map(|value| value.parse::<u32>().map_err(|_| wrong()));
            Ok::<_, Error>(
                millis.transpose()?.filter(|of| *of > 0).map(|of| Duration::from_millis(of.into())),
            )
        };
        let socket_timeout =
            timeout("sockettimeoutms")?.map_or(60, |of| of.as_secs().clamp(1, 86_400));
        let address = MongoAddress {
            selection_timeout: timeout("serverselectiontimeoutms")?.unwrap_or_default(),
            connect_timeout: timeout("connecttimeoutms")?.unwrap_or(CONNECT_TIMEOUT),
            hosts: hosts
                .split(',')
                .map(host_and_port)
                .collect::<Option<_>>()
                .filter(|_| !has_srv || !hosts.contains([',', ':']))
                .ok_or_else(wrong)?,
            has_srv,
            is_direct,
            replica_set: given.remove("replicaset"),
            auth_source: given.remove("authsource"),
            default_database: Some(percent_decoded(path)).filter(|name| !name.is_empty()),
            application: given.remove("appname").unwrap_or_else(|| "eddyline".to_owned()),
            mechanism: match given.remove("authmechanism").as_deref() {
                None | Some("DEFAULT") => None,
                Some("SCRAM-SHA-1") => Some(MongoMechanism::ScramSha1),
                Some("SCRAM-SHA-256") => Some(MongoMechanism::ScramSha256),
                Some("MONGODB-X509") => Some(MongoMechanism::X509),
                Some(other) => {
                    return Err(Error::unsupported(format!(
                        "authMechanism {other} is not supported"
                    )));
                }
            },
        };
        given.retain(|name, value| {
            !INAPPLICABLE.contains(&name.as_str())
                && !(name == "readpreference" && value == "primary")
        });
        if let Some(name) = given.keys().next() {
            return Err(if name.contains('@') {
                wrong()
            } else {
                refused(format!("parameter \"{name}\" of option \"{URL}\" is not supported"))
            }
            .with_hint(
                "The source reads from the primary. The options timeout, ssl.root.cert, ssl.cert \
                 and ssl.key replace such parameters.",
            ));
        }
        let login = DatabaseLogin {
            host: address.hosts[0].0.clone(),
            port: address.hosts[0].1,
            user: options.text("username").map_or_else(|| percent_decoded(user), str::to_owned),
            password: options
                .text("password")
                .map_or_else(|| percent_decoded(password), str::to_owned),
            database: options
                .text("database.name")
                .or(address.default_database.as_deref().filter(|name| *name != "admin"))
                .unwrap_or_default()
                .to_owned(),
            tls,
            certificates: TlsCertificates::parse_for(options, tls != TlsMode::Disabled)?,
            timeout: options.timeout("timeout", socket_timeout)?,
        };
        Ok((address, login))
    }
}
