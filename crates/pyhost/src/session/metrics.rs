//! The metrics of workers and the services of the scheduler, for `scheduler_info` and `MemorySampler`.
//!
//! These ask nodes directly. What a node does not report in time is left out, so that it cannot block the client.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::{join, join_all};
use serde_json::{Value, json};
use starling_client::Cluster;
use starling_core::ids::NodeId;
use starling_link::{DashboardAddress, Hello, WorkerVitals, question};
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_REQUESTS_MAX: usize = 64;

/// The ports of the scheduler's services, by name.
pub(super) async fn services(cluster: &Cluster) -> Value {
    match timeout(REQUEST_TIMEOUT, DashboardAddress::find(cluster.mesh())).await {
        Ok(Some((_, dashboard))) => json!({"dashboard": dashboard.addr.port()}),
        _ => json!({}),
    }
}

/// The metrics of the workers with these ids, or of all, by id.
pub(super) async fn worker_metrics(cluster: &Cluster, ids: Option<Vec<String>>) -> Value {
    let mut nodes: Vec<NodeId> = cluster.worker_infos().into_iter().map(|info| info.node).collect();
    nodes.retain(|node| ids.as_ref().is_none_or(|ids| ids.contains(&node.hex())));
    let (info, vitals) = join(timeout(REQUEST_TIMEOUT, cluster.scheduler_info()), all_vitals(cluster, &nodes)).await;
    let reports = info.ok().and_then(Result::ok).map(|info| info.workers).unwrap_or_default();
    let reports: HashMap<_, _> = reports.into_iter().map(|report| (report.info.node, report)).collect();
    let describe = |(node, vitals): (NodeId, Option<WorkerVitals>)| {
        let report = reports.get(&node);
        let status = report.map(|report| report.status).unwrap_or_default();
        let managed_bytes = vitals.as_ref().map_or(status.memory_bytes, |vitals| vitals.memory_outputs);
        let metrics = json!({
            "process_bytes": vitals.as_ref().map_or(managed_bytes, |vitals| vitals.process_bytes),
            "cpu_percent": vitals.as_ref().map_or(0.0, |vitals| vitals.cpu_percent),
            "managed_bytes": managed_bytes,
            "spilled_bytes": vitals.as_ref().map_or(status.spilled_bytes, |vitals| vitals.disk_outputs),
            "is_paused": status.paused,
            "processing": report.map_or(0, |report| report.processing),
            "outputs": report.map_or(0, |report| report.outputs),
        });
        (node.hex(), metrics)
    };
    Value::Object(nodes.into_iter().zip(vitals).map(describe).collect())
}

async fn all_vitals(cluster: &Cluster, nodes: &[NodeId]) -> Vec<Option<WorkerVitals>> {
    let mut vitals = Vec::with_capacity(nodes.len());
    for batch in nodes.chunks(CONCURRENT_REQUESTS_MAX) {
        let requests: Vec<_> = batch.iter().map(|node| vitals_of(cluster, *node)).collect();
        vitals.extend(join_all(requests).await);
    }
    vitals
}

async fn vitals_of(cluster: &Cluster, node: NodeId) -> Option<WorkerVitals> {
    timeout(REQUEST_TIMEOUT, question::ask(cluster.mesh(), node, &Hello::Vitals)).await.ok()?.ok()
}
