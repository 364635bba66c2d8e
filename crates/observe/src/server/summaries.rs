//! The summaries that Python clients publish: where the steps of data frames ran, and what a run has resumed.
//!
//! Each kind has a topic, whose events hold JSON messages. `python/starling/_diagnostics/summaries.py` writes them.
//! Workers publish their counts of native calls in the same form, in `crates/pyhost/src/native_calls.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use axum::Json;
use axum::extract::{Path, State};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_actors::coordination::LoggedEvent;

use super::ServerState;
use crate::source::SourceError;

const COMPUTATIONS_TOPIC: &str = "starling.python.computations";
const RESUME_TOPIC: &str = "starling.python.resume";
const NATIVE_CALLS_TOPIC: &str = "starling.python.native-calls";
/// The number of events that are read from the end of a topic.
const EVENTS_MAX: u64 = 100;
/// The same for a topic to which each worker logs. A topic keeps no more.
const WORKER_EVENTS_MAX: u64 = 1_000;

#[derive(Debug, Serialize)]
pub(super) struct Timestamped<T> {
    at_ms: u64,
    #[serde(flatten)]
    summary: T,
}

/// A computation of a data frame.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Computation {
    name: String,
    steps: u32,
    engine_steps: u32,
    /// The first step that ran as Python tasks, and why.
    reason: Option<String>,
}

/// A run with a journal.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct ResumedRun {
    /// Identifies the run. Its latest summary replaces the earlier ones.
    run: String,
    journal: String,
    tasks: u64,
    resumed_tasks: u64,
    /// What could not be resumed or saved, and why.
    notes: Vec<String>,
}

/// One worker's totals for a job. They replace its earlier ones.
#[derive(Debug, Deserialize)]
struct WorkerCalls {
    job: u32,
    worker: String,
    calls: Vec<CallCount>,
}

/// The number of calls of a function on blocks of arrays that had the same outcome.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct CallCount {
    function: String,
    outcome: String,
    reason: String,
    count: u64,
}

pub(super) async fn native_calls(
    State(server): State<Arc<ServerState>>,
    Path(job): Path<u32>,
) -> Result<Json<Vec<CallCount>>, SourceError> {
    let events = server.watcher.source().last_events(NATIVE_CALLS_TOPIC, WORKER_EVENTS_MAX).await?;
    let mut seen = BTreeSet::new();
    let mut totals = BTreeMap::<_, u64>::new();
    for Timestamped { summary, .. } in decode::<WorkerCalls>(events) {
        if summary.job != job || !seen.insert(summary.worker) {
            continue;
        }
        for CallCount { function, outcome, reason, count } in summary.calls {
            let total = totals.entry((function, outcome, reason)).or_default();
            *total = total.saturating_add(count);
        }
    }
    let rows =
        totals.into_iter().map(|((function, outcome, reason), count)| CallCount { function, outcome, reason, count });
    Ok(Json(rows.collect()))
}

pub(super) async fn computations(
    State(server): State<Arc<ServerState>>,
) -> Result<Json<Vec<Timestamped<Computation>>>, SourceError> {
    Ok(Json(decode(server.watcher.source().last_events(COMPUTATIONS_TOPIC, EVENTS_MAX).await?)))
}

pub(super) async fn resumed_runs(
    State(server): State<Arc<ServerState>>,
) -> Result<Json<Vec<Timestamped<ResumedRun>>>, SourceError> {
    let mut runs = decode::<ResumedRun>(server.watcher.source().last_events(RESUME_TOPIC, EVENTS_MAX).await?);
    let mut seen = BTreeSet::new();
    runs.retain(|item| seen.insert(item.summary.run.clone()));
    Ok(Json(runs))
}

/// The summaries in these events, latest first. Any client may log to a topic, so other messages are ignored.
fn decode<T: DeserializeOwned>(events: Vec<LoggedEvent>) -> Vec<Timestamped<T>> {
    let decode_event = |event: LoggedEvent| {
        let summary = serde_json::from_str(event.value.get("starling.python")?.get(0)?.as_str()?).ok()?;
        let at_ms = u64::try_from(event.at.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
        Some(Timestamped { at_ms, summary })
    };
    events.into_iter().rev().filter_map(decode_event).collect()
}
