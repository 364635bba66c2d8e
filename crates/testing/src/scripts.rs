//! Access to the scripts that install and cache what tests need.

use std::path::Path;
use std::process::Command;

/// The command for a script in `.ci`. The default cache is in the home directory, so only one that is named is used.
pub fn ci_script(name: &str) -> Command {
    let mut command = Command::new(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci")).join(name));
    command.env("STARLING_CACHE", std::env::var_os("STARLING_CACHE").unwrap_or_else(|| "off".into()));
    command
}
