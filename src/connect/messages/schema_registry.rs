//! Schema registries that speak Confluent's HTTP protocol.

use crate::access::{MAX_WHOLE_BYTES, too_large};
use crate::network::expiring::CredentialCache;
use crate::network::oauth::ClientCredentials;
use crate::network::service_client::HTTP_SCHEMES;
use crate::network::tls::{TlsCertificates, TlsMode};
use crate::options::{self, OptionReader, invalid, url_list};
use eddyline_env::clock;
use eddyline_formats::SchemaSource;
use eddyline_formats::avro::AvroSchema;
use eddyline_formats::protobuf::ProtobufSchema;
use eddyline_objects::{HttpClient, HttpFailure, HttpSettings};
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::connector::options::redacted;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use std::time::Duration;

/// How long a registry may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a replica may take before the next one is asked as well.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// The limit on a schema's transitive references.
const MAX_REFERENCES: usize = 1000;

/// A registry's URLs and credentials.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SchemaRegistry {
    /// Tried in order.
    urls: Vec<String>,
    certificates: TlsCertificates,
    login: RegistryLogin,
    /// Those that select a cluster and an identity pool of Confluent Cloud.
    headers: Vec<(&'static str, String)>,
    /// Goes before a subject, as in `:.staging:`; empty for the default context.
    context: String,
}

#[derive(Clone, Debug, PartialEq)]
enum RegistryLogin {
    None,
    Password(String, Option<String>),
    Token(String),
    OAuth(Box<ClientCredentials>),
}

static TOKENS: CredentialCache<String> = CredentialCache::new();

fn bearer_option(suffix: &str) -> String {
    format!("schema.registry.bearer.auth.{suffix}")
}

impl RegistryLogin {
    fn parse(options: &mut OptionReader<'_>, certificates: &TlsCertificates) -> Result<Self> {
        let endpoint = bearer_option("issuer.endpoint.url");
        let (user, token) =
            (options.text("schema.registry.username"), options.text(&bearer_option("token")));
        Ok(match (user, token, options.text(&endpoint)) {
            (None, None, None) => RegistryLogin::None,
            (Some(user), None, None) => {
                let password = options.text("schema.registry.password").map(str::to_owned);
                RegistryLogin::Password(user.to_owned(), password)
            }
            (None, Some(token), None) => RegistryLogin::Token(token.trim().to_owned()),
            (None, None, Some(url)) => RegistryLogin::OAuth(Box::new(ClientCredentials {
                url: options::url(&endpoint, url, HTTP_SCHEMES)?,
                certificates: certificates.clone(),
                id: options
                    .required(&bearer_option("client.id"), "the OAuth client's ID")?
                    .to_owned(),
                secret: options
                    .required(&bearer_option("client.secret"), "the OAuth client's secret")?
                    .to_owned(),
                scope: options.text(&bearer_option("scope")).map(str::to_owned),
            })),
            _ => {
                return Err(options::refused(
                    "give the schema registry one of a username, a token and a token endpoint",
                ));
            }
        })
    }

    async fn authorize(&self, request: RequestBuilder) -> Result<RequestBuilder> {
        Ok(match self {
            RegistryLogin::None => request,
            RegistryLogin::Password(user, password) => request.basic_auth(user, password.as_ref()),
            RegistryLogin::Token(token) => request.bearer_auth(token),
            RegistryLogin::OAuth(client) => request.bearer_auth(
                TOKENS.get(format!("{client:?}"), Box::pin(client.request())).await?.0,
            ),
        })
    }
}

fn missing(what: impl std::fmt::Display) -> Error {
    Error::user(SqlState::UNDEFINED_OBJECT, format!("the schema registry has no {what}"))
}

impl SchemaRegistry {
    /// Parses the `schema.registry` options.
    pub(crate) fn parse(options: &mut OptionReader<'_>) -> Result<Option<Self>> {
        options.text("schema.registry.username");
        options.text("schema.registry.password");
        let Some(url) = options.text("schema.registry") else { return Ok(None) };
        let urls = Vec::from_iter(
            url_list(url)
                .iter()
                .map(|url| url.trim_end_matches('/').to_owned())
                .filter(|url| !url.is_empty()),
        );
        if !urls
            .first()
            .is_some_and(|url| url.starts_with("http://") || url.starts_with("https://"))
        {
            return Err(invalid("schema.registry", url, "a URL such as 'http://registry:8081'"));
        }
        let certificates = TlsCertificates::parse_for(options, url.contains("https://"))?;
        let headers = [
            ("target-sr-cluster", "logical.cluster"),
            ("confluent-identity-pool-id", "identity.pool.id"),
        ]
        .into_iter()
        .filter_map(|(header, name)| Some((header, options.text(&bearer_option(name))?.to_owned())))
        .collect();
        let context =
            options.text("schema.registry.context").map(|name| name.trim_matches([':', '.']));
        let context = context.filter(|name| !name.is_empty()).map(|name| format!(":.{name}:"));
        let login = RegistryLogin::parse(options, &certificates)?;
        Ok(Some(SchemaRegistry {
            urls,
            certificates,
            login,
            headers,
            context: context.unwrap_or_default(),
        }))
    }

    fn subject(&self, name: &str) -> String {
        if name.starts_with(":.") { name.to_owned() } else { format!("{}{name}", self.context) }
    }

    fn unavailable(&self, why: impl std::fmt::Display) -> Error {
        let url =
            Vec::from_iter(self.urls.iter().map(|url| redacted("schema.registry", url))).join(", ");
        Error::new(
            ErrorKind::Unavailable,
            SqlState("08001"),
            format!("the schema registry {url} cannot be reached: {why}"),
        )
    }

    /// A GET, or with a body a POST. `None`: the registry does not have it. One replica may lag, so
    /// the others are asked too.
    async fn request(&self, path: &[&str], body: Option<Value>) -> Result<Option<Value>> {
        let mut failures = Vec::new();
        let mut urls = self.urls.iter();
        let mut running = FuturesUnordered::new();
        loop {
            if let Some(url) = urls.next() {
                running.push(self.request_at(url, path, body.as_ref()));
            }
            let Some(finished) = clock::timeout(HEDGE_DELAY, running.next()).await else {
                continue;
            };
            match finished {
                Some(Err(error)) if error.kind() == ErrorKind::Unavailable => failures.push(error),
                Some(Ok(None)) => {}
                Some(answered) => return answered,
                None => break,
            }
        }
        // A replica that is down may have a message's schema. A missing subject rejects no message.
        if failures.len() < self.urls.len() && path.last() == Some(&"latest") {
            return Ok(None);
        }
        failures.into_iter().next().map_or(Ok(None), Err)
    }

    /// Fails with the first URL that does not answer like a registry within `limit`.
    pub(crate) async fn probe(&self, limit: Duration) -> Result<()> {
        let probes = self.urls.iter().map(|url| async move {
            let replica = SchemaRegistry { urls: vec![url.clone()], ..self.clone() };
            let answer = clock::timeout(limit, replica.schema(i32::MAX as u32, None)).await;
            answer.unwrap_or_else(|| {
                Err(replica.unavailable(format_args!("no answer within {} s", limit.as_secs())))
            })
        });
        let answers = futures::future::join_all(probes).await;
        let has_working = answers.iter().any(Result::is_ok);
        answers.into_iter().try_for_each(|answer| match answer {
            // A login that one replica refuses is not a wrong one.
            Err(error) if has_working => Err(Error::unavailable(error.message())),
            answer => answer.map(drop),
        })
    }

    async fn build_request(
        &self,
        url: &str,
        path: &[&str],
        body: Option<&Value>,
    ) -> Result<RequestBuilder> {
        let mut url = reqwest::Url::parse(url).map_err(|e| self.unavailable(e))?;
        // A subject may hold slashes.
        url.path_segments_mut()
            .map_err(|()| self.unavailable("its URL has no path"))?
            .pop_if_empty()
            .extend(path);
        if path.starts_with(&["schemas", "ids"]) && !self.context.is_empty() {
            url.query_pairs_mut().append_pair("subject", &self.context);
        }
        let has_own_tls = self.certificates != TlsCertificates::default();
        let tls = has_own_tls.then(|| self.certificates.config(TlsMode::VerifyFull)).transpose()?;
        let client = HttpClient::new(HttpSettings {
            tls,
            follows_redirects: true,
            ..HttpSettings::default()
        })?;
        let request = match &body {
            Some(body) => client
                .request(Method::POST, url, TIMEOUT)
                .header("content-type", "application/vnd.schemaregistry.v1+json")
                .body(body.to_string()),
            None => client.request(Method::GET, url, TIMEOUT),
        };
        let request = self
            .headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, value));
        self.login.authorize(request).await
    }

    async fn request_at(
        &self,
        url: &str,
        path: &[&str],
        body: Option<&Value>,
    ) -> Result<Option<Value>> {
        let request = self.build_request(url, path, body).await?;
        let answer = match HttpClient::send(request, Some(MAX_WHOLE_BYTES as usize)).await {
            Ok(answer) => answer,
            Err(HttpFailure::TooLarge(_)) => {
                return Err(too_large("a reply of the schema registry"));
            }
            Err(failure) => return Err(self.unavailable(failure)),
        };
        let status = answer.status;
        let found = answer.json();
        let why =
            found["message"].as_str().unwrap_or(status.canonical_reason().unwrap_or("an error"));
        match status.as_u16() {
            // The 404 of a proxy has no such code, and must not turn messages into error records.
            404 if matches!(found["error_code"].as_u64(), Some(40400..40500))
                || path.last() == Some(&"latest") =>
            {
                Ok(None)
            }
            200..300 if found.is_null() => Err(self.unavailable("the response is not JSON")),
            200..300 => Ok(Some(found)),
            409 | 422 if body.is_some() => Err(Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                format!("the schema registry refuses the schema: {why}"),
            )),
            code @ (401 | 403) => {
                if let RegistryLogin::OAuth(client) = &self.login {
                    TOKENS.invalidate(&format!("{client:?}"));
                }
                let error = self.unavailable(format_args!("{code} {why}"));
                // A user may be denied a schema that does not exist, and allowed its own.
                let state =
                    if code == 401 { SqlState::INSUFFICIENT_PRIVILEGE } else { error.sqlstate() };
                Err(Error::new(error.kind(), state, error.message()))
            }
            code => Err(self.unavailable(format_args!("{code} {why}"))),
        }
    }

    /// Fetches a schema by ID; the inner error means that it does not exist. `kind` is the default
    /// schema type.
    pub(crate) async fn schema(&self, id: u32, kind: Option<&str>) -> Result<Result<SchemaSource>> {
        match self.request(&["schemas", "ids", &id.to_string()], None).await? {
            Some(found) => self.resolve(&found, kind).await,
            None => Ok(Err(missing(format_args!("schema {id}")))),
        }
    }

    /// The same by GUID, which holds in all contexts.
    pub(crate) async fn schema_by_guid(
        &self,
        guid: &str,
        kind: Option<&str>,
    ) -> Result<Result<SchemaSource>> {
        match self.request(&["schemas", "guids", guid], None).await? {
            Some(found) => self.resolve(&found, kind).await,
            None => Ok(Err(missing(format_args!("schema {guid}")))),
        }
    }

    pub(crate) async fn has_several_versions(&self, subject: &str) -> Result<bool> {
        let path = ["subjects", &self.subject(subject), "versions", "latest"];
        Ok(self.request(&path, None).await?.is_some_and(|of| of["version"].as_u64() > Some(1)))
    }

    /// The newest schema of a subject, with its ID.
    pub(crate) async fn latest(
        &self,
        subject: &str,
        kind: Option<&str>,
    ) -> Result<Option<(u32, SchemaSource)>> {
        let Some(found) =
            self.request(&["subjects", &self.subject(subject), "versions", "latest"], None).await?
        else {
            return Ok(None);
        };
        Ok(Some((self.id_of(&found)?, self.resolve(&found, kind).await??)))
    }

    /// Adds a schema to a subject, unless it is there, and returns its ID.
    pub(crate) async fn register(&self, subject: &str, kind: &str, text: &str) -> Result<u32> {
        // Older, Avro-only registries do not know this field.
        let body = if kind == "AVRO" {
            json!({ "schema": text })
        } else {
            json!({ "schema": text, "schemaType": kind })
        };
        self.id_of(
            &self
                .request(&["subjects", &self.subject(subject), "versions"], Some(body))
                .await?
                .unwrap_or_default(),
        )
    }

    fn id_of(&self, found: &Value) -> Result<u32> {
        found["id"]
            .as_u64()
            .and_then(|id| u32::try_from(id).ok())
            .ok_or_else(|| self.unavailable("the response has no schema ID"))
    }

    /// Resolves the references of a response, depth first.
    async fn resolve(&self, found: &Value, kind: Option<&str>) -> Result<Result<SchemaSource>> {
        let text = |found: &Value| {
            found["schema"]
                .as_str()
                .map(Vec::from)
                .ok_or_else(|| self.unavailable("the response has no schema"))
        };
        let references = |found: &Value| {
            found["references"].as_array().into_iter().flatten().rev().cloned().collect::<Vec<_>>()
        };
        let bytes = text(found)?;
        let unnamed = kind
            .filter(|_| !matches!(bytes.trim_ascii_start().first(), Some(b'{' | b'[' | b'"')))
            .unwrap_or("AVRO");
        let mut source = SchemaSource::new(found["schemaType"].as_str().unwrap_or(unnamed), bytes);
        // The stack of schemas being resolved, each with its remaining references.
        let (mut open, mut seen) = (vec![(None, references(found))], Vec::new());
        let mut total = 0;
        while let Some((own, left)) = open.last_mut().filter(|_| source.kind != "JSON") {
            let Some(reference) = left.pop() else {
                source.references.extend(own.take());
                open.pop();
                continue;
            };
            let (name, subject) = (
                reference["name"].as_str().unwrap_or_default(),
                reference["subject"].as_str().unwrap_or_default(),
            );
            if seen.iter().any(|known| known == name) || seen.len() == MAX_REFERENCES {
                continue;
            }
            seen.push(name.to_owned());
            let version = reference["version"]
                .as_i64()
                .filter(|version| *version > 0)
                .map_or("latest".to_owned(), |version| version.to_string());
            let Some(found) = self
                .request(&["subjects", &self.subject(subject), "versions", &version], None)
                .await?
            else {
                return Ok(Err(missing(format_args!(
                    "version {version} of subject \"{subject}\", which a schema refers to"
                ))));
            };
            total += found.to_string().len() as u64;
            if total > MAX_WHOLE_BYTES {
                return Err(too_large("a schema with its references"));
            }
            open.push((Some((name.to_owned(), text(&found)?)), references(&found)));
        }
        Ok(Ok(source))
    }
}

/// Names and SQL types of the columns that hold the messages of a topic, by the newest schema of
/// its subject.
pub async fn registered_columns(spec: &ConnectorSpec) -> Result<Vec<(String, String)>> {
    let schemas = crate::messages::MessageFormat::parse(spec, 1)?.schemas;
    let named = if let Some(glue) = &schemas.glue {
        Some(glue.latest().await?.1)
    } else {
        schemas.read_location()?
    };
    let schema = match (named, &schemas.registry) {
        (Some(schema), _) => schema,
        (None, Some(registry)) => {
            let mut options = OptionReader::new(&spec.options);
            let topics = options.text("stream").map_or_else(
                || options.required("topic", "the columns, or a topic that has their schema"),
                Ok,
            )?;
            let subject = format!("{}-value", topics.split(',').next().unwrap_or_default().trim());
            let found = registry.latest(&subject, schemas.kind).await?;
            let hint = "Give the columns of the relation, or register a schema.";
            found.ok_or_else(|| missing(format_args!("subject \"{subject}\"")).with_hint(hint))?.1
        }
        (None, None) => {
            return Err(Error::user(
                SqlState::WRONG_OBJECT_TYPE,
                "the connector has neither schema.registry nor schema.location",
            ));
        }
    };
    let wrong_kind = || {
        Error::user(
            SqlState::WRONG_OBJECT_TYPE,
            format!("the schema is of type {}, not {}", schema.kind, spec.encode.to_uppercase()),
        )
        .with_hint(format!("Use ENCODE {}, or declare the columns.", schema.kind))
    };
    let columns = match schemas.kind {
        // A registry may omit a schema's type, so the text decides.
        None => match eddyline_formats::json::json_schema_columns(&schema.bytes) {
            Ok(columns) if !columns.is_empty() => columns,
            _ if schema.kind != "JSON" => return Err(wrong_kind()),
            other => other?,
        },
        Some(_) if schema.kind == "JSON" => return Err(wrong_kind()),
        Some(_) if schema.kind == "PROTOBUF" => {
            let schema = ProtobufSchema::parse(&schema)?;
            schema.columns(schema.find(spec.encode_options.get("message").map(String::as_str))?)
        }
        Some(_) => AvroSchema::parse(&schema)?.columns(),
    };
    if columns.is_empty() {
        Err(Error::user(SqlState::INVALID_TABLE_DEFINITION, "the schema has no fields"))
    } else {
        Ok(columns)
    }
}
