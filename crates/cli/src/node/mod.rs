//! A running node. `launch` starts its process, `serve` makes its configuration, and `run_loop` runs it until it stops.

pub(crate) mod banner;
#[cfg_attr(not(feature = "dashboard"), path = "no_dashboard.rs")]
pub(crate) mod dashboard;
pub(crate) mod dask_lifecycle;
pub(crate) mod default_listen;
pub(crate) mod devices;
pub(crate) mod interface;
pub(crate) mod launch;
pub(crate) mod memory;
pub(crate) mod ports;
pub(crate) mod resume_message;
pub(crate) mod run_loop;
pub(crate) mod serve;
pub(crate) mod service_manager;
mod skipped_directory;
#[cfg(target_os = "linux")]
pub(crate) mod startup_pages;
#[cfg_attr(not(feature = "traces"), path = "no_traces.rs")]
pub(crate) mod traces;
pub(crate) mod watchdog;
