//! Chooses the address of a node that is printed for a person, in a join command or a link to a dashboard.
//!
//! The address that was dialled comes first, if the node has answered there: it may be a floating address or a tunnel,
//! of which the node knows nothing. Otherwise it is one of the node's own, preferably that of its default route.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use starling_runtime::mesh::{Member, Mesh, Multiaddr, Protocol};

use crate::{Hello, question, socket_addr};

/// Addresses that are reserved for documentation, so that only a default route leads there.
const DISTANT_IPV4: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const DISTANT_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0xffff, 0, 0, 0, 1);
const ROUTES_TIMEOUT: Duration = Duration::from_secs(3);

/// This machine's source addresses on its default routes.
pub fn default_route_ips() -> Vec<IpAddr> {
    let source_for = |local: IpAddr, distant: IpAddr| {
        // Connecting a UDP socket only reads the routing table.
        let socket = UdpSocket::bind((local, 0)).ok()?;
        socket.connect((distant, 9)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let ipv4 = source_for(Ipv4Addr::UNSPECIFIED.into(), DISTANT_IPV4.into());
    let ipv6 = source_for(Ipv6Addr::UNSPECIFIED.into(), DISTANT_IPV6.into());
    ipv4.into_iter().chain(ipv6).collect()
}

/// The address among those of a node that other machines most likely reach. It is a loopback address only if there is
/// no other. `route_ips` are those of the node's default routes.
pub fn choose<'a>(listening: &'a [Multiaddr], route_ips: &[IpAddr]) -> Option<&'a Multiaddr> {
    let candidates =
        listening.iter().filter_map(|addr| Some((Preference::of(socket_addr(addr)?.ip(), route_ips), addr)));
    candidates.min_by_key(|(preference, _)| *preference).map(|(_, addr)| addr)
}

/// The kinds of addresses, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    DefaultRouteIpv4,
    DefaultRouteIpv6,
    Ipv4,
    Ipv6,
    /// The bridges of Docker and libvirt have the first address of their networks.
    LikelyBridge,
    LinkLocalIpv4,
    LoopbackIpv4,
    LoopbackIpv6,
    /// It is useless without the name of an interface.
    LinkLocalIpv6,
}

impl Preference {
    fn of(ip: IpAddr, route_ips: &[IpAddr]) -> Preference {
        match ip {
            IpAddr::V4(ip) if ip.is_loopback() => Preference::LoopbackIpv4,
            IpAddr::V6(ip) if ip.is_loopback() => Preference::LoopbackIpv6,
            IpAddr::V4(ip) if ip.is_link_local() => Preference::LinkLocalIpv4,
            IpAddr::V6(ip) if ip.is_unicast_link_local() => Preference::LinkLocalIpv6,
            IpAddr::V4(_) if route_ips.contains(&ip) => Preference::DefaultRouteIpv4,
            IpAddr::V6(_) if route_ips.contains(&ip) => Preference::DefaultRouteIpv6,
            IpAddr::V4(ip) if ip.octets()[3] == 1 => Preference::LikelyBridge,
            IpAddr::V4(_) => Preference::Ipv4,
            IpAddr::V6(_) => Preference::Ipv6,
        }
    }
}

/// The host in the URL of a member's dashboard, which listens on `bound`. `dialled` is where the member has answered.
pub async fn dashboard_host(mesh: &Mesh, member: &Member, bound: IpAddr, dialled: Option<Multiaddr>) -> String {
    let is_served = |addr: &Multiaddr| match socket_addr(addr) {
        // A socket of IPv6 accepts both families.
        Some(addr) => bound.is_ipv6() || addr.is_ipv4(),
        None => true,
    };
    let has_only_bound = member.addrs.iter().filter_map(socket_addr).all(|addr| addr.ip() == bound);
    if !bound.is_unspecified() && !has_only_bound {
        return url_host(bound);
    }
    if let Some(host) = dialled.filter(is_served).as_ref().and_then(host_of) {
        return host;
    }
    let served: Vec<Multiaddr> = member.addrs.iter().filter(|addr| is_served(addr)).cloned().collect();
    let mut route_ips: Vec<IpAddr> = Vec::new();
    if served.len() > 1 {
        let routes = question::ask_within(ROUTES_TIMEOUT, mesh, member.node, &Hello::DefaultRoutes).await;
        route_ips = routes.unwrap_or_else(|_| default_route_ips());
    }
    let fallback = if bound.is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { bound };
    url_host(choose(&served, &route_ips).and_then(socket_addr).as_ref().map_or(fallback, SocketAddr::ip))
}

fn host_of(addr: &Multiaddr) -> Option<String> {
    match addr.iter().next()? {
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => Some(name.into_owned()),
        _ => socket_addr(addr).map(|addr| addr.ip()).filter(|ip| !ip.is_unspecified()).map(url_host),
    }
}

/// Formats an IP address as the host of a URL.
pub fn url_host(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::parse_addr;

    use super::*;

    fn chosen(listening: &[&str], route_ips: &[&str]) -> String {
        let listening: Vec<Multiaddr> = listening.iter().map(|text| parse_addr(text).unwrap()).collect();
        let route_ips: Vec<IpAddr> = route_ips.iter().map(|text| text.parse().unwrap()).collect();
        host_of(choose(&listening, &route_ips).unwrap()).unwrap()
    }

    #[test]
    fn the_default_route_comes_first() {
        assert_eq!(chosen(&["127.0.0.1", "10.0.0.7", "192.168.0.1"], &["192.168.0.1"]), "192.168.0.1");
        assert_eq!(chosen(&["10.0.0.7", "fd00::7"], &["fd00::7"]), "[fd00::7]");
    }

    #[test]
    fn without_a_default_route_bridges_and_loopback_come_last() {
        assert_eq!(chosen(&["127.0.0.1", "172.17.0.1", "192.168.0.10"], &["10.0.0.7"]), "192.168.0.10");
        assert_eq!(chosen(&["::1", "fe80::7", "fd00::7", "127.0.0.1"], &[]), "[fd00::7]");
        assert_eq!(chosen(&["fe80::7", "::1", "127.0.0.1"], &[]), "127.0.0.1");
    }
}
