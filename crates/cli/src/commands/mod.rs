//! The subcommands. The shared parts never import them.

pub(crate) mod access;
pub(crate) mod actors;
pub(crate) mod autoscale;
pub(crate) mod backup;
pub(crate) mod client;
#[cfg(feature = "dashboard")]
pub(crate) mod dashboard;
pub(crate) mod dask_command;
pub(crate) mod data;
pub(crate) mod doctor;
#[cfg(feature = "entities")]
pub(crate) mod entities;
pub(crate) mod explain;
pub(crate) mod jobs;
#[cfg(feature = "manual")]
pub(crate) mod manual;
pub(crate) mod profile;
pub(crate) mod replay;
pub(crate) mod retire;
pub(crate) mod settings;
#[cfg(feature = "frame")]
pub(crate) mod sql;
pub(crate) mod ssh;
pub(crate) mod status;
pub(crate) mod submit;
#[cfg(feature = "dashboard")]
pub(crate) mod top;

/// Builds the whole command line under a name, for the commands that describe it or check arguments by it.
pub(crate) type BuildCommand = fn(&'static str) -> clap::Command;
