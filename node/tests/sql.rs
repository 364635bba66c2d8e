//! End-to-end tests of `node sql`: queries over files, printed and written results, and errors for invalid input.

#![cfg(feature = "frame")]
#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::fs;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use tempfile::TempDir;

const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Three records on six lines.
const POSTS: &str = "Id,score,body\n1,10,\"<p>one,\ntwo</p>\"\n2,20,\"a \"\"quoted\"\" word\n\n\"\n3,,plain\n";

/// The result of a run of `node sql`.
#[derive(Debug)]
struct SqlOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl SqlOutput {
    /// The standard output of a run that must have succeeded.
    fn expect_success(self) -> String {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        self.stdout
    }

    /// The standard error of a run that must have failed with this exit code, and printed nothing.
    fn expect_failure(self, code: i32) -> String {
        assert_eq!((self.code, self.stdout.as_str()), (Some(code), ""), "{}", self.stderr);
        self.stderr
    }
}

struct Home(TempDir);

impl Home {
    /// Creates a home directory that contains `posts.csv`.
    fn new() -> Home {
        let home = Home(tempfile::tempdir().unwrap());
        fs::write(home.path("posts.csv"), POSTS).unwrap();
        home
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.0.path()).env("HOME", self.0.path());
        for variable in ["STARLING_SECRET", "STARLING_LOG", "XDG_CONFIG_HOME", "XDG_STATE_HOME"] {
            command.env_remove(variable);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn sql(&self, args: &[&str]) -> SqlOutput {
        self.sql_with(args, "")
    }

    /// Runs `node sql` with this text on standard input.
    fn sql_with(&self, args: &[&str], input: &str) -> SqlOutput {
        let mut command = self.command(env!("CARGO_BIN_EXE_node"));
        let mut child = command.arg("sql").args(args).stdin(Stdio::piped()).spawn().unwrap();
        // The command may exit without reading its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        SqlOutput {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    /// The names of the files in the home directory, without its subdirectories.
    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(self.0.path()).unwrap().map(Result::unwrap);
        let files = entries.filter(|entry| entry.path().is_file());
        let mut names: Vec<String> = files.map(|entry| entry.file_name().into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }
}

const ALL: &str = "SELECT \"Id\", score, body FROM posts ORDER BY \"Id\"";
const TABLE: [&str; 2] = ["--table", "posts=posts.csv"];

#[test]
fn csv_with_newlines_in_quotes_is_a_table() {
    let home = Home::new();
    let printed = home.sql(&["SELECT count(*), sum(score) AS sum FROM posts", TABLE[0], TABLE[1]]).expect_success();
    let expected =
        "+----------+-----+\n| count(*) | sum |\n+----------+-----+\n| 3        | 30  |\n+----------+-----+\n";
    assert_eq!(printed, expected);
}

#[test]
fn rows_round_trip_through_every_format() {
    let home = Home::new();
    assert_eq!(home.sql(&[ALL, TABLE[0], TABLE[1], "--output", "csv"]).expect_success(), POSTS);
    let json = "{\"Id\":1,\"score\":10,\"body\":\"<p>one,\\ntwo</p>\"}\n\
                {\"Id\":2,\"score\":20,\"body\":\"a \\\"quoted\\\" word\\n\\n\"}\n\
                {\"Id\":3,\"score\":null,\"body\":\"plain\"}\n";
    assert_eq!(home.sql(&[ALL, TABLE[0], TABLE[1], "--output", "json"]).expect_success(), json);
    for name in ["rows.csv", "rows.json", "rows.parquet"] {
        let printed = home.sql(&[ALL, TABLE[0], TABLE[1], "--output-file", name, "--quiet"]).expect_success();
        assert_eq!(printed, "");
        let round_tripped = home.sql(&[ALL, "--table", &format!("posts={name}"), "--output", "csv"]).expect_success();
        assert_eq!(round_tripped, POSTS, "{name}");
    }
    assert_eq!(home.files(), ["posts.csv", "rows.csv", "rows.json", "rows.parquet"]);
}

#[test]
fn a_delimiter_not_implied_by_the_extension_is_reported_and_can_be_set() {
    let home = Home::new();
    fs::write(home.path("posts.tsv"), POSTS).unwrap();
    let query = ["SELECT sum(score) AS s FROM posts", "--table", "posts=posts.tsv", "--output", "csv"];
    let error_text = home.sql(&query).expect_failure(1);
    assert!(
        error_text.contains("posts.tsv has one column") && error_text.contains("option delimiter=','"),
        "{error_text}"
    );
    assert_eq!(home.sql(&[&query[..], &["--option", "delimiter=,"]].concat()).expect_success(), "s\n30\n");
}

#[test]
fn statements_come_from_a_file_or_stdin_and_timing_is_separate_from_rows() {
    let home = Home::new();
    let statements = "-- two; of them\nCREATE VIEW v AS SELECT score FROM posts;\nSELECT max(score) AS m FROM v;\n";
    fs::write(home.path("queries.sql"), statements).unwrap();
    let args = [TABLE[0], TABLE[1], "--output", "csv", "--timing"];
    let piped = home.sql_with(&args, statements);
    assert!(piped.stderr.contains("done in ") && piped.stderr.contains("1 row in "), "{}", piped.stderr);
    assert_eq!(piped.expect_success(), "m\n20\n");
    assert_eq!(home.sql(&[&args[..], &["--file", "queries.sql"]].concat()).expect_success(), "m\n20\n");
    let quiet = home.sql(&[&args[..], &["--file", "queries.sql", "--quiet"]].concat());
    assert_eq!((quiet.stderr.as_str(), quiet.stdout.as_str()), ("", "m\n20\n"));
    assert!(
        home.sql_with(&args, " -- nothing\n").expect_failure(2).contains("there is no statement in standard input")
    );
}

#[test]
fn long_tables_are_truncated_at_the_limit() {
    let home = Home::new();
    let printed =
        home.sql(&["SELECT score FROM posts ORDER BY 1", TABLE[0], TABLE[1], "--limit-shown", "1"]).expect_success();
    assert!(printed.ends_with("| 10    |\n+-------+\n1 of 3 rows are shown; --limit-shown 0 shows all\n"), "{printed}");
}

#[test]
fn an_invalid_statement_shows_its_position_and_a_hint_after_earlier_statements_ran() {
    let home = Home::new();
    let result = home.sql(&["SELECT 1 AS one;\nSELECT id\nFROM posts", TABLE[0], TABLE[1], "--output", "csv"]);
    assert_eq!((result.code, result.stdout.as_str()), (Some(1), "one\n1\n"), "{}", result.stderr);
    let expected = " --> line 2, column 8\n  |\n2 | SELECT id\n  |        ^^\n  = hint: write \"Id\": names with upper case \
                    letters are found only in double quotes\n";
    assert!(result.stderr.starts_with("error: ") && result.stderr.ends_with(expected), "{}", result.stderr);
    let syntax = home.sql(&["SELECT FROM WHERE"]).expect_failure(1);
    assert!(syntax.contains("--> line 1, column "), "{syntax}");
    let table = home.sql(&["SELECT * FROM post", TABLE[0], TABLE[1]]).expect_failure(1);
    assert!(table.contains("| SELECT * FROM post\n  |               ^^^^\n  = hint: did you mean posts?"), "{table}");
}

#[test]
fn usage_errors_include_a_hint() {
    let home = Home::new();
    let usage_error = |args: &[&str]| home.sql(&[&["SELECT 1"], args].concat()).expect_failure(2);
    assert!(usage_error(&["--table", "posts.csv"]).contains("write it as --table posts=posts.csv"));
    assert!(usage_error(&["--table", "a=posts.csv,a=posts.csv"]).contains("--table names a twice"));
    assert!(usage_error(&["--table", "a=none.csv"]).contains("table a: there is no file at none.csv"));
    fs::write(home.path("x.doc"), "x").unwrap();
    assert!(usage_error(&["--table", "a=x.doc"]).contains("x.doc has no known extension: it should end in .csv"));
    assert!(usage_error(&["--output", "parquet"]).contains("pass --output-file FILE.parquet"));
    assert!(usage_error(&["--workers", "0"]).contains("use at least 1"));
    assert!(
        home.sql(&["SELECT 1; SELECT 2", "--output-file", "x.csv"])
            .expect_failure(2)
            .contains("2 of these statements return rows")
    );
}

#[test]
fn a_failed_query_leaves_the_output_file_unchanged() {
    let home = Home::new();
    fs::write(home.path("rows.csv"), "old").unwrap();
    fs::write(home.path("numbers.csv"), "n\n1\n0\n").unwrap();
    let failing = "SELECT 1 / n FROM numbers";
    let error = home.sql(&[failing, "--table", "numbers=numbers.csv", "--output-file", "rows.csv"]).expect_failure(1);
    assert!(error.to_lowercase().contains("divide by zero"), "{error}");
    assert_eq!(fs::read_to_string(home.path("rows.csv")).unwrap(), "old");
    assert_eq!(home.files(), ["numbers.csv", "posts.csv", "rows.csv"]);
}

#[test]
fn a_closed_pipe_is_not_an_error() {
    let home = Home::new();
    let query = "SELECT value FROM generate_series(1, 1000000)";
    let mut command = home.command(env!("CARGO_BIN_EXE_node"));
    let mut child = command.args(["sql", query, "--output", "csv"]).spawn().unwrap();
    let mut first = [0; 8];
    child.stdout.take().unwrap().read_exact(&mut first).unwrap();
    assert_eq!(&first, b"value\n1\n");
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), String::from_utf8(output.stderr).unwrap().as_str()), (Some(0), ""));
}

#[test]
fn known_posts_are_counted() {
    let home = Home::new();
    let query = "SELECT \"PostTypeId\", count(*) AS n, sum(\"Score\") AS score FROM posts GROUP BY 1";
    for folder in starling_testing::posts_folders() {
        let known: serde_json::Value =
            serde_json::from_slice(&fs::read(format!("{folder}/counts.json")).unwrap()).unwrap();
        let mut expected = vec!["PostTypeId,n,score".to_owned()];
        for (post_type, count) in known["by_post_type"].as_object().unwrap() {
            expected.push(format!("{post_type},{count},{}", known["score_sum_by_post_type"][post_type]));
        }
        expected.sort();

        let table = format!("posts={folder}/posts.csv");
        let printed = home.sql(&[query, "--table", &table, "--output", "csv"]).expect_success();

        let mut lines: Vec<&str> = printed.lines().collect();
        lines.sort_unstable();
        assert_eq!(lines, expected);
    }
}

#[test]
fn skipped_files_in_a_table_directory_are_reported() {
    let home = Home::new();
    fs::create_dir(home.path("logs")).unwrap();
    for name in ["a.json", "b.JSONL", "notes.txt", "_SUCCESS"] {
        fs::write(home.path(&format!("logs/{name}")), "{\"n\": 1}\n").unwrap();
    }
    let query = "CREATE EXTERNAL TABLE t STORED AS JSON LOCATION 'logs'; SELECT sum(n) AS n FROM t";
    let result = home.sql(&[query, "--output", "csv"]);
    assert!(result.stderr.contains("which are skipped: notes.txt\n"), "{}", result.stderr);
    assert_eq!(result.expect_success(), "n\n2\n");
}

#[test]
fn queries_run_on_a_joined_cluster() {
    let home = Home::new();
    let mut command = home.command(env!("CARGO_BIN_EXE_node"));
    command.args(["--role", "scheduler", "--listen", "/ip4/127.0.0.1/tcp/0"]);
    let scheduler = ChildProcess::start(command, |child| Box::new(child.stderr.take().unwrap()));
    let addr = scheduler.wait_for("is ready");
    let addr = addr.split("listening on ").nth(1).unwrap().lines().next().unwrap().to_owned();
    let mut command = home.command(env!("CARGO_BIN_EXE_node"));
    command.args(["--join", &addr, "--no-listen"]);
    let worker = ChildProcess::start(command, |child| Box::new(child.stderr.take().unwrap()));
    worker.wait_for("is ready");
    let printed = home.sql(&[
        "SELECT sum(score) AS s FROM posts",
        TABLE[0],
        &format!("posts={}", home.path("posts.csv")),
        "--join",
        &addr,
        "--output",
        "csv",
    ]);
    assert_eq!(printed.expect_success(), "s\n30\n");
}

/// A process that runs until this value is dropped, with its output.
struct ChildProcess {
    child: Child,
    chunks: Receiver<Vec<u8>>,
}

/// The pause between two repetitions of an action.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

impl ChildProcess {
    fn start(mut command: Command, output: impl FnOnce(&mut Child) -> Box<dyn Read + Send>) -> ChildProcess {
        let mut child = command.spawn().unwrap();
        let mut output = output(&mut child);
        let (tx, chunks) = sync_channel(10_000);
        std::thread::spawn(move || {
            let mut buffer = [0; 4_096];
            while let Ok(read @ 1..) = output.read(&mut buffer) {
                if tx.send(buffer[..read].to_vec()).is_err() {
                    return;
                }
            }
        });
        ChildProcess { child, chunks }
    }

    /// Waits until the output contains `text`, and returns the output so far.
    fn wait_for(&self, text: &str) -> String {
        self.retry_until(text, || {})
    }

    /// Waits for `text` and then for the next prompt, since the shell discards input typed before the prompt. Returns
    /// the output so far.
    fn wait_for_prompt_after(&self, text: &str) -> String {
        const PROMPT_ESCAPE: &str = "\x1b[?2004h";
        let mut received = self.wait_for(text);
        if !received.split(text).last().unwrap().contains(PROMPT_ESCAPE) {
            received += &self.wait_for(PROMPT_ESCAPE);
        }
        received
    }

    /// Like `wait_for`, but repeats an action until the text comes.
    fn retry_until(&self, text: &str, mut action: impl FnMut()) -> String {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut received = String::new();
        let mut last_action = Instant::now();
        while !received.contains(text) {
            assert!(Instant::now() < deadline, "timed out waiting for {text:?}; the output was:\n{received}");
            match self.chunks.recv_timeout(RETRY_INTERVAL) {
                Ok(bytes) => received.push_str(&String::from_utf8_lossy(&bytes)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    panic!("the process exited without printing {text:?}:\n{received}")
                }
            }
            // Output may arrive all the time, such as a query's progress.
            if last_action.elapsed() >= RETRY_INTERVAL {
                action();
                last_action = Instant::now();
            }
        }
        received
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn the_shell_answers_completes_survives_errors_and_ctrl_c_and_keeps_a_private_history() {
    let has_script = Command::new("script").arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
    if !has_script.is_ok_and(|status| status.success()) {
        starling_testing::skip("script", "there is no `script` of util-linux, which makes a terminal");
        return;
    }
    let home = Home::new();
    let mut command = home.command("script");
    // Without `exec` the shell in between would die of the Ctrl-C.
    let shell = format!("exec '{}' sql --table posts=posts.csv", env!("CARGO_BIN_EXE_node"));
    command.args(["--quiet", "--flush", "--return", "--command", &shell, "/dev/null"]);
    command.stdin(Stdio::piped()).env("TERM", "xterm");
    let mut shell = ChildProcess::start(command, |child| Box::new(child.stdout.take().unwrap()));
    let mut keys = shell.child.stdin.take().unwrap();
    let mut press = |text: &str| keys.write_all(text.as_bytes()).unwrap();

    shell.wait_for_prompt_after("end statements with ;");
    press("SELECT count(*) AS n\rFROM po	;\r");
    let rows = shell.wait_for_prompt_after("1 row in ");
    assert!(rows.contains("| n |") && rows.contains("| 3 |"), "{rows}");
    press("SELECT x FROM posts;\r");
    shell.wait_for_prompt_after("column 8");
    press("\\d posts\r");
    shell.wait_for_prompt_after("rows in ");
    press("\\o json\r");
    shell.wait_for_prompt_after("\\o json");
    press("\\timing\r");
    shell.wait_for_prompt_after("timing is off");
    // The first statement's result shows that the second statement runs next.
    press("SELECT 'now' || 'here' AS w; SELECT sum(value) FROM generate_series(1, 900000000000);\r");
    shell.wait_for("{\"w\":\"nowhere\"}");
    shell.retry_until("interrupted: the query was cancelled", || press("\x03"));
    // An extra Ctrl-C may discard the typed line.
    shell.retry_until("{\"answer\":42}", || press("SELECT 40 + 2 AS answer;\r"));
    let deadline = Instant::now() + TEST_TIMEOUT;
    let status = loop {
        if let Some(status) = shell.child.try_wait().unwrap() {
            break status;
        }
        assert!(Instant::now() < deadline, "the shell does not end");
        // The shell may exit before it reads this.
        let _ = keys.write_all(b"\\q\r");
        let _ = shell.chunks.recv_timeout(Duration::from_millis(300));
    };
    assert!(status.success(), "{status}");

    let history = home.0.path().join(".local/state/starling/sql_history");
    let saved = fs::read_to_string(&history).unwrap();
    assert!(saved.contains("SELECT x FROM posts;") && saved.contains("FROM posts;"), "{saved}");
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(fs::metadata(&history).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
