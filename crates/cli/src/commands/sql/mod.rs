//! `node sql`, which runs SQL on a cluster or on workers inside this process. The statements come from the command
//! line, a file, standard input or a shell.

use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use datafusion::sql::parser::{DFParser, Statement as ParsedStatement};
use datafusion::sql::sqlparser::ast::Statement as SqlStatement;
use futures::StreamExt;
use starling_actors::{Cluster, LocalOptions};
use starling_frame::{FrameError, FrameExt, Frames, OnBadRow, TableError, TableFormat, escape_formulas};
use starling_runtime::deep::on_deep_stack;

use crate::cluster::connect;
use crate::cluster::connection::ConnectionOptions;
use crate::config::file::ConfigFile;
use crate::error::CliError;
use crate::output::print::eprint_line;
use crate::process::runtime::{io_threads, start_runtime};

mod complete;
mod diagnostic;
mod names;
mod output;
mod progress;
mod shell;
mod statements;
mod tables;

use diagnostic::SqlDiagnostic;
use names::SessionNames;
use output::{OutputError, OutputFile, RowFormat, RowTarget, RowWriter};
use progress::ProgressLine;
use statements::{StatementText, split};
use tables::{NamedTable, TableArgError, apply_options, parse_tables};

/// The default number of rows that the shell displays.
const INTERACTIVE_ROW_LIMIT: usize = 100;
/// The number of workers of an embedded cluster.
const DEFAULT_WORKERS: usize = 2;

/// The options of `node sql`.
#[derive(Debug, Args)]
pub(crate) struct SqlOptions {
    /// The statements, separated by semicolons. Without a query or --file, the statements are read from standard input,
    /// or from an interactive shell if standard input is a terminal.
    #[arg(value_name = "QUERY", conflicts_with = "file")]
    query: Option<String>,

    /// Read the statements from this file.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Make tables of files: posts=posts.csv, logs='logs/*.json.gz', events=s3://bucket/events/. May be repeated. The
    /// files' extensions set the format: .csv .tsv .json .jsonl .ndjson .parquet .avro .arrow .feather, the text
    /// formats also with .gz .zst .bz2 .xz.
    #[arg(long = "table", value_name = "NAME=PATH[,NAME=PATH...]")]
    tables: Vec<String>,

    /// Read the files of all tables in this format, whatever their names are.
    #[arg(long, value_enum)]
    format: Option<FormatArg>,

    /// Set how files are read: --option delimiter=';' for all tables, --option posts.delimiter=';' for one. May be
    /// repeated. CSV has delimiter, has_header=false, encoding, quote, escape, comment, nulls=N/A,- (strings that mean
    /// NULL), types (of some columns), decimal and thousands (the separators of numbers), union_by_name,
    /// allow_merged_rows and truncated_rows=true. CSV and JSON have on_bad_row=skip, schema_infer_max_rec and
    /// compression. JSON has newline_delimited. Folders have ignore_other_extensions=true. With on_bad_file=skip,
    /// corrupt and truncated files of any format are left out. CREATE EXTERNAL TABLE takes the same names in OPTIONS
    /// (delimiter ';').
    #[arg(long = "option", value_name = "[TABLE.]NAME=VALUE", requires = "tables")]
    table_options: Vec<String>,

    /// Choose what happens at a row of CSV or JSON that is broken or does not fit its table.
    #[arg(long, value_enum, default_value = "error")]
    on_bad_row: OnBadRowArg,

    #[command(flatten)]
    connection: ConnectionOptions,

    /// Run on this number of workers inside this process, which share its cores. Without --join the default is 2.
    #[arg(long, value_name = "N", conflicts_with = "join")]
    workers: Option<usize>,

    /// The format of the rows. The default follows from the extension of --output-file, or else a table.
    #[arg(long, value_enum)]
    output: Option<RowFormat>,

    /// Write the rows to this file instead of standard output. The file appears once all rows are in it.
    #[arg(long, value_name = "FILE")]
    output_file: Option<PathBuf>,

    /// Put ' before strings in CSV that a spreadsheet would take for formulas, such as =1+1.
    #[arg(long)]
    escape_formulas: bool,

    /// Show at most this number of rows of a table and count the others; 0 for all. The default is 100 in a shell, and
    /// all rows elsewhere.
    #[arg(long, value_name = "N")]
    limit_shown: Option<usize>,

    /// Print the number of rows and the seconds of each statement.
    #[arg(long)]
    timing: bool,

    /// Print only rows and errors.
    #[arg(long)]
    quiet: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FormatArg {
    Csv,
    Tsv,
    Json,
    Parquet,
    Avro,
    Arrow,
}

impl From<FormatArg> for TableFormat {
    fn from(format: FormatArg) -> TableFormat {
        match format {
            FormatArg::Csv => TableFormat::Csv,
            FormatArg::Tsv => TableFormat::Tsv,
            FormatArg::Json => TableFormat::Json,
            FormatArg::Parquet => TableFormat::Parquet,
            FormatArg::Avro => TableFormat::Avro,
            FormatArg::Arrow => TableFormat::Arrow,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OnBadRowArg {
    /// Fail with the row's location.
    Error,
    /// Leave the row out, and print how many rows were left out.
    Skip,
}

impl From<OnBadRowArg> for OnBadRow {
    fn from(on_bad_row: OnBadRowArg) -> OnBadRow {
        match on_bad_row {
            OnBadRowArg::Error => OnBadRow::Fail,
            OnBadRowArg::Skip => OnBadRow::Skip,
        }
    }
}

/// An error that ends `node sql` or a statement.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SqlError {
    #[error(transparent)]
    TableArg(#[from] TableArgError),
    #[error("table {name}: {source}")]
    Table { name: String, source: FrameError },
    #[error("--workers 0 would run nothing: use at least 1")]
    NoWorkers,
    #[error("parquet cannot go to standard output: pass --output-file FILE.parquet")]
    ParquetToStandardOutput,
    #[error("--escape-formulas is for CSV: pass --output csv, or --output-file FILE.csv")]
    FormulasWithoutCsv,
    #[error("--output-file needs statements: give a query, or --file QUERIES.sql")]
    ShellToFile,
    #[error("--output-file takes the rows of exactly one statement, and {0} of these statements return rows")]
    AmbiguousOutput(usize),
    #[error("there is no statement in {0}")]
    NoStatement(String),
    #[error("{path} could not be read: {source}")]
    Read { path: String, source: std::io::Error },
    #[error(transparent)]
    Query(#[from] Box<SqlDiagnostic>),
    #[error(transparent)]
    Output(#[from] OutputError),
    #[error("interrupted: the query was cancelled")]
    Interrupted,
    #[error("the terminal could not be read: {0}")]
    Terminal(#[from] rustyline::error::ReadlineError),
}

impl From<SqlError> for CliError {
    fn from(error: SqlError) -> CliError {
        CliError::Command { is_usage: error.is_usage(), source: Box::new(error) }
    }
}

impl SqlError {
    /// True for usage errors, after which nothing was run.
    pub(crate) fn is_usage(&self) -> bool {
        match self {
            SqlError::TableArg(_)
            | SqlError::NoWorkers
            | SqlError::ParquetToStandardOutput
            | SqlError::FormulasWithoutCsv
            | SqlError::ShellToFile
            | SqlError::AmbiguousOutput(_)
            | SqlError::NoStatement(_) => true,
            SqlError::Table { source: FrameError::Table(error), .. } => !matches!(error, TableError::Read(_)),
            SqlError::Table { .. }
            | SqlError::Read { .. }
            | SqlError::Query(_)
            | SqlError::Output(_)
            | SqlError::Interrupted
            | SqlError::Terminal(_) => false,
        }
    }
}

/// Runs `node sql`.
pub(crate) fn sql(options: &SqlOptions) -> Result<(), CliError> {
    let mut tables = parse_tables(&options.tables).map_err(SqlError::from)?;
    apply_options(&mut tables, &options.table_options).map_err(SqlError::from)?;
    let input = options.input()?;
    let file = options.connection.config_file()?;
    let runtime = start_runtime(runtime_threads())?;
    let outcome = runtime.block_on(Box::pin(SqlSession::start(options, &file, &tables))).and_then(|mut session| {
        let outcome = match input {
            SqlInput::Shell => shell::run(&runtime, &mut session),
            SqlInput::Statements { statements, output_index } => runtime.block_on(Box::pin(async {
                for (index, statement) in statements.iter().enumerate() {
                    let file = options.output_file.as_deref().filter(|_| output_index == Some(index));
                    session.run_or_cancel(statement, file).await?;
                }
                Ok(())
            })),
        };
        runtime.block_on(session.cluster.shutdown());
        match outcome {
            // The reader of the rows has closed the pipe.
            Err(SqlError::Output(error)) if error.is_closed_pipe() => Ok(()),
            outcome => Ok(outcome?),
        }
    });
    // Tasks may still run. The command does not wait for them.
    runtime.shutdown_background();
    outcome
}

/// At least two threads: the client plans queries and writes rows while the embedded nodes exchange messages.
fn runtime_threads() -> usize {
    io_threads().max(2)
}

/// The source of the statements.
#[derive(Debug, PartialEq, Eq)]
enum SqlInput {
    Shell,
    Statements {
        statements: Vec<StatementText>,
        /// The index of the statement whose rows go to `--output-file`.
        output_index: Option<usize>,
    },
}

impl SqlOptions {
    fn input(&self) -> Result<SqlInput, SqlError> {
        if self.workers == Some(0) {
            return Err(SqlError::NoWorkers);
        }
        if self.output() == RowFormat::Parquet && self.output_file.is_none() {
            return Err(SqlError::ParquetToStandardOutput);
        }
        if self.escape_formulas && self.output() != RowFormat::Csv {
            return Err(SqlError::FormulasWithoutCsv);
        }
        let (text, from) = match (&self.query, &self.file) {
            (Some(query), _) => (query.clone(), "the query".to_owned()),
            (None, Some(path)) => {
                let path_text = path.display().to_string();
                let text = std::fs::read_to_string(path);
                (text.map_err(|source| SqlError::Read { path: path_text.clone(), source })?, path_text)
            }
            (None, None) if std::io::stdin().is_terminal() && self.output_file.is_some() => {
                return Err(SqlError::ShellToFile);
            }
            (None, None) if std::io::stdin().is_terminal() => return Ok(SqlInput::Shell),
            (None, None) => {
                let (mut text, path) = (String::new(), "standard input".to_owned());
                let read = std::io::stdin().read_to_string(&mut text);
                read.map_err(|source| SqlError::Read { path: path.clone(), source })?;
                (text, path)
            }
        };
        let statements = split(&text).all();
        if statements.is_empty() {
            return Err(SqlError::NoStatement(from));
        }
        let output_index = if self.output_file.is_some() { Some(only_statement_with_rows(&statements)?) } else { None };
        Ok(SqlInput::Statements { statements, output_index })
    }

    fn output(&self) -> RowFormat {
        self.output.or_else(|| RowFormat::of_file(self.output_file.as_deref()?)).unwrap_or(RowFormat::Table)
    }
}

/// The index of the only statement that returns rows.
fn only_statement_with_rows(statements: &[StatementText]) -> Result<usize, SqlError> {
    let mut indices = Vec::new();
    for (index, statement) in statements.iter().enumerate() {
        match on_deep_stack(statement.text.len() as u64, || returns_rows(&statement.text)) {
            Some(true) => indices.push(index),
            Some(false) => {}
            // A statement that cannot be parsed fails when it is run. A `SET` before it may change the dialect.
            None => return Ok(statements.len() - 1),
        }
    }
    match indices[..] {
        [index] => Ok(index),
        _ => Err(SqlError::AmbiguousOutput(indices.len())),
    }
}

/// True if the statement returns rows that the user has asked for. `None` if it cannot be parsed.
fn returns_rows(text: &str) -> Option<bool> {
    Some(match &*DFParser::parse_sql(text).ok()?.into_iter().collect::<Vec<_>>() {
        [ParsedStatement::Explain(_)] => true,
        [ParsedStatement::Statement(statement)] => matches!(
            statement.as_ref(),
            SqlStatement::Query(_)
                | SqlStatement::Explain { .. }
                | SqlStatement::ExplainTable { .. }
                | SqlStatement::ShowTables { .. }
                | SqlStatement::ShowColumns { .. }
                | SqlStatement::ShowFunctions { .. }
                | SqlStatement::ShowVariable { .. }
        ),
        _ => false,
    })
}

/// A client with its tables and the settings for its output.
struct SqlSession {
    cluster: Cluster,
    frames: Frames,
    output: RowFormat,
    escape_formulas: bool,
    /// The value of `--limit-shown`.
    limit_shown: Option<usize>,
    is_interactive: bool,
    timing: bool,
    quiet: bool,
}

/// The number of rows and the duration of a statement that has ended.
#[derive(Clone, Copy, Debug)]
struct StatementTiming {
    /// `None` for a statement that returns no rows.
    rows: Option<u64>,
    elapsed: Duration,
}

impl SqlSession {
    async fn start(options: &SqlOptions, file: &ConfigFile, tables: &[NamedTable]) -> Result<SqlSession, CliError> {
        let is_embedded = options.workers.is_some() || options.connection.join_target(file)?.is_none();
        let cluster = if is_embedded {
            Cluster::local_with(LocalOptions::new(options.workers.unwrap_or(DEFAULT_WORKERS))).await?
        } else {
            connect::connect(&options.connection).await?
        };
        let session = SqlSession {
            frames: cluster.frames(),
            cluster,
            output: options.output(),
            escape_formulas: options.escape_formulas,
            limit_shown: options.limit_shown,
            is_interactive: false,
            timing: options.timing,
            quiet: options.quiet,
        };
        match session.prepare(options, tables).await {
            Ok(()) => Ok(session),
            Err(error) => {
                session.cluster.shutdown().await;
                Err(error.into())
            }
        }
    }

    async fn prepare(&self, options: &SqlOptions, tables: &[NamedTable]) -> Result<(), SqlError> {
        {
            let state = self.frames.context().state_ref();
            let mut state = state.write();
            let config = state.config_mut().options_mut();
            // Spans locate errors in the statement. SHOW and DESCRIBE read the information schema.
            config.sql_parser.collect_spans = true;
            config.catalog.information_schema = true;
        }
        for table in tables {
            let source = table.source(options.format.map(TableFormat::from), options.on_bad_row.into());
            let registered = self.frames.register(&table.name, source).await;
            registered.map_err(|source| SqlError::Table { name: table.name.clone(), source })?;
        }
        Ok(())
    }

    /// Runs a statement to completion. Ctrl-C cancels it.
    async fn run_or_cancel(&self, statement: &StatementText, file: Option<&Path>) -> Result<(), SqlError> {
        let started = Instant::now();
        let outcome = tokio::select! {
            outcome = self.run(statement, file) => outcome,
            // If the handler cannot be installed, Ctrl-C ends the process as usual.
            Ok(()) = tokio::signal::ctrl_c() => Err(SqlError::Interrupted),
        };
        if matches!(outcome, Err(SqlError::Interrupted)) {
            self.cluster.cancel_all();
        }
        let rows = outcome?;
        if self.timing && !self.quiet {
            eprint_line(format_args!("{}", StatementTiming { rows, elapsed: started.elapsed() }));
        }
        Ok(())
    }

    /// Runs a statement. Returns the number of its rows, or `None` if it returns none.
    async fn run(&self, statement: &StatementText, file: Option<&Path>) -> Result<Option<u64>, SqlError> {
        let mut progress = ProgressLine::start(&self.frames, !self.quiet);
        // A file that cannot be written is an error before the query runs, not after.
        let file = file.map(OutputFile::create).transpose()?;
        let frame = match self.frames.sql(&statement.text).await {
            Ok(frame) => frame,
            Err(error) => return Err(self.diagnose(error, statement).await),
        };
        if frame.schema().fields().is_empty() {
            // Statements such as `CREATE VIEW` have no columns.
            let done = frame.collect().await;
            return match done {
                Ok(_) => Ok(None),
                Err(error) => Err(self.diagnose(error.into(), statement).await),
            };
        }
        let frame =
            if self.escape_formulas && self.output == RowFormat::Csv { escape_formulas(frame) } else { Ok(frame) };
        let mut batches = match Box::pin(async { frame?.execute_stream().await }).await {
            Ok(batches) => batches,
            Err(error) => return Err(self.diagnose(error.into(), statement).await),
        };
        let target = file.map_or_else(RowTarget::stdout, RowTarget::File);
        let is_streamed = self.output != RowFormat::Table;
        let mut writer = RowWriter::new(self.output, target, batches.schema(), self.limit())?;
        while let Some(batch) = batches.next().await {
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => return Err(self.diagnose(error.into(), statement).await),
            };
            if is_streamed {
                progress.end();
            }
            writer.write(&batch)?;
        }
        progress.end();
        Ok(Some(writer.finish()?))
    }

    fn limit(&self) -> Option<usize> {
        let default = if self.is_interactive { INTERACTIVE_ROW_LIMIT } else { 0 };
        Some(self.limit_shown.unwrap_or(default)).filter(|limit| *limit > 0)
    }

    async fn diagnose(&self, error: FrameError, statement: &StatementText) -> SqlError {
        let names = SessionNames::of(&self.frames).await;
        SqlError::Query(Box::new(SqlDiagnostic::of(error, statement, &names)))
    }
}

impl std::fmt::Display for StatementTiming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = self.elapsed.as_secs_f64();
        match self.rows {
            Some(1) => write!(f, "1 row in {seconds:.3} s"),
            Some(rows) => write!(f, "{rows} rows in {seconds:.3} s"),
            None => write!(f, "done in {seconds:.3} s"),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::arguments::{Cli, NodeCommand};

    fn options(args: &[&str]) -> SqlOptions {
        let args = ["node", "sql"].into_iter().chain(args.iter().copied());
        match Cli::try_parse_from(args).unwrap().command {
            Some(NodeCommand::Sql(options)) => *options,
            other => panic!("{other:?}"),
        }
    }

    fn output_index(query: &str) -> Result<Option<usize>, SqlError> {
        match options(&[query, "--output-file", "rows.csv"]).input()? {
            SqlInput::Statements { output_index, .. } => Ok(output_index),
            SqlInput::Shell => panic!("expected statements, got the shell"),
        }
    }

    #[test]
    fn the_query_may_be_an_argument_or_a_file() {
        let SqlInput::Statements { statements, output_index } = options(&["SELECT 1; SELECT 2"]).input().unwrap()
        else {
            panic!("expected statements, got the shell")
        };
        assert_eq!((statements.len(), output_index), (2, None));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("queries.sql");
        let path = path.to_str().unwrap();
        std::fs::write(path, "-- nothing\n").unwrap();
        assert!(matches!(options(&["--file", path]).input(), Err(SqlError::NoStatement(from)) if from == path));
        std::fs::write(path, "SELECT\n3;").unwrap();
        assert!(matches!(options(&["--file", path]).input(), Ok(SqlInput::Statements { .. })));
        let missing = options(&["--file", "/nowhere"]).input().unwrap_err();
        assert!(missing.to_string().starts_with("/nowhere could not be read: "), "{missing}");
        assert!(Cli::try_parse_from(["node", "sql", "SELECT 1", "--file", path]).is_err());
        assert!(Cli::try_parse_from(["node", "sql", "SELECT 1", "--join", "10.0.0.1", "--workers", "2"]).is_err());
    }

    #[test]
    fn the_output_format_is_inferred_from_the_extension_unless_given() {
        assert_eq!(options(&["x"]).output(), RowFormat::Table);
        assert_eq!(options(&["x", "--output-file", "a/b.parquet"]).output(), RowFormat::Parquet);
        assert_eq!(options(&["x", "--output-file", "b.jsonl"]).output(), RowFormat::Json);
        assert_eq!(options(&["x", "--output-file", "b.csv", "--output", "json"]).output(), RowFormat::Json);
        let refused = options(&["SELECT 1", "--output", "parquet"]).input().unwrap_err();
        assert!(matches!(refused, SqlError::ParquetToStandardOutput) && refused.is_usage());
    }

    #[test]
    fn one_statement_gives_the_rows_of_a_file() {
        assert_eq!(output_index("SELECT 1").unwrap(), Some(0));
        assert_eq!(output_index("CREATE VIEW v AS SELECT 1; SELECT * FROM v; DROP VIEW v").unwrap(), Some(1));
        assert_eq!(output_index("EXPLAIN SELECT 1").unwrap(), Some(0));
        assert!(matches!(output_index("SELECT 1; SELECT 2"), Err(SqlError::AmbiguousOutput(2))));
        assert!(matches!(output_index("CREATE VIEW v AS SELECT 1"), Err(SqlError::AmbiguousOutput(0))));
        assert_eq!(
            output_index("SELECT 1; SELEC 2").unwrap(),
            Some(1),
            "the parse error is reported when the statement runs"
        );
    }

    #[test]
    fn zero_workers_is_a_usage_error() {
        let error = options(&["SELECT 1", "--workers", "0"]).input().unwrap_err();
        assert!(error.is_usage());
        assert_eq!(error.to_string(), "--workers 0 would run nothing: use at least 1");
    }

    #[test]
    fn timing_shows_rows_and_seconds() {
        let message = |rows| StatementTiming { rows, elapsed: Duration::from_millis(1_500) }.to_string();
        assert_eq!(message(Some(3)), "3 rows in 1.500 s");
        assert_eq!(message(Some(1)), "1 row in 1.500 s");
        assert_eq!(message(None), "done in 1.500 s");
    }
}
