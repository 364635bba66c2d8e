//! The `node` command. Without a subcommand it runs one node of a cluster until Ctrl-C. Subcommands query a running
//! cluster, or read a record that a scheduler has left.

// Each part imports only from those below it:
//
//   arguments, help   the command line, which `run` parses and passes on
//   short_help        the text of `-h`
//   commands          a file or a folder for each subcommand
//   node              a running node: the default command, whose parts others use too
//   cluster           how a command finds a cluster, and connects to it
//   config            the configuration file, Dask's settings, and the values of options
//   output, process   standard output and the log; signals, the runtime, and child processes
//   error             what ends a command
//   text              formats without I/O

mod arguments;
mod cluster;
mod commands;
mod config;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod help;
mod node;
mod output;
mod process;
mod short_help;
mod text;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, Parser};
use starling_runtime::command::set_command_name;
use starling_runtime::secret::take_from_environment;

use crate::arguments::{Cli, NODE_LOG_FILTER, NodeCommand};
use crate::cluster::ticket_text::redact_tickets;
#[cfg(feature = "entities")]
use crate::commands::entities;
#[cfg(feature = "manual")]
use crate::commands::manual;
#[cfg(feature = "frame")]
use crate::commands::sql;
use crate::commands::{
    access, actors, autoscale, backup, client, dask_command, data, doctor, explain, jobs, profile, replay, retire,
    settings, ssh, status, submit,
};
#[cfg(feature = "dashboard")]
use crate::commands::{dashboard, top};
use crate::error::{CliError, USAGE};
use crate::help::{command_named, parse_args};
use crate::node::launch;
use crate::output::print::eprint_line;
use crate::output::{log, progress};
use crate::process::cached_copy::parent_command_name;

/// Parses arguments as [`run`] does, without running anything.
///
/// # Errors
/// The text that `run` would print.
pub fn check(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<(), String> {
    Cli::try_parse_from(args).map(drop).map_err(|error| error.to_string())
}

/// Runs the command with these arguments, of which the first is the program's name. Help texts and messages call the
/// command by its file name. The exit code is 2 for wrong arguments and 1 for any other failure.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    // This is the only point at which the process may still be single-threaded.
    take_from_environment();
    starling_runtime::executor::silence_task_panics();
    starling_runtime::os::limit_malloc_arenas();
    starling_runtime::os::signals::survive_file_size_limit();
    #[cfg(target_os = "linux")]
    process::small_pages::use_until_heap_is_large();
    let args: Vec<OsString> = args.into_iter().collect();
    if let Some(program) = args.first().map(Path::new) {
        set_command_name(parent_command_name(program).as_deref().unwrap_or(program));
    }
    let (cli, matches) = match parse_args(&args) {
        Ok(parsed) => parsed,
        Err(error) => {
            // clap reports `--help` and `--version` as errors too. Printing fails only if the output is closed.
            let (text, redacted) = (error.to_string(), redact_tickets(&error.to_string()));
            if text == redacted {
                let _ = error.print();
            } else {
                eprint_line(format_args!("{}", redacted.trim_end()));
            }
            let is_success = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
            return if is_success { ExitCode::SUCCESS } else { ExitCode::from(USAGE) };
        }
    };
    log::init(cli.command.as_ref().map_or(NODE_LOG_FILTER, NodeCommand::log), cli.launch.log_format);
    match run_command(cli, &matches, &args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(format_args!("error: {}", redact_tickets(&error.to_string())));
            ExitCode::from(error.exit_code())
        }
    }
}

fn run_command(cli: Cli, matches: &ArgMatches, args: &[OsString]) -> Result<(), CliError> {
    match cli.command {
        None => launch::launch(&cli.launch, &cli.node, matches, args, |args| Ok(parse_args(args)?.0.node)),
        Some(NodeCommand::Scheduler(options)) => dask_command::launch("scheduler", &options, command_named),
        Some(NodeCommand::Worker(options)) => dask_command::launch("worker", &options, command_named),
        Some(NodeCommand::Explain(options)) => explain::explain(&options),
        Some(NodeCommand::Retire(options)) => retire::retire(&options),
        Some(NodeCommand::Autoscale(options)) => autoscale::autoscale(&options),
        Some(NodeCommand::Submit(options)) => {
            progress::with_spinner("waiting for the result", || submit::submit(&options))
        }
        Some(NodeCommand::Jobs(options)) => jobs::jobs(&options),
        Some(NodeCommand::Actors(options)) => actors::actors(&options),
        #[cfg(feature = "entities")]
        Some(NodeCommand::Entities(options)) => entities::entities(&options),
        Some(NodeCommand::Backup(options)) => backup::back_up(&options.file, &options.connection),
        Some(NodeCommand::Restore(options)) => backup::restore(&options),
        Some(NodeCommand::Recover(options)) => backup::recover(&options),
        Some(NodeCommand::Result(options)) => jobs::result(&options),
        Some(NodeCommand::Cancel(options)) => jobs::cancel(&options),
        Some(NodeCommand::Forget(options)) => jobs::forget(&options),
        Some(NodeCommand::Status(options)) => status::status(&options),
        Some(NodeCommand::Config(options)) => {
            settings::settings(&options, matches.subcommand().map_or(matches, |(_, sub_matches)| sub_matches))
        }
        Some(NodeCommand::Ticket(options)) => access::ticket(&options),
        Some(NodeCommand::Secret(command)) => access::secret_command(&command),
        Some(NodeCommand::Doctor(options)) => doctor::doctor(&options),
        #[cfg(feature = "dashboard")]
        Some(NodeCommand::Dashboard(options)) => dashboard::link(&options),
        #[cfg(feature = "dashboard")]
        Some(NodeCommand::Top(options)) => top::top(&options),
        Some(NodeCommand::Profile(options)) => progress::with_spinner("sampling", || profile::profile(&options)),
        Some(NodeCommand::Put(options)) => progress::with_spinner("copying", || data::put(&options)),
        Some(NodeCommand::Get(options)) => progress::with_spinner("copying", || data::get(&options)),
        Some(NodeCommand::Data(options)) => data::data(&options),
        Some(NodeCommand::Replay(options)) => replay::replay(&options),
        Some(NodeCommand::Client(options)) => client::client(&options),
        #[cfg(feature = "frame")]
        Some(NodeCommand::Sql(options)) => sql::sql(&options),
        Some(NodeCommand::Ssh(options)) => ssh::ssh(&options, command_named),
        #[cfg(feature = "manual")]
        Some(NodeCommand::Completions(options)) => manual::completions(&options, command_named),
        #[cfg(feature = "manual")]
        Some(NodeCommand::Man(options)) => manual::man(&options, command_named),
    }
}
