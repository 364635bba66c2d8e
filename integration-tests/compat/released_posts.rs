//! The frozen program `releases/69cb59c6/program.rs`. `released_program.rs` explains why it is included.

#![allow(warnings, clippy::all, reason = "a released program cannot change, and may use what is deprecated")]

include!(concat!(env!("OUT_DIR"), "/69cb59c6.rs"));
