//! Temporary tables. They go with their session; those of a process that was killed go when the next one starts.

use crate::coordinator::Coordinator;
use crate::frontend::Frontend;
use eddyline_env::{random, spawn};
use eddyline_protocol::catalog::{CatalogChange, TEMPORARY};
use eddyline_types::{NodeId, ObjectId, Result};

/// How the schemas of a node's sessions begin.
fn prefix(node: NodeId) -> String {
    if node == NodeId::default() { TEMPORARY.to_owned() } else { format!("{TEMPORARY}{node}_") }
}

/// The schema of a new session: no other session has had one of this name, before a restart neither.
pub(crate) fn schema_name(node: NodeId) -> String {
    format!("{}{}", prefix(node), random::next_u64())
}

/// Drops a schema with all that is in it; there may be none.
pub(crate) async fn drop_schema(coordinator: &dyn Coordinator, schema: &str) -> Result<()> {
    let catalog = coordinator.catalog();
    if !catalog.schemas.iter().any(|s| s == schema) {
        return Ok(());
    }
    // What depends on another has the greater number.
    let relations: Vec<ObjectId> = catalog.relations.values().rev().filter(|r| r.schema_name == schema).map(|r| r.id).collect();
    if !relations.is_empty() {
        coordinator.drop_relations(relations, true).await?;
    }
    coordinator.change_catalog(CatalogChange::DropSchema(schema.to_owned())).await
}

impl Frontend {
    /// Drops temporary tables in the background: all of this node and what it has staged, or those of a session that has ended.
    pub fn drop_temporary(&self, of: Option<&str>) {
        if of.is_none() {
            self.discard_staged(None, std::time::Duration::ZERO);
        }
        let catalog = self.catalog();
        let prefix = prefix(self.node());
        let wanted = |s: &&String| eddyline_protocol::database::split_schema(s).1.starts_with(&prefix) && of.is_none_or(|of| *s == of);
        let schemas: Vec<String> = catalog.schemas.iter().filter(wanted).cloned().collect();
        if schemas.is_empty() {
            return;
        }
        let coordinator = self.coordinator().clone();
        spawn::task("drop of temporary tables", async move {
            for schema in schemas {
                if let Err(error) = drop_schema(coordinator.as_ref(), &schema).await {
                    tracing::warn!(%error, schema, "temporary tables stay until the next start");
                }
            }
        });
    }
}
