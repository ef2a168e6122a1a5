//! A table in a REST catalog, and the credentials that the catalog vends for it.

use super::RestSettings;
use super::http::CatalogClient;
use crate::format::metadata::TableMetadata;
use crate::io::normalized;
use crate::{invalid, percent_encoded};
use eddyline_env::clock;
use eddyline_types::{Error, ErrorKind, Result, SqlState};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// For credentials that state no expiry. Those of AWS last at least 15 minutes.
const ASSUMED_LIFETIME_MS: u64 = 600_000;

#[derive(Default)]
struct StorageConfig {
    /// Properties by the prefix of the locations that they are for, the least specific first.
    by_prefix: Vec<(String, Value)>,
    renewal_ms: u64,
}

pub(crate) struct RestCatalog {
    client: CatalogClient,
    config: Value,
    namespaces_path: String,
    tables_path: String,
    storage: Mutex<StorageConfig>,
}

impl RestCatalog {
    pub async fn connect(settings: RestSettings) -> Result<Self> {
        let query = settings
            .warehouse
            .as_deref()
            .map(|name| format!("?warehouse={}", percent_encoded(name)))
            .unwrap_or_default();
        let mut client = CatalogClient::new(settings);
        let config =
            client.call(&format!("config{query}"), None).await.map_err(|error| {
                match error.sqlstate() {
                    SqlState::UNDEFINED_TABLE => invalid(error.message())
                        .with_hint("Check catalog.uri, which ends before /v1, and warehouse.path."),
                    _ => error,
                }
            })?;
        if let Some(uri) = config["overrides"]["uri"].as_str() {
            client = client.moved_to(uri, &format!("config{query}")).await.unwrap_or(client);
        }
        let setting =
            |name: &str| config["overrides"][name].as_str().or(config["defaults"][name].as_str());
        let namespaces_path =
            format!("{}/namespaces", setting("prefix").unwrap_or_default().trim_end_matches('/'))
                .trim_start_matches('/')
                .to_owned();
        let levels =
            Vec::from_iter(client.settings.namespace.iter().map(|level| percent_encoded(level)));
        let tables_path = format!(
            "{namespaces_path}/{}/tables",
            levels.join(setting("namespace-separator").unwrap_or("%1F"))
        );
        Ok(RestCatalog { client, config, namespaces_path, tables_path, storage: Mutex::default() })
    }

    async fn call_table(&self, body: Option<&Value>) -> Result<Value> {
        let RestSettings { namespace, table, .. } = &self.client.settings;
        self.client
            .call(&format!("{}/{}", self.tables_path, percent_encoded(table)), body)
            .await
            .map_err(|error| match error.sqlstate() {
                state @ SqlState::UNDEFINED_TABLE => Error::user(
                    state,
                    format!("Iceberg table \"{}.{table}\" does not exist", namespace.join(".")),
                ),
                _ => error,
            })
    }

    pub async fn load(&self) -> Result<TableMetadata> {
        let mut answer = self.call_table(None).await?;
        let general = [&self.config["defaults"], &self.config["overrides"], &answer["config"]]
            .map(|config| ("", config));
        let scoped = answer["storage-credentials"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|one| Some((one["prefix"].as_str()?, &one["config"])));
        let mut by_prefix = Vec::from_iter(
            general
                .into_iter()
                .chain(scoped)
                .map(|(prefix, config)| (normalized(prefix), config.clone())),
        );
        by_prefix.sort_by_key(|(prefix, _)| prefix.len());
        let expiries = by_prefix
            .iter()
            .filter_map(|(_, config)| config.as_object())
            .flatten()
            .filter(|(name, _)| name.contains("expires-at-ms"));
        let now = clock::system_millis();
        let expiry = expiries
            .filter_map(|(_, time)| time.as_str()?.parse().ok())
            .fold(now + ASSUMED_LIFETIME_MS, u64::min);
        *self.storage.lock() = StorageConfig { by_prefix, renewal_ms: now.midpoint(expiry) };
        TableMetadata::parse(answer["metadata"].take())
    }

    /// Completes the user's parameters for the store of a location. Vended credentials replace the
    /// user's.
    pub async fn add_store_parameters(
        &self,
        location: &str,
        parameters: &mut BTreeMap<String, String>,
    ) -> Result<()> {
        let is_vended = self.client.settings.vended_credentials;
        if is_vended && clock::system_millis() > self.storage.lock().renewal_ms {
            self.load().await?;
        }
        let own = parameters.clone();
        let storage = self.storage.lock();
        let configs = storage
            .by_prefix
            .iter()
            .filter(|(prefix, _)| location.starts_with(prefix))
            .filter_map(|(_, config)| config.as_object());
        for (name, value) in configs.flatten() {
            let parameter = match name.as_str() {
                _ if name
                    .strip_prefix("adls.sas-token.")
                    .is_some_and(|account| location.contains(&format!("@{account}")))
                    && is_vended =>
                {
                    "sas_token"
                }
                _ if !location.starts_with("s3:") => continue,
                "s3.endpoint" if !own.contains_key("endpoint") => "endpoint",
                "s3.region" | "client.region" if !own.contains_key("region") => "region",
                "s3.access-key-id" if is_vended => "access_key_id",
                "s3.secret-access-key" if is_vended => "secret_access_key",
                "s3.session-token" if is_vended => "session_token",
                _ => continue,
            };
            parameters.extend(value.as_str().map(|value| (parameter.to_owned(), value.to_owned())));
        }
        Ok(())
    }

    /// Creates the table and its namespace, unless someone else just has.
    pub async fn create(&self, mut request: Value) -> Result<()> {
        let RestSettings { namespace, table, .. } = &self.client.settings;
        request["name"] = json!(table);
        let existing = |result: Result<Value>| {
            result.map(drop).or_else(|error| {
                if error.kind() == ErrorKind::Conflict { Ok(()) } else { Err(error) }
            })
        };
        let found = self
            .client
            .call(self.tables_path.strip_suffix("/tables").unwrap_or_default(), None)
            .await;
        // Glue chooses no location.
        let folder = found.as_ref().ok().and_then(|found| found["properties"]["location"].as_str());
        if let Some(folder) = folder
            .filter(|_| self.client.settings.signer.is_some() && request["location"].is_null())
        {
            request["location"] = format!("{}/{table}", folder.trim_end_matches('/')).into();
        }
        if found.is_err_and(|error| error.sqlstate() == SqlState::UNDEFINED_TABLE) {
            for levels in 1..=namespace.len() {
                let created = self
                    .client
                    .call(
                        &self.namespaces_path,
                        Some(&json!({"namespace": namespace[..levels], "properties": {}})),
                    )
                    .await;
                // An outer level may exist without our privilege to create it.
                existing(created)
                    .or_else(|error| if levels < namespace.len() { Ok(()) } else { Err(error) })?;
            }
        }
        existing(self.client.call(&self.tables_path, Some(&request)).await)
    }

    pub async fn commit(&self, base: &TableMetadata, updates: &[Value]) -> Result<TableMetadata> {
        let mut requirements = vec![
            json!({"type": "assert-table-uuid", "uuid": base.table_uuid}),
            json!({"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": base.current().map(|snapshot| snapshot.snapshot_id)}),
            json!({"type": "assert-current-schema-id", "current-schema-id": base.schema().schema_id}),
        ];
        if updates.iter().any(|update| update["action"] == "add-schema") {
            requirements.push(json!({"type": "assert-last-assigned-field-id", "last-assigned-field-id": base.last_column_id}));
        }
        if updates.iter().any(|update| update["action"] == "remove-snapshots") {
            let others = base.refs.iter().filter(|(name, _)| *name != "main");
            requirements
                .extend(others.map(|(name, at)| json!({"type": "assert-ref-snapshot-id", "ref": name, "snapshot-id": at["snapshot-id"]})));
        }
        let identifier = json!({"namespace": self.client.settings.namespace, "name": self.client.settings.table});
        let mut answer =
            self.call_table(Some(&json!({"identifier": identifier, "requirements": requirements, "updates": updates}))).await?;
        // The commit may have landed all the same.
        TableMetadata::parse(answer["metadata"].take())
            .map_err(|error| Error::unavailable(error.message()))
    }
}
