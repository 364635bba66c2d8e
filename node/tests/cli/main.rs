//! End-to-end tests of the `node` command: basic usage, and errors for invalid input.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod command_name;
mod launching;
mod pages;
mod tickets;
mod watching;

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A `node` command with its own home directory, which then holds the cluster's secret.
fn node(home: &Path, args: &[&str]) -> Command {
    let mut command = program(home, env!("CARGO_BIN_EXE_node"));
    command.args(args);
    command
}

/// Any command with this home directory.
fn program(home: &Path, name: &str) -> Command {
    let mut command = Command::new(name);
    command.env_remove("STARLING_SECRET").env_remove("XDG_CONFIG_HOME").env_remove("XDG_STATE_HOME").env("HOME", home);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

/// Runs a command to completion. Returns its exit code and standard error.
fn run(home: &Path, args: &[&str]) -> (Option<i32>, String) {
    let mut child = node(home, args).spawn().unwrap();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            child.kill().unwrap();
            panic!("`node {}` did not end", args.join(" "));
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let mut text = String::new();
    child.stderr.take().unwrap().read_to_string(&mut text).unwrap();
    (child.wait().unwrap().code(), text)
}

/// The last error line of a command that must have failed with this exit code.
fn error_of((code, text): (Option<i32>, String), expected: i32) -> String {
    assert_eq!(code, Some(expected), "{text}");
    text.lines().rfind(|line| line.starts_with("error: ")).unwrap_or_else(|| panic!("no error in:\n{text}")).to_owned()
}

/// Runs a command that must succeed, and returns its standard output.
fn run_for_stdout(home: &Path, args: &[&str]) -> String {
    let output = node(home, args).stdout(Stdio::piped()).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// A node that runs until this value is dropped.
struct NodeProcess {
    child: Child,
    lines: Receiver<String>,
}

impl NodeProcess {
    fn start(mut command: Command) -> NodeProcess {
        let mut child = command.spawn().unwrap();
        let stderr = child.stderr.take().unwrap();
        NodeProcess::from_output(child, BufReader::new(stderr).lines().map_while(Result::ok))
    }

    /// Starts a full-screen terminal command. Its output is split at escape sequences instead of newlines.
    #[cfg(feature = "dashboard")]
    fn start_full_screen(mut command: Command) -> NodeProcess {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let texts = BufReader::new(child.stdout.take().unwrap()).split(b'\x1b').map_while(Result::ok);
        NodeProcess::from_output(child, texts.map(|text| String::from_utf8_lossy(&text).into_owned()))
    }

    fn from_output(child: Child, output_lines: impl Iterator<Item = String> + Send + 'static) -> NodeProcess {
        let (tx, lines) = sync_channel(10_000);
        std::thread::spawn(move || {
            for line in output_lines {
                let _ = tx.try_send(line);
            }
        });
        NodeProcess { child, lines }
    }

    fn wait_for_line(&self, text: &str) -> String {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let line = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            let line = line.unwrap_or_else(|_| panic!("timed out waiting for a line with {text:?}"));
            if line.contains(text) {
                return line;
            }
        }
    }

    fn signal(&self, signal: &str) {
        let status = Command::new("kill").args([signal, &self.child.id().to_string()]).status().unwrap();
        assert!(status.success());
    }

    fn exit_code(&mut self) -> Option<i32> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        panic!("the node did not end");
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

const LOOPBACK: &str = "/ip4/127.0.0.1/tcp/0";

#[test]
fn the_first_scheduler_creates_a_secret_that_a_worker_joins_with_and_both_exit_cleanly() {
    use std::os::unix::fs::PermissionsExt;
    let home = tempfile::tempdir().unwrap();
    let mut scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--listen", LOOPBACK]));
    scheduler.wait_for_line("created a secret for this cluster in");
    let copy = scheduler.wait_for_line("ssh USER@MACHINE");
    let secret = home.path().join(".config/starling/secret");
    assert!(copy.contains(secret.to_str().unwrap()), "{copy}");
    assert_eq!(std::fs::metadata(&secret).unwrap().permissions().mode() & 0o777, 0o600);

    // The printed command works, with a shell that has another home directory as the other machine.
    let other_home = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(copy.replace("ssh USER@MACHINE", "sh -c")).env("HOME", other_home.path());
    assert!(shell.status().unwrap().success(), "{copy}");
    let copied = other_home.path().join(".config/starling/secret");
    assert_eq!(std::fs::read(&copied).unwrap(), std::fs::read(&secret).unwrap());
    assert_eq!(std::fs::metadata(&copied).unwrap().permissions().mode() & 0o777, 0o600);

    let addr = scheduler.wait_for_line("listening on ").replace("listening on ", "");
    let mut worker = NodeProcess::start(node(home.path(), &["--join", &addr, "--listen", LOOPBACK]));
    worker.wait_for_line("is ready");
    let port = addr.rsplit('/').next().unwrap();
    let mut other = NodeProcess::start(node(home.path(), &["--join", &format!("127.0.0.1:{port}"), "--no-listen"]));
    other.wait_for_line("it opens no port");

    for node in [&mut other, &mut worker, &mut scheduler] {
        node.signal("-INT");
        assert_eq!(node.exit_code(), Some(0));
    }
}

#[test]
fn the_missing_secret_error_says_which_file_to_copy() {
    let home = tempfile::tempdir().unwrap();
    let error = error_of(run(home.path(), &["--join", "127.0.0.1:9"]), 1);
    assert!(error.contains("no cluster secret was found") && error.contains("scp user@scheduler"), "{error}");
    assert!(!home.path().join(".config/starling/secret").exists());
}

#[test]
fn a_wrong_secret_is_rejected_with_a_hint() {
    let (home, other_home_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--listen", LOOPBACK]));
    let addr = scheduler.wait_for_line("listening on ").replace("listening on ", "");
    // This creates the secret of another cluster.
    let other_scheduler =
        NodeProcess::start(node(other_home_dir.path(), &["--role", "scheduler", "--listen", LOOPBACK]));
    other_scheduler.wait_for_line("is ready");
    let error = error_of(run(other_home_dir.path(), &["--join", &addr]), 1);
    assert!(error.contains("secret"), "{error}");
    let error = error_of(run(other_home_dir.path(), &["--join", &addr, "--insecure"]), 1);
    assert!(error.contains("secret"), "{error}");
}

#[test]
fn an_unreachable_address_is_named_in_the_error() {
    let home = tempfile::tempdir().unwrap();
    let free_port = starling_testing::reserve_port();
    let error = error_of(run(home.path(), &["--insecure", "--join", &format!("127.0.0.1:{free_port}")]), 1);
    assert!(error.contains(&free_port.to_string()) && error.contains("no node is listening"), "{error}");
}

#[test]
fn a_port_in_use_is_named() {
    let home = tempfile::tempdir().unwrap();
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = format!("/ip4/127.0.0.1/tcp/{}", occupied.local_addr().unwrap().port());
    let error = error_of(run(home.path(), &["--insecure", "--role", "scheduler", "--listen", &listen]), 1);
    assert!(error.contains("in use") && error.contains(&listen), "{error}");
}

#[test]
fn usage_errors_exit_with_2() {
    let home = tempfile::tempdir().unwrap();
    for args in [
        &["--no-such-option"][..],
        &["--insecure", "--role", "worker"],
        &["--insecure", "--join", "not an address"],
        &["--insecure", "--join", "127.0.0.1:1", "--threads", "0"],
        &["--insecure", "--memory-limit", "much"],
        &["--insecure", "--join", "127.0.0.1:1", "--resources", "gpu"],
        &["--insecure", "--role", "scheduler", "--resources", "gpu=1"],
        &["--insecure", "--allowed-failures", "-1"],
        &["--insecure", "--role", "worker", "--join", "127.0.0.1:1", "--record", "file"],
        &["--insecure", "--record", "file", "--record-limit", "10"],
        &["--insecure", "replay", "file"],
        &["explain", "--join", "127.0.0.1:1", "--insecure"],
        &["explain", "17.x", "--join", "127.0.0.1:1", "--insecure"],
        &["explain", "1.2", "--insecure"],
        &["retire", "--join", "127.0.0.1:1", "--insecure"],
        &["retire", "worker", "--insecure"],
        &["replay", "file", "not-a-task"],
        &["put", "file", "--join", "127.0.0.1:1", "--insecure"],
        &["put", "file", "--to", "0", "--join", "127.0.0.1:1", "--insecure"],
        &["get", "--join", "127.0.0.1:1", "--insecure"],
        &["data", "--insecure"],
        &["--config", "/nonexistent.toml"],
    ] {
        let (code, text) = run(home.path(), args);
        assert_eq!(code, Some(2), "{args:?}: {text}");
        assert!(text.contains("error: "), "{args:?}: {text}");
    }
}

#[test]
fn insecure_warns() {
    let home = tempfile::tempdir().unwrap();
    let scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--insecure", "--listen", LOOPBACK]));
    scheduler.wait_for_line("warning: running without a secret");
    scheduler.wait_for_line("is ready");
}

#[test]
fn messages_are_json_on_request() {
    let home = tempfile::tempdir().unwrap();
    let args = ["--role", "scheduler", "--insecure", "--listen", LOOPBACK, "--log-format", "json"];
    let ready = NodeProcess::start(node(home.path(), &args)).wait_for_line("is ready");
    assert!(ready.starts_with("{\"timestamp\":") && ready.ends_with('}'), "{ready}");
}

#[test]
fn a_second_ctrl_c_stops_at_once() {
    let home = tempfile::tempdir().unwrap();
    let mut scheduler =
        NodeProcess::start(node(home.path(), &["--role", "scheduler", "--insecure", "--listen", LOOPBACK]));
    scheduler.wait_for_line("is ready");
    scheduler.signal("-INT");
    scheduler.signal("-INT");
    assert_eq!(scheduler.exit_code(), Some(0));
}

#[test]
fn an_invalid_config_file_gives_a_one_line_error_without_the_secret() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("node.toml");
    let config = |text: &str| {
        std::fs::write(&file, text).unwrap();
        run(home.path(), &["--config", file.to_str().unwrap()])
    };
    let (code, text) = config("threads = 1\nsecret = very-secret-text\n");
    assert_eq!((code, text.lines().count()), (Some(2), 1), "{text}");
    assert!(text.contains("node.toml") && text.contains("line 2") && !text.contains("very-secret"), "{text}");
    let (code, text) = config("colour = 'red'\n");
    assert!(code == Some(2) && text.contains("colour") && text.lines().count() == 1, "{text}");
    let (code, text) = config(&format!("secret = '{}'\n", "x".repeat(40)));
    assert!(code == Some(2) && text.contains("chmod 600"), "{text}");
}

#[test]
fn a_second_scheduler_stands_by_and_a_data_directory_is_exclusive() {
    let home = tempfile::tempdir().unwrap();
    let scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--listen", LOOPBACK]));
    let addr = scheduler.wait_for_line("listening on ").replace("listening on ", "");
    let second = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--listen", LOOPBACK, "--join", &addr]));
    second.wait_for_line("is ready");
    let data = home.path().join(".local/state/starling/joined/1");
    let args = ["--role", "scheduler", "--listen", LOOPBACK, "--join", &addr, "--data-dir", data.to_str().unwrap()];
    let error = error_of(run(home.path(), &args), 1);
    assert!(error.contains("is in use by another node") && error.contains("--data-dir"), "{error}");
}

#[test]
fn commands_query_the_tasks_and_workers_of_a_running_cluster() {
    let home = tempfile::tempdir().unwrap();
    let scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--listen", LOOPBACK]));
    let addr = scheduler.wait_for_line("listening on ").replace("listening on ", "");
    let worker = NodeProcess::start(node(home.path(), &["--join", &addr, "--listen", LOOPBACK, "--name", "one"]));
    worker.wait_for_line("is ready");

    let explained = run_for_stdout(home.path(), &["explain", "1.2", "--join", &addr]);
    assert!(explained.starts_with("task 1.2 is not known: it was never submitted"), "{explained}");
    // A configuration file can hold the address and the secret, too.
    let file = home.path().join("node.toml");
    std::fs::write(&file, format!("join = ['{addr}']\n")).unwrap();
    let again = run_for_stdout(home.path(), &["explain", "1.2", "--config", file.to_str().unwrap()]);
    assert_eq!(again, explained);

    let error = error_of(run(home.path(), &["retire", "two", "--join", &addr]), 1);
    assert!(error.contains("there is no worker two: the cluster has one ("), "{error}");
    let error = error_of(run(home.path(), &["retire", "one", "--join", &addr, "--insecure"]), 1);
    assert!(error.contains("secret"), "{error}");
}

#[test]
fn an_idle_worker_has_an_empty_profile() {
    let home = tempfile::tempdir().unwrap();
    let scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--listen", LOOPBACK]));
    let addr = scheduler.wait_for_line("listening on ").replace("listening on ", "");
    let worker = NodeProcess::start(node(home.path(), &["--join", &addr, "--listen", LOOPBACK, "--name", "one"]));
    worker.wait_for_line("is ready");
    let answer = run_for_stdout(home.path(), &["profile", "--seconds", "0.1", "--node", "one", "--join", &addr]);
    assert_eq!(answer, "no task ran\n");
}

#[test]
fn a_worker_is_retired_by_its_name() {
    let home = tempfile::tempdir().unwrap();
    let scheduler = NodeProcess::start(node(home.path(), &["--role", "scheduler", "--listen", LOOPBACK]));
    let addr = scheduler.wait_for_line("listening on ").replace("listening on ", "");
    let start = |name| {
        let worker = NodeProcess::start(node(
            home.path(),
            &["--join", &addr, "--listen", LOOPBACK, "--name", name, "--threads", "1"],
        ));
        worker.wait_for_line("is ready");
        worker
    };
    let (mut one, mut two) = (start("one"), start("two"));
    let answer = run_for_stdout(home.path(), &["retire", "one", "--join", &addr]);
    assert_eq!(answer, "one left; 0 outputs were moved before\n");
    one.wait_for_line("the cluster has retired this worker");
    assert_eq!(one.exit_code(), Some(0));
    let error = error_of(run(home.path(), &["retire", "two", "--join", &addr]), 1);
    assert!(error.contains("worker two cannot leave: there is no other worker"), "{error}");
    // The last worker holds no outputs, so it may leave.
    two.signal("-INT");
    two.wait_for_line("the cluster has retired this worker");
    assert_eq!(two.exit_code(), Some(0));
}

#[cfg(feature = "dashboard")]
#[test]
fn top_shows_metrics_switches_pages_and_quits() {
    use std::io::Write;

    let has_script = Command::new("script").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    if !has_script.is_ok_and(|status| status.success()) {
        starling_testing::skip("script", "there is no `script` of util-linux, which makes a terminal");
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let cluster = NodeProcess::start(node(home.path(), &["--listen", LOOPBACK, "--threads", "3", "--no-dashboard"]));
    let addr = cluster.wait_for_line("listening on ").replace("listening on ", "");
    cluster.wait_for_line("is ready");

    let mut command = program(home.path(), "script");
    let top = format!("stty rows 30 cols 100 && exec '{}' top --join {addr}", env!("CARGO_BIN_EXE_node"));
    command.args(["--quiet", "--flush", "--return", "--command", &top, "/dev/null"]).env("TERM", "xterm");
    let mut top = NodeProcess::start_full_screen(command);
    let mut keys = top.child.stdin.take().unwrap();
    // The busy threads, and a column of the first page.
    top.wait_for_line("0/3,");
    top.wait_for_line("PROGRESS");
    keys.write_all(b"2").unwrap();
    // A column of the second page.
    top.wait_for_line("BACKLOG");
    keys.write_all(b"q").unwrap();
    assert_eq!(top.exit_code(), Some(0));
}

/// Nothing in `node` references the array tasks, so the linker could drop them.
#[cfg(feature = "array")]
#[test]
fn every_node_computes_arrays() {
    use starling::blocking::Cluster;
    use starling::prelude::{All, Array, ArrayError, Blocks};

    let home = tempfile::tempdir().unwrap();
    let running = NodeProcess::start(node(home.path(), &["--listen", LOOPBACK]));
    let addr = running.wait_for_line("listening on ").replace("listening on ", "");
    running.wait_for_line("is ready");
    let secret_file = Some(home.path().join(".config/starling/secret"));
    let options = starling::ConnectOptions { secret_file, ..Default::default() };
    let cluster = Cluster::connect_with(&addr, options).unwrap();
    let work = cluster.run(|cluster| async move {
        cluster.wait_for_workers(1).await?;
        let twos = Array::full(&cluster, [100, 100], 2.0_f64, [30, 30]);
        let identity = Array::<f64>::eye(&cluster, 3, 3, 0, Blocks::Auto);
        Ok::<_, ArrayError>((twos.sum(All).value().await?, identity.matmul(&identity).sum(All).value().await?))
    });
    assert_eq!(work.unwrap().unwrap(), (20_000.0, 3.0));
}
