//! Tickets, their revocation and the rotation of the secret, from the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;

use super::*;

/// A scheduler with a data directory. The secret is in `home`, and `guest` is a home without one.
struct TestScheduler {
    home: TempDir,
    guest: TempDir,
    running: NodeProcess,
    addr: String,
}

fn scheduler(home: &Path, listen: &str) -> NodeProcess {
    let data = home.join("data");
    let args = ["--role", "scheduler", "--listen", listen, "--name", "head", "--data-dir", data.to_str().unwrap()];
    let mut command = node(home, &args);
    if cfg!(feature = "dashboard") {
        command.args(["--dashboard-address", "127.0.0.1:0"]);
    }
    NodeProcess::start(command)
}

impl TestScheduler {
    fn start() -> TestScheduler {
        let (home, guest) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        // A test starts it again at this address.
        let running = scheduler(home.path(), &format!("127.0.0.1:{}", starling_testing::reserve_port()));
        let addr = running.wait_for_line("listening on ").replace("listening on ", "");
        TestScheduler { home, guest, running, addr }
    }

    fn stdout_of(&self, args: &[&str]) -> String {
        run_for_stdout(self.home.path(), &[args, &["--join", &self.addr]].concat())
    }

    fn ticket(&self, role: &str) -> String {
        let line = self.stdout_of(&["ticket", "--role", role, "--expires", "1h"]);
        assert_eq!(line.lines().count(), 1);
        line.trim().to_owned()
    }

    fn worker(&self, args: &[&str]) -> NodeProcess {
        let running =
            NodeProcess::start(node(self.guest.path(), &[&["--listen", LOOPBACK, "--threads", "1"], args].concat()));
        running.wait_for_line("is ready");
        running
    }

    /// The error of `node status` for a guest.
    fn status_error(&self, args: &[&str]) -> String {
        error_of(run(self.guest.path(), &[&["status"], args].concat()), 1)
    }
}

fn private_file(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path.to_str().unwrap().to_owned()
}

/// The secret part of a ticket, which must never appear in output.
fn credential(ticket: &str) -> &str {
    &ticket[40..60]
}

#[test]
fn secret_rotation_and_revocations_survive_a_scheduler_restart() {
    let mut scheduler_node = TestScheduler::start();
    let directory = scheduler_node.home.path().join(".config/starling");
    let old = fs::read_to_string(directory.join("secret")).unwrap();
    let (unused_ticket, in_file) = (
        scheduler_node.ticket("client"),
        private_file(scheduler_node.guest.path(), "ticket", &scheduler_node.ticket("worker")),
    );
    let _worker = scheduler_node.worker(&["--secret-file", &in_file]);

    assert!(scheduler_node.stdout_of(&["secret", "rotate"]).starts_with("the secret is rotated on 2 of 2 nodes"));
    assert_eq!(fs::read_to_string(directory.join("secret.previous")).unwrap(), old);
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 2, "no copy of the new secret is left");
    let revoked = scheduler_node.ticket("client");
    scheduler_node.stdout_of(&["ticket", "revoke", &revoked]);
    scheduler_node.running.signal("-KILL");
    scheduler_node.running.exit_code();
    scheduler_node.running = scheduler(scheduler_node.home.path(), &scheduler_node.addr);
    scheduler_node.running.wait_for_line("is ready");

    run_for_stdout(scheduler_node.guest.path(), &["status", "--wait", "1", "--secret-file", &in_file]);
    assert!(scheduler_node.status_error(&["--join", &revoked]).contains("the ticket was revoked"));
    assert!(scheduler_node.status_error(&["--join", &unused_ticket]).contains("secret was rotated"));
    let old = private_file(scheduler_node.guest.path(), "old", &old);
    assert!(
        scheduler_node
            .status_error(&["--join", &scheduler_node.addr, "--secret-file", &old])
            .contains("secret was rotated")
    );
}

#[test]
fn only_a_forced_rotation_locks_out_a_scheduler_that_is_down() {
    let mut scheduler_node = TestScheduler::start();
    let worker = NodeProcess::start(node(
        scheduler_node.home.path(),
        &["--listen", LOOPBACK, "--threads", "1", "--join", &scheduler_node.addr],
    ));
    scheduler_node.addr = worker.wait_for_line("listening on ").replace("listening on ", "");
    worker.wait_for_line("is ready");
    scheduler_node.running.signal("-TERM");
    scheduler_node.running.exit_code();
    let secret = || fs::read_to_string(scheduler_node.home.path().join(".config/starling/secret")).unwrap();
    let old = secret();

    let error = error_of(run(scheduler_node.home.path(), &["secret", "rotate", "--join", &scheduler_node.addr]), 1);
    assert!(error.contains("would be shut out"), "{error}");
    assert_eq!(secret(), old);
    run(scheduler_node.home.path(), &["secret", "rotate", "--force", "--join", &scheduler_node.addr]);
    assert_ne!(secret(), old);
}

#[test]
fn a_rotation_names_the_file_of_a_secret_that_came_from_the_environment() {
    let scheduler_node = TestScheduler::start();
    let secret = || fs::read_to_string(scheduler_node.home.path().join(".config/starling/secret")).unwrap();
    let old = secret();
    let mut command = node(scheduler_node.guest.path(), &["secret", "rotate", "--join", &scheduler_node.addr]);
    let output = command.env("STARLING_SECRET", &old).stdout(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let file = text.split("the new secret is in ").nth(1).unwrap().split(':').next().unwrap();
    assert_eq!(fs::read_to_string(file).unwrap(), secret());
    assert_ne!(secret(), old);
}

#[test]
fn revoked_workers_exit_and_their_arguments_contain_no_ticket() {
    let scheduler_node = TestScheduler::start();
    let ticket = scheduler_node.ticket("worker");
    let mut workers = scheduler_node.worker(&["--nworkers", "2", "--join", &ticket]);
    scheduler_node.stdout_of(&["status", "--wait", "2"]);
    let threads = fs::read_dir(format!("/proc/{}/task", workers.child.id())).unwrap();
    let children = threads.filter_map(|thread| fs::read_to_string(thread.unwrap().path().join("children")).ok());
    for child in children.collect::<String>().split_whitespace() {
        assert!(!fs::read_to_string(format!("/proc/{child}/cmdline")).unwrap().contains("starling://"));
    }

    scheduler_node.stdout_of(&["ticket", "revoke", &ticket]);
    workers.wait_for_line("error: the scheduler refused this node: the ticket was revoked");
    assert_eq!(workers.exit_code(), Some(1));
}

#[test]
fn a_viewer_ticket_is_read_only() {
    let scheduler_node = TestScheduler::start();
    let (ticket, guest) = (scheduler_node.ticket("viewer"), scheduler_node.guest.path());
    let _worker = scheduler_node.worker(&["--join", &scheduler_node.ticket("worker"), "--name", "beta"]);
    let stdout_of = |args: &[&str]| run_for_stdout(guest, &[args, &["--join", &ticket]].concat());
    assert!(stdout_of(&["status", "--workers"]).contains("beta"));
    stdout_of(&["jobs"]);
    stdout_of(&["data"]);
    stdout_of(&["explain", "1.0"]);
    if cfg!(feature = "dashboard") {
        assert!(stdout_of(&["top", "--lines", "1"]).starts_with("head leads, workers 1, "));
    }
    for args in [["retire", "beta"], ["cancel", "1"], ["--listen", LOOPBACK]] {
        let error = error_of(run(guest, &[args, ["--join", &ticket]].concat()), 1);
        assert!(error.contains("viewer ticket"), "{error}");
    }
    for args in [&["ticket", "--role", "worker"][..], &["secret", "rotate"], &["--role", "auto", "--listen", LOOPBACK]]
    {
        let error = error_of(run(guest, &[args, &["--join", &ticket]].concat()), 2);
        assert!(error.contains("needs the cluster's secret"), "{error}");
    }
    assert!(!guest.join(".config").exists(), "no secret was made");
}

#[test]
fn no_message_leaks_a_ticket() {
    let home = tempfile::tempdir().unwrap();
    let secret = private_file(home.path(), "secret", &"x".repeat(40));
    let args = ["ticket", "--role", "client", "--address", "head.invalid:9", "--secret-file", &secret];
    let ticket = run_for_stdout(home.path(), &args).trim().to_owned();
    assert!(ticket.ends_with("@head.invalid:9"));
    let (truncated, in_file) =
        (&ticket[..100], private_file(home.path(), "node.toml", &format!("join = ['{ticket}']")));
    for args in [
        &["status", &ticket][..],
        &["status", "--join", truncated],
        &["status", "--join", &ticket, "--insecure"],
        &["ticket", "--role", "client", "--address", "head.invalid", "--secret-file", &ticket],
        &["ticket", "revoke", truncated],
    ] {
        let (code, text) = run(home.path(), args);
        assert!(code != Some(0) && text.contains("error: ") && !text.contains(credential(&ticket)), "{text}");
    }
    for args in [["config", "--join", &ticket], ["config", "--join", truncated], ["config", "--config", &in_file]] {
        let text = run_for_stdout(home.path(), &args);
        assert!(text.contains("ticket") && !text.contains(credential(&ticket)), "{text}");
    }
    fs::set_permissions(&in_file, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(error_of(run(home.path(), &["config", "--config", &in_file]), 2).contains("chmod 600"));
    let insecure = ["ticket", "--role", "client", "--address", "head.invalid", "--insecure"];
    assert!(error_of(run(home.path(), &insecure), 1).contains("needs a cluster with a secret"));
}

#[cfg(feature = "dashboard")]
#[test]
fn dashboard_tokens_are_invalidated_with_their_ticket_or_the_secret() {
    use std::io::Write;

    let scheduler_node = TestScheduler::start();
    let port = scheduler_node.running.wait_for_line("the dashboard is at ").rsplit(':').next().unwrap().to_owned();
    let token_in = |link: String| link.trim().rsplit("#token=").next().unwrap().to_owned();
    let request = |path: &str, token: &str| {
        let mut stream = std::net::TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let headers =
            format!("Host: localhost\r\nVia: 1.1 proxy\r\nAuthorization: Bearer {token}\r\nConnection: close");
        write!(stream, "GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    };
    let is_valid = |token: &str| request("/metrics", token).next().unwrap().contains("200");
    let ticket = scheduler_node.ticket("viewer");
    let ticket_token = token_in(run_for_stdout(scheduler_node.guest.path(), &["dashboard", "--join", &ticket]));
    let secret_token = token_in(scheduler_node.stdout_of(&["dashboard"]));
    assert!(is_valid(&ticket_token) && !ticket_token.contains(&secret_token));
    let mut live = request("/api/v1/stream", &ticket_token);
    assert!(live.any(|line| line == "x-accel-buffering: no"));

    scheduler_node.stdout_of(&["ticket", "revoke", &ticket]);
    let deadline = Instant::now() + TEST_TIMEOUT;
    assert!(live.all(|_| Instant::now() < deadline), "the open stream ends");
    assert!(!is_valid(&ticket_token) && is_valid(&secret_token));
    scheduler_node.stdout_of(&["secret", "rotate"]);
    assert!(!is_valid(&secret_token) && is_valid(&token_in(scheduler_node.stdout_of(&["dashboard"]))));
}
