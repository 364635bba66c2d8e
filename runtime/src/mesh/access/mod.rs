//! Authorization: the access level of each peer, ticket expiry and revocation, and secret rotation.
//!
//! `keyring` holds a node's credentials, `guard` enforces and propagates them on each connection, and `persistence`
//! saves them across restarts. `binding` ties tickets to one cluster. Updates are accepted only from peers that have
//! the secret. Those reach every node, since they include the hubs.

pub(super) mod binding;
pub(super) mod guard;
mod keyring;
pub(super) mod persistence;

use std::fmt;
use std::path::PathBuf;
use std::time::{Instant, SystemTime};

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_core::wire::PROTOCOL_VERSION;
use starling_membership::Process;

pub(crate) use self::keyring::{Keyring, Rotation};
pub use self::persistence::add_revocations;
use super::{Mesh, MeshError, Refusal, Role};
use crate::secret::{Authority, ClusterSecret, Grant, TicketId, TicketRole};

/// A node's access level. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Access {
    /// The node has a ticket of [`TicketRole::Viewer`].
    Viewer,
    /// The node has a ticket of [`TicketRole::Client`].
    Client,
    /// The node has a ticket of [`TicketRole::Worker`].
    Worker,
    /// The node has the secret, or the cluster has none.
    Full,
}

impl Access {
    /// The access of the holder of a ticket, or else of the secret.
    fn of(grant: Option<&Grant>) -> Access {
        match grant.map(|grant| grant.role) {
            Some(TicketRole::Viewer) => Access::Viewer,
            Some(TicketRole::Client) => Access::Client,
            Some(TicketRole::Worker) => Access::Worker,
            None => Access::Full,
        }
    }

    /// The minimum access for a member with this role.
    pub fn needed_for(role: Role) -> Access {
        match role {
            Role::Scheduler | Role::Auto => Access::Full,
            Role::Worker | Role::Service => Access::Worker,
            Role::Client => Access::Viewer,
        }
    }

    /// Fails unless this access is enough. `what` names the action, as in "submitting tasks".
    ///
    /// # Errors
    /// [`MeshError::NotAllowed`].
    pub fn require(self, needs: Access, what: &'static str) -> Result<(), MeshError> {
        if self >= needs { Ok(()) } else { Err(MeshError::NotAllowed { what, needs, has: self }) }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Access::Viewer => "a viewer ticket",
            Access::Client => "a client ticket",
            Access::Worker => "a worker ticket",
            Access::Full => "the cluster's secret",
        })
    }
}

/// The result of the admission handshake: the peer's protocol version and credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admitted {
    /// The protocol that both sides speak.
    pub(crate) protocol: u32,
    /// `None` for a node with the secret.
    pub(crate) grant: Option<Grant>,
    /// True if the only evidence is the claim of a relay that itself has just a ticket.
    #[serde(skip)]
    pub(crate) is_unverified: bool,
    /// `None` for a relayed peer.
    #[serde(skip)]
    pub(crate) process: Option<PeerProcess>,
}

/// The process that a peer has reported in its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerProcess {
    pub(crate) reported: Process,
    pub(crate) at: Instant,
}

impl PeerProcess {
    /// The process with its present uptime.
    pub(crate) fn current(self) -> Process {
        Process { uptime: self.reported.uptime.saturating_add(self.at.elapsed()), ..self.reported }
    }
}

impl Admitted {
    pub(crate) fn access(&self) -> Access {
        Access::of(self.grant.as_ref())
    }

    /// The credentials of a relayed node, as claimed by the relay and capped at the relay's own access.
    pub(crate) fn via_relay(self, relay: Admitted) -> Admitted {
        let grant = if self.access() <= relay.access() { self.grant } else { relay.grant };
        Admitted {
            protocol: self.protocol.min(relay.protocol),
            grant,
            is_unverified: relay.grant.is_some(),
            process: None,
        }
    }
}

/// The access levels and protocol version that a link requires. The initiator checks both ends, and the responder must
/// check the initiator's [access](super::Link::access).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkTerms {
    /// The purpose, for errors: "submitting tasks".
    pub what: &'static str,
    /// The minimum access of the initiator.
    pub opener: Access,
    /// The minimum access of the responder.
    pub answerer: Access,
    /// The first protocol that has such links.
    pub since: u32,
}

impl LinkTerms {
    pub(super) const ANY: LinkTerms = LinkTerms::new("a link", Access::Viewer, Access::Viewer);

    /// The terms of a link that every protocol has.
    pub const fn new(what: &'static str, opener: Access, answerer: Access) -> LinkTerms {
        LinkTerms { what, opener, answerer, since: 0 }
    }

    /// The same terms for a link that earlier protocols lack.
    #[must_use]
    pub const fn since(self, protocol: u32) -> LinkTerms {
        LinkTerms { since: protocol, ..self }
    }

    pub(super) fn check(self, node: NodeId, peer: Admitted) -> Result<(), MeshError> {
        let LinkTerms { what, answerer, since, .. } = self;
        match (peer.access(), peer.protocol) {
            (has, _) if has < answerer => Err(MeshError::Untrusted { node, what, has }),
            (_, protocol) if protocol < since => Err(MeshError::EarlierProtocol { node, protocol, what }),
            _ => Ok(()),
        }
    }
}

/// A node's secret and revocations, as of its last attempt to save them. Contains nothing confidential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessReport {
    /// The latest protocol that the node speaks.
    pub protocol: u32,
    /// The public key of the secret.
    pub authority: Authority,
    /// The revoked tickets, sorted. Tickets that expired long ago are omitted.
    pub revoked: Vec<TicketId>,
    /// The error, if the rotated secret or the revocations could not be saved for the next start.
    pub not_saved: Option<String>,
}

impl Mesh {
    /// What this node may do.
    pub fn access(&self) -> Access {
        self.shared().keyring().credentials().access()
    }

    /// This node's present secret or ticket. `None` in a cluster without a secret.
    pub fn secret(&self) -> Option<ClusterSecret> {
        self.shared().keyring().secret().cloned()
    }

    /// True unless the ticket has expired, or this node knows that it was revoked.
    pub fn honours(&self, ticket: TicketId) -> bool {
        self.shared().keyring().check(ticket, SystemTime::now()).is_ok()
    }

    /// Revokes a ticket: each node that receives the revocation disconnects the holder and rejects it from then on.
    /// Returns before it has propagated; the nodes' [reports](Mesh::access_report) show when it has.
    ///
    /// # Errors
    /// If this node lacks the secret, or too many tickets are revoked.
    pub fn revoke(&self, ticket: TicketId) -> Result<(), MeshError> {
        self.require_secret("revoking a ticket")?;
        let now = SystemTime::now();
        self.shared().change_keyring(|keyring| keyring.with_revoked(&[ticket], now));
        if self.honours(ticket) { Err(MeshError::TooManyRevoked { max: keyring::REVOKED_MAX }) } else { Ok(()) }
    }

    /// Replaces the secret on all connected nodes, and re-signs the tickets of connected holders. Connections stay
    /// open. The old secret and all other tickets are rejected from then on. Returns before the rotation has
    /// propagated; the nodes' [reports](Mesh::access_report) show when it has.
    ///
    /// # Errors
    /// If this node lacks the secret, or `secret` is a ticket or was the cluster's secret before.
    pub fn rotate_secret(&self, secret: &ClusterSecret) -> Result<(), MeshError> {
        self.require_secret("rotating the secret")?;
        let is_rotated = self.shared().change_keyring(|keyring| keyring.with_secret(secret));
        if is_rotated { Ok(()) } else { Err(MeshError::NotNewSecret) }
    }

    fn require_secret(&self, what: &'static str) -> Result<(), MeshError> {
        self.access().require(Access::Full, what)?;
        self.secret().map(drop).ok_or(MeshError::Insecure { what })
    }

    /// The state of this node's secret and revocations.
    pub fn access_report(&self) -> AccessReport {
        self.shared().access_report.borrow().clone()
    }

    /// Returns when the [report](Mesh::access_report) differs from this one.
    pub async fn access_changed(&self, since: &AccessReport) -> AccessReport {
        let mut reports = self.shared().access_report.subscribe();
        // This cannot fail, since `self` holds the sender.
        drop(reports.wait_for(|report| report != since).await);
        self.access_report()
    }

    /// Loads the revocations and the retired secrets' public keys from a file, if it exists, and saves later changes to
    /// it. The file contains no secret.
    ///
    /// # Errors
    /// If the file cannot be read, or says that this node's secret was replaced.
    pub fn keep_access_in(&self, path: PathBuf) -> Result<(), MeshError> {
        persistence::restore(self.shared(), path)
    }

    /// The dismissal: the reason why the cluster has disconnected this node for good (its ticket has expired or was
    /// revoked), if a peer with the secret has reported one.
    pub fn dismissal(&self) -> Option<Refusal> {
        *self.shared().dismissal.borrow()
    }

    /// Waits for a [dismissal](Mesh::dismissal).
    pub async fn dismissed(&self) -> Refusal {
        let mut dismissal = self.shared().dismissal.subscribe();
        loop {
            if let Some(refusal) = *dismissal.borrow_and_update() {
                return refusal;
            }
            // This cannot fail, since `self` holds the sender.
            let _ = dismissal.changed().await;
        }
    }
}

impl AccessReport {
    pub(super) fn of(keyring: &Keyring, not_saved: Option<String>) -> AccessReport {
        let revoked = keyring.revoked().iter().copied().collect();
        AccessReport { protocol: PROTOCOL_VERSION, authority: keyring.authority(), revoked, not_saved }
    }
}
