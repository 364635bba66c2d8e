//! `node put`, `node get` and `node data`, for files and data sets on the nodes of a running cluster.

mod sets;

use std::path::PathBuf;

use clap::Args;
use starling_files::{self, CopyProgress, Listing, MeshFile, Targets};

use crate::cluster::connect::{connect, resolve_connection};
use crate::cluster::connection::{ConnectionOptions, is_viewer};
use crate::cluster::scheduler_file;
use crate::cluster::status::has_leader;
use crate::config::parse::{parse_addrs, parse_targets};
use crate::error::CliError;
use crate::output::print::{eprint_line, print, print_text};
use crate::output::progress;
use crate::process::runtime::block_on;
use crate::text::table_format::ListFormat;

/// The options of `node put`.
#[derive(Debug, Args)]
pub(crate) struct PutFileOptions {
    /// The file to copy.
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// The nodes to copy the file to: `all` workers, a number of them, or a list of names or id prefixes,
    /// separated by commas.
    #[arg(long, value_name = "all|N|NODE,..", value_parser = parse_targets)]
    to: Targets,

    /// The absolute path of the copy on the nodes. The default is the path of FILE on this machine.
    #[arg(long = "as", value_name = "PATH")]
    path: Option<String>,

    /// Overwrite a different file that has the same path.
    #[arg(long)]
    force: bool,

    /// Create the directories that a node lacks.
    #[arg(long)]
    make_directories: bool,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// The options of `node get`.
#[derive(Debug, Args)]
pub(crate) struct GetFileOptions {
    /// The file's path on the nodes, such as /data/posts.csv. To choose a node, prefix the path with its name or id
    /// prefix and a colon: worker-1:/data/posts.csv.
    #[arg(value_name = "[NODE:]PATH")]
    from: String,

    /// The file or directory to write to. The default is a file of the same name in the working directory.
    #[arg(value_name = "LOCAL")]
    to: Option<PathBuf>,

    /// Overwrite a different file that has the same path.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// The options of `node data`.
#[derive(Debug, Args)]
pub(crate) struct DataOptions {
    /// A file, a directory with everything below it, or a pattern such as '/data/*.csv'. Without a pattern, the command
    /// lists the datasets, and the files that the nodes have under the path of the current working directory.
    #[arg(value_name = "PATTERN")]
    pattern: Option<String>,

    /// List only datasets, with the size of each partition and the nodes that hold it. The list includes results of
    /// detached jobs and outputs that clients hold. This option works even while the cluster has no leader.
    #[arg(long, conflicts_with = "pattern")]
    sets: bool,

    /// Print datasets as a table, or as one JSON object per line.
    #[arg(long, value_enum, default_value_t, requires = "sets")]
    output: ListFormat,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// Runs `node put`.
pub(crate) fn put(options: &PutFileOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(&options.connection).await?;
        let put = starling_files::PutOptions {
            path: options.path.clone(),
            force: options.force,
            make_directories: options.make_directories,
        };
        let copy_progress = CopyProgress::default();
        let copying = starling_files::put_counted(&cluster, &options.file, &options.to, &put, &copy_progress);
        let put = progress::track_copy(&copy_progress, copying).await;
        cluster.shutdown().await;
        let put = put?;
        let mut parts = Vec::new();
        if !put.copied.is_empty() {
            parts.push(format!("copied to {}", put.copied.join(", ")));
        }
        if !put.had.is_empty() {
            parts.push(format!("already present on {}", put.had.join(", ")));
        }
        print(format_args!("{} ({} bytes): {}", put.path, put.size, parts.join("; ")))
    })
}

/// Runs `node get`.
pub(crate) fn get(options: &GetFileOptions) -> Result<(), CliError> {
    block_on(async {
        let cluster = connect(&options.connection).await?;
        let (node, path) = split_node(&options.from);
        let get =
            starling_files::GetOptions { node: node.map(str::to_owned), to: options.to.clone(), force: options.force };
        let copy_progress = CopyProgress::default();
        let download =
            progress::track_copy(&copy_progress, starling_files::get_counted(&cluster, path, &get, &copy_progress))
                .await;
        cluster.shutdown().await;
        let download = download?;
        print(format_args!("{} ({} bytes): copied from {}", download.path.display(), download.size, download.from))
    })
}

/// Splits `NODE:PATH`. A colon after a slash is part of the path.
fn split_node(text: &str) -> (Option<&str>, &str) {
    match text.split_once(':') {
        Some((node, path)) if !node.is_empty() && !node.contains('/') => (Some(node), path),
        _ => (None, text),
    }
}

/// Runs `node data`.
pub(crate) fn data(options: &DataOptions) -> Result<(), CliError> {
    block_on(async {
        if let Some(pattern) = &options.pattern {
            return files(options, pattern, false).await;
        }
        let (addrs, connect_options) = resolve_connection(&options.connection, scheduler_file::WAIT_TIMEOUT).await?;
        // Validate the addresses before connecting.
        parse_addrs(&addrs)?;
        let report = sets::query_first_node(&addrs, &connect_options).await?;
        if options.sets {
            return print_text(&sets::partitions(&report, options.output)?);
        }
        let has_sets = !report.sets.is_empty();
        if has_sets {
            // Scripts read the list of files on standard output.
            eprint_line(format_args!("{}", sets::summary(&report)));
        }
        if is_viewer(&connect_options) {
            eprint_line(format_args!("files are not listed for a viewer ticket, since listing them runs tasks"));
            return Ok(());
        }
        if !has_leader(&addrs, &connect_options).await? {
            eprint_line(format_args!("files are not listed while there is no leader"));
            return Ok(());
        }
        files(options, "*", has_sets).await
    })
}

/// Lists the files that match a pattern. An empty list is an error unless `allow_empty`.
async fn files(options: &DataOptions, pattern: &str, allow_empty: bool) -> Result<(), CliError> {
    let cluster = connect(&options.connection).await?;
    let listing = starling_files::list(&cluster, pattern).await;
    cluster.shutdown().await;
    let listing = listing?;
    if listing.is_nothing() && !allow_empty {
        listing.check(false)?;
    }
    let path_width = listing.files.iter().map(|file| file.path.chars().count()).max().unwrap_or(0);
    for file in &listing.files {
        let size = if file.differs() { "?".to_owned() } else { file.size().to_string() };
        print(format_args!("{:path_width$}  {size:>14}  {}", file.path, holders(&listing, file)))?;
    }
    print(format_args!("{} files on {} nodes", listing.files.len(), listing.asked.len()))
}

/// The nodes that have a file, in the shorter of two forms: `on ...` or `on all but ...`.
fn holders(listing: &Listing, file: &MeshFile) -> String {
    if file.differs() {
        return format!("differs: {}", listing.sizes_of(file));
    }
    match listing.lacking(file).count() {
        0 => "on all".to_owned(),
        lacking if lacking < file.copies.len() => format!("on all but {}", listing.name_of(listing.lacking(file))),
        _ => format!("on {}", listing.name_of(file.nodes())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_name_precedes_the_colon() {
        assert_eq!(split_node("worker-1:/data/a.csv"), (Some("worker-1"), "/data/a.csv"));
        assert_eq!(split_node("/data/a.csv"), (None, "/data/a.csv"));
        assert_eq!(split_node("/data/12:30.csv"), (None, "/data/12:30.csv"));
        assert_eq!(split_node(":/data"), (None, ":/data"));
    }
}
