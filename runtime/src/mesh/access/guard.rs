//! The access monitor of an authenticated connection: closes it when the peer's ticket is no longer valid, and notifies
//! the peer of revocations, secret rotations and news about the cluster.
//!
//! A new secret is sent only over connections that were authenticated before this node learned it, so a peer that
//! connects later cannot exchange the old secret for the new one.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::{sleep, timeout};

use super::binding::BINDING_PROTOCOL;
use super::{Access, Keyring};
use crate::mesh::Refusal;
use crate::mesh::link::LinkSender;
use crate::mesh::net::Conn;
use crate::mesh::shared::{Cmd, MeshShared};
use crate::mesh::wire::{PeerMsg, TicketInvalidation};
use crate::secret::Authority;

/// The maximum interval between expiry checks, since the wall clock may be adjusted while a timer runs.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);

/// The grace period in which a disconnected peer can read the reason.
const DISCONNECT_GRACE: Duration = Duration::from_millis(250);

/// Runs until the connection closes. It was admitted under `authority`; `sender` is set for a control connection.
pub(crate) async fn guard(shared: Arc<MeshShared>, conn: Conn, authority: Authority, sender: Option<LinkSender>) {
    let may_send_updates = shared.keyring().credentials().access() == Access::Full;
    let sender = sender.filter(|_| may_send_updates);
    // A peer that does not read delays only its own updates, not its disconnection.
    let send_updates = async {
        if let Some(sender) = &sender {
            tokio::join!(
                send_keyring_updates(&shared, &conn, authority, sender),
                send_cluster_news(&shared, &conn, sender)
            );
        }
        std::future::pending().await
    };
    let refusal = tokio::select! {
        biased;
        () = conn.closed.cancelled() => return,
        refusal = wait_until_ticket_invalid(&shared, &conn) => refusal,
        () = send_updates => return,
    };
    tracing::warn!(addr = %conn.remote, %refusal, "disconnecting a peer whose ticket is no longer valid");
    let dismissal = match refusal {
        Refusal::TicketRevoked => Some(TicketInvalidation::Revoked),
        Refusal::TicketExpired => Some(TicketInvalidation::Expired),
        // A ticket of another cluster stays valid there.
        _ => None,
    };
    if let Some((sender, dismissal)) = sender.zip(dismissal)
        && sender.try_send(PeerMsg::TicketInvalid(dismissal).encode()).is_ok()
    {
        drop(timeout(DISCONNECT_GRACE, conn.closed.cancelled()).await);
    }
    drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
}

/// Returns when the peer's ticket has expired, is revoked, or proves to be another cluster's. Never returns for a peer
/// with the secret.
async fn wait_until_ticket_invalid(shared: &MeshShared, conn: &Conn) -> Refusal {
    let Some(grant) = conn.admitted().grant else { return std::future::pending().await };
    let mut keyrings = shared.keyring.subscribe();
    loop {
        let now = SystemTime::now();
        if let Err(refusal) = keyrings.borrow_and_update().check_grant(&grant, now) {
            return refusal;
        }
        let remaining = grant.id.expires_at().duration_since(now).unwrap_or_default();
        tokio::select! {
            () = sleep(remaining.min(CLOCK_INTERVAL)) => {}
            // `shared` holds the sender, so the channel stays open.
            _ = keyrings.changed() => {}
        }
    }
}

/// Sends the news about the cluster whenever it changes, until the link closes.
async fn send_cluster_news(shared: &MeshShared, conn: &Conn, sender: &LinkSender) -> Option<()> {
    if conn.admitted().protocol < BINDING_PROTOCOL {
        return None;
    }
    let mut updates = shared.cluster_news.subscribe();
    loop {
        let news = *updates.borrow_and_update();
        sender.send(PeerMsg::Cluster(news).encode()).await.ok()?;
        updates.changed().await.ok()?;
    }
}

/// Sends each keyring update until the link closes. Unlike gossip, updates are not dropped when the queue is full.
async fn send_keyring_updates(
    shared: &MeshShared,
    conn: &Conn,
    mut authority: Authority,
    sender: &LinkSender,
) -> Option<()> {
    let mut keyrings = shared.keyring.subscribe();
    let mut revoked = Arc::default();
    loop {
        let keyring: Arc<Keyring> = keyrings.borrow_and_update().clone();
        let grant = conn.admitted().grant;
        grant.map_or(Ok(()), |grant| keyring.check_grant(&grant, SystemTime::now())).ok()?;
        if *keyring.revoked() != revoked {
            revoked = keyring.revoked().clone();
            sender.send(PeerMsg::Revoked(revoked.iter().copied().collect()).encode()).await.ok()?;
        }
        if keyring.authority() != authority {
            authority = keyring.authority();
            sender.send(PeerMsg::Rotated(keyring.rotation_for(grant.as_ref())?).encode()).await.ok()?;
        }
        keyrings.changed().await.ok()?;
    }
}
