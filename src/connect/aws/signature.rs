//! Signature Version 4. The signer of opendal presigns only with an unsigned payload, which MSK
//! refuses.

use eddyline_formats::{to_base64_url, to_hex};
use eddyline_objects::AwsKeys;
use reqwest::Url;
use ring::{digest, hmac};
use std::collections::BTreeMap;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const MSK_TOKEN_SECONDS: u64 = 900;

fn sha256(bytes: &[u8]) -> String {
    to_hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn query(pairs: &[(&str, &str)]) -> String {
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    Vec::from_iter(
        pairs.iter().map(|(name, value)| {
            format!("{name}={}", value.bytes().map(escape).collect::<String>())
        }),
    )
    .join("&")
}

/// Signs for one service at one time.
pub(super) struct AwsSignature<'a> {
    keys: &'a AwsKeys,
    time: String,
    scope: String,
}

impl<'a> AwsSignature<'a> {
    pub fn new(keys: &'a AwsKeys, region: &str, service: &str, now_ms: u64) -> Self {
        let time = chrono::DateTime::from_timestamp_millis(now_ms as i64)
            .unwrap_or_default()
            .format("%Y%m%dT%H%M%SZ")
            .to_string();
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
        let text = format!(
            "{ALGORITHM}\n{}\n{}\n{}",
            self.time,
            self.scope,
            sha256(canonical_request.as_bytes())
        );
        let step = |key: Vec<u8>, part: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
        };
        to_hex(
            &self
                .scope
                .split('/')
                .chain([text.as_str()])
                .fold(format!("AWS4{}", self.keys.secret_access_key).into_bytes(), step),
        )
    }

    /// All headers of a POST without parameters. The names of `given` are in lower case.
    pub fn post_headers(
        &self,
        url: &Url,
        given: &[(&'static str, &str)],
        body: &[u8],
    ) -> BTreeMap<&'static str, String> {
        let host = url.host_str().unwrap_or_default().to_owned()
            + &url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let mut headers = BTreeMap::from([("host", host), ("x-amz-date", self.time.clone())]);
        headers.extend(given.iter().map(|(name, value)| (*name, (*value).to_owned())));
        headers
            .extend(self.keys.session_token.clone().map(|token| ("x-amz-security-token", token)));
        let names = Vec::from_iter(headers.keys().copied()).join(";");
        let lines: String =
            headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
        let signature =
            self.sign(&format!("POST\n{}\n\n{lines}\n{names}\n{}", url.path(), sha256(body)));
        headers.insert(
            "authorization",
            format!(
                "{ALGORITHM} Credential={}, SignedHeaders={names}, Signature={signature}",
                self.credential()
            ),
        );
        headers
    }
}

/// The OAUTHBEARER token of MSK, which is a presigned URL, and its expiry. It expires with its keys
/// at the latest.
pub(crate) fn msk_token(keys: &AwsKeys, region: &str, now_ms: u64) -> (String, u64) {
    let signer = AwsSignature::new(keys, region, "kafka-cluster", now_ms);
    let host = format!("kafka.{region}.amazonaws.com");
    let credential = signer.credential();
    let seconds = MSK_TOKEN_SECONDS.to_string();
    let mut pairs = vec![
        ("Action", "kafka-cluster:Connect"),
        ("X-Amz-Algorithm", ALGORITHM),
        ("X-Amz-Credential", &credential),
        ("X-Amz-Date", &signer.time),
        ("X-Amz-Expires", &seconds),
        ("X-Amz-SignedHeaders", "host"),
    ];
    pairs.extend(keys.session_token.as_deref().map(|token| ("X-Amz-Security-Token", token)));
    let unsigned = query(&pairs);
    pairs.sort_unstable();
    let signature =
        signer.sign(&format!("GET\n/\n{}\nhost:{host}\n\nhost\n{}", query(&pairs), sha256(b"")));
    let url = format!("https://{host}/?{unsigned}&X-Amz-Signature={signature}&User-Agent=eddyline");
    let expiry = (now_ms / 1000 + MSK_TOKEN_SECONDS) * 1000;
    (to_base64_url(url.as_bytes()), keys.expires_ms.map_or(expiry, |own| own.min(expiry)))
}
