//! Builds the clap command: groups a node's options, and substitutes the name under which the program was invoked.
//!
//! The doc comments that clap prints call the command `node`: in backticks, or at the start of an indented example.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::{Arg, ArgMatches, Command, CommandFactory, FromArgMatches};
use starling_runtime::command::command_name;

use crate::arguments::Cli;
use crate::short_help::short_help;

/// The options of a node that come first, without a heading of their own.
const EVERYDAY: [&str; 7] = ["role", "join", "threads", "memory-limit", "python", "name", "death-timeout"];

/// The other options under their headings, in the order of the help text.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Network and access",
        &["listen", "no-listen", "interface", "scheduler-file", "secret-file", "insecure", "peers-max"],
    ),
    ("Workers", &["nworkers", "resources", "devices", "preload"]),
    (
        "Memory and spilling",
        &["memory-target", "memory-spill", "memory-pause", "memory-refuse", "spill-directory", "spill-limit"],
    ),
    ("Voters and stored state", &["data-dir", "no-data-dir", "voters", "bootstrap-together"]),
    ("Scheduling", &["allowed-failures", "saturation-ms", "tasks-max"]),
    (
        "The process",
        &["config", "lifetime", "lifetime-stagger", "lifetime-restart", "scheduler-timeout", "pid-file", "attached"],
    ),
    ("Monitoring", &["dashboard-address", "no-dashboard", "log-format", "otlp-endpoint", "record", "record-limit"]),
];

/// Parses arguments, and also returns clap's raw matches.
pub(crate) fn parse_args(
    args: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<(Cli, ArgMatches), clap::Error> {
    let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    let mut command = command_named(command_name());
    // An override applies to `--help` too, so it is set only for `-h`. Subcommands do not inherit it.
    if args.iter().find(|arg| *arg == "-h" || *arg == "--help").is_some_and(|arg| arg == "-h") {
        let text = short_help(&command);
        command = command.override_help(text);
    }
    let matches = command.try_get_matches_from_mut(args)?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok((cli, matches))
}

/// The command with this name in its usage, its version and all help texts.
pub(crate) fn command_named(name: &'static str) -> Command {
    let command = group_options(Cli::command()).mut_subcommand("config", group_options);
    rename_in_command(command.name(name).bin_name(name), name)
}

fn group_options(mut command: Command) -> Command {
    let mut options: Vec<(Option<&str>, &str)> = EVERYDAY.map(|long| (None, long)).into();
    for (heading, longs) in GROUPS {
        options.extend(longs.iter().map(|long| (Some(heading), *long)));
    }
    for (position, (heading, long)) in options.into_iter().enumerate() {
        // A build without a feature lacks its options.
        let id = command.get_arguments().find(|arg| arg.get_long() == Some(long)).map(|arg| arg.get_id().clone());
        if let Some(id) = id {
            // This also moves the option to the end, which orders the headings.
            command = command.mut_arg(id, |arg| arg.help_heading(heading).display_order(position));
        }
    }
    command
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_everyday_options_have_no_heading() {
        let command = command_named("node");
        let ungrouped = command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_help_heading().is_none());
        assert_eq!(ungrouped.filter_map(Arg::get_long).collect::<Vec<_>>(), EVERYDAY);
    }

    #[test]
    fn the_everyday_options_come_first() {
        let help = command_named("node").render_long_help().to_string();
        let position = |text: &str| help.find(text).unwrap_or_else(|| panic!("no {text} in {help}"));
        let headings = GROUPS.map(|(heading, _)| position(&format!("\n{heading}:")));
        assert!(headings.is_sorted() && position("--death-timeout <") < headings[0], "{help}");
    }

    fn printed_help(args: &[&str]) -> String {
        let error = parse_args([&["node"], args].concat()).unwrap_err();
        assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp);
        error.to_string()
    }

    #[test]
    fn only_the_short_flag_of_the_top_level_command_prints_the_groups() {
        for args in [&["-h"][..], &["--threads", "2", "-h"]] {
            let help = printed_help(args);
            assert!(help.contains("\nInspect a cluster:\n") && help.lines().count() <= 60, "{help}");
        }
        let help = printed_help(&["status", "-h"]);
        assert!(help.contains("--wait") && !help.contains("Inspect a cluster"), "{help}");
    }

    #[test]
    fn the_long_help_has_all_options_and_a_single_list_of_commands() {
        let command = command_named("node");
        for args in [["--help"], ["help"]] {
            let help = printed_help(&args);
            let [_, after_heading] = help.split("\nCommands:\n").collect::<Vec<_>>()[..] else { panic!("{help}") };
            let list = after_heading.split("\n\n").next().unwrap();
            for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
                assert!(list.lines().any(|line| line.starts_with(&format!("  {subcommand} "))), "{subcommand}: {list}");
            }
            for option in command.get_arguments().filter(|arg| !arg.is_hide_set()).filter_map(Arg::get_long) {
                assert!(help.contains(&format!("\n      --{option}")), "no --{option} in {help}");
            }
        }
    }
}
