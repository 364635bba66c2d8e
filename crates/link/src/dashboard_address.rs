//! The address of a node's dashboard, for the links that clients show.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use starling_runtime::mesh::{Multiaddr, Protocol};

/// Where a dashboard listens.
#[derive(Clone, Serialize, Deserialize)]
pub struct DashboardAddress {
    /// The address.
    pub addr: SocketAddr,
    /// The token that requests from other machines need; `None` in a cluster without a secret.
    pub token: Option<String>,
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
