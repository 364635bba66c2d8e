//! The frozen program `releases/77dde4c/program.rs`, out of reach of the workspace's lints and of rustfmt.
//!
//! It is included and not a module, because stored tasks and actors have paths such as `released_program::square`.

#![allow(warnings, clippy::all, reason = "a released program cannot change, and may use what is deprecated")]

include!(concat!(env!("OUT_DIR"), "/77dde4c.rs"));
