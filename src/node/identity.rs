//! A node's identity: its node and cluster IDs, stored in the data directory.
//!
//! The first meta node bootstraps the cluster if its data directory is empty and the object store
//! has no owner. All others join; a node that lost its disk joins as a new one. Bootstrapping marks
//! the store, so a new cluster never starts over the files of another.

use super::outage::wait_for_store;
use super::ownership::{mark, marks, take_over};
use super::restore::{check_backup, restore, warn_if_ignored};
use crate::config::{ClusterConfig, Config};
use anyhow::{Context, Result, anyhow, bail};
use eddyline_connect::SecretVault;
use eddyline_env::{clock, random};
use eddyline_objects::ObjectStorage;
use eddyline_protocol::node::{NodeInfo, NodeRole};
use eddyline_raft_meta::MetaHandle;
use eddyline_raft_meta::cluster::leader::LeaderClient;
use eddyline_raft_meta::request::MetaRequest;
use eddyline_rpc::{Hello, LocalEndpoint, RpcTransport};
use eddyline_types::NodeId;
use serde::{Deserialize, Serialize};
use std::io::Write;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The file in the data directory.
pub(super) const FILE: &str = "node.toml";
/// Interval between checks for the store's owner mark.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a restore waits for the old cluster to answer, which may have to elect a leader.
const OLD_CLUSTER_WAIT: Duration = Duration::from_secs(6);

#[derive(Serialize, Deserialize)]
struct IdentityFile {
    /// Hexadecimal, because TOML integers cannot hold every `u64`.
    cluster: String,
    node: u32,
    /// The backup that has yet to be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restores: Option<String>,
}

/// The cluster and node IDs of this process.
pub struct NodeIdentity {
    pub cluster: u64,
    pub node: NodeId,
    /// The cluster does not exist yet, and this node bootstraps it.
    pub is_bootstrapping: bool,
    /// The backup to bootstrap from.
    restores: Option<String>,
    file: PathBuf,
    /// The setting `secret_key`.
    key: Option<Vec<u8>>,
}

/// A client for a node that has no ID yet. Without a `cluster`, it accepts any.
pub(super) fn leader_of(
    cluster: Option<u64>,
    config: &ClusterConfig,
    transport: &RpcTransport,
) -> Arc<LeaderClient> {
    let name = cluster.map(|cluster| format!("{cluster:016x}")).unwrap_or_default();
    LeaderClient::new(
        LocalEndpoint::new(Hello::new(name, 0), transport.clone()),
        config.meta.clone(),
    )
}

/// The node that a data directory belongs to.
pub(super) fn stored_node(data_dir: &Path) -> Option<NodeId> {
    let stored: IdentityFile =
        toml::from_str(&std::fs::read_to_string(data_dir.join(FILE)).ok()?).ok()?;
    Some(NodeId(stored.node))
}

/// Whether a cluster has a leader.
pub(super) async fn is_running(
    cluster: u64,
    config: &ClusterConfig,
    transport: &RpcTransport,
) -> bool {
    let leader = leader_of(Some(cluster), config, transport);
    config.meta.len() > 1 && leader.ask(MetaRequest::Confirm, Some(OLD_CLUSTER_WAIT)).await.is_ok()
}

impl NodeIdentity {
    /// Name of the cluster in handshakes.
    pub fn name(&self) -> String {
        format!("{:016x}", self.cluster)
    }

    /// Loads the identity, or obtains one by bootstrapping or joining.
    pub async fn find(
        all: &Config,
        objects: &ObjectStorage,
        config: &ClusterConfig,
        transport: &RpcTransport,
        info: &NodeInfo,
        wait: Duration,
    ) -> Result<Self> {
        let file = all.data_dir.join(FILE);
        let key = all.secret_key.clone();
        let marked = wait_for_store(|| marks(objects)).await.map_err(super::plain)?;
        if let Ok(text) = std::fs::read_to_string(&file) {
            return Self::load(all, &text, &marked);
        }
        let is_first =
            info.has_role(NodeRole::Meta) && config.meta.first() == Some(&config.advertise);
        let restores = all.restore.clone().filter(|_| is_first);
        if let Some(backup) = &restores {
            // A mistake must not fence the running owner.
            if all.data_dir.join("meta").read_dir().is_ok_and(|mut files| files.next().is_some()) {
                bail!("a backup can be restored into an empty data directory only");
            }
            check_backup(objects, backup, all).await.map_err(super::plain)?;
            if let [old] = marked.as_slice()
                && is_running(*old, config, transport).await
            {
                bail!(
                    "the cluster is running: start this node without --restore to rejoin it, or \
                     stop the other meta nodes to restore"
                );
            }
        }
        let is_bootstrapping = is_first && (marked.is_empty() || restores.is_some());
        let (cluster, node) = if is_bootstrapping {
            (random::next_u64().max(1), NodeId(1))
        } else {
            Self::join(objects, config, transport, info, wait).await?
        };
        let identity = NodeIdentity { cluster, node, is_bootstrapping, restores, file, key };
        identity.store()?;
        if identity.restores.is_some() {
            // Joining nodes must not find the old cluster's mark.
            take_over(objects, cluster).await.map_err(super::plain)?;
        }
        Ok(identity)
    }

    fn load(config: &Config, text: &str, marked: &[u64]) -> Result<Self> {
        let file = config.data_dir.join(FILE);
        let damaged = || {
            anyhow!(
                "{} is damaged; with an empty data directory the node joins as a new one",
                file.display()
            )
        };
        let IdentityFile { cluster: name, node, restores } =
            toml::from_str(text).map_err(|_| damaged())?;
        let cluster = u64::from_str_radix(&name, 16).map_err(|_| damaged())?;
        // The checks at the start have refused a log that knows of a mark.
        let is_bootstrapping = restores.is_some() || (marked.is_empty() && node == 1);
        if !is_bootstrapping && marked != [cluster] {
            bail!(
                "the object store does not belong to cluster {name}, which owns this data directory. Start with that cluster's --store-url instead of {}, or with an empty directory instead of {}.",
                config.store_name(),
                config.data_dir.display()
            );
        }
        if restores.is_none() {
            warn_if_ignored(config);
        }
        let key = config.secret_key.clone();
        Ok(NodeIdentity { cluster, node: NodeId(node), is_bootstrapping, restores, file, key })
    }

    async fn join(
        objects: &ObjectStorage,
        config: &ClusterConfig,
        transport: &RpcTransport,
        info: &NodeInfo,
        wait: Duration,
    ) -> Result<(u64, NodeId)> {
        let deadline = clock::now() + wait;
        loop {
            let cluster =
                match wait_for_store(|| marks(objects)).await.map_err(super::plain)?.as_slice() {
                    [cluster] => *cluster,
                    // A restore adds its mark before it removes the old one.
                    _ if clock::now() < deadline => {
                        clock::sleep(POLL_INTERVAL).await;
                        continue;
                    }
                    [] => bail!(
                        "no cluster was created in this object store within {wait:?}: start the \
                         first --meta node with the same --store-url"
                    ),
                    _ => bail!("the object store is marked by several clusters; it cannot be used"),
                };
            let leader = leader_of(Some(cluster), config, transport);
            let left = deadline.saturating_duration_since(clock::now()).max(POLL_INTERVAL);
            let restored = async {
                loop {
                    clock::sleep(POLL_INTERVAL).await;
                    if marks(objects).await.is_ok_and(|marked| !marked.contains(&cluster)) {
                        return;
                    }
                }
            };
            tokio::select! {
                node = MetaHandle::register(&leader, None, info.clone(), left) => return Ok((cluster, node.map_err(super::plain)?)),
                () = restored => {}
            }
        }
    }

    fn store(&self) -> Result<()> {
        let text = toml::to_string(&IdentityFile {
            cluster: self.name(),
            node: self.node.0,
            restores: self.restores.clone(),
        })?;
        let (temporary, directory) =
            (self.file.with_extension("new"), self.file.with_file_name("."));
        let written = std::fs::File::create(&temporary)
            .and_then(|mut f| f.write_all(text.as_bytes()).and_then(|()| f.sync_all()))
            .and_then(|()| std::fs::rename(&temporary, &self.file))
            .and_then(|()| std::fs::File::open(directory)?.sync_all());
        written.with_context(|| format!("cannot write {}", self.file.display()))
    }

    /// Bootstraps the cluster if necessary, and registers this node's current address and roles.
    pub async fn establish(
        &mut self,
        config: &Config,
        meta: &MetaHandle,
        leader: &LeaderClient,
        objects: &ObjectStorage,
        info: NodeInfo,
        wait: Duration,
    ) -> Result<()> {
        if !self.is_bootstrapping {
            // A restarted node may have a new address.
            return MetaHandle::register(leader, Some(self.node), info, wait)
                .await
                .map(drop)
                .map_err(super::plain);
        }
        if meta.cluster() == 0 {
            // A generated key is kept in a file too: a backup does not have it.
            let key = self
                .key
                .clone()
                .map_or_else(|| SecretVault::key_of(&self.file.with_file_name("secret.key")), Ok)
                .map_err(super::plain)?;
            match &self.restores {
                Some(backup) => restore(config, objects, meta, backup, self.cluster, key).await,
                None => meta.bootstrap(self.cluster, key).await,
            }
            .map_err(super::plain)?;
        }
        let known = meta.nodes().contains_key(&self.node).then_some(self.node);
        let node = MetaHandle::register(leader, known, info, wait).await.map_err(super::plain)?;
        if node != self.node {
            bail!("the first node of a cluster is number 1, not {node}");
        }
        wait_for_store(|| mark(objects, self.cluster, &[])).await.map_err(super::plain)?;
        if self.restores.take().is_some() {
            self.store()?;
        }
        Ok(())
    }
}
