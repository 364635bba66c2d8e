//! The name of the command that messages tell the user to type.
//!
//! Cargo builds the program as `node`, packages install it as `starling`, and a user's own program has any name.

use std::path::Path;
use std::sync::OnceLock;

/// The name in a process that has not run the command line. A service that embeds a node has no subcommands, so its
/// own name would be wrong in a hint.
const DEFAULT: &str = "node";

static NAME: OnceLock<String> = OnceLock::new();

/// The name by which this process was started as the command, or else `node`. It has no control characters.
pub fn command_name() -> &'static str {
    NAME.get().map_or(DEFAULT, String::as_str)
}

/// Names the command after `program`, which is `argv[0]`. Only the first call has an effect.
pub fn set_command_name(program: &Path) {
    NAME.get_or_init(|| name_of(program));
}

fn name_of(program: &Path) -> String {
    match program.file_name() {
        Some(name) => name.to_string_lossy().replace(char::is_control, "\u{fffd}"),
        None => DEFAULT.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_the_file_name_of_the_program() {
        assert_eq!(name_of(Path::new(".venv/bin/starling")), "starling");
        assert_eq!(name_of(Path::new("starling/target/release/node")), "node");
        assert_eq!(name_of(Path::new("my-node")), "my-node");
    }

    #[test]
    fn a_program_without_a_file_name_has_the_default() {
        assert_eq!(name_of(Path::new("")), "node");
        assert_eq!(name_of(Path::new("/")), "node");
    }

    #[test]
    fn control_characters_are_replaced() {
        assert_eq!(name_of(Path::new("a\u{1b}[2J\nb")), "a\u{fffd}[2J\u{fffd}b");
    }
}
