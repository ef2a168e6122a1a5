//! The first step of startup: opens meta and claims the object store. A standalone server needs no
//! network for that.

use super::identity::NodeIdentity;
use super::ownership::StoreOwnership;
use super::restore::{read_backup, vault_for};
use super::services::{NodeServices, PeerPool};
use super::{Infrastructure, migration, plain};
use super::{preflight, restore, survivor};
use crate::config::{ClusterConfig, Config};
use anyhow::{Result, ensure};
use eddyline_connect::SecretVault;
use eddyline_env::clock;
use eddyline_protocol::node::{NodeInfo, NodeRole};
use eddyline_raft_meta::RaftSettings;
use eddyline_raft_meta::cluster::leader::LeaderClient;
use eddyline_raft_meta::{ClusterMembership, CoordinatorConfig, MetaConfig, MetaHandle};
use eddyline_rpc::{Hello, LocalEndpoint, RpcServer};
use eddyline_types::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// How long a node looks for the rest of its cluster at start.
const JOIN_WAIT: Duration = Duration::from_secs(60);

/// The identity and services that all engines of a node depend on.
pub(super) struct NodeContext {
    /// 0 for a standalone server.
    pub node: NodeId,
    pub roles: Vec<NodeRole>,
    pub meta: MetaHandle,
    pub ownership: Arc<StoreOwnership>,
    pub vault: Arc<SecretVault>,
    /// `None` for a standalone server, whose engines call each other directly.
    pub peers: Option<ClusterConnections>,
}

/// The connections to and from the other nodes.
pub(super) struct ClusterConnections {
    pub leader: Arc<LeaderClient>,
    pub nodes: Arc<PeerPool>,
    pub services: Arc<NodeServices>,
    _server: RpcServer,
}

impl NodeContext {
    pub(super) async fn open(config: &Config, infrastructure: &Infrastructure) -> Result<Self> {
        if let Some(url) = &config.restore_url {
            restore::import(config, url, &infrastructure.objects).await.map_err(plain)?;
        }
        let restoring = survivor::prepare(config, infrastructure).await?;
        let config = restoring.as_ref().unwrap_or(config);
        if let Some(cluster) = &config.cluster {
            let context = Self::join(config, cluster, infrastructure).await?;
            return survivor::finish(config).map(|()| context);
        }
        if let Some(backup) = config.restore.as_ref().filter(|_| config.read_only) {
            let (state, backup_ms) =
                read_backup(&infrastructure.objects, backup).await.map_err(plain)?;
            tracing::info!("opened a backup with the commits up to {}", preflight::utc(backup_ms));
            let meta = MetaHandle::open_backup(&config.data_dir, meta_config(config), state)
                .map_err(plain)?;
            let ownership = StoreOwnership::unclaimed(&infrastructure.objects, &meta);
            let vault = open_vault(config, &meta)?;
            return Ok(NodeContext {
                node: NodeId::default(),
                roles: vec![NodeRole::Frontend],
                meta,
                ownership,
                vault,
                peers: None,
            });
        }
        let meta = MetaHandle::open(&config.data_dir, meta_config(config)).await.map_err(plain)?;
        let ownership =
            StoreOwnership::claim(&infrastructure.objects, &meta, config).await.map_err(plain)?;
        migration::migrate(&meta, &infrastructure.objects).await.map_err(plain)?;
        let vault = open_vault(config, &meta)?;
        Ok(NodeContext {
            node: NodeId::default(),
            roles: NodeRole::ALL.into(),
            meta,
            ownership,
            vault,
            peers: None,
        })
    }

    async fn join(
        config: &Config,
        cluster: &ClusterConfig,
        infrastructure: &Infrastructure,
    ) -> Result<Self> {
        let objects = &infrastructure.objects;
        let transport = &infrastructure.transport.clone().with_node_timeout(cluster.node_timeout);
        let info = node_info(config, cluster);
        let mut identity =
            NodeIdentity::find(config, objects, cluster, transport, &info, JOIN_WAIT).await?;
        let local = LocalEndpoint::new(
            Hello::new(identity.name(), identity.node.0.into()),
            transport.clone(),
        );
        let leader = LeaderClient::new(local.clone(), cluster.meta.clone());
        let membership = ClusterMembership {
            cluster: identity.name(),
            node: identity.node,
            is_member: cluster.roles.contains(&NodeRole::Meta),
            founds: identity.is_bootstrapping,
            address: cluster.advertise.clone(),
            transport: transport.clone(),
        };
        let (meta, member) = MetaHandle::in_cluster(
            &config.data_dir,
            meta_config(config),
            leader.clone(),
            membership,
        )
        .await
        .map_err(plain)?;
        let services = Arc::new(NodeServices::new(member.clone()));
        let server = RpcServer::start(&cluster.listen.to_string(), local.clone(), services.clone())
            .await
            .map_err(plain)?;
        tokio::select! {
            established = identity.establish(config, &meta, &leader, objects, info, JOIN_WAIT) => established?,
            error = meta.wait_halted() => return Err(plain(error)),
        }
        meta.wait_caught_up(&leader, JOIN_WAIT).await.map_err(plain)?;
        meta.wait_for_earlier_upgrade(JOIN_WAIT).await.map_err(plain)?;
        if let Some(member) = member {
            member.wait_voter().await;
        }
        let vault = open_vault(config, &meta)?;
        let ownership = StoreOwnership::of_cluster(objects, &meta);
        let peers = ClusterConnections {
            leader,
            nodes: Arc::new(PeerPool::new(meta.clone(), local)),
            services,
            _server: server,
        };
        Ok(NodeContext {
            node: identity.node,
            roles: cluster.roles.clone(),
            meta,
            ownership,
            vault,
            peers: Some(peers),
        })
    }
}

/// The key of the secrets is the setting, else the cluster's, else a file in the data directory.
/// Every meta node has that file, so that a restore finds the key on whichever is left.
fn open_vault(config: &Config, meta: &MetaHandle) -> Result<Arc<SecretVault>> {
    let file = config.data_dir.join("secret.key");
    let is_member = config.cluster.as_ref().is_some_and(|c| c.roles.contains(&NodeRole::Meta));
    let vault = match &config.secret_key {
        Some(key) => {
            ensure!(
                meta.is_standalone() || meta.key() == *key,
                "secret_key is not the key that the cluster was created with; to change it, restore a \
                 backup into empty data directories"
            );
            vault_for(&meta.catalog(), key)
        }
        None if meta.is_standalone() => SecretVault::open(&file),
        None if is_member => SecretVault::keep_key(&file, &meta.key())
            .and_then(|()| SecretVault::of_key(&meta.key())),
        None => SecretVault::of_key(&meta.key()),
    };
    let vault = vault.map_err(plain)?;
    for (name, _) in meta.catalog().secrets.iter().filter(|(_, secret)| !vault.can_decrypt(secret))
    {
        tracing::warn!(
            secret = name,
            "a secret was encrypted with another key; restore with that secret_key, or run ALTER SECRET"
        );
    }
    Ok(Arc::new(vault))
}

fn meta_config(config: &Config) -> MetaConfig {
    let coordinator = CoordinatorConfig {
        barrier_interval_ms: config.barrier_interval.as_millis() as u64,
        checkpoint_interval_ms: config.checkpoint_interval.as_millis() as u64,
        paused: config.paused,
        ..CoordinatorConfig::default()
    };
    let epochs_tell_time = !config.time_travel_retention.is_zero();
    let mut raft = RaftSettings::default();
    if let Some(cluster) = &config.cluster {
        raft.election_timeout = cluster.election_timeout;
        raft.transport = raft.transport.with_node_timeout(cluster.node_timeout);
    }
    MetaConfig { coordinator, raft, parallelism: config.parallelism, epochs_tell_time }
}

fn node_info(config: &Config, cluster: &ClusterConfig) -> NodeInfo {
    NodeInfo {
        address: cluster.advertise.clone(),
        roles: cluster.roles.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        started_ms: clock::unix_millis(),
        is_drained: false,
        resource_group: cluster.resource_group.clone(),
        client_address: cluster
            .roles
            .contains(&NodeRole::Frontend)
            .then(|| config.pg_listen.to_string()),
    }
}
