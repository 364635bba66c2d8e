//! Python support: the worker's pool of Python processes, and the backend of the Python client.
//!
//! A worker runs Python tasks in subprocesses ([`host`]). A user's Python program starts a [`companion`] subprocess,
//! which acts as its cluster client. Both use the protocol that
//! `docs/internals/python.md` describes. No interpreter is loaded into this process, and nothing here reads a pickle.

mod address;
mod allocation;
mod bundles;
mod cancellation;
pub mod cluster_shutdown;
pub mod companion;
mod debugger;
mod error;
mod events;
mod finishing;
mod fork_server;
mod frame;
mod inputs;
mod installation;
mod interpreter;
mod kernels;
#[cfg(test)]
mod layout_tests;
mod loans;
mod memory;
mod native_calls;
mod origin;
mod outcome;
mod overlap;
pub mod packages;
mod plugins;
mod pool;
mod prefetch;
mod prefetch_queue;
mod process;
mod profile;
mod received_bytes;
mod requests;
mod reschedule;
mod router;
mod seceded;
mod session;
mod setup;
mod shared_cores;
mod shutdown;
mod slot;
mod socket;
mod speculation;
mod stalls;
mod start_up;
mod state;
mod store_traffic;
mod task;
mod threads;
mod trailer;
pub mod unneeded_calls;
mod value;
mod worker;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use address::contact_address;
pub use error::HostError;
pub use installation::beside_program;
pub use interpreter::{Interpreter, python_of};
pub use plugins::registry::stored_plugin_names;
pub use pool::{AddedSlots, PythonPoolGuard, host};
pub use seceded::has_seceded_work;
