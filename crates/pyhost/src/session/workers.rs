//! A client's [requests](crate::requests) for the Python processes of workers.

use std::sync::Arc;
use std::time::Duration;

use starling_client::{Cluster, PythonHandler};
use starling_core::ids::{JobId, NodeId};
use starling_core::wire::WorkerInfo;
use starling_runtime::mesh::MeshError;
use starling_runtime::task::Future;

use super::options::{self, Options};
use super::replies::Failure;
use super::{Session, plugins};
use crate::error::HostError;
use crate::frame::Frame;
use crate::interpreter::python_of;
use crate::origin;
use crate::requests::{Answer, Request};
use crate::setup::{BYTES_MAX, CALLS_MAX, SetUpCall};
use crate::value::PyValue;

/// The pause before a worker that could not be reached is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

impl Session {
    /// Runs a call on the worker that its options name. With the option `plugin`, it registers that instead.
    pub(super) fn run_on(&self, frame: Frame) -> Result<(), HostError> {
        let options::Request { options, inputs, value } =
            options::Request::read(frame.body, frame.descriptor)?.resolve_workers(self);
        let (cluster, inputs) = (self.cluster(), self.inputs(&inputs));
        let origin = self.origin.lock().map_or_else(|| cluster.job(), |parent| parent.job);
        self.respond_with(frame.number, async move { run_on(&cluster, origin, options?, value, inputs?.0).await });
        Ok(())
    }

    /// Makes all workers start the processes of their slots.
    pub(super) async fn start_processes(&self) -> Result<(), String> {
        let cluster = self.cluster();
        let workers = cluster.settled_workers().await.map_err(|error| error.to_string())?;
        futures::future::join_all(workers.iter().map(|worker| prepare(&cluster, worker))).await;
        Ok(())
    }

    /// Drops the client's tasks, and makes all workers replace their processes.
    pub(super) async fn restart(&self) -> Result<(), String> {
        let cluster = self.cluster();
        cluster.restart().await.map_err(|error| error.to_string())?;
        let workers = cluster.settled_workers().await.map_err(|error| error.to_string())?;
        send_to_workers(&cluster, &workers, &Request::Restart).await;
        Ok(())
    }
}

/// Sends a request to each of these workers that runs Python, until it has answered or left.
pub(super) async fn send_to_workers(cluster: &Cluster, workers: &[WorkerInfo], request: &Request) {
    let with_python = workers.iter().filter(|worker| python_of(&worker.resources).is_some());
    let send_to = async |node| {
        while matches!(ask(cluster, node, request).await, Ok(None)) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    futures::future::join_all(with_python.map(|worker| send_to(worker.node))).await;
}

async fn run_on(
    cluster: &Cluster,
    origin: JobId,
    options: Options,
    call: PyValue,
    futures: Vec<Future<PyValue>>,
) -> Result<PyValue, Failure> {
    if let Some(plugin) = options.plugin {
        return plugins::register(cluster, origin, *plugin, call).await;
    }
    let mut inputs = Vec::with_capacity(futures.len());
    for future in futures {
        inputs.push(Arc::unwrap_or_clone(future.shared().await.map_err(|error| Failure::from(&error))?));
    }
    let call = SetUpCall { call: if options.sets_up { origin::attach(call, origin) } else { call }, inputs };
    let address = options.workers.first().ok_or_else(|| Failure::other("the call names no worker".to_owned()))?;
    let workers = cluster.settled_workers().await.map_err(|error| Failure::from(&error))?;
    let worker = workers
        .iter()
        .find(|worker| worker.node.hex().starts_with(address))
        .ok_or_else(|| worker_left_error(address))?;
    match ask(cluster, worker.node, &Request::Run { call, sets_up: options.sets_up }).await? {
        Some(Answer::Returned { value, is_dropped }) => {
            if is_dropped {
                tracing::warn!(
                    "a call of client.run has reached only one process of {}, which keeps at most {CALLS_MAX} different \
                     ones with {} MiB: client.restart() makes room",
                    worker.name,
                    BYTES_MAX >> 20
                );
            }
            if options.sets_up {
                prepare(cluster, worker).await;
            }
            Ok(value)
        }
        Some(Answer::Failed(cause)) => Err(Failure::from_cause(&cause, format!("the call on {} {cause}", worker.name))),
        Some(Answer::Done | Answer::Log(_)) => Ok(PyValue::default()),
        None => Err(worker_left_error(&worker.name)),
    }
}

/// Makes a worker prepare its processes now. If that fails, each is prepared before its first task.
async fn prepare(cluster: &Cluster, worker: &WorkerInfo) {
    let _ = ask(cluster, worker.node, &Request::Prepare { slots: worker.nthreads as usize }).await;
}

/// Sends a request to a worker, as soon as it is reachable. `None` if the link broke after the request was sent.
///
/// # Errors
/// The worker is no longer in the cluster, or the client is a viewer.
pub(super) async fn ask(cluster: &Cluster, node: NodeId, request: &Request) -> Result<Option<Answer>, Failure> {
    let decode_error = |error: postcard::Error| Failure::other(format!("cannot decode a worker's response: {error}"));
    let request = request.encode();
    loop {
        match PythonHandler::ask(cluster.mesh(), node, request.clone()).await {
            Ok(answer) => return answer.map(|answer| postcard::from_bytes(&answer).map_err(decode_error)).transpose(),
            Err(error @ MeshError::NotAllowed { .. }) => return Err(Failure::other(error.to_string())),
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
        let workers = cluster.settled_workers().await.map_err(|error| Failure::from(&error))?;
        if workers.iter().all(|worker| worker.node != node) {
            return Err(worker_left_error(&node.hex()));
        }
    }
}

fn worker_left_error(worker: &str) -> Failure {
    Failure::worker_lost(format!("the worker {worker} has left: scheduler_info() lists the current workers"))
}
