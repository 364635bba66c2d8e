//! The process of a command: its signals, its runtime and its memory, and the programs that it starts.

pub(crate) mod cached_copy;
pub(crate) mod python;
pub(crate) mod runtime;
pub(crate) mod signals;
#[cfg(target_os = "linux")]
pub(crate) mod small_pages;
