//! Which store a URL names, and the layers around its operator.

use crate::durable::DurableDirectory;
use crate::remote::RemoteStorage;
use crate::{ObjectStorage, failure};
use eddyline_types::{Error, Result, SqlState};
use opendal::layers::{ConcurrentLimitLayer, RetryLayer, TimeoutLayer};
use opendal::{Operator, services};
use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

/// Requests in flight per store. More only queue up in the device or run into the service's limits.
const CONCURRENT_REQUESTS: usize = 64;
/// For a request without a large body, and for each piece of a response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Opens the store that a URL names.
pub(crate) fn open(url: &str) -> Result<ObjectStorage> {
    match url.split_once("://") {
        None => open_directory(url),
        Some(("fs" | "file", path)) => open_directory(path),
        Some(("memory", label)) => {
            let operator = Operator::new(services::Memory::default()).map_err(|e| failure::map("open", url, e))?;
            Ok(ObjectStorage { operator, directory: None, remote: None, label: label.trim_matches('/').into(), faults: None })
        }
        Some(("s3", rest)) => open_s3(rest),
        Some((scheme, _)) => Err(invalid(format!("unknown object store scheme \"{scheme}\""))
            .with_hint("Use a path, fs:///dir, memory:// or s3://bucket/prefix.")),
    }
}

fn open_directory(path: &str) -> Result<ObjectStorage> {
    if path.is_empty() {
        return Err(invalid("the object store's path is empty"));
    }
    let root = std::path::absolute(path).map_err(|e| failure::map_io("resolve", path.as_ref(), e))?;
    let directory = DurableDirectory::create(&root)?;
    let text = root.to_str().ok_or_else(|| invalid("the object store's path is not valid UTF-8"))?;
    let builder = services::Fs::default().root(text);
    let operator = Operator::new(builder).map_err(|e| failure::map("open", text, e))?;
    Ok(ObjectStorage { operator: layered(operator), directory: Some(Arc::new(directory)), remote: None, label: "".into(), faults: None })
}

/// Opens the store that a URL names without preparing a local directory for writes.
pub(crate) fn open_to_read(url: &str) -> Result<ObjectStorage> {
    let path = match url.split_once("://") {
        None => url,
        Some(("fs" | "file", path)) => path,
        Some(_) => return open(url),
    };
    let operator = Operator::new(services::Fs::default().root(path)).map_err(|e| failure::map("open", path, e))?;
    Ok(ObjectStorage { operator: layered(operator), directory: None, remote: None, label: "".into(), faults: None })
}

fn open_s3(rest: &str) -> Result<ObjectStorage> {
    install_transport();
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    if bucket.is_empty() {
        return Err(invalid("the object store's URL names no bucket").with_hint("Write s3://bucket/prefix?region=.."));
    }
    let mut options = parse_query(query)?;
    let mut take = |name: &str| options.remove(name);
    let mut builder =
        services::S3::default().bucket(bucket).root(&format!("/{prefix}")).region(&take("region").unwrap_or("us-east-1".into()));
    if let Some(endpoint) = take("endpoint") {
        builder = builder.endpoint(&endpoint);
    }
    if let Some(key) = take("access_key_id") {
        builder = builder.access_key_id(&key);
    }
    if let Some(key) = take("secret_access_key") {
        builder = builder.secret_access_key(&key);
    }
    if let Some(token) = take("session_token") {
        builder = builder.session_token(&token);
    }
    if take("anonymous").is_some_and(|v| v == "true") {
        builder = builder.skip_signature();
    }
    if take("virtual_host_style").is_some_and(|v| v == "true") {
        builder = builder.enable_virtual_host_style();
    }
    if let Some(name) = options.keys().next() {
        return Err(invalid(format!("unknown option \"{name}\" in the object store's URL"))
            .with_hint("Known: region, endpoint, access_key_id, secret_access_key, session_token, anonymous, virtual_host_style."));
    }
    let operator = Operator::new(builder).map_err(|e| failure::map("open", bucket, e))?;
    let operator = operator.layer(ConcurrentLimitLayer::new(CONCURRENT_REQUESTS));
    let remote = Some(Arc::new(RemoteStorage::new(operator.clone(), None)));
    Ok(ObjectStorage { operator: with_retries(operator, TIMEOUT), directory: None, remote, label: bucket.into(), faults: None })
}

fn layered(operator: Operator) -> Operator {
    with_retries(operator.layer(ConcurrentLimitLayer::new(CONCURRENT_REQUESTS)), TIMEOUT)
}

/// Timeout inside retry: a request that hangs is given up and tried again.
pub(crate) fn with_retries(operator: Operator, timeout: Duration) -> Operator {
    operator.layer(TimeoutLayer::new().with_timeout(timeout).with_io_timeout(timeout)).layer(
        RetryLayer::new().with_max_times(4).with_min_delay(Duration::from_millis(50)).with_max_delay(Duration::from_secs(5)).with_jitter(),
    )
}

/// opendal's HTTP transport is installed by whoever uses it, and asks for a process-wide TLS provider. A program that has one keeps it.
fn install_transport() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        install_tls();
        opendal_http_transport_reqwest::install_default();
    });
}

/// Makes sure that HTTPS clients find a TLS provider.
pub fn install_tls() {
    // An error means that a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

/// Refuses an `s3://` URL whose region or bucket would change the host that requests go to.
pub fn check_store_host(url: &str) -> Result<()> {
    let Some(rest) = url.strip_prefix("s3://") else { return Ok(()) };
    let bucket = rest.split(['/', '?']).next().unwrap_or_default();
    let options = url_options(url)?;
    let is_label = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    let endpoint = options.get("endpoint").filter(|endpoint| !endpoint.is_empty()).map_or("s3.amazonaws.com", String::as_str);
    let host = endpoint.split_once("://").map_or(endpoint, |(_, host)| host);
    if host.to_ascii_lowercase().contains("amazonaws") && !options.get("region").is_none_or(|region| is_label(region)) {
        return Err(invalid("the region in the object store's URL is not valid").with_hint("Use a name such as eu-west-1."));
    }
    let is_in_host = options.get("virtual_host_style").is_some_and(|value| value == "true");
    // The client takes a bucket's name off the beginning of the host. That is meant for `bucket.s3.region.amazonaws.com`.
    let is_cut_off = !is_in_host && host.strip_prefix(bucket).is_some_and(|rest| rest.starts_with('.') && !rest.starts_with(".s3"));
    if bucket.contains(['@', '#', '\\']) || is_in_host && !is_label(bucket) || is_cut_off {
        return Err(invalid("the bucket in the object store's URL is not valid for its endpoint"));
    }
    Ok(())
}

/// The query parameters of a store URL.
pub fn url_options(url: &str) -> Result<BTreeMap<String, String>> {
    parse_query(url.split_once('?').map_or("", |(_, query)| query))
}

fn parse_query(query: &str) -> Result<BTreeMap<String, String>> {
    let mut options = BTreeMap::new();
    for pair in query.split('&').filter(|p| !p.is_empty()) {
        let (name, value) = pair.split_once('=').ok_or_else(|| invalid("an option of the object store's URL has no value"))?;
        options.insert(name.to_owned(), percent_decode(value)?);
    }
    Ok(options)
}

fn percent_decode(text: &str) -> Result<String> {
    let bad = || invalid("the object store's URL has an invalid percent escape");
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] == b'%' {
            let digits = text.get(at + 1..at + 3).ok_or_else(bad)?;
            out.push(u8::from_str_radix(digits, 16).map_err(|_| bad())?);
            at += 3;
        } else {
            out.push(bytes[at]);
            at += 1;
        }
    }
    String::from_utf8(out).map_err(|_| bad())
}

fn invalid(message: impl Into<String>) -> Error {
    Error::user(SqlState::INVALID_PARAMETER_VALUE, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_decoded_and_checked() {
        let options = parse_query("region=eu&secret_access_key=a%2Fb%2Bc").unwrap();
        assert_eq!(options["secret_access_key"], "a/b+c");
        assert!(parse_query("region").is_err());
        assert!(percent_decode("%2").is_err());
        assert!(percent_decode("%zz").is_err());
    }

    #[test]
    fn wrong_urls_say_what_is_wrong() {
        for (url, part) in [
            ("ftp://x", "unknown object store scheme"),
            ("s3:///p", "no bucket"),
            ("s3://b/p?regoin=x", "unknown option"),
            ("fs://", "empty"),
        ] {
            let error = ObjectStorage::open(url).unwrap_err();
            assert!(error.message().contains(part), "{url}: {error}");
            assert_eq!(error.sqlstate(), SqlState::INVALID_PARAMETER_VALUE);
        }
        assert!(ObjectStorage::open("s3://bucket/prefix?region=eu-west-1&access_key_id=a&secret_access_key=b").is_ok());
        assert!(!format!("{:?}", ObjectStorage::open("s3://bucket/?secret_access_key=hush").unwrap()).contains("hush"));
    }
}
