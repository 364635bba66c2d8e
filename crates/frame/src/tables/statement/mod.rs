//! Adapts `CREATE EXTERNAL TABLE`, so that it takes the same options and files as programs and the command line.

mod declared;

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider, TableProviderFactory};
use datafusion::common::GetExt;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::CreateExternalTable;

use super::TableError;
use super::TableFormat;
use super::error::some_of;
use super::found::names_in;
use super::locations::GLOB;
use super::options::{explained, known_as};

/// Adapts the statement for another factory.
#[derive(Debug)]
pub(crate) struct StatementTables {
    tables: Arc<dyn TableProviderFactory>,
}

impl StatementTables {
    pub(crate) fn new(tables: Arc<dyn TableProviderFactory>) -> StatementTables {
        StatementTables { tables }
    }
}

#[async_trait]
impl TableProviderFactory for StatementTables {
    async fn create(&self, state: &dyn Session, command: &CreateExternalTable) -> Result<Arc<dyn TableProvider>> {
        let mut command = command.clone();
        let options = std::mem::take(&mut command.options);
        command.options = options.into_iter().map(|(name, value)| (known_as(name), value)).collect();
        let format = TableFormat::of_extension(&command.file_type);
        if let Some(names) = format.and_then(|format| glob_of_names(format, &command)) {
            for directory in command.locations.iter_mut().filter(|location| is_directory(location)) {
                warn_of_others(state, directory, &names).await;
                *directory = format!("{}/{names}", directory.trim_end_matches('/'));
            }
        }
        let made = self.tables.create(state, &command).await;
        let Some(format) = format else { return made };
        let table = made.map_err(|error| match explained(error, format) {
            TableError::Read(error) => error,
            other => DataFusionError::External(Box::new(other)),
        })?;
        let knows_columns = matches!(format, TableFormat::Parquet | TableFormat::Avro | TableFormat::Arrow);
        if knows_columns && !command.schema.fields().is_empty() {
            let checked = declared::check(state, &command, format, &*table).await;
            checked.map_err(|error| DataFusionError::External(Box::new(error)))?;
        }
        Ok(table)
    }
}

/// Matches the extensions `.json`, `.jsonl` and `.ndjson`. A glob has no alternatives, so each place has the letters of
/// all three.
const JSON_ENDS: &str = "[.dDjJ][jJsS][sSoO][oOnN][nNlL]";

/// The glob for the names of a table's files in a directory. `None` if DataFusion's own choice is right: with declared
/// columns it reads all files, otherwise only those whose extension is exactly the format's name.
fn glob_of_names(format: TableFormat, command: &CreateExternalTable) -> Option<String> {
    let is_ours = matches!(format, TableFormat::Csv | TableFormat::Tsv);
    if is_ours || !command.schema.fields().is_empty() || command.unbounded {
        return None;
    }
    let compression = command.options.get("format.compression").filter(|compression| !compression.is_empty());
    match (format, compression) {
        (TableFormat::Json, None) => Some(format!("*{JSON_ENDS}")),
        (TableFormat::Json, Some(compression)) => {
            let compression: FileCompressionType = compression.parse().ok()?;
            Some(format!("*{JSON_ENDS}{}", in_any_case(&compression.get_ext())))
        }
        (_, None) => Some(format!("*.{}", in_any_case(format.name()))),
        (_, Some(_)) => None,
    }
}

/// A glob for this text in small letters or capitals.
fn in_any_case(text: &str) -> String {
    text.chars().map(|letter| format!("[{letter}{}]", letter.to_ascii_uppercase())).collect()
}

/// True for the path of a directory, and false for files, globs and URLs.
fn is_directory(location: &str) -> bool {
    (location.ends_with('/') || Path::new(location).is_dir()) && !location.contains("://") && !location.contains(GLOB)
}

/// Names the files of a directory that the glob leaves out. If it cannot be listed, making the table tells why.
async fn warn_of_others(state: &dyn Session, directory: &str, glob: &str) {
    let (Ok(mut others), Ok(glob)) = (names_in(state, directory).await, glob::Pattern::new(glob)) else { return };
    others.retain(|name| !glob.matches(name));
    if !others.is_empty() {
        tracing::warn!("{directory} has files with other extensions, which are skipped: {}", some_of(&others));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_become_globs() {
        assert!(is_directory("data/"));
        for location in ["data/x.json", "s3://bucket/data/", "year=*/"] {
            assert!(!is_directory(location), "{location}");
        }
    }

    #[test]
    fn json_has_three_endings() {
        let plain = glob::Pattern::new(&format!("*{JSON_ENDS}")).unwrap();
        let packed = glob::Pattern::new(&format!("*{JSON_ENDS}{}", in_any_case(".gz"))).unwrap();
        for name in ["a.json", "a.jsonl", "a.ndjson", "A.JSON", "below/a.JsonL"] {
            assert!(plain.matches(name) && !packed.matches(name), "{name}");
            let name = format!("{name}.gz");
            assert!(packed.matches(&name) && !plain.matches(&name), "{name}");
        }
        for name in ["README", "a.json.bak", "a.geojson", "a.jsonld", "a.csv", "json"] {
            assert!(!plain.matches(name), "{name}");
        }
    }
}
