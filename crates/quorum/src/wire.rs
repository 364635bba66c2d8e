//! The Raft RPC messages, and the validation of incoming requests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_core::protocol::{V11, V15};
use starling_core::wire::PROTOCOL_VERSION;

use crate::conflict::{ClusterSummary, Standing};
use crate::handover::HandoverState;
use crate::health::HealthReport;
use crate::members::MEMBERS_MAX;
use crate::raft::{
    AppendRequest, AppendResponse, LogId, SnapshotRequest, SnapshotResponse, Vote, VoteRequest, VoteResponse,
};
use crate::store::{ClusterId, TABLE_FLAG};
use crate::table::{TablePage, TransferProgress};

/// The largest size of a request or an answer, in bytes.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The largest snapshot that a node accepts from another one, in bytes.
pub(crate) const SNAPSHOT_BYTES_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// The version of requests while the sender's log has only entries of protocol 10. Nodes of that protocol refuse any
/// other, so raising it would stop the quorum during an upgrade. Append variants instead, as for all messages.
pub(crate) const PROTOCOL: u32 = 2;

#[derive(Serialize, Deserialize)]
pub(crate) struct RequestEnvelope {
    /// [`PROTOCOL`], or the format of the sender's log. A node that could not read that log then refuses
    /// heartbeats and snapshots too, so it neither counts as a live voter nor gets a part of the ledger.
    protocol: u32,
    pub(crate) cluster: ClusterId,
    pub(crate) request: QuorumRequest,
    /// In a heartbeat, the members that lag. The list follows the envelope, where protocol 11 ignores it.
    #[serde(skip)]
    pub(crate) lagging: Vec<NodeId>,
    /// In a heartbeat, the leader's health. It follows that list, where protocol 12 ignores it.
    #[serde(skip)]
    pub(crate) health: Option<HealthReport>,
}

impl RequestEnvelope {
    /// Returns whether the sender's log needs the table.
    pub(crate) fn needs_table(&self) -> bool {
        self.protocol & TABLE_FLAG != 0
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum QuorumRequest {
    /// Adds entries to the log.
    Append(AppendRequest),
    /// Asks for the node's vote.
    Vote(VoteRequest),
    /// Sends a chunk of a snapshot.
    Snapshot(SnapshotRequest),
    /// Asserts the leadership of the sender, which was elected with this vote.
    Heartbeat {
        vote: Vote,
        /// True if a quorum has answered the leader within its lease.
        has_quorum: bool,
    },
    /// Asks whether the node would vote for the sender, whose last log entry is given. Has no side effects.
    PreVote(Option<LogId>),
    /// Asks whether the node has a storage for the table. Has no side effects.
    HasTableStorage,
    /// Sends a part of the table.
    TablePage(TablePage),
    /// Describes the sender's cluster to a node of another one. Since protocol 12.
    Summary(ClusterSummary),
    /// Tells the leader that the sender is about to stop. Since protocol 12.
    Leave { is_pinned: bool },
    /// As `Summary`, with the cluster's descent. Since protocol 13.
    Standing(Standing),
    /// Asks for the value of a row at this log index or a later one. Since protocol 13.
    ReadRow { key: Bytes, index: u64 },
    /// Asks the node to campaign at once. The sender was elected with this vote, and has resigned. Since protocol 16.
    TakeOver(Vote),
    /// As `Vote`, from a node that the leader of the previous term has asked to take over. Since protocol 16.
    SuccessorVote(VoteRequest),
    /// Tells the node that it has lost an entry which it has acknowledged to this leader. Since protocol 16.
    RolledBack { vote: Vote, acknowledged: LogId },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum QuorumAnswer {
    Append(AppendResponse),
    Vote(VoteResponse),
    Snapshot(SnapshotResponse),
    /// A chunk is missing, so all chunks must be sent again.
    SnapshotMismatch,
    Heartbeat(AppendResponse),
    PreVote(bool),
    Refused(QuorumRefusal),
    HasTableStorage(bool),
    TablePage(TransferProgress),
    Summary(ClusterSummary),
    Leave(HandoverState),
    Standing(Standing),
    /// The verified value of a row, or `None` if there is no such row.
    Row(Option<Bytes>),
    /// Whether the node acts on `TakeOver` or `RolledBack`.
    Accepted(bool),
}

/// The reason why a request was refused.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum QuorumRefusal {
    /// The request could not be decoded, or contradicts itself.
    Malformed,
    /// The node belongs to another cluster.
    OtherCluster,
    /// The node belongs to no cluster yet, and this request does not invite it to one.
    NoCluster,
    /// The node has stopped.
    Stopped,
    /// The sender's log needs the table, for which this node has no storage.
    NoTableStorage,
    /// The node's files were rolled back. Protocol 15 cannot decode this, which counts as a failed request too.
    RolledBack,
}

/// Encodes a request of a node whose log has `log_format`. `None` if it is too large.
pub(crate) fn encode_request(
    cluster: ClusterId,
    log_format: Option<u32>,
    request: QuorumRequest,
    lagging: &[NodeId],
    health: HealthReport,
) -> Option<Bytes> {
    let is_heartbeat = matches!(request, QuorumRequest::Heartbeat { .. });
    let envelope = RequestEnvelope {
        protocol: log_format.unwrap_or(PROTOCOL),
        cluster,
        request,
        lagging: Vec::new(),
        health: None,
    };
    if is_heartbeat { encode(&(envelope, lagging, health)) } else { encode(&envelope) }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Option<Bytes> {
    let bytes = postcard::to_stdvec(value).ok()?;
    (bytes.len() <= REQUEST_BYTES_MAX).then(|| Bytes::from(bytes))
}

/// What follows the answers of a member of the same cluster.
pub(crate) struct MemberReport {
    pub(crate) health: HealthReport,
    /// The latest protocol that the member speaks. It follows the health since protocol 16, where protocol 15 ignores it.
    pub(crate) protocol: u32,
}

/// Encodes an answer with a [`MemberReport`].
pub(crate) fn encode_member_answer(answer: &QuorumAnswer, health: HealthReport) -> Option<Bytes> {
    encode(&(answer, health, PROTOCOL_VERSION))
}

/// Decodes an answer, and the report that may follow it. `None` if it is too large or malformed.
pub(crate) fn decode_answer(bytes: &[u8]) -> Option<(QuorumAnswer, Option<MemberReport>)> {
    if bytes.len() > REQUEST_BYTES_MAX {
        return None;
    }
    let (answer, rest) = postcard::take_from_bytes(bytes).ok()?;
    let Ok((health, rest)) = postcard::take_from_bytes(rest) else { return Some((answer, None)) };
    Some((answer, Some(MemberReport { health, protocol: postcard::from_bytes(rest).unwrap_or(V15) })))
}

/// Decodes and checks a request of the node `from`. `None` if it is malformed, or if no correct node would send it.
pub(crate) fn decode_request(from: NodeId, bytes: &[u8]) -> Option<RequestEnvelope> {
    if bytes.len() > REQUEST_BYTES_MAX {
        return None;
    }
    let (mut envelope, rest): (RequestEnvelope, _) = postcard::take_from_bytes(bytes).ok()?;
    if let Ok((lagging, rest)) = postcard::take_from_bytes::<Vec<NodeId>>(rest)
        && lagging.len() <= MEMBERS_MAX
    {
        envelope.lagging = lagging;
        envelope.health = postcard::from_bytes(rest).ok();
    }
    let is_valid = matches!(envelope.protocol & !TABLE_FLAG, PROTOCOL | V11..=PROTOCOL_VERSION)
        && match &envelope.request {
            QuorumRequest::Append(append) => is_leader_vote(&append.vote, from) && is_consecutive(append),
            QuorumRequest::Vote(request) | QuorumRequest::SuccessorVote(request) => {
                !request.vote.committed && request.vote.leader_id.voted_for == Some(from)
            }
            QuorumRequest::Snapshot(chunk) => {
                let end = chunk.offset.checked_add(chunk.data.len() as u64);
                is_leader_vote(&chunk.vote, from) && end.is_some_and(|end| end <= SNAPSHOT_BYTES_MAX)
            }
            QuorumRequest::Heartbeat { vote, .. }
            | QuorumRequest::TakeOver(vote)
            | QuorumRequest::RolledBack { vote, .. } => is_leader_vote(vote, from),
            QuorumRequest::TablePage(page) => is_leader_vote(&page.vote, from),
            QuorumRequest::PreVote(_)
            | QuorumRequest::HasTableStorage
            | QuorumRequest::Summary(_)
            | QuorumRequest::Standing(_)
            | QuorumRequest::ReadRow { .. }
            | QuorumRequest::Leave { .. } => true,
        };
    is_valid.then_some(envelope)
}

/// Returns whether the vote names the sender as the leader.
fn is_leader_vote(vote: &Vote, from: NodeId) -> bool {
    vote.committed && vote.leader_id.term > 0 && vote.leader_id.voted_for == Some(from)
}

/// Returns whether the entries follow one another and the entry before them, and none is of a later term than the
/// leader's.
fn is_consecutive(append: &AppendRequest) -> bool {
    let term = append.vote.leader_id.term;
    let mut next = append.prev_log_id.map_or(Some(0), |id| id.index.checked_add(1));
    let mut previous_term = append.prev_log_id.map_or(0, |id| id.leader_id.term);
    let all_consecutive = append.entries.iter().all(|entry| {
        let id = entry.log_id;
        let follows = next == Some(id.index) && id.leader_id.term >= previous_term && id.leader_id.term <= term;
        (next, previous_term) = (id.index.checked_add(1), id.leader_id.term);
        follows
    });
    all_consecutive && previous_term <= term && append.leader_commit.is_none_or(|id| id.leader_id.term <= term)
}
