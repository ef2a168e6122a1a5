//! The cloud storage services, and the options of their URLs.

use crate::failure;
use crate::url::{invalid, url_options};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use eddyline_types::Result;
use opendal::Operator;
use opendal::services::{Azblob, Gcs, S3};
use std::collections::BTreeMap;

/// A cloud storage service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudService {
    /// Amazon S3 and compatible servers.
    S3,
    /// Azure Blob Storage.
    Azure,
    /// Google Cloud Storage.
    Gcs,
}

/// opendal's settings of a service.
type ServiceSettings = BTreeMap<&'static str, String>;

impl CloudService {
    /// The service of a URL; `None` for a local store.
    pub fn of(url: &str) -> Option<Self> {
        match url.split_once("://")?.0 {
            "s3" => Some(CloudService::S3),
            "azblob" => Some(CloudService::Azure),
            "gcs" => Some(CloudService::Gcs),
            _ => None,
        }
    }

    /// The URL options with which a store needs no identity of the machine, for hints.
    pub fn credential_options(self) -> &'static str {
        match self {
            CloudService::S3 => "access_key_id and secret_access_key",
            CloudService::Azure => "account_name with account_key or sas_token",
            CloudService::Gcs => "credential",
        }
    }

    /// Whether requests with these URL options never use the machine's identity.
    pub fn has_credentials(self, options: &BTreeMap<String, String>) -> bool {
        let has = |name: &str| options.get(name).is_some_and(|value| !value.is_empty());
        let has_key = match self {
            CloudService::S3 => has("access_key_id") && has("secret_access_key"),
            CloudService::Azure => has("account_name") && has("account_key") || has("sas_token"),
            CloudService::Gcs => has("credential"),
        };
        has_key || options.get("anonymous").is_some_and(|value| value == "true")
    }

    fn options(self) -> &'static [&'static str] {
        match self {
            CloudService::S3 => &[
                "region",
                "endpoint",
                "access_key_id",
                "secret_access_key",
                "session_token",
                "anonymous",
                "virtual_host_style",
                "role_arn",
                "external_id",
                "kms_key_id",
            ],
            CloudService::Azure => {
                &["account_name", "account_key", "sas_token", "endpoint", "anonymous"]
            }
            CloudService::Gcs => &["credential", "service_account", "endpoint", "anonymous"],
        }
    }

    /// An operator without layers.
    pub(crate) fn operator(self, url: &str) -> Result<Operator> {
        let settings = self
            .settings(url, |name| std::env::var(name).ok())?
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value));
        let operator = match self {
            CloudService::S3 => Operator::from_iter::<S3>(settings),
            CloudService::Azure => Operator::from_iter::<Azblob>(settings),
            CloudService::Gcs => Operator::from_iter::<Gcs>(settings),
        };
        operator.map_err(|error| failure::map("open", bucket_and_prefix(url).0, error))
    }

    fn settings(
        self,
        url: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<ServiceSettings> {
        let (bucket, prefix) = bucket_and_prefix(url);
        if bucket.is_empty() {
            return Err(invalid("the object store's URL names no bucket")
                .with_hint("Write s3://bucket/prefix?region=.."));
        }
        let bucket =
            (if self == CloudService::Azure { "container" } else { "bucket" }, bucket.to_owned());
        let mut settings = ServiceSettings::from([bucket, ("root", format!("/{prefix}"))]);
        for (name, value) in url_options(url)? {
            let Some(name) = self.options().iter().copied().find(|known| *known == name) else {
                return Err(invalid(format!(
                    "unknown option \"{name}\" in the object store's URL"
                ))
                .with_hint(format!(
                    "Known: {}. Write & inside a value as %26.",
                    self.options().join(", ")
                )));
            };
            match name {
                _ if value.is_empty() => None,
                "anonymous" => settings.insert("skip_signature", (value == "true").to_string()),
                "virtual_host_style" => {
                    settings.insert("enable_virtual_host_style", (value == "true").to_string())
                }
                "endpoint" => settings.insert(name, value.trim_end_matches('/').to_owned()),
                _ => settings.insert(name, value),
            };
        }
        match self {
            CloudService::S3 => complete_s3(&mut settings, variable)?,
            CloudService::Azure => complete_azure(&mut settings)?,
            CloudService::Gcs => complete_gcs(&mut settings)?,
        }
        Ok(settings)
    }
}

pub(crate) fn bucket_and_prefix(url: &str) -> (&str, &str) {
    let place =
        url.split_once("://").and_then(|(_, rest)| rest.split('?').next()).unwrap_or_default();
    place.split_once('/').unwrap_or((place, ""))
}

/// Whether a text stays within one label of a host name.
pub(crate) fn is_host_label(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

fn complete_s3(
    settings: &mut ServiceSettings,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<()> {
    let of_environment = ["AWS_REGION", "AWS_DEFAULT_REGION"]
        .into_iter()
        .filter_map(variable)
        .find(|region| !region.is_empty());
    settings.entry("region").or_insert(of_environment.unwrap_or_else(|| "us-east-1".into()));
    // The region is part of the host of the token service.
    if settings.contains_key("role_arn") && !is_host_label(&settings["region"]) {
        return Err(invalid("the region in the object store's URL is not valid")
            .with_hint("Use a name such as eu-west-1."));
    }
    if settings.contains_key("external_id") && !settings.contains_key("role_arn") {
        return Err(invalid("external_id in the object store's URL requires role_arn"));
    }
    if let Some(key) = settings.remove("kms_key_id") {
        settings.extend([
            ("server_side_encryption", "aws:kms".into()),
            ("server_side_encryption_aws_kms_key_id", key),
        ]);
    }
    Ok(())
}

fn complete_azure(settings: &mut ServiceSettings) -> Result<()> {
    if settings.get("account_key").is_some_and(|key| STANDARD.decode(key).is_err()) {
        return Err(invalid("account_key in the object store's URL is not valid base64"));
    }
    // The Azure portal shows tokens with the question mark.
    settings
        .entry("sas_token")
        .and_modify(|token| *token = token.trim().trim_start_matches('?').to_owned());
    match settings.get("account_name") {
        Some(account) if is_host_label(account) => {
            let endpoint = format!("https://{account}.blob.core.windows.net");
            settings.entry("endpoint").or_insert(endpoint);
            Ok(())
        }
        None if settings.contains_key("endpoint") && !settings.contains_key("account_key") => {
            Ok(())
        }
        _ => Err(invalid(
            "the object store's URL needs account_name, the name of the storage account",
        )),
    }
}

/// Accepts only a service account key: other kinds of credential make the client read files and
/// call URLs that they name.
fn complete_gcs(settings: &mut ServiceSettings) -> Result<()> {
    let Some(given) = settings.get("credential") else { return Ok(()) };
    let bytes = STANDARD
        .decode(given.split_whitespace().collect::<String>())
        .unwrap_or_else(|_| given.as_bytes().to_vec());
    let key: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if key["type"] != "service_account"
        || !key["private_key"].is_string()
        || !key["client_email"].is_string()
    {
        return Err(invalid("credential in the object store's URL is not a service account key")
            .with_hint("Give the JSON key file in base64."));
    }
    // Otherwise the client falls back to the machine's identity when the key fails.
    settings.extend(
        ["disable_vm_metadata", "disable_config_load"].map(|name| (name, true.to_string())),
    );
    settings.insert("credential", STANDARD.encode(key.to_string()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(url: &str) -> Result<ServiceSettings> {
        CloudService::of(url)
            .unwrap()
            .settings(url, |name| (name == "AWS_REGION").then(|| "eu-north-1".into()))
    }

    #[test]
    fn the_url_overrides_the_region_of_the_environment() {
        assert_eq!(settings("s3://b").unwrap()["region"], "eu-north-1");
        assert_eq!(settings("s3://b?region=us-west-2").unwrap()["region"], "us-west-2");
    }

    #[test]
    fn options_cannot_redirect_requests() {
        assert_eq!(
            settings("azblob://c?account_name=acme").unwrap()["endpoint"],
            "https://acme.blob.core.windows.net"
        );
        for url in [
            "azblob://c?account_name=localhost/",
            "s3://b?role_arn=r&region=localhost/&endpoint=http://localhost",
        ] {
            assert!(settings(url).is_err(), "{url}");
        }
    }

    #[test]
    fn a_gcs_credential_is_a_key_and_has_no_fallback() {
        let url = |kind: &str| {
            let key = serde_json::json!({ "type": kind, "private_key": "k", "client_email": "e" });
            format!("gcs://b?credential={}", STANDARD.encode(key.to_string()))
        };
        assert_eq!(settings(&url("service_account")).unwrap()["disable_vm_metadata"], "true");
        assert!(
            settings(&url("external_account")).is_err()
                && settings("gcs://b?credential=x").is_err()
        );
    }
}
