//! Stops a node whose ticket has expired or was revoked.

use std::time::Duration;

use starling_link::{LinkRefusal, member_may_lead};
use starling_runtime::mesh::{Access, Mesh, MeshError, Multiaddr, Refusal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::node_config::Stopped;

/// The time for which a node waits for its renewed ticket, or for a scheduler that accepts its ticket.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The time between two joins of a node that is cut off.
const JOIN_INTERVAL: Duration = Duration::from_secs(5);

/// Stops the node when a peer reports that its ticket is no longer valid. A disconnected node gets no such report, so
/// it also stops when an address in `join` refuses it.
pub(super) async fn watch_ticket_validity(stop: watch::Sender<Option<Stopped>>, mesh: Mesh, join: Vec<Multiaddr>) {
    let refusal = tokio::select! {
        refusal = mesh.dismissed() => refusal,
        refusal = join_until_refused(&mesh, &join), if !join.is_empty() && mesh.access() < Access::Full => refusal,
    };
    mesh.shutdown().await;
    stop.send_replace(Some(Stopped::Refused(LinkRefusal::NotAllowed(refusal.to_string()))));
}

/// Keeps rejoining while no member can lead, and returns the first permanent refusal.
async fn join_until_refused(mesh: &Mesh, join: &[Multiaddr]) -> Refusal {
    let mut disconnected_at = Instant::now();
    loop {
        sleep(JOIN_INTERVAL).await;
        if mesh.members().iter().any(|member| member_may_lead(mesh, member.node)) {
            disconnected_at = Instant::now();
            continue;
        }
        for addr in join {
            match mesh.join(addr).await {
                Ok(_) => break,
                Err(MeshError::Refused { refusal, .. }) if is_refusal_permanent(mesh, refusal, disconnected_at) => {
                    return refusal;
                }
                Err(error) => tracing::debug!(%addr, %error, "could not join again"),
            }
        }
    }
}

/// True if this refusal is permanent for a node with a ticket that lost its scheduler at `disconnected_at`.
pub(super) fn is_refusal_permanent(mesh: &Mesh, refusal: Refusal, disconnected_at: Instant) -> bool {
    mesh.access() < Access::Full
        && match refusal {
            Refusal::TicketExpired | Refusal::TicketRevoked => true,
            // A voter that has lost its disk can briefly be a cluster of its own.
            Refusal::Rotated | Refusal::OtherCluster => disconnected_at.elapsed() > RENEWAL_TIMEOUT,
            _ => false,
        }
}
