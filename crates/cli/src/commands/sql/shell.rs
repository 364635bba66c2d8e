//! The SQL shell. It reads statements and its own commands, with a history, until `\q`.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use rustyline::config::{CompletionType, Config};
use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History};
use rustyline::{EditMode, Editor};
use tokio::runtime::Runtime;

use super::complete::ShellHelper;
use super::names::{SessionNames, quote_identifier};
use super::output::RowFormat;
use super::statements::{StatementText, split};
use super::{SqlError, SqlSession};
use crate::output::print::eprint_line;

const PROMPT: &str = "sql> ";
const HISTORY_MAX: usize = 10_000;

/// The shell's own commands, each with its argument and a description.
pub(super) const COMMANDS: [(&str, &str, &str); 5] = [
    ("\\d", "[TABLE]", "the tables, or the columns of one"),
    ("\\timing", "", "turn the printing of rows and seconds on or off"),
    ("\\o", "FORMAT", "print rows as table, csv or json"),
    ("\\?", "", "this help"),
    ("\\q", "", "leave, as Ctrl-D does"),
];

/// An input: a command of the shell, or statements.
#[derive(Debug, PartialEq, Eq)]
enum ShellInput<'a> {
    Tables,
    Columns(&'a str),
    Timing,
    Format(RowFormat),
    Help,
    Quit,
    Unknown(String),
    Statements(Vec<StatementText>),
}

impl ShellInput<'_> {
    fn of(input: &str) -> ShellInput<'_> {
        let trimmed = input.trim();
        if !trimmed.starts_with('\\') {
            return ShellInput::Statements(split(input).all());
        }
        let (command, argument) = trimmed.split_once(char::is_whitespace).unwrap_or((trimmed, ""));
        let argument = argument.trim().trim_end_matches(';');
        match (command.trim_end_matches(';'), argument) {
            ("\\d", "") => ShellInput::Tables,
            ("\\d", table) => ShellInput::Columns(table),
            ("\\timing", "") => ShellInput::Timing,
            ("\\o", format) => match RowFormat::from_str(format, true) {
                Ok(RowFormat::Parquet) | Err(_) => ShellInput::Unknown("\\o takes table, csv or json".to_owned()),
                Ok(output) => ShellInput::Format(output),
            },
            ("\\?", "") => ShellInput::Help,
            ("\\q", "") => ShellInput::Quit,
            (command, _) => ShellInput::Unknown(format!(
                "{command} is not a command of this shell, or takes no argument; \\? lists the commands"
            )),
        }
    }
}

/// Reads and runs inputs until the user leaves.
pub(super) fn run(runtime: &Runtime, session: &mut SqlSession) -> Result<(), SqlError> {
    session.is_interactive = true;
    session.timing = true;
    let history = history_path();
    let mut editor = editor(history.as_deref())?;
    if !session.quiet {
        let (workers, threads) = (session.cluster.workers(), session.cluster.nthreads());
        eprint_line(format_args!("{workers} workers, {threads} threads; end statements with ; and see \\? for more"));
    }
    loop {
        let names = runtime.block_on(SessionNames::of(&session.frames));
        if let Some(helper) = editor.helper_mut() {
            helper.names = names;
        }
        let input = match editor.readline(PROMPT) {
            Ok(input) => input,
            // Ctrl-C drops the input, and the shell continues.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        if input.trim().is_empty() {
            continue;
        }
        add_to_history(editor.history_mut(), &input)?;
        if let Some(path) = &history
            && let Err(error) = editor.append_history(path)
        {
            tracing::warn!(path = %path.display(), %error, "the history could not be saved");
        }
        if !handle_input(runtime, session, &input) {
            return Ok(());
        }
    }
}

/// Runs an input. Returns false if it ends the shell.
fn handle_input(runtime: &Runtime, session: &mut SqlSession, input: &str) -> bool {
    match ShellInput::of(input) {
        ShellInput::Quit => return false,
        ShellInput::Timing => {
            session.timing = !session.timing;
            eprint_line(format_args!("timing is {}", if session.timing { "on" } else { "off" }));
        }
        ShellInput::Format(output) => session.output = output,
        ShellInput::Help => eprint_line(format_args!("{}", help())),
        ShellInput::Unknown(problem) => eprint_line(format_args!("error: {problem}")),
        ShellInput::Tables => run_statements(runtime, session, &[statement(LIST_TABLES_SQL)]),
        ShellInput::Columns(table) => run_statements(runtime, session, &[statement(&describe_statement(table))]),
        ShellInput::Statements(statements) => run_statements(runtime, session, &statements),
    }
    true
}

/// Runs statements in order, up to the first that fails.
fn run_statements(runtime: &Runtime, session: &SqlSession, statements: &[StatementText]) {
    for statement in statements {
        let outcome = runtime.block_on(Box::pin(session.run_or_cancel(statement, None)));
        if let Err(error) = outcome {
            eprint_line(format_args!("error: {error}"));
            return;
        }
    }
}

const LIST_TABLES_SQL: &str = "SELECT table_catalog AS catalog, table_schema AS schema, table_name AS \"table\", table_type AS kind \
                      FROM information_schema.tables WHERE table_schema <> 'information_schema' ORDER BY 1, 2, 3";

/// A name with quotes or dots is passed through, so that it fails as it would in a query.
fn describe_statement(table: &str) -> String {
    let is_qualified = table.contains(['"', '.']);
    format!("DESCRIBE {}", if is_qualified { table.to_owned() } else { quote_identifier(&table.to_lowercase()) })
}

fn statement(text: &str) -> StatementText {
    StatementText { text: text.to_owned(), line: 1, column: 1 }
}

fn help() -> String {
    let lines = COMMANDS
        .iter()
        .map(|(command, argument, description)| format!("{:16} {description}", format!("{command} {argument}")));
    let more = "A statement ends with ; and may be many lines long. Tab completes, Ctrl-C cancels the query that runs.";
    lines.chain([more.to_owned()]).collect::<Vec<_>>().join("\n")
}

fn editor_config() -> Result<Config, ReadlineError> {
    let config = Config::builder()
        .max_history_size(HISTORY_MAX)?
        .history_ignore_space(true)
        .completion_type(CompletionType::List)
        .edit_mode(EditMode::Emacs)
        .auto_add_history(false);
    Ok(config.build())
}

/// Adds an input to the history unless it starts with a space, which lets users keep secrets out of the history.
fn add_to_history(history: &mut FileHistory, input: &str) -> Result<bool, ReadlineError> {
    history.add(input.trim_end())
}

fn editor(history: Option<&Path>) -> Result<Editor<ShellHelper, FileHistory>, SqlError> {
    let mut editor = Editor::with_config(editor_config()?)?;
    editor.set_helper(Some(ShellHelper { names: SessionNames::default() }));
    if let Some(path) = history {
        match create_private(path).map_err(ReadlineError::from).and_then(|()| editor.load_history(path)) {
            Ok(()) => {}
            Err(error) => tracing::warn!(path = %path.display(), %error, "there is no history"),
        }
    }
    Ok(editor)
}

/// The path of `starling/sql_history` in the user's directory for state.
fn history_path() -> Option<PathBuf> {
    let dir = std::env::var_os("XDG_STATE_HOME")
        .filter(|dir| !dir.is_empty())
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state")))?;
    Some(dir.join("starling").join("sql_history"))
}

/// Creates the file and its directory if they are missing. Only the owner may read them: queries may hold secrets.
fn create_private(path: &Path) -> std::io::Result<()> {
    let (mut dir, mut file) = (std::fs::DirBuilder::new(), OpenOptions::new());
    dir.recursive(true);
    file.create(true).append(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
        dir.mode(0o700);
        file.mode(0o600);
    }
    if let Some(parent) = path.parent() {
        dir.create(parent)?;
    }
    file.open(path).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_distinguished_from_statements() {
        assert_eq!(ShellInput::of("\\d"), ShellInput::Tables);
        assert_eq!(ShellInput::of(" \\d  posts; "), ShellInput::Columns("posts"));
        assert_eq!(ShellInput::of("\\timing"), ShellInput::Timing);
        assert_eq!(ShellInput::of("\\o JSON"), ShellInput::Format(RowFormat::Json));
        assert_eq!(ShellInput::of("\\o parquet"), ShellInput::Unknown("\\o takes table, csv or json".to_owned()));
        assert_eq!(ShellInput::of("\\q;"), ShellInput::Quit);
        assert_eq!(ShellInput::of("\\?"), ShellInput::Help);
        assert!(matches!(ShellInput::of("\\x"), ShellInput::Unknown(text) if text.starts_with("\\x is not a command")));
        assert!(
            matches!(ShellInput::of("SELECT 1; SELECT '\\q';"), ShellInput::Statements(statements) if statements.len() == 2)
        );
    }

    #[test]
    fn describe_uses_the_sql_name_of_the_table() {
        assert_eq!(describe_statement("Posts"), "DESCRIBE posts");
        assert_eq!(describe_statement("\"Posts\""), "DESCRIBE \"Posts\"");
        assert_eq!(describe_statement("s.posts"), "DESCRIBE s.posts");
        assert_eq!(describe_statement("a b"), "DESCRIBE \"a b\"");
    }

    #[test]
    fn the_help_names_every_command() {
        let help = help();
        assert!(COMMANDS.iter().all(|(command, ..)| help.contains(command)), "{help}");
    }

    #[test]
    fn an_input_that_begins_with_a_space_is_not_in_the_history() {
        let mut history = FileHistory::with_config(&editor_config().unwrap());
        for input in ["SELECT 1;\n", " SELECT 'secret';", "SELECT 2;"] {
            add_to_history(&mut history, input).unwrap();
        }
        assert_eq!(history.iter().collect::<Vec<_>>(), ["SELECT 1;", "SELECT 2;"]);
    }

    #[cfg(unix)]
    #[test]
    fn the_history_file_is_private() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state/starling/sql_history");
        create_private(&path).unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        std::fs::write(&path, "SELECT 1;\n").unwrap();
        create_private(&path).unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "SELECT 1;\n");
    }
}
