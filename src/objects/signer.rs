//! AWS Signature Version 4 for services other than S3. opendal's signer presigns only with an
//! unsigned payload, which MSK refuses.

use eddyline_env::clock;
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use reqsign_aws_v4::{Credential, DefaultCredentialProvider};
use reqsign_core::hash::{hex_hmac_sha256, hex_sha256, hmac_sha256};
use reqsign_core::{Context, OsEnv, ProvideCredential};
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Method, Url};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The machine's keys are looked up again after this long, or half of what is left of their life.
const MACHINE_KEYS_MS: u64 = 300_000;

/// The keys of an AWS identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwsKeys {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub session_token: Option<String>,
    /// In Unix milliseconds.
    pub expires_ms: Option<u64>,
}

fn machine_context() -> Context {
    crate::url::install_transport();
    let context =
        Context::new().with_file_read(reqsign_file_read_tokio::TokioFileRead).with_env(OsEnv);
    context.with_http_send(opendal::HttpTransporter::default())
}

impl AwsKeys {
    /// From the environment, a profile, a web identity or the instance, as AWS's SDKs look them up.
    pub async fn of_machine() -> Result<Self> {
        let found = DefaultCredentialProvider::new().provide_credential(&machine_context()).await;
        let found = found.map_err(|error| {
            Error::unavailable(format!("could not load the machine's AWS credentials: {error}"))
        })?;
        let Credential { access_key_id, secret_access_key, session_token, expires_in } =
            found.ok_or_else(|| Error::unavailable("the machine has no AWS credentials"))?;
        Ok(AwsKeys {
            access_key_id,
            secret_access_key,
            session_token,
            expires_ms: expires_in.map(|at| at.as_second().max(0) as u64 * 1000),
        })
    }
}

/// Percent-encodes all but the unreserved characters and those of `kept`.
fn escaped(text: &str, kept: &[u8]) -> String {
    let escape = |byte: u8| {
        let is_plain =
            byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) || kept.contains(&byte);
        if is_plain { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    text.bytes().map(escape).collect()
}

fn canonical_query<'q>(pairs: impl Iterator<Item = (Cow<'q, str>, Cow<'q, str>)>) -> String {
    let mut pairs =
        Vec::from_iter(pairs.map(|(name, value)| (escaped(&name, b""), escaped(&value, b""))));
    pairs.sort_unstable();
    Vec::from_iter(pairs.iter().map(|(name, value)| format!("{name}={value}"))).join("&")
}

/// Signs for one service at one time.
pub struct AwsSignature<'a> {
    keys: &'a AwsKeys,
    time: String,
    scope: String,
}

impl<'a> AwsSignature<'a> {
    pub fn new(keys: &'a AwsKeys, region: &str, service: &str, now_ms: u64) -> Self {
        let time = chrono::DateTime::from_timestamp_millis(now_ms as i64).unwrap_or_default();
        let time = time.format("%Y%m%dT%H%M%SZ").to_string();
        AwsSignature {
            keys,
            scope: format!("{}/{region}/{service}/aws4_request", &time[..8]),
            time,
        }
    }

    fn credential(&self) -> String {
        format!("{}/{}", self.keys.access_key_id, self.scope)
    }

    fn sign(&self, canonical_request: &str) -> String {
        let digest = hex_sha256(canonical_request.as_bytes());
        let text = format!("{ALGORITHM}\n{}\n{}\n{digest}", self.time, self.scope);
        let secret = format!("AWS4{}", self.keys.secret_access_key).into_bytes();
        let key =
            self.scope.split('/').fold(secret, |key, part| hmac_sha256(&key, part.as_bytes()));
        hex_hmac_sha256(&key, text.as_bytes())
    }

    /// All headers of a request. The names of `given` are in lower case.
    pub fn headers(
        &self,
        method: &Method,
        url: &Url,
        given: &[(&'static str, &str)],
        body: &[u8],
    ) -> Result<HeaderMap> {
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let host = format!("{}{port}", url.host_str().unwrap_or_default());
        let mut headers = BTreeMap::from([("host", host), ("x-amz-date", self.time.clone())]);
        headers.extend(given.iter().map(|(name, value)| (*name, (*value).to_owned())));
        headers
            .extend(self.keys.session_token.clone().map(|token| ("x-amz-security-token", token)));
        let names = Vec::from_iter(headers.keys().copied()).join(";");
        let lines: String =
            headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        // Unlike S3, these services escape the path a second time.
        let path = escaped(url.path(), b"/");
        let query = canonical_query(url.query_pairs());
        let signature = self
            .sign(&format!("{method}\n{path}\n{query}\n{lines}\n{names}\n{}", hex_sha256(body)));
        let credential = self.credential();
        headers.insert(
            "authorization",
            format!(
                "{ALGORITHM} Credential={credential}, SignedHeaders={names}, Signature={signature}"
            ),
        );
        let mut all = HeaderMap::new();
        for (name, value) in headers {
            let invalid = |_| {
                Error::unavailable(format!(
                    "cannot sign a request to AWS: header {name} is not valid"
                ))
            };
            all.insert(name, HeaderValue::try_from(value).map_err(invalid)?);
        }
        Ok(all)
    }

    /// The URL of a GET of a host's root that anyone may send for so many seconds.
    pub fn presigned(&self, host: &str, action: &str, seconds: u64) -> String {
        let credential = self.credential();
        let seconds = seconds.to_string();
        let pairs = [
            ("Action", action),
            ("X-Amz-Algorithm", ALGORITHM),
            ("X-Amz-Credential", &credential),
            ("X-Amz-Date", &self.time),
            ("X-Amz-Expires", &seconds),
            ("X-Amz-SignedHeaders", "host"),
        ];
        let token = self.keys.session_token.as_deref().map(|token| ("X-Amz-Security-Token", token));
        let pairs = pairs.into_iter().chain(token);
        let written = pairs.clone().map(|(name, value)| format!("{name}={}", escaped(value, b"")));
        let written = Vec::from_iter(written).join("&");
        let query = canonical_query(pairs.map(|(name, value)| (name.into(), value.into())));
        let signature =
            self.sign(&format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", hex_sha256(b"")));
        format!("https://{host}/?{written}&X-Amz-Signature={signature}")
    }
}

/// Signs requests to one service.
#[derive(Clone)]
pub struct AwsSigner {
    service: String,
    region: String,
    /// With the time in Unix milliseconds at which the machine's are looked up again.
    keys: Arc<Mutex<Option<(AwsKeys, u64)>>>,
}

impl AwsSigner {
    /// With the keys among the parameters of an S3 URL, or else with the machine's identity.
    pub fn new(service: &str, region: &str, parameters: &BTreeMap<String, String>) -> Self {
        let given = || {
            Some(AwsKeys {
                access_key_id: parameters.get("access_key_id")?.clone(),
                secret_access_key: parameters.get("secret_access_key")?.clone(),
                session_token: parameters.get("session_token").cloned(),
                expires_ms: None,
            })
        };
        let keys = Arc::new(Mutex::new(given().map(|keys| (keys, u64::MAX))));
        AwsSigner { service: service.to_owned(), region: region.to_owned(), keys }
    }

    async fn keys(&self, now_ms: u64) -> Result<AwsKeys> {
        let known = self.keys.lock().clone();
        if let Some((keys, _)) = known.filter(|(_, renewal_ms)| now_ms < *renewal_ms) {
            return Ok(keys);
        }
        let keys = AwsKeys::of_machine().await?;
        let left_ms = keys.expires_ms.unwrap_or(u64::MAX).saturating_sub(now_ms);
        *self.keys.lock() = Some((keys.clone(), now_ms + MACHINE_KEYS_MS.min(left_ms / 2)));
        Ok(keys)
    }

    /// The headers to add to a request.
    pub async fn sign(&self, method: &Method, url: &Url, body: &[u8]) -> Result<HeaderMap> {
        let keys = self.keys(clock::system_millis()).await?;
        let signature =
            AwsSignature::new(&keys, &self.region, &self.service, clock::system_millis());
        signature.headers(method, url, &[("x-amz-content-sha256", &hex_sha256(body))], body)
    }
}
