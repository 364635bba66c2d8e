//! TCP keep-alive settings that detect dead connections.
//!
//! Firewalls and NATs forget a connection that is idle for minutes, and then drop its packets. Every connection
//! therefore sends keep-alive probes, and closes after some seconds without an acknowledgement instead of the default
//! 15 minutes.

use std::io;
use std::time::Duration;

use libp2p::tcp::tokio::TcpStream;
use socket2::{SockRef, TcpKeepalive};

/// The idle time after which the other end is probed.
const PROBE_AFTER_IDLE: Duration = Duration::from_secs(10);

/// The time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The number of unanswered probes that end a connection, where the system has no limit on the time.
const PROBES_MAX: u32 = 4;

/// The longest time without any acknowledgement.
#[cfg(any(target_os = "linux", target_os = "android"))]
const USER_TIMEOUT: Duration = Duration::from_secs(20);

/// Sets the options of a connection. If that fails, the connection is used as it is.
pub(crate) fn configure(stream: TcpStream) -> TcpStream {
    if let Err(error) = enable_keepalive(&SockRef::from(&stream.0)) {
        tracing::debug!(%error, "TCP keep-alive could not be enabled for a connection");
    }
    stream
}

fn enable_keepalive(socket: &SockRef<'_>) -> io::Result<()> {
    let keepalive =
        TcpKeepalive::new().with_time(PROBE_AFTER_IDLE).with_interval(PROBE_INTERVAL).with_retries(PROBES_MAX);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if !crate::os::is_portable() {
        socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keepalive_is_enabled() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = configure(TcpStream(stream));
        let socket = SockRef::from(&stream.0);
        assert!(socket.keepalive().unwrap());
        #[cfg(target_os = "linux")]
        {
            assert_eq!(socket.tcp_keepalive_time().unwrap(), PROBE_AFTER_IDLE);
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(USER_TIMEOUT));
        }
    }
}
