//! Builds the clap command, substituting the name under which the program was invoked.
//!
//! The doc comments that clap prints call the command `node`: in backticks, or at the start of an indented example.

use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory};

use super::Cli;

/// The command with this name in its usage, its version and all help texts.
pub(super) fn command_named(name: &'static str) -> Command {
    rename_in_command(Cli::command().name(name).bin_name(name), name)
}

fn rename_in_command(mut command: Command, name: &str) -> Command {
    if let Some(text) = rename_in_text(command.get_about(), name) {
        command = command.about(text);
    }
    if let Some(text) = rename_in_text(command.get_long_about(), name) {
        command = command.long_about(text);
    }
    command.mut_args(|arg| rename_in_arg(arg, name)).mut_subcommands(|subcommand| rename_in_command(subcommand, name))
}

fn rename_in_arg(mut arg: Arg, name: &str) -> Arg {
    if let Some(text) = rename_in_text(arg.get_help(), name) {
        arg = arg.help(text);
    }
    if let Some(text) = rename_in_text(arg.get_long_help(), name) {
        arg = arg.long_help(text);
    }
    arg
}

fn rename_in_text(text: Option<&StyledStr>, name: &str) -> Option<String> {
    Some(text?.to_string().replace("`node ", &format!("`{name} ")).replace("\n  node ", &format!("\n  {name} ")))
}
