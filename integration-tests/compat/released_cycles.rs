//! The frozen program `releases/c9d0f61/program.rs`. `released_program.rs` explains why it is included.

#![allow(warnings, clippy::all, reason = "a released program cannot change, and may use what is deprecated")]

include!(concat!(env!("OUT_DIR"), "/c9d0f61.rs"));
