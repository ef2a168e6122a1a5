//! Tokens from an OAuth 2 token endpoint.

use super::expiring::ExpiringCredential;
use super::service_client::ServiceClient;
use super::tls::TlsCertificates;
use eddyline_env::clock;
use eddyline_types::Result;
use serde_json::Value;
use std::time::Duration;

/// For a token whose lifetime is not stated, and at most.
const DEFAULT_LIFETIME_MS: u64 = 300_000;
const MAX_LIFETIME_MS: u64 = 86_400_000;

/// The client credentials grant of RFC 6749.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClientCredentials {
    pub url: reqwest::Url,
    pub certificates: TlsCertificates,
    pub id: String,
    pub secret: String,
    pub scope: Option<String>,
}

impl ClientCredentials {
    pub async fn request(&self) -> Result<ExpiringCredential<String>> {
        let client = ServiceClient::new(
            "the token endpoint",
            &self.url,
            &self.certificates,
            Duration::from_secs(8),
        )?;
        let pairs = [("grant_type", "client_credentials")]
            .into_iter()
            .chain(self.scope.as_deref().map(|scope| ("scope", scope)));
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let request = client
            .request(reqwest::Method::POST, &[], &[])
            .basic_auth(&self.id, Some(&self.secret));
        let request = request
            .header("content-type", "application/x-www-form-urlencoded")
            .header("accept", "application/json");
        let asked_ms = clock::system_millis();
        let response = client.send(request.body(body)).await?;
        let found = response.json();
        let Some(token) = found["access_token"].as_str().filter(|_| response.is_success()) else {
            let reason = Vec::from_iter(
                ["error", "error_description"].into_iter().filter_map(|name| found[name].as_str()),
            )
            .join(": ");
            return Err(client.error(
                format!("no token was issued: status {} {reason}", response.status).trim_end(),
            ));
        };
        // Microsoft Entra's first version sends numbers as strings.
        let millis = |seconds: &Value| {
            Some((seconds.as_f64().or_else(|| seconds.as_str()?.parse().ok())? * 1000.0) as u64)
        };
        let claims = token
            .split('.')
            .nth(1)
            .and_then(eddyline_formats::base64)
            .and_then(|json| serde_json::from_slice::<Value>(&json).ok());
        let claimed = claims.and_then(|claims| millis(&claims["exp"])?.checked_sub(asked_ms));
        let lifetime = claimed
            .into_iter()
            .chain(millis(&found["expires_in"]))
            .min()
            .unwrap_or(DEFAULT_LIFETIME_MS);
        Ok((token.to_owned(), asked_ms + lifetime.min(MAX_LIFETIME_MS)))
    }
}
