//! The leader's side of the [gate](crate::gate): it checks the nodes, and records the first use of protocol 16.

use std::sync::Arc;

use starling_core::protocol::LedgerEntry;

use super::{Coordinator, Peer, State};
use crate::gate::{Feature, PROTOCOL, Verdict};
use crate::wire::FromCoordinator;

impl Coordinator {
    /// Returns whether the ledger says that the cluster uses protocol 16.
    pub(super) fn is_gate_open(&self) -> bool {
        self.quorum.ledger().protocol() >= PROTOCOL
    }

    /// Lets the cluster use a feature, unless it may have a node of release 0.5.0.
    pub(super) async fn require(&self, feature: Feature) -> Verdict {
        let _turn = self.gate.lock().await;
        if !self.is_gate_open() {
            let name = feature.name();
            self.node.environment.check_every_node_speaks_protocol_16(name).await?;
            if let Some(peer) = self.state.lock().outdated_peers().next() {
                return Err(format!("{name} cannot be used while node {} runs 0.5.0: upgrade that node", peer.node));
            }
            let proposed = self.quorum.propose(LedgerEntry::Protocol16Used { feature: name.to_owned() }).await;
            proposed.map_err(|error| format!("the first use of {name} cannot be recorded now; try again: {error}"))?;
            tracing::info!(feature = name, "the cluster uses protocol 16, and refuses nodes of 0.5.0 from now on");
        }
        // One may have joined since the check.
        self.state.lock().outdated_peers().for_each(|peer| peer.outbox.close());
        Ok(())
    }

    /// Answers the request of a node.
    pub(super) fn answer_requirement(self: &Arc<Coordinator>, peer: &Arc<Peer>, feature: Feature) {
        let (coordinator, peer) = (Arc::clone(self), Arc::clone(peer));
        self.node.spawn(async move {
            let verdict = coordinator.require(feature).await;
            // A deposed leader stays silent, so that the node asks its successor.
            if verdict.is_ok() || coordinator.has_leader_lease() {
                peer.outbox.push(&FromCoordinator::Verdict(feature, verdict));
            } else {
                peer.outbox.close();
            }
        });
    }
}

impl State {
    /// The open sessions of nodes that run release 0.5.0.
    pub(super) fn outdated_peers(&self) -> impl Iterator<Item = &Peer> {
        let peers = self.members.values().map(|member| &*member.peer);
        peers.filter(|peer| peer.protocol < PROTOCOL && !peer.outbox.is_closed())
    }
}
