//! The connection task of a coordination session. It reconnects to the current scheduler until the client shuts down or
//! no scheduler can be found.

use std::sync::Arc;
use std::time::Duration;

use starling_core::coordination::{SessionId, ToSession};
use starling_core::ids::Term;
use starling_runtime::mesh::Link;
use tokio::time::{Instant, sleep_until};

use super::CoordinationError;
use super::session::ClientSession;
use starling_link::{Hello, LeaderRoute, MessageReceiver, Welcome, frame_with};

/// The timeout for the scheduler to open a session.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps a session connected until it ends.
pub(super) async fn run_reconnect_loop(session: Arc<ClientSession>, id: SessionId, route: LeaderRoute) {
    let guard = EndOnDrop(session);
    let session = &guard.0;
    let error = tokio::select! {
        error = reconnect_loop(session, id, &route) => error,
        error = watch_leases(session) => error,
    };
    session.end(error);
}

/// Ends the session when its connection task exits, including at runtime shutdown.
struct EndOnDrop(Arc<ClientSession>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.end(CoordinationError::SchedulerLost("the client's runtime has ended".to_owned()));
    }
}

async fn watch_leases(session: &ClientSession) -> CoordinationError {
    loop {
        match session.expire_leases() {
            Some(next) => tokio::select! {
                () = sleep_until(next) => {}
                () = session.leases_changed.notified() => {}
            },
            None => session.leases_changed.notified().await,
        }
    }
}

/// The reasons why a link is closed.
enum LinkEnd {
    /// The session needs another link. The text gives the reason.
    Link(String),
    /// The session has ended.
    Session(CoordinationError),
}

/// A link to the leader.
struct OpenedLink {
    link: Link,
    term: Term,
    /// The time at which the link was requested.
    requested_at: Instant,
}

async fn reconnect_loop(session: &ClientSession, id: SessionId, route: &LeaderRoute) -> CoordinationError {
    // Until the scheduler confirms that the session is open, it has executed none of its requests.
    let mut is_new = true;
    let mut reason = "none was found".to_owned();
    loop {
        let opened = match connect(session, id, is_new, route, &reason).await {
            Ok(opened) => opened,
            Err(error) => return error,
        };
        match serve(session, opened, &mut is_new, route).await {
            LinkEnd::Link(cause) => reason = cause,
            LinkEnd::Session(error) => return error,
        }
        tracing::debug!(reason, "the link of a client's session is lost");
    }
}

async fn connect(
    session: &ClientSession,
    id: SessionId,
    is_new: bool,
    route: &LeaderRoute,
    reason: &str,
) -> Result<OpenedLink, CoordinationError> {
    let hello = Hello::Session { session: id, is_new };
    let mut search = route.search();
    loop {
        let requested_at = Instant::now();
        match search.ask(&hello).await {
            Some((link, Welcome::Session { term })) => return Ok(OpenedLink { link, term, requested_at }),
            Some(_) => search.record_failure("it answered another request".to_owned()),
            None => {}
        }
        let next = search.wait_to_retry(!session.is_leaving()).await;
        next.map_err(|cause| CoordinationError::SchedulerLost(format!("{reason}, and {cause}")))?;
    }
}

/// Serves both directions of a link until it is closed.
async fn serve(session: &ClientSession, opened: OpenedLink, is_new: &mut bool, route: &LeaderRoute) -> LinkEnd {
    let OpenedLink { link, term, requested_at } = opened;
    let mut messages = MessageReceiver::<ToSession>::new(link.rx, term);
    let mut is_open = false;
    let mut wake_at = Instant::now() + OPEN_TIMEOUT;
    loop {
        if is_open {
            let (queued, ping_at) = session.take_queue();
            wake_at = ping_at;
            for message in queued {
                let sent = match frame_with(term, &message) {
                    Ok(frame) => link.tx.send(frame).await.map_err(|error| error.to_string()),
                    Err(error) => Err(error.to_string()),
                };
                if let Err(cause) = sent {
                    return LinkEnd::Link(cause);
                }
            }
        }
        if session.is_leaving() {
            return LinkEnd::Session(CoordinationError::SchedulerLost("the client has left".to_owned()));
        }
        tokio::select! {
            received = messages.recv(link.peer) => {
                let received = match received {
                    Ok(Some(received)) => received,
                    Ok(None) => return LinkEnd::Link("its link is closed".to_owned()),
                    Err(error) => return LinkEnd::Link(error.to_string()),
                };
                for message in received {
                    if message == ToSession::Opened && !is_open {
                        (is_open, *is_new) = (true, false);
                        session.link_opened(requested_at);
                    }
                    if let Err(error) = session.handle_message(message) {
                        return LinkEnd::Session(error);
                    }
                }
            }
            () = session.queued.notified() => {}
            () = sleep_until(wake_at) => {
                if !is_open {
                    return LinkEnd::Link("it did not open the session in time".to_owned());
                }
            }
            () = route.leaders.later_than(term) => return LinkEnd::Link("another scheduler has taken over".to_owned()),
        }
    }
}
