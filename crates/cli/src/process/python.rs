//! Starts Python for a script of this program.

use std::path::Path;
use std::process::Command;

/// A command that runs a script, in which files of the working directory do not shadow modules.
pub(crate) fn python_command(python: &Path, script: &str) -> Command {
    let mut command = Command::new(python);
    command.arg("-c").arg(format!("import sys; sys.path[:] = filter(None, sys.path)\n{script}"));
    command
}
