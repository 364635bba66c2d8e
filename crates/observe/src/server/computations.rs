//! The running and recent computations of Python clients, merged from the messages of two topics.
//!
//! `python/starling/_computations/publishing.py` writes the messages. All their strings are a user's text.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use starling_runtime::unix_time;

use super::ServerState;
use super::summaries::{EVENTS_MAX, Timestamped, decode};
use crate::source::SourceError;

/// A message of this topic replaces its client's earlier ones.
const RUNNING_TOPIC: &str = "starling.python.running-computations";
/// The messages of this topic add up.
const ENDED_TOPIC: &str = "starling.python.ended-computations";
/// A client repeats its running computations every 2 s. This allows for an election, and for clocks that differ.
const RUNNING_AGE_MS_MAX: u64 = 15_000;
/// The number of running computations in a response. Further ones are left out.
const RUNNING_MAX: usize = 100;
/// The number of failed computations in a response, and also that of other ended ones, which thus displace no failure.
const ENDED_MAX: usize = 20;

/// A computation in the API. `openapi.json` describes the fields.
#[derive(Debug, Serialize)]
pub(super) struct ComputationRow {
    at_ms: u64,
    client: String,
    /// True if it was running when its client stopped reporting, as one does that is killed.
    is_stale: bool,
    #[serde(flatten)]
    computation: Computation,
}

#[derive(Debug, Deserialize)]
struct Message {
    client: String,
    computations: Vec<Computation>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Computation {
    /// Identifies it within its client.
    number: u64,
    /// Its client's job. An earlier release does not send it, and neither the `note` of an error.
    job: Option<u32>,
    name: String,
    kind: String,
    started_ms: u64,
    seconds: f64,
    outcome: String,
    tasks: Option<u64>,
    finished_tasks: Option<u64>,
    failed_tasks: Option<u64>,
    is_exact: bool,
    seconds_left: Option<f64>,
    functions: Vec<FunctionTime>,
    error: Option<ErrorSummary>,
}

#[derive(Debug, Deserialize, Serialize)]
struct FunctionTime {
    name: String,
    tasks: u64,
    finished_tasks: u64,
    seconds: f64,
}

#[derive(Debug, Deserialize, Serialize)]
struct ErrorSummary {
    #[serde(rename = "type")]
    type_name: String,
    message: String,
    note: Option<String>,
    traceback: Vec<TracebackFrame>,
    /// The exception that has led to this one. An earlier release does not send it.
    cause: Option<Box<ErrorSummary>>,
}

#[derive(Debug, Deserialize, Serialize)]
struct TracebackFrame {
    file: String,
    /// Python gives `None` or -1 for an instruction without a line.
    line: Option<i64>,
    function: String,
}

/// The running computations, and then the ended ones, each the latest first.
pub(super) async fn client_computations(
    State(server): State<Arc<ServerState>>,
) -> Result<Json<Vec<ComputationRow>>, SourceError> {
    // A client reports an end before it stops listing the computation, so this order of reading misses none.
    let running = server.watcher.source().last_events(RUNNING_TOPIC, EVENTS_MAX).await?;
    let ended = server.watcher.source().last_events(ENDED_TOPIC, EVENTS_MAX).await?;
    Ok(Json(merge_messages(decode(running), decode(ended), unix_time::now_ms())))
}

/// Both lists have the latest message first.
fn merge_messages(
    running: Vec<Timestamped<Message>>,
    ended: Vec<Timestamped<Message>>,
    now_ms: u64,
) -> Vec<ComputationRow> {
    let mut listed = BTreeSet::new();
    let mut ended_rows = Vec::new();
    let (mut failed_count, mut other_count) = (0_usize, 0_usize);
    for Timestamped { at_ms, summary: Message { client, computations } } in ended {
        for computation in computations {
            if !listed.insert((client.clone(), computation.number)) {
                continue;
            }
            let count = if computation.outcome == "failed" { &mut failed_count } else { &mut other_count };
            *count += 1;
            if *count <= ENDED_MAX {
                ended_rows.push(ComputationRow { at_ms, client: client.clone(), is_stale: false, computation });
            }
        }
    }

    let mut clients = BTreeSet::new();
    let mut rows = Vec::new();
    for Timestamped { at_ms, summary: Message { client, computations } } in running {
        if !clients.insert(client.clone()) {
            continue;
        }
        let is_stale = now_ms.saturating_sub(at_ms) > RUNNING_AGE_MS_MAX;
        for computation in computations {
            if listed.insert((client.clone(), computation.number)) {
                rows.push(ComputationRow { at_ms, client: client.clone(), is_stale, computation });
            }
        }
    }
    // The order of the messages changes all the time, and rows should stay in their places.
    rows.sort_by_key(|row| (row.is_stale, Reverse(row.computation.started_ms)));
    rows.truncate(RUNNING_MAX);
    rows.extend(ended_rows);
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A message with computations that have these numbers, and have started in that order.
    fn message(at_ms: u64, client: &str, outcome: &str, numbers: &[u64]) -> Timestamped<Message> {
        let mut computations = Vec::new();
        for number in numbers {
            computations.push(json!({
                "number": number, "name": "analysis.py:12", "kind": "compute", "started_ms": number,
                "seconds": 1.5, "outcome": outcome, "is_exact": true, "functions": [], "a_later_field": 1
            }));
        }
        let summary = serde_json::from_value(json!({"client": client, "computations": computations})).unwrap();
        Timestamped { at_ms, summary }
    }

    fn describe(row: &ComputationRow) -> String {
        format!("{} {} {}", row.client, row.computation.number, row.computation.outcome)
    }

    fn merge_and_describe(running: Vec<Timestamped<Message>>, ended: Vec<Timestamped<Message>>) -> Vec<String> {
        merge_messages(running, ended, 0).iter().map(describe).collect()
    }

    #[test]
    fn the_latest_message_of_a_client_replaces_its_running_computations() {
        let running = vec![
            message(4, "a", "running", &[2]),
            message(3, "b", "running", &[]),
            message(2, "c", "running", &[5]),
            message(1, "a", "running", &[1, 2]),
            message(0, "b", "running", &[1]),
        ];
        assert_eq!(merge_and_describe(running, Vec::new()), ["c 5 running", "a 2 running"]);
    }

    #[test]
    fn an_ended_computation_is_listed_once_with_its_latest_outcome() {
        let running = vec![message(1, "a", "running", &[1, 2]), message(1, "b", "running", &[1])];
        let ended = vec![message(3, "a", "failed", &[1]), message(2, "a", "finished", &[1])];
        assert_eq!(merge_and_describe(running, ended), ["a 2 running", "b 1 running", "a 1 failed"]);
    }

    #[test]
    fn finished_computations_do_not_displace_a_failed_one() {
        let numbers: Vec<u64> = (2..50).collect();
        let ended = vec![message(2, "a", "finished", &numbers), message(1, "a", "failed", &[1])];
        let rows = merge_and_describe(Vec::new(), ended);
        assert_eq!(rows.len(), ENDED_MAX + 1);
        assert_eq!(rows[ENDED_MAX], "a 1 failed");
    }

    #[test]
    fn only_the_running_computations_of_a_silent_client_are_stale() {
        let running = vec![message(1, "a", "running", &[1]), message(0, "silent", "running", &[3])];
        let ended = vec![message(0, "silent", "finished", &[2])];
        let rows = merge_messages(running, ended, RUNNING_AGE_MS_MAX + 1);
        let stale: Vec<String> = rows.iter().filter(|row| row.is_stale).map(describe).collect();
        assert_eq!(stale, ["silent 3 running"]);
    }
}
