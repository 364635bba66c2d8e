//! Requests that go from a client straight to a worker's Python processes. They need no slot.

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
use crate::value::PyValue;
use crate::worker::PythonWorker;

inventory::submit! { PythonAnswerer(answer) }

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Runs a call in one process. If it `sets_up` and returns, all other processes run it before their next task.
    Run { call: SetUpCall, sets_up: bool },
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
    /// The processes are replaced, or the worker has the lasting call already.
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
                    Request::Restart => None,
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
    let Request::Run { call, sets_up } = request else {
        host.restart(&worker);
        return Ok(Answer::Done);
    };
    let restarts = worker.setup.restarts();
    let mut slot = host.take(node, Need::AtOnce)?;
    if call.lasting.as_ref().is_some_and(|id| worker.setup.has(id)) {
        host.put_back(slot);
        return Ok(Answer::Done);
    }
    let answer = match slot.run_outside(node, &call)? {
        Outcome::Returned(value) => {
            let is_dropped = sets_up && !worker.setup.push(call, &slot.process().setup, restarts);
            Answer::Returned { value, is_dropped }
        }
        Outcome::Raised { message, data } => Answer::Failed(FailureCause::Raised { message, data }),
        Outcome::Split(_) => return Err(HostError::Protocol("parts of a result that has no users".to_owned())),
    };
    host.put_back(slot);
    Ok(answer)
}
