//! Temporary tables are dropped when their session ends, or at the next start after a crash.

use crate::frontend::Frontend;
use crate::meta_client::MetaClient;
use eddyline_env::{random, spawn};
use eddyline_protocol::catalog::{CatalogChange, TEMPORARY};
use eddyline_types::{NodeId, ObjectId, Result};

/// The name prefix of a node's temporary schemas.
fn prefix(node: NodeId) -> String {
    if node == NodeId::default() { TEMPORARY.to_owned() } else { format!("{TEMPORARY}{node}_") }
}

/// A schema name for a new session, unique across restarts.
pub(crate) fn schema_name(node: NodeId) -> String {
    format!("{}{}", prefix(node), random::next_u64())
}

/// Drops a schema and its contents, if it exists.
pub(crate) async fn drop_schema(coordinator: &dyn MetaClient, schema: &str) -> Result<()> {
    let catalog = coordinator.catalog();
    if !catalog.schemas.iter().any(|s| s == schema) {
        return Ok(());
    }
    let relations: Vec<ObjectId> =
        catalog.relations.values().filter(|r| r.schema_name == schema).map(|r| r.id).collect();
    if !relations.is_empty() {
        coordinator.drop_relations(relations, true).await?;
    }
    coordinator.change_catalog(CatalogChange::DropSchema(schema.to_owned())).await
}

impl Frontend {
    /// Drops one session's temporary schema in the background; with `None`, those of this node.
    pub fn drop_temporary(&self, of: Option<&str>) {
        let catalog = self.catalog();
        let prefix = prefix(self.node());
        let wanted = |s: &&String| {
            eddyline_protocol::database::split_schema(s).1.starts_with(&prefix)
                && of.is_none_or(|of| *s == of)
        };
        let schemas: Vec<String> = catalog.schemas.iter().filter(wanted).cloned().collect();
        if schemas.is_empty() {
            return;
        }
        let coordinator = self.coordinator().clone();
        spawn::task("drop of temporary tables", async move {
            for schema in schemas {
                if let Err(error) = drop_schema(coordinator.as_ref(), &schema).await {
                    tracing::warn!(%error, schema, "could not drop temporary tables; retrying at the next start");
                }
            }
        });
    }
}
