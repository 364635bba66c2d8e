//! The summaries that Python clients publish: where the steps of data frames ran, and what a run has resumed.
//!
//! Each kind has a topic, whose events hold JSON messages. `python/starling/_diagnostics/summaries.py` writes them.
//! Workers publish in the same form, in `native_calls.rs` and `store_traffic.rs` of `crates/pyhost/src/`.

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
const STORE_TRAFFIC_TOPIC: &str = "starling.python.store-traffic";
/// A worker publishes its traffic every 3 to 4 s. If it is so far behind the others, it has had none since.
const STORE_TRAFFIC_AGE_MS_MAX: u64 = 5_000;
/// The number of events that are read from the end of a topic.
pub(super) const EVENTS_MAX: u64 = 100;
/// The same for a topic to which each worker logs. A topic keeps no more.
const WORKER_EVENTS_MAX: u64 = 1_000;

#[derive(Debug, Serialize)]
pub(super) struct Timestamped<T> {
    pub(super) at_ms: u64,
    #[serde(flatten)]
    pub(super) summary: T,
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

/// One worker's latest traffic for a job.
#[derive(Debug, Deserialize)]
struct WorkerTraffic {
    job: u32,
    worker: String,
    rates: StoreTraffic,
}

/// The traffic with object stores, as means over a few seconds.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct StoreTraffic {
    /// The slots whose tasks have used a store.
    slots: u32,
    /// Those of them that had nothing to compute meanwhile.
    waiting_slots: f64,
    requests_in_flight: f64,
    read_bytes_per_second: f64,
    written_bytes_per_second: f64,
    throttled_per_second: f64,
}

/// A row for each worker that took part in the job's latest traffic, the latest first.
pub(super) async fn store_traffic(
    State(server): State<Arc<ServerState>>,
    Path(job): Path<u32>,
) -> Result<Json<Vec<Timestamped<StoreTraffic>>>, SourceError> {
    let events = server.watcher.source().last_events(STORE_TRAFFIC_TOPIC, WORKER_EVENTS_MAX).await?;
    let mut seen = BTreeSet::new();
    let mut rows: Vec<Timestamped<StoreTraffic>> = Vec::new();
    for Timestamped { at_ms, summary } in decode::<WorkerTraffic>(events) {
        if rows.first().is_some_and(|latest| latest.at_ms.saturating_sub(at_ms) > STORE_TRAFFIC_AGE_MS_MAX) {
            break;
        }
        if summary.job == job && seen.insert(summary.worker) {
            rows.push(Timestamped { at_ms, summary: summary.rates });
        }
    }
    Ok(Json(rows))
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
pub(super) fn decode<T: DeserializeOwned>(events: Vec<LoggedEvent>) -> Vec<Timestamped<T>> {
    let decode_event = |event: LoggedEvent| {
        let summary = serde_json::from_str(event.value.get("starling.python")?.get(0)?.as_str()?).ok()?;
        let at_ms = u64::try_from(event.at.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
        Some(Timestamped { at_ms, summary })
    };
    events.into_iter().rev().filter_map(decode_event).collect()
}
