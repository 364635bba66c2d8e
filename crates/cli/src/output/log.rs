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

use super::active_bar::{SuspendingStderr, suspend_bar};
use crate::text::terminal::{EscapingWriter, escape_controls};

/// The environment variable that selects the log format: `text` (the default) or `json`.
const FORMAT_ENV: &str = "STARLING_LOG_FORMAT";

/// The log format, set once at startup.
static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// The format of the log and of the command's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl LogFormat {
    /// Parses the environment variable's value. Unknown values select text.
    fn parse_env(value: Option<&str>) -> LogFormat {
        if value.is_some_and(|value| value.eq_ignore_ascii_case("json")) { LogFormat::Json } else { LogFormat::Text }
    }
}

/// The target of the command's own messages in a JSON log.
const USER_MESSAGES_TARGET: &str = "starling_cli::log";
/// Enables the command's own messages in a JSON log, regardless of `STARLING_LOG`. As text they are always printed.
const USER_MESSAGES_DIRECTIVE: &str = "starling_cli::log=info";

/// The level of a message, derived from its first word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MessageLevel {
    Error,
    Warning,
    Info,
}

/// Log targets that also cover other crates.
const TARGET_ALIASES: [(&str, &str); 8] = [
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
fn expand_aliases(filter: &str) -> String {
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
        for (path, alias) in TARGET_ALIASES {
            if let Some(module) = target.strip_prefix(path) {
                directives.push(format!("{alias}{module}{level}"));
            } else if path.split_once("::").is_some_and(|(crate_name, _)| crate_name == target) {
                directives.push(format!("{alias}{level}"));
            }
        }
    }
    directives.push(filter.to_owned());
    directives.join(",")
}

/// Initializes logging to standard error, in the `requested` format or the environment's. `STARLING_LOG` sets the
/// filter, with the syntax of `RUST_LOG`.
pub(crate) fn init(default: &str, requested: Option<LogFormat>) {
    if let Some(format) = requested {
        // A program that runs several commands keeps the first format, just as it keeps the first subscriber.
        let _ = FORMAT.set(format);
    }
    let env_filter = std::env::var("STARLING_LOG").ok().and_then(|text| EnvFilter::try_new(expand_aliases(&text)).ok());
    let filter = env_filter.unwrap_or_else(|| EnvFilter::new(expand_aliases(default)));
    // Otherwise a failed write (full disk, closed terminal) would be reported on standard error too, and panic.
    let log = tracing_subscriber::fmt().log_internal_errors(false).with_writer(|| SuspendingStderr).with_target(false);
    // The program may have set up a logger of its own.
    let _ = if is_json() {
        let filter = match USER_MESSAGES_DIRECTIVE.parse() {
            Ok(directive) => filter.add_directive(directive),
            Err(_) => filter,
        };
        let log = log.with_writer(|| EscapingWriter::new(SuspendingStderr));
        log.json().with_env_filter(filter).finish().with(WarningBufferLayer).try_init()
    } else {
        let log = log.fmt_fields(EscapedFields);
        log.with_env_filter(filter)
            .with_ansi(std::io::stderr().is_terminal())
            .finish()
            .with(WarningBufferLayer)
            .try_init()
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
struct WarningBufferLayer;

impl<S: Subscriber> Layer<S> for WarningBufferLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = *event.metadata().level();
        if level <= Level::WARN {
            let mut line = EventText::default();
            event.record(&mut line);
            let EventText { message, fields } = line;
            let text = if fields.is_empty() { message } else { format!("{message} ({})", fields.join(", ")) };
            NodeLog::keep(level == Level::ERROR, &text);
        }
    }
}

/// The text of an event.
#[derive(Default)]
struct EventText {
    message: String,
    fields: Vec<String>,
}

impl Visit for EventText {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields.push(format!("{name}: {value:?}")),
        }
    }
}

fn is_json() -> bool {
    *FORMAT.get_or_init(|| LogFormat::parse_env(std::env::var(FORMAT_ENV).ok().as_deref())) == LogFormat::Json
}

/// True if the command's messages go to a person at a terminal, and not into a log.
#[cfg(feature = "dashboard")]
pub(crate) fn is_read_on_terminal() -> bool {
    std::io::stderr().is_terminal() && !is_json()
}

/// Prints a user-facing message, as text or as a JSON log event.
pub(crate) fn print_message(text: std::fmt::Arguments<'_>) {
    let message = text.to_string();
    let (severity, text) = split_level(&message);
    if !is_json() {
        if severity != MessageLevel::Info {
            NodeLog::keep(severity == MessageLevel::Error, text);
        }
        // A closed terminal is no reason to stop a node.
        let _ = suspend_bar(|| writeln!(std::io::stderr(), "{}", escape_controls(&message)));
        return;
    }
    match severity {
        MessageLevel::Error => tracing::error!(target: USER_MESSAGES_TARGET, "{text}"),
        MessageLevel::Warning => tracing::warn!(target: USER_MESSAGES_TARGET, "{text}"),
        MessageLevel::Info => tracing::info!(target: USER_MESSAGES_TARGET, "{text}"),
    }
}

/// Splits a message into its level and the remaining text.
fn split_level(text: &str) -> (MessageLevel, &str) {
    let prefixes = [("error: ", MessageLevel::Error), ("warning: ", MessageLevel::Warning)];
    let matched = prefixes.into_iter().find_map(|(prefix, severity)| Some((severity, text.strip_prefix(prefix)?)));
    matched.unwrap_or((MessageLevel::Info, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_word_of_a_message_is_its_level() {
        assert_eq!(split_level("warning: no secret"), (MessageLevel::Warning, "no secret"));
    }

    #[test]
    fn the_log_format_variable_is_case_insensitive() {
        assert_eq!(LogFormat::parse_env(Some("JSON")), LogFormat::Json);
    }

    #[test]
    fn other_messages_have_the_info_level() {
        assert_eq!(split_level("node 7 is ready"), (MessageLevel::Info, "node 7 is ready"));
    }

    #[test]
    fn a_directive_covers_its_aliases_unless_they_have_their_own() {
        let filter = expand_aliases("warn,starling_actors=debug,starling_link=off");
        assert_eq!(filter, "starling_client=debug,starling_link=debug,warn,starling_actors=debug,starling_link=off");
        assert!(expand_aliases("starling::cli::serve=debug").starts_with("starling_cli::serve=debug,"));
        let parsed = EnvFilter::try_new(filter).unwrap().to_string();
        assert!(parsed.contains("starling_link=off") && !parsed.contains("starling_link=debug"), "{parsed}");
    }

    #[test]
    fn the_filter_for_own_messages_parses() {
        assert!(USER_MESSAGES_DIRECTIVE.parse::<tracing_subscriber::filter::Directive>().is_ok());
    }
}
