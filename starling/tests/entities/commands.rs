//! `node entities` against real nodes. Each command is a further process of the test that runs it.

use std::io::{BufRead, BufReader};
use std::process::{self, ExitCode, Stdio};

use serde_json::{Value, json};
use starling::{Node, NodeRole};

use crate::common::node;
use crate::program::{Account, Command};

/// The variable with the arguments of a child process, as JSON.
const ARGUMENTS: &str = "ENTITY_COMMAND_ARGUMENTS";
/// What the test harness prints before the command's output.
const HARNESS_HEADER: &str = "running 1 test\n";
/// A name with two control characters, of which JSON escapes only the first.
const CONTROLS: &str = "b\u{1b}[2J\u{9b}";

/// In a child process, runs its command and exits. Each test calls this first.
fn run_command_if_child() {
    let Ok(arguments) = std::env::var(ARGUMENTS) else { return };
    let arguments: Vec<String> = serde_json::from_str(&arguments).unwrap();
    // The command starts a runtime, which the test's thread has already.
    let running = std::thread::spawn(move || starling::cli::run(arguments.into_iter().map(Into::into)));
    process::exit(i32::from(running.join().unwrap() != ExitCode::SUCCESS));
}

fn entities_command(node: &Node, arguments: &[&str]) -> process::Command {
    let address = node.listen_addrs()[0].to_string();
    let mut all_arguments = vec!["node", "entities", "--join", &address, "--insecure"];
    all_arguments.extend(arguments);
    let mut command = process::Command::new(std::env::current_exe().unwrap());
    command.args([std::thread::current().name().unwrap(), "--exact", "--quiet", "--nocapture"]);
    command.env(ARGUMENTS, serde_json::to_string(&all_arguments).unwrap());
    command
}

/// The standard output of a command that succeeds, or the standard error of one that fails.
fn run(node: &Node, arguments: &[&str]) -> Result<String, String> {
    let output = entities_command(node, arguments).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(!text.contains(['\u{1b}', '\u{9b}']), "{text:?}");
    Ok(text.split_once(HARNESS_HEADER).unwrap().1.to_owned())
}

fn json_lines(node: &Node, arguments: &[&str]) -> Vec<Value> {
    run(node, arguments).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_prints_the_selected_states_and_a_misspelled_type_is_an_error() {
    run_command_if_child();
    let directory = tempfile::tempdir().unwrap();
    let node = node(NodeRole::Auto, Some(directory.path()), None).await;
    let keys = ["a1", "a2", "a3", CONTROLS];
    for (number, key) in (0..).zip(keys) {
        node.entity::<Account>(key).send(Command::Push(number)).await.unwrap();
    }

    let lines = json_lines(&node, &["scan", "account"]);
    assert_eq!(lines.len(), keys.len());
    for (number, (line, key)) in lines.iter().zip(keys).enumerate() {
        assert_eq!(json!([line["key"], line["version"], line["state"]["entries"]]), json!([key, 1, [number]]));
    }
    assert_eq!(json_lines(&node, &["scan", "account", "--prefix", "a", "--from", "a2"]), lines[1..3]);
    assert_eq!(json_lines(&node, &["scan", "account", "--to", "a2"]), lines[..1]);
    assert_eq!(run(&node, &["scan", "account", "--prefix", "z"]).unwrap(), "");
    let error = run(&node, &["scan", "acount"]).unwrap_err();
    assert!(error.contains(r#"no entity type "acount""#) && error.contains(r#""account""#), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_ends_quietly_when_its_reader_has_enough() {
    run_command_if_child();
    let directory = tempfile::tempdir().unwrap();
    let node = node(NodeRole::Auto, Some(directory.path()), None).await;
    // These are more than a pipe holds.
    for key in 0..8 {
        node.entity::<Account>(key.to_string()).send(Command::Note("x".repeat(200_000))).await.unwrap();
    }

    let mut command = entities_command(&node, &["scan", "account"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let has_state = lines.any(|line| line.unwrap().starts_with('{'));
    drop(lines);
    let output = child.wait_with_output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(has_state && output.status.success() && !errors.contains("error"), "{errors}");
}

#[tokio::test(flavor = "multi_thread")]
async fn feeds_are_listed_and_removed() {
    run_command_if_child();
    let directory = tempfile::tempdir().unwrap();
    let node = node(NodeRole::Auto, Some(directory.path()), None).await;
    node.entity::<Account>("ada").send(Command::Push(1)).await.unwrap();
    node.entities().changes::<Account>(CONTROLS).await.unwrap();

    assert_eq!(json_lines(&node, &["feeds"]), [json!({ "type": "account", "name": CONTROLS, "lag": 1 })]);
    let overview = run(&node, &[]).unwrap();
    for part in ["age of the oldest post: 0s", "idempotency keys: 0 B", "account  b\u{fffd}[2J\u{fffd}"] {
        assert!(overview.contains(part), "{overview}");
    }

    assert_eq!(run(&node, &["remove-feed", "account", CONTROLS]).unwrap(), "");
    assert_eq!(run(&node, &["feeds"]).unwrap(), "");
    let error = run(&node, &["remove-feed", "account", "sql"]).unwrap_err();
    assert!(error.contains(r#"account has no feed "sql""#), "{error}");
}
