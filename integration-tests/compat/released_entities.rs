//! The frozen program `releases/03682169/program.rs`. `released_program.rs` explains why it is included.

#![allow(warnings, clippy::all, reason = "a released program cannot change, and may use what is deprecated")]

include!(concat!(env!("OUT_DIR"), "/03682169.rs"));
