//! Requests that go from a client straight to a worker's Python processes. They need no slot.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use starling_client::{CurrentNode, PythonAnswerer};
use starling_core::failure::FailureCause;
use starling_runtime::task::inventory;

use crate::error::HostError;
use crate::outcome::Outcome;
use crate::pool::{Need, PythonHost};
use crate::setup::SetUpCall;
use crate::slot::Slot;
use crate::value::PyValue;
use crate::worker::PythonWorker;

/// The longest time that a client waits for the processes of a worker to be prepared.
const PREPARE_MAX: Duration = Duration::from_secs(30);

inventory::submit! { PythonAnswerer(answer) }

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Runs a call in one process. If it `sets_up` and returns, all other processes run it before their next task.
    Run { call: SetUpCall, sets_up: bool },
    /// Starts the processes of so many slots, and has all idle ones run the set-up calls now. A call may clear a folder,
    /// which must not happen when tasks have begun to fill it.
    Prepare { slots: usize },
    /// Replaces all processes.
    Restart,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Returned {
        value: PyValue,
        /// True if the call was to set up other processes, and the list had no room for it.
        is_dropped: bool,
    },
    Failed(FailureCause),
    /// The processes are prepared or replaced, or the worker has the lasting call already.
    Done,
}

fn answer(node: CurrentNode, request: Bytes) -> BoxFuture<'static, Bytes> {
    Box::pin(async move {
        let failed = |message: String| Answer::Failed(FailureCause::Error { message, sources: Vec::new() });
        let answer = match postcard::from_bytes::<Request>(&request) {
            Ok(request) => {
                let worker = PythonWorker::of(&node);
                let _permit = match request {
                    Request::Run { .. } => worker.calls.acquire().await.ok(),
                    Request::Prepare { .. } | Request::Restart => None,
                };
                let answered = tokio::task::spawn_blocking(move || carry_out(&node, request)).await;
                let answer = answered.unwrap_or(Err(HostError::Closed));
                answer.unwrap_or_else(|error| Answer::Failed(error.into_cause()))
            }
            Err(error) => failed(format!("the worker cannot read the request: {error}")),
        };
        // Every answer can be encoded.
        postcard::to_stdvec(&answer).unwrap_or_default().into()
    })
}

fn carry_out(node: &CurrentNode, request: Request) -> Result<Answer, HostError> {
    let (host, worker) = (PythonHost::get()?, PythonWorker::of(node));
    match request {
        Request::Run { call, sets_up } => return run(host, node, call, sets_up),
        Request::Prepare { slots } => prepare(host.take_unprepared(node, slots)?, host, node),
        Request::Restart => host.restart(&worker),
    }
    Ok(Answer::Done)
}

/// Prepares these processes side by side.
fn prepare(slots: Vec<Slot>, host: &'static PythonHost, node: &CurrentNode) {
    let (at_work, all_done) = mpsc::sync_channel::<()>(0);
    for mut slot in slots {
        let (node, at_work) = (node.clone(), at_work.clone());
        tokio::task::spawn_blocking(move || {
            // A process that fails here is dropped. A task that meets the same failure reports it.
            if slot.greet(&host.interpreter, &node).and_then(|()| slot.outside(&node, Slot::set_up)).is_ok() {
                host.put_back(slot);
            }
            drop(at_work);
        });
    }
    drop(at_work);
    if all_done.recv_timeout(PREPARE_MAX) == Err(RecvTimeoutError::Timeout) {
        tracing::warn!(
            "a Python process is not ready after {PREPARE_MAX:?}: each process imports the script and repeats the \
             calls of client.run, so give a call that only one process can make to client.run_once"
        );
    }
}

fn run(host: &PythonHost, node: &CurrentNode, call: SetUpCall, sets_up: bool) -> Result<Answer, HostError> {
    let worker = PythonWorker::of(node);
    let restarts = worker.setup.restarts();
    let mut slot = host.take(node, Need::AtOnce)?;
    if call.lasting.as_ref().is_some_and(|id| worker.setup.has(id)) {
        host.put_back(slot);
        return Ok(Answer::Done);
    }
    let answer = match slot.outside(node, |slot| slot.set_up().and_then(|()| slot.run_call(&call)))? {
        Outcome::Returned(value) => {
            // Another call has ended meanwhile, which this process would run after this one, and all others before.
            if sets_up && !worker.setup.is_seen(&slot.process().setup) {
                slot.process().retire();
            }
            let is_dropped = sets_up && !worker.setup.push(call, &slot.process().setup, restarts);
            Answer::Returned { value, is_dropped }
        }
        Outcome::Raised { message, data } => Answer::Failed(FailureCause::Raised { message, data }),
        Outcome::Split(_) => return Err(HostError::Protocol("parts of a result that has no users".to_owned())),
    };
    host.put_back(slot);
    Ok(answer)
}
