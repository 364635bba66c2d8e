//! Out-of-band requests from a client to a worker's Python processes, such as `client.run`. They need no slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use starling_client::{CurrentNode, PythonHandler};
use starling_core::failure::FailureCause;
use starling_core::ids::{JobId, TaskId};
use starling_runtime::task::inventory;
use tokio::runtime::Handle;

use crate::error::HostError;
use crate::events::LogLine;
use crate::frame::{NO_DEPENDENTS, NOT_REPEATED};
use crate::origin;
use crate::plugins::sync::cached_setup_call;
use crate::pool::{ProcessRequirement, PythonHost};
use crate::setup::{Pushed, SetUpCall};
use crate::slot::Slot;
use crate::value::PyValue;
use crate::worker::PythonWorker;

/// The longest time that a client waits for the processes of a worker to be prepared.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);

inventory::submit! { PythonHandler(answer) }

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Runs a call in one process. If `sets_up` is true and the call succeeds, all other processes replay it before
    /// their next task.
    Run { call: SetUpCall, sets_up: bool },
    /// Starts processes for this many slots, and runs the pending setup calls in all idle ones now. A call may clear a
    /// directory, which must not happen after tasks have started to fill it.
    Prepare { slots: usize },
    /// Replaces all processes.
    Restart,
    /// Replaces all processes after their current tasks, and keeps the setup calls.
    RetireProcesses,
    /// Makes the worker read the plugin registry before its next task.
    PluginsChanged,
    /// Stores or deletes a plugin's setup call on any node.
    HoldPlugin { id: String, call: Option<PyValue> },
    /// Asks any node for the setup call of a plugin.
    FetchPlugin { id: String },
    /// Asks any node for its log.
    Log,
    /// Passes a JSON query about its stacks to each process. The value is the JSON list of their answers.
    Inspect { query: String },
    /// Like `Restart`, but running tasks are killed, and start again.
    KillAndRestart,
    /// Publishes the worker's counts for this job now. A node before protocol 13 has none, and answers `Failed`.
    PublishNativeCalls { job: JobId },
    /// Asks for the job's calls that the worker is finishing. The value is their JSON list. Since protocol 14.
    FinishingCalls { job: JobId },
    /// Asks for the versions of the interpreter's packages. The value is their JSON object. Since protocol 15.
    Packages,
    /// Asks for the start-up times of the job's latest tasks. The value is their JSON list. Since protocol 15.
    StartUpTimes { job: JobId },
    /// Asks for the calls of all jobs that the worker is finishing. The value is their JSON list. With `is_closing`,
    /// the worker first waits briefly until all its running tasks are among them. Before that, it lets the
    /// `ending_jobs` begin no further call. Since protocol 16.
    UnneededCalls { is_closing: bool, ending_jobs: Vec<JobId> },
    /// Kills the calls that these tasks are finishing. Since protocol 16.
    KillCalls { tasks: Vec<TaskId> },
}

impl Request {
    pub(crate) fn encode(&self) -> Bytes {
        // Every request can be encoded.
        postcard::to_stdvec(self).unwrap_or_default().into()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Returned {
        value: PyValue,
        /// True if the call could not be saved for other processes, because the setup list is full.
        is_dropped: bool,
    },
    Failed(FailureCause),
    /// There is no value to return.
    Done,
    Log(Vec<LogLine>),
}

fn answer(node: CurrentNode, request: Bytes) -> BoxFuture<'static, Bytes> {
    Box::pin(async move {
        let failed = |message: String| Answer::Failed(FailureCause::Error { message, sources: Vec::new() });
        let answer = match postcard::from_bytes::<Request>(&request) {
            Ok(request) => {
                let worker = PythonWorker::of(&node);
                let _permit = match request {
                    Request::Run { .. } => worker.calls.acquire().await.ok(),
                    _ => None,
                };
                let joined = tokio::task::spawn_blocking(move || execute(&node, request)).await;
                let answer = joined.unwrap_or(Err(HostError::Closed));
                answer.unwrap_or_else(|error| Answer::Failed(error.into_cause()))
            }
            Err(error) => failed(format!("the worker cannot read the request: {error}")),
        };
        // Every answer can be encoded.
        postcard::to_stdvec(&answer).unwrap_or_default().into()
    })
}

fn execute(node: &CurrentNode, request: Request) -> Result<Answer, HostError> {
    let (host, worker) = (PythonHost::get(), PythonWorker::of(node));
    match request {
        Request::Run { call, sets_up } => return run(host?, node, call, sets_up),
        Request::Prepare { slots } => prepare(host?, node, slots)?,
        Request::Restart => host?.restart(&worker),
        Request::KillAndRestart => {
            let host = host?;
            // The tasks must not start again with the earlier setup calls.
            worker.setup.restart();
            host.kill_busy(&worker);
            host.drop_retired();
            crate::shutdown::wait_for_all();
        }
        Request::Inspect { query } => {
            let answers = crate::profile::inspect(host?, worker.node, &query).to_string();
            return Ok(Answer::Returned { value: PyValue::of(answers.into()), is_dropped: false });
        }
        Request::FinishingCalls { job } => {
            let calls = serde_json::json!(crate::finishing::list(host?, &worker, job)).to_string();
            return Ok(Answer::Returned { value: PyValue::of(calls.into()), is_dropped: false });
        }
        Request::UnneededCalls { is_closing, ending_jobs } => {
            if !ending_jobs.is_empty() {
                worker.finishing.end_jobs(ending_jobs);
            }
            let calls = serde_json::json!(crate::finishing::list_all(host?, &worker, is_closing)).to_string();
            return Ok(Answer::Returned { value: PyValue::of(calls.into()), is_dropped: false });
        }
        Request::KillCalls { tasks } => worker.finishing.kill(&tasks),
        Request::Packages => {
            let versions = serde_json::json!(crate::packages::of_interpreter(&host?.interpreter)?).to_string();
            return Ok(Answer::Returned { value: PyValue::of(versions.into()), is_dropped: false });
        }
        Request::StartUpTimes { job } => {
            let times = serde_json::json!(worker.start_up.of_job(job)).to_string();
            return Ok(Answer::Returned { value: PyValue::of(times.into()), is_dropped: false });
        }
        Request::RetireProcesses => host?.retire_all(&worker),
        Request::PluginsChanged => worker.plugins.invalidate(),
        Request::HoldPlugin { id, call: Some(call) } => drop(worker.plugins.stored_calls.lock().insert(id, call)),
        Request::HoldPlugin { id, call: None } => drop(worker.plugins.stored_calls.lock().remove(&id)),
        Request::FetchPlugin { id } => {
            if let Some(value) = cached_setup_call(&worker, &id) {
                return Ok(Answer::Returned { value, is_dropped: false });
            }
        }
        Request::PublishNativeCalls { job } => Handle::current().block_on(worker.native_calls.publish(node, job)),
        Request::Log => return Ok(Answer::Log(worker.log.lines())),
    }
    Ok(Answer::Done)
}

/// Prepares the processes of this many slots in parallel.
pub(crate) fn prepare(host: &'static PythonHost, node: &CurrentNode, slots: usize) -> Result<(), HostError> {
    let (in_progress, all_done) = mpsc::sync_channel::<()>(0);
    let has_outdated = Arc::new(AtomicBool::new(false));
    for mut slot in host.acquire_unprepared(node, slots)? {
        let (node, in_progress, has_outdated) = (node.clone(), in_progress.clone(), Arc::clone(&has_outdated));
        tokio::task::spawn_blocking(move || {
            // A process that fails here is dropped. A task that meets the same failure reports it.
            if slot
                .handshake(&host.interpreter, &node)
                .and_then(|()| slot.out_of_band(&node, Slot::run_setup_calls))
                .is_ok()
            {
                has_outdated.fetch_or(host.end_if_outdated(slot.process()), Ordering::Release);
                host.return_slot(slot);
            }
            drop(in_progress);
        });
    }
    drop(in_progress);
    if all_done.recv_timeout(PREPARE_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
        tracing::warn!(
            "a Python process is not ready after {PREPARE_TIMEOUT:?}: each process imports the script and repeats \
             the calls of client.run, so use client.run_once for a call that only one process can make"
        );
    }
    // The replacements are no forks, so they are not replaced in turn.
    if has_outdated.load(Ordering::Acquire) { prepare(host, node, slots) } else { Ok(()) }
}

/// Acquires a process for an out-of-band call, and runs its pending setup calls.
fn acquire_prepared(host: &PythonHost, node: &CurrentNode) -> Result<Slot, HostError> {
    loop {
        let mut slot = host.acquire(node, ProcessRequirement::Immediate)?;
        slot.out_of_band(node, Slot::run_setup_calls)?;
        if !host.end_if_outdated(slot.process()) {
            return Ok(slot);
        }
    }
}

fn run(host: &'static PythonHost, node: &CurrentNode, mut call: SetUpCall, sets_up: bool) -> Result<Answer, HostError> {
    let worker = PythonWorker::of(node);
    let (restarts, origin) = (worker.setup.restarts(), origin::detach(&mut call.call));
    let mut slot = acquire_prepared(host, node)?;
    // Other threads see the effects of the call without repeating it.
    let sets_up = sets_up && !slot.process().is_thread();
    if sets_up {
        slot.announce_run(false);
    } else {
        slot.process().fork.mark_used();
    }
    let result = slot.out_of_band(node, |slot| slot.run_call(&call))?.into_result();
    let dependents = origin.filter(|_| !slot.has_reported(NO_DEPENDENTS));
    let pushed = (result.is_ok() && sets_up && !slot.has_reported(NOT_REPEATED)).then(|| {
        // Another call has finished meanwhile. This process would run the two in a different order than the others.
        if !worker.setup.is_caught_up(&slot.process().setup) {
            slot.process().retire();
        }
        worker.setup.push(call, dependents, &slot.process().setup, restarts)
    });
    let is_dropped = pushed == Some(Pushed::Dropped);
    if is_dropped {
        slot.process().fork.mark_used();
    }
    host.end_if_outdated(slot.process());
    host.return_slot(slot);
    if let Some(Pushed::Listed(number)) = pushed
        && dependents.is_some()
        && let Some(cause) = repeat_now(host, node, &worker, number)
    {
        return Ok(Answer::Failed(cause));
    }
    Ok(result.map_or_else(Answer::Failed, |value| Answer::Returned { value, is_dropped }))
}

/// Lets the idle processes repeat the call with this number. If that fails in one of them, the call is withdrawn, so
/// that the client gets the error now, and its later tasks do not.
fn repeat_now(
    host: &'static PythonHost,
    node: &CurrentNode,
    worker: &PythonWorker,
    number: u64,
) -> Option<FailureCause> {
    // If a process cannot start, a task that meets the same failure reports it.
    let _ = prepare(host, node, *worker.slots.get()?);
    let cause = host.processes_on(worker.node).iter().find_map(|process| process.setup.failure_of(number))?;
    worker.setup.withdraw(number);
    Some(cause)
}
