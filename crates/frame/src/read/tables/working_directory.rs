//! Relative paths in the statements of a client whose working directory is not that of this process.

use std::path::Path;

use datafusion::sql::parser::Statement;
use url::Url;

use super::locations::{GLOB, is_local_glob};

/// An extension of the configuration with which one statement is planned.
#[derive(Debug)]
pub(crate) struct WorkingDirectory(String);

impl WorkingDirectory {
    /// `None` for the directory of this process.
    pub(crate) fn new(path: &str) -> Option<WorkingDirectory> {
        let is_current = std::env::current_dir().is_ok_and(|current| current == Path::new(path));
        (!is_current).then(|| WorkingDirectory(path.trim_end_matches('/').to_owned()))
    }

    /// Resolves the locations of `CREATE EXTERNAL TABLE` and the target of `COPY`.
    pub(crate) fn resolve_statement(&self, statement: &mut Statement) {
        match statement {
            Statement::CreateExternalTable(table) => {
                table.locations.iter_mut().for_each(|location| *location = self.resolve(location));
            }
            Statement::CopyTo(copy) if is_relative(&copy.target) => {
                let path = format!("{}/{}", self.0, copy.target);
                // DataFusion would take a path with a wildcard for a glob.
                let as_url =
                    if path.ends_with('/') { Url::from_directory_path(&path) } else { Url::from_file_path(&path) };
                copy.target = as_url.ok().filter(|_| self.0.contains(GLOB)).map_or(path, String::from);
            }
            Statement::Explain(explain) => self.resolve_statement(&mut explain.statement),
            _ => {}
        }
    }

    /// The location of a table, which may be a glob. Wildcards in the directory's name match only themselves.
    pub(super) fn resolve(&self, location: &str) -> String {
        if !is_relative(location) {
            return location.to_owned();
        }
        let path = format!("{}/{location}", self.0);
        if is_local_glob(&path) { format!("{}/{location}", glob::Pattern::escape(&self.0)) } else { path }
    }
}

fn is_relative(location: &str) -> bool {
    !(location.is_empty() || location.contains("://") || location.starts_with("file:") || location.starts_with('/'))
}
