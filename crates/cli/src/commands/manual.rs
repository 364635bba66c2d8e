//! `node completions` and `node man`, which generate shell completions and man pages.

use std::path::PathBuf;

use clap::Args;
use clap_complete::aot::{Shell, generate};
use starling_runtime::command::command_name;

use super::BuildCommand;
use crate::error::CliError;
use crate::output::print::print_text;

/// The options of `node completions`.
#[derive(Debug, Args)]
pub(crate) struct CompletionsOptions {
    /// The shell.
    #[arg(value_enum)]
    shell: Shell,

    #[command(flatten)]
    name: NameOption,
}

/// The options of `node man`.
#[derive(Debug, Args)]
pub(crate) struct ManOptions {
    /// The directory for the pages, which is created if it does not exist.
    #[arg(value_name = "DIRECTORY")]
    directory: PathBuf,

    #[command(flatten)]
    name: NameOption,
}

/// The name of the command.
#[derive(Debug, Args)]
struct NameOption {
    /// The name of the command. The default is the name under which it was invoked.
    #[arg(long)]
    name: Option<String>,
}

impl NameOption {
    fn get(&self) -> &'static str {
        match &self.name {
            // clap requires a static name, and this runs once per process.
            Some(name) => name.clone().leak(),
            None => command_name(),
        }
    }
}

/// Prints the completions for a shell.
pub(crate) fn completions(options: &CompletionsOptions, command_named: BuildCommand) -> Result<(), CliError> {
    print_text(&completions_of(options.shell, options.name.get(), command_named))
}

fn completions_of(shell: Shell, name: &'static str, command_named: BuildCommand) -> String {
    let mut text = Vec::new();
    generate(shell, &mut command_named(name), name, &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// Writes a page for the command and one for each subcommand.
pub(crate) fn man(options: &ManOptions, command_named: BuildCommand) -> Result<(), CliError> {
    let command = command_named(options.name.get());
    let written = std::fs::create_dir_all(&options.directory)
        .and_then(|()| clap_mangen::generate_to(command, &options.directory));
    written.map_err(|source| CliError::WriteManual { directory: options.directory.clone(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::help::command_named;

    #[test]
    fn the_completions_of_bash_are_for_the_name_of_the_command() {
        let text = completions_of(Shell::Bash, "starling", command_named);
        assert!(text.contains("complete -F _starling"), "{text}");
    }

    #[test]
    fn each_subcommand_has_a_page() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("man1");
        man(
            &ManOptions { directory: directory.clone(), name: NameOption { name: Some("starling".to_owned()) } },
            command_named,
        )
        .unwrap();
        assert!(directory.join("starling-status.1").exists());
    }
}
