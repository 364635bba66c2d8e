//! Cluster tests, embedded and multi-process. They share one binary, since each binary with DataFusion takes seconds
//! to link.

#![allow(missing_docs, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

#[cfg(feature = "array")]
mod arrays;
mod client;
#[cfg(all(feature = "array", feature = "frame"))]
mod clouds;
mod control;
mod detached;
mod disks;
mod embedded;
mod failover;
#[cfg(feature = "frame")]
mod files;
#[cfg(feature = "frame")]
mod frame;
#[cfg(feature = "frame")]
mod joins;
mod limits;
mod main_job;
mod memory;
mod namespaces;
mod nested;
mod partitions;
mod parts;
mod posts;
mod processes;
mod recorder;
mod services;
mod ssh;
mod submit;
mod traces;
