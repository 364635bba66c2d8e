//! The address of a node's dashboard, for the links that clients show.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use starling_runtime::mesh::{Member, Mesh, Multiaddr, Protocol};
use starling_runtime::secret::TicketId;

use crate::{Hello, member_may_lead, question};

/// Where a dashboard listens.
#[derive(Clone, Serialize, Deserialize)]
pub struct DashboardAddress {
    /// The address.
    pub addr: SocketAddr,
    /// The token that requests need; `None` in a cluster without a secret.
    pub token: Option<String>,
}

impl DashboardAddress {
    /// Finds a node that serves a dashboard. All dashboards show the same data, and accept the same token. A node
    /// at a join address comes first, since this machine may reach no other.
    pub async fn find(mesh: &Mesh) -> Option<(Member, DashboardAddress)> {
        let mut members = mesh.members();
        members.sort_by_cached_key(|member| mesh.join_address_of(member.node).is_none());
        for member in members {
            if member_may_lead(mesh, member.node)
                && let Ok(Some(address)) = question::ask(mesh, member.node, &Hello::Dashboard).await
            {
                return Some((member, address));
            }
        }
        None
    }
}

/// The dashboard of this node.
pub struct ServedDashboard {
    /// The address.
    pub addr: SocketAddr,
    /// Returns the current token for the holder of a ticket, or for holders of the secret if the ticket is `None`.
    pub token_for: Box<dyn Fn(Option<TicketId>) -> Option<String> + Send + Sync>,
}

impl ServedDashboard {
    /// The answer to a peer with this ticket, or with the secret.
    pub fn address_for(&self, ticket: Option<TicketId>) -> DashboardAddress {
        DashboardAddress { addr: self.addr, token: (self.token_for)(ticket) }
    }
}

/// The IP address and port in an address of the mesh; `None` if it has a host name.
pub fn socket_addr(addr: &Multiaddr) -> Option<SocketAddr> {
    let mut parts = addr.iter();
    match (parts.next()?, parts.next()?) {
        (Protocol::Ip4(ip), Protocol::Tcp(port)) => Some((ip, port).into()),
        (Protocol::Ip6(ip), Protocol::Tcp(port)) => Some((ip, port).into()),
        _ => None,
    }
}
