//! The libp2p transport, and a `NetworkBehaviour` that opens and accepts streams on a specific connection.
//!
//! A pair of nodes has a control and a bulk connection under the same identities, so opening a stream must select the
//! *connection*. `libp2p-stream` cannot: it picks one at random, and also drops inbound streams that are not accepted
//! immediately. Until a connection is admitted, it offers only the admission protocol. Other modules decide which
//! connections to open, admit or close.

use std::collections::{HashMap, HashSet, VecDeque};
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::num::NonZeroU8;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use libp2p::core::transport::PortUse;
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::upgrade::{InboundUpgrade, OutboundUpgrade, UpgradeInfo, Version};
use libp2p::core::{ConnectedPoint, Endpoint, Transport as _};
use libp2p::identity::Keypair;
use libp2p::swarm::handler::{ConnectionEvent, DialUpgradeError, FullyNegotiatedInbound, FullyNegotiatedOutbound};
use libp2p::swarm::{
    self, ConnectionDenied, ConnectionHandler, ConnectionHandlerEvent, ConnectionId, FromSwarm, NetworkBehaviour,
    StreamUpgradeError, SubstreamProtocol, Swarm, THandlerInEvent, ToSwarm,
};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol, noise, tcp};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::access::Admitted;
use super::direct::ExpectedConnections;
use super::http::HttpHint;
use super::isolation::{NetworkSwitch, SwitchedStream};
use super::usage::{ConnUsage, CountedStream};
use super::{MeshError, MeshLimits, muxer, sockets};

/// The protocol of the admission handshake. On the control connection, its stream then carries the nodes' own messages.
pub(crate) const ADMIT: StreamProtocol = StreamProtocol::new("/starling/admit/1");
/// The protocol of a link.
pub(crate) const LINK: StreamProtocol = StreamProtocol::new("/starling/link/1");
/// The protocol of requests for blocks.
pub(crate) const BULK: StreamProtocol = StreamProtocol::new("/starling/bulk/1");
/// The protocol of a link or bulk stream that goes through a third node.
pub(crate) const RELAY: StreamProtocol = StreamProtocol::new("/starling/relay/1");

/// The largest number of streams that are requested from one connection at a time. Further requests wait.
const OPEN_REQUESTS_MAX: usize = 16;

/// The time in which a peer has to accept a stream. Gossip notices sooner that a control connection is dead.
const NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for a stream that may be on a bulk connection, which has no other failure detection.
const BULK_NEGOTIATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds a swarm that is not listening yet. Dedicated block connections are handed to `expected_conns`.
pub(crate) fn swarm(
    keypair: &Keypair,
    limits: &MeshLimits,
    expected_conns: ExpectedConnections,
    http: HttpHint,
    switch: Option<NetworkSwitch>,
) -> Result<Swarm<Behaviour>, MeshError> {
    let noise = noise::Config::new(keypair).map_err(|error| MeshError::Transport(error.to_string()))?;
    let admission_flags = AdmissionFlags::default();
    let transport_flags = admission_flags.clone();
    let transport = tcp::tokio::Transport::new(tcp::Config::new().nodelay(true))
        .map(|stream, _| sockets::configure(stream))
        .and_then(move |stream, point| expected_conns.intercept(stream, point))
        .and_then(move |stream, point| http.intercept(stream, point))
        .map(move |stream, _| SwitchedStream::new(stream, switch));
    let transport = TransportTimeout::new(transport, limits.handshake_timeout)
        .upgrade(Version::V1)
        .authenticate(noise)
        .multiplex_ext(move |_, point| match point {
            ConnectedPoint::Listener { send_back_addr, .. } => {
                muxer::YamuxUpgrade::new(transport_flags.open(send_back_addr))
            }
            // Outbound connections have no byte limit: this node chose the peer, and the handshake has a timeout.
            ConnectedPoint::Dialer { .. } => muxer::YamuxUpgrade::new(Arc::new(AtomicBool::new(true))),
        })
        .timeout(limits.slow_handshake_timeout())
        .boxed();
    let config = swarm::Config::with_tokio_executor()
        .with_idle_connection_timeout(Duration::from_secs(60))
        .with_dial_concurrency_factor(NonZeroU8::MAX)
        .with_max_negotiating_inbound_streams(64);
    let behaviour = Behaviour::new(limits.strangers_max, admission_flags);
    Ok(Swarm::new(transport, behaviour, keypair.public().to_peer_id(), config))
}

/// Errors of opening a stream.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("the connection is closed")]
    Closed,
    #[error("the peer does not serve {0}")]
    Unsupported(StreamProtocol),
    #[error(transparent)]
    Io(std::io::Error),
}

impl OpenError {
    /// True if the connection has closed, or the peer did not respond.
    pub(crate) fn is_unresponsive(&self) -> bool {
        match self {
            OpenError::Closed => true,
            OpenError::Unsupported(_) => false,
            OpenError::Io(error) => error.kind() == std::io::ErrorKind::TimedOut,
        }
    }
}

pub(crate) struct OpenRequest {
    protocol: StreamProtocol,
    reply: oneshot::Sender<Result<Stream, OpenError>>,
}

/// An established connection. Clones share it.
#[derive(Clone)]
pub(crate) struct Conn {
    pub(crate) id: ConnectionId,
    pub(crate) peer: PeerId,
    /// True if this node dialed it.
    pub(crate) dialer: bool,
    /// The address of the other end.
    pub(crate) remote: Multiaddr,
    /// Cancelled once the connection is closed.
    pub(crate) closed: CancellationToken,
    pub(crate) usage: ConnUsage,
    admitted: Arc<AtomicBool>,
    /// Set before `admitted`.
    admitted_as: Arc<OnceLock<Admitted>>,
    open_requests: mpsc::Sender<OpenRequest>,
}

impl Conn {
    /// Records the result of the handshake, without letting the peer open streams yet.
    pub(crate) fn identify(&self, peer: Admitted) {
        self.admitted_as.get_or_init(|| peer);
    }

    /// Lets the peer open streams of every protocol.
    pub(crate) fn admit(&self, peer: Admitted) {
        self.identify(peer);
        self.admitted.store(true, Ordering::Release);
    }

    /// The peer as it was admitted.
    ///
    /// # Panics
    /// Before the admission.
    pub(crate) fn admitted(&self) -> Admitted {
        *self.admitted_as.get().expect("only admitted connections are used")
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.admitted.load(Ordering::Acquire)
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.closed.is_cancelled()
    }

    /// Opens a stream on this connection, and on no other one to the same peer.
    pub(crate) async fn open(&self, protocol: StreamProtocol) -> Result<CountedStream, OpenError> {
        let (reply, answer) = oneshot::channel();
        self.open_requests.send(OpenRequest { protocol, reply }).await.map_err(|_| OpenError::Closed)?;
        answer.await.map_err(|_| OpenError::Closed)?.map(|stream| self.usage.count(stream))
    }
}

/// An event that the behaviour reports to the driver.
#[derive(Debug)]
pub(crate) enum BehaviourEvent {
    /// A connection is up, and not admitted yet.
    Up(Conn),
    /// The peer opened a stream. Only admitted connections have streams of other protocols than admission.
    Stream { id: ConnectionId, protocol: StreamProtocol, stream: Stream },
}

impl std::fmt::Debug for Conn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Conn({} {})", self.id, self.remote)
    }
}

/// The error when too many connections are pending admission.
#[derive(Debug, thiserror::Error)]
#[error("too many connections wait for admission")]
struct TooManyPending;

/// Opens and accepts the streams of single connections.
pub(crate) struct Behaviour {
    events: VecDeque<BehaviourEvent>,
    waker: Option<Waker>,
    conns: Vec<Conn>,
    /// Inbound connections that are being set up: all and only those that the swarm has not reported as up or failed.
    pending_inbound: HashSet<ConnectionId>,
    admission_flags: AdmissionFlags,
    /// The limit on inbound connections that are not admitted yet.
    strangers_max: usize,
}

/// The "admitted" flag of each inbound connection, by remote address. The transport reads it to limit unauthenticated
/// peers. An entry exists from the start of the transport upgrade until the swarm reports success or failure.
#[derive(Clone, Default)]
struct AdmissionFlags(Arc<Mutex<HashMap<Multiaddr, Arc<AtomicBool>>>>);

impl AdmissionFlags {
    fn open(&self, remote: &Multiaddr) -> Arc<AtomicBool> {
        let admitted = Arc::new(AtomicBool::new(false));
        self.0.lock().insert(remote.clone(), admitted.clone());
        admitted
    }

    fn take(&self, remote: &Multiaddr) -> Arc<AtomicBool> {
        self.0.lock().remove(remote).unwrap_or_default()
    }
}

impl Behaviour {
    fn new(strangers_max: usize, admission_flags: AdmissionFlags) -> Behaviour {
        Behaviour {
            admission_flags,
            events: VecDeque::new(),
            waker: None,
            conns: Vec::new(),
            pending_inbound: HashSet::new(),
            strangers_max,
        }
    }

    /// The connection with this id, while it is up.
    pub(crate) fn conn(&self, id: ConnectionId) -> Option<&Conn> {
        self.conns.iter().find(|conn| conn.id == id)
    }

    /// The ids of all connections that are up.
    pub(crate) fn ids(&self) -> impl Iterator<Item = ConnectionId> {
        self.conns.iter().map(|conn| conn.id)
    }

    /// The number of inbound connections that are not admitted, those being set up included.
    fn unadmitted_count(&self) -> usize {
        self.pending_inbound.len() + self.conns.iter().filter(|conn| !conn.dialer && !conn.is_admitted()).count()
    }

    fn connected(&mut self, id: ConnectionId, peer: PeerId, remote: &Multiaddr, dialer: bool) -> Handler {
        let (open_requests, requests) = mpsc::channel(OPEN_REQUESTS_MAX);
        let admitted = if dialer { Arc::default() } else { self.admission_flags.take(remote) };
        let (closed, usage) = (CancellationToken::new(), ConnUsage::new());
        let (remote, admitted_as) = (remote.clone(), Arc::default());
        let conn =
            Conn { id, peer, dialer, remote, closed, usage, admitted: admitted.clone(), admitted_as, open_requests };
        self.conns.push(conn);
        Handler { admitted, requests, waiting: VecDeque::new() }
    }

    fn emit(&mut self, event: BehaviourEvent) {
        self.events.push_back(event);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = Handler;
    type ToSwarm = BehaviourEvent;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _: &Multiaddr,
        _: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        if self.unadmitted_count() >= self.strangers_max {
            return Err(ConnectionDenied::new(TooManyPending));
        }
        self.pending_inbound.insert(id);
        Ok(())
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<Handler, ConnectionDenied> {
        self.pending_inbound.remove(&id);
        Ok(self.connected(id, peer, remote, false))
    }

    fn handle_established_outbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        remote: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<Handler, ConnectionDenied> {
        Ok(self.connected(id, peer, remote, true))
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        match event {
            FromSwarm::ConnectionEstablished(established) => {
                if let Some(conn) = self.conn(established.connection_id).cloned() {
                    self.emit(BehaviourEvent::Up(conn));
                }
            }
            FromSwarm::ConnectionClosed(closed) => {
                let id = closed.connection_id;
                self.conns.extract_if(.., |conn| conn.id == id).for_each(|conn| conn.closed.cancel());
            }
            FromSwarm::ListenFailure(failure) => {
                self.pending_inbound.remove(&failure.connection_id);
                self.admission_flags.take(failure.send_back_addr);
            }
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, id: ConnectionId, (protocol, stream): Inbound) {
        self.emit(BehaviourEvent::Stream { id, protocol, stream });
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ToSwarm<BehaviourEvent, THandlerInEvent<Self>>> {
        match self.events.pop_front() {
            Some(event) => Poll::Ready(ToSwarm::GenerateEvent(event)),
            None => {
                self.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

type Inbound = (StreamProtocol, Stream);

/// The per-connection handler of [`Behaviour`].
pub(crate) struct Handler {
    admitted: Arc<AtomicBool>,
    requests: mpsc::Receiver<OpenRequest>,
    /// Inbound streams for the behaviour. There are at most as many as the swarm negotiates at a time.
    waiting: VecDeque<Inbound>,
}

impl ConnectionHandler for Handler {
    type FromBehaviour = Infallible;
    type ToBehaviour = Inbound;
    type InboundProtocol = ProtocolOffer;
    type OutboundProtocol = ProtocolOffer;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = OpenRequest;

    fn listen_protocol(&self) -> SubstreamProtocol<ProtocolOffer> {
        let offer = if self.admitted.load(Ordering::Acquire) { vec![LINK, BULK, RELAY] } else { vec![ADMIT] };
        SubstreamProtocol::new(ProtocolOffer(offer), ()).with_timeout(NEGOTIATION_TIMEOUT)
    }

    fn connection_keep_alive(&self) -> bool {
        // The driver closes connections that are not admitted or not needed.
        true
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionHandlerEvent<ProtocolOffer, OpenRequest, Inbound>> {
        if let Some(inbound) = self.waiting.pop_front() {
            return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(inbound));
        }
        match self.requests.poll_recv(cx) {
            Poll::Ready(Some(open)) => {
                let may_be_bulk = open.protocol == BULK || open.protocol == RELAY;
                let timeout = if may_be_bulk { BULK_NEGOTIATION_TIMEOUT } else { NEGOTIATION_TIMEOUT };
                let protocol =
                    SubstreamProtocol::new(ProtocolOffer(vec![open.protocol.clone()]), open).with_timeout(timeout);
                Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol })
            }
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    }

    fn on_behaviour_event(&mut self, event: Infallible) {
        match event {}
    }

    fn on_connection_event(&mut self, event: ConnectionEvent<'_, ProtocolOffer, ProtocolOffer, (), OpenRequest>) {
        match event {
            ConnectionEvent::FullyNegotiatedInbound(FullyNegotiatedInbound { protocol, info: () }) => {
                self.waiting.push_back(protocol);
            }
            // The requester may have gone away. The stream is then dropped, which resets it.
            ConnectionEvent::FullyNegotiatedOutbound(FullyNegotiatedOutbound { protocol: (_, stream), info }) => {
                drop(info.reply.send(Ok(stream)));
            }
            ConnectionEvent::DialUpgradeError(DialUpgradeError { info, error }) => {
                let error = match error {
                    StreamUpgradeError::Timeout => OpenError::Io(std::io::ErrorKind::TimedOut.into()),
                    StreamUpgradeError::NegotiationFailed => OpenError::Unsupported(info.protocol.clone()),
                    StreamUpgradeError::Io(error) => OpenError::Io(error),
                    StreamUpgradeError::Apply(never) => match never {},
                };
                drop(info.reply.send(Err(error)));
            }
            _ => {}
        }
    }
}

/// The protocols that one side offers for a stream.
pub(crate) struct ProtocolOffer(Vec<StreamProtocol>);

impl UpgradeInfo for ProtocolOffer {
    type Info = StreamProtocol;
    type InfoIter = std::vec::IntoIter<StreamProtocol>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.clone().into_iter()
    }
}

impl InboundUpgrade<Stream> for ProtocolOffer {
    type Output = Inbound;
    type Error = Infallible;
    type Future = Ready<Result<Inbound, Infallible>>;

    fn upgrade_inbound(self, stream: Stream, protocol: StreamProtocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}

impl OutboundUpgrade<Stream> for ProtocolOffer {
    type Output = Inbound;
    type Error = Infallible;
    type Future = Ready<Result<Inbound, Infallible>>;

    fn upgrade_outbound(self, stream: Stream, protocol: StreamProtocol) -> Self::Future {
        ready(Ok((protocol, stream)))
    }
}
