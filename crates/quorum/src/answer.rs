//! Handlers for Raft RPCs from other voters. Requests are untrusted input, and none can crash this node.

use std::io::Cursor;

use bytes::Bytes;
use starling_core::ids::NodeId;
use starling_core::protocol::LedgerState;
use tokio::time::Instant;

use crate::network::NO_TABLE_STORAGE;
use crate::raft::{
    AppendRequest, AppendResponse, LogId, RaftSnapshot, SnapshotRequest, SnapshotResponse, Vote, VoteRequest,
};
use crate::shared::QuorumShared;
use crate::store::ClusterId;
use crate::table::TablePage;
use crate::wire::{self, QuorumAnswer, QuorumRefusal, QuorumRequest, RequestEnvelope};

/// The chunks of a snapshot that have arrived so far.
#[derive(Default)]
pub(crate) struct IncomingSnapshot {
    id: String,
    bytes: Vec<u8>,
}

impl QuorumShared {
    pub(crate) async fn answer(&self, from: NodeId, request: &[u8]) -> Bytes {
        let answer = self.handle_request(from, request).await.unwrap_or_else(QuorumAnswer::Refused);
        self.wake.notify_one();
        let encoded = match answer {
            // Only members of the same cluster get these answers.
            QuorumAnswer::Append(_) | QuorumAnswer::Heartbeat(_) | QuorumAnswer::Vote(_) => {
                wire::encode_member_answer(&answer, self.rpc.health_report())
            }
            _ => wire::encode(&answer),
        };
        encoded.unwrap_or_default()
    }

    async fn handle_request(&self, from: NodeId, request: &[u8]) -> Result<QuorumAnswer, QuorumRefusal> {
        let envelope = wire::decode_request(from, request);
        if let Some(RequestEnvelope { request, cluster, .. }) = &envelope
            && let Some(answer) = self.answer_stranger(from, *cluster, request)
        {
            return Ok(answer);
        }
        if self.problem().is_some() {
            return Err(if self.is_rolled_back() { QuorumRefusal::RolledBack } else { QuorumRefusal::Stopped });
        }
        let envelope = envelope.ok_or(QuorumRefusal::Malformed)?;
        if envelope.needs_table() && self.rpc.table.is_none() {
            self.rpc.report_problem(format!("this node {NO_TABLE_STORAGE}"));
            return Err(QuorumRefusal::NoTableStorage);
        }
        self.check_cluster(from, envelope.cluster, &envelope.request).await?;
        if self.is_write_hung()
            && !matches!(envelope.request, QuorumRequest::Heartbeat { .. } | QuorumRequest::Leave { .. })
        {
            return Err(QuorumRefusal::Stopped);
        }
        match envelope.request {
            QuorumRequest::Append(append) => Ok(QuorumAnswer::Append(self.append(append).await?)),
            QuorumRequest::Heartbeat { vote, has_quorum } => {
                if has_quorum {
                    self.note_leader_health(envelope.health, &envelope.lagging);
                }
                let answer = self.heartbeat(vote).await?;
                if has_quorum && !matches!(answer, AppendResponse::HigherVote(_)) {
                    self.rpc.health.set_stalled(envelope.health.is_some_and(|report| report.is_stalled));
                    if let Some(report) = envelope.health {
                        self.rpc.record_report(from, report);
                    }
                    self.rpc.lease.leader_has_quorum(Instant::now());
                    *self.rpc.lagging.lock() = envelope.lagging;
                }
                Ok(QuorumAnswer::Heartbeat(answer))
            }
            QuorumRequest::Vote(request) => self.vote(request).await,
            QuorumRequest::SuccessorVote(request) => {
                self.release_leases_for(&request).await?;
                self.vote(request).await
            }
            QuorumRequest::TakeOver(vote) => Ok(QuorumAnswer::Accepted(self.take_over(vote).await)),
            QuorumRequest::RolledBack { vote, acknowledged } => {
                Ok(QuorumAnswer::Accepted(self.on_rollback_reported(vote, acknowledged)))
            }
            QuorumRequest::Snapshot(chunk) => self.snapshot(chunk).await,
            QuorumRequest::PreVote(last) => Ok(QuorumAnswer::PreVote(self.grants_pre_vote(last, Instant::now()))),
            QuorumRequest::HasTableStorage => Ok(QuorumAnswer::HasTableStorage(self.rpc.table.is_some())),
            QuorumRequest::TablePage(page) => self.table_page(page).await,
            QuorumRequest::Leave { is_pinned } => Ok(QuorumAnswer::Leave(self.on_leave(from, is_pinned))),
            QuorumRequest::ReadRow { key, index } => self.answer_row(key, index).await.ok_or(QuorumRefusal::Stopped),
            QuorumRequest::Summary(_) | QuorumRequest::Standing(_) => Err(QuorumRefusal::Malformed),
        }
    }

    async fn vote(&self, request: VoteRequest) -> Result<QuorumAnswer, QuorumRefusal> {
        let term = request.vote.leader_id.term;
        if !self.rpc.lease.admit_vote(term, Instant::now()) {
            return Err(QuorumRefusal::Stopped);
        }
        let answer = self.raft.vote(request).await.map_err(|_| QuorumRefusal::Stopped)?;
        if answer.vote_granted {
            self.rpc.lease.observe_term(term);
        }
        Ok(QuorumAnswer::Vote(answer))
    }

    /// Openraft handles nothing during a write. A heartbeat does not wait for that, so slow disks cost no lease.
    async fn heartbeat(&self, vote: Vote) -> Result<AppendResponse, QuorumRefusal> {
        if self.store.latency.data_wait().is_some()
            && self.store.hard_state().vote == Some(vote)
            && self.rpc.lease.promise(vote.leader_id.term, Instant::now(), self.config.timeouts.follower_lease())
        {
            return Ok(AppendResponse::Success);
        }
        if self.is_write_hung() {
            return Err(QuorumRefusal::Stopped);
        }
        // A heartbeat has no entries, so it fits every log.
        self.append(AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }).await
    }

    /// Pages have only committed rows, so those of a deposed leader are valid too.
    async fn table_page(&self, page: TablePage) -> Result<QuorumAnswer, QuorumRefusal> {
        let table = self.rpc.table.as_ref().ok_or(QuorumRefusal::NoTableStorage)?;
        let progress = table.run(move |table| table.receive_page(&page)).await;
        progress.map(QuorumAnswer::TablePage).map_err(|error| {
            self.rpc.report_problem(format!("{}: {error}", table.storage().display_path()));
            QuorumRefusal::Stopped
        })
    }

    /// Returns whether the table's storage has everything up to this entry.
    async fn has_table_up_to(&self, last: Option<LogId>) -> bool {
        let Some(table) = &self.rpc.table else { return false };
        table.run(|table| table.storage().index()).await.is_ok_and(|index| index >= last.map(|id| id.index))
    }

    /// Refuses a request of another cluster. A node without a log joins the first cluster that invites it.
    async fn check_cluster(
        &self,
        from: NodeId,
        cluster: ClusterId,
        request: &QuorumRequest,
    ) -> Result<(), QuorumRefusal> {
        let local_cluster = self.store.hard_state().cluster;
        if local_cluster == Some(cluster) {
            return Ok(());
        }
        let _bootstrap_guard = self.bootstrap_lock.lock().await;
        let local_cluster = self.store.hard_state().cluster;
        if local_cluster == Some(cluster) {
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
        self.rpc.note_stranger(from);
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
            // The term comes first, since a successor relies on it as soon as no request is in progress.
            self.rpc.lease.observe_term(vote.leader_id.term);
            request_guard.accepted();
        }
        Ok(answer)
    }

    /// Openraft asserts that a term has one leader. Only a faulty node can claim to be the second one.
    fn check_leader(&self, vote: &Vote) -> Result<(), QuorumRefusal> {
        let current_vote = self.metrics.borrow().vote;
        let same_term = current_vote.committed && current_vote.leader_id.term == vote.leader_id.term;
        if same_term && current_vote.leader_id.voted_for != vote.leader_id.voted_for {
            tracing::error!(term = current_vote.leader_id.term, "two nodes claim to be the leader in this term");
            return Err(QuorumRefusal::Malformed);
        }
        Ok(())
    }

    async fn snapshot(&self, chunk: SnapshotRequest) -> Result<QuorumAnswer, QuorumRefusal> {
        self.check_leader(&chunk.vote)?;
        let current_vote = self.metrics.borrow().vote;
        if current_vote > chunk.vote {
            return Ok(QuorumAnswer::Snapshot(SnapshotResponse { vote: current_vote }));
        }
        let mut incoming = self.incoming_snapshot.lock().await;
        let offset = usize::try_from(chunk.offset).unwrap_or(usize::MAX);
        if offset == 0 {
            *incoming = IncomingSnapshot { id: chunk.meta.snapshot_id.clone(), bytes: Vec::new() };
        }
        if incoming.id != chunk.meta.snapshot_id || offset > incoming.bytes.len() {
            return Ok(QuorumAnswer::SnapshotMismatch);
        }
        incoming.bytes.truncate(offset);
        incoming.bytes.extend_from_slice(&chunk.data);
        if !chunk.done {
            return Ok(QuorumAnswer::Snapshot(SnapshotResponse { vote: chunk.vote }));
        }
        let bytes = std::mem::take(&mut *incoming).bytes;
        let has_table = postcard::from_bytes::<LedgerState>(&bytes).map_err(|_| QuorumRefusal::Malformed)?.has_table();
        if has_table && !self.has_table_up_to(chunk.meta.last_log_id).await {
            return Err(QuorumRefusal::Malformed);
        }
        let snapshot = RaftSnapshot { meta: chunk.meta, snapshot: Box::new(Cursor::new(bytes)) };
        let request_guard = self.rpc.lease.begin_leader_request();
        let response = self.raft.install_full_snapshot(chunk.vote, snapshot).await;
        let response = response.map_err(|_| QuorumRefusal::Stopped)?;
        if response.vote == chunk.vote {
            self.rpc.lease.observe_term(chunk.vote.leader_id.term);
            request_guard.accepted();
        } else {
            request_guard.refused();
        }
        Ok(QuorumAnswer::Snapshot(response.into()))
    }

    /// Returns whether this node grants a pre-vote to a candidate whose log ends at `last`: it knows of no leader, and
    /// its own log is not more up to date.
    fn grants_pre_vote(&self, last: Option<LogId>, now: Instant) -> bool {
        let metrics = self.metrics();
        !self.follows(&metrics, now) && self.has_leader_lease(now).is_none() && last >= self.store.last()
    }
}
