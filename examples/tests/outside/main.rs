//! End-to-end tests that run the example binaries.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

#[cfg(feature = "array")]
mod array;
mod stackoverflow;

/// The path of an example beside this test's binary.
fn example(name: &str) -> std::path::PathBuf {
    let binary = std::env::current_exe().unwrap();
    // The test's binary is in `PROFILE/build/PACKAGE/HASH/out`.
    let path = binary.ancestors().nth(5).unwrap().join("examples").join(name);
    assert!(path.exists(), "the example {name} was not built: run `./build --examples` first");
    path
}
