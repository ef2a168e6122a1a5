//! Rolling upgrades. A cluster has nodes of this release and of the last one only, so code needs no
//! form for anything older. An upgrade is under way until the handshake of every node has announced
//! this release's codec version and the leader has enabled it. Until then, requests that the last
//! release cannot decode are refused here.

use crate::command::MetaChange;
use crate::meta::MetaHandle;
use crate::request::MetaRequest;
use crate::state::MetaState;
use eddyline_env::clock;
use eddyline_protocol::codec;
use eddyline_rpc::Hello;
use eddyline_types::{Error, NodeId, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

const _: () = assert!(
    codec::VERSION == eddyline_rpc::CODEC_VERSION
        && codec::LAST_RELEASE == eddyline_rpc::OLDEST_CODEC_VERSION,
    "the handshake must announce the codec's version"
);

/// The codec version of each node's latest handshake with this member. Every node connects to the
/// leader.
#[derive(Default)]
pub(crate) struct NodeCodecs(Mutex<BTreeMap<u64, u8>>);

impl NodeCodecs {
    /// Records a handshake, and refuses a node that cannot read the replicated state.
    pub(crate) fn admit(&self, other: &Hello, state: &MetaState) -> Result<()> {
        let (node, version) = (other.node, other.common_codec());
        self.0.lock().insert(node, version);
        if version < state.codec {
            let message = format!(
                "node {node} reads codec version {version}, and the cluster uses {}: upgrade the \
                 node",
                state.codec
            );
            return Err(Error::unavailable(message));
        }
        Ok(())
    }

    /// Enables the newest version that all nodes read, unless it is enabled. The handshake admits
    /// no node from before the last release.
    pub(crate) fn next_step(&self, state: &MetaState) -> Option<MetaChange> {
        let known = self.0.lock();
        let is_upgraded = |node: &NodeId| known.get(&node.0.into()) == Some(&codec::VERSION);
        let version =
            if state.nodes.keys().all(is_upgraded) { codec::VERSION } else { codec::LAST_RELEASE };
        (state.codec < version).then_some(MetaChange::EnableCodec(version))
    }
}

/// The change that upgrades a standalone server, unless it is upgraded.
pub(crate) fn finish(state: &MetaState) -> Option<MetaChange> {
    (state.codec < codec::VERSION).then_some(MetaChange::EnableCodec(codec::VERSION))
}

/// The upgraded form of a state that has no log.
pub(crate) fn finished(mut state: MetaState) -> MetaState {
    state.enable_codec(codec::VERSION);
    state
}

impl MetaHandle {
    /// Refuses a request that a node of the last release could not decode.
    pub(crate) fn check_readable(&self, request: &MetaRequest) -> Result<()> {
        let is_upgrading = !self.is_standalone() && self.state().codec < codec::VERSION;
        if is_upgrading && codec::encode(request)?[0] > codec::LAST_RELEASE {
            let message =
                "this statement needs every node in eddy_catalog.nodes upgraded or removed";
            return Err(Error::unavailable(message));
        }
        Ok(())
    }

    /// Waits until no upgrade from before the last release is under way. A leader of this release
    /// ends it at once; one of the last release waits for all nodes.
    pub async fn wait_for_earlier_upgrade(&self, wait: Duration) -> Result<()> {
        let mut state = self.watch_state();
        let ended =
            async { state.wait_for(|state| state.codec >= codec::LAST_RELEASE).await.is_ok() };
        if clock::timeout(wait, ended).await == Some(true) {
            return Ok(());
        }
        Err(Error::unavailable("the cluster has not finished its upgrade to the last release")
.with_hint("Upgrade or remove the other nodes in eddy_catalog.nodes, and start this one again."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::node::NodeInfo;
    #[test]
    fn a_version_is_enabled_after_the_last_node_is_upgraded() {
        let info = NodeInfo {
            address: String::new(),
            roles: vec![],
            version: String::new(),
            client_address: None,
            started_ms: 0,
            is_drained: false,
            resource_group: None,
        };
        let mut state = MetaState {
            nodes: [(NodeId(1), info.clone()), (NodeId(2), info)].into(),
            ..MetaState::default()
        };
        let codecs = NodeCodecs::default();
        let mut old = Hello::new("c", 2);
        old.codec = Some(codec::LAST_RELEASE.into());
        codecs.admit(&Hello::new("c", 1), &state).unwrap();
        assert_eq!(codecs.next_step(&state), Some(MetaChange::EnableCodec(codec::LAST_RELEASE)));
        state.enable_codec(codec::LAST_RELEASE);
        assert_eq!(codecs.next_step(&state), None, "node 2 is unknown");
        codecs.admit(&old, &state).unwrap();
        assert_eq!(codecs.next_step(&state), None);
        assert_eq!(state.encode().unwrap()[0], codec::LAST_RELEASE, "node 2 can read the state");
        codecs.admit(&Hello::new("c", 2), &state).unwrap();
        assert_eq!(codecs.next_step(&state), Some(MetaChange::EnableCodec(codec::VERSION)));
        state.enable_codec(codec::VERSION);
        assert!(codecs.admit(&old, &state).unwrap_err().message().contains("upgrade the node"));
    }
}
