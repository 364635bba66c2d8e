//! The messages that nodes exchange on a control connection.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_membership::Message;

use super::access::Rotation;
use super::access::binding::ClusterNews;
use super::admission::Plane;
use super::link::LinkLimits;
use super::profile::MemberProfile;
use crate::secret::TicketId;

/// The limits of the gossip stream. Gossip tolerates loss, so a full queue drops messages. This stream is exempt from
/// the peer's memory quota.
pub(crate) const LIMITS: LinkLimits = LinkLimits {
    frame_bytes_max: 1024 * 1024,
    queue_frames: 512,
    queue_bytes: 8 * 1024 * 1024,
    stall_timeout: Duration::from_secs(30),
    shares_memory: false,
};

/// A message from a node to a connected one. A peer's message is input, and is not trusted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PeerMsg {
    /// A message of the membership machine.
    Gossip(Message<MemberProfile>),
    /// Asks `to` to dial `from`, which cannot dial it. A common peer forwards the request.
    DialBack { from: NodeId, to: NodeId, plane: Plane },
    /// Asks whether this idle connection may be closed.
    Release,
    /// Agrees to `Release`.
    Released,
    /// The only message of a node that has reached its limit of peers.
    Full,
    /// All revoked tickets that the sender knows. This and the following messages are accepted only from a node with
    /// the secret.
    Revoked(Vec<TicketId>),
    /// The secret was replaced.
    Rotated(Rotation),
    /// The receiver's ticket is no longer valid, and the sender is closing the connection.
    #[serde(rename = "Dismissed")]
    TicketInvalid(TicketInvalidation),
    /// The process that is described here has the receiver's identity, and keeps it.
    Duplicate { original: String },
    /// Whether the sender is connected to a node of protocol 14, other than a client. Only 0.5.0 sends this.
    HasEarlierPeer(bool),
    /// What the sender knows about its cluster.
    Cluster(ClusterNews),
}

/// Why a ticket is no longer valid.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename = "Dismissal")]
pub(crate) enum TicketInvalidation {
    Expired,
    Revoked,
}

impl PeerMsg {
    pub(crate) fn encode(&self) -> Bytes {
        // Encoding cannot fail. If it did, the peer would reject the empty frame.
        postcard::to_stdvec(self).map_or_else(|_| Bytes::new(), Bytes::from)
    }

    pub(crate) fn decode(frame: &[u8]) -> Result<PeerMsg, postcard::Error> {
        postcard::from_bytes(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_garbage_is_an_error() {
        let msg = PeerMsg::DialBack { from: NodeId([1; 32]), to: NodeId([2; 32]), plane: Plane::Bulk };
        let PeerMsg::DialBack { to, .. } = PeerMsg::decode(&msg.encode()).unwrap() else { panic!("another message") };
        assert_eq!(to, NodeId([2; 32]));
        assert!(PeerMsg::decode(&[]).is_err());
        assert!(PeerMsg::decode(&[0, 2, 255, 255, 255, 255, 15]).is_err());
    }
}
