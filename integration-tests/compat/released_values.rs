//! The frozen program `releases/d2c66ee2/program.rs`. `released_program.rs` explains why it is included.

#![allow(warnings, clippy::all, reason = "a released program cannot change, and may use what is deprecated")]

include!(concat!(env!("OUT_DIR"), "/d2c66ee2.rs"));
