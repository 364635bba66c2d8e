//! Checks that this machine and the cluster's nodes can reach each other.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use starling_actors::MemberStatus;
use starling_runtime::mesh::{Multiaddr, Protocol, Role};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::finding::Finding;

/// The connect timeout. A firewall that drops packets sends no error.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Checks for duplicate node names, since commands such as `node retire` select nodes by name.
pub(super) fn names(members: &[MemberStatus]) -> Finding {
    let mut names: Vec<&str> =
        members.iter().filter(|member| member.role != Role::Client).map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Finding::note(
            "names",
            format!(
                "several nodes are called {}: give each its own --name, so that commands can tell them apart",
                pair[0]
            ),
        ),
        None => Finding::ok("names", format!("{} nodes have different names", names.len())),
    }
}

/// Connects to all nodes that open a port. Returns the findings, and the address of one that answers.
pub(super) async fn check_remote_ports(members: &[MemberStatus]) -> (Vec<Finding>, Option<SocketAddr>) {
    let mut attempts = JoinSet::new();
    for member in members.iter().filter(|member| !member.addrs.is_empty()) {
        let addrs: Vec<SocketAddr> = member.addrs.iter().filter_map(|addr| socket_addr(&addr.parse().ok()?)).collect();
        let name = member.name.clone();
        attempts.spawn(async move { (name, first_reachable(addrs).await) });
    }
    let (mut reachable, mut unreachable) = (Vec::new(), Vec::new());
    while let Some(connected) = attempts.join_next().await {
        match connected {
            Ok((_, Some(addr))) => reachable.push(addr),
            Ok((name, None)) => unreachable.push(name),
            // The runtime is shutting down.
            Err(_) => {}
        }
    }
    unreachable.sort_unstable();
    let mut findings = vec![Finding::ok("ports there", format!("{} nodes can be reached from here", reachable.len()))];
    findings.extend(unreachable.into_iter().map(|name| {
        let text = format!(
            "{name} cannot be reached from here, so data is relayed: open the port of its --listen in the firewall"
        );
        Finding::note("ports there", text)
    }));
    // Prefer a remote address, which reveals this machine's outward-facing IP.
    reachable.sort_unstable_by_key(|addr| (addr.ip().is_loopback(), *addr));
    (findings, reachable.first().copied())
}

async fn first_reachable(addrs: Vec<SocketAddr>) -> Option<SocketAddr> {
    for addr in addrs {
        if matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(addr)).await, Ok(Ok(_))) {
            return Some(addr);
        }
    }
    None
}

fn socket_addr(addr: &Multiaddr) -> Option<SocketAddr> {
    let ip = addr.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(IpAddr::V4(ip)),
        Protocol::Ip6(ip) => Some(IpAddr::V6(ip)),
        _ => None,
    })?;
    let port = addr.iter().find_map(|part| if let Protocol::Tcp(port) = part { Some(port) } else { None })?;
    Some(SocketAddr::new(ip, port))
}

/// The local IP address that is used to reach a remote address.
pub(super) fn local_ip(remote: SocketAddr) -> Option<IpAddr> {
    let any = if remote.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    // The system chooses the address. Nothing is sent.
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use starling_core::ids::NodeId;

    use super::*;

    fn member(name: &str, addrs: Vec<String>) -> MemberStatus {
        MemberStatus { node: NodeId([7; 32]), name: name.to_owned(), role: Role::Worker, keeps: false, addrs }
    }

    #[test]
    fn duplicate_node_names_produce_a_note() {
        assert!(!names(&[member("alpha", Vec::new()), member("alpha", Vec::new())]).is_ok());
    }

    #[tokio::test]
    async fn a_node_that_listens_is_reached() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let listed = vec![format!("/ip4/127.0.0.1/tcp/{}", addr.port())];
        assert_eq!(check_remote_ports(&[member("alpha", listed)]).await.1, Some(addr));
    }

    #[tokio::test]
    async fn a_node_that_cannot_be_reached_is_named() {
        // Nodes advertise only IP addresses, so there is nothing to connect to.
        let (findings, _) = check_remote_ports(&[member("beta", vec!["/dns4/beta/tcp/8786".to_owned()])]).await;
        assert!(findings[1].text.starts_with("beta cannot be reached"), "{findings:?}");
    }

    #[test]
    fn the_route_to_loopback_uses_the_loopback_address() {
        assert_eq!(local_ip("127.0.0.1:9".parse().unwrap()), Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
    }
}
