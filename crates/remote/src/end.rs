//! The end of an actor, and how its node learns the reason.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use crate::hosted::HostedStatus;

/// The longest panic message that watchers get, in bytes.
const PANIC_MESSAGE_BYTES_MAX: usize = 1024;

/// Whether a watched actor or its node is gone. [`EndReason`] has the details.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ended {
    /// The actor has stopped, panicked or was unregistered.
    Stopped,
    /// The actor's node has left the mesh or does not answer.
    NodeLost,
}

/// The reason why a watched actor ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EndReason {
    /// The actor has stopped itself, or a spawned actor was stopped on request.
    Stopped,
    /// The actor has panicked.
    Panicked {
        /// The start of the panic's message. A registered actor has one only if it panicked in the call of a remote
        /// message's handler, and not in a future, a timer or the handler of a plain actix message.
        message: Option<String>,
    },
    /// The actor's node has unregistered it. The actor itself may still run.
    Unregistered,
    /// The cluster has given the name to another actor, for example while this one's node was cut off.
    NameLost,
    /// The actor's node has shut down. A watcher whose link closes first sees [`EndReason::NodeLost`].
    NodeShutdown,
    /// The actor's node has left the mesh or does not answer.
    NodeLost,
    /// The actor has ended, but its node has an older protocol, or has forgotten the reason. A node remembers its last
    /// 1,024 actors.
    Unknown,
}

impl EndReason {
    /// The reason for a panic with this payload.
    #[doc(hidden)]
    pub fn from_panic(payload: &(dyn Any + Send)) -> EndReason {
        let text = payload.downcast_ref::<&str>().copied().or_else(|| Some(payload.downcast_ref::<String>()?));
        let message = text.map(|text| text[..text.floor_char_boundary(PANIC_MESSAGE_BYTES_MAX)].to_owned());
        EndReason::Panicked { message }
    }
}

/// Has the reason once the actor has ended.
pub(crate) type EndWatch = watch::Receiver<Option<EndReason>>;

pub(crate) async fn wait_for_end(mut end: EndWatch) -> EndReason {
    end.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()).unwrap_or(EndReason::Unknown)
}

/// A value in the actor's context, which is dropped with it. actix reports no panic, but drops the context while the
/// thread unwinds.
pub(crate) struct PanicObserver {
    status: Arc<HostedStatus>,
    hosting: oneshot::Receiver<()>,
}

impl PanicObserver {
    /// Creates an observer, which runs until the returned sender is dropped.
    pub(crate) fn new(status: Arc<HostedStatus>) -> (PanicObserver, oneshot::Sender<()>) {
        let (hosting_tx, hosting) = oneshot::channel();
        status.is_observed.store(true, Ordering::Release);
        (PanicObserver { status, hosting }, hosting_tx)
    }

    pub(crate) fn status(&self) -> &HostedStatus {
        &self.status
    }

    /// Waits until the actor is no longer hosted. A future in its context would keep it alive beyond that.
    pub(crate) async fn run(mut self) {
        let _ = (&mut self.hosting).await;
    }
}

impl Drop for PanicObserver {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.status.set_end_reason(EndReason::Panicked { message: None });
        }
        self.status.is_observed.store(false, Ordering::Release);
    }
}
