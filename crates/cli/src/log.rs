//! Logging and user-facing messages on standard error, as text or JSON.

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

/// The environment variable that selects the log format: `text` (the default) or `json`.
const FORMAT_ENV: &str = "STARLING_LOG_FORMAT";

/// The log format, set once at startup.
static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// The format of the log and of the command's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum LogFormat {
    Text,
    Json,
}

impl LogFormat {
    /// Parses the environment variable's value. Unknown values select text.
    fn named(value: Option<&str>) -> LogFormat {
        if value.is_some_and(|value| value.eq_ignore_ascii_case("json")) { LogFormat::Json } else { LogFormat::Text }
    }
}

/// Enables the command's own messages in a JSON log, regardless of `STARLING_LOG`. As text they are always printed.
const OWN_MESSAGES: &str = "starling_cli::log=info";

/// The level of a message, derived from its first word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Importance {
    Error,
    Warning,
    Info,
}

/// Log targets that also cover other crates.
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

/// Repeats each filter directive for its target's [`TARGET_ALIASES`]. The copies come first, so that an explicit
/// directive for an alias overrides them.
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

/// Initializes logging to standard error, in the `given` format or the environment's. `STARLING_LOG` sets the filter,
/// with the syntax of `RUST_LOG`.
pub(super) fn init(default: &str, given: Option<LogFormat>) {
    if let Some(format) = given {
        // A program that runs several commands keeps the first format, just as it keeps the first subscriber.
        let _ = FORMAT.set(format);
    }
    let chosen = std::env::var("STARLING_LOG").ok().and_then(|chosen| EnvFilter::try_new(with_parts(&chosen)).ok());
    let filter = chosen.unwrap_or_else(|| EnvFilter::new(with_parts(default)));
    // Otherwise a failed write (full disk, closed terminal) would be reported on standard error too, and panic.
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

/// Formats event fields without control characters. Continuation lines are indented, so that they cannot forge an
/// event.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_controls(&text).replace('\n', "\n    "))
    }
}

/// A layer that retains warnings and errors for the dashboard.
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

/// Prints a user-facing message, as text or as a JSON log event.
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

/// Splits a message into its level and the remaining text.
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
