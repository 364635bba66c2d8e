//! Samples CSV files to detect their dialect and infer their schema. Local files are sampled by tasks on the workers.

use serde::{Deserialize, Serialize};
use starling_macros::task;

use super::CsvTableError;

use super::options::{Compression, Format};
use super::sampler::Sampler;
use super::stray_quotes::QuotedNewlines;
use super::type_inference::ColumnContent;
use super::value_types::InferredType;
use crate::read::decompress;
use starling_bag::csv_files::FileStamp;
use starling_files::csv_parse::Dialect;

/// True if a file's name has this extension, in any case, perhaps followed by that of a compression.
pub(super) fn has_extension(name: &str, extension: &str) -> bool {
    let name = match Compression::of_name(name) {
        Compression::None => name,
        _ => name.rsplit_once('.').map_or(name, |(name, _)| name),
    };
    let end = name.len().checked_sub(extension.len()).and_then(|start| name.get(start..));
    end.is_some_and(|end| end.eq_ignore_ascii_case(extension))
}

/// The result of sampling a file. The type's name is part of the id of [`fn@sample_file`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sample {
    /// The syntax of the file.
    pub(super) dialect: Dialect,
    /// The offset of the first record after the header, or of the preceding line end, if the file is in UTF-8.
    pub(super) data_start: u64,
    /// The names and types of the columns. If there is no header, the names are numbered.
    pub(super) columns: Vec<(String, InferredType)>,
    /// The indices of the columns with decimal commas.
    pub(super) commas: Vec<usize>,
    /// True if all records were sampled.
    pub(super) is_whole: bool,
    /// Warnings, each with the name of its column, or an empty name if it concerns the whole file.
    pub(super) notes: Vec<(String, String)>,
    /// Skipped, because the output of [`fn@sample_file`] is encoded without it.
    #[serde(skip)]
    pub(super) findings: Findings,
}

/// The part of a sample that decides which misreadings of the file are refused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Findings {
    /// The content of each column. Empty if a worker of 0.5.0 has sampled the file.
    pub(super) contents: Vec<ColumnContent>,
    pub(super) newlines: QuotedNewlines,
    /// True if `contents` covers all records of the file.
    pub(super) is_complete: bool,
}

/// Files of up to this size are read whole.
const WHOLE_BYTES_MAX: u64 = 16 << 20;

/// Samples the first `records` records of a file, then the rest of a small file, or probes throughout a large one.
#[task(crate = starling_runtime, json = false, module = "starling_frame::csv::tasks")]
pub(super) fn inspect_file(
    file: &FileStamp,
    format: &Format,
    compression: Compression,
    records: usize,
) -> Result<(Sample, Findings), CsvTableError> {
    let input = decompress::decompress_reader(compression.file_type(), &file.path, file.open(0, file.len)?);
    let input = input.map_err(|source| CsvTableError::Store { url: file.path.clone(), source })?;
    let is_small = file.len <= WHOLE_BYTES_MAX;
    let late_records = if records > 0 && is_small { usize::MAX } else { 0 };
    let mut sampler = Sampler::read(input, &file.path, format, records, late_records)?;
    if !is_small && compression.is_none() && sampler.can_probe() {
        sampler.probe(file)?;
    }
    let mut sample = sampler.finish();
    let findings = std::mem::take(&mut sample.findings);
    Ok((sample, findings))
}

/// [`fn@inspect_file`] for scans that may run on workers of 0.5.0, and for strict tables, which need no findings. Null
/// markers make a column text, and merged rows give a warning.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::csv::tasks")]
pub(super) fn sample_file(
    file: &FileStamp,
    format: &Format,
    compression: Compression,
    records: usize,
) -> Result<Sample, CsvTableError> {
    let format = Format { has_old_nodes: true, ..format.clone() };
    let (mut sample, findings) = inspect_file(file, &format, compression, records)?;
    if let QuotedNewlines::MergedRows(line) = findings.newlines {
        let note = format!("{}, line {line}: a quote joins lines that look like rows into one field", file.path);
        sample.notes.push((String::new(), note));
    }
    Ok(sample)
}
