//! Python's `Reschedule`: runs a task again until it no longer raises that, which the scheduler does not count.
//!
//! A worker cannot hand a started task back. So the task stays here, frees its slot, and offers its call to the other
//! workers in turn, as a *delegate* task. Their last turn is followed by another run on this worker.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use starling_client::{Cluster, CurrentNode, ScatterOptions};
use starling_core::failure::FailureCause;
use starling_core::ids::NodeId;
use starling_core::wire::WorkerInfo;
use starling_runtime::executor::block_on;
use starling_runtime::task::ClientError;
use starling_runtime::value::Value;

use crate::address::resolve_worker_names;
use crate::error::HostError;
use crate::interpreter::python_of;
use crate::state::results::Reference;
use crate::task::{self, TaskResult};
use crate::value::PyValue;

/// The pause before each further round of all workers doubles between these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The interval between checks that the worker of a delegate is still there.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Where a task may run again. It follows the pickle of the exception, with its length and a marker.
#[derive(Debug, PartialEq, Deserialize)]
pub(crate) struct RescheduleRequest {
    /// The names that the task is restricted to; empty for all workers.
    workers: Vec<String>,
    is_local: bool,
}

impl RescheduleRequest {
    pub(crate) fn of(result: &TaskResult) -> Option<RescheduleRequest> {
        let Err(FailureCause::Raised { data, .. }) = result else { return None };
        let (rest, length) = data.strip_suffix(b"R")?.split_last_chunk()?;
        let start = rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?;
        serde_json::from_slice(&rest[start..]).ok()
    }

    /// Returns the first result that is not another request. `run_here` runs the call on this worker.
    pub(crate) fn run(self, call: &PyValue, inputs: &[Arc<PyValue>], run_here: impl Fn() -> TaskResult) -> TaskResult {
        // An input that cannot be pickled exists only here.
        let may_move = !self.is_local && Reference::among(inputs).is_none();
        let cluster = may_move.then(Cluster::current).and_then(Result::ok);
        let mut pause = PAUSE_MIN;
        loop {
            if let Some(cluster) = &cluster {
                for node in self.other_workers(cluster) {
                    if let Some(result) = block_on(run_delegate(cluster, node, call, inputs)) {
                        return result;
                    }
                }
            }
            block_on(async { tokio::time::sleep(pause).await });
            pause = (2 * pause).min(PAUSE_MAX);
            let result = run_here();
            if RescheduleRequest::of(&result).is_none() {
                return result;
            }
        }
    }

    /// The other workers that may run the task, from a random one on.
    fn other_workers(&self, cluster: &Cluster) -> Vec<NodeId> {
        let Some(node) = CurrentNode::get() else { return Vec::new() };
        let python = node.worker_info().and_then(|info| python_of(&info.resources));
        let names = resolve_worker_names(cluster, &self.workers);
        let is_named = |info: &WorkerInfo, name: &String| {
            // A short name, such as "0", is not meant as the prefix of an id.
            [&info.name, &info.host].contains(&name) || (name.len() >= 8 && info.node.hex().starts_with(name))
        };
        let mut workers = cluster.worker_infos();
        workers.retain(|info| info.node != node.node() && python_of(&info.resources) == python);
        workers.retain(|info| names.is_empty() || names.iter().any(|name| is_named(info, name)));
        let first = rand::random::<u32>() as usize % workers.len().max(1);
        workers.rotate_left(first);
        workers.into_iter().map(|info| info.node).collect()
    }
}

/// The output by which a delegate passes on a request. No pickle is empty.
pub(crate) fn refusal() -> Value {
    Value::live(PyValue::default())
}

/// Runs the call on another worker. `None` if it is rescheduled again, or if the worker leaves.
async fn run_delegate(cluster: &Cluster, node: NodeId, call: &PyValue, inputs: &[Arc<PyValue>]) -> Option<TaskResult> {
    let output = async {
        let mut futures = Vec::with_capacity(inputs.len());
        for input in inputs {
            let options = ScatterOptions::new().workers([node.hex()]);
            futures.push(cluster.scatter_with(PyValue::clone(input), options).await?);
        }
        cluster.submit(task::delegate(call.clone(), futures).workers([node.hex()])).value().await
    };
    let has_left = async {
        while cluster.worker_infos().iter().any(|info| info.node == node) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let output: Result<Value, ClientError> = tokio::select! {
        output = output => output,
        () = has_left => return None,
    };
    match output {
        Ok(output) => match output.get::<PyValue>() {
            Ok(value) if value.pieces().is_empty() => None,
            Ok(value) if Reference::of(&value).is_some() => {
                let text = "a task that was rescheduled to another worker must return a value that can be pickled";
                Some(Err(HostError::State(text.to_owned()).into_cause()))
            }
            // An output with parts is not a `PyValue`.
            _ => Some(Ok(output)),
        },
        Err(ClientError::Failed(failure)) if matches!(failure.cause, FailureCause::Raised { .. }) => {
            Some(Err(failure.cause))
        }
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn request_in(data: &'static [u8]) -> Option<RescheduleRequest> {
        RescheduleRequest::of(&Err(FailureCause::Raised { message: String::new(), data: Bytes::from_static(data) }))
    }

    #[test]
    fn a_request_follows_the_pickle() {
        let request = request_in(b"\x01pickle.{\"workers\":[\"a\"],\"is_local\":true}\x21\0\0\0R");
        assert_eq!(request, Some(RescheduleRequest { workers: vec!["a".to_owned()], is_local: true }));
    }

    #[test]
    fn other_exceptions_have_none() {
        assert_eq!([b"\x01pickle.".as_slice(), b"R", b"\xff\0\0\0R"].map(request_in), [None, None, None]);
    }
}
