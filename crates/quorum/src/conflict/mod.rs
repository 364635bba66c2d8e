//! Decides what a node does when it meets a node of another cluster.
//!
//! That happens when a first node has lost its disk and founds a cluster again, and after a restore or a recovery. The
//! two nodes describe their clusters, and each decides for itself by the `rules`. A node never deletes what its cluster
//! has acknowledged.

mod rules;
mod service;

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use starling_core::ids::{NodeId, Term};
use tokio::time::Instant;

use self::rules::{Cause, Verdict};
pub(crate) use self::rules::{ClusterSummary, Standing};
pub(crate) use self::service::{ServiceRecord, ServiceSpan};
use crate::shared::QuorumShared;
use crate::store::{ClusterId, HALTED};
use crate::wire::{QuorumAnswer, QuorumRequest};

/// What the driver must do about another cluster, or about a [rollback](crate::rollback).
pub(crate) enum Resolution {
    /// The node forgets its own cluster. The other one's leader then invites it.
    Abandon,
    /// It stops serving for this reason, and keeps its data.
    Halt(String),
}

/// A cluster about which the decision is [deferred](Verdict::Defer).
pub(crate) struct Rival {
    node: NodeId,
    standing: Standing,
    met_at: Instant,
}

impl QuorumShared {
    fn standing(&self) -> Standing {
        let view = self.current_view(Instant::now());
        let cluster = self.store.hard_state().cluster;
        let served_for = self.rpc.service.span().map(|span| span.length);
        let summary = ClusterSummary {
            founded: view.founded,
            has_data: self.store.has_data(),
            has_table: view.has_table,
            lineage: cluster.map(ClusterId::branch),
            has_quorum: view.has_quorum,
            has_several_voters: view.voters.len() > 1,
            is_lone_founder: view.voters == [self.config.node] && !cluster.is_some_and(ClusterId::is_restored),
            is_halted: view.is_halted,
        };
        Standing {
            summary,
            cluster,
            is_unused: self.store.is_unused(),
            is_serving: view.has_quorum && !view.is_stalled,
            served_for,
            age: time_since(view.founded).max(served_for.unwrap_or_default()),
            uptime: self.started_at.elapsed(),
        }
    }

    /// Extends the span of service, if the view shows a quorum that commits.
    pub(crate) fn record_service(&self) {
        let view = self.view.borrow();
        if view.has_quorum && !view.is_stalled {
            self.rpc.service.confirm();
        }
    }

    /// Asks all other nodes for their clusters, and returns whether this node's unused one may begin to serve.
    pub(crate) async fn survey(&self) -> bool {
        let hints = self.hints.lock().clone();
        let uptime = self.started_at.elapsed();
        // Nodes that know this one's address need a moment to dial it.
        if hints.is_searching || uptime < self.config.timeouts.lease {
            return false;
        }
        let others = hints.live.iter().map(|(node, _)| *node).filter(|node| *node != self.config.node);
        let answers = join_all(others.map(|node| self.compare_clusters(node))).await;
        let ignores_silence = uptime >= self.config.timeouts.outage() * 2;
        answers.into_iter().all(|may_serve| may_serve.unwrap_or(ignores_silence))
    }

    /// Decides about a node's cluster, and returns whether this one may serve. `None` if the node does not answer.
    pub(crate) async fn compare_clusters(&self, stranger: NodeId) -> Option<bool> {
        let own = self.standing();
        let answer = self.rpc.exchange(stranger, QuorumRequest::Standing(own)).await.ok()?;
        let QuorumAnswer::Standing(theirs) = answer else { return None };
        Some(own.cluster == theirs.cluster || self.resolve(stranger, &own, &theirs) == Verdict::Stay)
    }

    /// Answers a request that describes the sender's cluster. `None` for other requests.
    pub(crate) fn answer_stranger(
        &self,
        from: NodeId,
        cluster: ClusterId,
        request: &QuorumRequest,
    ) -> Option<QuorumAnswer> {
        let theirs = match *request {
            QuorumRequest::Standing(theirs) => theirs,
            QuorumRequest::Summary(summary) => Standing { summary, ..Standing::default() },
            _ => return None,
        };
        let own = self.standing();
        if own.cluster.is_some_and(|own| own != cluster) {
            self.resolve(from, &own, &theirs);
        }
        Some(match request {
            QuorumRequest::Standing(_) => QuorumAnswer::Standing(own),
            _ => QuorumAnswer::Summary(own.summary),
        })
    }

    /// Makes a deferred decision as soon as this node has a quorum, before anything is served.
    pub(crate) fn reconsider_rival(&self) {
        if self.rival.lock().is_none() {
            return;
        }
        let own = self.standing();
        let rival = self.rival.lock().take_if(|_| own.is_serving);
        if let Some(Rival { node, mut standing, met_at }) = rival {
            standing.age = standing.age.saturating_add(met_at.elapsed());
            standing.served_for = standing.served_for.map(|span| span.saturating_add(met_at.elapsed()));
            self.resolve(node, &own, &standing);
        }
    }

    fn resolve(&self, stranger: NodeId, own: &Standing, theirs: &Standing) -> Verdict {
        let verdict = own.decide(theirs, &self.config.timeouts);
        if theirs.summary.is_halted {
            self.rival.lock().take_if(|rival| rival.standing.cluster == theirs.cluster);
        }
        match verdict {
            Verdict::Stay => self.report_stranger(stranger, own, theirs),
            Verdict::Wait => {}
            Verdict::Defer => {
                *self.rival.lock() = Some(Rival { node: stranger, standing: *theirs, met_at: Instant::now() });
                self.rpc.report_problem(format!("node {stranger} serves another copy of this cluster"));
            }
            Verdict::Join => {
                tracing::warn!(node = %stranger, "this node's cluster has stored nothing, so it joins that of another node");
                *self.resolution.lock() = Some(Resolution::Abandon);
            }
            Verdict::Halt(cause) => *self.resolution.lock() = Some(Resolution::Halt(self.explain(stranger, cause))),
        }
        self.wake.notify_one();
        verdict
    }

    fn explain(&self, stranger: NodeId, cause: Cause) -> String {
        let path = self.store.path();
        let relation = match cause {
            Cause::Older => "an older cluster, and both clusters have acknowledged changes",
            Cause::Replaced => "a cluster that was recovered from this one, or restored to replace it",
            Cause::RestoredInOutage => "a restored copy of this cluster, which took over while this one did not serve",
            Cause::ServedFirst => {
                "a cluster with the same origin that still serves, which only `restore --replace` overrides"
            }
        };
        format!(
            "this node has stopped serving: node {stranger} belongs to {relation}. Keep {path}, which may have changes \
             that the other cluster lacks. To serve them, stop the other cluster, delete {path}/{HALTED} and restart; \
             otherwise let a node with a new data directory join the other cluster"
        )
    }

    fn report_stranger(&self, stranger: NodeId, own: &Standing, theirs: &Standing) {
        let summary = theirs.summary;
        let has_state = summary.has_entities() || (summary.has_data && summary.has_majority());
        let detail = match theirs.decide(own, &self.config.timeouts) {
            // A node that has just abandoned its cluster has none.
            _ if summary.founded == Term::default() => return,
            Verdict::Join | Verdict::Wait => return,
            Verdict::Defer => ", which has no quorum",
            Verdict::Halt(_) => ", which has stopped serving",
            Verdict::Stay if summary.is_halted => ", which has stopped serving",
            // A later meeting decides, once one of the two serves.
            Verdict::Stay if own.related_ids(theirs).is_some() => return,
            Verdict::Stay if !has_state && !own.summary.has_entities() => {
                ": start it with another --data-dir if it should join this one"
            }
            Verdict::Stay => {
                ", with data of its own: keep all directories, and stop the nodes of the cluster that you do not want"
            }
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

/// The time that has surely passed since a cluster was founded. Its term has only whole seconds.
fn time_since(founded: Term) -> Duration {
    let founded_by = Duration::from_secs(founded.0 / Term::before_founding(1, 0).0 + 1);
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(founded_by)
}
