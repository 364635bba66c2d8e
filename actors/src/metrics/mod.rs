//! Writes the Prometheus text format, for the dashboard and for a service that serves the metrics of its entities itself.

mod entities;
#[cfg(feature = "entities")]
mod entity_queues;

use std::fmt::Write;

pub use self::entities::{entity_metrics, name_of};
#[cfg(feature = "entities")]
pub(crate) use self::entity_queues::{backlog_metrics, node_metrics};

/// A change feed of entities. The dashboard has this type with or without the feature `entities`.
#[derive(Clone, Debug, serde::Serialize)]
pub struct FeedLag {
    pub type_name: String,
    pub name: String,
    /// The number of entities whose changes the feed's consumer has not acknowledged.
    pub pending: u64,
}

/// The output buffer. Writing to a string cannot fail.
#[derive(Default)]
pub struct MetricsWriter(String);

impl MetricsWriter {
    pub fn into_text(self) -> String {
        self.0
    }

    pub fn family(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub fn value(&mut self, name: &str, labels: &[(&str, &str)], value: impl std::fmt::Display) {
        let labels: Vec<String> =
            labels.iter().map(|(key, text)| format!("{key}=\"{}\"", escape_label(text))).collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        let _ = writeln!(self.0, "{name}{labels} {value}");
    }
}

/// Escapes a label's value.
fn escape_label(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
