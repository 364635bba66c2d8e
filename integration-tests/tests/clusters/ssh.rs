//! `node ssh`, with a fake `ssh` that runs each remote command on this machine.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use starling::{Cluster, ConnectOptions};
use starling_integration_tests::processes::{ChildProcess, TEST_TIMEOUT};
use starling_integration_tests::tasks;
use tempfile::TempDir;

const NODE: &str = env!("CARGO_BIN_EXE_test-node");

/// Options that make workers listen on loopback only.
const WORKER: [&str; 5] = ["--", "--threads", "1", "--listen", "/ip4/127.0.0.1/tcp/0"];

/// The hosts behind the fake `ssh`. The host `broken` is unreachable.
struct Machines {
    directory: TempDir,
}

impl Machines {
    fn new() -> Machines {
        use std::os::unix::fs::PermissionsExt;
        let directory = tempfile::tempdir().unwrap();
        let script = directory.path().join("ssh");
        let text = format!(
            "#!/bin/sh\n\
             for argument; do host=$command; command=$argument; done\n\
             if [ \"$host\" = broken ]; then echo 'no route to that host' >&2; exit 255; fi\n\
             echo $$ > '{}'/\"$host\".pid\n\
             exec sh -c \"$command\"\n",
            directory.path().display()
        );
        std::fs::write(&script, text).unwrap();
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o700)).unwrap();
        Machines { directory }
    }

    /// Runs `node ssh` with these arguments.
    fn ssh(&self, args: &[&str]) -> ChildProcess {
        let path = format!("{}:{}", self.directory.path().display(), std::env::var("PATH").unwrap());
        let mut command = Command::new(NODE);
        command.args(["ssh", "--listen", "/ip4/127.0.0.1/tcp/0", "--program", NODE]).args(args).args(WORKER);
        command.env("PATH", path).env("HOME", self.directory.path());
        command.env_remove("XDG_CONFIG_HOME").env_remove("XDG_STATE_HOME").env_remove("STARLING_SECRET");
        ChildProcess::start(&mut command).unwrap()
    }

    fn secret_file(&self) -> PathBuf {
        self.directory.path().join(".config/starling/secret")
    }

    /// The command line of a machine's node. Empty if the node has exited.
    fn command_line(&self, host: &str) -> String {
        let pid = std::fs::read_to_string(self.directory.path().join(format!("{host}.pid"))).unwrap();
        std::fs::read_to_string(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default()
    }
}

/// Waits until the cluster has started. Returns the scheduler's address.
fn address_of(ssh: &ChildProcess) -> String {
    ssh.wait_for_line(|line| {
        let (_, addr) = line.strip_prefix("the cluster is ready")?.split_once("--join ")?;
        Some(addr.to_owned())
    })
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_on_three_machines_runs_tasks() {
    let machines = Machines::new();
    let ssh = machines.ssh(&["alpha", "beta", "gamma"]);
    let options = ConnectOptions { secret_file: Some(machines.secret_file()), ..ConnectOptions::default() };
    let cluster = Cluster::connect_with(&address_of(&ssh), options).await.unwrap();
    assert_eq!(cluster.submit(tasks::square::task(7_i64)).result().await.unwrap(), 49);
}

#[test]
fn ctrl_c_stops_the_workers_before_the_scheduler() {
    let machines = Machines::new();
    let mut ssh = machines.ssh(&["alpha", "beta"]);
    address_of(&ssh);
    kill(Pid::from_raw(ssh.id() as i32), Signal::SIGINT).unwrap();
    ssh.wait().unwrap();
    let output = ssh.output();
    let exit_order: Vec<&str> =
        output.lines().filter_map(|line| line.strip_suffix(": standard input has ended: leaving")).collect();
    assert_eq!(exit_order, ["beta", "alpha"]);
}

#[test]
fn no_node_is_left_running_when_the_command_is_killed() {
    let machines = Machines::new();
    let mut ssh = machines.ssh(&["alpha", "beta"]);
    address_of(&ssh);
    ssh.kill().unwrap();
    let deadline = Instant::now() + TEST_TIMEOUT;
    let running_host = || ["alpha", "beta"].into_iter().find(|host| !machines.command_line(host).is_empty());
    while running_host().is_some() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(running_host(), None);
}

#[test]
fn the_secret_is_on_no_command_line() {
    let machines = Machines::new();
    let ssh = machines.ssh(&["alpha", "beta"]);
    address_of(&ssh);
    let secret = std::fs::read_to_string(machines.secret_file()).unwrap();
    let command_line = machines.command_line("beta");
    assert!(command_line.contains("--join") && !command_line.contains(secret.trim()), "{command_line}");
}

#[test]
fn an_unreachable_host_aborts_the_launch_with_its_name_and_the_reason() {
    let machines = Machines::new();
    let mut ssh = machines.ssh(&["alpha", "beta", "broken"]);
    ssh.wait().unwrap();
    let output = ssh.output();
    assert_eq!(output.lines().last(), Some("error: the worker on broken did not start: no route to that host"));
}

#[test]
fn a_cluster_can_continue_without_a_host() {
    let machines = Machines::new();
    let ssh = machines.ssh(&["--keep-going", "alpha", "beta", "broken"]);
    let ready = ssh.wait_for_line(|line| line.starts_with("the cluster is ready").then(|| line.to_owned())).unwrap();
    assert!(ready.contains("workers: 1;"), "{ready}");
}

#[test]
fn a_worker_exit_is_reported() {
    let machines = Machines::new();
    let ssh = machines.ssh(&["alpha", "beta", "gamma"]);
    address_of(&ssh);
    let pid = std::fs::read_to_string(machines.directory.path().join("gamma.pid")).unwrap();
    kill(Pid::from_raw(pid.trim().parse().unwrap()), Signal::SIGKILL).unwrap();
    let reported = ssh.wait_for_line(|line| line.starts_with("the worker on gamma has ended").then_some(()));
    assert!(reported.is_ok());
}
