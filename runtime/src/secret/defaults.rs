//! The secret of an embedded node or a client whose program names none.
//!
//! It is the user's default secret, as on the command line. If that neither exists nor can be created, as in a container
//! without a writable home directory, the loopback nodes and clients of one process share a generated secret.

use std::sync::OnceLock;

use super::{ClusterSecret, SecretError, in_environment};
use crate::mesh::{Multiaddr, Protocol};

/// The secret that this process has generated for lack of a default one. Once set, it is used for all of loopback.
static PROCESS_SECRET: OnceLock<ClusterSecret> = OnceLock::new();

/// True if only this machine can reach the address.
pub fn is_on_loopback(addr: &Multiaddr) -> bool {
    match addr.iter().next() {
        Some(Protocol::Ip4(ip)) => ip.is_loopback(),
        Some(Protocol::Ip6(ip)) => ip.to_canonical().is_loopback(),
        Some(Protocol::Dns(name) | Protocol::Dns4(name) | Protocol::Dns6(name)) => {
            name.eq_ignore_ascii_case("localhost")
        }
        _ => false,
    }
}

/// The secret with which a client connects to these addresses. No file is created.
///
/// # Errors
/// Those of [`ClusterSecret::find`].
pub fn for_connecting(addrs: &[Multiaddr]) -> Result<ClusterSecret, SecretError> {
    match PROCESS_SECRET.get() {
        Some(secret) if addrs.iter().all(is_on_loopback) => Ok(secret.clone()),
        _ => Ok(ClusterSecret::find(None, None)?.0),
    }
}

/// The secret of a node that joins at these addresses.
///
/// # Errors
/// The secret is unusable, only the machine has one and this user may not read it, or there is none and the cluster is
/// on another machine.
pub fn for_joining(addrs: &[Multiaddr]) -> Result<ClusterSecret, SecretError> {
    match for_connecting(addrs) {
        // The cluster's first node may start later, and then finds the same secret.
        Err(error) if is_absent(&error) && addrs.iter().all(is_on_loopback) => for_new_cluster(),
        found => found,
    }
}

/// The secret of a new cluster on loopback: that of the environment, or the user's file, which is created if necessary.
/// The machine's secret is ignored, since anyone who can read it could then run code as this user.
///
/// # Errors
/// A secret exists, but is unusable.
pub fn for_new_cluster() -> Result<ClusterSecret, SecretError> {
    if let Some(secret) = PROCESS_SECRET.get() {
        return Ok(secret.clone());
    }
    if in_environment().is_some() {
        return Ok(ClusterSecret::find(None, None)?.0);
    }
    match ClusterSecret::create_default() {
        Ok((secret, ..)) => Ok(secret),
        Err(error) if is_absent(&error) => {
            tracing::info!("the default secret file cannot be created, so only this process can connect to its nodes");
            Ok(PROCESS_SECRET.get_or_init(ClusterSecret::generate).clone())
        }
        Err(error) => Err(error),
    }
}

/// True if the error means that this user has no secret, and not that an existing one is unusable.
fn is_absent(error: &SecretError) -> bool {
    match error {
        SecretError::Missing { .. } | SecretError::NoHome => true,
        SecretError::Io { path, .. } => !path.exists(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::parse_addr;

    #[test]
    fn only_loopback_addresses_and_localhost_are_on_loopback() {
        for text in ["127.0.0.1:0", "127.8.0.1", "[::1]:1", "localhost:1", "/dns6/LOCALHOST/tcp/1"] {
            assert!(is_on_loopback(&parse_addr(text).unwrap()), "{text}");
        }
        for text in ["0.0.0.0:0", "[::]:0", "192.0.2.1", "localhost.example.org", "127.example.org"] {
            assert!(!is_on_loopback(&parse_addr(text).unwrap()), "{text}");
        }
    }
}
