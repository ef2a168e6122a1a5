//! Which store a URL names, and the layers around its operator.

use crate::durable::DurableDirectory;
use crate::remote::RemoteStorage;
use crate::service::{CloudService, bucket_and_prefix, is_host_label};
use crate::transport::TransportLayer;
use crate::{ObjectStorage, failure};
use eddyline_types::{Error, Result, SqlState};
use opendal::layers::{ConcurrentLimitLayer, RetryLayer, TimeoutLayer};
use opendal::{Operator, services};
use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

/// Requests in flight to a directory. More only queue up in the device.
const CONCURRENT_LOCAL_REQUESTS: usize = 64;
/// Requests in flight to a remote store. A key range has two column groups in each of 256 vnodes.
const CONCURRENT_REMOTE_REQUESTS: usize = 512;
/// For a request without a large body, and for each piece of a response.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// Opens the store that a URL names.
pub(crate) fn open(url: &str) -> Result<ObjectStorage> {
    if let Some(service) = CloudService::of(url) {
        return open_remote(service, url);
    }
    match url.split_once("://") {
        None => open_directory(url),
        Some(("fs" | "file", path)) => open_directory(path),
        Some(("memory", label)) => {
            let operator = Operator::new(services::Memory::default())
                .map_err(|e| failure::map("open", url, e))?;
            Ok(ObjectStorage::over(operator, label.trim_matches('/')))
        }
        Some((scheme, _)) => Err(invalid(format!("unknown object store scheme \"{scheme}\""))
            .with_hint(
                "Use a path, fs:///dir, memory://, s3://bucket/prefix, azblob://container/prefix \
                 or gcs://bucket/prefix.",
            )),
    }
}

fn open_directory(path: &str) -> Result<ObjectStorage> {
    if path.is_empty() {
        return Err(invalid("the object store's path is empty"));
    }
    let root =
        std::path::absolute(path).map_err(|e| failure::map_io("resolve", path.as_ref(), e))?;
    let directory = DurableDirectory::create(&root)?;
    let text =
        root.to_str().ok_or_else(|| invalid("the object store's path is not valid UTF-8"))?;
    let builder = services::Fs::default().root(text);
    let operator = Operator::new(builder).map_err(|e| failure::map("open", text, e))?;
    Ok(ObjectStorage {
        directory: Some(Arc::new(directory)),
        ..ObjectStorage::over(layered(operator), "")
    })
}

/// Opens the store that a URL names without preparing a local directory for writes.
pub(crate) fn open_to_read(url: &str) -> Result<ObjectStorage> {
    let path = match url.split_once("://") {
        None => url,
        Some(("fs" | "file", path)) => path,
        Some(_) => return open(url),
    };
    let operator = Operator::new(services::Fs::default().root(path))
        .map_err(|e| failure::map("open", path, e))?;
    Ok(ObjectStorage::over(layered(operator), ""))
}

fn open_remote(service: CloudService, url: &str) -> Result<ObjectStorage> {
    install_transport();
    let transport = TransportLayer::default();
    let operator = service
        .operator(url)?
        .layer(transport.clone())
        .layer(ConcurrentLimitLayer::new(CONCURRENT_REMOTE_REQUESTS));
    let remote = Some(Arc::new(RemoteStorage::new(operator.clone(), transport)));
    Ok(ObjectStorage {
        remote,
        ..ObjectStorage::over(with_retries(operator, TIMEOUT), bucket_and_prefix(url).0)
    })
}

fn layered(operator: Operator) -> Operator {
    with_retries(operator.layer(ConcurrentLimitLayer::new(CONCURRENT_LOCAL_REQUESTS)), TIMEOUT)
}

/// Timeout inside retry: a request that hangs is given up and tried again.
pub(crate) fn with_retries(operator: Operator, timeout: Duration) -> Operator {
    operator.layer(TimeoutLayer::new().with_timeout(timeout).with_io_timeout(timeout)).layer(
        RetryLayer::new()
            .with_max_times(4)
            .with_min_delay(Duration::from_millis(50))
            .with_max_delay(Duration::from_secs(5))
            .with_jitter(),
    )
}

/// opendal's HTTP transport is installed by whoever uses it, and asks for a process-wide TLS
/// provider. A program that has one keeps it.
pub(crate) fn install_transport() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        install_tls();
        opendal_http_transport_reqwest::install_default();
    });
}

/// Makes sure that HTTPS clients find a TLS provider.
pub fn install_tls() {
    // An error means that a provider is already installed.
    let _ = eddyline_env::crypto::provider().install_default();
}

/// Refuses an `s3://` URL whose region or bucket would change the host that requests go to.
pub fn check_store_host(url: &str) -> Result<()> {
    let Some(rest) = url.strip_prefix("s3://") else { return Ok(()) };
    let bucket = rest.split(['/', '?']).next().unwrap_or_default();
    let options = url_options(url)?;
    let endpoint = options
        .get("endpoint")
        .filter(|endpoint| !endpoint.is_empty())
        .map_or("s3.amazonaws.com", String::as_str);
    let host = endpoint.split_once("://").map_or(endpoint, |(_, host)| host);
    if host.to_ascii_lowercase().contains("amazonaws")
        && !options.get("region").is_none_or(|region| is_host_label(region))
    {
        return Err(invalid("the region in the object store's URL is not valid")
            .with_hint("Use a name such as eu-west-1."));
    }
    let is_in_host = options.get("virtual_host_style").is_some_and(|value| value == "true");
    // The client takes a bucket's name off the beginning of the host. That is meant for
    // `bucket.s3.region.amazonaws.com`.
    let is_cut_off = !is_in_host
        && host
            .strip_prefix(bucket)
            .is_some_and(|rest| rest.starts_with('.') && !rest.starts_with(".s3"));
    if bucket.contains(['@', '#', '\\']) || is_in_host && !is_host_label(bucket) || is_cut_off {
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
        let (name, value) = pair
            .split_once('=')
            .ok_or_else(|| invalid("an option of the object store's URL has no value"))?;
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

pub(crate) fn invalid(message: impl Into<String>) -> Error {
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
        assert!(
            ObjectStorage::open(
                "s3://bucket/prefix?region=eu-west-1&access_key_id=a&secret_access_key=b"
            )
            .is_ok()
        );
        assert!(
            !format!("{:?}", ObjectStorage::open("s3://bucket/?secret_access_key=hush").unwrap())
                .contains("hush")
        );
    }
}
