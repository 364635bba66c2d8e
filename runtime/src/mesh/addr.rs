//! Addresses and identities: parses user-supplied addresses, selects the addresses to advertise, and converts between
//! [`NodeId`] and libp2p's peer id.
//!
//! Everything here is pure, except that [`resolve`] calls the system's DNS resolver.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, identity};
use starling_core::ids::NodeId;

use super::MeshError;
use crate::secret::Ticket;

/// The port that a node listens on, and that is dialed where an address names none.
pub const DEFAULT_PORT: u16 = 8786;

/// The maximum number of addresses that a node advertises, or stores for another node.
pub(crate) const ADDRS_MAX: usize = 8;

/// The node that a libp2p peer id names; `None` if the peer's key is not an ed25519 one.
pub fn node_of(peer: &PeerId) -> Option<NodeId> {
    // An ed25519 peer id is an identity multihash, so it holds the key itself and not a hash of it.
    let bytes = (*peer).to_bytes();
    let encoded = bytes.get(2..)?;
    if bytes.first() != Some(&0) {
        return None;
    }
    let key = identity::PublicKey::try_decode_protobuf(encoded).ok()?.try_into_ed25519().ok()?;
    Some(NodeId(key.to_bytes()))
}

/// The libp2p peer id of a node; `None` if the id is not a valid ed25519 public key.
pub fn peer_of(node: &NodeId) -> Option<PeerId> {
    let key = identity::ed25519::PublicKey::try_from_bytes(&node.0).ok()?;
    Some(identity::PublicKey::from(key).to_peer_id())
}

/// Parses an address that a person typed: a multiaddress, `host:port`, `[v6]:port` or a bare host (port
/// [`DEFAULT_PORT`]).
///
/// ```
/// use starling_runtime::mesh::parse_addr;
/// assert_eq!(parse_addr("10.12.0.10").unwrap(), parse_addr("/ip4/10.12.0.10/tcp/8786").unwrap());
/// assert_eq!(parse_addr("head:9000").unwrap().to_string(), "/dns4/head/tcp/9000");
/// ```
pub fn parse_addr(text: &str) -> Result<Multiaddr, MeshError> {
    let text = text.trim();
    if Ticket::is_meant(text) {
        let why = "a ticket cannot be used here".to_owned();
        return Err(MeshError::BadAddress { text: "starling://...".to_owned(), why });
    }
    let bad = |why: &str| MeshError::BadAddress { text: text.to_owned(), why: why.to_owned() };
    if text.starts_with('/') {
        let addr: Multiaddr = text.parse().map_err(|error| bad(&format!("{error}")))?;
        check(&addr).map_err(|why| bad(&why))?;
        return Ok(addr);
    }
    // Dask's two schemes for TCP. Connections are always encrypted.
    let text = text.strip_prefix("tcp://").or_else(|| text.strip_prefix("tls://")).unwrap_or(text);
    if text.is_empty() {
        return Err(bad("it is empty"));
    }
    if let Ok(ip) = text.parse::<Ipv6Addr>() {
        return Ok(tcp(IpAddr::V6(ip), DEFAULT_PORT));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port.parse().map_err(|_| bad("the port is not a number up to 65535"))?),
        None => (text, DEFAULT_PORT),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(tcp(ip, port));
    }
    let name_like = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-' || c == '_';
    if host.is_empty() || !host.chars().all(name_like) {
        return Err(bad("the host is neither an IP address nor a name"));
    }
    Ok(Multiaddr::empty().with(Protocol::Dns4(host.into())).with(Protocol::Tcp(port)))
}

/// Fails unless the transport can use the address: a host, then TCP, then at most a peer id.
fn check(addr: &Multiaddr) -> Result<(), String> {
    let mut parts = addr.iter();
    match parts.next() {
        Some(Protocol::Ip4(_) | Protocol::Ip6(_) | Protocol::Dns(_) | Protocol::Dns4(_) | Protocol::Dns6(_)) => {}
        _ => return Err("it must begin with /ip4, /ip6, /dns4 or /dns6".to_owned()),
    }
    match (parts.next(), parts.next(), parts.next()) {
        (Some(Protocol::Tcp(_)), None | Some(Protocol::P2p(_)), None) => Ok(()),
        _ => Err("after the host it must have /tcp/PORT, as in /ip4/10.12.0.10/tcp/8786".to_owned()),
    }
}

/// The address `/ip4/IP/tcp/PORT` or `/ip6/IP/tcp/PORT`.
pub(crate) fn tcp(ip: IpAddr, port: u16) -> Multiaddr {
    Multiaddr::from(ip).with(Protocol::Tcp(port))
}

/// The IP address and port of an address that has both.
pub(crate) fn socket(addr: &Multiaddr) -> Option<(IpAddr, u16)> {
    let mut parts = addr.iter();
    let ip = match parts.next()? {
        Protocol::Ip4(ip) => IpAddr::V4(ip),
        Protocol::Ip6(ip) => IpAddr::V6(ip),
        _ => return None,
    };
    match parts.next()? {
        Protocol::Tcp(port) => Some((ip, port)),
        _ => None,
    }
}

/// Formats an address as `HOST:PORT`, which [`parse_addr`] accepts. `None` if it is not a TCP address.
pub(crate) fn host_and_port(addr: &Multiaddr) -> Option<String> {
    let mut parts = addr.iter();
    match (parts.next()?, parts.next()?) {
        (Protocol::Dns(host) | Protocol::Dns4(host) | Protocol::Dns6(host), Protocol::Tcp(port)) => {
            Some(format!("{host}:{port}"))
        }
        _ => socket(addr).map(|socket_addr| SocketAddr::from(socket_addr).to_string()),
    }
}

/// The peer id at the end of an address, if it has one.
pub(crate) fn peer_in(addr: &Multiaddr) -> Option<PeerId> {
    addr.iter().find_map(|part| match part {
        Protocol::P2p(peer) => Some(peer),
        _ => None,
    })
}

/// Resolves an address to IP addresses without a peer id. The system's resolver looks names up, so that `/etc/hosts`
/// and the machine's other settings count.
pub(crate) async fn resolve(addr: &Multiaddr) -> Result<Vec<Multiaddr>, MeshError> {
    let (host, port) = match (addr.iter().next(), addr.iter().nth(1)) {
        (Some(Protocol::Ip4(ip)), Some(Protocol::Tcp(port))) => return Ok(vec![tcp(ip.into(), port)]),
        (Some(Protocol::Ip6(ip)), Some(Protocol::Tcp(port))) => return Ok(vec![tcp(ip.into(), port)]),
        (Some(Protocol::Dns(host) | Protocol::Dns4(host) | Protocol::Dns6(host)), Some(Protocol::Tcp(port))) => {
            (host, port)
        }
        _ => {
            let why = "only TCP addresses can be dialed".to_owned();
            return Err(MeshError::BadAddress { text: addr.to_string(), why });
        }
    };
    let unknown = |why: String| MeshError::UnknownHost { host: host.to_string(), why };
    let resolved = tokio::net::lookup_host((host.as_ref(), port)).await.map_err(|error| unknown(error.to_string()))?;
    let mut resolved: Vec<_> = resolved.collect();
    // Prefer the requested address family, and fall back to the other.
    let v6_first = matches!(addr.iter().next(), Some(Protocol::Dns6(_)));
    resolved.sort_by_key(|socket_addr| socket_addr.is_ipv4() == v6_first);
    let addrs: Vec<_> =
        resolved.into_iter().take(ADDRS_MAX).map(|socket_addr| tcp(socket_addr.ip(), socket_addr.port())).collect();
    if addrs.is_empty() { Err(unknown("it has no address".to_owned())) } else { Ok(addrs) }
}

/// Selects the listen addresses to advertise. Loopback addresses are included only if there are no others.
pub(crate) fn advertised_addrs(listen_addrs: &[Multiaddr]) -> Vec<Multiaddr> {
    let is_usable = |addr: &&Multiaddr| socket(addr).is_some_and(|(ip, _)| !ip.is_unspecified() && !is_link_local(&ip));
    let loopback = |addr: &Multiaddr| socket(addr).is_some_and(|(ip, _)| ip.is_loopback());
    let (loopback_addrs, external_addrs): (Vec<_>, Vec<_>) =
        listen_addrs.iter().filter(is_usable).cloned().partition(loopback);
    let mut addrs = if external_addrs.is_empty() { loopback_addrs } else { external_addrs };
    addrs.sort();
    addrs.dedup();
    addrs.truncate(ADDRS_MAX);
    addrs
}

/// True for a link-local address, which is meaningless without an interface name.
fn is_link_local(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => Ipv4Addr::is_link_local(ip),
        IpAddr::V6(ip) => Ipv6Addr::is_unicast_link_local(ip),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ids_and_peer_ids_round_trip() {
        let peer = identity::Keypair::generate_ed25519().public().to_peer_id();
        let node = node_of(&peer).unwrap();
        assert_eq!(peer_of(&node), Some(peer));
    }

    #[test]
    fn a_peer_id_that_is_a_hash_names_no_node() {
        assert_eq!(node_of(&PeerId::random()), None);
    }

    #[test]
    fn common_address_forms_are_parsed() {
        for (text, addr) in [
            ("10.12.0.10:8786", "/ip4/10.12.0.10/tcp/8786"),
            (" 10.12.0.10 ", "/ip4/10.12.0.10/tcp/8786"),
            ("head", "/dns4/head/tcp/8786"),
            ("head.example.org:1", "/dns4/head.example.org/tcp/1"),
            ("[::1]:9", "/ip6/::1/tcp/9"),
            ("::1", "/ip6/::1/tcp/8786"),
            ("/dns4/head/tcp/7", "/dns4/head/tcp/7"),
        ] {
            assert_eq!(parse_addr(text).unwrap().to_string(), addr, "{text}");
        }
    }

    #[test]
    fn invalid_addresses_are_rejected_with_a_reason() {
        for text in ["", "host:port", "1.2.3.4:99999", "/ip4/1.2.3.4", "/ip4/1.2.3.4/udp/1", "a b:1", "/nonsense", ":1"]
        {
            let error = parse_addr(text).unwrap_err();
            assert!(matches!(error, MeshError::BadAddress { .. }), "{text}: {error}");
        }
    }

    #[test]
    fn loopback_is_advertised_only_where_there_is_nothing_else() {
        let addrs = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<Multiaddr>>();
        let loopback_addrs = addrs(&["/ip4/127.0.0.1/tcp/1"]);
        assert_eq!(advertised_addrs(&loopback_addrs), loopback_addrs);
        let both = addrs(&["/ip4/127.0.0.1/tcp/1", "/ip4/10.0.0.1/tcp/1", "/ip6/fe80::1/tcp/1"]);
        assert_eq!(advertised_addrs(&both), addrs(&["/ip4/10.0.0.1/tcp/1"]));
    }
}
