//! The startup message of a node that has restored state from its data directory.

use std::path::Path;

use starling_client::TYPE_RECORD_PREFIX;
use starling_core::protocol::{Input, LedgerState};
use starling_core::wire::KeptName;

/// The maximum number of names of each kind in the message.
const NAMES_MAX: usize = 3;
/// The prefix of the names that the Python package uses internally.
pub(crate) const INTERNAL_PREFIX: &str = "starling.";

/// Describes what was restored.
pub(crate) fn message(directory: &Path, ledger: &LedgerState) -> String {
    let state = &ledger.coordination;
    let data_sets = ledger.kept.keys().filter_map(|name| match name {
        KeptName::DataSet(name) => Some(name.clone()),
        KeptName::Job(_) => None,
    });
    let (internal, data_sets): (Vec<String>, Vec<String>) =
        data_sets.partition(|name| name.starts_with(INTERNAL_PREFIX));
    let jobs = ledger.kept.keys().filter_map(|name| match name {
        KeptName::Job(job) => Some(job.0.to_string()),
        KeptName::DataSet(_) => None,
    });
    let python_actors = internal.iter().filter_map(|name| name.strip_prefix("starling.actor/")).map(str::to_owned);
    let fire_and_forget = ledger.restored().into_iter().filter_map(|input| match input {
        Input::RestoredFireAndForget(fire_and_forget) => Some(fire_and_forget.job.0.to_string()),
        _ => None,
    });
    let kinds = [
        format_names("uploaded files and plugins", starling_pyhost::stored_plugin_names(state)),
        format_names("datasets", data_sets),
        format_names("detached jobs", jobs),
        format_names("fire-and-forget tasks of jobs", fire_and_forget),
        format_names("actors", ledger.actors.keys().cloned().chain(python_actors)),
        format_names("events that are set", state.set_events().cloned()),
        format_names("queues", state.filled_queues().cloned()),
        format_names(
            "variables",
            state.variables().keys().filter(|name| !name.starts_with(TYPE_RECORD_PREFIX)).cloned(),
        ),
        format_names("topics", state.topic_names()),
        state.has_metadata().then(|| "metadata".to_owned()),
    ];
    let restored: Vec<String> = kinds.into_iter().flatten().collect();
    let directory = directory.display();
    if restored.is_empty() {
        return format!("resumed the cluster in {directory}, which has no datasets, jobs or uploaded files");
    }
    format!(
        "resumed the cluster in {directory} with {}; for a new cluster, pass another --data-dir",
        restored.join(", ")
    )
}

/// The first names of one kind; `None` if there are none.
fn format_names(kind: &str, names: impl IntoIterator<Item = String>) -> Option<String> {
    let names: Vec<String> = names.into_iter().filter(|name| !name.starts_with(INTERNAL_PREFIX)).collect();
    let listed: Vec<String> = names.iter().take(NAMES_MAX).map(|name| format!("{name:?}")).collect();
    let more = if names.len() > NAMES_MAX { format!(" and {} more", names.len() - NAMES_MAX) } else { String::new() };
    (!names.is_empty()).then(|| format!("{kind} ({}{more})", listed.join(", ")))
}
