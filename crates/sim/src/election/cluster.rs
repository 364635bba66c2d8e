//! The simulated nodes: starts, crashes and membership notifications.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use starling_core::ids::NodeId;
use starling_quorum::{Quorum, QuorumConfig, RaftTimeouts};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::disk::SimDisk;
use super::net::{NetworkPort, SimNetwork};
use super::plan::ElectionPlan;

/// A node, running or not.
pub(crate) struct ElectionNode {
    pub(crate) id: NodeId,
    pub(crate) disk: SimDisk,
    /// The incarnation number, incremented at each start.
    pub(crate) incarnation: u64,
    pub(crate) quorum: Option<Quorum>,
    /// The proposals without an answer.
    pub(crate) proposals: JoinSet<()>,
}

/// All nodes with their network.
pub(crate) struct ElectionCluster {
    pub(crate) plan: ElectionPlan,
    pub(crate) net: SimNetwork,
    pub(crate) nodes: Vec<ElectionNode>,
}

/// The default timing, with a shorter grace period for lost nodes than the usual half minute.
pub(crate) fn raft_timeouts() -> RaftTimeouts {
    RaftTimeouts {
        replace_voter_after: Duration::from_secs(10),
        hand_over_after: Duration::from_secs(3),
        ..RaftTimeouts::default()
    }
}

impl ElectionCluster {
    pub(crate) fn new(plan: ElectionPlan, net: SimNetwork) -> ElectionCluster {
        let id = |number: usize| NodeId([number as u8 + 1; 32]);
        let node = |number| ElectionNode {
            id: id(number),
            disk: SimDisk::default(),
            incarnation: 0,
            quorum: None,
            proposals: JoinSet::new(),
        };
        let nodes = (0..plan.ranks.len()).map(node).collect();
        ElectionCluster { plan, net, nodes }
    }

    /// Starts a node on its disk.
    pub(crate) async fn start(&mut self, number: usize) -> Result<(), String> {
        let node = &mut self.nodes[number];
        node.incarnation += 1;
        let config = QuorumConfig {
            rank: self.plan.ranks[number],
            voters_max: self.plan.voters_max,
            timeouts: raft_timeouts(),
            log_bytes_max: self.plan.log_bytes_max,
            ..QuorumConfig::new(node.id)
        };
        let port = NetworkPort { net: self.net.clone(), node: node.id, incarnation: node.incarnation };
        let started = Quorum::start_on(config, Arc::new(port), Box::new(node.disk.mount())).await;
        let quorum = started.map_err(|error| format!("node {} does not start: {error}", node.id))?;
        self.net.attach(node.id, node.incarnation, quorum.clone());
        node.quorum = Some(quorum);
        Ok(())
    }

    /// Kills a node, which loses its memory.
    pub(crate) async fn crash(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.disk.unmount();
        self.net.detach(node.id);
        node.quorum = None;
        node.proposals = JoinSet::new();
        // Tokio drops aborted tasks only when it next polls them.
        sleep(Duration::from_millis(1)).await;
    }

    /// The running nodes.
    pub(crate) fn running(&self) -> impl Iterator<Item = (&ElectionNode, &Quorum)> {
        self.nodes.iter().filter_map(|node| Some((node, node.quorum.as_ref()?)))
    }

    /// The indices of the running nodes, or of the stopped ones if `is_running` is false.
    pub(crate) fn node_indices(&self, is_running: bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| self.nodes[*number].quorum.is_some() == is_running).collect()
    }

    /// Notifies each running node of the reachable live nodes, as the mesh does.
    pub(crate) fn notify_membership(&self) {
        for (node, quorum) in self.running() {
            let is_reachable = |other: NodeId| !self.net.is_cut(other, node.id) && !self.net.is_cut(node.id, other);
            let live: BTreeSet<NodeId> =
                self.running().map(|(other, _)| other.id).filter(|other| is_reachable(*other)).collect();
            for other in &self.nodes {
                if !live.contains(&other.id) {
                    quorum.on_member_down(other.id);
                }
            }
            quorum.candidates(self.ranked(&live));
        }
    }

    /// These nodes with their ranks.
    pub(crate) fn ranked(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, starling_quorum::Rank)> {
        let ranks = self.nodes.iter().zip(&self.plan.ranks);
        ranks.filter(|(node, _)| nodes.contains(&node.id)).map(|(node, rank)| (node.id, *rank)).collect()
    }
}
