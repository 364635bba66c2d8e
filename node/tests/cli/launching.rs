//! Process options of a node: multiple workers, lifetime, pid file and death timeout.

use super::*;

/// A scheduler without workers, with its address.
fn scheduler(home: &Path) -> (Running, String) {
    let running = Running::start(node(home, &["--role", "scheduler", "--listen", LOOPBACK]));
    let addr = running.line_with("listening on ").replace("listening on ", "");
    running.line_with("is ready");
    (running, addr)
}

#[test]
fn multiple_workers_have_numbered_names_and_stop_on_one_signal() {
    let home = tempfile::tempdir().unwrap();
    let (_scheduler, addr) = scheduler(home.path());
    let args = ["--join", &addr, "--nworkers", "2", "--name", "rack", "--threads", "1", "--no-listen"];
    let mut workers = Running::start(node(home.path(), &args));
    let status = answer_to(home.path(), &["status", "--wait", "2", "--join", &addr]);
    assert!(status.contains("\nrack-1 ") && status.contains("\nrack-2 "), "{status}");
    workers.line_with("is ready");
    workers.line_with("is ready");
    workers.signal("-TERM");
    assert_eq!(workers.exit_code(), Some(0));
}

#[test]
fn a_worker_shuts_down_gracefully_after_its_lifetime() {
    let home = tempfile::tempdir().unwrap();
    let (_scheduler, addr) = scheduler(home.path());
    let mut worker = Running::start(node(home.path(), &["--join", &addr, "--no-listen", "--lifetime", "1s"]));
    worker.line_with("the lifetime of this node is over");
    assert_eq!(worker.exit_code(), Some(0));
}

#[test]
fn a_worker_restarts_after_its_lifetime_on_request() {
    let home = tempfile::tempdir().unwrap();
    let (_scheduler, addr) = scheduler(home.path());
    let args = ["--join", &addr, "--no-listen", "--lifetime", "1s", "--lifetime-restart"];
    let worker = Running::start(node(home.path(), &args));
    worker.line_with("the lifetime of this node is over");
    worker.line_with("the lifetime of this node is over");
}

#[test]
fn the_pid_file_exists_while_the_process_runs() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("node.pid");
    let mut running = Running::start(node(home.path(), &["--listen", LOOPBACK, "--pid-file", file.to_str().unwrap()]));
    running.line_with("is ready");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), format!("{}\n", running.child.id()));
    running.signal("-TERM");
    assert_eq!(running.exit_code(), Some(0));
    assert!(!file.exists());
}

#[test]
fn a_worker_waits_for_its_scheduler_until_the_death_timeout() {
    let home = tempfile::tempdir().unwrap();
    let addr = format!("127.0.0.1:{}", starling_testing::reserve_port());
    let worker =
        |timeout| node(home.path(), &["--join", &addr, "--insecure", "--no-listen", "--death-timeout", timeout]);
    let patient = Running::start(worker("10min"));
    let mut hasty = Running::start(worker("1s"));
    hasty.line_with("error: nobody listens");
    assert_ne!(hasty.exit_code(), Some(0));
    let _scheduler = Running::start(node(home.path(), &["--role", "scheduler", "--insecure", "--listen", &addr]));
    patient.line_with("is ready");
}
