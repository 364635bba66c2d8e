//! Ports for tests that need an address before its server starts, or after the server has ended.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// These are below the ephemeral ports, which the system gives to outgoing connections and to listeners on port 0.
const PORTS: Range<u16> = 20_000..32_000;

/// A free TCP port of `127.0.0.1`, which no other test gets until this process ends.
///
/// # Panics
/// If no port is free.
pub fn reserve_port() -> u16 {
    // Processes start at different ports, so that one is rarely used again right after its release.
    for port in PORTS.cycle().skip(std::process::id() as usize % PORTS.len()).take(PORTS.len()) {
        // The UDP port of the same number is the lock between processes.
        if let Ok(lock) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))
            && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        {
            std::mem::forget(lock);
            return port;
        }
    }
    panic!("no port in {PORTS:?} is free")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_free_and_is_not_reserved_again() {
        let port = reserve_port();
        assert_ne!(reserve_port(), port);
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    }
}
