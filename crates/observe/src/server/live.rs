//! The live stream: the state of the cluster, then its changes, as server-sent events.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures::stream;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

use super::ServerState;
use crate::access::AccessDecision;
use crate::watcher::Message;

/// The time without a message after which a keep-alive is sent, so that no proxy closes the connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// One subscriber to the live stream.
struct LiveSubscriber {
    server: Arc<ServerState>,
    /// The headers of the request, which is authorized again for each message, since its token may expire.
    headers: HeaderMap,
    /// `None` before the first message, and after the viewer has lagged.
    messages: Option<Receiver<Message>>,
    closed: watch::Receiver<()>,
}

/// Serves the live stream. A viewer that lags receives the full state again instead of the missed messages.
pub(super) async fn stream(State(server): State<Arc<ServerState>>, headers: HeaderMap) -> impl IntoResponse {
    let closed = server.closed.clone();
    let viewer = LiveSubscriber { server, headers, messages: None, closed };
    let events = stream::unfold(viewer, |mut viewer| async move {
        let message = viewer.next().await.filter(|_| viewer.is_allowed())?;
        Some((Ok::<_, Infallible>(Event::default().event(message.event).data(message.json)), viewer))
    });
    // Without this header, nginx holds the events back until its buffer is full.
    ([("x-accel-buffering", "no")], Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL)))
}

impl LiveSubscriber {
    fn is_allowed(&self) -> bool {
        self.server.access.authorize(&self.headers) == AccessDecision::Allowed
    }

    /// The next message; `None` once the dashboard is closed.
    async fn next(&mut self) -> Option<Message> {
        if let Some(messages) = &mut self.messages {
            let received = tokio::select! {
                received = messages.recv() => received,
                _ = self.closed.changed() => return None,
            };
            match received {
                Ok(message) => return Some(message),
                Err(RecvError::Closed) => return None,
                Err(RecvError::Lagged(_)) => {}
            }
        }
        let (overview, messages) = self.server.watcher.subscribe_with_snapshot().await;
        self.messages = Some(messages);
        Some(overview)
    }
}
