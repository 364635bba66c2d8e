//! Keeps a node from bootstrapping an empty cluster while the state of its former one lies in another default directory,
//! as after the host was renamed.

use std::ffi::OsString;
use std::path::Path;

use starling_actors::{DataDir, SkipReason, SkippedDirectory};

use crate::error::CliError;
use crate::text::shell::shell_quote;
use crate::text::table_format::sanitize;

/// Checks the default directory of a node that joins no cluster. `label` is that of its scheduler file.
pub(super) fn check(default: &DataDir, label: Option<String>) -> Result<(), CliError> {
    let Some(skipped) = default.find_skipped(label) else { return Ok(()) };
    let args: Vec<OsString> = std::env::args_os().collect();
    Err(CliError::Command { source: explain(&skipped, &args).into(), is_usage: false })
}

fn explain(skipped: &SkippedDirectory, args: &[OsString]) -> String {
    let if_renamed = "If this machine was renamed, and is not a clone, resume that cluster";
    let (reason, condition) = match &skipped.reason {
        SkipReason::OtherHost(Some(host)) => (format!("it belongs to the host name {host:?}"), if_renamed),
        SkipReason::OtherHost(None) => ("it belongs to another host name".to_owned(), if_renamed),
        SkipReason::Superseded => ("another cluster has superseded it".to_owned(), "To resume that cluster"),
    };
    format!(
        "the data directory {} has entities, actors, jobs or datasets, but {reason}, so this node does not \
         start.\n{condition}:\n    {}\nTo start a new, empty cluster:\n    {}",
        sanitize(&skipped.path.display().to_string()),
        command_with(args, &skipped.path),
        command_with(args, &skipped.new_path),
    )
}

/// The node's own command line with this data directory, as a shell takes it.
fn command_with(args: &[OsString], directory: &Path) -> String {
    let mut words: Vec<String> = args.iter().map(|arg| shell_word(&arg.to_string_lossy())).collect();
    words.extend(["--data-dir".to_owned(), shell_word(&directory.to_string_lossy())]);
    sanitize(&words.join(" "))
}

fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|char| char.is_alphanumeric() || "/._-+:=,".contains(char));
    if is_plain { text.to_owned() } else { shell_quote(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_commands_repeat_the_options_of_the_node() {
        let skipped = SkippedDirectory {
            path: "/state/node-8786".into(),
            reason: SkipReason::OtherHost(Some("alpha".to_owned())),
            new_path: "/my state/node-8786-beta".into(),
        };
        let text = explain(&skipped, &["starling", "--name", "first node"].map(OsString::from));
        let commands: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("    ")).collect();
        assert_eq!(
            commands,
            [
                "starling --name 'first node' --data-dir /state/node-8786",
                "starling --name 'first node' --data-dir '/my state/node-8786-beta'",
            ]
        );
    }
}
