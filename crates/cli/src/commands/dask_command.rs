//! `node scheduler` and `node worker`, which take the command lines of `dask scheduler` and `dask worker`.
//!
//! The Python package's `launch.py` translates these, and executes this program again with a node's options and
//! `--dask-command`. Such nodes end as Dask's do: the scheduler on a client's request, and the workers with it.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use starling_actors::Node;
use starling_pyhost::cluster_shutdown::{wait_for_request, wait_until_idle};
use starling_runtime::command::command_name;
use starling_runtime::secret::{SECRET_ENV, SecretError, in_environment};
use tokio::time::sleep;

use super::config::ConfigFile;
use super::connection::{ConnectionOptions, secret};
use super::launch::LaunchError;
use super::{CliError, eprint_line, help, print_text};

const LAUNCH_SCRIPT: &str = "\
try: from starling.launch import run
except ImportError as error: sys.exit(f'error: {sys.executable} cannot run this command: {error}: install the \
Python package of Starling there, or give --python PATH')
run()";

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a worker waits for the secret before it says so.
const SILENT_WAIT: Duration = Duration::from_secs(5);

/// The arguments of `node scheduler` or `node worker`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(super) struct DaskArguments {
    /// Dask's options, and those of a node. --help lists them if Python has Starling's package.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Replaces this process by the launcher. Returns only on failure.
pub(super) fn launch(subcommand: &str, options: &DaskArguments) -> Result<(), CliError> {
    let python = python_option(&options.arguments).or_else(starling_pyhost::beside_program);
    let python = python.unwrap_or_else(|| "python3".into());
    let mut command = python_command(&python, LAUNCH_SCRIPT);
    command.arg(subcommand).args(&options.arguments).envs(in_environment().map(|secret| (SECRET_ENV, secret)));
    command.envs(std::env::current_exe().map(|program| ("STARLING_PROGRAM", program)));
    if options.arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        return print_help(subcommand, command);
    }
    Err(LaunchError::Python { source: command.exec(), python }.into())
}

/// Prints the launcher's help, or the short one of this program if there is no launcher.
fn print_help(subcommand: &str, mut launcher: Command) -> Result<(), CliError> {
    if let Some(output) = launcher.output().ok().filter(|output| output.status.success()) {
        return print_text(&String::from_utf8_lossy(&output.stdout));
    }
    let mut command = help::command_named(command_name());
    command.build();
    print_text(&command.find_subcommand_mut(subcommand).map(|it| it.render_help().to_string()).unwrap_or_default())
}

/// The last value of `--python`.
fn python_option(arguments: &[OsString]) -> Option<PathBuf> {
    arguments.iter().enumerate().rev().find_map(|(index, argument)| match argument.to_str()? {
        "--python" => arguments.get(index + 1).map(PathBuf::from),
        text => text.strip_prefix("--python=").map(PathBuf::from),
    })
}

/// A command that runs a script, in which files of the working directory do not shadow modules.
pub(super) fn python_command(python: &Path, script: &str) -> Command {
    let mut command = Command::new(python);
    command.arg("-c").arg(format!("import sys; sys.path[:] = filter(None, sys.path)\n{script}"));
    command
}

/// Blocks while there is no secret. A job script starts its scheduler and its workers at once, and the first scheduler
/// of a user creates the secret.
pub(super) fn wait_for_secret(options: &ConnectionOptions, file: &ConfigFile, timeout: Duration) {
    // A pipe can be read only once.
    if options.secret_file.is_some() {
        return;
    }
    let (started_at, mut has_printed) = (Instant::now(), false);
    while started_at.elapsed() < timeout {
        let Err(CliError::Secret(error @ SecretError::Missing { .. })) = secret(options, file, false) else { return };
        if !has_printed && started_at.elapsed() >= SILENT_WAIT {
            eprint_line(format_args!("waiting for a secret, since {error}"));
            has_printed = true;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until the cluster of this node is over, and returns the reason.
pub(super) async fn wait_for_end(node: &Node, idle_timeout: Option<Duration>) -> &'static str {
    if node.role().runs_tasks() {
        wait_until_scheduler_has_left(node).await;
        return "the scheduler has shut down";
    }
    let cluster = loop {
        match node.cluster().await {
            Ok(cluster) => break cluster,
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    };
    tokio::select! {
        () = wait_for_request(&cluster) => "a client has shut the cluster down",
        () = wait_until_idle(&cluster, idle_timeout.unwrap_or_default()), if idle_timeout.is_some() => {
            "there was no task within the idle timeout"
        }
    }
}

/// Waits until a leader leaves that has neither a data directory to return with, nor a successor.
async fn wait_until_scheduler_has_left(node: &Node) {
    loop {
        let status = node.status();
        if let Some(leader) = status.members.iter().find(|member| Some(member.node) == status.leader) {
            while node.mesh().member(leader.node).is_some() {
                sleep(POLL_INTERVAL).await;
            }
            let has_successor = node.status().members.iter().any(|member| member.role == leader.role);
            if node.mesh().has_left(leader.node) && !leader.keeps && !has_successor {
                return;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{NodeCommand, parse_args};
    use super::*;

    #[test]
    fn all_arguments_go_to_the_launcher() {
        let arguments = ["--help", "tcp://a:1", "--nworkers", "-1", "--python=a", "--python", "b"];
        let (cli, _) = parse_args(["node", "worker"].into_iter().chain(arguments)).unwrap();
        let Some(NodeCommand::Worker(options)) = cli.command else { panic!("another command") };
        assert_eq!(options.arguments, arguments);
        assert_eq!(python_option(&options.arguments), Some("b".into()));
    }
}
