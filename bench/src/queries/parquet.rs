//! A cache of generated Parquet tables. Each directory of tables is created once, atomically.
//!
//! The files are written as `tpchgen-cli` does by default: with snappy, and in row groups of at most 131,072 rows, so
//! that a scan can be split. They have no embedded Arrow schema, so that every system chooses its own types.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::arrow::arrow_writer::ArrowWriterOptions;
use datafusion::parquet::basic::Compression;
use datafusion::parquet::file::properties::WriterProperties;

use super::ParquetTable;
use crate::report::eprint_line;

const ROW_GROUP_ROWS: usize = 1 << 17;

/// The directory of this name in the repository's cache. If it does not exist, `fill` creates its files in the
/// directory that it gets.
pub(crate) fn cached(
    bench: &str,
    name: &str,
    fill: impl FnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<PathBuf> {
    let parent = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.bench").join(bench);
    fs::create_dir_all(&parent)?;
    let parent = parent.canonicalize()?;
    let directory = parent.join(name);
    if !directory.is_dir() {
        eprint_line(format_args!("{bench}: generating {}", directory.display()));
        let temp_dir = tempfile::Builder::new().prefix(&format!("{name}-")).tempdir_in(&parent)?;
        fill(temp_dir.path())?;
        // The directory is renamed atomically. `whole_file` does this for single files.
        fs::rename(temp_dir.keep(), &directory)?;
    }
    Ok(directory)
}

/// The table `name` of a cached directory.
pub(crate) fn table(directory: &Path, name: &str) -> ParquetTable {
    ParquetTable { name: name.to_owned(), path: path(directory, name) }
}

fn path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.parquet"))
}

/// Writes the file of a table.
pub(crate) fn write(
    directory: &Path,
    name: &str,
    schema: SchemaRef,
    batches: impl Iterator<Item = Result<RecordBatch, ArrowError>>,
) -> anyhow::Result<()> {
    let path = path(directory, name);
    let properties = WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
        .build();
    let options = ArrowWriterOptions::new().with_properties(properties).with_skip_arrow_metadata(true);
    let file = File::create(&path).with_context(|| format!("{} cannot be created", path.display()))?;
    let mut writer = ArrowWriter::try_new_with_options(file, schema, options)?;
    for batch in batches {
        writer.write(&batch?)?;
    }
    writer.close()?;
    Ok(())
}
