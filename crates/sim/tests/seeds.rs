//! Runs the `sim` command over its first seeds. A failure prints the seed that reproduces it.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::process::Command;

fn assert_passes(args: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(args).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "sim {}: {}", args.join(" "), String::from_utf8_lossy(&printed));
}

#[test]
fn cluster_properties_hold_under_faults() {
    assert_passes(&["--seeds", "100"]);
}

#[test]
fn quorums_elect_leaders_and_keep_acknowledged_entries() {
    assert_passes(&["election", "--seeds", "50"]);
}

#[test]
fn the_members_of_healed_meshes_agree() {
    assert_passes(&["mesh", "--seeds", "30"]);
}
