//! Takes in what peers say, as far as their access makes it credible.

use std::time::SystemTime;

use libp2p::swarm::ConnectionId;
use starling_core::ids::NodeId;
use starling_membership::{Message, Report};

use super::MeshDriver;
use crate::mesh::profile::MemberProfile;
use crate::mesh::wire::{Dismissal, PeerMsg};
use crate::mesh::{Access, Offence, Refusal};

/// A message without the reports that its sender may not make. Nobody may claim a role beyond its access, and a client
/// with a ticket may speak only of itself.
pub(super) fn credible(mut message: Message<MemberProfile>, sender: NodeId, access: Access) -> Message<MemberProfile> {
    let is_credible = |report: &Report<MemberProfile>| {
        let is_own = report.ident.node() == sender;
        access >= if is_own { Access::needed_for(report.ident.profile().info.role) } else { Access::Worker }
    };
    if let Message::Hello(reports) | Message::News(reports) = &mut message {
        reports.retain(is_credible);
    }
    message
}

impl MeshDriver {
    pub(super) fn on_access_news(&self, conn: ConnectionId, sender: NodeId, access: Access, news: PeerMsg) {
        if access < Access::Full {
            if let Some(conn) = self.swarm.behaviour().conn(conn) {
                let detail = format_args!("{access} does not allow news of tickets or the secret");
                self.shared.account_on(conn, sender).report(Offence::Refused, &detail);
            }
            return;
        }
        let shared = &self.shared;
        match news {
            PeerMsg::Revoked(tickets) => {
                shared.change_keyring(|keyring| keyring.with_revoked(&tickets, SystemTime::now()));
            }
            PeerMsg::Rotated(rotation) => {
                let is_news = shared.change_keyring(|keyring| keyring.with_rotation(&rotation));
                is_news.then(|| tracing::info!(node = %sender, "the cluster's secret was rotated"));
            }
            PeerMsg::Dismissed(dismissal) if shared.keyring().own().access() < Access::Full => {
                shared.dismissal.send_replace(Some(match dismissal {
                    Dismissal::Expired => Refusal::TicketExpired,
                    Dismissal::Revoked => Refusal::TicketRevoked,
                }));
            }
            _ => {}
        }
    }
}
