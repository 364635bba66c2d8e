//! Writes rows as a table, CSV, JSON or Parquet, to standard output or to a file.
//!
//! Rows are streamed. A file is written under a temporary name, and renamed once it is complete.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::ValueEnum;
use datafusion::arrow::array::{ArrayRef, StringViewArray};
use datafusion::arrow::csv::{Writer as CsvWriter, WriterBuilder as CsvWriterBuilder};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{LineDelimited, Writer as JsonWriter};
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::arrow::util::pretty::pretty_format_batches_with_options;
use datafusion::parquet::arrow::ArrowWriter;
use datafusion::parquet::basic::{Compression, ZstdLevel};
use datafusion::parquet::errors::ParquetError;
use datafusion::parquet::file::properties::WriterProperties;
use starling_frame::json_writer;
use starling_runtime::whole_file::NewFile;

use crate::text::terminal::{EscapingWriter, escape_controls};

/// The format of the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RowFormat {
    /// A human-readable table.
    Table,
    /// Comma-separated values, with a first line of column names.
    Csv,
    /// One JSON object per line.
    Json,
    /// Apache Parquet, only to a file.
    Parquet,
}

impl RowFormat {
    /// Infers the format from a file's extension.
    pub(super) fn of_file(path: &Path) -> Option<RowFormat> {
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "csv" => Some(RowFormat::Csv),
            "json" | "jsonl" | "ndjson" => Some(RowFormat::Json),
            "parquet" => Some(RowFormat::Parquet),
            "txt" => Some(RowFormat::Table),
            _ => None,
        }
    }
}

/// Rows that could not be written. An existing file of this name is unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OutputError {
    #[error("the rows could not be printed: {0}")]
    Print(#[source] io::Error),
    #[error("{} could not be written: {source}", .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("these rows cannot be written in this format: {0}; --output json and parquet support more types than csv")]
    Arrow(#[source] ArrowError),
    #[error("the rows cannot be written as parquet: {0}")]
    Parquet(#[from] ParquetError),
}

impl OutputError {
    /// True if the reader of the rows has closed the pipe.
    pub(super) fn is_closed_pipe(&self) -> bool {
        let is_closed = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
        match self {
            OutputError::Print(error) | OutputError::File { source: error, .. } => is_closed(error),
            OutputError::Arrow(ArrowError::IoError(_, error)) => is_closed(error),
            // The CSV writer keeps only the text of the error.
            OutputError::Arrow(ArrowError::CsvError(text)) => text.contains("Broken pipe"),
            OutputError::Arrow(_) | OutputError::Parquet(_) => false,
        }
    }
}

/// The destination of rows.
pub(super) enum RowTarget {
    Stdout(BufWriter<Box<dyn Write + Send>>),
    File(OutputFile),
}

impl RowTarget {
    /// Standard output. Control characters are escaped only on a terminal.
    pub(super) fn stdout() -> RowTarget {
        let out = io::stdout();
        RowTarget::Stdout(BufWriter::new(if out.is_terminal() {
            Box::new(EscapingWriter::new(out))
        } else {
            Box::new(out)
        }))
    }

    fn write_error(&self, source: io::Error) -> OutputError {
        match self {
            RowTarget::Stdout(_) => OutputError::Print(source),
            RowTarget::File(file) => OutputError::File { path: file.path.clone(), source },
        }
    }

    /// Flushes the output, and renames a file to its final name.
    fn commit(mut self) -> Result<(), OutputError> {
        match self.flush() {
            Err(error) => Err(self.write_error(error)),
            Ok(()) => match self {
                RowTarget::Stdout(_) => Ok(()),
                RowTarget::File(file) => file.commit(),
            },
        }
    }
}

impl Write for RowTarget {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            RowTarget::Stdout(out) => out.write(bytes),
            RowTarget::File(file) => file.out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            RowTarget::Stdout(out) => out.flush(),
            RowTarget::File(file) => file.out.flush(),
        }
    }
}

/// A temporary file that is renamed on commit. It is removed if dropped before that.
pub(super) struct OutputFile {
    path: PathBuf,
    new: NewFile,
    out: BufWriter<File>,
}

impl OutputFile {
    pub(super) fn create(path: &Path) -> Result<OutputFile, OutputError> {
        let file_error = |source| OutputError::File { path: path.to_owned(), source };
        // Otherwise a directory of this name would be found only after all rows are written.
        if path.is_dir() {
            return Err(file_error(io::ErrorKind::IsADirectory.into()));
        }
        let new = NewFile::create(path).map_err(file_error)?;
        let out = BufWriter::new(new.file().try_clone().map_err(file_error)?);
        Ok(OutputFile { path: path.to_owned(), new, out })
    }

    fn commit(self) -> Result<(), OutputError> {
        let OutputFile { path, new, .. } = self;
        new.put_in_place().map_err(|source| OutputError::File { path, source })
    }
}

/// Writes the rows of one statement.
pub(super) struct RowWriter {
    rows: u64,
    format: FormatWriter,
}

enum FormatWriter {
    Table { out: RowTarget, batches: Vec<RecordBatch>, schema: SchemaRef, limit: Option<usize> },
    Csv(Box<CsvWriter<RowTarget>>),
    Json(JsonWriter<RowTarget, LineDelimited>),
    Parquet(Box<ArrowWriter<RowTarget>>),
}

impl RowWriter {
    /// Starts the output of a statement with these columns. The table format shows the first `limit` rows, and counts
    /// the rest.
    pub(super) fn new(
        output: RowFormat,
        out: RowTarget,
        schema: SchemaRef,
        limit: Option<usize>,
    ) -> Result<RowWriter, OutputError> {
        let format = match output {
            RowFormat::Table => FormatWriter::Table { out, batches: Vec::new(), schema, limit },
            RowFormat::Csv => {
                let mut writer = CsvWriterBuilder::new().with_header(true).build(out);
                // The column names are written even without rows.
                writer.write(&RecordBatch::new_empty(schema)).map_err(from_arrow_error)?;
                FormatWriter::Csv(Box::new(writer))
            }
            RowFormat::Json => FormatWriter::Json(json_writer().with_explicit_nulls(true).build(out)),
            RowFormat::Parquet => {
                let compression = Compression::ZSTD(ZstdLevel::default());
                let properties = WriterProperties::builder().set_compression(compression).build();
                let schema = starling_frame::schema_without_empty_structs(&schema);
                FormatWriter::Parquet(Box::new(ArrowWriter::try_new(out, schema, Some(properties))?))
            }
        };
        Ok(RowWriter { rows: 0, format })
    }

    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<(), OutputError> {
        let rows_before = self.rows as usize;
        self.rows += batch.num_rows() as u64;
        match &mut self.format {
            FormatWriter::Table { batches, limit, .. } => {
                let remaining = limit.map_or(usize::MAX, |limit| limit.saturating_sub(rows_before));
                if remaining > 0 && batch.num_rows() > 0 {
                    batches.push(batch.slice(0, batch.num_rows().min(remaining)));
                }
                Ok(())
            }
            FormatWriter::Csv(writer) => writer.write(batch).map_err(from_arrow_error),
            FormatWriter::Json(writer) => writer.write(batch).map_err(from_arrow_error),
            FormatWriter::Parquet(writer) => {
                Ok(writer.write(&starling_frame::without_empty_structs(batch).map_err(from_arrow_error)?)?)
            }
        }
    }

    /// Ends the output. Returns the number of rows.
    pub(super) fn finish(self) -> Result<u64, OutputError> {
        let rows = self.rows;
        match self.format {
            FormatWriter::Table { mut out, batches, schema, limit } => {
                write_table(&mut out, schema, &batches)?;
                if let Some(limit) = limit.filter(|limit| rows > *limit as u64) {
                    let more = writeln!(out, "{limit} of {rows} rows are shown; --limit-shown 0 shows all");
                    more.map_err(|error| out.write_error(error))?;
                }
                out.commit()?;
            }
            FormatWriter::Csv(writer) => writer.into_inner().commit()?,
            FormatWriter::Json(mut writer) => {
                writer.finish().map_err(from_arrow_error)?;
                writer.into_inner().commit()?;
            }
            FormatWriter::Parquet(writer) => writer.into_inner()?.commit()?,
        }
        Ok(rows)
    }
}

fn write_table(out: &mut RowTarget, schema: SchemaRef, batches: &[RecordBatch]) -> Result<(), OutputError> {
    let options = datafusion::common::format::DEFAULT_FORMAT_OPTIONS.with_null("NULL");
    let empty = [RecordBatch::new_empty(schema)];
    let batches = if batches.is_empty() { &empty } else { batches };
    let batches: Result<Vec<_>, _> = batches.iter().map(|batch| escape_cells(batch, &options)).collect();
    let batches = batches.map_err(from_arrow_error)?;
    let table = pretty_format_batches_with_options(&batches, &options).map_err(from_arrow_error)?;
    writeln!(out, "{table}").map_err(|error| out.write_error(error))
}

/// Formats the names and values as strings without control characters. This precedes the layout, which needs their
/// widths.
fn escape_cells(batch: &RecordBatch, options: &FormatOptions<'_>) -> Result<RecordBatch, ArrowError> {
    let mut columns = Vec::new();
    for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let formatter = ArrayFormatter::try_new(column, options)?;
        let cell = |row| escape_controls(&formatter.value(row).to_string().replace("\r\n", "\n")).into_owned();
        let cells: ArrayRef = Arc::new(StringViewArray::from_iter_values((0..column.len()).map(cell)));
        columns.push((escape_controls(field.name()), cells));
    }
    RecordBatch::try_from_iter(columns)
}

fn from_arrow_error(error: ArrowError) -> OutputError {
    match error {
        ArrowError::IoError(_, source) => OutputError::Print(source),
        error => OutputError::Arrow(error),
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{Int64Array, StringArray};
    use datafusion::arrow::datatypes::{DataType, Field, Schema};

    use super::*;

    fn batch(from: i64, to: i64) -> RecordBatch {
        let schema =
            Schema::new(vec![Field::new("n", DataType::Int64, false), Field::new("text", DataType::Utf8, true)]);
        let texts = (from..to).map(|n| (n % 2 == 0).then(|| format!("{n}\n\"x\", y")));
        let columns: [Arc<dyn datafusion::arrow::array::Array>; 2] =
            [Arc::new(Int64Array::from_iter_values(from..to)), Arc::new(texts.collect::<StringArray>())];
        RecordBatch::try_new(Arc::new(schema), columns.to_vec()).unwrap()
    }

    fn written(output: RowFormat, batches: &[RecordBatch], limit: Option<usize>) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rows");
        let out = RowTarget::File(OutputFile::create(&path).unwrap());
        let mut writer = RowWriter::new(output, out, batch(0, 0).schema(), limit).unwrap();
        for batch in batches {
            writer.write(batch).unwrap();
        }
        assert_eq!(writer.finish().unwrap(), batches.iter().map(|batch| batch.num_rows() as u64).sum::<u64>());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        std::fs::read_to_string(&path).unwrap()
    }

    #[test]
    fn a_table_shows_up_to_the_limit_and_counts_all_rows() {
        let shown = written(RowFormat::Table, &[batch(1, 2), batch(3, 4), batch(5, 6)], Some(2));
        let expected = "+---+------+\n| n | text |\n+---+------+\n| 1 | NULL |\n| 3 | NULL |\n+---+------+\n\
                        2 of 3 rows are shown; --limit-shown 0 shows all\n";
        assert_eq!(shown, expected);
        assert!(written(RowFormat::Table, &[batch(1, 2)], Some(1)).ends_with("| 1 | NULL |\n+---+------+\n"));
        assert!(written(RowFormat::Table, &[], None).contains("| n | text |"));
    }

    #[test]
    fn csv_and_json_hold_newlines_quotes_and_nulls() {
        let batches = [batch(1, 2), batch(2, 3)];
        assert_eq!(written(RowFormat::Csv, &batches, None), "n,text\n1,\n2,\"2\n\"\"x\"\", y\"\n");
        assert_eq!(written(RowFormat::Csv, &[], None), "n,text\n");
        let json = "{\"n\":1,\"text\":null}\n{\"n\":2,\"text\":\"2\\n\\\"x\\\", y\"}\n";
        assert_eq!(written(RowFormat::Json, &batches, None), json);
        assert_eq!(written(RowFormat::Json, &[], None), "");
    }

    #[test]
    fn an_aborted_write_leaves_the_old_file_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rows.csv");
        std::fs::write(&path, "old").unwrap();
        let out = RowTarget::File(OutputFile::create(&path).unwrap());
        let mut writer = RowWriter::new(RowFormat::Csv, out, batch(0, 0).schema(), None).unwrap();
        writer.write(&batch(0, 10)).unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
        drop(writer);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "old");
    }

    #[test]
    fn a_missing_directory_is_an_error_that_names_the_file() {
        let error = OutputFile::create(Path::new("/nowhere/at/all.csv")).err().unwrap().to_string();
        assert!(error.starts_with("/nowhere/at/all.csv could not be written: "), "{error}");
    }
}
