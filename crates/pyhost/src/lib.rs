//! Python processes beside a node and beside a client.
//!
//! A worker runs Python tasks in processes of their own ([`host`]). A user's Python program has a companion, which is a
//! client of the cluster and speaks for it ([`companion`]). Both ends speak the protocol that
//! `docs/internals/python.md` describes. No interpreter is loaded into this process, and nothing here reads a pickle.

mod address;
mod ahead;
pub mod companion;
mod ending;
mod error;
mod events;
mod frame;
mod interpreter;
#[cfg(test)]
mod layout_tests;
mod loans;
mod memory;
mod outcome;
mod plugins;
mod pool;
mod prefetch;
mod process;
mod profile;
mod requests;
mod router;
mod seceded;
mod session;
mod setup;
mod slot;
mod socket;
mod stalls;
mod state;
mod task;
mod threads;
mod value;
mod worker;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use error::HostError;
pub use interpreter::{Interpreter, beside_program, python_of};
pub use plugins::registry::stored_plugin_names;
pub use pool::{AddedSlots, Hosting, host};
pub use seceded::has_seceded_work;
