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

/// Swarm events that arrived during startup. The driver handles them first.
pub(crate) type StartupEvents = Vec<SwarmEvent<BehaviourEvent>>;

/// Listens on all addresses, or fails and listens on none. Returns the actual addresses; an unspecified one is replaced
/// by those of the interfaces.
pub(crate) async fn listen(
    swarm: &mut Swarm<Behaviour>,
    requested: &[Multiaddr],
) -> Result<(Vec<Multiaddr>, StartupEvents), MeshError> {
    let mut pending = Vec::new();
    let mut has_wildcard = false;
    for requested in requested {
        let resolved = addr::resolve(requested).await?;
        for addr in resolved {
            let Some((ip, port)) = addr::socket(&addr) else { continue };
            probe(&addr, SocketAddr::new(ip, port))?;
            has_wildcard |= ip.is_unspecified();
            let id = swarm.listen_on(addr.clone()).map_err(|error| match error {
                TransportError::Other(source) => listen_error(&addr, source),
                error => MeshError::Transport(error.to_string()),
            })?;
            pending.push((id, addr));
        }
    }
    let mut listen_addrs = Vec::new();
    let mut startup_events = Vec::new();
    while let Some((_, addr)) = pending.first() {
        let timeout_error = || io::Error::new(io::ErrorKind::TimedOut, "the listener did not come up");
        let event = tokio::time::timeout(LISTEN_TIMEOUT, swarm.select_next_some())
            .await
            .map_err(|_| listen_error(addr, timeout_error()))?;
        match event {
            SwarmEvent::NewListenAddr { listener_id, address } => {
                pending.retain(|(id, _)| *id != listener_id);
                listen_addrs.push(address);
            }
            SwarmEvent::ListenerClosed { listener_id, reason, .. } => {
                let closed = pending.iter().find(|(id, _)| *id == listener_id).map(|(_, addr)| addr.clone());
                if let (Some(addr), Err(source)) = (closed, reason) {
                    return Err(listen_error(&addr, source));
                }
            }
            other => startup_events.push(other),
        }
    }
    if has_wildcard {
        while let Ok(event) = tokio::time::timeout(INTERFACES_WAIT, swarm.select_next_some()).await {
            match event {
                SwarmEvent::NewListenAddr { address, .. } => listen_addrs.push(address),
                other => startup_events.push(other),
            }
        }
    }
    Ok((listen_addrs, startup_events))
}

/// Fails if the port is in use. libp2p sets SO_REUSEPORT, so a second node of the same user would bind successfully and
/// steal half of the connections. This probe binds without that option.
fn probe(addr: &Multiaddr, socket_addr: SocketAddr) -> Result<(), MeshError> {
    TcpListener::bind(socket_addr).map(drop).map_err(|source| listen_error(addr, source))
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
