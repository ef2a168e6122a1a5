//! AWS Signature Version 4 for services other than S3, with the signer that opendal uses.

use eddyline_types::{Error, Result};
use reqsign_aws_v4::{
    Credential, DefaultCredentialProvider, RequestSigner, StaticCredentialProvider,
};
use reqsign_core::{Context, OsEnv, ProvideCredential, Signer};
use std::collections::BTreeMap;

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

/// Signs requests to one service.
#[derive(Clone)]
pub struct AwsSigner(Signer<Credential>);

impl AwsSigner {
    /// With the keys among the parameters of an S3 URL, or else with the machine's identity.
    pub fn new(service: &str, region: &str, parameters: &BTreeMap<String, String>) -> Self {
        let signer = RequestSigner::new(service, region);
        let Some((id, secret)) =
            parameters.get("access_key_id").zip(parameters.get("secret_access_key"))
        else {
            return AwsSigner(Signer::new(
                machine_context(),
                DefaultCredentialProvider::new(),
                signer,
            ));
        };
        let keys = parameters
            .get("session_token")
            .into_iter()
            .fold(StaticCredentialProvider::new(id, secret), |keys, token| {
                keys.with_session_token(token)
            });
        AwsSigner(Signer::new(Context::new(), keys, signer))
    }

    /// The headers to add to a request.
    pub async fn sign(&self, method: &str, url: &str, body: &[u8]) -> Result<http::HeaderMap> {
        let failed = |error: &dyn std::fmt::Display| {
            Error::unavailable(format!("cannot sign a request to AWS: {error}"))
        };
        // These services escape the path a second time, and the library follows S3, which does not.
        let (path, query) = url.split_at(url.find('?').unwrap_or(url.len()));
        let request = http::Request::builder().method(method).uri(path.replace('%', "%25") + query);
        let request =
            request.header("x-amz-content-sha256", reqsign_core::hash::hex_sha256(body)).body(());
        let (mut parts, ()) = request.map_err(|error| failed(&error))?.into_parts();
        self.0.sign(&mut parts, None).await.map_err(|error| failed(&error))?;
        Ok(parts.headers)
    }
}
