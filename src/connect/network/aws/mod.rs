//! AWS identities, and calls of services that speak JSON. `glue` is the schema registry.

pub(crate) mod glue;

use crate::network::expiring::{CredentialCache, with_renewal_error};
use crate::network::service_client::{HTTP_SCHEMES, ServiceClient};
use crate::network::tls::TlsCertificates;
use crate::options::{self, OptionReader, invalid, refused};
use eddyline_env::clock;
use eddyline_objects::{AwsKeys, AwsSignature, HttpResponse};
use eddyline_protocol::ConnectorSpec;
use eddyline_types::{Error, Result};
use reqwest::{Method, Url};
use serde_json::Value;
use std::time::Duration;

const REGION: &str = "aws.region";
const KEY_ID: &str = "aws.credentials.access_key_id";
/// Keys without an expiry are looked up again after half this time, because their file may change.
const PERMANENT_KEYS_MS: u64 = 600_000;
/// The exceptions for revoked or expired keys, which can come with status 400.
const REJECTED_KEYS: [&str; 3] =
    ["AccessDeniedException", "ExpiredTokenException", "UnrecognizedClientException"];

static TEMPORARY_KEYS: CredentialCache<AwsKeys> = CredentialCache::new();

/// Whether a connector would sign with the machine's credentials. Every [`AwsIdentity`] has a
/// region in its clause.
pub(crate) fn uses_machine_identity(spec: &ConnectorSpec) -> bool {
    [&spec.options, &spec.encode_options]
        .iter()
        .any(|options| options.contains_key(REGION) && !options.contains_key(KEY_ID))
}

#[derive(Clone, Debug, PartialEq)]
struct AssumedRole {
    arn: String,
    external_id: Option<String>,
    sts: Url,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AwsIdentity {
    pub region: String,
    /// `None` stands for the machine's.
    keys: Option<AwsKeys>,
    role: Option<AssumedRole>,
}

impl AwsIdentity {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let wanted = "a region such as 'eu-west-1'";
        let region = options.required(REGION, wanted)?;
        if region.is_empty()
            || !region.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
        {
            return Err(invalid(REGION, region, wanted));
        }
        let mut text = |name: &str| options.text(name).map(|value| value.trim().to_owned());
        let keys = match (
            text(KEY_ID),
            text("aws.credentials.secret_access_key"),
            text("aws.credentials.session_token"),
        ) {
            (Some(access_key_id), Some(secret_access_key), session_token) => {
                Some(AwsKeys { access_key_id, secret_access_key, session_token, expires_ms: None })
            }
            (None, None, None) => None,
            _ => {
                return Err(refused(format!(
                    "AWS credentials need both {KEY_ID} and aws.credentials.secret_access_key"
                )));
            }
        };
        let mut identity = AwsIdentity { region: region.to_owned(), keys, role: None };
        if let Some(arn) = text("aws.credentials.role.arn") {
            let external_id = text("aws.credentials.role.external_id");
            identity.role = Some(AssumedRole {
                arn,
                external_id,
                sts: identity.endpoint(options, "aws.sts.endpoint_url", "sts")?,
            });
        }
        Ok(identity)
    }

    /// The URL of a service, unless an option gives another.
    pub fn endpoint(
        &self,
        options: &mut OptionReader<'_>,
        option: &str,
        service: &str,
    ) -> Result<Url> {
        let suffix = if self.region.starts_with("cn-") { ".cn" } else { "" };
        let given = options.text(option).map_or_else(
            || format!("{service}.{}.amazonaws.com{suffix}", self.region),
            str::to_owned,
        );
        options::url(
            option,
            &if given.contains("://") { given } else { format!("https://{given}") },
            HTTP_SCHEMES,
        )
    }

    pub async fn keys(&self) -> Result<AwsKeys> {
        if let (Some(keys), None) = (&self.keys, &self.role) {
            return Ok(keys.clone());
        }
        let issue = async {
            let mut keys = if let Some(keys) = &self.keys {
                keys.clone()
            } else {
                AwsKeys::of_machine().await?
            };
            if let Some(role) = &self.role {
                keys = self.assume(role, &keys).await?;
            }
            let expiry =
                keys.expires_ms.unwrap_or_else(|| clock::system_millis() + PERMANENT_KEYS_MS);
            Ok((keys, expiry))
        };
        Ok(TEMPORARY_KEYS.get(format!("{self:?}"), Box::pin(issue)).await?.0)
    }

    /// Has temporary keys renewed early, because a service rejected them. Returns the error of the
    /// last renewal.
    pub fn invalidate_keys(&self) -> Option<Error> {
        TEMPORARY_KEYS.invalidate(&format!("{self:?}"))
    }

    async fn assume(&self, role: &AssumedRole, keys: &AwsKeys) -> Result<AwsKeys> {
        // MSK refuses to reauthenticate a connection under another session name.
        let pairs = [
            ("Action", "AssumeRole"),
            ("Version", "2011-06-15"),
            ("RoleArn", &role.arn),
            ("RoleSessionName", "eddyline"),
        ];
        let pairs =
            pairs.into_iter().chain(role.external_id.as_deref().map(|id| ("ExternalId", id)));
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let sts = AwsService::new("STS", self, &role.sts, Duration::from_secs(8))?;
        let response =
            sts.post(keys, &[("content-type", "application/x-www-form-urlencoded")], body).await?;
        let xml = String::from_utf8_lossy(&response.body);
        let element = |name: &str| {
            Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim().to_owned())
        };
        let issued = || {
            Some(AwsKeys {
                access_key_id: element("AccessKeyId")?,
                secret_access_key: element("SecretAccessKey")?,
                session_token: Some(element("SessionToken")?),
                expires_ms: Some(
                    chrono::DateTime::parse_from_rfc3339(&element("Expiration")?)
                        .ok()?
                        .timestamp_millis()
                        .try_into()
                        .ok()?,
                ),
            })
        };
        let reason = || {
            element("Message").map_or_else(
                || format!("status {}", response.status.as_u16()),
                |message| first_line(&message).to_owned(),
            )
        };
        issued().ok_or_else(|| {
            sts.client.error(format_args!("could not assume role {}: {}", role.arn, reason()))
        })
    }
}

/// After its first line, the message about a wrong signature repeats the request with its session
/// token.
fn first_line(message: &str) -> &str {
    message.lines().next().unwrap_or_default()
}

/// An exception of a service.
pub(crate) struct AwsException {
    /// Such as `ResourceNotFoundException`; empty if the service did not answer.
    pub name: String,
    pub error: Error,
}

impl From<Error> for AwsException {
    fn from(error: Error) -> Self {
        AwsException { name: String::new(), error }
    }
}

impl From<AwsException> for Error {
    fn from(exception: AwsException) -> Self {
        exception.error
    }
}

#[derive(Clone)]
pub(crate) struct AwsService {
    pub client: ServiceClient,
    identity: AwsIdentity,
    signing_name: String,
}

impl AwsService {
    pub fn new(name: &str, identity: &AwsIdentity, url: &Url, timeout: Duration) -> Result<Self> {
        let client = ServiceClient::new(name, url, &TlsCertificates::default(), timeout)?;
        Ok(AwsService { client, identity: identity.clone(), signing_name: name.to_lowercase() })
    }

    async fn post(
        &self,
        keys: &AwsKeys,
        headers: &[(&'static str, &str)],
        body: String,
    ) -> Result<HttpResponse> {
        let signature = AwsSignature::new(
            keys,
            &self.identity.region,
            &self.signing_name,
            clock::system_millis(),
        );
        let signed =
            signature.headers(&Method::POST, &self.client.url, headers, body.as_bytes())?;
        let request = self.client.request(Method::POST, &[], &[]).headers(signed);
        self.client.send(request.body(body)).await
    }

    /// Calls an operation such as `AWSGlue.GetSchemaVersion` with JSON.
    pub async fn call(&self, target: &str, body: String) -> Result<HttpResponse, AwsException> {
        let headers = [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", target)];
        let response = self.post(&self.identity.keys().await?, &headers, body).await?;
        if response.is_success() {
            return Ok(response);
        }
        let found: Value = response.json();
        let name = found["__type"]
            .as_str()
            .and_then(|name| name.rsplit('#').next())
            .unwrap_or_default()
            .to_owned();
        let is_rejected = response.status.as_u16() == 403 || REJECTED_KEYS.contains(&name.as_str());
        let renewal_error = if is_rejected { self.identity.invalidate_keys() } else { None };
        let message =
            first_line(found["message"].as_str().or(found["Message"].as_str()).unwrap_or_default());
        let reason = with_renewal_error(
            format!("status {} {name} {message}", response.status.as_u16()).trim_end(),
            renewal_error,
        );
        Err(AwsException { error: self.client.error(reason), name })
    }
}

/// The OAUTHBEARER token of MSK, which is a presigned URL, and its expiry. It expires with its keys
/// at the latest.
pub(crate) fn msk_token(keys: &AwsKeys, region: &str, now_ms: u64) -> (String, u64) {
    const SECONDS: u64 = 900;
    let signature = AwsSignature::new(keys, region, "kafka-cluster", now_ms);
    let url = signature.presigned(
        &format!("kafka.{region}.amazonaws.com"),
        "kafka-cluster:Connect",
        SECONDS,
    );
    let token = eddyline_formats::to_base64_url(format!("{url}&User-Agent=eddyline").as_bytes());
    let expiry = (now_ms / 1000 + SECONDS) * 1000;
    (token, keys.expires_ms.map_or(expiry, |own| own.min(expiry)))
}
