//! A node that may lead and has no leader: it says for which voters it waits, and notices if it is refused meanwhile.

use std::time::Duration;

use starling_core::ids::NodeId;
use starling_runtime::mesh::{Mesh, MeshError, Multiaddr};
use tokio::time::sleep;

use super::quorum_member::QuorumMember;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Logs the voters that are down whenever they change, while there are too few for an election.
pub(super) async fn report(mesh: Mesh, member: QuorumMember) {
    let (mut views, mut reported) = (member.quorum.view(), Vec::new());
    while views.wait_for(|view| view.leader.is_none()).await.is_ok() {
        sleep(CHECK_INTERVAL).await;
        let view = views.borrow().clone();
        let mut missing: Vec<NodeId> =
            view.voters.iter().copied().filter(|node| mesh.member(*node).is_none()).collect();
        let needed = (view.voters.len() / 2 + 1).saturating_sub(view.voters.len() - missing.len());
        if view.leader.is_some() || needed == 0 || member.is_leaving() {
            missing.clear();
        }
        if !missing.is_empty() && missing != reported {
            let names: Vec<String> = missing.iter().map(|node| describe(&member, *node)).collect();
            let text = format!("waiting for {needed} of the voters that are down: {}", names.join(", "));
            if member.has_lost_voter() { tracing::warn!("{text}") } else { tracing::info!("{text}") }
        }
        reported = missing;
    }
}

fn describe(member: &QuorumMember, node: NodeId) -> String {
    let Some(voter) = member.last_seen(node) else { return node.to_string() };
    match starling_link::printed_address::choose(&voter.addrs, &[]) {
        Some(addr) => format!("{} at {addr}", voter.info.name),
        None => voter.info.name,
    }
}

/// Returns the error if a node at a join address refuses this one before it has had a leader. Otherwise never returns.
pub(super) async fn wait_for_refusal(mesh: Mesh, member: QuorumMember, mut addrs: Vec<Multiaddr>) -> MeshError {
    while member.quorum.view().borrow().leader.is_none() && !addrs.is_empty() {
        let mut silent = Vec::new();
        for addr in addrs {
            match mesh.dial(&addr).await {
                Err(error @ MeshError::Refused { .. }) => return error,
                Ok(_) | Err(MeshError::Itself { .. }) => {}
                Err(_) => silent.push(addr),
            }
        }
        addrs = silent;
        sleep(CHECK_INTERVAL).await;
    }
    std::future::pending().await
}
