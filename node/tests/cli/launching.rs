//! Process options of a node: multiple workers, lifetime, pid file and death timeout.

use super::*;

/// A scheduler without workers, with its address.
fn scheduler(home: &Path) -> (NodeProcess, String) {
    let running = NodeProcess::start(node(home, &["--role", "scheduler", "--listen", LOOPBACK]));
    let addr = running.wait_for_line("listening on ").replace("listening on ", "");
    running.wait_for_line("is ready");
    (running, addr)
}

#[test]
fn multiple_workers_have_numbered_names_and_stop_on_one_signal() {
    let home = tempfile::tempdir().unwrap();
    let (_scheduler, addr) = scheduler(home.path());
    let args = ["--join", &addr, "--nworkers", "2", "--name", "rack", "--threads", "1", "--no-listen"];
    let mut workers = NodeProcess::start(node(home.path(), &args));
    let status = run_for_stdout(home.path(), &["status", "--wait", "2", "--join", &addr]);
    assert!(status.contains("\nrack-1 ") && status.contains("\nrack-2 "), "{status}");
    workers.wait_for_line("is ready");
    workers.wait_for_line("is ready");
    workers.signal("-TERM");
    assert_eq!(workers.exit_code(), Some(0));
}

#[test]
fn a_worker_shuts_down_gracefully_after_its_lifetime() {
    let home = tempfile::tempdir().unwrap();
    let (_scheduler, addr) = scheduler(home.path());
    let mut worker = NodeProcess::start(node(home.path(), &["--join", &addr, "--no-listen", "--lifetime", "1s"]));
    worker.wait_for_line("the lifetime of this node is over");
    assert_eq!(worker.exit_code(), Some(0));
}

#[test]
fn a_worker_restarts_after_its_lifetime_on_request() {
    let home = tempfile::tempdir().unwrap();
    let (_scheduler, addr) = scheduler(home.path());
    let args = ["--join", &addr, "--no-listen", "--lifetime", "1s", "--lifetime-restart"];
    let worker = NodeProcess::start(node(home.path(), &args));
    worker.wait_for_line("the lifetime of this node is over");
    worker.wait_for_line("the lifetime of this node is over");
}

#[test]
fn the_pid_file_exists_while_the_process_runs() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("node.pid");
    let mut running =
        NodeProcess::start(node(home.path(), &["--listen", LOOPBACK, "--pid-file", file.to_str().unwrap()]));
    running.wait_for_line("is ready");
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
    let long_timeout = NodeProcess::start(worker("10min"));
    let mut short_timeout = NodeProcess::start(worker("1s"));
    short_timeout.wait_for_line("error: no node is listening");
    assert_ne!(short_timeout.exit_code(), Some(0));
    let _scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--insecure", "--listen", &addr]));
    long_timeout.wait_for_line("is ready");
}
