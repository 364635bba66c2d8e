//! Tickets, their revocation and the rotation of the secret, from the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;

use super::*;

/// A scheduler with a data directory. The secret is in `home`, and `guest` is a home without one.
struct TestScheduler {
    home: TempDir,
    guest: TempDir,
    running: Running,
    addr: String,
}

fn scheduler(home: &Path, listen: &str) -> Running {
    let data = home.join("data");
    let args = ["--role", "scheduler", "--listen", listen, "--name", "head", "--data-dir", data.to_str().unwrap()];
    let mut command = node(home, &args);
    if cfg!(feature = "dashboard") {
        command.args(["--dashboard-address", "127.0.0.1:0"]);
    }
    Running::start(command)
}

impl TestScheduler {
    fn start() -> TestScheduler {
        let (home, guest) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        // A test starts it again at this address.
        let running = scheduler(home.path(), &format!("127.0.0.1:{}", starling_testing::reserve_port()));
        let addr = running.line_with("listening on ").replace("listening on ", "");
        TestScheduler { home, guest, running, addr }
    }

    fn answer(&self, args: &[&str]) -> String {
        answer_to(self.home.path(), &[args, &["--join", &self.addr]].concat())
    }

    fn ticket(&self, role: &str) -> String {
        let line = self.answer(&["ticket", "--role", role, "--expires", "1h"]);
        assert_eq!(line.lines().count(), 1);
        line.trim().to_owned()
    }

    fn worker(&self, args: &[&str]) -> Running {
        let running =
            Running::start(node(self.guest.path(), &[&["--listen", LOOPBACK, "--threads", "1"], args].concat()));
        running.line_with("is ready");
        running
    }

    /// The error of `node status` for a guest.
    fn refusal(&self, args: &[&str]) -> String {
        error_of(run(self.guest.path(), &[&["status"], args].concat()), 1)
    }
}

fn private_file(folder: &Path, name: &str, text: &str) -> String {
    let path = folder.join(name);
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
    let mut head = TestScheduler::start();
    let folder = head.home.path().join(".config/starling");
    let old = fs::read_to_string(folder.join("secret")).unwrap();
    let (absent, in_file) = (head.ticket("client"), private_file(head.guest.path(), "ticket", &head.ticket("worker")));
    let _worker = head.worker(&["--secret-file", &in_file]);

    assert!(head.answer(&["secret", "rotate"]).starts_with("the secret is rotated on 2 of 2 nodes"));
    assert_eq!(fs::read_to_string(folder.join("secret.previous")).unwrap(), old);
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 2, "no copy of the new secret is left");
    let revoked = head.ticket("client");
    head.answer(&["ticket", "revoke", &revoked]);
    head.running.signal("-KILL");
    head.running.exit_code();
    head.running = scheduler(head.home.path(), &head.addr);
    head.running.line_with("is ready");

    answer_to(head.guest.path(), &["status", "--wait", "1", "--secret-file", &in_file]);
    assert!(head.refusal(&["--join", &revoked]).contains("the ticket was revoked"));
    assert!(head.refusal(&["--join", &absent]).contains("secret was rotated"));
    let old = private_file(head.guest.path(), "old", &old);
    assert!(head.refusal(&["--join", &head.addr, "--secret-file", &old]).contains("secret was rotated"));
}

#[test]
fn only_a_forced_rotation_locks_out_a_scheduler_that_is_down() {
    let mut head = TestScheduler::start();
    let worker =
        Running::start(node(head.home.path(), &["--listen", LOOPBACK, "--threads", "1", "--join", &head.addr]));
    head.addr = worker.line_with("listening on ").replace("listening on ", "");
    worker.line_with("is ready");
    head.running.signal("-TERM");
    head.running.exit_code();
    let secret = || fs::read_to_string(head.home.path().join(".config/starling/secret")).unwrap();
    let old = secret();

    let error = error_of(run(head.home.path(), &["secret", "rotate", "--join", &head.addr]), 1);
    assert!(error.contains("would be shut out"), "{error}");
    assert_eq!(secret(), old);
    run(head.home.path(), &["secret", "rotate", "--force", "--join", &head.addr]);
    assert_ne!(secret(), old);
}

#[test]
fn a_rotation_names_the_file_of_a_secret_that_came_from_the_environment() {
    let head = TestScheduler::start();
    let secret = || fs::read_to_string(head.home.path().join(".config/starling/secret")).unwrap();
    let old = secret();
    let mut command = node(head.guest.path(), &["secret", "rotate", "--join", &head.addr]);
    let output = command.env("STARLING_SECRET", &old).stdout(Stdio::piped()).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let file = text.split("the new secret is in ").nth(1).unwrap().split(':').next().unwrap();
    assert_eq!(fs::read_to_string(file).unwrap(), secret());
    assert_ne!(secret(), old);
}

#[test]
fn revoked_workers_exit_and_their_arguments_contain_no_ticket() {
    let head = TestScheduler::start();
    let ticket = head.ticket("worker");
    let mut workers = head.worker(&["--nworkers", "2", "--join", &ticket]);
    head.answer(&["status", "--wait", "2"]);
    let threads = fs::read_dir(format!("/proc/{}/task", workers.child.id())).unwrap();
    let children = threads.filter_map(|thread| fs::read_to_string(thread.unwrap().path().join("children")).ok());
    for child in children.collect::<String>().split_whitespace() {
        assert!(!fs::read_to_string(format!("/proc/{child}/cmdline")).unwrap().contains("starling://"));
    }

    head.answer(&["ticket", "revoke", &ticket]);
    workers.line_with("error: the scheduler refused this node: the ticket was revoked");
    assert_eq!(workers.exit_code(), Some(1));
}

#[test]
fn a_viewer_ticket_is_read_only() {
    let head = TestScheduler::start();
    let (ticket, guest) = (head.ticket("viewer"), head.guest.path());
    let _worker = head.worker(&["--join", &head.ticket("worker"), "--name", "beta"]);
    let answer = |args: &[&str]| answer_to(guest, &[args, &["--join", &ticket]].concat());
    assert!(answer(&["status", "--workers"]).contains("beta"));
    answer(&["jobs"]);
    answer(&["data"]);
    answer(&["explain", "1.0"]);
    if cfg!(feature = "dashboard") {
        assert!(answer(&["top", "--lines", "1"]).starts_with("head leads, workers 1, "));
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
    let ticket = answer_to(home.path(), &args).trim().to_owned();
    assert!(ticket.ends_with("@head.invalid:9"));
    let (cut, in_file) = (&ticket[..100], private_file(home.path(), "node.toml", &format!("join = ['{ticket}']")));
    for args in [
        &["status", &ticket][..],
        &["status", "--join", cut],
        &["status", "--join", &ticket, "--insecure"],
        &["ticket", "--role", "client", "--address", "head.invalid", "--secret-file", &ticket],
        &["ticket", "revoke", cut],
    ] {
        let (code, text) = run(home.path(), args);
        assert!(code != Some(0) && text.contains("error: ") && !text.contains(credential(&ticket)), "{text}");
    }
    for args in [["config", "--join", &ticket], ["config", "--join", cut], ["config", "--config", &in_file]] {
        let text = answer_to(home.path(), &args);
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

    let head = TestScheduler::start();
    let port = head.running.line_with("the dashboard is at ").rsplit(':').next().unwrap().to_owned();
    let token_in = |link: String| link.trim().rsplit("#token=").next().unwrap().to_owned();
    let request = |path: &str, token: &str| {
        let mut stream = std::net::TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let head = format!("Host: localhost\r\nVia: 1.1 proxy\r\nAuthorization: Bearer {token}\r\nConnection: close");
        write!(stream, "GET {path} HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    };
    let is_valid = |token: &str| request("/metrics", token).next().unwrap().contains("200");
    let ticket = head.ticket("viewer");
    let of_ticket = token_in(answer_to(head.guest.path(), &["dashboard", "--join", &ticket]));
    let of_secret = token_in(head.answer(&["dashboard"]));
    assert!(is_valid(&of_ticket) && !of_ticket.contains(&of_secret));
    let mut live = request("/api/v1/stream", &of_ticket);
    assert!(live.any(|line| line == "x-accel-buffering: no"));

    head.answer(&["ticket", "revoke", &ticket]);
    let deadline = Instant::now() + TEST_TIMEOUT;
    assert!(live.all(|_| Instant::now() < deadline), "the open stream ends");
    assert!(!is_valid(&of_ticket) && is_valid(&of_secret));
    head.answer(&["secret", "rotate"]);
    assert!(!is_valid(&of_secret) && is_valid(&token_in(head.answer(&["dashboard"]))));
}
