//! The Raft RPC client, and openraft's network traits on top of a [`Transport`].

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::error::{
    Fatal, InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError, RemoteError, ReplicationClosed,
    SnapshotMismatch, StreamingError, Unreachable,
};
use openraft::network::snapshot_transport::{Chunked, SnapshotTransport};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::{EmptyNode, SnapshotSegmentId};
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use tokio::time::{Instant, timeout};

use crate::commit_notice::CommitNotices;
use crate::conflict::ServiceRecord;
use crate::error::TransportError;
use crate::health::Health;
use crate::lease::LeaderLease;
use crate::members::MEMBERS_MAX;
use crate::raft::{
    AppendRequest, AppendResponse, RaftSnapshot, SnapshotRequest, SnapshotResponse, Types, Vote, VoteRequest,
    VoteResponse,
};
use crate::rollback::{AcknowledgedEntries, describe_rollback};
use crate::store::QuorumStore;
use crate::succession::appoints_only_voter;
use crate::table::Table;
use crate::wire::{self, QuorumAnswer, QuorumRefusal, QuorumRequest};

/// Carries requests to other nodes. The receiving node passes each request, with the id of its sender, to
/// [`Quorum::answer`](crate::Quorum::answer), and sends the result back.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and waits for the answer. It needs no timeout, since the caller drops the future when it takes
    /// too long.
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

/// Sends RPCs, and records acknowledgements for the lease and problems for the operator.
pub(crate) struct QuorumRpc {
    pub(crate) store: Arc<QuorumStore>,
    pub(crate) table: Option<Arc<Table>>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) lease: LeaderLease,
    pub(crate) health: Health,
    pub(crate) service: ServiceRecord,
    /// The timeout of a small request.
    pub(crate) request_timeout: Duration,
    /// The pause before an unreachable node is tried again.
    pub(crate) retry_interval: Duration,
    /// Recent problems with other nodes, each with the time when it last occurred.
    pub(crate) problems: Mutex<BTreeMap<String, Instant>>,
    /// The members that lag, as this leader or the last heartbeat has found them.
    pub(crate) lagging: Mutex<Vec<NodeId>>,
    /// The nodes of other clusters that the driver has yet to ask for their summaries.
    pub(crate) strangers: Mutex<BTreeSet<NodeId>>,
    /// The protocol that each member has spoken in its last answer.
    pub(crate) protocols: Mutex<BTreeMap<NodeId, u32>>,
    pub(crate) acknowledged: AcknowledgedEntries,
}

/// The reason why a request got no answer.
pub(crate) enum CallError {
    TooLarge,
    TimedOut(Duration),
    Failed(String),
}

/// The problem of a node without a storage in a cluster with a table.
pub(crate) const NO_TABLE_STORAGE: &str = "cannot store this cluster's entities, so it neither votes nor leads: give it a \
    data directory, and build it with the feature `entities`";

/// How long a problem is shown after it last occurred.
const PROBLEM_TTL: Duration = Duration::from_secs(60);

/// The most problems that are kept. Further ones are dropped until one expires.
const PROBLEMS_MAX: usize = 8;

/// The lowest bandwidth that a request's timeout allows for.
const BYTES_PER_SECOND_MIN: u64 = 1024 * 1024;

impl QuorumRpc {
    /// Sends a request and waits for its answer. The time limit grows with the size of the request.
    pub(crate) async fn send_request(&self, to: NodeId, message: QuorumRequest) -> Result<QuorumAnswer, CallError> {
        match self.exchange(to, message).await? {
            QuorumAnswer::Refused(refusal) => {
                self.report_refusal(to, &refusal);
                Err(CallError::Failed(format!("refused: {refusal:?}")))
            }
            answer => Ok(answer),
        }
    }

    /// Sends a request of openraft's replication, once this node has synced the entries that it calls committed. The
    /// majority that has committed them may include this node.
    pub(crate) async fn send_append(&self, to: NodeId, request: AppendRequest) -> Result<QuorumAnswer, CallError> {
        if let Some(committed) = request.leader_commit {
            let synced = self.store.wait_until_synced(committed.index).await;
            synced.map_err(|error| CallError::Failed(error.to_string()))?;
        }
        self.send_request(to, QuorumRequest::Append(request)).await
    }

    /// As [`send_request`](Self::send_request), but a refusal is an answer, and no problem.
    pub(crate) async fn exchange(&self, to: NodeId, message: QuorumRequest) -> Result<QuorumAnswer, CallError> {
        let hard_state = self.store.hard_state();
        let cluster =
            hard_state.cluster.ok_or_else(|| CallError::Failed("this node belongs to no cluster yet".to_owned()))?;
        let health = self.health_report();
        let request = wire::encode_request(cluster, hard_state.log_format(), message, &self.lagging.lock(), health);
        let request = request.ok_or(CallError::TooLarge)?;
        let time_limit = self.request_timeout + Duration::from_secs(request.len() as u64 / BYTES_PER_SECOND_MIN);
        let answer = timeout(time_limit, self.transport.call(to, request)).await;
        let answer = answer.map_err(|_| CallError::TimedOut(time_limit))?;
        let answer = answer.map_err(|error| CallError::Failed(error.to_string()))?;
        let (answer, report) =
            wire::decode_answer(&answer).ok_or_else(|| CallError::Failed("the answer cannot be read".to_owned()))?;
        if let Some(report) = report {
            self.record_report(to, report.health);
            self.protocols.lock().insert(to, report.protocol);
        }
        Ok(answer)
    }

    /// Notes a node of another cluster.
    pub(crate) fn note_stranger(&self, node: NodeId) {
        let mut strangers = self.strangers.lock();
        if strangers.len() < MEMBERS_MAX {
            strangers.insert(node);
        }
    }

    pub(crate) fn report_refusal(&self, peer: NodeId, refusal: &QuorumRefusal) {
        let text = match refusal {
            QuorumRefusal::OtherCluster => return self.note_stranger(peer),
            QuorumRefusal::Malformed if let Some(protocol) = self.store.hard_state().log_protocol() => format!(
                "node {peer} cannot read the replicated metadata, which needs protocol {protocol}: upgrade it; until \
                 then it neither votes nor leads"
            ),
            QuorumRefusal::Malformed => {
                format!("node {peer} does not understand this node: run the same version on both")
            }
            QuorumRefusal::NoTableStorage => format!("node {peer} {NO_TABLE_STORAGE}"),
            QuorumRefusal::RolledBack => describe_rollback(peer),
            QuorumRefusal::NoCluster | QuorumRefusal::Stopped => return,
        };
        self.report_problem(text);
    }

    /// Records a problem for the operator, and logs it if it is new.
    pub(crate) fn report_problem(&self, text: String) {
        let now = Instant::now();
        let mut problems = self.problems.lock();
        problems.retain(|_, at| now.saturating_duration_since(*at) < PROBLEM_TTL);
        if let Some(at) = problems.get_mut(&text) {
            *at = now;
        } else if problems.len() < PROBLEMS_MAX {
            tracing::warn!("{text}");
            problems.insert(text, now);
        }
    }

    /// The problems that have not expired.
    pub(crate) fn recent_problems(&self, now: Instant) -> Vec<String> {
        let problems = self.problems.lock();
        let recent = problems.iter().filter(|(_, at)| now.saturating_duration_since(**at) < PROBLEM_TTL);
        recent.map(|(text, _)| text.clone()).collect()
    }
}

/// Creates the [`RaftPeer`] through which openraft reaches a node.
pub(crate) struct RaftPeerFactory(pub(crate) Arc<QuorumRpc>);

/// Openraft's client for one other node.
pub(crate) struct RaftPeer {
    rpc: Arc<QuorumRpc>,
    node: NodeId,
    notices: CommitNotices,
}

impl RaftNetworkFactory<Types> for RaftPeerFactory {
    type Network = RaftPeer;

    async fn new_client(&mut self, node: NodeId, _: &EmptyNode) -> RaftPeer {
        RaftPeer { rpc: Arc::clone(&self.0), node, notices: CommitNotices::default() }
    }
}

type RaftRpcError<E> = RPCError<NodeId, EmptyNode, RaftError<NodeId, E>>;

fn unreachable_error<E: std::error::Error>(error: CallError) -> RaftRpcError<E> {
    RPCError::Unreachable(unreachable(error))
}

fn unreachable(error: CallError) -> Unreachable {
    let text = match error {
        CallError::TooLarge => "the request is too large".to_owned(),
        CallError::TimedOut(after) => format!("no answer in {after:?}"),
        CallError::Failed(text) => text,
    };
    // Openraft pauses before it tries an unreachable node again. After other errors it would try at once.
    Unreachable::new(&TransportError(text))
}

fn mismatched_response<E: std::error::Error>() -> RaftRpcError<E> {
    RPCError::Network(NetworkError::new(&TransportError("the response does not match the request".to_owned())))
}

impl RaftNetwork<Types> for RaftPeer {
    fn append_entries(
        &mut self,
        request: AppendRequest,
        _: RPCOption,
    ) -> impl Future<Output = Result<AppendResponse, RaftRpcError<openraft::error::Infallible>>> + Send {
        let (term, count, sent) = (request.vote.leader_id.term, request.entries.len() as u64, Instant::now());
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        // This is read before the request is sent, since another request may overtake it.
        let acknowledged = self.rpc.acknowledged.last(term, self.node);
        if appoints_only_voter(&request) {
            self.rpc.lease.resign(term);
        }
        let is_postponed = self.notices.postpone(&self.rpc, self.node, &request, acknowledged);
        async move {
            if is_postponed {
                // This repeats what the member has acknowledged, and does not renew the lease.
                return Ok(AppendResponse::Success);
            }
            let answer = match self.rpc.send_append(self.node, request).await {
                Ok(QuorumAnswer::Append(answer)) => answer,
                Ok(_) => return Err(mismatched_response()),
                Err(CallError::TooLarge) if count > 1 => {
                    return Err(PayloadTooLarge::new_entries_hint(count / 2).into());
                }
                Err(error) => return Err(unreachable_error(error)),
            };
            match answer {
                AppendResponse::HigherVote(_) => return Ok(answer),
                AppendResponse::Conflict if acknowledged.is_some() && previous <= acknowledged => {
                    self.rpc.acknowledged.record_loss(term, self.node);
                    self.rpc.report_problem(describe_rollback(self.node));
                    return Err(unreachable_error(CallError::Failed("the node has lost entries".to_owned())));
                }
                AppendResponse::Conflict => {}
                AppendResponse::Success => self.rpc.acknowledged.record(term, self.node, last),
                AppendResponse::PartialSuccess(last) => self.rpc.acknowledged.record(term, self.node, last),
            }
            self.rpc.lease.record_ack(term, self.node, sent);
            Ok(answer)
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<openraft::raft::SnapshotResponse<NodeId>, StreamingError<Types, Fatal<NodeId>>> {
        let mut cancel = Box::pin(cancel);
        let last = snapshot.meta.last_log_id;
        let index = last.map_or(0, |id| id.index);
        tokio::select! {
            sent = self.rpc.send_table(self.node, vote, index) => sent.map_err(unreachable)?,
            closed = &mut cancel => return Err(closed.into()),
        }
        let response = Chunked::send_snapshot(self, vote, snapshot, cancel, option).await?;
        if response.vote == vote {
            self.rpc.acknowledged.record(vote.leader_id.term, self.node, last);
        }
        Ok(response)
    }

    async fn install_snapshot(
        &mut self,
        request: SnapshotRequest,
        _: RPCOption,
    ) -> Result<SnapshotResponse, RaftRpcError<InstallSnapshotError>> {
        let (id, offset) = (request.meta.snapshot_id.clone(), request.offset);
        match self.rpc.send_request(self.node, QuorumRequest::Snapshot(request)).await {
            Ok(QuorumAnswer::Snapshot(answer)) => Ok(answer),
            Ok(QuorumAnswer::SnapshotMismatch) => {
                let at = |offset| SnapshotSegmentId { id: id.clone(), offset };
                let mismatch = SnapshotMismatch { expect: at(0), got: at(offset) };
                let source = RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch));
                Err(RPCError::RemoteError(RemoteError::new(self.node, source)))
            }
            Ok(_) => Err(mismatched_response()),
            Err(error) => Err(unreachable_error(error)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest,
        _: RPCOption,
    ) -> Result<VoteResponse, RaftRpcError<openraft::error::Infallible>> {
        let request = if self.rpc.lease.is_successor_in(request.vote.leader_id.term) {
            QuorumRequest::SuccessorVote(request)
        } else {
            QuorumRequest::Vote(request)
        };
        match self.rpc.send_request(self.node, request).await {
            Ok(QuorumAnswer::Vote(answer)) => Ok(answer),
            Ok(_) => Err(mismatched_response()),
            Err(error) => Err(unreachable_error(error)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.rpc.retry_interval))
    }
}
