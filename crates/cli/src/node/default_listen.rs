//! The addresses on which a node listens without `--listen`, or if that option has only a port.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs};

use starling_link::socket_addr;
use starling_runtime::mesh::{Multiaddr, Protocol};

use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::node::interface::interface_ips;

/// Parses the values of `--listen`. `:PORT` stands for the default addresses with that port.
pub(crate) fn parse(values: &[String], join: &[Multiaddr]) -> Result<Vec<Multiaddr>, CliError> {
    let mut listen = Vec::new();
    for value in values {
        match value.strip_prefix(':').and_then(|port| port.parse().ok()) {
            Some(port) => listen.extend(addrs(port, join)),
            None => listen.extend(parse_addrs(&[value])?),
        }
    }
    Ok(listen)
}

/// All of this machine's IPv4 addresses. Those of IPv6 come too only where they are needed, since they are often public
/// and have no firewall: if the node joins through IPv6, or other machines cannot reach it by IPv4.
pub(crate) fn addrs(port: u16, join: &[Multiaddr]) -> Vec<Multiaddr> {
    let ips: Vec<IpAddr> = interface_ips().unwrap_or_default().into_iter().map(|(_, ip)| ip).collect();
    let wildcard = |ip: IpAddr| Multiaddr::from(ip).with(Protocol::Tcp(port));
    // The test for a free IPv6 port covers IPv4 too, so it must come first.
    let ipv6 = needs_ipv6(&ips, join).then(|| wildcard(Ipv6Addr::UNSPECIFIED.into()));
    ipv6.into_iter().chain([wildcard(Ipv4Addr::UNSPECIFIED.into())]).collect()
}

fn needs_ipv6(host_ips: &[IpAddr], join: &[Multiaddr]) -> bool {
    // On Amazon EKS, a pod with only IPv6 gets a link-local IPv4 address for outgoing traffic.
    let has_ipv4 = host_ips.iter().any(|ip| matches!(ip, IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_link_local()));
    let is_routable = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if !ip.is_loopback() && !ip.is_unicast_link_local());
    if !has_ipv4 && host_ips.iter().any(is_routable) {
        return true;
    }
    host_ips.iter().any(IpAddr::is_ipv6) && join.iter().any(is_ipv6)
}

/// True if a connection to this address uses IPv6. It may look up a host name.
fn is_ipv6(addr: &Multiaddr) -> bool {
    match addr.iter().next() {
        Some(Protocol::Dns6(_)) => true,
        Some(Protocol::Dns(name) | Protocol::Dns4(name)) => {
            (name.as_ref(), 0).to_socket_addrs().is_ok_and(|mut found| found.all(|addr| addr.is_ipv6()))
        }
        _ => socket_addr(addr).is_some_and(|addr| addr.is_ipv6()),
    }
}

#[cfg(test)]
mod tests {
    use starling_runtime::mesh::parse_addr;

    use super::*;

    fn needs(host_ips: &[&str], join: &[&str]) -> bool {
        let host_ips: Vec<IpAddr> = host_ips.iter().map(|ip| ip.parse().unwrap()).collect();
        needs_ipv6(&host_ips, &Vec::from_iter(join.iter().map(|addr| parse_addr(addr).unwrap())))
    }

    #[test]
    fn a_host_with_both_families_needs_ipv6_only_to_join_through_it() {
        let ips = ["127.0.0.1", "10.0.0.7", "fd00::7"];
        assert_eq!([needs(&ips, &[]), needs(&ips, &["10.0.0.8"]), needs(&ips, &["fd00::8"])], [false, false, true]);
    }

    #[test]
    fn a_host_without_ipv4_needs_ipv6_if_others_can_reach_it() {
        assert!(needs(&["127.0.0.1", "::1", "fd00::7"], &[]));
        assert!(needs(&["127.0.0.1", "169.254.172.2", "fd00::7"], &[]));
        assert!(!needs(&["127.0.0.1", "::1", "fe80::7"], &[]));
    }

    #[test]
    fn a_port_without_a_host_stands_for_the_default_addresses() {
        assert_eq!(parse(&[":9000".to_owned()], &[]).unwrap(), addrs(9000, &[]));
        assert_eq!(parse(&["::1".to_owned()], &[]).unwrap(), [parse_addr("[::1]:8786").unwrap()]);
        assert!(parse(&[":70000".to_owned()], &[]).is_err());
    }
}
