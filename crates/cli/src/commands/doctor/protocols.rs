//! Checks for mixed protocol versions, which occur during a rolling upgrade.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt, stream};
use starling_actors::MemberStatus;
use starling_core::ids::NodeId;
use starling_core::wire::PROTOCOL_VERSION;
use starling_link::question::protocol_of;
use starling_runtime::mesh::{Mesh, Role};
use tokio::time::{Instant, timeout_at};

use super::finding::{Finding, abbreviate_names};

/// The overall timeout for querying the nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of concurrent requests.
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// The latest protocol of each node that answers in time.
pub(super) async fn query_all(mesh: &Mesh, members: &[MemberStatus]) -> BTreeMap<NodeId, u32> {
    let deadline = Instant::now() + QUERY_TIMEOUT;
    let query = async |node| Some((node, timeout_at(deadline, protocol_of(mesh, node)).await.ok()?.ok()?));
    let replies =
        stream::iter(nodes(members)).map(|member| query(member.node)).buffer_unordered(CONCURRENT_REQUESTS_MAX);
    replies.filter_map(std::future::ready).collect().await
}

fn nodes(members: &[MemberStatus]) -> impl Iterator<Item = &MemberStatus> {
    members.iter().filter(|member| member.role != Role::Client)
}

/// Compares the nodes' protocol versions.
pub(super) fn check_versions(members: &[MemberStatus], protocols: &BTreeMap<NodeId, u32>) -> Finding {
    let mut names: BTreeMap<Option<u32>, Vec<&str>> = BTreeMap::new();
    for member in nodes(members) {
        names.entry(protocols.get(&member.node).copied()).or_default().push(&member.name);
    }
    if let (1, Some(Some(only))) = (names.len(), names.keys().next()) {
        let local_note =
            if *only == PROTOCOL_VERSION { String::new() } else { format!(", this program {PROTOCOL_VERSION}") };
        return Finding::ok("protocols", format!("all nodes speak protocol {only}{local_note}"));
    }
    let is_mixed = names.keys().flatten().count() > 1;
    let groups = names.iter_mut().map(|(protocol, names)| {
        names.sort_unstable();
        match protocol {
            Some(protocol) => format!("protocol {protocol} on {}", abbreviate_names(names)),
            None => format!("no answer from {}", abbreviate_names(names)),
        }
    });
    let advice = if is_mixed { "they work together; upgrade the rest before the next release" } else { "try again" };
    Finding::note("protocols", format!("{}: {advice}", groups.collect::<Vec<_>>().join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_with(versions: &[Option<u32>]) -> Finding {
        let member = |number: u8| MemberStatus {
            node: NodeId([number; 32]),
            name: format!("n{number}"),
            role: Role::Worker,
            keeps: false,
            addrs: Vec::new(),
        };
        let members: Vec<_> = (0..versions.len() as u8).map(member).collect();
        let replies = members.iter().zip(versions).filter_map(|(member, protocol)| Some((member.node, (*protocol)?)));
        check_versions(&members, &replies.collect())
    }

    #[test]
    fn mixed_protocols_are_reported_but_not_an_error() {
        let finding = check_with(&[Some(10), Some(9), None, Some(10)]);
        let expected = "no answer from n2; protocol 9 on n1; protocol 10 on n0, n3: they work together";
        assert!(finding.text.starts_with(expected) && !finding.is_error() && !finding.is_ok(), "{finding:?}");
    }

    #[test]
    fn one_protocol_is_good_even_if_this_program_has_another() {
        assert!(check_with(&[Some(PROTOCOL_VERSION - 1); 2]).is_ok());
    }
}
