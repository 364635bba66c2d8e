//! Metrics in the Prometheus text exposition format.

use starling_actors::metrics::MetricsWriter;
use starling_core::scaling::Demand;

use crate::api::{Counts, Overview, VitalsView, WorkerView};

/// Writes all metrics of a cluster. Every node reports the same cluster, so one of them is enough for a scraper.
pub(crate) fn text(overview: &Overview) -> String {
    let mut out = MetricsWriter::default();
    let cluster = &overview.cluster;
    out.family("starling_leader", "gauge", "1 if the cluster has a leader");
    out.value("starling_leader", &[], u8::from(cluster.leader.is_some()));
    out.family("starling_term", "gauge", "The number of the latest term");
    out.value("starling_term", &[], cluster.term);
    out.family("starling_node_up", "gauge", "1 for a node that is up, 0 for a voter that is down");
    for node in &cluster.nodes {
        let labels = [("node", node.node.as_str()), ("name", node.name.as_str()), ("role", node.role)];
        out.value("starling_node_up", &labels, u8::from(node.is_up));
    }
    out.family("starling_scheduler_workers", "gauge", "The number of workers by state");
    let paused = overview.workers.values().filter(|worker| worker.is_paused).count();
    out.value("starling_scheduler_workers", &[("state", "running")], overview.workers.len() - paused);
    out.value("starling_scheduler_workers", &[("state", "paused")], paused);
    out.family("starling_scheduler_tasks", "gauge", "The number of tasks by state");
    let mut sums = [0; 7];
    for job in overview.jobs.values() {
        sums.iter_mut().zip(by_state(&job.counts.states)).for_each(|(sum, (_, count))| *sum += count);
    }
    for (sum, (state, _)) in sums.into_iter().zip(by_state(&Counts::default())) {
        out.value("starling_scheduler_tasks", &[("state", state)], sum);
    }
    out.family("starling_scheduler_jobs", "gauge", "The number of jobs");
    out.value("starling_scheduler_jobs", &[], overview.jobs.len());
    worker_metrics(overview, &mut out);
    vitals_metrics(overview, &mut out);
    out.into_text()
}

/// Writes the cluster's demand for workers.
pub(crate) fn demand_text(demand: &Demand) -> String {
    let mut out = MetricsWriter::default();
    out.family("starling_scheduler_desired_workers", "gauge", "The number of workers that the cluster could use");
    out.value("starling_scheduler_desired_workers", &[], demand.desired_workers());
    out.family("starling_scheduler_desired_threads", "gauge", "The number of threads that the cluster could use");
    out.value("starling_scheduler_desired_threads", &[], demand.threads);
    out.family("starling_worker_surplus", "gauge", "1 for each worker that the cluster can do without");
    for worker in demand.surplus() {
        out.value("starling_worker_surplus", &[("node", &worker.node.to_string()), ("name", &worker.name)], 1);
    }
    out.into_text()
}

fn worker_metrics(overview: &Overview, out: &mut MetricsWriter) {
    type MetricFn = fn(&WorkerView) -> u64;
    let families: [(&str, &str, MetricFn); 7] = [
        ("starling_worker_threads", "The number of tasks that the worker runs at once", |worker| worker.threads.into()),
        ("starling_worker_tasks", "The number of tasks that the worker has", |worker| worker.processing),
        ("starling_worker_tasks_queued", "The number of tasks that wait for this worker", |worker| worker.queued),
        ("starling_worker_outputs", "The number of outputs that the worker holds", |worker| worker.outputs),
        ("starling_worker_memory_bytes", "The size of the outputs in memory", |worker| worker.memory),
        ("starling_worker_spilled_bytes", "The size of the outputs on disk", |worker| worker.on_disk),
        ("starling_worker_memory_limit_bytes", "The worker's memory limit; 0 for none", |worker| worker.memory_limit),
    ];
    for (name, help, metric) in families {
        out.family(name, "gauge", help);
        for worker in overview.workers.values() {
            out.value(name, &[("node", worker.node.as_str()), ("name", worker.name.as_str())], metric(worker));
        }
    }
}

/// Writes the metrics that workers report themselves. Unresponsive workers are omitted.
fn vitals_metrics(overview: &Overview, out: &mut MetricsWriter) {
    type MetricFn = fn(&VitalsView) -> Option<f64>;
    let families: [(&str, &str, &str, MetricFn); 11] = [
        (
            "starling_worker_process_memory_bytes",
            "gauge",
            "The resident memory of the worker's process and of those that it has started",
            |vitals| Some(vitals.process as f64),
        ),
        ("starling_worker_cpu_cores", "gauge", "The number of CPU cores that these processes keep busy", |vitals| {
            Some(f64::from(vitals.cpu_percent) / 100.0)
        }),
        (
            "starling_worker_spill_threshold_bytes",
            "gauge",
            "The memory of the worker's processes above which outputs go to disk; 0 for none",
            |vitals| Some(vitals.spill_at as f64),
        ),
        (
            "starling_worker_pause_threshold_bytes",
            "gauge",
            "The memory above which the worker begins no task; 0 for none",
            |vitals| Some(vitals.pause_at as f64),
        ),
        ("starling_worker_disk_free_bytes", "gauge", "The free disk space for outputs", |vitals| {
            vitals.disk_free.map(|bytes| bytes as f64)
        }),
        (
            "starling_worker_received_bytes_total",
            "counter",
            "The size of the outputs that the worker has fetched from others",
            |vitals| Some(vitals.received as f64),
        ),
        (
            "starling_worker_sent_bytes_total",
            "counter",
            "The size of the outputs that others have fetched from the worker",
            |vitals| Some(vitals.sent as f64),
        ),
        (
            "starling_worker_spill_freed_bytes_total",
            "counter",
            "The memory that the worker has freed by writing outputs to disk",
            |vitals| Some(vitals.spilled as f64),
        ),
        ("starling_worker_tasks_finished_total", "counter", "The number of tasks that have succeeded", |vitals| {
            Some(vitals.finished as f64)
        }),
        ("starling_worker_tasks_failed_total", "counter", "The number of attempts that have failed", |vitals| {
            Some(vitals.failed as f64)
        }),
        ("starling_worker_run_seconds_total", "counter", "The run time of the attempts that have ended", |vitals| {
            Some(vitals.run_us as f64 / 1e6)
        }),
    ];
    for (name, kind, help, metric) in families {
        out.family(name, kind, help);
        for worker in overview.workers.values() {
            let Some(value) = worker.vitals.as_ref().and_then(metric) else { continue };
            out.value(name, &[("node", worker.node.as_str()), ("name", worker.name.as_str())], value);
        }
    }
}

fn by_state(counts: &Counts) -> [(&'static str, u64); 7] {
    [
        ("waiting", counts.waiting),
        ("queued", counts.queued),
        ("no-worker", counts.no_worker),
        ("processing", counts.processing),
        ("memory", counts.memory),
        ("erred", counts.erred),
        ("released", counts.released),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::JobView;

    #[test]
    fn label_values_are_escaped() {
        let worker = WorkerView { name: "a\"} 1\nb\\".to_owned(), node: "0aa9".to_owned(), ..WorkerView::default() };
        let text = text(&Overview { workers: [(1, worker)].into(), ..Overview::default() });
        assert!(text.contains("starling_worker_tasks{node=\"0aa9\",name=\"a\\\"} 1\\nb\\\\\"} 0\n"), "{text}");
    }

    #[test]
    fn the_tasks_of_all_jobs_are_added_up() {
        let mut job = JobView::default();
        job.counts.states.queued = 2;
        let text = text(&Overview { jobs: [(1, job.clone()), (2, job)].into(), ..Overview::default() });
        assert!(text.contains("starling_scheduler_tasks{state=\"queued\"} 4\n"), "{text}");
    }

    #[test]
    fn the_grafana_dashboard_uses_only_existing_metrics() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/grafana/starling.json");
        let board = std::fs::read_to_string(path).unwrap();
        let text = text(&Overview::default());
        let words = board.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let unknown: Vec<&str> =
            words.filter(|word| word.starts_with("starling_") && !text.contains(&format!("# TYPE {word} "))).collect();
        assert_eq!(unknown, [""; 0]);
    }

    #[test]
    fn every_family_has_a_help_text() {
        let text = text(&Overview::default());
        assert_eq!(text.matches("# HELP ").count(), text.matches("# TYPE ").count());
    }
}
