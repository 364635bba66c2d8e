//! Admission over real connections. Unauthenticated peers are served nothing.

use std::time::Duration;

use futures::{AsyncReadExt, AsyncWriteExt, StreamExt};
use libp2p::swarm::Swarm;
use libp2p::{Multiaddr, PeerId, StreamProtocol, SwarmBuilder, noise, tcp, yamux};
use starling_runtime::mesh::{MeshError, MeshEvent, MeshLimits, Refusal, peer_of};
use starling_runtime::secret::ClusterSecret;

use crate::common::{Node, NodeSetup, cluster, wait_until, with_deadline};

const ADMIT: StreamProtocol = StreamProtocol::new("/starling/admit/1");

async fn join_refused(joiner: NodeSetup, target: &mut Node) -> (Refusal, String, Refusal) {
    let joiner = joiner.start().await;
    let error = joiner.mesh.join(&target.addr()).await.unwrap_err();
    let text = error.to_string();
    let MeshError::Refused { refusal, .. } = error else { panic!("{error:?}") };
    let theirs = target
        .event(|event| match event {
            MeshEvent::Refused { refusal, .. } => Some(refusal),
            _ => None,
        })
        .await;
    assert_eq!(joiner.mesh.members().len(), 1);
    (refusal, text, theirs)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_share_a_secret_form_a_cluster() {
    let secret = ClusterSecret::generate();
    let setups = vec![NodeSetup::scheduler(), NodeSetup::default(), NodeSetup::dial_out_only()];
    cluster(setups.into_iter().map(|setup| setup.secret(&secret)).collect()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_secret_is_refused_and_the_error_says_what_to_copy() {
    let mut node = NodeSetup::scheduler().secret(&ClusterSecret::generate()).start().await;
    let (ours, text, theirs) = join_refused(NodeSetup::default().secret(&ClusterSecret::generate()), &mut node).await;
    assert_eq!((ours, theirs), (Refusal::WrongSecret, Refusal::Unproven));
    assert!(text.contains("scp user@scheduler:~/.config/starling/secret ~/.config/starling/secret"), "{text}");
    assert_eq!(node.mesh.members().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn insecure_and_secret_do_not_mix_and_the_error_says_so() {
    let secret = ClusterSecret::generate();
    let mut node = NodeSetup::scheduler().secret(&secret).start().await;
    let (ours, text, theirs) = join_refused(NodeSetup::default(), &mut node).await;
    assert_eq!((ours, theirs), (Refusal::SecretNeeded, Refusal::TheyAreInsecure));
    assert!(text.contains("--insecure") && text.contains("scp"), "{text}");
    let mut node = NodeSetup::scheduler().start().await;
    let (ours, text, theirs) = join_refused(NodeSetup::default().secret(&secret), &mut node).await;
    assert_eq!((ours, theirs), (Refusal::TheyAreInsecure, Refusal::SecretNeeded));
    assert!(text.contains("--insecure"), "{text}");
}

/// A libp2p peer that is not a Starling node.
struct UnauthenticatedPeer {
    control: libp2p_stream::Control,
    peer: PeerId,
    closed: tokio::sync::watch::Receiver<bool>,
}

impl UnauthenticatedPeer {
    async fn connect(addr: &Multiaddr, peer: PeerId) -> UnauthenticatedPeer {
        let mut swarm: Swarm<libp2p_stream::Behaviour> = SwarmBuilder::with_new_identity()
            .with_tokio()
            .with_tcp(tcp::Config::default(), noise::Config::new, yamux::Config::default)
            .unwrap()
            .with_behaviour(|_| libp2p_stream::Behaviour::new())
            .unwrap()
            .with_swarm_config(|config| config.with_idle_connection_timeout(Duration::from_secs(600)))
            .build();
        let control = swarm.behaviour().new_control();
        swarm.dial(addr.clone()).unwrap();
        let (connected, connection) = tokio::sync::oneshot::channel();
        let (closed_tx, closed) = tokio::sync::watch::channel(false);
        let mut connected = Some(connected);
        tokio::spawn(async move {
            loop {
                match swarm.select_next_some().await {
                    libp2p::swarm::SwarmEvent::ConnectionEstablished { .. } => {
                        connected.take().map(|connected| connected.send(()));
                    }
                    libp2p::swarm::SwarmEvent::ConnectionClosed { .. } => drop(closed_tx.send(true)),
                    _ => {}
                }
            }
        });
        with_deadline("a connection", connection).await.unwrap();
        UnauthenticatedPeer { control, peer, closed }
    }

    async fn open(&mut self, protocol: &'static str) -> Result<libp2p::Stream, libp2p_stream::OpenStreamError> {
        with_deadline(protocol, self.control.open_stream(self.peer, StreamProtocol::new(protocol))).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_is_served_nothing_and_is_disconnected() {
    let limits = MeshLimits { handshake_timeout: Duration::from_millis(1500), ..MeshLimits::default() };
    for secret in [Some(ClusterSecret::generate()), None] {
        let setup = NodeSetup { secret: secret.clone(), limits: limits.clone(), ..NodeSetup::scheduler() };
        let node = setup.start().await;
        let mut outsider = UnauthenticatedPeer::connect(&node.addr(), peer_of(&node.id()).unwrap()).await;
        for protocol in ["/starling/link/1", "/starling/bulk/1", "/starling/relay/1", "/starling/gossip/1", "/other"] {
            let error = outsider.open(protocol).await.unwrap_err();
            assert!(matches!(error, libp2p_stream::OpenStreamError::UnsupportedProtocol(_)), "{protocol}: {error}");
        }
        // Garbage instead of the handshake gets no response, and the connection is closed.
        let mut stream = outsider.open("/starling/admit/1").await.unwrap();
        let garbage_write = stream.write_all(&[b'x'; 4096]).await;
        let mut received = Vec::new();
        let read_result = with_deadline("the end", stream.read_to_end(&mut received)).await;
        assert!(received.is_empty(), "{garbage_write:?} {read_result:?}: it received {received:?}");
        with_deadline("the disconnect", outsider.closed.wait_for(|closed| *closed)).await.unwrap();
        assert_eq!(node.mesh.members().len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_stranger_is_disconnected_after_the_timeout() {
    let limits = MeshLimits { handshake_timeout: Duration::from_millis(300), ..MeshLimits::default() };
    let node = NodeSetup { limits, ..NodeSetup::scheduler() }.start().await;
    let mut outsider = UnauthenticatedPeer::connect(&node.addr(), peer_of(&node.id()).unwrap()).await;
    with_deadline("the disconnect", outsider.closed.wait_for(|closed| *closed)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_are_bounded_in_number_and_members_get_in_once_they_are_gone() {
    let limits =
        MeshLimits { strangers_max: 4, handshake_timeout: Duration::from_millis(1000), ..MeshLimits::default() };
    let node = NodeSetup { limits, ..NodeSetup::scheduler() }.start().await;
    let port = node.addr().to_string().rsplit('/').next().unwrap().parse::<u16>().unwrap();
    // These sockets send nothing, and outnumber the limit on pending connections.
    let mut sockets = Vec::new();
    for _ in 0..20 {
        sockets.push(tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap());
    }
    // All are closed in time, those beyond the limit at once.
    for mut socket in sockets {
        let mut byte = [0; 64];
        with_deadline("the end of a silent socket", async {
            while tokio::io::AsyncReadExt::read(&mut socket, &mut byte).await.is_ok_and(|count| count > 0) {}
        })
        .await;
    }
    let member = NodeSetup::default().start().await;
    member.join(&node).await;
    wait_until("the member", || node.mesh.members().len() == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_over_the_byte_limit_is_disconnected_early() {
    let limits = MeshLimits { handshake_timeout: Duration::from_secs(600), ..MeshLimits::default() };
    let node = NodeSetup { limits, ..NodeSetup::scheduler() }.start().await;
    let mut outsider = UnauthenticatedPeer::connect(&node.addr(), peer_of(&node.id()).unwrap()).await;
    let mut streams = Vec::new();
    // An unauthenticated peer may send 256 KiB on each stream before the node reads.
    while let Ok(mut stream) = outsider.control.open_stream(outsider.peer, ADMIT).await {
        let sent = tokio::time::timeout(Duration::from_millis(100), stream.write_all(&[0; 40_000])).await;
        drop(sent);
        streams.push(stream);
        assert!(streams.len() < 100, "a stranger could send 100 times 40 kB");
    }
    with_deadline("the disconnect", outsider.closed.wait_for(|closed| *closed)).await.unwrap();
}
