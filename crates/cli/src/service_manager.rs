//! The `sd_notify` protocol: status notifications to a service manager such as systemd, over the datagram socket in
//! `NOTIFY_SOCKET`. Without that variable nothing is sent. A broken socket causes a warning, and does not stop the
//! node.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// The send timeout, in case the manager is not reading.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between requests to extend the manager's timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
/// Extends the timeout by 30 seconds.
const EXTEND: &str = "EXTEND_TIMEOUT_USEC=30000000";

/// The manager that has started this process, if there is one.
#[derive(Debug)]
pub(super) struct ServiceManager {
    socket: Option<(UnixDatagram, SocketAddr)>,
}

impl ServiceManager {
    /// The manager that the environment names.
    pub(super) fn of_process() -> ServiceManager {
        let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
            return ServiceManager { socket: None };
        };
        ServiceManager::at(&name).unwrap_or_else(|error| {
            tracing::warn!(%error, socket = %name.display(), "the service manager's socket cannot be used");
            ServiceManager { socket: None }
        })
    }

    /// The manager at a socket: a path, or `@` with an abstract name.
    fn at(name: &OsStr) -> io::Result<ServiceManager> {
        let addr = match name.as_bytes() {
            [b'@', name @ ..] => abstract_addr(name)?,
            [b'/', ..] => SocketAddr::from_pathname(name)?,
            _ => return Err(io::Error::new(io::ErrorKind::Unsupported, "the name begins with neither / nor @")),
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(ServiceManager { socket: Some((socket, addr)) })
    }

    /// Notifies the manager that the node is ready. `status` is human-readable.
    pub(super) fn say_ready(&self, status: &str) {
        self.say(&format!("READY=1\nSTATUS={}", status.replace('\n', " ")));
    }

    /// Notifies the manager that the node is stopping.
    pub(super) fn say_stopping(&self) {
        self.say("STOPPING=1");
    }

    /// Awaits `work`, extending the manager's timeout until it completes.
    pub(super) async fn extend<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            self.say(EXTEND);
            if let Ok(done) = timeout(EXTEND_INTERVAL, work.as_mut()).await {
                return done;
            }
        }
    }

    fn say(&self, state: &str) {
        if let Err(error) = self.send(state) {
            tracing::warn!(%error, "the service manager was not sent {}", state.lines().next().unwrap_or_default());
        }
    }

    fn send(&self, state: &str) -> io::Result<()> {
        match &self.socket {
            Some((socket, addr)) => socket.send_to_addr(state.as_bytes(), addr).map(drop),
            None => Ok(()),
        }
    }
}

#[cfg(target_os = "linux")]
fn abstract_addr(name: &[u8]) -> io::Result<SocketAddr> {
    use std::os::linux::net::SocketAddrExt;
    SocketAddr::from_abstract_name(name)
}

#[cfg(not(target_os = "linux"))]
fn abstract_addr(_: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this system has no abstract sockets"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(socket: &UnixDatagram) -> String {
        let mut bytes = [0; 256];
        let length = socket.recv(&mut bytes).unwrap();
        String::from_utf8(bytes[..length].to_vec()).unwrap()
    }

    #[test]
    fn readiness_goes_to_a_path() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        ServiceManager::at(path.as_os_str()).unwrap().say_ready("one\ntwo");
        assert_eq!(heard(&socket), "READY=1\nSTATUS=one two");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_end_goes_to_an_abstract_name() {
        let name = format!("starling-test-{}", std::process::id());
        let socket = UnixDatagram::bind_addr(&abstract_addr(name.as_bytes()).unwrap()).unwrap();
        ServiceManager::at(format!("@{name}").as_ref()).unwrap().say_stopping();
        assert_eq!(heard(&socket), "STOPPING=1");
    }

    #[tokio::test]
    async fn work_that_takes_long_has_time_asked_for() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        ServiceManager::at(path.as_os_str()).unwrap().extend(async {}).await;
        assert_eq!(heard(&socket), EXTEND);
    }

    #[test]
    fn a_socket_that_is_gone_is_an_error_of_sending() {
        let manager = ServiceManager::at("/nonexistent/notify".as_ref()).unwrap();
        assert_eq!(manager.send("READY=1").unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
