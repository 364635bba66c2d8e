//! Why an actor has ended, as its watchers learn it.

use std::any::Any;

use serde::{Deserialize, Serialize};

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
#[doc(alias("ActorStopReason", "SupervisionEvent"))]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EndReason {
    /// The actor has stopped itself, or a spawned actor was stopped on request.
    Stopped,
    /// The actor has panicked, or the state of a spawned actor cannot be stored.
    Panicked {
        /// The start of the panic's message. Unless it is spawned or was started by `start_actor_on`, an actor has one
        /// only if it panicked in the call of a remote message's handler, and not in a future or a timer.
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
