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
pub(crate) struct ServiceManager {
    socket: Option<(UnixDatagram, SocketAddr)>,
}

impl ServiceManager {
    /// The manager that the environment names.
    pub(crate) fn of_process() -> ServiceManager {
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
    pub(crate) fn notify_ready(&self, status: &str) {
        self.notify(&format!("READY=1\nSTATUS={}", status.replace('\n', " ")));
    }

    /// Notifies the manager that the node is stopping.
    pub(crate) fn notify_stopping(&self) {
        self.notify("STOPPING=1");
    }

    /// Awaits `work`, extending the manager's timeout until it completes.
    pub(crate) async fn extend<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            self.notify(EXTEND);
            if let Ok(done) = timeout(EXTEND_INTERVAL, work.as_mut()).await {
                return done;
            }
        }
    }

    fn notify(&self, state: &str) {
        if let Err(error) = self.send(state) {
            tracing::warn!(%error, "cannot send {} to the service manager", state.lines().next().unwrap_or_default());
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

    fn receive(socket: &UnixDatagram) -> String {
        let mut bytes = [0; 256];
        let length = socket.recv(&mut bytes).unwrap();
        String::from_utf8(bytes[..length].to_vec()).unwrap()
    }

    #[test]
    fn readiness_is_sent_to_a_socket_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        ServiceManager::at(path.as_os_str()).unwrap().notify_ready("one\ntwo");
        assert_eq!(receive(&socket), "READY=1\nSTATUS=one two");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn stopping_is_sent_to_an_abstract_socket() {
        let name = format!("starling-test-{}", std::process::id());
        let socket = UnixDatagram::bind_addr(&abstract_addr(name.as_bytes()).unwrap()).unwrap();
        ServiceManager::at(format!("@{name}").as_ref()).unwrap().notify_stopping();
        assert_eq!(receive(&socket), "STOPPING=1");
    }

    #[tokio::test]
    async fn long_work_extends_the_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        ServiceManager::at(path.as_os_str()).unwrap().extend(async {}).await;
        assert_eq!(receive(&socket), EXTEND);
    }

    #[test]
    fn a_missing_socket_is_a_send_error() {
        let manager = ServiceManager::at("/nonexistent/notify".as_ref()).unwrap();
        assert_eq!(manager.send("READY=1").unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
