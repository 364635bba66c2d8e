//! The text of `node -h`: the subcommands grouped by purpose, and the most common options of a node.
//!
//! clap cannot group subcommands, and programs parse the single list of `--help`, so only `-h` uses this text.

use clap::Command;
use clap::builder::StyledStr;

/// Subcommands that share a line, and their summary.
type Row = (&'static [&'static str], &'static str);

/// The subcommands under their headings.
const COMMAND_GROUPS: [(&str, &[Row]); 6] = [
    (
        "Start and stop nodes",
        &[
            (&["scheduler", "worker"], "Replace `dask scheduler` and `dask worker`"),
            (&["ssh"], "Start a cluster on other machines over SSH"),
            (&["autoscale"], "Start and stop workers as the load changes"),
            (&["retire"], "Remove workers gracefully"),
        ],
    ),
    (
        "Run jobs and move files",
        &[
            (&["sql"], "Run SQL queries over files"),
            (&["submit"], "Run one task, and print its result"),
            (&["cancel"], "Cancel a job"),
            (&["result", "forget"], "Print or delete the results of a detached job"),
            (&["put", "get"], "Copy a file to or from nodes"),
        ],
    ),
    (
        "Inspect a cluster",
        &[
            (&["status"], "Show the leader, the nodes and the fault tolerance"),
            (&["jobs", "actors"], "List the jobs, or the named actors"),
            (&["data"], "List the datasets and files"),
            (&["dashboard", "top"], "Monitor the cluster in a browser, or in a terminal"),
        ],
    ),
    (
        "Diagnose problems",
        &[
            (&["doctor"], "Check this machine and its connection to a cluster"),
            (&["explain"], "Show why a job or task is waiting, or how it failed"),
            (&["profile"], "Show where the running tasks spend their time"),
            (&["replay"], "Summarize a recording of a scheduler's events"),
        ],
    ),
    (
        "Manage stored state",
        &[
            (&["entities"], "Inspect and repair entities"),
            (&["backup", "restore"], "Back up or restore the cluster's durable state"),
            (&["recover"], "Recover a cluster that has lost most of its voters"),
        ],
    ),
    (
        "Access and setup",
        &[
            (&["ticket"], "Issue or revoke a ticket, an expiring access token"),
            (&["secret"], "Rotate the cluster's secret"),
            (&["config"], "Show the effective options of a node"),
            (&["completions", "man"], "Generate shell completions or man pages"),
        ],
    ),
];

/// The options of a node that most clusters need, and their summaries.
const COMMON_OPTIONS: [(&str, &str); 7] = [
    ("--role <ROLE>", "scheduler, worker or auto"),
    ("--join <ADDRESS>", "Any node of the cluster, such as 10.12.0.10:8786"),
    ("--listen <ADDRESS>", "The address to listen on"),
    ("--threads <N>", "The number of tasks that a worker runs at a time"),
    ("--memory-limit <SIZE>", "The memory that a worker may use, such as 4GiB"),
    ("--python <PATH>", "The interpreter that runs Python tasks"),
    ("--name <NAME>", "The node's name in lists and logs"),
];

/// The width of the first column, including the gap after it.
const LABEL_WIDTH: usize = 23;

/// The short help of the top-level command, without the subcommands that this build lacks.
pub(crate) fn short_help(command: &Command) -> StyledStr {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let heading = |text: &str| format!("\n{header}{text}:{header:#}\n");
    let row = |label: &str, summary: &str| format!("  {literal}{label:LABEL_WIDTH$}{literal:#}{summary}\n");
    let name = command.get_name();

    let mut text = String::from("Run a node of a Starling cluster, or a command on a running cluster.\n\n");
    text += &format!("{header}Usage:{header:#} {literal}{name}{literal:#} [OPTIONS]\n");
    text += &format!("       {literal}{name}{literal:#} <COMMAND>\n");

    text += &heading("Common options of a node");
    for (option, summary) in COMMON_OPTIONS {
        text += &row(option, summary);
    }
    for (purpose, rows) in COMMAND_GROUPS {
        text += &heading(purpose);
        for (subcommands, summary) in rows {
            let mut available = subcommands.to_vec();
            available.retain(|subcommand| command.find_subcommand(subcommand).is_some());
            if !available.is_empty() {
                text += &row(&available.join(", "), summary);
            }
        }
    }

    text += &format!("\n`{name} --help` lists all options of a node.\n");
    text += &format!("`{name} help COMMAND` describes a command.\n");
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::help::command_named;

    /// The subcommands that depend on a feature, each with whether this build has the feature.
    const OPTIONAL_COMMANDS: [(&str, bool); 6] = [
        ("entities", cfg!(feature = "entities")),
        ("dashboard", cfg!(feature = "dashboard")),
        ("top", cfg!(feature = "dashboard")),
        ("sql", cfg!(feature = "frame")),
        ("completions", cfg!(feature = "manual")),
        ("man", cfg!(feature = "manual")),
    ];

    /// The command of the full binary, with empty subcommands in place of those that this build lacks.
    fn full_command() -> Command {
        let missing = OPTIONAL_COMMANDS.into_iter().filter(|(_, is_built)| !is_built);
        command_named("starling").subcommands(missing.map(|(name, _)| Command::new(name)))
    }

    #[test]
    fn the_short_help_of_the_full_binary_fits_in_60_lines_of_80_columns() {
        let help = short_help(&full_command()).to_string();
        assert!(help.lines().count() <= 60, "{help}");
        assert!(help.lines().all(|line| line.len() <= 80), "{help}");
    }

    #[test]
    fn every_subcommand_is_in_exactly_one_group() {
        let command = full_command();
        let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let mut expected: Vec<&str> = visible.map(Command::get_name).collect();
        let rows = COMMAND_GROUPS.iter().flat_map(|(_, rows)| *rows);
        let mut grouped: Vec<&str> = rows.flat_map(|(subcommands, _)| *subcommands).copied().collect();
        expected.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, expected);
    }

    #[test]
    fn a_subcommand_that_the_build_lacks_is_not_listed() {
        let help = short_help(&Command::new("node").subcommand(Command::new("actors"))).to_string();
        assert!(help.contains("\n  actors ") && !help.contains("\n  jobs") && !help.contains("SQL"), "{help}");
    }

    #[test]
    fn the_common_options_are_written_as_in_the_long_help() {
        let long_help = command_named("node").render_long_help().to_string();
        for (option, _) in COMMON_OPTIONS {
            assert!(long_help.lines().any(|line| line.trim() == option), "no {option} in {long_help}");
        }
    }
}
