//! `node scheduler` and `node worker`, which take the command lines of `dask scheduler` and `dask worker`.
//!
//! The Python package's `launch.py` translates these, and executes this program again with a node's options and
//! `--dask-command`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use starling_runtime::command::command_name;
use starling_runtime::secret::{SECRET_ENV, in_environment};

use super::BuildCommand;
use crate::error::CliError;
use crate::error::launch::LaunchError;
use crate::output::print::print_text;
use crate::process::python::python_command;

const LAUNCH_SCRIPT: &str = "\
try: from starling.launch import run
except ImportError as error: sys.exit(f'error: {sys.executable} cannot run this command: {error}: install the \
Python package of Starling there, or pass --python PATH')
run()";

/// The arguments of `node scheduler` or `node worker`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct DaskArguments {
    /// Dask's options, and those of a node. --help lists them if Python has Starling's package.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Replaces this process by the launcher. Returns only on failure.
pub(crate) fn launch(subcommand: &str, options: &DaskArguments, command_named: BuildCommand) -> Result<(), CliError> {
    let python = python_option(&options.arguments).or_else(starling_pyhost::beside_program);
    let python = python.unwrap_or_else(|| "python3".into());
    let mut command = python_command(&python, LAUNCH_SCRIPT);
    command.arg(subcommand).args(&options.arguments).envs(in_environment().map(|secret| (SECRET_ENV, secret)));
    command.envs(std::env::current_exe().map(|program| ("STARLING_PROGRAM", program)));
    if options.arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        return print_help(subcommand, command, command_named(command_name()));
    }
    Err(LaunchError::Python { source: command.exec(), python }.into())
}

/// Prints the launcher's help, or the short one of this program if there is no launcher.
fn print_help(subcommand: &str, mut launcher: Command, mut command: clap::Command) -> Result<(), CliError> {
    if let Some(output) = launcher.output().ok().filter(|output| output.status.success()) {
        return print_text(&String::from_utf8_lossy(&output.stdout));
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::NodeCommand;
    use crate::help::parse_args;

    #[test]
    fn all_arguments_go_to_the_launcher() {
        let arguments = ["--help", "tcp://a:1", "--nworkers", "-1", "--python=a", "--python", "b"];
        let (cli, _) = parse_args(["node", "worker"].into_iter().chain(arguments)).unwrap();
        let Some(NodeCommand::Worker(options)) = cli.command else { panic!("another command") };
        assert_eq!(options.arguments, arguments);
        assert_eq!(python_option(&options.arguments), Some("b".into()));
    }
}
