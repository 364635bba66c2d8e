//! Resolves `--interface` to listen addresses.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;

use crate::error::launch::LaunchError;

/// The addresses to listen on for `--interface`, as `--listen` takes them.
pub(crate) fn listen_addrs(name: &str, port: u16) -> Result<Vec<String>, LaunchError> {
    let interface_ips = interface_ips().map_err(LaunchError::Interfaces)?;
    let ips = ips_of(name, &interface_ips);
    if ips.is_empty() {
        let mut known: Vec<String> = interface_ips.into_iter().map(|(name, _)| name).collect();
        known.sort_unstable();
        known.dedup();
        return Err(LaunchError::NoInterface { name: name.to_owned(), known: known.join(", ") });
    }
    let text = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => format!("/ip4/{ip}/tcp/{port}"),
        IpAddr::V6(ip) => format!("/ip6/{ip}/tcp/{port}"),
    };
    Ok(ips.iter().map(text).collect())
}

/// All addresses of this machine, each with the name of its interface.
pub(crate) fn interface_ips() -> std::io::Result<Vec<(String, IpAddr)>> {
    let interface_ips = getifaddrs()?.filter_map(|interface| {
        let addr = interface.address?;
        let ipv4 = addr.as_sockaddr_in().map(|addr| IpAddr::V4(addr.ip()));
        let ip = ipv4.or_else(|| addr.as_sockaddr_in6().map(|addr| IpAddr::V6(addr.ip())))?;
        Some((interface.interface_name, ip))
    });
    Ok(interface_ips.collect())
}

/// The routable addresses of an interface, which excludes IPv6 link-local addresses.
fn ips_of(name: &str, interface_ips: &[(String, IpAddr)]) -> Vec<IpAddr> {
    let is_usable = |ip: &IpAddr| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    interface_ips.iter().filter(|(interface, ip)| interface == name && is_usable(ip)).map(|(_, ip)| *ip).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_local_addresses_are_excluded() {
        let interface_ips = [("eth0", "10.12.0.10"), ("ib0", "10.13.0.10"), ("ib0", "fe80::1"), ("ib0", "fd00::1")];
        let interface_ips: [(String, IpAddr); 4] =
            interface_ips.map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()));
        let expected: [IpAddr; 2] = ["10.13.0.10", "fd00::1"].map(|ip| ip.parse().unwrap());
        assert_eq!(ips_of("ib0", &interface_ips), expected);
    }

    #[test]
    fn an_unknown_interface_lists_the_known_ones() {
        let error = listen_addrs("no such interface", 0).unwrap_err().to_string();
        assert!(error.contains("no such interface") && error.contains("this machine has "), "{error}");
    }
}
