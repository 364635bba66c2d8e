//! The two kinds of actor behind the same names, for tests that run against both. Such a test file uses `super::kind`, and
//! `inline/mod.rs` includes it a second time.

pub(crate) mod inline;
pub(crate) mod ordinary;
