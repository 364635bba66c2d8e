//! The client side of spawning remote actors. The directory on the scheduler's node ([`starling_core::directory`])
//! places and restarts them, and `node/spawning` runs them.
//!
//! This module adds methods to `Cluster`, and gives spawned actors access to their node's client.

mod recovery;
mod remote_actor;
mod spawn;

pub use remote_actor::{ActorEnv, BoxError, RemoteActor, Snapshot};
pub use spawn::{ActorsError, SpawnError, Spawning};
pub use spawn::{list_actors, stop_actor};
