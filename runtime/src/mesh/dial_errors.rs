//! Converts libp2p's dial and connection errors into actionable [`MeshError`]s.

use std::error::Error;
use std::io;

use libp2p::Multiaddr;
use libp2p::core::transport::TransportError;
use libp2p::swarm::{ConnectionError, DialError};

use super::MeshError;

/// Converts a dial error. It names `addr` unless the swarm's error has an address.
pub(crate) fn error(addr: &Multiaddr, error: &DialError) -> MeshError {
    let addr = addr.clone();
    match error {
        DialError::LocalPeerId { .. } | DialError::NoAddresses => MeshError::Itself { addr },
        DialError::WrongPeerId { .. } => MeshError::OtherNode { addr },
        DialError::Transport(errors) => match errors.first() {
            Some((_, error)) => transport_error(addr, error),
            None => MeshError::Unreachable { addr, why: "no address was tried".to_owned() },
        },
        other => MeshError::Unreachable { addr, why: other.to_string() },
    }
}

fn transport_error(addr: Multiaddr, error: &TransportError<io::Error>) -> MeshError {
    let error = match error {
        TransportError::MultiaddrNotSupported(addr) => {
            let why = "only TCP addresses with a port can be dialed".to_owned();
            return MeshError::BadAddress { text: addr.to_string(), why };
        }
        TransportError::Other(error) => error,
    };
    match system_error(error) {
        Some((io::ErrorKind::ConnectionRefused, _)) => MeshError::NobodyListens { addr },
        Some((kind, why)) if is_network_kind(kind) => MeshError::Unreachable { addr, why },
        // The connection was made, and then the handshake of the transport failed.
        _ => MeshError::NotStarling { addr, why: root_cause(error) },
    }
}

/// The OS error inside a transport error, if any.
///
/// The transport's layers forward its message but hide it from `source()`, so the message is parsed: the standard
/// library ends an OS error with its errno, and libp2p uses a fixed phrase for a timeout.
fn system_error(error: &(dyn Error + 'static)) -> Option<(io::ErrorKind, String)> {
    let text = root_cause(error);
    if let Some((_, errno)) = text.rsplit_once("(os error ")
        && let Ok(errno) = errno.trim_end_matches(')').parse()
    {
        return Some((io::Error::from_raw_os_error(errno).kind(), text));
    }
    if text.contains("Timeout has been reached") || text.contains("timed out") {
        return Some((io::ErrorKind::TimedOut, "it did not answer in time".to_owned()));
    }
    None
}

/// The text of the innermost error.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut inner = error;
    loop {
        let custom = inner.downcast_ref::<io::Error>().and_then(|io| io.get_ref());
        match custom.map(|custom| custom as &(dyn Error + 'static)).or_else(|| inner.source()) {
            Some(next) => inner = next,
            None => return inner.to_string(),
        }
    }
}

fn is_network_kind(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut};
    matches!(kind, TimedOut | HostUnreachable | NetworkUnreachable | NetworkDown)
}

/// True if a connection closed because the network failed, and not because the peer closed it or its process ended.
pub(crate) fn is_network_failure(cause: &ConnectionError) -> bool {
    match cause {
        ConnectionError::IO(error) => system_error(error).is_some_and(|(kind, _)| is_network_kind(kind)),
        ConnectionError::KeepAliveTimeout => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Displays its inner error but has no `source()`, like the errors of the transport's layers.
    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct Opaque(io::Error);

    fn wrapped(errno: i32) -> io::Error {
        io::Error::other(Opaque(io::Error::from_raw_os_error(errno)))
    }

    #[test]
    fn the_os_error_is_extracted_from_a_transport_error() {
        let addr: Multiaddr = "/ip4/127.0.0.1/tcp/1".parse().unwrap();
        let classify = |errno| {
            let errors = vec![(addr.clone(), TransportError::Other(wrapped(errno)))];
            error(&addr, &DialError::Transport(errors))
        };
        assert!(matches!(classify(111), MeshError::NobodyListens { .. }));
        assert!(matches!(classify(113), MeshError::Unreachable { .. }));
        assert!(matches!(classify(110), MeshError::Unreachable { .. }));
        assert!(matches!(classify(104), MeshError::NotStarling { .. }));
    }

    #[test]
    fn a_network_failure_is_distinguished_from_a_dead_process() {
        assert!(is_network_failure(&ConnectionError::IO(wrapped(110))));
        assert!(!is_network_failure(&ConnectionError::IO(wrapped(104))));
        assert!(!is_network_failure(&ConnectionError::IO(io::ErrorKind::UnexpectedEof.into())));
    }
}
