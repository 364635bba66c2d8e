//! Binds the listening sockets, and reports failures with their cause.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use futures::StreamExt;
use libp2p::Multiaddr;
use libp2p::core::transport::TransportError;
use libp2p::swarm::{Swarm, SwarmEvent};

use super::net::{Behaviour, BehaviourEvent};
use super::{MeshError, addr};
use crate::unix_time;

/// The time in which a listener has to come up.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The time to wait for the addresses of further interfaces once the first one is known.
const INTERFACES_WAIT: Duration = Duration::from_millis(100);

/// Events of the swarm that came while the mesh was being set up. The driver handles them first.
pub(crate) type EarlyEvents = Vec<SwarmEvent<BehaviourEvent>>;

/// Listens on all addresses, or fails and listens on none. Returns the actual addresses; an unspecified one is replaced
/// by those of the interfaces.
pub(crate) async fn listen(
    swarm: &mut Swarm<Behaviour>,
    wanted: &[Multiaddr],
) -> Result<(Vec<Multiaddr>, EarlyEvents), MeshError> {
    let mut waiting = Vec::new();
    let mut expands = false;
    for wanted in wanted {
        let resolved = addr::resolve(wanted).await?;
        for addr in resolved {
            let Some((ip, port)) = addr::socket(&addr) else { continue };
            probe(&addr, SocketAddr::new(ip, port))?;
            expands |= ip.is_unspecified();
            let id = swarm.listen_on(addr.clone()).map_err(|error| match error {
                TransportError::Other(source) => listen_error(&addr, source),
                error => MeshError::Transport(error.to_string()),
            })?;
            waiting.push((id, addr));
        }
    }
    let mut listening = Vec::new();
    let mut early = Vec::new();
    while let Some((_, addr)) = waiting.first() {
        let late = || io::Error::new(io::ErrorKind::TimedOut, "the listener did not come up");
        let event = tokio::time::timeout(LISTEN_TIMEOUT, swarm.select_next_some())
            .await
            .map_err(|_| listen_error(addr, late()))?;
        match event {
            SwarmEvent::NewListenAddr { listener_id, address } => {
                waiting.retain(|(id, _)| *id != listener_id);
                listening.push(address);
            }
            SwarmEvent::ListenerClosed { listener_id, reason, .. } => {
                let closed = waiting.iter().find(|(id, _)| *id == listener_id).map(|(_, addr)| addr.clone());
                if let (Some(addr), Err(source)) = (closed, reason) {
                    return Err(listen_error(&addr, source));
                }
            }
            other => early.push(other),
        }
    }
    if expands {
        while let Ok(event) = tokio::time::timeout(INTERFACES_WAIT, swarm.select_next_some()).await {
            match event {
                SwarmEvent::NewListenAddr { address, .. } => listening.push(address),
                other => early.push(other),
            }
        }
    }
    Ok((listening, early))
}

/// Fails if the port is in use. libp2p sets SO_REUSEPORT, so a second node of the same user would bind successfully and
/// steal half of the connections. This probe binds without that option.
fn probe(addr: &Multiaddr, at: SocketAddr) -> Result<(), MeshError> {
    TcpListener::bind(at).map(drop).map_err(|source| listen_error(addr, source))
}

fn listen_error(addr: &Multiaddr, source: io::Error) -> MeshError {
    let addr = addr.clone();
    match source.kind() {
        io::ErrorKind::AddrInUse => MeshError::PortInUse { addr },
        _ => MeshError::Listen { addr, source },
    }
}

/// An incarnation number higher than in any earlier run with the same key, unless the clock went backwards. In that
/// case, peers report the earlier number when they connect.
pub(crate) fn incarnation() -> u64 {
    unix_time::now_ms()
}
