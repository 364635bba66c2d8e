//! Runs the `sim` command over its first seeds. A failure prints the seed that reproduces it.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::process::Command;

fn assert_passes(args: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(args).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "sim {}: {}", args.join(" "), String::from_utf8_lossy(&printed));
}

/// The unit tests run more of these seeds.
#[test]
fn the_command_simulates_clusters_and_elections() {
    assert_passes(&["--seeds", "2"]);
    assert_passes(&["election", "--seeds", "2"]);
}

#[test]
fn the_members_of_healed_meshes_agree() {
    assert_passes(&["mesh", "--seeds", "30"]);
}
