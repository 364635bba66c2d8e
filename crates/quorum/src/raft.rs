//! The handle on openraft, its type configuration, and aliases for its generic types.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::sync::Arc;

use openraft::error::{ClientWriteError, InitializeError};
use openraft::{ChangeMembers, EmptyNode};
use starling_core::ids::NodeId;
use starling_core::protocol::LedgerEntry;
use tokio::sync::watch;
use tokio::task::JoinError;

use crate::demotion::{DemotingRuntime, demote_events};
use crate::log::Log;
use crate::machine::LedgerStateMachine;
use crate::network::RaftPeerFactory;

openraft::declare_raft_types!(
    /// The types of Starling's Raft. A term has one leader (openraft's feature `single-term-leader`).
    pub(crate) Types:
        D = LedgerEntry,
        R = (),
        NodeId = NodeId,
        Node = EmptyNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = DemotingRuntime,
);

pub(crate) type RaftEntry = openraft::Entry<Types>;
pub(crate) type Vote = openraft::Vote<NodeId>;
pub(crate) type LogId = openraft::LogId<NodeId>;
pub(crate) type StoredMembership = openraft::StoredMembership<NodeId, EmptyNode>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<NodeId, EmptyNode>;
pub(crate) type RaftSnapshot = openraft::Snapshot<Types>;
pub(crate) type StorageError = openraft::StorageError<NodeId>;
pub(crate) type Metrics = openraft::RaftMetrics<NodeId, EmptyNode>;
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<Types>;
pub(crate) type AppendResponse = openraft::raft::AppendEntriesResponse<NodeId>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<NodeId>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<NodeId>;
pub(crate) type SnapshotRequest = openraft::raft::InstallSnapshotRequest<Types>;
pub(crate) type SnapshotResponse = openraft::raft::InstallSnapshotResponse<NodeId>;

type Fatal = openraft::error::Fatal<NodeId>;
type RaftError<E = openraft::error::Infallible> = openraft::error::RaftError<NodeId, E>;
type WriteResult = Result<openraft::raft::ClientWriteResponse<Types>, RaftError<ClientWriteError<NodeId, EmptyNode>>>;

/// The calls of [`openraft::Raft`], each with [`demote_events`].
pub(crate) struct Raft(openraft::Raft<Types>);

#[expect(clippy::result_large_err, reason = "the errors are openraft's, and callers match on them")]
impl Raft {
    pub(crate) async fn new(
        node: NodeId,
        config: Arc<openraft::Config>,
        network: RaftPeerFactory,
        log: Log,
        machine: LedgerStateMachine,
    ) -> Result<Raft, Fatal> {
        demote_events(openraft::Raft::new(node, config, network, log, machine)).await.map(Raft)
    }

    pub(crate) fn metrics(&self) -> watch::Receiver<Metrics> {
        self.0.metrics()
    }

    pub(crate) async fn initialize(
        &self,
        voters: BTreeSet<NodeId>,
    ) -> Result<(), RaftError<InitializeError<NodeId, EmptyNode>>> {
        demote_events(self.0.initialize(voters)).await
    }

    pub(crate) async fn client_write(&self, entry: LedgerEntry) -> WriteResult {
        demote_events(self.0.client_write(entry)).await
    }

    /// Former voters remain as learners.
    pub(crate) async fn change_membership(&self, changes: ChangeMembers<NodeId, EmptyNode>) -> WriteResult {
        demote_events(self.0.change_membership(changes, true)).await
    }

    pub(crate) async fn append_entries(&self, request: AppendRequest) -> Result<AppendResponse, RaftError> {
        demote_events(self.0.append_entries(request)).await
    }

    pub(crate) async fn vote(&self, request: VoteRequest) -> Result<VoteResponse, RaftError> {
        demote_events(self.0.vote(request)).await
    }

    pub(crate) async fn install_full_snapshot(
        &self,
        vote: Vote,
        snapshot: RaftSnapshot,
    ) -> Result<openraft::raft::SnapshotResponse<NodeId>, Fatal> {
        demote_events(self.0.install_full_snapshot(vote, snapshot)).await
    }

    /// Returns once openraft has handled all earlier calls.
    pub(crate) async fn wait_for_earlier_calls(&self) -> Result<(), Fatal> {
        demote_events(self.0.with_raft_state(|_| ())).await
    }

    pub(crate) async fn trigger_election(&self) -> Result<(), Fatal> {
        demote_events(self.0.trigger().elect()).await
    }

    pub(crate) async fn trigger_heartbeat(&self) -> Result<(), Fatal> {
        demote_events(self.0.trigger().heartbeat()).await
    }

    pub(crate) async fn trigger_snapshot(&self) -> Result<(), Fatal> {
        demote_events(self.0.trigger().snapshot()).await
    }

    pub(crate) async fn trigger_purge(&self, up_to: u64) -> Result<(), Fatal> {
        demote_events(self.0.trigger().purge_log(up_to)).await
    }

    pub(crate) async fn shutdown(&self) -> Result<(), JoinError> {
        demote_events(self.0.shutdown()).await
    }
}
