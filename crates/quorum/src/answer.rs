//! Handlers for Raft RPCs from other voters. Requests are untrusted input, and none can crash this node.

use std::io::Cursor;

use bytes::Bytes;
use starling_core::ids::NodeId;
use starling_core::protocol::LedgerState;
use tokio::time::Instant;

use crate::raft::{AppendRequest, AppendResponse, LogId, RaftSnapshot, SnapshotRequest, SnapshotResponse, Vote};
use crate::shared::QuorumShared;
use crate::store::ClusterId;
use crate::wire::{self, QuorumAnswer, QuorumRefusal, QuorumRequest};

/// The chunks of a snapshot that have arrived so far.
#[derive(Default)]
pub(crate) struct IncomingSnapshot {
    id: String,
    bytes: Vec<u8>,
}

impl QuorumShared {
    pub(crate) async fn answer(&self, from: NodeId, request: &[u8]) -> Bytes {
        let answer = self.answer_to(from, request).await.unwrap_or_else(QuorumAnswer::Refused);
        self.wake.notify_one();
        wire::encode(&answer).unwrap_or_default()
    }

    async fn answer_to(&self, from: NodeId, request: &[u8]) -> Result<QuorumAnswer, QuorumRefusal> {
        if self.problem().is_some() {
            return Err(QuorumRefusal::Stopped);
        }
        let envelope = wire::decode_request(from, request).ok_or(QuorumRefusal::Malformed)?;
        self.check_cluster(from, envelope.cluster, &envelope.request).await?;
        match envelope.request {
            QuorumRequest::Append(append) => Ok(QuorumAnswer::Append(self.append(append).await?)),
            QuorumRequest::Heartbeat { vote, has_quorum } => {
                // A heartbeat has no entries, so it fits every log.
                let append = AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
                let answer = self.append(append).await?;
                if has_quorum && !matches!(answer, AppendResponse::HigherVote(_)) {
                    self.rpc.lease.leader_has_quorum(Instant::now());
                }
                Ok(QuorumAnswer::Heartbeat(answer))
            }
            QuorumRequest::Vote(request) => {
                let term = request.vote.leader_id.term;
                let answer = self.raft.vote(request).await.map_err(|_| QuorumRefusal::Stopped)?;
                if answer.vote_granted {
                    self.rpc.lease.promise(term);
                }
                Ok(QuorumAnswer::Vote(answer))
            }
            QuorumRequest::Snapshot(piece) => self.snapshot(piece).await,
            QuorumRequest::PreVote(last) => Ok(QuorumAnswer::PreVote(self.would_vote(last, Instant::now()))),
        }
    }

    /// Refuses a request of another cluster. A node without a log joins the first cluster that invites it.
    async fn check_cluster(
        &self,
        from: NodeId,
        cluster: ClusterId,
        request: &QuorumRequest,
    ) -> Result<(), QuorumRefusal> {
        let own = self.store.promise().cluster;
        if own == Some(cluster) {
            return Ok(());
        }
        let _founding = self.bootstrap_lock.lock().await;
        let own = self.store.promise().cluster;
        if own == Some(cluster) {
            return Ok(());
        }
        if self.store.is_new() {
            let is_invited = matches!(
                request,
                QuorumRequest::Append(_) | QuorumRequest::Snapshot(_) | QuorumRequest::Heartbeat { .. }
            );
            if !is_invited {
                return Err(QuorumRefusal::NoCluster);
            }
            tracing::info!(leader = %from, "joining the quorum of this leader");
            return self.store.save_cluster(cluster).await.map_err(|_| QuorumRefusal::Stopped);
        }
        let place = self.store.place();
        self.rpc.report_problem(format!(
            "this node's data directory {place} belongs to another cluster than node {from}: start one of them with \
             another --data-dir"
        ));
        Err(QuorumRefusal::OtherCluster)
    }

    async fn append(&self, append: AppendRequest) -> Result<AppendResponse, QuorumRefusal> {
        let vote = append.vote;
        self.check_leader(&vote)?;
        let request_guard = self.rpc.lease.begin_leader_request();
        let answer = self.raft.append_entries(append).await.map_err(|_| QuorumRefusal::Stopped)?;
        if matches!(answer, AppendResponse::HigherVote(_)) {
            request_guard.refused();
        } else {
            request_guard.accepted();
            self.rpc.lease.promise(vote.leader_id.term);
        }
        Ok(answer)
    }

    /// Openraft asserts that a term has one leader. Only a faulty node can claim to be the second one.
    fn check_leader(&self, vote: &Vote) -> Result<(), QuorumRefusal> {
        let known = self.metrics.borrow().vote;
        let same_term = known.committed && known.leader_id.term == vote.leader_id.term;
        if same_term && known.leader_id.voted_for != vote.leader_id.voted_for {
            tracing::error!(term = known.leader_id.term, "two nodes claim to be the leader in this term");
            return Err(QuorumRefusal::Malformed);
        }
        Ok(())
    }

    async fn snapshot(&self, piece: SnapshotRequest) -> Result<QuorumAnswer, QuorumRefusal> {
        self.check_leader(&piece.vote)?;
        let known = self.metrics.borrow().vote;
        if known > piece.vote {
            return Ok(QuorumAnswer::Snapshot(SnapshotResponse { vote: known }));
        }
        let mut incoming = self.incoming_snapshot.lock().await;
        let offset = usize::try_from(piece.offset).unwrap_or(usize::MAX);
        if offset == 0 {
            *incoming = IncomingSnapshot { id: piece.meta.snapshot_id.clone(), bytes: Vec::new() };
        }
        if incoming.id != piece.meta.snapshot_id || offset > incoming.bytes.len() {
            return Ok(QuorumAnswer::SnapshotMismatch);
        }
        incoming.bytes.truncate(offset);
        incoming.bytes.extend_from_slice(&piece.data);
        if !piece.done {
            return Ok(QuorumAnswer::Snapshot(SnapshotResponse { vote: piece.vote }));
        }
        let bytes = std::mem::take(&mut *incoming).bytes;
        if postcard::from_bytes::<LedgerState>(&bytes).is_err() {
            return Err(QuorumRefusal::Malformed);
        }
        let snapshot = RaftSnapshot { meta: piece.meta, snapshot: Box::new(Cursor::new(bytes)) };
        let request_guard = self.rpc.lease.begin_leader_request();
        let done = self.raft.install_full_snapshot(piece.vote, snapshot).await;
        let done = done.map_err(|_| QuorumRefusal::Stopped)?;
        if done.vote == piece.vote {
            request_guard.accepted();
            self.rpc.lease.promise(piece.vote.leader_id.term);
        } else {
            request_guard.refused();
        }
        Ok(QuorumAnswer::Snapshot(done.into()))
    }

    /// Returns whether this node grants a pre-vote to a candidate whose log ends at `last`: it knows of no leader, and
    /// its own log is not more up to date.
    fn would_vote(&self, last: Option<LogId>, now: Instant) -> bool {
        let metrics = self.metrics();
        !self.follows(&metrics, now) && self.still_leads(now).is_none() && last >= self.store.last()
    }
}
