//! The log and the messages of the command on standard error, as text or as JSON.

use std::io::{IsTerminal, Write};
use std::sync::OnceLock;

use clap::ValueEnum;
use starling_actors::NodeLog;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use super::progress::{StderrAside, aside};
use super::terminal::{EscapingWriter, escape_controls};

/// The environment variable that chooses the form of the log: `text`, the default, or `json`.
const FORMAT_ENV: &str = "STARLING_LOG_FORMAT";

/// The form of the log, as the process was started.
static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// A form of the log and of the command's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum LogFormat {
    Text,
    Json,
}

impl LogFormat {
    /// The form that a value of the environment variable names. Unknown ones are text.
    fn named(value: Option<&str>) -> LogFormat {
        if value.is_some_and(|value| value.eq_ignore_ascii_case("json")) { LogFormat::Json } else { LogFormat::Text }
    }
}

/// Lets the command's own messages into a log in JSON, whatever `STARLING_LOG` says. Plain text is printed in any case.
const OWN_MESSAGES: &str = "starling_cli::log=info";

/// The importance of a message, which its first word tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Importance {
    Error,
    Warning,
    Info,
}

/// Targets of the log that stand for other crates, too.
const PARTS: [(&str, &str); 8] = [
    ("starling_actors::client", "starling_client"),
    ("starling_actors::link", "starling_link"),
    ("starling_collections::bag", "starling_bag"),
    ("starling_collections::csv", "starling_bag::csv_files"),
    ("starling_collections::stackexchange", "starling_bag::stackexchange"),
    ("starling_collections::files", "starling_files"),
    ("starling_collections::frame", "starling_frame"),
    ("starling::cli", "starling_cli"),
];

/// Repeats the directives of a filter for the [`PARTS`] of their targets. The repetitions come first, so that a directive
/// for a part itself overrides them.
fn with_parts(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
        for (path, part) in PARTS {
            if let Some(module) = target.strip_prefix(path) {
                directives.push(format!("{part}{module}{level}"));
            } else if path.split_once("::").is_some_and(|(whole, _)| whole == target) {
                directives.push(format!("{part}{level}"));
            }
        }
    }
    directives.push(filter.to_owned());
    directives.join(",")
}

/// Logs to standard error, in the `given` form or that of the environment. `STARLING_LOG` chooses the content, as
/// `RUST_LOG` does elsewhere.
pub(super) fn init(default: &str, given: Option<LogFormat>) {
    if let Some(format) = given {
        // A program that runs several commands keeps the first form, as it keeps the first log.
        let _ = FORMAT.set(format);
    }
    let chosen = std::env::var("STARLING_LOG").ok().and_then(|chosen| EnvFilter::try_new(with_parts(&chosen)).ok());
    let filter = chosen.unwrap_or_else(|| EnvFilter::new(with_parts(default)));
    // A failed write would be reported on standard error, too, with a panic. The log may be full, or its terminal gone.
    let log = tracing_subscriber::fmt().log_internal_errors(false).with_writer(|| StderrAside).with_target(false);
    // The program may have set up a logger of its own.
    let _ = if is_json() {
        let filter = match OWN_MESSAGES.parse() {
            Ok(own) => filter.add_directive(own),
            Err(_) => filter,
        };
        let log = log.with_writer(|| EscapingWriter::new(StderrAside));
        log.json().with_env_filter(filter).finish().with(KeepWarnings).try_init()
    } else {
        let log = log.fmt_fields(EscapedFields);
        log.with_env_filter(filter).with_ansi(std::io::stderr().is_terminal()).finish().with(KeepWarnings).try_init()
    };
}

/// Writes the fields of an event without control characters. Further lines are indented, so that none passes for an event.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_controls(&text).replace('\n', "\n    "))
    }
}

/// Keeps the warnings and errors of the log for dashboards.
struct KeepWarnings;

impl<S: Subscriber> Layer<S> for KeepWarnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        if level <= Level::WARN {
            let mut line = Line::default();
            event.record(&mut line);
            let Line { message, fields } = line;
            let text = if fields.is_empty() { message } else { format!("{message} ({})", fields.join(", ")) };
            NodeLog::keep(level == Level::ERROR, &text);
        }
    }
}

/// The text of an event.
#[derive(Default)]
struct Line {
    message: String,
    fields: Vec<String>,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push(format!("{name}: {value:?}")),
        }
    }
}

fn is_json() -> bool {
    *FORMAT.get_or_init(|| LogFormat::named(std::env::var(FORMAT_ENV).ok().as_deref())) == LogFormat::Json
}

/// Tells something to people, or to the program that reads the log.
pub(super) fn say(text: std::fmt::Arguments<'_>) {
    let whole = text.to_string();
    let (importance, text) = importance(&whole);
    if !is_json() {
        if importance != Importance::Info {
            NodeLog::keep(importance == Importance::Error, text);
        }
        // A closed terminal is no reason to stop a node.
        let _ = aside(|| writeln!(std::io::stderr(), "{}", escape_controls(&whole)));
        return;
    }
    match importance {
        Importance::Error => tracing::error!("{text}"),
        Importance::Warning => tracing::warn!("{text}"),
        Importance::Info => tracing::info!("{text}"),
    }
}

/// The importance of a message, and the rest of it.
fn importance(text: &str) -> (Importance, &str) {
    let marks = [("error: ", Importance::Error), ("warning: ", Importance::Warning)];
    let marked = marks.into_iter().find_map(|(mark, importance)| Some((importance, text.strip_prefix(mark)?)));
    marked.unwrap_or((Importance::Info, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_word_of_a_message_is_its_level() {
        assert_eq!(importance("warning: no secret"), (Importance::Warning, "no secret"));
    }

    #[test]
    fn the_environment_names_a_form_in_any_case() {
        assert_eq!(LogFormat::named(Some("JSON")), LogFormat::Json);
    }

    #[test]
    fn other_messages_are_for_information() {
        assert_eq!(importance("node 7 is ready"), (Importance::Info, "node 7 is ready"));
    }

    #[test]
    fn a_target_stands_for_its_parts_unless_they_have_a_level_of_their_own() {
        let filter = with_parts("warn,starling_actors=debug,starling_link=off");
        assert_eq!(filter, "starling_client=debug,starling_link=debug,warn,starling_actors=debug,starling_link=off");
        assert!(with_parts("starling::cli::serve=debug").starts_with("starling_cli::serve=debug,"));
        let read = EnvFilter::try_new(filter).unwrap().to_string();
        assert!(read.contains("starling_link=off") && !read.contains("starling_link=debug"), "{read}");
    }

    #[test]
    fn own_messages_have_a_filter_that_is_understood() {
        assert!(OWN_MESSAGES.parse::<tracing_subscriber::filter::Directive>().is_ok());
    }
}
