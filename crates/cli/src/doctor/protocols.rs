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

use super::finding::{Finding, some_names};

/// The timeout for the answers of all nodes.
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of nodes that are asked at a time.
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// The latest protocol of each node that answers in time.
pub(super) async fn ask_all(mesh: &Mesh, members: &[MemberStatus]) -> BTreeMap<NodeId, u32> {
    let deadline = Instant::now() + ANSWERS_TIMEOUT;
    let ask = async |node| Some((node, timeout_at(deadline, protocol_of(mesh, node)).await.ok()?.ok()?));
    let answers = stream::iter(nodes(members)).map(|member| ask(member.node)).buffer_unordered(CONCURRENT_REQUESTS_MAX);
    answers.filter_map(std::future::ready).collect().await
}

fn nodes(members: &[MemberStatus]) -> impl Iterator<Item = &MemberStatus> {
    members.iter().filter(|member| member.role != Role::Client)
}

/// Compares the nodes' protocol versions.
pub(super) fn verdict(members: &[MemberStatus], protocols: &BTreeMap<NodeId, u32>) -> Finding {
    let mut names: BTreeMap<Option<u32>, Vec<&str>> = BTreeMap::new();
    for member in nodes(members) {
        names.entry(protocols.get(&member.node).copied()).or_default().push(&member.name);
    }
    if let (1, Some(Some(only))) = (names.len(), names.keys().next()) {
        let here = if *only == PROTOCOL_VERSION { String::new() } else { format!(", this program {PROTOCOL_VERSION}") };
        return Finding::good("protocols", format!("all nodes speak protocol {only}{here}"));
    }
    let is_mixed = names.keys().flatten().count() > 1;
    let described = names.iter_mut().map(|(protocol, names)| {
        names.sort_unstable();
        match protocol {
            Some(protocol) => format!("protocol {protocol} on {}", some_names(names)),
            None => format!("no answer from {}", some_names(names)),
        }
    });
    let advice = if is_mixed { "they work together; upgrade the rest before the next release" } else { "try again" };
    Finding::note("protocols", format!("{}: {advice}", described.collect::<Vec<_>>().join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict_on(spoken: &[Option<u32>]) -> Finding {
        let member = |number: u8| MemberStatus {
            node: NodeId([number; 32]),
            name: format!("n{number}"),
            role: Role::Worker,
            keeps: false,
            addrs: Vec::new(),
        };
        let members: Vec<_> = (0..spoken.len() as u8).map(member).collect();
        let answers = members.iter().zip(spoken).filter_map(|(member, protocol)| Some((member.node, (*protocol)?)));
        verdict(&members, &answers.collect())
    }

    #[test]
    fn mixed_protocols_are_reported_but_not_an_error() {
        let finding = verdict_on(&[Some(10), Some(9), None, Some(10)]);
        let named = "no answer from n2; protocol 9 on n1; protocol 10 on n0, n3: they work together";
        assert!(finding.text.starts_with(named) && !finding.is_wrong() && !finding.is_good(), "{finding:?}");
    }

    #[test]
    fn one_protocol_is_good_even_if_this_program_has_another() {
        assert!(verdict_on(&[Some(PROTOCOL_VERSION - 1); 2]).is_good());
    }
}
