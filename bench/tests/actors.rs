//! `bench actors` runs each pattern on the systems whose drivers are part of the program.

use std::process::Command;

use serde_json::Value;

/// Runs two rounds of these rows, and checks that each has a correct result for exactly these systems.
fn check_rows(rows: &[&str], systems: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bench"));
    command.args(["actors", "--runs", "2", "--peer", "actix,tokio", "--only", &rows.join(",")]);
    let output = command.output().expect("bench starts");
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");

    let lines: Vec<Value> = stdout.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect();
    for row in rows {
        let lines_of_row: Vec<&Value> = lines.iter().filter(|line| line["case"] == *row).collect();
        assert_eq!(lines_of_row.iter().map(|line| &line["system"]).collect::<Vec<_>>(), systems, "{row}");
        for line in lines_of_row {
            assert!(line["ok"] == true && line["runs"] == 2 && line["min"].as_f64() > Some(0.0), "{line}");
        }
        assert!(stderr.contains(&format!("| `{row}` |")), "{stderr}");
    }
}

#[test]
fn local_patterns_run_on_both_kinds_of_actor_and_on_actix() {
    let rows =
        ["local-ask-64", "local-keyed", "local-chain", "local-fan-out", "local-fan-in", "local-ring", "local-chat"];
    check_rows(&rows, &["starling", "starling-ordinary", "actix"]);
}

#[test]
fn remote_patterns_run_on_both_kinds_of_actor() {
    check_rows(&["remote-keyed-64", "remote-tell", "remote-4kB"], &["starling", "starling-ordinary"]);
}

#[test]
fn bursts_run_on_a_topic_and_on_a_broadcast_channel() {
    check_rows(&["topic-burst"], &["starling", "tokio"]);
}

#[test]
fn durable_changes_run_on_entities() {
    check_rows(&["durable-16"], &["starling"]);
}
