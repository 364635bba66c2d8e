//! The scheduler's flight recorder, replayed while the scheduler runs, after a kill, and after a clean shutdown.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling_integration_tests::processes::{ProcessCluster, TEST_TIMEOUT, eventually};
use starling_integration_tests::tasks;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

fn replay(file: &Path, task: Option<&str>) -> Output {
    Command::new(NODE).arg("replay").arg(file).args(task).output().unwrap()
}

/// Replays the record until the output contains `text`. Returns the output.
fn replayed_text(file: &Path, task: Option<&str>, text: &str) -> String {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let output = replay(file, task);
        let stdout = String::from_utf8(output.stdout).unwrap();
        if output.status.success() && stdout.contains(text) {
            return stdout;
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(Instant::now() < deadline, "{text:?} is missing in:\n{stdout}\n{errors}");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

/// The text between the first `before` and the next `after`.
fn between<'a>(text: &'a str, before: &str, after: char) -> &'a str {
    text.split_once(before).unwrap().1.split_once(after).unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_shows_a_killed_worker_and_survives_a_killed_scheduler() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("events");
    let args = [OsStr::new("--record"), file.as_os_str()];
    let mut processes = ProcessCluster::start_with(NODE, 1, &args).unwrap();
    let cluster = processes.connect().await.unwrap();
    let (started_file, gate) = (directory.path().join("begun"), directory.path().join("gate"));
    let slow = cluster.submit(tasks::touch_and_wait::task(started_file.clone(), gate.clone())).await.unwrap();
    let failing = cluster.submit(tasks::fail::task(3_u64));

    let job = replayed_text(&file, None, "  job ");
    let task = format!("{}.0", between(&job, "  job ", ':'));
    replayed_text(&file, Some(&task), "-> processing on");
    eventually("the task to begin", || started_file.exists()).await;
    processes.start_worker(&["--name", "the-other"]).unwrap();
    processes.workers[0].kill().unwrap();
    std::fs::write(gate, "").unwrap();
    slow.clone().result().await.unwrap();
    failing.clone().result().await.unwrap_err();
    drop((slow, failing));
    replayed_text(&file, Some(&task), "-> forgotten");
    replayed_text(&file, None, "1 failed");
    processes.scheduler.kill().unwrap();

    let story = replayed_text(&file, Some(&task), "without an end marker: the scheduler was killed, or still runs");
    assert!(
        story.starts_with(&format!("task starling_integration_tests::tasks::touch_and_wait ({task})\n")),
        "{story}"
    );
    let expected_in_order = [
        "client 0 submitted 1 task",
        "-> processing on",
        "(worker 0), attempt 1",
        "was lost",
        "-> processing on the-other (worker 1), attempt 2",
        "has finished, attempt 2",
        "-> memory",
        "is notified that it has finished",
        "client 0 released",
        "-> forgotten",
        "without an end marker",
    ];
    let mut rest = story.as_str();
    for text in expected_in_order {
        rest = rest.split_once(text).unwrap_or_else(|| panic!("{text:?} is missing or out of order in:\n{story}")).1;
    }

    let summary = replayed_text(&file, None, "workers:  2 joined, 1 lost or left");
    assert!(summary.contains("2 submitted; at the end"), "{summary}");
    assert!(summary.contains("task starling_integration_tests::tasks::fail"), "{summary}");
    assert!(summary.contains("failed: record 3 is bad: the disk said no (1 results)"), "{summary}");
    assert!(summary.contains("client 0, 2 tasks"), "{summary}");

    let other = replay(&file, Some(&task.replace(".0", ".999")));
    assert_eq!(other.status.code(), Some(1));
    let error = String::from_utf8(other.stderr).unwrap();
    assert!(error.contains("is not in this record"), "{error}");
}

#[test]
fn a_record_has_an_end_marker_and_the_previous_record_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("events");
    let args = [OsStr::new("--record"), file.as_os_str()];
    let stop = |processes: &mut ProcessCluster| {
        kill(Pid::from_raw(processes.scheduler.id() as i32), Signal::SIGINT).unwrap();
        assert!(processes.scheduler.wait().unwrap().success());
    };
    let mut first = ProcessCluster::start_with(NODE, 1, &args).unwrap();
    stop(&mut first);
    assert!(replayed_text(&file, None, "the scheduler was stopped").contains("workers:  1 joined"));
    let mut second = ProcessCluster::start_with(NODE, 0, &args).unwrap();
    replayed_text(&directory.path().join("events.1"), None, "workers:  1 joined");
    stop(&mut second);
    replayed_text(&file, None, "workers:  0 joined");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 2);
}

#[test]
fn other_files_are_neither_replayed_nor_overwritten() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("notes");
    std::fs::write(&file, "some notes").unwrap();
    let output = replay(&file, None);
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("notes: this is not a scheduler's record"), "{error}");

    let listen = ["--insecure", "--role", "scheduler", "--listen", "/ip4/127.0.0.1/tcp/0", "--record"];
    let mut command = Command::new(NODE);
    // The test must not find files in the real home.
    command.env("HOME", directory.path()).env_remove("XDG_STATE_HOME").env_remove("XDG_CONFIG_HOME");
    let output = command.args(listen).arg(&file).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("notes exists and is not a recording, so it is not replaced"), "{error}");
    assert_eq!(std::fs::read(&file).unwrap(), b"some notes");
}
