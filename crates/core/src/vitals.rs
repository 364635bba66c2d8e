//! Worker metrics.

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// The metrics that a worker reports about its process, tasks, transfers and disk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerVitals {
    /// The worker's node.
    pub node: NodeId,
    /// The worker's name.
    pub name: String,
    /// The resident memory of the node's process, and of the processes that it has started, such as those of Python
    /// tasks. Workers that share a process, as in an embedded cluster, each give their part of it.
    pub process_bytes: u64,
    /// The CPU usage of the same processes since the last request, in percent of one core. Requests within half a
    /// second of each other get the same value.
    pub cpu_percent: f32,
    /// The worker's memory limit in bytes; `None` without one.
    pub memory_limit: Option<u64>,
    /// The `process_bytes` above which outputs go to disk, even if they are few.
    pub spill_at: Option<u64>,
    /// The bytes, of outputs or of the processes, above which the worker starts no task.
    pub pause_at: Option<u64>,
    /// The bytes of outputs in memory.
    pub memory_outputs: u64,
    /// The bytes of outputs that are on disk only.
    pub disk_outputs: u64,
    /// The bytes that the worker has freed since its start by writing outputs to disk.
    pub spilled: u64,
    /// The free bytes on the disk of these outputs; `None` if the worker writes none.
    pub disk_free: Option<u64>,
    /// The bytes of outputs that the node has fetched from each other node since its start.
    pub received: Vec<(NodeId, u64)>,
    /// The bytes of outputs that other nodes and clients have fetched from this one since its start.
    pub sent: u64,
    /// The number of tasks that have succeeded on this worker since its start.
    pub finished: u64,
    /// The number of attempts that have failed there. Cancelled ones do not count.
    pub failed: u64,
    /// The run time of all attempts that have ended there, in microseconds.
    pub run_us: u64,
}
