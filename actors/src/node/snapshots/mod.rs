//! Durable snapshots of spawned actors.
//!
//! The node that runs an actor is its host, and the voters are the keepers of its snapshots. The ledger has only the
//! *floor*, a version that is known to have been stored, so that a lost snapshot is never taken for none.
//!
//! ```text
//! host:   replicator, loading -> SnapshotClient -> links ==> SnapshotServer -> store -> file    :keeper
//! ```
//!
//! A snapshot is *stored* once a majority of the voters has synced it, which `keepers` counts. Snapshots are also in
//! the bounded cache of `starling_remote`.

pub(super) mod backup;
mod client;
mod file;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod keepers;
mod links;
mod loading;
mod replicator;
mod server;
mod store;
pub(super) mod wire;

pub(crate) use self::client::SnapshotClient;
pub(crate) use self::keepers::Progress;
pub(crate) use self::replicator::{ActorSnapshot, Replicator};
pub(crate) use self::server::{NEEDS_DATA_DIRS, SnapshotServer};
pub(crate) use self::wire::SUPERSEDED;
