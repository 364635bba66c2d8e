//! The examples as programs, from the outside.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

#[cfg(feature = "array")]
mod array;
mod stackoverflow;
