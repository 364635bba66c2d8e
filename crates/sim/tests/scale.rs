//! The scheduler's memory and messages grow linearly with a job, and not with the number of workers.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::process::Command;

/// Runs `sim scale`, and returns a function that looks up a figure.
fn measure(args: &str) -> impl Fn(&str) -> f64 {
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).arg("scale").args(args.split(' ')).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let line: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    move |name| line["figures"][name].as_f64().unwrap()
}

fn assert_growth(small: &str, large: &str, figures: &[&str], factor_max: f64) {
    let (small, large) = (measure(small), measure(large));
    for figure in figures {
        let factor = large(figure) / small(figure);
        assert!(factor <= factor_max, "{figure} has grown by the factor {factor}");
    }
}

/// Doubling, and a little for the varints of larger indices.
const DOUBLE: f64 = 2.1;

#[test]
fn doubling_both_sides_of_a_shuffle_doubles_memory_and_messages() {
    let figures = ["peak_bytes", "messages", "message_bytes"];
    assert_growth("--workers 8 --shuffle 300", "--workers 8 --shuffle 600", &figures, DOUBLE);
}

#[test]
fn doubling_a_graph_doubles_memory_and_messages() {
    let figures = ["peak_bytes", "messages", "message_bytes"];
    assert_growth("--workers 8 --tasks 600", "--workers 8 --tasks 1200", &figures, DOUBLE);
}

#[test]
fn an_input_that_all_workers_hold_does_not_make_assignments_larger() {
    assert_growth("--workers 16 --tasks 2000", "--workers 64 --tasks 2000", &["message_bytes"], 1.1);
}

#[test]
fn joins_are_spread_evenly() {
    assert!(measure("--workers 10 --shuffle 200")("joins_per_worker_max") <= 25.0);
}

#[test]
fn a_lost_worker_repeats_only_its_share() {
    let figures = measure("--workers 10 --shuffle 200 --lose-worker");
    let repeated = figures("runs") - figures("tasks");
    // A tenth of the cuts, and the joins whose outputs, or whose dependents' outputs, were on that worker.
    assert!((15.0..100.0).contains(&repeated), "{repeated} tasks have run again");
}
