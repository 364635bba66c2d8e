//! Measures membership overhead and failure detection in a mesh of one scheduler and many workers.

use std::time::Duration;

use serde::Serialize;
use starling_membership::Departure;

use super::network::SimMesh;

/// The time after which the connections opened at startup have been released.
const SETTLE_TIME: Duration = Duration::from_secs(35);
const IDLE_SECONDS: u64 = 10;

/// The metrics of one mesh, in simulated time. Per-worker values are means.
#[derive(Clone, Debug, Serialize)]
pub struct MeshMetrics {
    /// The number of nodes.
    pub nodes: u32,
    /// The time from the last start until every node knows all.
    pub full_view_s: f64,
    /// The connections of an idle worker.
    pub connections: f64,
    /// The most connections that any idle worker has.
    pub connections_max: usize,
    /// The size of a worker's member table, the only part of its state that grows with the mesh.
    pub table_bytes: usize,
    /// The bytes that an idle worker sends.
    pub worker_bytes_per_s: u64,
    /// The bytes that the idle scheduler sends.
    pub scheduler_bytes_per_s: u64,
    /// The time until every node knows that a process has ended.
    pub killed_noticed_s: f64,
    /// The time until every node declares an unresponsive one down.
    pub silent_noticed_s: f64,
    /// The suspicions in the whole mesh during a minute in which 10% of the packets are lost.
    pub false_suspicions: u64,
    /// The number of times that any node declared another down in that minute.
    pub false_downs: usize,
}

/// Measures a mesh of at least four nodes that start within one second. Fails if their views do not converge.
pub fn measure(seed: u64, nodes: u32) -> Result<MeshMetrics, String> {
    let mut mesh = SimMesh::cluster(seed, nodes);
    let full_view_s = mesh.converge()?.as_secs_f64();

    mesh.run(SETTLE_TIME);
    mesh.nodes.iter_mut().for_each(|node| node.sent_bytes = 0);
    mesh.run(Duration::from_secs(IDLE_SECONDS));
    let workers = &mesh.nodes[1..];
    let conns = || workers.iter().map(|node| node.conns.len());
    let connections = (10.0 * conns().sum::<usize>() as f64 / workers.len() as f64).round() / 10.0;
    let connections_max = conns().max().unwrap_or(0);
    let table_bytes = workers[0].machine.table_bytes();
    let worker_bytes_per_s =
        workers.iter().map(|node| node.sent_bytes).sum::<u64>() / workers.len() as u64 / IDLE_SECONDS;
    let scheduler_bytes_per_s = mesh.nodes[0].sent_bytes / IDLE_SECONDS;

    mesh.end(1, Departure::Ended);
    let killed_noticed_s = mesh.converge()?.as_secs_f64();
    mesh.end(2, Departure::Silent);
    let silent_noticed_s = mesh.converge()?.as_secs_f64();

    (mesh.loss_percent, mesh.suspicions, mesh.verdicts) = (10, 0, Vec::new());
    mesh.run(Duration::from_secs(60));
    Ok(MeshMetrics {
        nodes,
        full_view_s,
        connections,
        connections_max,
        table_bytes,
        worker_bytes_per_s,
        scheduler_bytes_per_s,
        killed_noticed_s,
        silent_noticed_s,
        false_suspicions: mesh.suspicions,
        false_downs: mesh.verdicts.len(),
    })
}
