//! The messages between peers.

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

use crate::{Ident, Profile};

/// The largest number of reports in one message.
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
        /// The sender's own slowness, for which it gets more time.
        slowness: u8,
    },
    /// Changes of members.
    News(Vec<Report<P>>),
    /// Asks for the members in which the receiver's table differs. The answer is `News`, if any, and then `Synced`.
    Sync(Digest),
    /// Ends the answer to `Sync`.
    Synced,
    /// An indirect probe. A peer of both nodes passes it on.
    Ping {
        /// The node that probes.
        from: NodeId,
        /// The node that is probed.
        to: NodeId,
    },
    /// The answer to `Ping`, which takes the same way back.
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
    /// Of two reports about one node, the one with the higher stamp is the later.
    pub(crate) fn stamp(&self) -> (u64, u32) {
        (self.ident.incarnation(), self.version)
    }

    /// True if the profile keeps to its limits, and the numbers can still be counted up.
    pub(crate) fn is_valid(&self) -> bool {
        self.ident.incarnation() < u64::MAX / 2 && self.version < u32::MAX && self.ident.profile().is_valid()
    }
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// Nothing speaks against the member.
    Alive,
    /// A node misses the member.
    Suspect {
        /// The hash of that node's id.
        accuser: u64,
        /// True if the member's side has closed their connection, as at the end of a process.
        hung_up: bool,
        /// The slowness in the member's last heartbeat.
        slowness: u8,
    },
    /// The sender takes the member for down.
    Down(Departure),
}

/// The way in which a member went down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Departure {
    /// It does not answer, and may be alive behind a cut network.
    Silent,
    /// Its connections were closed, and it has not come back.
    Ended,
    /// It has said that it leaves.
    Left,
}
