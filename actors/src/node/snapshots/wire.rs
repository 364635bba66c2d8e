//! The messages of a link for snapshots. A frame is a request or a response, after the request's number.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::directory::Incarnation;
use starling_core::ids::NodeId;
use starling_core::protocol::V16;
use starling_remote::Version;

/// A keeper's reason for refusing the snapshot of an outdated incarnation.
pub(crate) const SUPERSEDED: &str = "the actor has been started again elsewhere";

/// A snapshot as keepers store it. It is also the content of their files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotRecord {
    pub(super) version: Version,
    /// The keepers with data directories to which it was sent. One of them has the next version, if there is one.
    pub(super) durable_keepers: Vec<NodeId>,
    /// True if the actor has ended, so that its incarnation has no later version.
    pub(super) is_final: bool,
    /// `None` if the actor was created from its arguments, and has taken no snapshot yet.
    pub(super) state: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotRequest {
    /// To a keeper: stores the snapshot, unless it has a later one. The response has the voters that the keeper knows, or
    /// is `Done` in protocol 15.
    Store { name: String, record: SnapshotRecord },
    /// To a keeper: asks for its copies.
    Load { name: String, spec: u64 },
    /// To a host: snapshots and replicates all of its actors now.
    Flush,
    /// To the leader: asks for the voters.
    Voters,
    /// To the leader: asks what a host must know to start an actor.
    Describe { name: String },
    /// To the leader: records in the ledger that this version is stored.
    RaiseFloor { name: String, version: Version },
    /// To the leader: asks for the spec ids of all actors whose snapshots are kept.
    Specs,
    /// To a keeper of protocol 16: as `Load`, and the keeper refuses the snapshots of earlier incarnations from now on.
    FenceAndLoad { name: String, spec: u64, incarnation: Incarnation },
}

impl SnapshotRequest {
    /// The request that a node of this protocol understands.
    pub(super) fn for_protocol(self, protocol: u32) -> SnapshotRequest {
        match self {
            SnapshotRequest::FenceAndLoad { name, spec, .. } if protocol < V16 => SnapshotRequest::Load { name, spec },
            request => request,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotResponse {
    Done,
    Failed(String),
    Replicas(Vec<Replica>),
    Voters(Vec<NodeId>),
    Description(ActorDescription),
    Specs(Vec<u64>),
}

/// A keeper's copy of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(super) version: Version,
    /// The snapshot, or the reason why it cannot be read.
    pub(super) record: Result<SnapshotRecord, String>,
    /// True if the keeper has been running since it received this version, and so would have received a later one.
    pub(super) is_current: bool,
    /// True if an operator has allowed the actor to start from the snapshots that are left.
    pub(super) is_accepted: bool,
}

/// What the leader knows about a spawned actor's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ActorDescription {
    /// The voters, with their names.
    pub(super) voters: Vec<(NodeId, String)>,
    pub(super) floor: Option<Version>,
    /// True if the actor is being spawned, and no earlier attempt can have created it.
    pub(super) is_first_start: bool,
}
