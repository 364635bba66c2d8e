//! Nodes as system services: `sd_notify` messages, the scheduler file, and `node status --wait`.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Output};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling_integration_tests::processes::{ChildProcess, ProcessCluster, TEST_TIMEOUT};

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

/// A node of a cluster without a secret, which reads no configuration of this machine.
fn node(args: &[&str]) -> Command {
    let mut command = Command::new(NODE);
    command
        .args(["--insecure", "--config", "/dev/null", "--no-data-dir", "--listen", "/ip4/127.0.0.1/tcp/0"])
        .args(args);
    command
}

fn manager(directory: &Path) -> UnixDatagram {
    let socket = UnixDatagram::bind(directory.join("notify")).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    socket
}

/// The next message to the service manager.
fn next_notification(manager: &UnixDatagram) -> String {
    let mut bytes = [0; 1024];
    let length = manager.recv(&mut bytes).unwrap();
    String::from_utf8(bytes[..length].to_vec()).unwrap()
}

fn terminate(process: &ChildProcess) {
    kill(Pid::from_raw(process.id() as i32), Signal::SIGTERM).unwrap();
}

fn is_ready(process: &ChildProcess) -> bool {
    process.wait_for_line(|line| line.contains(" is ready").then_some(())).is_ok()
}

#[test]
fn the_service_manager_is_notified_when_a_scheduler_is_ready() {
    let directory = tempfile::tempdir().unwrap();
    let manager = manager(directory.path());
    let mut command = node(&["--role", "scheduler"]);
    let _scheduler = ChildProcess::start(command.env("NOTIFY_SOCKET", directory.path().join("notify"))).unwrap();
    let message = next_notification(&manager);
    assert!(message.starts_with("READY=1\nSTATUS=scheduler "), "{message}");
}

#[test]
fn the_service_manager_is_notified_when_a_node_is_stopping() {
    let directory = tempfile::tempdir().unwrap();
    let manager = manager(directory.path());
    let mut command = node(&["--role", "scheduler"]);
    let scheduler = ChildProcess::start(command.env("NOTIFY_SOCKET", directory.path().join("notify"))).unwrap();
    next_notification(&manager);
    terminate(&scheduler);
    assert_eq!(next_notification(&manager), "STOPPING=1");
}

#[test]
fn a_missing_service_manager_does_not_stop_a_node() {
    let mut command = node(&["--role", "scheduler"]);
    let scheduler = ChildProcess::start(command.env("NOTIFY_SOCKET", "/nonexistent/notify")).unwrap();
    assert!(is_ready(&scheduler));
}

#[test]
fn a_worker_that_is_started_first_waits_for_the_scheduler_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("scheduler.json");
    let file = ["--scheduler-file", file.to_str().unwrap()];
    let worker = ChildProcess::start(&mut node(&file)).unwrap();
    worker.wait_for_line(|line| line.starts_with("waiting for the scheduler").then_some(())).unwrap();
    let _scheduler = ChildProcess::start(node(&["--role", "scheduler"]).args(file)).unwrap();
    assert!(is_ready(&worker));
}

#[test]
fn the_scheduler_file_is_removed_when_the_scheduler_leaves() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("scheduler.json");
    let mut scheduler = ChildProcess::start(node(&["--role", "scheduler", "--scheduler-file"]).arg(&file)).unwrap();
    is_ready(&scheduler);
    let existed = file.exists();
    terminate(&scheduler);
    scheduler.wait().unwrap();
    assert_eq!((existed, file.exists()), (true, false));
}

/// Runs `node status --wait` for this number of workers.
fn wait_for(cluster: &ProcessCluster, workers: &str, seconds: &str) -> Output {
    let mut command = Command::new(NODE);
    command.args(["status", "--join", &cluster.addr, "--wait", workers, "--timeout", seconds]);
    command.arg("--secret-file").arg(cluster.secret_file()).output().unwrap()
}

#[test]
fn status_wait_returns_once_the_workers_have_joined() {
    let cluster = ProcessCluster::start(NODE, 2).unwrap();
    let output = wait_for(&cluster, "2", "60");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn status_wait_reports_what_is_missing_on_timeout() {
    let cluster = ProcessCluster::start(NODE, 1).unwrap();
    let mut errors = String::new();
    // On a busy machine, a short timeout may end before the first answer.
    for seconds in ["1", "5", "30"] {
        errors += &String::from_utf8_lossy(&wait_for(&cluster, "2", seconds).stderr);
        if errors.contains(&format!("after {seconds} s the cluster has 1 of 2 workers")) {
            return;
        }
    }
    panic!("{errors}");
}
