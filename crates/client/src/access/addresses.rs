//! Selects the node addresses to embed in a ticket.

use starling_link::socket_addr;
use starling_runtime::mesh::{Member, Multiaddr, Protocol};

use super::may_lead;

/// The maximum number of addresses in a ticket.
const ADDRS_MAX: usize = 8;

/// Returns the address that the issuer joined, followed by those of the members that may lead, oldest first. If no
/// member may lead (a mesh of services), all members are used. Loopback addresses are a last resort.
pub(super) fn for_ticket(mut members: Vec<Member>, joined_addr: Option<&Multiaddr>) -> Vec<Multiaddr> {
    if members.iter().any(may_lead) {
        members.retain(may_lead);
    }
    members.sort_by_key(|member| (member.info.role, member.incarnation));
    // Each member gets one address before any gets a second.
    let mut ranked: Vec<_> = members.iter().flat_map(|member| member.addrs.iter().enumerate()).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut selected: Vec<Multiaddr> = Vec::new();
    for addr in
        joined_addr.filter(|addr| !is_loopback(addr)).into_iter().chain(ranked.into_iter().map(|(_, addr)| addr))
    {
        // A ticket has only hosts and ports.
        let addr: Multiaddr = addr.iter().take(2).collect();
        if !selected.contains(&addr) {
            selected.push(addr);
        }
    }
    if !selected.iter().all(is_loopback) {
        selected.retain(|addr| !is_loopback(addr));
    }
    selected.truncate(ADDRS_MAX);
    selected
}

fn is_loopback(addr: &Multiaddr) -> bool {
    match addr.iter().next() {
        Some(Protocol::Dns(host) | Protocol::Dns4(host) | Protocol::Dns6(host)) => host == "localhost",
        _ => socket_addr(addr).is_some_and(|addr| addr.ip().is_loopback() || addr.ip().is_unspecified()),
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::NodeId;
    use starling_runtime::mesh::{MemberInfo, Role, parse_addr};

    use super::*;

    fn addrs(strings: &[&str]) -> Vec<Multiaddr> {
        strings.iter().map(|text| parse_addr(text).unwrap()).collect()
    }

    fn member(role: Role, strings: &[&str]) -> Member {
        let info = MemberInfo { name: String::new(), role, room: 0, keeps: false };
        Member { node: NodeId([0; 32]), info, addrs: addrs(strings), incarnation: 0 }
    }

    #[test]
    fn a_ticket_lists_the_joined_address_then_leader_candidates() {
        let members = vec![
            member(Role::Worker, &["10.0.0.9"]),
            member(Role::Auto, &["10.0.0.2"]),
            member(Role::Auto, &["127.0.0.1"]),
            member(Role::Scheduler, &["10.0.0.1", "10.1.0.1"]),
        ];
        let select = |joined_addr| for_ticket(members.clone(), Some(&parse_addr(joined_addr).unwrap()));
        assert_eq!(select("head"), addrs(&["head", "10.0.0.1", "10.0.0.2", "10.1.0.1"]));
        assert_eq!(select("10.1.0.1"), addrs(&["10.1.0.1", "10.0.0.1", "10.0.0.2"]));
        assert_eq!(select("localhost"), addrs(&["10.0.0.1", "10.0.0.2", "10.1.0.1"]));
    }

    #[test]
    fn loopback_and_service_addresses_are_the_fallback() {
        assert_eq!(for_ticket(vec![member(Role::Service, &["127.0.0.1:9"])], None), addrs(&["127.0.0.1:9"]));
    }

    #[test]
    fn a_large_cluster_fits_into_a_ticket() {
        let members = (1..30).map(|host| member(Role::Auto, &[&format!("10.0.0.{host}")])).collect();
        let (secret, addrs) = (starling_runtime::secret::ClusterSecret::generate(), for_ticket(members, None));
        let (role, valid_for) = (starling_runtime::secret::TicketRole::Viewer, std::time::Duration::from_hours(1));
        assert!(starling_runtime::secret::Ticket::issue(&secret, role, valid_for, &addrs).is_ok());
    }
}
