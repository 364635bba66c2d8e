//! The wire messages of the gossip protocol.

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

use crate::{Ident, Profile};

/// The maximum number of reports in one message.
pub(crate) const REPORTS_MAX: usize = 256;

/// A message to a peer. Any but `Hello` may be lost.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Message<P> {
    /// The first message of each side on a connection: the sender and its hubs.
    Hello(Vec<Report<P>>),
    /// Shows that the sender is alive.
    Heartbeat {
        /// The checksum of the sender's members.
        checksum: u64,
        /// The sender's slowness, by which the receiver extends its timeouts.
        slowness: u8,
    },
    /// Gossiped membership updates.
    News(Vec<Report<P>>),
    /// Requests the members in which the receiver's table differs. The reply is any `News`, followed by `Synced`.
    Sync(Digest),
    /// Ends the answer to `Sync`.
    Synced,
    /// An indirect probe, relayed by a peer of both nodes.
    Ping {
        /// The node that probes.
        from: NodeId,
        /// The node that is probed.
        to: NodeId,
    },
    /// The reply to `Ping`, relayed by the same peer.
    Ack {
        /// The node that is probed.
        from: NodeId,
        /// The node that probes.
        to: NodeId,
    },
}

/// A checksum for each bucket of a table's members.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Digest(pub(crate) Vec<u64>);

/// A member's state, as nodes report it to each other.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report<P> {
    /// The member.
    pub ident: Ident<P>,
    /// Raised by the member alone, to refute a suspicion.
    pub version: u32,
    /// The state at this version.
    pub state: State,
}

impl<P: Profile> Report<P> {
    /// The report's logical timestamp. Of two reports about one node, the higher supersedes the lower.
    pub(crate) fn stamp(&self) -> (u64, u32) {
        (self.ident.incarnation(), self.version)
    }

    /// True if the profile is within its limits, and the counters can still be incremented.
    pub(crate) fn is_valid(&self) -> bool {
        self.ident.incarnation() < u64::MAX / 2 && self.version < u32::MAX && self.ident.profile().is_valid()
    }
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// The member is not suspected.
    Alive,
    /// A node suspects that the member has failed.
    Suspect {
        /// The hash of that node's id.
        accuser: u64,
        /// True if the member closed its connection to the accuser, as happens when a process exits.
        hung_up: bool,
        /// The slowness in the member's last heartbeat.
        slowness: u8,
    },
    /// The sender has declared the member down.
    Down(Departure),
}

/// The way in which a member went down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Departure {
    /// It does not answer, and may be alive across a network partition.
    Silent,
    /// Its connections were closed, and it has not come back.
    Ended,
    /// It left gracefully.
    Left,
}
