//! The main job: a cluster computes a report on a file of Stack Overflow posts.
//!
//! ```text
//! cargo run --release --example stackoverflow
//! cargo run --release --example stackoverflow -- --input 'dump/posts-*.csv' --output json
//! cargo run --release --example stackoverflow -- --input Posts.xml
//! cargo run --release --example stackoverflow -- --join 10.12.0.10:8786 --input /shared/posts.csv
//! ```
//!
//! Without `--join` the program starts a cluster in its own process: a scheduler node and worker nodes on a real mesh
//! over loopback. Without `--input` it first generates a file and names it. The queries are in
//! `starling::stackexchange`. The module `forms` prepares posts in other formats for them, such as the dump's
//! `Posts.xml`.

mod copy;
mod forms;

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use starling::stackexchange::{GenerateOptions, Report, ReportOptions, cached_posts};
use starling::{Cluster, ConnectOptions};

#[global_allocator]
static ALLOCATOR: starling::MiMalloc = starling::MiMalloc;

/// Reports on Stack Overflow posts: by type, tags, months, answerers, and the time to the accepted answer.
#[derive(Parser)]
#[command(name = "stackoverflow")]
struct Args {
    /// The posts: a path, or a quoted pattern such as 'posts-*.csv'. Plain CSV, CSV of the Data Explorer, or Posts.xml
    /// of a dump, each also compressed as .gz. By default a file like Stack Overflow's is generated
    #[arg(long, value_name = "PATH")]
    input: Option<String>,
    /// The format of the report
    #[arg(long, value_enum, default_value = "table")]
    output: Output,
    /// Use the running cluster of the node at this address, such as 10.12.0.10:8786
    #[arg(long, value_name = "ADDR")]
    join: Option<String>,
    /// The file with the cluster's secret, if it is neither in STARLING_SECRET nor in the default place
    #[arg(long, value_name = "FILE", requires = "join", conflicts_with = "insecure")]
    secret_file: Option<PathBuf>,
    /// Join a cluster without a secret
    #[arg(long, requires = "join")]
    insecure: bool,
    /// The number of worker nodes in the embedded cluster
    #[arg(long, default_value = "2", value_parser = clap::value_parser!(u16).range(1..=64), conflicts_with = "join")]
    workers: u16,
    /// The size of the blocks that are read in parallel, in bytes, or with K, M or G for 1024, 1024^2 or 1024^3 bytes
    #[arg(long, value_name = "SIZE", default_value = "16M", value_parser = parse_block_size)]
    block_size: u64,
    /// The size of the generated file, in bytes, or with K, M or G for 10^3, 10^6 or 10^9 bytes
    #[arg(long, value_name = "SIZE", default_value = "200M", value_parser = parse_file_size, conflicts_with = "input")]
    size: u64,
    /// The seed of the generated file
    #[arg(long, default_value = "1", conflicts_with = "input")]
    seed: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Output {
    /// Tables for people
    Table,
    /// One JSON object
    Json,
}

fn parse_size(text: &str, thousand: u64) -> Option<u64> {
    let text = text.trim_end_matches("iB").trim_end_matches('B');
    let (digits, power) = match text.as_bytes().last()? {
        b'K' | b'k' => (&text[..text.len() - 1], 1),
        b'M' => (&text[..text.len() - 1], 2),
        b'G' => (&text[..text.len() - 1], 3),
        _ => (text, 0),
    };
    digits.parse::<u64>().ok()?.checked_mul(thousand.pow(power))
}

fn parse_block_size(text: &str) -> Result<u64, String> {
    match parse_size(text, 1024) {
        Some(size) if size >= 1024 => Ok(size),
        _ => Err("give a size of at least 1K, such as 64K, 16M or 1G".into()),
    }
}

fn parse_file_size(text: &str) -> Result<u64, String> {
    parse_size(text, 1000).ok_or_else(|| "give a size such as 200M or 1G".into())
}

fn main() -> ExitCode {
    let args = Args::parse();
    match run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[tokio::main]
async fn run(args: Args) -> Result<()> {
    let input = match args.input {
        Some(input) => input,
        None => make_input(args.size, args.seed)?,
    };
    let (cluster, is_embedded) = match &args.join {
        Some(addr) => {
            let options =
                ConnectOptions { secret_file: args.secret_file, insecure: args.insecure, ..ConnectOptions::default() };
            (Cluster::connect_with(addr, options).await?, false)
        }
        None => (Cluster::local(args.workers.into()).await?, true),
    };
    let kind = if is_embedded { "embedded" } else { "joined" };
    eprintln!("{kind} cluster: {} workers, {} threads in total", cluster.workers(), cluster.nthreads());

    let bar = progress_bar();
    let bar_handle = bar.clone();
    let options = ReportOptions {
        block_bytes: args.block_size,
        progress: Some(Arc::new(move |query, done, total| {
            bar_handle.set_message(query);
            bar_handle.set_length(total as u64);
            bar_handle.set_position(done as u64);
        })),
        ..ReportOptions::new(input)
    };
    let outcome = forms::report_on(&cluster, &options, !is_embedded).await;
    bar.finish_and_clear();
    cluster.shutdown().await;
    let report = outcome?;

    let text = match args.output {
        Output::Json => serde_json::to_string_pretty(&report)? + "\n",
        Output::Table => tables(&report)?,
    };
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error).context("the report cannot be written"),
        _ => Ok(()),
    }
}

/// Generates the default input, unless it is in the user's cache already.
fn make_input(size: u64, seed: u64) -> Result<String> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
    let directory = cache.filter(|path| path.is_absolute()).unwrap_or_else(std::env::temp_dir).join("starling");
    let started = Instant::now();
    let (path, is_new) =
        cached_posts(&directory, &GenerateOptions { size, seed, clean: false }).with_context(|| {
            format!("cannot generate posts in {}; free some space, or name a file with --input", directory.display())
        })?;
    let path = path.display().to_string();
    if is_new {
        let seconds = started.elapsed().as_secs_f64();
        eprintln!("no --input: made Stack Overflow-like posts, seed {seed}, in {path} ({seconds:.1} s)");
    } else {
        eprintln!("no --input: using the Stack Overflow-like posts, seed {seed}, made before in {path}");
    }
    Ok(path)
}

fn progress_bar() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(0);
    if let Ok(style) = ProgressStyle::with_template("{msg:>24} {wide_bar} {pos}/{len} tasks") {
        bar.set_style(style);
    }
    bar
}

fn tables(report: &Report) -> Result<String, std::fmt::Error> {
    let facts = &report.facts;
    let mut text = String::new();

    heading(&mut text, report, "posts by type")?;
    writeln!(text, "  {:<12} {:>12} {:>14} {:>12}", "type", "posts", "score sum", "mean score")?;
    for (kind, count) in &facts.by_post_type {
        let sum = facts.score_sum_by_post_type.get(kind).copied().unwrap_or(0);
        let mean = facts.mean_score_by_post_type.get(kind).copied().unwrap_or(0.0);
        writeln!(text, "  {:<12} {count:>12} {sum:>14} {mean:>12.3}", kind_name(*kind))?;
    }
    writeln!(text, "  {:<12} {:>12}", "all", facts.records)?;

    heading(&mut text, report, "top tags")?;
    for (rank, (tag, count)) in (1..).zip(&facts.top_tags) {
        writeln!(text, "  {rank:>2}. {tag:<28} {count:>9} questions")?;
    }

    heading(&mut text, report, "questions a month")?;
    let max_count = facts.questions_per_month.values().copied().max().unwrap_or(1).max(1);
    for (month, count) in &facts.questions_per_month {
        let bar = "#".repeat((count * 40).div_ceil(max_count) as usize);
        writeln!(text, "  {month} {count:>9} {bar}")?;
    }

    heading(&mut text, report, "top answerers")?;
    for (rank, (owner, count)) in (1..).zip(&facts.top_answerers) {
        writeln!(text, "  {rank:>2}. user {owner:<23} {count:>9} answers")?;
    }

    heading(&mut text, report, "time to accepted answer")?;
    match facts.mean_hours_to_accepted_answer {
        Some(hours) => {
            let count = facts.questions_with_accepted_answer;
            writeln!(text, "  {hours:.2} hours on average over {count} questions")?;
        }
        None => writeln!(text, "  no question has an accepted answer")?,
    }

    heading(&mut text, report, "bodies and parents")?;
    writeln!(
        text,
        "  {} bytes of bodies, {} answers with a question",
        facts.body_utf8_bytes, facts.answers_with_parent
    )?;

    writeln!(text, "\n{:<28} {:>8} {:>12}", "query", "seconds", "GB/s")?;
    for timing in &report.timings {
        writeln!(text, "  {:<26} {:>8.3} {:>12.2}", timing.query, timing.seconds, timing.bytes_per_second / 1e9)?;
    }
    let seconds: f64 = report.timings.iter().map(|timing| timing.seconds).sum();
    writeln!(text, "  {:<26} {seconds:>8.3}   {:.1} MB of input", "all", report.input_bytes as f64 / 1e6)?;
    Ok(text)
}

fn heading(text: &mut String, report: &Report, query: &str) -> std::fmt::Result {
    let timing = report.timings.iter().find(|timing| timing.query == query);
    let (seconds, rate) = timing.map_or((0.0, 0.0), |timing| (timing.seconds, timing.bytes_per_second / 1e9));
    writeln!(text, "\n{query}  ({seconds:.3} s, {rate:.2} GB/s)")
}

fn kind_name(kind: u32) -> String {
    let name = match kind {
        1 => "question",
        2 => "answer",
        3 => "old wiki",
        4 => "tag excerpt",
        5 => "tag wiki",
        6 => "nomination",
        7 => "wiki notice",
        8 => "privilege",
        _ => return kind.to_string(),
    };
    format!("{kind} {name}")
}
