//! The I/O layer of a node: networking (the mesh), serialization, the data store, the executor and the flight recorder.
//!
//! `starling_core` decides where and when a task runs; this crate carries its decisions out.

#[doc(hidden)]
pub mod command;
pub mod deep;
pub mod executor;
#[doc(hidden)]
pub mod fingerprint;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub mod inbox;
pub mod memory;
pub mod mesh;
pub mod message;
#[doc(hidden)]
pub mod os;
pub mod parts;
pub mod processes;
pub mod profile;
pub mod recorder;
pub mod secret;
#[doc(hidden)]
pub mod siblings;
pub mod size;
pub mod slots;
pub mod spans;
pub mod store;
pub mod suggest;
pub mod task;
#[doc(hidden)]
pub mod unix_time;
pub mod value;
pub mod whole_file;

/// Items that the code written by the macros refers to. They are not part of the public interface.
#[doc(hidden)]
pub mod __private {
    pub use starling_core::failure::FailureCause;

    pub use crate::executor::block_on;
    pub use crate::task::*;
    pub use crate::value::*;
}
