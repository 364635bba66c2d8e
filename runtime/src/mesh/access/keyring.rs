//! A node's credentials: its own secret or ticket, its cluster's lineage, the retired secrets, and the revocation list.
//! A keyring is immutable; each update returns a new one.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};
use starling_core::wire::PROTOCOL_VERSION;

use super::Admitted;
use crate::mesh::Refusal;
use crate::secret::{Authority, ClusterSecret, Grant, Lineage, SecretSource, Signature, Signer, TicketId};

/// The largest number of revoked tickets. Their ids fit into one message.
pub(super) const REVOKED_MAX: usize = 65_536;

/// How long a ticket stays on the revocation list after it expires, to allow for clock skew.
const CLOCK_SKEW_MAX: Duration = Duration::from_hours(24);

/// The number of retired secrets that are remembered. A connecting peer's proof is checked against each.
const RETIRED_MAX: usize = 8;

#[derive(Clone)]
pub(crate) struct Keyring {
    /// `None` in a cluster without a secret.
    secret: Option<ClusterSecret>,
    signer: Signer,
    /// `Some` if `secret` is a ticket.
    grant: Option<Grant>,
    authority: Authority,
    /// `None` until this node knows its cluster.
    lineage: Option<Lineage>,
    /// The authorities that were replaced, the latest last.
    retired: Vec<Authority>,
    rotated_at: Option<Instant>,
    revoked: Arc<BTreeSet<TicketId>>,
}

/// A secret rotation notice for one peer.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Rotation {
    retired: Vec<Authority>,
    successor: Successor,
}

#[derive(Clone, Serialize, Deserialize)]
enum Successor {
    /// For a peer that had the old secret.
    Secret(String),
    /// For a peer with a ticket: the new authority's signature of the same grant.
    Ticket { authority: Authority, signature: Signature },
}

impl fmt::Debug for Rotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Rotation(..)")
    }
}

impl Keyring {
    pub(crate) fn new(secret: Option<ClusterSecret>) -> Keyring {
        let (signer, grant, authority) = match secret.as_ref().and_then(ClusterSecret::ticket) {
            Some(ticket) => (ticket.signer(), Some(ticket.grant()), ticket.authority()),
            None => {
                let signer = Signer::of_secret(secret.as_ref());
                (signer.clone(), None, Authority(signer.public()))
            }
        };
        Keyring {
            secret,
            signer,
            grant,
            authority,
            lineage: grant.and_then(|grant| grant.lineage()),
            retired: Vec::new(),
            rotated_at: None,
            revoked: Arc::default(),
        }
    }

    pub(crate) fn secret(&self) -> Option<&ClusterSecret> {
        self.secret.as_ref()
    }

    /// This node's credentials, as its peers see them.
    pub(crate) fn credentials(&self) -> Admitted {
        Admitted { protocol: PROTOCOL_VERSION, grant: self.grant, is_unverified: false, process: None }
    }

    pub(crate) fn authority(&self) -> Authority {
        self.authority
    }

    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.lineage
    }

    /// True if this node's own credential is a bound ticket.
    pub(crate) fn has_bound_ticket(&self) -> bool {
        self.grant.is_some_and(|grant| grant.lineage().is_some())
    }

    pub(super) fn retired(&self) -> &[Authority] {
        &self.retired
    }

    pub(super) fn revoked(&self) -> &Arc<BTreeSet<TicketId>> {
        &self.revoked
    }

    /// The time of this node's last secret rotation.
    pub(crate) fn rotated_at(&self) -> Option<Instant> {
        self.rotated_at
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Signature {
        self.signer.sign(message)
    }

    /// Checks that a peer has signed this message with the secret, or with a valid ticket.
    pub(crate) fn verify(
        &self,
        message: &[u8],
        signature: &Signature,
        grant: Option<&Grant>,
        now: SystemTime,
    ) -> Result<(), Refusal> {
        if grant.is_some_and(|grant| self.secret.is_none() || !grant.holder.verifies(message, signature)) {
            return Err(Refusal::Unproven);
        }
        let is_issuer = |authority: &Authority| match grant {
            Some(grant) => grant.is_signed_by(*authority),
            None => authority.0.verifies(message, signature),
        };
        if is_issuer(&self.authority) {
            return grant.map_or(Ok(()), |grant| self.check_grant(grant, now));
        }
        Err(if self.retired.iter().any(is_issuer) { Refusal::Rotated } else { Refusal::Unproven })
    }

    /// Fails if the ticket is revoked, has expired, or is known to be bound to another cluster.
    pub(super) fn check_grant(&self, grant: &Grant, now: SystemTime) -> Result<(), Refusal> {
        self.check(grant.id, now)?;
        match (grant.lineage(), self.lineage) {
            (Some(theirs), Some(own)) if theirs != own => Err(Refusal::OtherCluster),
            _ => Ok(()),
        }
    }

    pub(super) fn check(&self, ticket: TicketId, now: SystemTime) -> Result<(), Refusal> {
        match ticket {
            _ if self.revoked.contains(&ticket) => Err(Refusal::TicketRevoked),
            _ if now >= ticket.expires_at() => Err(Refusal::TicketExpired),
            _ => Ok(()),
        }
    }

    /// The keyring with these tickets revoked, up to the limit. `None` if nothing changes.
    pub(crate) fn with_revoked(&self, tickets: &[TicketId], now: SystemTime) -> Option<Keyring> {
        let is_relevant = |ticket: &&TicketId| now < ticket.expires_at() + CLOCK_SKEW_MAX;
        let mut added = tickets.iter().filter(is_relevant).filter(|ticket| !self.revoked.contains(ticket)).peekable();
        added.peek()?;
        let revoked: BTreeSet<_> =
            self.revoked.iter().filter(is_relevant).chain(added).take(REVOKED_MAX).copied().collect();
        (revoked != *self.revoked).then(|| Keyring { revoked: Arc::new(revoked), ..self.clone() })
    }

    /// The keyring of a node in a cluster of this lineage. `None` if nothing changes, as for a node with a bound ticket.
    pub(super) fn with_lineage(&self, lineage: Lineage) -> Option<Keyring> {
        let is_change = self.lineage != Some(lineage) && !self.has_bound_ticket();
        is_change.then(|| Keyring { lineage: Some(lineage), ..self.clone() })
    }

    /// The keyring that also knows the replaced secrets of an earlier run.
    pub(super) fn with_retired(&self, retired: &[Authority]) -> Keyring {
        Keyring { retired: latest_distinct(retired.iter().chain(&self.retired)), ..self.clone() }
    }

    /// The keyring after this node has rotated the secret. `None` for a ticket, and for a secret that is not new.
    pub(super) fn with_secret(&self, secret: &ClusterSecret) -> Option<Keyring> {
        let retired = latest_distinct(self.retired.iter().chain([&self.authority]));
        self.with_rotation(&Rotation { retired, successor: Successor::Secret(secret.to_text().to_owned()) })
    }

    /// The keyring after a rotation. `None` if the rotation is already known, or is not for this node.
    pub(crate) fn with_rotation(&self, rotation: &Rotation) -> Option<Keyring> {
        let current = self.secret.as_ref()?;
        let secret = match (&rotation.successor, current.ticket()) {
            (Successor::Secret(text), None) => {
                let secret = ClusterSecret::from_text(text, SecretSource::Configuration).ok();
                secret.filter(|secret| secret.ticket().is_none())?
            }
            (&Successor::Ticket { authority, signature }, Some(ticket)) => {
                ticket.renewed(authority, signature)?.to_secret()
            }
            _ => return None,
        };
        let next = Keyring::new(Some(secret.with_file_of(current)));
        let (parent, ancestors) = rotation.retired.split_last()?;
        // Of two concurrent rotations, all nodes choose the one with the higher key.
        let wins = self.retired.last() == Some(parent) && next.authority > self.authority;
        let is_new = next.authority != self.authority && !self.retired.contains(&next.authority);
        (is_new && (wins || rotation.retired.contains(&self.authority))).then(|| Keyring {
            retired: latest_distinct(self.retired.iter().chain(ancestors).chain([&self.authority, parent])),
            rotated_at: Some(Instant::now()),
            revoked: self.revoked.clone(),
            lineage: self.lineage,
            ..next
        })
    }

    /// The rotation notice for a peer that was admitted under an earlier secret. `None` if this node has only a ticket.
    pub(super) fn rotation_for(&self, peer: Option<&Grant>) -> Option<Rotation> {
        let secret = self.secret.as_ref().filter(|_| self.grant.is_none())?;
        let successor = match peer {
            Some(grant) => Successor::Ticket { authority: self.authority, signature: grant.sign_with(&self.signer) },
            None => Successor::Secret(secret.to_text().to_owned()),
        };
        Some(Rotation { retired: self.retired.clone(), successor })
    }
}

/// The last [`RETIRED_MAX`] distinct authorities, ordered by last occurrence.
fn latest_distinct<'a>(authorities: impl DoubleEndedIterator<Item = &'a Authority>) -> Vec<Authority> {
    let mut seen = BTreeSet::new();
    let mut latest: Vec<_> = authorities.rev().copied().filter(|it| seen.insert(*it)).take(RETIRED_MAX).collect();
    latest.reverse();
    latest
}

#[cfg(test)]
#[path = "keyring_tests.rs"]
mod tests;
