//! Opens streams to a node, directly or through a relay when neither end can dial the other.
//!
//! The relay copies opaque bytes with bounded buffers. Its claim about a stream's origin is trusted up to the relay's
//! own access level. A stream passes through at most one relay. A relay of the previous release admits peers that are
//! too old for this one, so both ends check the protocol themselves.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::io::{AsyncWriteExt, BufReader, copy_buf};
use futures::{AsyncRead, AsyncReadExt, AsyncWrite};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_core::protocol::V16;

use super::access::{Access, Admitted};
use super::admission::{Plane, check_protocol};
use super::net::{BULK, Conn, LINK, OpenError, RELAY};
use super::shared::MeshShared;
use super::usage::CountedStream;
use super::{MeshError, MeshEvent, Offence, PeerAccount, bulk, link};

/// The purpose of a relayed stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StreamService {
    /// A link.
    Link,
    /// Requests for blocks.
    Bulk,
}

impl StreamService {
    fn plane(self) -> Plane {
        match self {
            StreamService::Link => Plane::Control,
            StreamService::Bulk => Plane::Bulk,
        }
    }
}

/// The first message on a relay stream.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RelayHeader {
    /// Asks the relay to forward the stream to `target`. The relay replies with one byte; [`FORWARDED`] is followed by
    /// the target's credentials as the relay admitted them.
    To { target: NodeId, service: StreamService },
    /// Never sent. It keeps the indices of the following variants.
    Reserved,
    /// As `To`, from a node that reaches no hub. The relay connects with the target if necessary.
    Dial { target: NodeId, service: StreamService },
    /// Tells the target that the relayed stream comes from `origin`, and how the relay has admitted that node.
    FromAdmitted { origin: NodeId, service: StreamService, admitted: Admitted },
}

/// A stream to a node.
pub(crate) struct OpenedStream {
    pub(crate) stream: CountedStream,
    /// The connection that carries the stream, which may be one with a relay.
    pub(crate) conn: Conn,
    /// The node at the end of the stream.
    pub(crate) peer: Admitted,
}

/// The relay's reply if it forwards the stream.
const FORWARDED: u8 = 0;
/// The relay's reply if it cannot reach the target either.
const UNREACHABLE: u8 = 1;

/// The number of bytes that the relay holds in each direction.
const COPY_BYTES: usize = 256 * 1024;

/// The largest number of relays that are tried for one stream.
const RELAY_ATTEMPTS_MAX: usize = 3;

/// The timeout for receiving a new stream's header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a stream to a node for a service.
pub(crate) async fn open(shared: &MeshShared, node: NodeId, service: StreamService) -> Result<OpenedStream, MeshError> {
    let broken = |error: OpenError| MeshError::Broken { node, source: io::Error::other(error) };
    let protocol = match service {
        StreamService::Link => LINK,
        StreamService::Bulk => BULK,
    };
    // Gossip detects dead control connections. A bulk connection may be idle for hours, and is found dead only on use.
    let mut may_be_dead = service == StreamService::Bulk;
    let failure = loop {
        let conn = match shared.connection(node, service.plane()).await {
            Ok(conn) => conn,
            Err(error @ MeshError::NoRoute { .. }) => break error,
            Err(error) => return Err(error),
        };
        match conn.open(protocol.clone()).await {
            Ok(stream) => return Ok(OpenedStream { stream, peer: conn.admitted(), conn }),
            Err(error) if may_be_dead && error.is_unresponsive() => {
                may_be_dead = false;
                shared.close_dead(&conn).await;
            }
            Err(error) => return Err(broken(error)),
        }
    };
    for relay in shared.relay_candidates(node).into_iter().take(RELAY_ATTEMPTS_MAX) {
        match open_via_relay(shared, relay, node, service).await {
            Ok(opened) => {
                let refused = |refusal| MeshError::Refused { at: format!("node {node}"), refusal };
                return check_protocol(opened.peer.protocol).map(|()| opened).map_err(refused);
            }
            Err(error) => tracing::debug!(%node, %relay, %error, "relaying failed"),
        }
    }
    Err(failure)
}

async fn open_via_relay(
    shared: &MeshShared,
    relay: NodeId,
    target: NodeId,
    service: StreamService,
) -> Result<OpenedStream, MeshError> {
    let conn = shared.connection(relay, service.plane()).await?;
    let broken = |source: io::Error| MeshError::Broken { node: relay, source };
    let mut stream = conn.open(RELAY).await.map_err(|error| broken(io::Error::other(error)))?;
    let hubs = shared.overlay.borrow().hubs.clone();
    let has_hub = hubs.iter().any(|hub| *hub == shared.node || *hub == target || shared.table().has_control(*hub));
    let header = if has_hub { RelayHeader::To { target, service } } else { RelayHeader::Dial { target, service } };
    let exchange = async {
        write_header(&mut stream, &header).await?;
        let mut answer = [UNREACHABLE];
        stream.read_exact(&mut answer).await?;
        match answer {
            [FORWARDED] => Ok(Some(read_header::<Admitted>(&mut stream).await?.via_relay(conn.admitted()))),
            _ => Ok(None),
        }
    };
    // The relay may first have to ask the target to dial it.
    let timeout = shared.limits.handshake_timeout + HEADER_TIMEOUT;
    let answer = tokio::time::timeout(timeout, exchange).await;
    match answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(broken)? {
        Some(peer) => Ok(OpenedStream { stream, conn, peer }),
        None => Err(MeshError::NoRoute { node: target, why: format!("node {relay} cannot reach it either") }),
    }
}

/// Serves a relay stream that `peer` opened: forwards it, or handles it if this node is the target.
pub(crate) async fn serve(
    shared: Arc<MeshShared>,
    peer: NodeId,
    admitted: Admitted,
    account: PeerAccount,
    mut stream: CountedStream,
) {
    let header = tokio::time::timeout(HEADER_TIMEOUT, read_header(&mut stream)).await;
    let (origin, service, admitted) = match header.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(RelayHeader::FromAdmitted { .. }) if admitted.access() < Access::Worker => {
            return account.report(Offence::Refused, &"a client may not relay for another node");
        }
        Ok(RelayHeader::FromAdmitted { origin, service, admitted: remote_credentials }) => {
            (origin, service, remote_credentials.via_relay(admitted))
        }
        Ok(RelayHeader::To { target, service }) => {
            return forward_stream(&shared, peer, admitted, target, service, stream).await;
        }
        Ok(RelayHeader::Dial { target, service }) => {
            if target != shared.node && shared.member(target).is_some() {
                drop(shared.connection(target, Plane::Control).await);
            }
            return forward_stream(&shared, peer, admitted, target, service, stream).await;
        }
        Ok(RelayHeader::Reserved) => return account.report(Offence::Malformed, &"unknown relay header"),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return account.report(Offence::Malformed, &error),
        Err(error) => return tracing::debug!(%peer, %error, "a relay stream sent no valid header"),
    };
    if shared.accounts.is_banned(origin) {
        return;
    }
    let account = account.relaying_for(origin);
    match service {
        StreamService::Link => accept_link(shared, origin, admitted, account, stream).await,
        StreamService::Bulk => match check_protocol(admitted.protocol) {
            Ok(()) => bulk::serve(shared, origin, admitted, account, None, stream).await,
            Err(refusal) => account.report(Offence::Refused, &refusal),
        },
    }
}

/// Accepts a link that `peer` opened.
pub(crate) async fn accept_link(
    shared: Arc<MeshShared>,
    peer: NodeId,
    admitted: Admitted,
    account: PeerAccount,
    stream: CountedStream,
) {
    let mut link = shared.link(stream, peer, admitted, account.clone());
    match link::unless_stalled(HEADER_TIMEOUT, link.rx.recv_hello()).await {
        Some(Some(hello)) => {
            link.rx.is_outdated = admitted.protocol < V16 && shared.needs_protocol_16();
            let event = match check_protocol(admitted.protocol) {
                Ok(()) => MeshEvent::Link { link, hello },
                Err(refusal) => {
                    account.report(Offence::Refused, &refusal);
                    MeshEvent::OutdatedLink(link)
                }
            };
            drop(shared.inbound_events.send(event).await);
        }
        Some(None) => {}
        None => account.report(Offence::Stalled, &"timed out waiting for a link's first frame; closing the link"),
    }
}

async fn forward_stream(
    shared: &MeshShared,
    origin: NodeId,
    origin_credentials: Admitted,
    target: NodeId,
    service: StreamService,
    mut stream: CountedStream,
) {
    let outbound = async {
        let permit = shared.relays.clone().try_acquire_owned().ok()?;
        // An unconnected target is refused at once. A connected one may have to be asked to dial this node.
        if target == shared.node || !shared.table().has_control(target) {
            return None;
        }
        let conn = shared.connection(target, service.plane()).await.ok()?;
        let remote_credentials = conn.admitted();
        let header = RelayHeader::FromAdmitted { origin, service, admitted: origin_credentials };
        let mut outbound = conn.open(RELAY).await.ok()?;
        write_header(&mut outbound, &header).await.ok()?;
        Some((outbound, remote_credentials, permit))
    };
    let Some((outbound, remote_credentials, _permit)) = outbound.await else {
        drop(answer(&mut stream, UNREACHABLE).await);
        return;
    };
    if answer(&mut stream, FORWARDED).await.is_err() || write_header(&mut stream, &remote_credentials).await.is_err() {
        return;
    }
    tracing::debug!(%origin, %target, ?service, "relaying");
    let (origin_read, origin_write) = stream.split();
    let (target_read, target_write) = outbound.split();
    // A failure of either direction ends both, since the streams are dropped. An orderly end closes only its own
    // direction.
    drop(futures::future::try_join(copy(origin_read, target_write), copy(target_read, origin_write)).await);
}

async fn copy(from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    copy_buf(BufReader::with_capacity(COPY_BYTES, from), &mut to).await?;
    to.close().await
}

async fn answer(stream: &mut CountedStream, answer: u8) -> io::Result<()> {
    stream.write_all(&[answer]).await?;
    stream.flush().await
}

pub(super) async fn write_header(stream: &mut (impl AsyncWrite + Unpin), header: &impl Serialize) -> io::Result<()> {
    let body = postcard::to_stdvec(header).map_err(io::Error::other)?;
    let length = u8::try_from(body.len()).map_err(io::Error::other)?;
    stream.write_all(&[length]).await?;
    stream.write_all(&body).await?;
    stream.flush().await
}

pub(super) async fn read_header<H: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<H> {
    let mut length = [0];
    stream.read_exact(&mut length).await?;
    let mut body = vec![0; length[0].into()];
    stream.read_exact(&mut body).await?;
    postcard::from_bytes(&body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
#[path = "relay_tests.rs"]
mod tests;
