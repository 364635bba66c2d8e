//! The decision tables for two clusters that meet. The first row that applies decides. Each side applies them to the
//! same two descriptions, so at most one gives way.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_core::ids::Term;

use self::Cause::{Older, Replaced, RestoredInOutage, ServedFirst};
use self::Verdict::{Defer, Halt, Join, Stay, Wait};
use crate::config::RaftTimeouts;
use crate::store::ClusterId;

/// A cluster as one of its nodes sees it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClusterSummary {
    /// An older cluster has a lower one. It is 0 while it is not known.
    pub(super) founded: Term,
    /// True if the node stores data of users.
    pub(super) has_data: bool,
    pub(super) has_table: bool,
    /// The [branch](ClusterId::branch) of the cluster.
    pub(super) lineage: Option<[u8; 8]>,
    pub(super) has_quorum: bool,
    pub(super) has_several_voters: bool,
    /// True if the node is the only voter of a cluster that it has founded from nothing.
    pub(super) is_lone_founder: bool,
    pub(super) is_halted: bool,
}

/// All that a node tells a node of another cluster.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Standing {
    pub(super) summary: ClusterSummary,
    /// `None` for a new node, and for one of protocol 12, which sends only the summary.
    pub(super) cluster: Option<ClusterId>,
    /// True if the cluster was restored or recovered, and has never served.
    pub(super) is_unused: bool,
    /// True if it has a quorum that commits.
    pub(super) is_serving: bool,
    /// The time since its last outage. `None` during one, and if the node does not know.
    pub(super) served_for: Option<Duration>,
    /// The time since it was founded. Durations can be compared even if the clocks of two clusters differ.
    pub(super) age: Duration,
    /// The time since the node's start.
    pub(super) uptime: Duration,
}

/// What a node does about another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Stay,
    /// Its unused cluster does not begin to serve yet.
    Wait,
    /// It decides once it has a quorum. Until then it cannot tell an outage from its own isolation.
    Defer,
    /// It forgets its cluster, which has acknowledged nothing.
    Join,
    /// It stops serving, and keeps its data.
    Halt(Cause),
}

/// The reason why the other cluster wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Older,
    Replaced,
    RestoredInOutage,
    ServedFirst,
}

fn first_match<const ROWS: usize>(rows: [(bool, Verdict); ROWS]) -> Verdict {
    rows.into_iter().find(|(applies, _)| *applies).map_or(Stay, |(_, verdict)| verdict)
}

impl Standing {
    /// The table for two clusters of one lineage. Others are [decided by their summaries](ClusterSummary::decide).
    pub(super) fn decide(&self, theirs: &Standing, timeouts: &RaftTimeouts) -> Verdict {
        let Some((own_id, their_id)) = self.related_ids(theirs) else { return self.summary.decide(theirs.summary) };
        let is_younger = (self.summary.founded, own_id) > (theirs.summary.founded, their_id);
        let (older, younger, younger_id) = if is_younger { (theirs, self, own_id) } else { (self, theirs, their_id) };
        let is_recovery = own_id.branch() == their_id.branch();
        let are_siblings = own_id.is_sibling_of(their_id);
        let is_replacement = !are_siblings && (is_recovery || younger_id.is_replacement());
        let has_same_backup = are_siblings && !is_recovery;

        let both_unused = self.is_unused && theirs.is_unused;
        let both_serve = self.is_serving && theirs.is_serving;
        // A quorum that was lost just before this node's start still shows for a moment.
        let is_early = self.uptime < timeouts.outage();
        let may_be_electing = theirs.served_for.is_some() || theirs.uptime < timeouts.outage();
        let is_patient = self.uptime < timeouts.outage() * 2;
        let span_needed = if are_siblings { younger.served_for } else { Some(younger.age) };
        let has_older_lasted = older.served_for >= span_needed;

        #[rustfmt::skip]
        let rows = [
            (self.summary.is_halted || theirs.summary.is_halted,      Stay),
            // An operator has declared the older one lost.
            (is_replacement && is_younger,                            Stay),
            (is_replacement,                                          Halt(Replaced)),
            // An unused cluster has nothing to lose.
            (both_unused && is_younger,                               Stay),
            (both_unused && has_same_backup,                          Join),
            (both_unused,                                             Halt(Replaced)),
            (self.is_unused && is_early,                              Wait),
            (self.is_unused && theirs.is_serving && has_same_backup,  Join),
            (self.is_unused && theirs.is_serving,                     Halt(ServedFirst)),
            (self.is_unused && may_be_electing && is_patient,         Wait),
            (self.is_unused,                                          Stay),
            // Both have served. A node without a quorum halts nobody.
            (both_serve && is_younger && has_older_lasted,            Halt(ServedFirst)),
            (both_serve && !is_younger && !has_older_lasted,          Halt(RestoredInOutage)),
            (theirs.is_serving && !self.is_serving,                   Defer),
        ];
        first_match(rows)
    }

    /// The ids of the two clusters, if they have one lineage and both nodes have its data.
    pub(super) fn related_ids(&self, theirs: &Standing) -> Option<(ClusterId, ClusterId)> {
        let has_state = |summary: ClusterSummary| summary.has_data && summary.founded != Term::default();
        let ids = self.cluster.zip(theirs.cluster).filter(|(own, other)| own.lineage() == other.lineage());
        ids.filter(|_| has_state(self.summary) && has_state(theirs.summary))
    }
}

impl ClusterSummary {
    pub(super) fn has_entities(self) -> bool {
        self.has_table && self.has_data
    }

    pub(super) fn has_majority(self) -> bool {
        self.has_quorum && self.has_several_voters
    }

    /// The table that nodes of protocol 12 apply too. A single stale node must not halt a cluster of several voters, nor
    /// one that an operator has restored.
    fn decide(self, theirs: ClusterSummary) -> Verdict {
        let they_serve_data = theirs.has_data && theirs.has_quorum;
        let they_are_established = theirs.has_entities() || theirs.has_majority();
        let they_count =
            !theirs.is_halted && theirs.founded != Term::default() && (they_are_established || they_serve_data);
        // It has crashed while it was abandoning its cluster, or has only begun to join one.
        let is_unfounded = self.founded == Term::default();
        let is_empty = !self.has_data;
        let is_younger = self.founded > theirs.founded;
        let is_recovery = self.lineage.is_some() && self.lineage == theirs.lineage;
        let is_second_founder = is_younger || self.is_lone_founder;
        let is_weaker =
            self.is_lone_founder || theirs.has_majority() || (theirs.has_quorum && !self.has_several_voters);
        // The state of entities matters more than that of jobs.
        let is_outranked = theirs.has_entities() || (theirs.has_data && theirs.has_majority() && !self.has_table);

        #[rustfmt::skip]
        let rows = [
            (self.is_halted || !they_count,                           Stay),
            (is_unfounded && is_empty && !self.has_quorum,            Join),
            (is_unfounded,                                            Stay),
            (is_recovery && is_younger,                               Stay),
            (is_recovery && is_empty,                                 Join),
            (is_recovery,                                             Halt(Replaced)),
            (is_empty && is_second_founder && they_are_established,   Join),
            (is_empty && !is_younger && they_serve_data,              Join),
            (is_empty,                                                Stay),
            (is_younger && is_weaker && is_outranked,                 Halt(Older)),
        ];
        first_match(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_gives_way_to_an_older_one_or_to_its_recovery_but_not_to_a_stale_node() {
        let data = ClusterSummary { has_data: true, has_table: true, ..ClusterSummary::default() };
        let survivor = ClusterSummary { founded: Term(1), lineage: Some([1; 8]), has_several_voters: true, ..data };
        let intact = ClusterSummary { has_quorum: true, ..survivor };
        let single = ClusterSummary { has_several_voters: false, ..intact };
        let founder = ClusterSummary { founded: Term(2), has_quorum: true, is_lone_founder: true, ..data };
        let restored = ClusterSummary { is_lone_founder: false, ..founder };
        let grown = ClusterSummary { has_several_voters: true, ..restored };
        let recovered = ClusterSummary { lineage: survivor.lineage, ..restored };
        for older in [survivor, intact, single] {
            assert_eq!(ClusterSummary { has_data: false, ..founder }.decide(older), Join);
            assert_eq!(founder.decide(older), Halt(Older));
            assert_eq!([founder, restored, grown].map(|younger| older.decide(younger)), [Stay, Stay, Stay]);
            assert_eq!((older.decide(recovered), recovered.decide(older)), (Halt(Replaced), Stay));
        }
        assert_eq!([survivor, intact, single].map(|older| restored.decide(older)), [Stay, Halt(Older), Halt(Older)]);
        assert_eq!([survivor, intact, single].map(|older| grown.decide(older)), [Stay, Halt(Older), Stay]);
        assert_eq!(founder.decide(ClusterSummary { has_table: false, ..intact }), Stay);
        let unused = ClusterSummary { has_data: false, ..intact };
        assert_eq!((unused.decide(founder), founder.decide(unused)), (Join, Stay));
    }
}
