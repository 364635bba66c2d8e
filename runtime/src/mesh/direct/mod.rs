//! Dedicated TCP connections for transferring blocks between hosts, bypassing the stream multiplexer.
//!
//! The requesting node proposes the connection on a stream of an admitted bulk connection, where each side contributes
//! half of the key material. The side that dialed the bulk connection then dials the same address again, so no extra
//! port is needed. The new connection closes with the stream. If any step fails, blocks fall back to that stream.
//!
//! ```text
//! initiator                   responder
//!   proposal --------------->            on the mesh stream: id, half of the key material, who dials
//!          <---------------- the other half, or none
//!   magic, id --------------- or -       on the new connection, from the side that dials
//!          <---------------- welcome     encrypted from here on
//!   block requests --------->
//! ```

mod cipher;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt};
use hmac::Mac;
use libp2p::core::ConnectedPoint;
use libp2p::tcp;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use self::cipher::CipherKeys;
pub(crate) use self::cipher::CipherStream;
use super::block::with_stall_timeout;
use super::bulk::{self, BlockRequest};
use super::bulk_io::{Blocks, BulkIo};
use super::net::Conn;
use super::shared::MeshShared;
use super::{addr, sockets};
use crate::secret::hmac;

/// The timeout for establishing the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The first bytes of a dedicated connection. A libp2p connection starts with the length of a protocol name, which is
/// less than the first byte here.
const MAGIC: [u8; 8] = *b"starling";

/// The responder's first byte on the new connection.
const WELCOME: u8 = 1;

type ConnectionId = [u8; 16];
type KeyHalf = [u8; 32];

/// The initiator's half of the key agreement. It is secret.
#[derive(Serialize, Deserialize)]
pub(crate) struct Proposal {
    id: ConnectionId,
    half: KeyHalf,
    /// True if the initiator dials.
    dials: bool,
}

/// The inbound dedicated connections that this node expects.
#[derive(Clone, Default)]
pub(crate) struct ExpectedConnections(Arc<Mutex<HashMap<ConnectionId, oneshot::Sender<TcpStream>>>>);

/// An expected connection. Dropping this unregisters it.
struct ExpectedConnection {
    registry: ExpectedConnections,
    id: ConnectionId,
    receiver: oneshot::Receiver<TcpStream>,
}

impl ExpectedConnections {
    fn lock(&self) -> MutexGuard<'_, HashMap<ConnectionId, oneshot::Sender<TcpStream>>> {
        self.0.lock()
    }

    fn wait_for(&self, id: ConnectionId) -> ExpectedConnection {
        let (sender, receiver) = oneshot::channel();
        self.lock().insert(id, sender);
        ExpectedConnection { registry: self.clone(), id, receiver }
    }

    /// Intercepts an inbound dedicated connection, which libp2p's transport sees as an error. Returns any other
    /// connection unread.
    pub(crate) async fn intercept(
        self,
        connected: tcp::tokio::TcpStream,
        point: ConnectedPoint,
    ) -> io::Result<tcp::tokio::TcpStream> {
        let mut first = [0];
        if point.is_dialer() || connected.0.peek(&mut first).await? == 0 || first[0] != MAGIC[0] {
            return Ok(connected);
        }
        let mut stream = connected.0;
        let (mut magic, mut id) = ([0; MAGIC.len()], ConnectionId::default());
        stream.read_exact(&mut magic).await?;
        stream.read_exact(&mut id).await?;
        let expected_conns = self.lock().remove(&id).filter(|_| magic == MAGIC);
        let is_delivered = expected_conns.is_some_and(|expected_conns| expected_conns.send(stream).is_ok());
        Err(io::Error::other(if is_delivered {
            "the connection is a dedicated block connection"
        } else {
            "unexpected block connection"
        }))
    }
}

impl Drop for ExpectedConnection {
    fn drop(&mut self) {
        self.registry.lock().remove(&self.id);
    }
}

/// Dials the other end of `conn`, which this node has dialed before.
async fn dial(conn: &Conn, id: ConnectionId) -> io::Result<TcpStream> {
    let socket_addr = addr::socket(&conn.remote).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let stream = TcpStream::connect(socket_addr).await?;
    stream.set_nodelay(true)?;
    let mut stream = sockets::configure(tcp::tokio::TcpStream(stream)).0;
    let mut preamble = MAGIC.to_vec();
    preamble.extend_from_slice(&id);
    stream.write_all(&preamble).await?;
    Ok(stream)
}

/// The ids and key material of both nodes, the initiator's first.
struct KeyAgreement {
    nodes: [NodeId; 2],
    halves: [KeyHalf; 2],
}

impl KeyAgreement {
    /// Derives the key for one direction, which requires both halves.
    fn key(&self, sender: &[u8]) -> [u8; 32] {
        let mut mac = hmac(&self.halves.concat());
        mac.update(b"starling blocks, ");
        mac.update(sender);
        self.nodes.iter().for_each(|node| mac.update(&node.0));
        mac.finalize().into_bytes().into()
    }

    fn initiator_keys(&self) -> CipherKeys {
        CipherKeys { sending: self.key(b"opener"), receiving: self.key(b"answerer") }
    }

    fn responder_keys(&self) -> CipherKeys {
        CipherKeys { sending: self.key(b"answerer"), receiving: self.key(b"opener") }
    }
}

/// True if the CPU has AES instructions, without which a dedicated connection gains nothing.
fn has_hardware_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    let has_hardware_aes =
        std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    let has_hardware_aes =
        std::arch::is_aarch64_feature_detected!("aes") && std::arch::is_aarch64_feature_detected!("pmull");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let has_hardware_aes = false;
    has_hardware_aes
}

/// Proposes a dedicated connection to `node` on a stream of `conn`, which must not be relayed. `None` if none was
/// established, in which case the stream remains usable.
pub(crate) async fn open(
    shared: &MeshShared,
    node: NodeId,
    conn: &Conn,
    mesh_stream: &mut Blocks,
) -> io::Result<Option<Blocks>> {
    if !has_hardware_aes() {
        return Ok(None);
    }
    let (id, half) = (rand::random(), rand::random());
    let expected_conns = (!conn.dialer).then(|| shared.expected_conns.wait_for(id));
    mesh_stream.write_header(&BlockRequest::Direct(Proposal { id, half, dials: conn.dialer })).await?;
    mesh_stream.flush().await?;
    let Some(peer_half) = mesh_stream.read_header::<Option<KeyHalf>>().await? else { return Ok(None) };
    let agreement = KeyAgreement { nodes: [shared.node, node], halves: [half, peer_half] };
    let handshake = async {
        let mut stream = connect(conn, id, expected_conns, &agreement.initiator_keys()).await?;
        let mut answer = [0];
        stream.read_exact(&mut answer).await?;
        if answer == [WELCOME] { Ok(stream) } else { Err(io::ErrorKind::InvalidData.into()) }
    };
    match with_stall_timeout(CONNECT_TIMEOUT, handshake).await {
        Ok(stream) => Ok(Some(Blocks::over(BulkIo::Direct(Box::new(stream)), shared.limits.stall_timeout))),
        Err(error) => {
            tracing::debug!(%node, %error, "no dedicated connection; falling back to a mesh stream");
            Ok(None)
        }
    }
}

/// Answers a proposal from `node` on a stream of `conn`, and serves the new connection until it closes or data arrives
/// on the stream.
pub(crate) async fn serve(
    shared: &MeshShared,
    node: NodeId,
    conn: &Conn,
    mesh_stream: &mut Blocks,
    proposal: Proposal,
) -> io::Result<()> {
    let Proposal { id, half, dials } = proposal;
    let permit = shared.pool.reserve_side_channel();
    // Only the side that has dialed before knows an address that works.
    if permit.is_none() || !has_hardware_aes() || dials == conn.dialer {
        mesh_stream.write_header(&None::<KeyHalf>).await?;
        return mesh_stream.flush().await;
    }
    let expected_conns = dials.then(|| shared.expected_conns.wait_for(id));
    let local_half: KeyHalf = rand::random();
    mesh_stream.write_header(&Some(local_half)).await?;
    mesh_stream.flush().await?;
    let agreement = KeyAgreement { nodes: [node, shared.node], halves: [half, local_half] };
    let handshake = async {
        let mut stream = connect(conn, id, expected_conns, &agreement.responder_keys()).await?;
        stream.write_all(&[WELCOME]).await?;
        stream.flush().await?;
        Ok(BulkIo::Direct(Box::new(stream)))
    };
    bulk::serve_side_channel(
        shared,
        &shared.account_on(conn, node),
        mesh_stream,
        with_stall_timeout(CONNECT_TIMEOUT, handshake),
    )
    .await
}

/// Waits for the connection, or dials it if nothing is awaited.
async fn connect(
    conn: &Conn,
    id: ConnectionId,
    expected_conns: Option<ExpectedConnection>,
    keys: &CipherKeys,
) -> io::Result<CipherStream> {
    let stream = match expected_conns {
        Some(mut expected_conns) => (&mut expected_conns.receiver).await.map_err(io::Error::other)?,
        None => dial(conn, id).await?,
    };
    Ok(CipherStream::new(stream, keys))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
