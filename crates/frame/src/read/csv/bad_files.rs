//! Applies the option `on_bad_file` to the files of a CSV table.

use datafusion::arrow::datatypes::FieldRef;
use datafusion::catalog::Session;
use datafusion::error::Result;
use datafusion::logical_expr::Expr;
use starling_client::Cluster;

use super::CsvTableError;
use super::options::{CsvReadOptions, Format};
use super::partitioning::FileLocation;
use super::table::{ListedCsvFile, compression};
use super::truncation::CsvSyntax;
use crate::notes::{NoteScope, SkippedFile};
use crate::read::bad_files::{FileCheck, FileContent, all_bad_error, find_faults};
use crate::read::hive::{self, PartitionPath};
use crate::session::Frames;

/// The files that a table leaves out, each with its partition directories.
#[derive(Clone, Debug, Default)]
pub(super) struct BadCsvFiles(Vec<(SkippedFile, PartitionPath)>);

impl BadCsvFiles {
    /// Takes the bad files out of `files`, if the options ask for that.
    pub(super) async fn remove_from(
        files: &mut Vec<ListedCsvFile>,
        cluster: &Cluster,
        format: &Format,
        options: &CsvReadOptions,
    ) -> Result<BadCsvFiles, CsvTableError> {
        let mut bad = Vec::new();
        let Some(first) = files.first().filter(|_| options.skips_bad_files) else { return Ok(BadCsvFiles(bad)) };
        let url = first.location.name();
        let to_error = |source| CsvTableError::Store { url: url.clone(), source };
        let checks = files.iter().map(|file| check_of(&file.location, format, options)).collect();
        let context = Frames::of(cluster).context().task_ctx();
        let faults = Box::pin(find_faults(&context, checks)).await.map_err(to_error)?;
        for (file, fault) in std::mem::take(files).into_iter().zip(faults) {
            match fault {
                Some(reason) => bad.push((SkippedFile { file: file.location.name(), reason }, file.partitions)),
                None => files.push(file),
            }
        }
        match bad.first() {
            Some((first, _)) if files.is_empty() && options.schema.is_none() => Err(to_error(all_bad_error(first))),
            _ => Ok(BadCsvFiles(bad)),
        }
    }

    /// Reports the files that a scan with these filters would have read. `columns` are the partition columns.
    pub(super) fn report(mut self, state: &dyn Session, columns: &[FieldRef], filters: &[Expr]) -> Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        hive::prune(state, columns, filters, &mut self.0, |(_, partitions), column| {
            hive::parse_value(partitions.get(columns[column].name()).flatten(), columns[column].data_type())
        })?;
        let files: Vec<SkippedFile> = self.0.into_iter().map(|(file, _)| file).collect();
        NoteScope::current().skip_files(&files);
        Ok(())
    }
}

fn check_of(location: &FileLocation, format: &Format, options: &CsvReadOptions) -> FileCheck {
    FileCheck {
        store: match location {
            FileLocation::Local(_) => "file:///".to_owned(),
            FileLocation::Remote(object) => object.store.clone(),
        },
        location: location.store_path(),
        size: location.len(),
        compression: compression(location, options).file_type().get_variant().to_string(),
        content: FileContent::Csv(CsvSyntax::of(format)),
    }
}
