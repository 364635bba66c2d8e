//! The errors of the configuration, with suggestions for misspelled keys.

use std::path::PathBuf;

use starling_runtime::suggest::nearest;

/// A configuration file that cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("the configuration file {path} cannot be read: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    /// The parser's full message is omitted: it quotes the offending line, which may contain the secret.
    #[error("the configuration file {path} is invalid at line {line}: {message}")]
    Parse { path: PathBuf, line: usize, message: String },
    #[error(
        "the configuration file {path} holds the secret or a ticket, and can be read by others: run `chmod 600 {path}`"
    )]
    Exposed { path: PathBuf },
    #[error("{option} in the configuration file: {problem}")]
    Value { option: &'static str, problem: String },
    #[error("Dask's settings are not valid: {0}")]
    DaskSettings(String),
}

/// Formats a configuration error. An unknown key is followed by the closest known key, or else by all known keys.
pub(crate) fn describe_error(error: &ConfigError) -> String {
    let ConfigError::Parse { path, line, message } = error else { return error.to_string() };
    let Some((key, suggestion)) = find_misspelled_key(message) else { return error.to_string() };
    let path = path.display();
    format!(
        "the configuration file {path} is invalid at line {line}: unknown field `{key}`: did you mean {suggestion}?"
    )
}

/// Extracts the unknown key from serde's message, and picks the closest of the expected keys listed after it.
fn find_misspelled_key(message: &str) -> Option<(&str, &str)> {
    let (key, expected_keys) = message.strip_prefix("unknown field `")?.split_once('`')?;
    Some((key, nearest(key, expected_keys.split('`').skip(1).step_by(2))?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file::ConfigFile;

    fn error(text: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, text).unwrap();
        describe_error(&ConfigFile::load(Some(&path)).unwrap_err())
    }

    #[test]
    fn a_misspelled_key_reports_its_line_and_a_suggestion() {
        let error = error("name = 'a'\nmemory-limt = '1GiB'");
        assert!(
            error.ends_with("node.toml is invalid at line 2: unknown field `memory-limt`: did you mean memory-limit?")
        );
    }

    #[test]
    fn a_key_without_a_close_match_lists_all_keys() {
        let error = error("xyzzy = 1");
        assert!(error.contains("`memory-limit`"), "{error}");
    }
}
