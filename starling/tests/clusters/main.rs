//! Tests with in-process clusters. They share one binary, since each binary takes seconds to link.

#![allow(missing_docs, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod actor_metrics;
mod actor_threads;
#[cfg(all(feature = "array", feature = "frame"))]
mod array_frames;
#[cfg(feature = "array")]
mod arrays;
mod backups;
mod blocking;
mod common;
mod default_secret;
mod delayed;
mod detached;
mod inline;
mod joining;
mod kinds;
mod life_cycle;
mod light_actors;
mod node_handle;
mod other_types;
mod performance;
mod profile;
#[cfg(all(feature = "array-linalg", feature = "array-zarr", feature = "formats", feature = "frame"))]
mod released_tasks;
mod remote;
mod remote_cycles;
mod remote_delivery;
mod remote_layouts;
mod route_cache;
mod snapshots;
mod spawning;
mod stored_answers;
mod superseded;
mod values;
mod weak_secrets;

use kinds::ordinary as kind;
