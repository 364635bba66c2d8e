//! Answers HTTP requests on the cluster port with a pointer to the dashboard.
//!
//! The response echoes nothing from the request, and reveals nothing confidential.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use libp2p::core::ConnectedPoint;
use libp2p::tcp;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The time that the client has to read the answer and to close the connection.
const LINGER: Duration = Duration::from_secs(2);

/// The largest number of bytes that are read of a request.
const REQUEST_BYTES_MAX: u64 = 64 * 1024;

/// Answers HTTP requests. Clones belong to the same node.
#[derive(Clone, Default)]
pub(crate) struct HttpHint {
    dashboard_port: Arc<OnceLock<u16>>,
}

impl HttpHint {
    pub(crate) fn set_dashboard_port(&self, port: u16) {
        self.dashboard_port.get_or_init(|| port);
    }

    /// Answers an inbound connection that starts like an HTTP method, which libp2p's transport sees as an error.
    /// Returns any other connection unread. Node traffic never starts with a capital letter.
    pub(crate) async fn intercept(
        self,
        mut connected: tcp::tokio::TcpStream,
        point: ConnectedPoint,
    ) -> io::Result<tcp::tokio::TcpStream> {
        let mut first = [0];
        if point.is_dialer() || connected.0.peek(&mut first).await? == 0 || !first[0].is_ascii_uppercase() {
            return Ok(connected);
        }
        let response = self.response(first[0] == b'H');
        drop(tokio::time::timeout(LINGER, respond(&mut connected.0, &response)).await);
        Err(io::Error::other("the connection speaks HTTP"))
    }

    fn response(&self, is_head: bool) -> String {
        let dashboard = match self.dashboard_port.get() {
            Some(port) => format!("This node serves the dashboard on port {port}."),
            None => "Leader-eligible nodes serve the dashboard, by default on port 8787.".to_owned(),
        };
        let body = format!("This is the cluster port of a Starling node, and does not serve HTTP. {dashboard}\n");
        format!(
            "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\
             Connection: close\r\n\r\n{}",
            body.len(),
            if is_head { "" } else { &body }
        )
    }
}

async fn respond(stream: &mut TcpStream, response: &str) -> io::Result<u64> {
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing a socket with unread bytes resets the connection, and the client may lose the answer.
    tokio::io::copy(&mut stream.take(REQUEST_BYTES_MAX), &mut tokio::io::sink()).await
}
