//! The tasks that run the admission handshake on a new connection, and report its outcome to the driver.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use libp2p::Stream;
use parking_lot::Mutex;

use super::duplicates::admit_unless_contested;
use crate::mesh::admission::{AdmitError, HandshakePeers, Plane, dial, listen};
use crate::mesh::net::{self, Conn, OpenError};
use crate::mesh::shared::{Cmd, DialReply, MeshShared};
use crate::mesh::{Budget, LogLimit, MeshError, MeshEvent, Refusal, node_of};

/// The grace period in which a rejected peer can read the reason.
const REFUSAL_LINGER: Duration = Duration::from_secs(1);

/// All meshes of a process share its log.
static REFUSAL_LOG_LIMIT: LazyLock<Mutex<LogLimit>> = LazyLock::new(Mutex::default);

pub(super) async fn admit_dialed(shared: Arc<MeshShared>, conn: Conn, plane: Plane, reply: Option<DialReply>) {
    let (timeout, keyring) = (shared.limits.slow_handshake_timeout(), shared.keyring());
    let handshake = async {
        let node = node_of(&conn.peer).ok_or_else(|| not_starling(&conn, "its key is not an ed25519 key"))?;
        let mut stream = conn
            .open(net::ADMIT)
            .await
            .map_err(|error| match error {
                OpenError::Unsupported(_) => not_starling(&conn, "it does not know starling's admission protocol"),
                error => MeshError::Broken { node, source: std::io::Error::other(error) },
            })?
            .uncounted();
        let peers = HandshakePeers {
            keyring: &keyring,
            me: shared.node,
            peer: node,
            process: shared.process(),
            needs_latest: shared.is_outdated_node(node),
        };
        let outcome = dial(&mut stream, &peers, plane, |peer| admit_unless_contested(&shared, &conn, node, peer)).await;
        outcome.map(|()| stream).map_err(|error| match error {
            // Callers retry after this error, and give up after a refusal.
            AdmitError::Refused(refusal @ Refusal::NoClusterYet) => {
                MeshError::Broken { node, source: std::io::Error::other(refusal) }
            }
            AdmitError::Refused(refusal) => MeshError::Refused { at: conn.remote.to_string(), refusal },
            AdmitError::Io(source) => MeshError::Broken { node, source },
        })
    };
    let timeout_error =
        || MeshError::Timeout { what: format!("admission at {}", conn.remote), ms: timeout.as_millis() as u64 };
    let outcome = tokio::time::timeout(timeout, handshake).await.unwrap_or_else(|_| Err(timeout_error()));
    match outcome {
        Ok(stream) => {
            let authority = keyring.authority();
            drop(shared.cmds.send(Cmd::Admitted { conn, plane, authority, stream, reply }).await);
        }
        Err(error) => {
            tracing::debug!(addr = %conn.remote, %error, "a connection was not admitted");
            drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
            drop(reply.map(|reply| reply.send(Err(error))));
        }
    }
}

fn not_starling(conn: &Conn, why: &str) -> MeshError {
    MeshError::NotStarling { addr: conn.remote.clone(), why: why.to_owned() }
}

pub(super) async fn admit_inbound(shared: Arc<MeshShared>, conn: Conn, mut stream: Stream) {
    // The whole connection has a deadline, so a handshake that begins late has less time.
    let Some(node) = node_of(&conn.peer) else {
        drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
        return;
    };
    conn.closed.run_until_cancelled(shared.accounts.existing(node).spend(Budget::Connections, 1)).await;
    let keyring = shared.keyring();
    let peers = HandshakePeers {
        keyring: &keyring,
        me: shared.node,
        peer: node,
        process: shared.process(),
        needs_latest: shared.is_outdated_node(node),
    };
    let error = match listen(&mut stream, &peers, |peer| admit_unless_contested(&shared, &conn, node, peer)).await {
        Ok(plane) => {
            let authority = keyring.authority();
            drop(shared.cmds.send(Cmd::Admitted { conn, plane, authority, stream, reply: None }).await);
            return;
        }
        Err(error) => error,
    };
    let allowed = REFUSAL_LOG_LIMIT.lock().allow(Instant::now());
    if let Some(omitted) = allowed {
        tracing::info!(addr = %conn.remote, %error, omitted, "a connection was refused");
    }
    if let AdmitError::Refused(refusal) = error {
        drop(shared.inbound_events.try_send(MeshEvent::Refused { addr: conn.remote.clone(), refusal }));
        // The peer closes the connection once it has read the reason.
        drop(tokio::time::timeout(REFUSAL_LINGER, conn.closed.cancelled()).await);
    }
    drop(shared.cmds.send(Cmd::Close { conn: conn.id }).await);
}
