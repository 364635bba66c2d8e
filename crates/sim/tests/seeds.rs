//! The command over its first seeds. A failure prints the seed that repeats it.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::process::Command;

fn holds(args: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(args).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "sim {}: {}", args.join(" "), String::from_utf8_lossy(&printed));
}

#[test]
fn clusters_keep_their_promises_under_faults() {
    holds(&["--seeds", "100"]);
}

#[test]
fn quorums_elect_and_keep_what_they_acknowledged() {
    holds(&["election", "--seeds", "50"]);
}

#[test]
fn the_members_of_healed_meshes_agree() {
    holds(&["mesh", "--seeds", "30"]);
}
