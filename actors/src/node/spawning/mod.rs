//! Runs the actors that the cluster spawns on a node. `actor_def` creates an actor from serialized arguments,
//! `contexts` runs it, and `spawner` starts and stops actors. `snapshot_driver` asks for snapshots and releases the answers that wait for
//! them, and `snapshot_writer` encodes them with `state_codec`.
//!
//! The traits of such actors are in `client/spawning`, which this module imports.

mod actor_def;
mod contexts;
mod snapshot_driver;
mod snapshot_writer;
mod spawner;
mod state_codec;

pub use actor_def::ActorDef;
pub(crate) use spawner::Spawner;
