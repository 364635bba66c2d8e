//! Decides what a node does when it meets a node of another cluster.
//!
//! That happens when a first node has lost its disk, and founds a cluster again. The two nodes exchange summaries, and
//! each decides for itself. A node with data never deletes it, and never joins the other cluster.

use serde::{Deserialize, Serialize};
use starling_core::ids::{NodeId, Term};
use tokio::time::Instant;

use crate::shared::QuorumShared;
use crate::store::{ClusterId, HALTED};
use crate::wire::{QuorumAnswer, QuorumRequest};

/// A cluster as one of its nodes sees it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClusterSummary {
    /// An older cluster has a lower one. It is 0 while it is not known.
    founded: Term,
    /// True if the node stores data of users.
    has_data: bool,
    has_table: bool,
    /// Equal for a cluster and those that were recovered from it.
    lineage: Option<[u8; 8]>,
    has_quorum: bool,
    has_several_voters: bool,
    /// True if the node is the only voter of a cluster that it has founded from nothing.
    is_lone_founder: bool,
    is_halted: bool,
}

/// What a node does about another cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Resolution<Reason = String> {
    /// It forgets its own cluster, which has no data. The other one's leader then invites it.
    Abandon,
    /// It stops serving, and keeps its data.
    Halt(Reason),
}

impl ClusterSummary {
    fn has_entities(self) -> bool {
        self.has_table && self.has_data
    }

    fn has_majority(self) -> bool {
        self.has_quorum && self.has_several_voters
    }

    fn is_related_to(self, other: ClusterSummary) -> bool {
        self.lineage.is_some() && self.lineage == other.lineage
    }

    /// A single stale node must not halt a cluster of several voters, nor one that an operator has restored.
    fn resolve(self, theirs: ClusterSummary) -> Option<Resolution<()>> {
        let is_serving_data = theirs.has_data && theirs.has_quorum;
        let is_alive = !theirs.is_halted && (theirs.has_entities() || theirs.has_majority() || is_serving_data);
        if self.is_halted || !is_alive || theirs.founded == Term::default() {
            return None;
        }
        if self.founded == Term::default() {
            // It has crashed while it was abandoning its cluster, or has only begun to join one.
            return (!self.has_data && !self.has_quorum).then_some(Resolution::Abandon);
        }
        let is_younger = self.founded > theirs.founded;
        if self.is_related_to(theirs) {
            // An operator has declared the older one lost.
            return (!is_younger).then_some(if self.has_data { Resolution::Halt(()) } else { Resolution::Abandon });
        }
        if !self.has_data {
            let is_founder_again =
                (is_younger || self.is_lone_founder) && (theirs.has_entities() || theirs.has_majority());
            return (is_founder_again || (!is_younger && is_serving_data)).then_some(Resolution::Abandon);
        }
        let is_weaker =
            self.is_lone_founder || theirs.has_majority() || (theirs.has_quorum && !self.has_several_voters);
        // The state of entities matters more than that of jobs.
        let is_outranked = theirs.has_entities() || (theirs.has_data && theirs.has_majority() && !self.has_table);
        (is_younger && is_weaker && is_outranked).then_some(Resolution::Halt(()))
    }
}

impl QuorumShared {
    pub(crate) fn summary(&self) -> ClusterSummary {
        let (view, cluster) = (self.current_view(Instant::now()), self.store.hard_state().cluster);
        ClusterSummary {
            founded: view.founded,
            has_data: self.store.has_data(),
            has_table: view.has_table,
            lineage: cluster.map(ClusterId::lineage),
            has_quorum: view.has_quorum,
            has_several_voters: view.voters.len() > 1,
            is_lone_founder: view.voters == [self.config.node] && !cluster.is_some_and(ClusterId::is_restored),
            is_halted: view.is_halted,
        }
    }

    pub(crate) async fn exchange_summaries(&self, stranger: NodeId) {
        match self.rpc.exchange(stranger, QuorumRequest::Summary(self.summary())).await {
            Ok(QuorumAnswer::Summary(theirs)) => self.on_summary(stranger, Some(theirs)),
            Ok(_) => self.on_summary(stranger, None),
            Err(_) => {}
        }
    }

    /// Handles the summary of a node of another cluster. One of protocol 11 has none.
    pub(crate) fn on_summary(&self, stranger: NodeId, theirs: Option<ClusterSummary>) {
        let (own, path) = (self.summary(), self.store.path());
        let resolution = match theirs.and_then(|theirs| own.resolve(theirs)) {
            Some(Resolution::Abandon) => {
                tracing::warn!(node = %stranger, "this node's cluster has stored nothing, so it joins that of another node");
                Resolution::Abandon
            }
            Some(Resolution::Halt(())) => {
                let relation = match theirs.is_some_and(|theirs| own.is_related_to(theirs)) {
                    true => "a cluster that was recovered from this one",
                    false => "an older cluster, and both clusters have acknowledged changes",
                };
                Resolution::Halt(format!(
                    "this node has stopped serving: node {stranger} belongs to {relation}. Keep {path}, which may have \
                     changes that the other cluster lacks. To serve them, stop the other cluster, delete {path}/{HALTED} \
                     and restart; otherwise let a node with a new data directory join the other cluster"
                ))
            }
            None => return self.report_stranger(stranger, own, theirs),
        };
        *self.resolution.lock() = Some(resolution);
        self.wake.notify_one();
    }

    fn report_stranger(&self, stranger: NodeId, own: ClusterSummary, theirs: Option<ClusterSummary>) {
        let resolution = theirs.and_then(|theirs| theirs.resolve(own));
        let has_state = |it: ClusterSummary| it.has_entities() || (it.has_data && it.has_majority());
        let detail = match theirs {
            // A node that has just abandoned its cluster has none.
            Some(theirs) if resolution == Some(Resolution::Abandon) || theirs.founded == Term::default() => return,
            Some(theirs) if resolution.is_some() || theirs.is_halted => ", which has stopped serving",
            Some(theirs) if !has_state(theirs) && !own.has_entities() => {
                ": start it with another --data-dir if it should join this one"
            }
            _ => ", with data of its own: keep all directories, and stop the nodes of the cluster that you do not want",
        };
        self.rpc.report_problem(format!("node {stranger} belongs to another cluster{detail}"));
    }

    pub(crate) async fn halt(&self, reason: String) {
        tracing::error!("{reason}");
        if let Err(error) = self.store.halt(reason).await {
            tracing::warn!(%error, "this node will serve again after a restart");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_gives_way_to_an_older_one_or_to_its_recovery_but_not_to_a_stale_node() {
        let (abandon, halt) = (|| Some(Resolution::Abandon), || Some(Resolution::Halt(())));
        let data = ClusterSummary { has_data: true, has_table: true, ..ClusterSummary::default() };
        let survivor = ClusterSummary { founded: Term(1), lineage: Some([1; 8]), has_several_voters: true, ..data };
        let intact = ClusterSummary { has_quorum: true, ..survivor };
        let single = ClusterSummary { has_several_voters: false, ..intact };
        let founder = ClusterSummary { founded: Term(2), has_quorum: true, is_lone_founder: true, ..data };
        let restored = ClusterSummary { is_lone_founder: false, ..founder };
        let grown = ClusterSummary { has_several_voters: true, ..restored };
        let recovered = ClusterSummary { lineage: survivor.lineage, ..restored };
        for older in [survivor, intact, single] {
            assert_eq!(ClusterSummary { has_data: false, ..founder }.resolve(older), abandon());
            assert_eq!(founder.resolve(older), halt());
            assert_eq!([founder, restored, grown].map(|younger| older.resolve(younger)), [None, None, None]);
            assert_eq!((older.resolve(recovered), recovered.resolve(older)), (halt(), None));
        }
        assert_eq!([survivor, intact, single].map(|older| restored.resolve(older)), [None, halt(), halt()]);
        assert_eq!([survivor, intact, single].map(|older| grown.resolve(older)), [None, halt(), None]);
        assert_eq!(founder.resolve(ClusterSummary { has_table: false, ..intact }), None);
        let unused = ClusterSummary { has_data: false, ..intact };
        assert_eq!((unused.resolve(founder), founder.resolve(unused)), (abandon(), None));
    }
}
