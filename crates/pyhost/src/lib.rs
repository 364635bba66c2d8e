//! Python processes beside a node and beside a client.
//!
//! A worker runs Python tasks in processes of their own ([`host`]). A user's Python program has a companion, which is a
//! client of the cluster and speaks for it ([`companion`]). Both ends speak the protocol that
//! `docs/internals/python.md` describes. No interpreter is loaded into this process, and nothing here reads a pickle.

mod ahead;
pub mod companion;
mod error;
mod frame;
mod outcome;
mod pool;
mod prefetch;
mod process;
mod profile;
mod session;
mod slot;
mod socket;
mod task;
mod value;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use error::HostError;
pub use pool::{beside_program, host};
