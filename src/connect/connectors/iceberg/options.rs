//! The options that name an Iceberg table, in RisingWave's spelling.

use crate::access::AccessPolicy;
use crate::network::tls::{TlsCertificates, TlsMode};
use crate::options::{OptionReader, invalid};
use eddyline_iceberg::{CatalogLocation, RestSettings, TableSettings};
use eddyline_objects::{AwsSigner, HttpClient, HttpSettings, url_options};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result, SqlState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Options, and their parameters in a store's URL.
const STORE_OPTIONS: [(&str, &str); 11] = [
    ("s3.endpoint", "endpoint"),
    ("s3.region", "region"),
    ("s3.access.key", "access_key_id"),
    ("s3.secret.key", "secret_access_key"),
    ("s3.session.token", "session_token"),
    ("s3.iam_role_arn", "role_arn"),
    ("gcs.credential", "credential"),
    ("gcs.endpoint_url", "endpoint"),
    ("azblob.account_name", "account_name"),
    ("azblob.account_key", "account_key"),
    ("azblob.endpoint_url", "endpoint"),
];

/// Without `access`, the options are only checked, and the settings open no file.
pub(super) fn table_settings(
    spec: &ConnectorSpec,
    options: &mut OptionReader<'_>,
    access: Option<&AccessPolicy>,
) -> Result<TableSettings> {
    if !spec.encode.is_empty() || !matches!(spec.format.as_str(), "" | "plain" | "upsert") {
        return Err(Error::user(
            SqlState::INVALID_PARAMETER_VALUE,
            "connector \"iceberg\" takes no FORMAT or ENCODE",
        )
        .with_hint("Use type = 'append-only' or 'upsert'."));
    }
    let mut parameters =
        BTreeMap::from_iter(STORE_OPTIONS.iter().filter_map(|(name, parameter)| {
            Some((parameter.to_string(), options.text(name)?.to_owned()))
        }));
    if !options.flag("s3.path.style.access", true)? {
        parameters.insert("virtual_host_style".into(), "true".into());
    }
    options.text("catalog.name");
    let is_rest = options
        .choice("catalog.type", &[("rest", true), ("storage", false)])?
        .unwrap_or(spec.options.contains_key("catalog.uri"));
    let catalog = if is_rest {
        CatalogLocation::Rest(rest_settings(options, &parameters, access)?)
    } else {
        CatalogLocation::Folder(folder(options, &mut parameters)?)
    };
    let access = access.cloned();
    let authorize = move |location: &str| {
        access
            .as_ref()
            .ok_or_else(|| Error::internal("the connector is not authorized"))?
            .check_location(location)
    };
    Ok(TableSettings { catalog, store_parameters: parameters, authorize: Arc::new(authorize) })
}

/// The levels of the namespace, and the table.
fn identifier(options: &mut OptionReader<'_>) -> Result<(Vec<String>, String)> {
    let mut table = options.required("table.name", "the name of the Iceberg table")?;
    let namespace = match table.rsplit_once('.').filter(|_| options.text("database.name").is_none())
    {
        Some((namespace, name)) => {
            table = name;
            namespace
        }
        None => options.required("database.name", "its namespace")?,
    };
    let quoted = namespace.strip_prefix('"').and_then(|name| name.strip_suffix('"'));
    let levels: Vec<&str> =
        quoted.map_or_else(|| namespace.split('.').collect(), |name| vec![name]);
    for (option, name) in
        levels.iter().map(|level| ("database.name", *level)).chain([("table.name", table)])
    {
        if name.trim_matches('.').is_empty() || name.contains('/') {
            return Err(invalid(option, name, "a name without a slash"));
        }
    }
    Ok((levels.into_iter().map(str::to_owned).collect(), table.to_owned()))
}

fn folder(
    options: &mut OptionReader<'_>,
    parameters: &mut BTreeMap<String, String>,
) -> Result<String> {
    let option = if options.text("path").is_some() { "path" } else { "warehouse.path" };
    let url = options
        .required(option, "the folder of the namespaces; or else set path or catalog.uri")?;
    let mut root = url.to_owned();
    if !url.contains(":/") {
        root = std::path::absolute(url)
            .map_err(|_| invalid(option, url, "a path"))?
            .display()
            .to_string();
    } else if let Some((location, _)) = url.split_once('?') {
        // They could send a connection's keys to another endpoint.
        if !parameters.is_empty() {
            return Err(invalid(
                option,
                url,
                "a URL without parameters, since other options configure the store",
            ));
        }
        *parameters = url_options(url)?;
        root = location.to_owned();
    }
    if option == "path" {
        return Ok(root);
    }
    let (namespace, table) = identifier(options)?;
    Ok(format!("{}/{}/{table}", root.trim_end_matches('/'), namespace.join("/")))
}

fn rest_settings(
    options: &mut OptionReader<'_>,
    store: &BTreeMap<String, String>,
    access: Option<&AccessPolicy>,
) -> Result<RestSettings> {
    let uri = options.required("catalog.uri", "the catalog's URL, without /v1")?;
    if !reqwest::Url::parse(uri).is_ok_and(|url| {
        matches!(url.scheme(), "http" | "https") && url.query().or(url.fragment()).is_none()
    }) {
        return Err(invalid("catalog.uri", uri, "an HTTP or HTTPS URL without parameters"));
    }
    let (namespace, table) = identifier(options)?;
    let headers =
        options.text("catalog.header").into_iter().flat_map(|all| all.split_terminator(';')).map(
            |header| {
                let (name, value) = header
                    .split_once('=')
                    .ok_or_else(|| invalid("catalog.header", header, "'name=value;name=value'"))?;
                Ok((name.trim().to_owned(), value.trim().to_owned()))
            },
        );
    let mut settings = RestSettings {
        uri: uri.trim_end_matches('/').to_owned(),
        warehouse: options.text("warehouse.path").map(str::to_owned),
        namespace,
        table,
        headers: headers.collect::<Result<_>>()?,
        vended_credentials: options.flag("vended_credentials", false)?,
        timeout: options.duration("timeout", Duration::from_secs(20))?,
        ..RestSettings::default()
    };
    let certificates = TlsCertificates::parse_for(options, uri.starts_with("https:"))?;
    if access.is_some() && certificates != TlsCertificates::default() {
        let tls = Some(certificates.config(TlsMode::VerifyFull)?);
        settings.client = Some(HttpClient::new(HttpSettings { tls, ..HttpSettings::default() })?);
    }
    // The options of the other ways to log in stay unread, and are refused.
    if options.flag("catalog.rest.sigv4_enabled", false)? {
        if store.contains_key("role_arn") {
            return Err(Error::unsupported(
                "s3.iam_role_arn is not supported with catalog.rest.sigv4_enabled",
            ));
        }
        let service = options.required("catalog.rest.signing_name", "'glue' or 's3tables'")?;
        let region = options
            .text("catalog.rest.signing_region")
            .map_or_else(|| options.required("s3.region", "the catalog's region"), Ok)?;
        if !store.contains_key("access_key_id") || !store.contains_key("secret_access_key") {
            access.map_or(Ok(()), |access| access.check_location("s3://catalog/"))?;
        }
        settings.signer = Some(AwsSigner::new(service, region, store));
    } else if let Some(credential) = options.text("catalog.credential") {
        settings.credential = Some(credential.to_owned());
        settings.token_uri = options.text("catalog.oauth2_server_uri").map(str::to_owned);
        settings.scope = options.text("catalog.scope").map(str::to_owned);
    } else {
        settings.token = options.text("catalog.token").map(str::to_owned);
    }
    Ok(settings)
}
