//! Dask-style addresses of the scheduler and the workers.
//!
//! The scheduler's address is `tcp://HOST:PORT`, which a client can join. A worker's is `tcp://HOST:PORT/ID`, where
//! `ID` is a prefix of its node id. Libraries parse the host from it. Only the id identifies the worker, because
//! workers behind different NATs may share a host and port, and so may a worker and its replacement.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_link::{DashboardAddress, printed_address, socket_addr};
use starling_runtime::mesh::{Mesh, Multiaddr, Protocol, parse_addr};

/// The number of hexadecimal digits of a node's id in an address.
const ID_DIGITS: usize = 16;

/// The longest wait for gossip about a node that the scheduler has named.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(2);

/// The cache size above which the addresses of departed nodes are evicted.
const CACHE_LEN_MAX: usize = 10_000;

/// A cache of the addresses returned so far, which keeps a worker's address stable while gossip has lost the node.
#[derive(Default)]
struct AddressCache(Mutex<HashMap<NodeId, String>>);

/// The addresses of these workers. The map has an entry for each.
pub(crate) async fn worker_addresses(cluster: &Cluster, mut nodes: Vec<NodeId>) -> HashMap<NodeId, String> {
    nodes.sort_unstable();
    nodes.dedup();
    let cache = cluster.extension(AddressCache::default);
    let uncached: Vec<NodeId> = nodes.iter().copied().filter(|node| !cache.0.lock().contains_key(node)).collect();
    await_gossip(cluster.mesh(), &uncached).await;

    let members: HashMap<_, _> =
        cluster.mesh().members().into_iter().map(|member| (member.node, member.addrs)).collect();
    let hosts: HashMap<_, _> = cluster.worker_infos().into_iter().map(|info| (info.node, info.host)).collect();
    let mut cache = cache.0.lock();
    if cache.len() > CACHE_LEN_MAX {
        cache.retain(|node, _| members.contains_key(node));
    }
    let mut address_of = |node| {
        let (addrs, host) = (members.get(&node), hosts.get(&node));
        let address = worker_address(node, host.map_or("", String::as_str), addrs.map_or(&[], Vec::as_slice));
        if addrs.is_some() && host.is_some() {
            cache.remove(&node);
        }
        cache.entry(node).or_insert(address).clone()
    };
    nodes.into_iter().map(|node| (node, address_of(node))).collect()
}

/// The address of the leading scheduler. `None` if it cannot be dialed.
pub(crate) async fn scheduler_address(cluster: &Cluster) -> Option<String> {
    let leader = cluster.leader()?;
    await_gossip(cluster.mesh(), &[leader]).await;
    contact_address(&addrs_of(cluster.mesh(), leader))
}

/// The address of a node that others most likely reach, as Dask writes it: `tcp://HOST:PORT`.
pub fn contact_address(addrs: &[Multiaddr]) -> Option<String> {
    contact_addr(addrs, default_route_ip).and_then(endpoint).map(|endpoint| format!("tcp://{endpoint}"))
}

/// A dashboard of the cluster, with the `HOST:PORT` for its link and its token.
pub(crate) async fn dashboard_address(cluster: &Cluster) -> Option<serde_json::Value> {
    let mesh = cluster.mesh();
    let (member, DashboardAddress { addr, token }) = DashboardAddress::find(mesh).await?;
    // Nobody has chosen the address at which a client joins its own cluster.
    let dialled = mesh.join_address_of(member.node).filter(|_| cluster.embedded().is_none());
    let host = printed_address::dashboard_host(mesh, &member, addr.ip(), dialled).await;
    Some(serde_json::json!({"addr": format!("{host}:{}", addr.port()), "token": token}))
}

async fn await_gossip(mesh: &Mesh, nodes: &[NodeId]) {
    let all_known = async {
        for &node in nodes {
            if !mesh.has_ended(node) {
                mesh.met(move |member| member.node == node).await;
            }
        }
    };
    // A node without gossip counts as one that cannot be dialed.
    let _ = tokio::time::timeout(GOSSIP_TIMEOUT, all_known).await;
}

/// The addresses that a node advertises.
pub(crate) fn addrs_of(mesh: &Mesh, node: NodeId) -> Vec<Multiaddr> {
    mesh.member(node).map(|member| member.addrs).unwrap_or_default()
}

/// The address of a worker. If it cannot be dialed, the address has its hostname and no port.
pub(crate) fn worker_address(node: NodeId, host: &str, addrs: &[Multiaddr]) -> String {
    format!("tcp://{}/{}", preferred_endpoint(addrs).as_deref().unwrap_or(host), &node.hex()[..ID_DIGITS])
}

/// The `HOST:PORT` that other machines can most likely reach. The choice is the same on all nodes.
fn preferred_endpoint(addrs: &[Multiaddr]) -> Option<String> {
    preferred_addr(addrs).and_then(endpoint)
}

/// The address to give to jobs. For a node on this machine it is that of the default route, as in Dask.
fn contact_addr(addrs: &[Multiaddr], route_ip: impl FnOnce() -> Option<IpAddr>) -> Option<&Multiaddr> {
    let route_ip = if addrs.len() > 1 { route_ip() } else { None };
    let routed =
        route_ip.and_then(|ip| addrs.iter().find(|addr| socket_addr(addr).is_some_and(|addr| addr.ip() == ip)));
    routed.or_else(|| preferred_addr(addrs))
}

/// This machine's source address on its default route.
fn default_route_ip() -> Option<IpAddr> {
    printed_address::default_route_ips().into_iter().find(IpAddr::is_ipv4)
}

fn preferred_addr(addrs: &[Multiaddr]) -> Option<&Multiaddr> {
    // The bridges of Docker and libvirt have the first address of their networks.
    let rank = |addr: &&Multiaddr| match addr.iter().next() {
        Some(Protocol::Ip4(ip)) => u8::from(ip.octets()[3] == 1),
        Some(Protocol::Ip6(_)) => 2,
        _ => 0,
    };
    addrs.iter().min_by_key(rank)
}

/// An address as `HOST:PORT`.
pub(crate) fn endpoint(addr: &Multiaddr) -> Option<String> {
    let Protocol::Tcp(port) = addr.iter().nth(1)? else { return None };
    match addr.iter().next()? {
        Protocol::Ip4(ip) => Some(format!("{ip}:{port}")),
        Protocol::Ip6(ip) => Some(format!("[{ip}]:{port}")),
        Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name) => Some(format!("{name}:{port}")),
        _ => None,
    }
}

/// Extracts the id from a worker's address. Any other worker name is returned unchanged.
pub(crate) fn id_or_name(name: &str) -> &str {
    let path = name.strip_prefix("tcp://").and_then(|rest| rest.split_once('/')).map(|(_, path)| path);
    path.filter(|id| id.len() == ID_DIGITS).unwrap_or(name)
}

/// Resolves worker names for the scheduler: addresses, `HOST:PORT` and IP addresses become the ids of the workers that
/// currently match.
pub(crate) fn resolve_worker_names(cluster: &Cluster, names: &[String]) -> Vec<String> {
    let resolve = |name: &str| workers_at(cluster, name).unwrap_or_else(|| vec![name.to_owned()]);
    names.iter().flat_map(|name| resolve(id_or_name(name))).collect()
}

/// The ids of the workers at an IP address or at `HOST:PORT`. `None` if there is none, or if a worker has this name.
fn workers_at(cluster: &Cluster, name: &str) -> Option<Vec<String>> {
    let location = name.strip_prefix("tcp://").unwrap_or(name);
    let prefix = match location.parse::<IpAddr>() {
        Ok(ip) => Multiaddr::from(ip),
        Err(_) if location.contains(':') => parse_addr(location).ok()?,
        Err(_) => return None,
    };
    let workers = cluster.worker_infos();
    let mut members = cluster.mesh().members();
    members.retain(|member| {
        member.addrs.iter().any(|addr| addr.iter().zip(prefix.iter()).all(|(part, prefix_part)| part == prefix_part))
    });
    members.retain(|member| workers.iter().any(|worker| worker.node == member.node));
    let is_address = !members.is_empty() && workers.iter().all(|worker| worker.name != name);
    is_address.then(|| members.iter().map(|member| member.node.hex()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(endpoints: &[&str]) -> String {
        let addrs: Vec<Multiaddr> = endpoints.iter().map(|text| parse_addr(text).unwrap()).collect();
        worker_address(NodeId([0xab; 32]), "head", &addrs)
    }

    #[test]
    fn an_address_names_the_host_that_others_reach() {
        assert_eq!(address(&["172.17.0.1:7", "192.168.0.9:7", "[fd00::2]:7"]), "tcp://192.168.0.9:7/abababababababab");
        assert_eq!(address(&["[fd00::2]:7"]), "tcp://[fd00::2]:7/abababababababab");
        assert_eq!(address(&[]), "tcp://head/abababababababab");
    }

    #[test]
    fn the_contact_address_is_on_the_default_route_if_the_node_listens_there() {
        let addrs = ["10.1.0.5:7", "10.9.0.5:7"].map(|text| parse_addr(text).unwrap());
        assert_eq!(contact_addr(&addrs, || Some([10, 9, 0, 5].into())), Some(&addrs[1]));
        assert_eq!(contact_addr(&addrs, || Some([10, 9, 0, 6].into())), Some(&addrs[0]));
        assert_eq!(contact_addr(&addrs, || None), Some(&addrs[0]));
    }

    #[test]
    fn only_an_address_has_an_id() {
        assert_eq!(id_or_name(&address(&["10.0.0.2:7"])), "abababababababab");
        for name in ["rack/abababababababab", "tcp://10.0.0.2:7", "tcp://10.0.0.2:7/", "ab"] {
            assert_eq!(id_or_name(name), name);
        }
    }
}
