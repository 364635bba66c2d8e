//! Publishes, for each job, a worker's traffic with object stores in the last few seconds.
//!
//! A process reports its counters on its [event socket](crate::events), once a second.
//! `python/starling/_worker/store_waits/traffic.py` is the other side.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::json;
use starling_client::CurrentNode;
use starling_core::ids::JobId;

use crate::events::log_from_node;
use crate::worker::PythonWorker;

const TOPIC: &str = "starling.python.store-traffic";
const PUBLISH_DELAY: Duration = Duration::from_secs(3);

/// What a process has counted since its last report.
#[derive(Debug, Deserialize)]
pub(crate) struct Report {
    process: u64,
    /// The last task that has waited for a store.
    task: u64,
    counters: Counters,
}

#[derive(Debug, Default, Deserialize)]
struct Counters {
    seconds: f64,
    /// The time in which all tasks of the process waited.
    waiting_seconds: f64,
    /// The sum of the times that requests were in flight.
    request_seconds: f64,
    bytes_read: f64,
    bytes_written: f64,
    throttled: f64,
}

/// The counters that are not published yet, by job and process. Each job has a timer, which removes it.
#[derive(Default)]
pub(crate) struct StoreTraffic(Mutex<BTreeMap<JobId, BTreeMap<u64, Counters>>>);

impl StoreTraffic {
    pub(crate) fn receive(&self, node: &CurrentNode, report: &Report) {
        let Some(job) = PythonWorker::of(node).native_calls.job_of(report.process, report.task) else { return };
        let mut jobs = self.0.lock();
        if !jobs.contains_key(&job) {
            tokio::spawn(publish_later(node.clone(), job));
        }
        jobs.entry(job).or_default().entry(report.process).or_default().add(&report.counters);
    }
}

impl Counters {
    fn add(&mut self, other: &Counters) {
        self.seconds += other.seconds;
        self.waiting_seconds += other.waiting_seconds;
        self.request_seconds += other.request_seconds;
        self.bytes_read += other.bytes_read;
        self.bytes_written += other.bytes_written;
        self.throttled += other.throttled;
    }
}

async fn publish_later(node: CurrentNode, job: JobId) {
    tokio::time::sleep(PUBLISH_DELAY).await;
    let processes = PythonWorker::of(&node).store_traffic.0.lock().remove(&job).unwrap_or_default();
    let rate = |counter: fn(&Counters) -> f64| -> f64 {
        processes.values().map(|counters| counter(counters) / counters.seconds).sum()
    };
    let rates = json!({
        "slots": processes.len(),
        "waiting_slots": rate(|counters| counters.waiting_seconds),
        "requests_in_flight": rate(|counters| counters.request_seconds),
        "read_bytes_per_second": rate(|counters| counters.bytes_read),
        "written_bytes_per_second": rate(|counters| counters.bytes_written),
        "throttled_per_second": rate(|counters| counters.throttled),
    });
    let message = json!({"job": job.0, "worker": node.node().hex(), "rates": rates}).to_string();
    if let Err(error) = log_from_node(node, TOPIC, &[message]).await {
        tracing::debug!(%error, "cannot publish the traffic with object stores");
    }
}
