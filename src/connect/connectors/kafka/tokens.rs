//! Tokens for SASL OAUTHBEARER: from an OAuth 2 token endpoint, or signed for MSK's IAM access
//! control.
//!
//! A task hands each client its tokens. librdkafka's callback would run only while the client is
//! polled, which an admin client, a call for metadata, a source under backpressure and an idle sink
//! do not do.

use super::client::KafkaClientContext;
use crate::network::aws::{AwsIdentity, msk_token};
use crate::network::expiring::{CredentialCache, ExpiringCredential};
use crate::network::oauth::ClientCredentials;
use crate::network::service_client::HTTP_SCHEMES;
use crate::network::tls::TlsCertificates;
use crate::options::{self, OptionReader, invalid};
use eddyline_env::{clock, spawn};
use eddyline_types::{Error, Result};
use rdkafka::client::Client;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

const MSK_IAM: &str = "AWS_MSK_IAM";
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

static TOKENS: CredentialCache<String> = CredentialCache::new();

#[derive(Clone, Debug, PartialEq)]
pub(super) struct OAuthClient {
    credentials: ClientCredentials,
    /// Names and values of SASL extensions, in turn.
    extensions: Vec<String>,
}

impl OAuthClient {
    fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let name = |suffix: &str| format!("properties.sasl.oauthbearer.{suffix}");
        options.choice(&name("method"), &[("oidc", ())])?;
        let mut extensions = Vec::new();
        for pair in options.text(&name("extensions")).into_iter().flat_map(|list| list.split(',')) {
            let is_key = |key: &str| {
                !key.is_empty() && key != "auth" && key.bytes().all(|c| c.is_ascii_alphabetic())
            };
            let parts = pair.trim().split_once('=').filter(|(key, _)| is_key(key));
            let (key, value) = parts.ok_or_else(|| {
                invalid(
                    &name("extensions"),
                    pair,
                    "pairs such as 'logicalCluster=a,identityPoolId=b'",
                )
            })?;
            extensions.extend([key, value].map(str::to_owned));
        }
        let pem = "properties.https.ca.pem";
        let text = options
            .text(pem)
            .map(|text| {
                crate::network::tls::pem_text(text).ok_or_else(|| invalid(pem, "...", "PEM text"))
            })
            .transpose()?;
        let root_certificates = text.or_else(|| {
            options
                .text("properties.https.ca.location")
                .filter(|path| *path != "probe")
                .map(str::to_owned)
        });
        let endpoint = name("token.endpoint.url");
        let credentials = ClientCredentials {
            url: options::url(
                &endpoint,
                options.required(&endpoint, "the URL that issues tokens")?,
                HTTP_SCHEMES,
            )?,
            certificates: TlsCertificates { root_certificates, identity: None },
            id: options.required(&name("client.id"), "the OAuth client's ID")?.to_owned(),
            secret: options
                .required(&name("client.secret"), "the OAuth client's secret")?
                .to_owned(),
            scope: options.text(&name("scope")).map(str::to_owned),
        };
        Ok(OAuthClient { credentials, extensions })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum TokenIssuer {
    OAuth(OAuthClient),
    Msk(AwsIdentity),
}

impl TokenIssuer {
    /// The issuer that librdkafka's settings call for. Translates MSK's mechanism in them.
    pub fn parse(
        options: &mut OptionReader<'_>,
        settings: &mut BTreeMap<String, String>,
    ) -> Result<Option<Self>> {
        let mechanism =
            settings.get("sasl.mechanism").map(|name| name.to_uppercase()).unwrap_or_default();
        if mechanism == MSK_IAM && options.text("aws.region").is_some() {
            settings.entry("security.protocol".into()).or_insert("sasl_ssl".into());
        }
        let has_sasl = settings
            .get("security.protocol")
            .is_some_and(|protocol| protocol.to_lowercase().starts_with("sasl"));
        let issuer = match mechanism.as_str() {
            MSK_IAM if has_sasl => TokenIssuer::Msk(AwsIdentity::parse(options)?),
            "OAUTHBEARER" if has_sasl => TokenIssuer::OAuth(OAuthClient::parse(options)?),
            _ => {
                let Some(name) = options
                    .unknown()
                    .find(|name| name.starts_with("aws.") || name.contains(".oauthbearer."))
                else {
                    return Ok(None);
                };
                return Err(options::refused(format!(
                    "option \"{name}\" needs a SASL mechanism with tokens"
                ))
                .with_hint(
                    "Set properties.security.protocol = 'sasl_ssl', and properties.sasl.mechanism \
                     = 'OAUTHBEARER', or 'AWS_MSK_IAM' with aws.region.",
                ));
            }
        };
        settings.insert("sasl.mechanism".into(), "OAUTHBEARER".into());
        Ok(Some(issuer))
    }

    pub async fn token(&self) -> Result<ExpiringCredential<String>> {
        let issue = async {
            match self {
                TokenIssuer::OAuth(client) => client.credentials.request().await,
                TokenIssuer::Msk(identity) => {
                    Ok(msk_token(&identity.keys().await?, &identity.region, clock::system_millis()))
                }
            }
        };
        TOKENS.get(format!("{self:?}"), Box::pin(issue)).await
    }

    /// Has the token renewed early, because a broker rejected it. Returns the error of the last
    /// renewal.
    pub fn invalidate_token(&self) -> Option<Error> {
        let of_keys =
            if let TokenIssuer::Msk(identity) = self { identity.invalidate_keys() } else { None };
        TOKENS.invalidate(&format!("{self:?}")).or(of_keys)
    }

    /// Keeps a client supplied until it is dropped.
    pub fn supply(self, client: Weak<dyn KafkaHandle>) {
        spawn::task("renew Kafka tokens", async move {
            let extensions = if let TokenIssuer::OAuth(client) = &self {
                client.extensions.as_slice()
            } else {
                &[]
            };
            let mut installed = None;
            while client.strong_count() > 0 {
                let token = self.token().await;
                if let Some(handle) = client
                    .upgrade()
                    .filter(|_| token.is_err() || token.as_ref().ok() != installed.as_ref())
                {
                    let set = token.and_then(|token| {
                        super::token_unsafe::set_token(handle.native(), &token, extensions)
                            .map(|()| token)
                    });
                    handle
                        .native()
                        .context()
                        .set_token_error(set.as_ref().err().map(ToString::to_string));
                    installed = set.ok();
                    // This may be the last reference, and closing a client blocks.
                    spawn::blocking(move || drop(handle));
                }
                clock::sleep(CHECK_INTERVAL).await;
            }
        });
    }
}

/// A consumer, producer or admin client.
pub(super) trait KafkaHandle: Send + Sync + 'static {
    fn native(&self) -> &Client<KafkaClientContext>;
}
