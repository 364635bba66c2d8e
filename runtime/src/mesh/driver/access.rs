//! Authorizes gossip: filters each peer's membership updates by its access level.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use libp2p::Multiaddr;
use libp2p::swarm::ConnectionId;
use starling_core::ids::NodeId;
use starling_membership::{Ident, Message, Profile, Report, State};
use tokio::time::Instant;

use super::MeshDriver;
use crate::mesh::profile::MemberProfile;
use crate::mesh::wire::{PeerMsg, TicketInvalidation};
use crate::mesh::{Access, Offence, Refusal};

/// The largest number of [`UnverifiedLeaders`].
const UNVERIFIED_LEADERS_MAX: usize = 8;
/// The time for which such a node is dialed.
const UNVERIFIED_LEADER_TTL: Duration = Duration::from_secs(10);

/// Leader candidates reported only by ticket holders. They are dialed, and become members only by announcing themselves
/// on a connection authenticated with the secret.
#[derive(Default)]
pub(super) struct UnverifiedLeaders(BTreeMap<NodeId, (Vec<Multiaddr>, Instant)>);

impl UnverifiedLeaders {
    /// False if the node is already listed, or the list is full.
    fn insert(&mut self, now: Instant, ident: &Ident<MemberProfile>) -> bool {
        let is_new = self.0.len() < UNVERIFIED_LEADERS_MAX && !self.0.contains_key(&ident.node());
        if is_new {
            self.0.insert(ident.node(), (ident.profile().addrs.clone(), now + UNVERIFIED_LEADER_TTL));
        }
        is_new
    }

    /// True if any has expired.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        self.0.extract_if(.., |_, (_, until)| *until <= now).count() > 0
    }

    pub(super) fn wanted(&self) -> impl Iterator<Item = (NodeId, &[Multiaddr])> {
        self.0.iter().map(|(node, (addrs, _))| (*node, addrs.as_slice()))
    }
}

/// The minimum access of a node with this identity.
fn needed_for(ident: &Ident<MemberProfile>) -> Access {
    Access::needed_for(ident.profile().info.role)
}

impl MeshDriver {
    /// Removes the updates that the message's sender is not authorized to make.
    pub(super) fn filter_authorized(
        &mut self,
        mut message: Message<MemberProfile>,
        sender: NodeId,
        access: Access,
    ) -> Message<MemberProfile> {
        let (Message::Hello(reports) | Message::News(reports)) = &mut message else { return message };
        reports.retain(|report| self.is_allowed(&report.ident, sender, access));
        if access == Access::Full || self.depends_on(sender) {
            return message;
        }
        let unverified: Vec<_> = reports.extract_if(.., |report| self.changes_leaders(&report.ident, sender)).collect();
        let should_dial = |report: &&Report<MemberProfile>| {
            report.state == State::Alive
                && needed_for(&report.ident) == Access::Full
                && report.ident.profile().is_valid()
        };
        let now = Instant::now();
        if unverified
            .iter()
            .filter(should_dial)
            .filter(|report| self.unverified_leaders.insert(now, &report.ident))
            .count()
            > 0
        {
            self.plan_dials();
        }
        message
    }

    /// A client with a ticket may report only itself, and no node gets a role beyond the access it has proved here.
    fn is_allowed(&self, ident: &Ident<MemberProfile>, sender: NodeId, access: Access) -> bool {
        if ident.node() == sender {
            return access >= needed_for(ident);
        }
        let proven = self.shared.table().access_of(ident.node());
        access >= Access::Worker && proven.is_none_or(|proven| proven >= needed_for(ident))
    }

    /// True if this node must rely on a worker for the leader candidates: while it joins through that worker, or if
    /// neither it nor any of its peers has the secret.
    fn depends_on(&self, sender: NodeId) -> bool {
        self.pending_syncs.iter().any(|(conn, (node, _))| *node == sender && self.join_conns.contains(conn))
            || self.shared.keyring().credentials().access() < Access::Full
                && !self.shared.table().has_peer_with(Access::Full)
    }

    /// True if this update about a third node would add or change a leader candidate.
    fn changes_leaders(&self, ident: &Ident<MemberProfile>, sender: NodeId) -> bool {
        // This node refutes updates about itself.
        if ident.node() == sender || ident.node() == self.shared.node {
            return false;
        }
        let current = self.membership.member(ident.node());
        let is_same =
            current.is_some_and(|it| it.incarnation() == ident.incarnation() && it.profile() == ident.profile());
        !is_same && current.into_iter().chain([ident]).any(|it| needed_for(it) == Access::Full)
    }

    pub(super) fn on_access_update(&self, conn: ConnectionId, sender: NodeId, access: Access, update: PeerMsg) {
        if access < Access::Full {
            if let Some(conn) = self.swarm.behaviour().conn(conn) {
                let detail = format_args!("{access} may not send revocations or secret rotations");
                self.shared.account_on(conn, sender).report(Offence::Refused, &detail);
            }
            return;
        }
        let shared = &self.shared;
        match update {
            PeerMsg::Revoked(tickets) => {
                shared.change_keyring(|keyring| keyring.with_revoked(&tickets, SystemTime::now()));
            }
            PeerMsg::Rotated(rotation) => {
                let is_changed = shared.change_keyring(|keyring| keyring.with_rotation(&rotation));
                is_changed.then(|| tracing::info!(node = %sender, "the cluster's secret was rotated"));
            }
            PeerMsg::TicketInvalid(dismissal) if shared.keyring().credentials().access() < Access::Full => {
                shared.dismissal.send_replace(Some(match dismissal {
                    TicketInvalidation::Expired => Refusal::TicketExpired,
                    TicketInvalidation::Revoked => Refusal::TicketRevoked,
                }));
            }
            _ => {}
        }
    }
}
