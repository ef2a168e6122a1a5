//! Rolling upgrades: the leader enables a codec version once the handshake of every node has
//! negotiated it.

use crate::state::MetaState;
use eddyline_protocol::codec;
use eddyline_rpc::Hello;
use eddyline_types::{Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;

const _: () = assert!(
    codec::VERSION == eddyline_rpc::CODEC_VERSION,
    "the handshake must announce the codec's version"
);

/// The codec version of each node's latest handshake with this member. Every node connects to the
/// leader.
#[derive(Default)]
pub(super) struct NodeCodecs(Mutex<BTreeMap<u64, u8>>);

impl NodeCodecs {
    /// Records a handshake, and refuses a node that cannot read the replicated state.
    pub(super) fn admit(&self, other: &Hello, state: &MetaState) -> Result<()> {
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

    /// Whether this release's version is not enabled yet, and can be.
    pub(super) fn can_enable(&self, state: &MetaState) -> bool {
        let known = self.0.lock();
        state.codec < codec::VERSION
            && state.nodes.keys().all(|node| known.get(&node.0.into()) == Some(&codec::VERSION))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use eddyline_protocol::node::NodeInfo;
    use eddyline_types::NodeId;

    #[test]
    fn a_version_is_enabled_after_the_last_node_is_upgraded() {
        let info = NodeInfo {
            address: String::new(),
            roles: vec![],
            version: String::new(),
            client_address: None,
            started_ms: 0,
            is_drained: false,
        };
        let mut state = MetaState {
            nodes: [(NodeId(1), info.clone()), (NodeId(2), info)].into(),
            ..MetaState::default()
        };
        let (codecs, mut old) = (NodeCodecs::default(), Hello::new("c", 2));
        old.codec = None;
        codecs.admit(&Hello::new("c", 1), &state).unwrap();
        assert!(!codecs.can_enable(&state), "node 2 is unknown");
        codecs.admit(&old, &state).unwrap();
        assert!(!codecs.can_enable(&state));
        assert_eq!(state.encode().unwrap()[0], 10, "node 2 can read the state");
        codecs.admit(&Hello::new("c", 2), &state).unwrap();
        assert!(codecs.can_enable(&state));
        state.codec = codec::VERSION;
        assert!(codecs.admit(&old, &state).unwrap_err().message().contains("upgrade the node"));
    }
}
