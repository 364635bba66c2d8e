//! Input format detection: runs the report on any Stack Exchange format, and rejects files without posts.
//!
//! The report reads plain CSV directly. A file is inspected here only if the report rejects it, or if its extension
//! indicates compression or XML. If it holds posts, they are [converted](super::copy).

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Error, Result, anyhow, bail};
use starling::bag::{Compression, TextErrors, TextOptions};
use starling::csv::CsvOptions;
use starling::files::{self, GetOptions};
use starling::prelude::*;
use starling::stackexchange::{Report, ReportOptions, Timing, report};

use super::copy::{COPY_STEP, copy_posts};

/// The CSV columns that the report needs.
const COLUMNS: &[&str] =
    &["Id", "PostTypeId", "AcceptedAnswerId", "ParentId", "CreationDate", "Score", "Body", "OwnerUserId", "Tags"];
/// The integer columns.
const INTEGER_COLUMNS: &[&str] = &["Id", "PostTypeId", "AcceptedAnswerId", "ParentId", "Score", "OwnerUserId"];
/// The attributes of every post in a dump. Attributes without a value are missing there.
const ATTRIBUTES: &[&str] = &["Id", "PostTypeId", "CreationDate"];

/// The number of posts sampled to detect integers with a decimal point, as pandas writes them.
const SAMPLE_POSTS: usize = 1000;
/// The longest list of found columns that an error shows, in characters. The first line of a binary file is long.
const SHOWN_CHARS: usize = 300;

/// The number of workers in the local cluster that reads files fetched from a remote cluster.
const WORKERS: usize = 2;

const ERROR_HINT: &str = "give Posts.xml of a site's dump, or the CSV that the Data Explorer makes of \
                          SELECT * FROM Posts, either as it is or packed with gzip (.gz)";

/// The fields of a record by their names.
type Fields = BTreeMap<String, String>;

/// Reports on the posts at `options.input`. The nodes of a joined cluster do not have this program's tasks.
pub(crate) async fn report_on(cluster: &Cluster, options: &ReportOptions, is_joined: bool) -> Result<Report> {
    let mut csv_error = None;
    if !has_non_csv_extension(&options.input) {
        match report(cluster, options).await {
            Ok(report) => return Ok(report),
            Err(error) => csv_error = Some(root_cause(&error)),
        }
    }
    Box::pin(report_on_other_format(cluster, options, csv_error, is_joined)).await
}

/// Returns whether the file's extension indicates a format other than plain CSV.
fn has_non_csv_extension(input: &str) -> bool {
    Compression::ByName.of(input) != Compression::None || input.to_ascii_lowercase().ends_with(".xml")
}

/// The cause of an error without the task context, which means nothing to the user.
fn root_cause(error: &BagError) -> Error {
    anyhow!("{}", error.reason())
}

/// Reports on a file that is not plain CSV, or that the CSV reader rejected.
async fn report_on_other_format(
    cluster: &Cluster,
    options: &ReportOptions,
    csv_error: Option<Error>,
    is_joined: bool,
) -> Result<Report> {
    let input = options.input.as_str();
    let first = match first_line(cluster, input).await {
        Ok(Some(first)) => first,
        Ok(None) => return Err(csv_error.unwrap_or_else(|| anyhow!("{input} is empty: {ERROR_HINT}"))),
        Err(error) => return Err(csv_error.unwrap_or_else(|| root_cause(&error))),
    };
    let is_xml = first.starts_with('<');
    if is_xml {
        check_columns(input, ATTRIBUTES, &attributes(cluster, input).await?)?;
    } else {
        check_columns(input, COLUMNS, &header(&first))?;
        // The report can read these posts, so a copy would not avoid the error.
        if let Some(csv_error) = csv_error
            && !needs_conversion(cluster, input).await
        {
            return Err(csv_error);
        }
    }
    if is_joined {
        report_locally(cluster, options, is_xml).await
    } else {
        report_on_copy(cluster, options, is_xml).await
    }
}

async fn first_line(cluster: &Cluster, input: &str) -> Result<Option<String>, BagError> {
    let options = TextOptions { not_utf8: TextErrors::Lossy, ..TextOptions::default() };
    let first = Bag::read_text_with(cluster, input, options).take(1).await?;
    Ok(first.first().map(|line| line.trim_start_matches('\u{feff}').trim().to_owned()))
}

/// The column names in the first line of a CSV file.
fn header(line: &str) -> Vec<String> {
    line.split(',').map(|name| name.trim().trim_matches('"').to_owned()).collect()
}

/// The names of the first row's attributes.
async fn attributes(cluster: &Cluster, input: &str) -> Result<Vec<String>> {
    let rows: Bag<Fields> = Bag::read_xml_rows(cluster, input, TextOptions::default());
    let first = rows.take(1).await.map_err(|error| anyhow!("{}; {ERROR_HINT}", error.reason()))?;
    Ok(first.into_iter().flat_map(BTreeMap::into_keys).collect())
}

/// Fails if one of the `required` columns is missing.
fn check_columns(input: &str, required: &[&str], present: &[String]) -> Result<()> {
    let missing: Vec<&str> =
        required.iter().copied().filter(|required| !present.iter().any(|name| name.as_str() == *required)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let present: String = present.join(", ").escape_debug().take(SHOWN_CHARS).collect();
    let present = if present.is_empty() { "none" } else { present.as_str() };
    bail!("{input} lacks columns of posts: {}; it has {present}; {ERROR_HINT}", missing.join(", "))
}

/// Returns whether the first posts of a CSV file have dates or numbers in a format that the report cannot read.
async fn needs_conversion(cluster: &Cluster, input: &str) -> bool {
    let posts: Bag<Fields> = Bag::read_csv(cluster, input, CsvOptions::default());
    let Ok(posts) = posts.take(SAMPLE_POSTS).await else { return false };
    posts.iter().any(|post| {
        let has = |column: &str, mark: char| post.get(column).is_some_and(|text| text.contains(mark));
        has("CreationDate", ' ') || INTEGER_COLUMNS.iter().any(|column| has(column, '.'))
    })
}

/// Reports on the files of a cluster whose nodes lack the conversion tasks: fetches the files and reads them in an
/// in-process cluster.
async fn report_locally(cluster: &Cluster, options: &ReportOptions, is_xml: bool) -> Result<Report> {
    let directory = tempfile::tempdir().context("no temporary directory for the posts: set TMPDIR to a directory")?;
    let listing = files::list(cluster, &options.input).await?;
    listing.check(false)?;
    eprintln!("the cluster's nodes read only plain CSV, so {} is fetched and read in this process", options.input);
    let get_options = GetOptions { to: Some(directory.path().to_owned()), ..GetOptions::default() };
    for file in &listing.files {
        files::get(cluster, &file.path, &get_options).await?;
    }
    // All files are in one directory, so the last part of the pattern matches them.
    let name = options.input.rsplit('/').next().unwrap_or_default();
    let input = directory.path().join(name).display().to_string();
    let local_cluster = Cluster::local(WORKERS).await?;
    let report = report_on_copy(&local_cluster, &ReportOptions { input, ..options.clone() }, is_xml).await;
    local_cluster.shutdown().await;
    report
}

async fn report_on_copy(cluster: &Cluster, options: &ReportOptions, is_xml: bool) -> Result<Report> {
    let directory =
        tempfile::tempdir().context("no temporary directory for a copy of the posts: set TMPDIR to a directory")?;
    let started = Instant::now();
    let input_bytes: u64 = files::list(cluster, &options.input).await?.files.iter().map(|file| file.size()).sum();
    let converted = copy_posts(cluster, options, is_xml, directory.path()).await.map_err(|error| root_cause(&error))?;
    let seconds = started.elapsed().as_secs_f64();

    let options = ReportOptions { input: converted.files, ..options.clone() };
    let mut report = report(cluster, &options).await.map_err(|error| root_cause(&error))?;
    report.facts.body_utf8_bytes = converted.body_bytes;
    report.input_bytes = input_bytes;
    let bytes_per_second = if seconds > 0.0 { input_bytes as f64 / seconds } else { 0.0 };
    report.timings.insert(0, Timing { query: COPY_STEP.to_owned(), seconds, bytes_per_second });
    Ok(report)
}
