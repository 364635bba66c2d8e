//! The two built-in tasks: one runs any Python call, and the other returns a Python value.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use starling_client::CurrentNode;
use starling_core::failure::FailureCause;
use starling_runtime::executor::{Cancellation, current_task, preparing};
use starling_runtime::parts::Parts;
use starling_runtime::task::{Call, Entries, Future, Linked, TaskArgs, TaskDef, inventory};
use starling_runtime::value::{Encoded, Value};

use crate::debugger;
use crate::error::HostError;
use crate::inputs::share_received;
use crate::origin;
use crate::outcome::Outcome;
use crate::overlap::{self, Entry};
use crate::plugins::sync::sync_blocking;
use crate::pool::{ProcessRequirement, PythonHost};
use crate::process::Process;
use crate::reschedule::{RescheduleRequest, refusal};
use crate::slot::Slot;
use crate::speculation::{self, Arguments};
use crate::state::results::Reference;
use crate::trailer::Trailer;
use crate::value::PyValue;
use crate::worker::PythonWorker;

/// Its arguments are an opaque call and the outputs that the call refers to. If the task reads parts of multi-part
/// outputs, the part index and those outputs follow ([`call`]).
pub(crate) static PYTHON: TaskDef = TaskDef {
    name: "starling::python",
    signature: "(call: PyValue, inputs: Vec<PyValue>) -> PyValue",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(run), items: None },
};

inventory::submit! { Linked(&PYTHON) }

/// The identity task. The ledger persists the calls of a data set, so wrapping a value in this task persists the value.
static VALUE: TaskDef = TaskDef {
    name: "starling::python_value",
    signature: "(value: PyValue) -> PyValue",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(|args| Ok(Value::live(PyValue::clone(&*args.shared(0)?)))), items: None },
};

inventory::submit! { Linked(&VALUE) }

/// The maximum number of local reruns within one attempt.
const RERUNS_MAX: usize = 8;

/// The number of arguments of a [`delegate`]: it has a part index, but no multi-part inputs.
const DELEGATE_ARGS: usize = 3;

pub(crate) type TaskResult = Result<Value, FailureCause>;

/// Selects the part that a task reads from its multi-part inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartSelection {
    pub(crate) number: u32,
    /// The number of parts that these outputs have.
    pub(crate) of: u32,
    /// The number of these outputs, which are the first inputs.
    pub(crate) outputs: usize,
    /// The number of input sets at the end of these outputs, and of their members. Python sees only the members.
    pub(crate) sets: (usize, usize),
}

/// A call with its inputs.
pub(crate) fn call(call: PyValue, mut inputs: Vec<Future<PyValue>>, part: Option<PartSelection>) -> Call<PyValue> {
    let builder = Call::new(&PYTHON).arg::<PyValue>(call);
    let Some(part) = part else { return builder.arg::<Vec<PyValue>>(inputs) };
    // The multi-part inputs must come last.
    let whole_inputs = inputs.split_off(part.outputs.min(inputs.len()));
    let first_part_input = whole_inputs.len();
    let builder = builder.arg::<Vec<PyValue>>(whole_inputs).arg::<u32>(part.number);
    let (set_count, members) = part.sets;
    let sets = inputs.split_off(inputs.len().saturating_sub(set_count));
    let builder = inputs.into_iter().fold(builder, |builder, output| builder.arg::<PyValue>(output));
    builder.input_sets(sets, members).part(part.number as usize, part.of as usize, first_part_input)
}

/// A call on behalf of a [rescheduled](crate::reschedule) task, which returns [`refusal`] if it is rescheduled itself.
pub(crate) fn delegate(call: PyValue, inputs: Vec<Future<PyValue>>) -> Call<PyValue> {
    self::call(call, inputs, None).arg::<u32>(0_u32)
}

/// A call that returns this value, before other tasks and without Python.
pub(crate) fn returning(value: PyValue) -> Call<PyValue> {
    Call::new(&VALUE).arg::<PyValue>(value).priority(i32::MAX)
}

/// A call that returns the output of this future, without Python.
pub(crate) fn copying(future: Future<PyValue>) -> Call<PyValue> {
    Call::new(&VALUE).arg::<PyValue>(future)
}

fn run(args: &mut TaskArgs) -> TaskResult {
    let prefetched = match run_prefetched(args).map_err(HostError::into_cause)? {
        ControlFlow::Break(result) if RescheduleRequest::of(&result).is_none() => return result,
        prefetched => prefetched,
    };
    let (call, inputs) = arguments(args)?;
    let run_here = |requirement| run_in_slot(&call, &inputs, requirement).map_err(HostError::into_cause)?;
    let result = match prefetched {
        ControlFlow::Break(result) => result,
        ControlFlow::Continue(requirement) => run_here(requirement),
    };
    match RescheduleRequest::of(&result) {
        None => result,
        Some(_) if Cancellation::current().is_unneeded() => Err(FailureCause::Cancelled),
        Some(_) if args.len() == DELEGATE_ARGS => Ok(refusal()),
        Some(request) => request.run(&call, &inputs, || run_here(ProcessRequirement::Any)),
    }
}

/// Converts the outcome of a task to its result, and returns its slot to the pool. It has `waited` so long to start.
fn finish(outcome: Outcome, slot: Slot, host: &PythonHost, waited: Duration) -> TaskResult {
    slot.process().worker.start_up.record(&slot, waited);
    let result = match outcome {
        Outcome::Returned(value) => match Reference::of(&value) {
            Some(reference) => reference.pin(value, &slot).map_err(HostError::into_cause),
            None => Ok(Value::live(value)),
        },
        Outcome::Split(parts, fingerprint) => encode_parts(&parts, fingerprint),
        Outcome::Raised { message, data } => Err(FailureCause::Raised { message, data }),
    };
    host.after_task(slot);
    result
}

/// An output with these parts. They are encoded, which copies nothing, so that the store sees their shared memory.
fn encode_parts(parts: &[PyValue], fingerprint: Option<u64>) -> TaskResult {
    let parts: Result<Vec<Value>, _> = parts.iter().map(|part| Encoded::of(part).map(Value::Encoded)).collect();
    let parts = Parts::new(parts.map_err(|error| FailureCause::Codec { message: error.to_string() })?);
    Ok(Value::live(match fingerprint {
        Some(fingerprint) => parts.with_fingerprint(fingerprint),
        None => parts,
    }))
}

/// The call of a task, and the inputs in the order in which the call numbers them.
pub(crate) fn arguments(args: &mut TaskArgs) -> Result<Arguments, FailureCause> {
    let call: Arc<PyValue> = args.shared(0)?;
    let mut inputs = parts(args)?;
    share_received(args, 1);
    inputs.extend(args.list_shared::<PyValue>(1)?);
    Ok((call, inputs))
}

/// The parts that the task reads, which Python sees as its first inputs.
fn parts(args: &mut TaskArgs) -> Result<Vec<Arc<PyValue>>, FailureCause> {
    if args.len() <= 2 {
        return Ok(Vec::new());
    }
    let number = *args.shared::<u32>(2)?;
    let codec_error = |message: String| FailureCause::Codec { message };
    let outputs = 3..args.len();
    let parts = outputs.map(|index| {
        let part = args.shared::<Parts>(index)?.get::<PyValue>(number as usize);
        part.map_err(|error| codec_error(error.to_string()))?
            .ok_or_else(|| codec_error(format!("an input has no part {number}")))
    });
    parts.collect()
}

/// The outcome of the current task, if it was prefetched. The task still has to run if it was not, or if its process
/// exited before starting it or while shared with other tasks.
fn run_prefetched(args: &mut TaskArgs) -> Result<ControlFlow<TaskResult, ProcessRequirement>, HostError> {
    let host = PythonHost::get()?;
    let _permit = host.acquire_permit()?;
    let prefetched = current_task().and_then(|current| host.take_prefetched(current.task, current.attempt));
    let Some((mut slot, number)) = prefetched else { return Ok(ControlFlow::Continue(ProcessRequirement::Any)) };
    match slot.start_prefetched(number).and_then(|()| wait(&mut slot, Some(host), || arguments(args).ok())) {
        Ok(outcome) => Ok(ControlFlow::Break(finish(outcome, slot, host, Duration::ZERO))),
        Err(HostError::Ended { .. } | HostError::OverLimit(_)) if slot.has_exited_before_task() => {
            Ok(ControlFlow::Continue(ProcessRequirement::Any))
        }
        Err(error) => rerun_requirement(error, &slot).map(ControlFlow::Continue),
    }
}

/// Waits for a task that has started, and lets its process prefetch the next ones if it may be shared.
fn wait(
    slot: &mut Slot,
    sharing_host: Option<&PythonHost>,
    arguments: impl FnMut() -> Option<Arguments>,
) -> Result<Outcome, HostError> {
    if sharing_host.is_some() {
        slot.refill_prefetch_queue()?;
    }
    if debugger::is_attached() {
        // This keeps restarting the task's timeout.
        return preparing(|| slot.wait(sharing_host));
    }
    speculation::wait(slot, sharing_host, arguments)
}

fn run_in_slot(
    call: &Arc<PyValue>,
    inputs: &[Arc<PyValue>],
    mut requirement: ProcessRequirement,
) -> Result<TaskResult, HostError> {
    let began_at = Instant::now();
    let host = PythonHost::get()?;
    let node = CurrentNode::get().ok_or(HostError::NoPython)?;
    let _permit = host.acquire_permit()?;
    // If the input is on another worker, Python raises the error that says so. Threads share all inputs.
    let pinned =
        Reference::among(inputs).filter(|reference| reference.node == node.node() && PythonHost::threads().is_none());
    let worker = PythonWorker::of(&node);
    if worker.finishing.is_current_task_ending() {
        return Err(HostError::State("the cluster is closing".to_owned()));
    }
    if pinned.is_some() {
        sync_blocking(host, &node, &worker)?;
    }
    let mut entry = match requirement {
        ProcessRequirement::Any if pinned.is_some() || Trailer::of(call, inputs).has_time_limit => Entry::Alone,
        ProcessRequirement::Any => Entry::MayJoin,
        _ => Entry::Rerun,
    };
    let (mut reruns, mut has_met_setup_failure) = (0, false);
    loop {
        let mut admission = overlap::admit(host, &node, &worker, entry)?;
        // If a run fails or unwinds, its slot is dropped, which aborts the task.
        let mut slot = match (admission.joined.take(), pinned) {
            (Some(joined), _) => joined,
            (None, Some(reference)) => reference.take_process(host)?,
            (None, None) => host.acquire(&node, requirement)?,
        };
        if pinned.is_some()
            && let Err(error) = check_devices(slot.process())
        {
            host.return_slot(slot);
            return Err(error);
        }
        let set_up = slot.run_setup_calls();
        if set_up.is_ok() && host.end_if_outdated(slot.process()) {
            continue;
        }
        if set_up.is_ok()
            && slot.process().setup.has_failures()
            && let Some(cause) = slot.setup_failure(origin::of_current_task(call))
        {
            // The cause may have passed, so the task gets one other process, which replaces this one. If that has just
            // failed for another task, only a process that is already there is worth trying.
            let origin = origin::of_current_task(call);
            if has_met_setup_failure {
                worker.setup.back_off(origin, Instant::now());
            }
            let may_replace = !worker.setup.is_backing_off(origin, Instant::now());
            let is_movable = pinned.is_none() && !slot.process().is_thread() && !has_met_setup_failure;
            let may_move = is_movable && (may_replace || has_idle_alternative(host, slot.process()));
            if may_move && may_replace && slot.process().results.is_empty() {
                slot.process().retire();
            }
            host.return_slot(slot);
            if !may_move {
                return Ok(Err(cause));
            }
            if requirement == ProcessRequirement::Any {
                requirement = ProcessRequirement::WithoutFailures;
            }
            (entry, has_met_setup_failure) = (Entry::Alone, true);
            continue;
        }
        slot.process().fork.mark_used();
        let cores = worker.shared_cores().filter(|_| set_up.is_ok());
        let _cores = match cores.map(|cores| cores.acquire(&mut slot, host)).transpose() {
            Ok(task) => task,
            Err(error) => {
                host.return_slot(slot);
                return Err(error);
            }
        };
        if set_up.is_ok() && Cancellation::current().is_unneeded() {
            host.return_slot(slot);
            return Err(HostError::Cancelled);
        }
        let sharing_host = (requirement != ProcessRequirement::Isolated).then_some(host);
        let waited = began_at.elapsed();
        let started = set_up.and_then(|()| slot.start(call, inputs, sharing_host));
        drop(admission);
        match started.and_then(|()| wait(&mut slot, sharing_host, || Some((Arc::clone(call), inputs.to_vec())))) {
            Ok(outcome) => return Ok(finish(outcome, slot, host, waited)),
            Err(error) if reruns < RERUNS_MAX && pinned.is_none() => requirement = rerun_requirement(error, &slot)?,
            Err(error) => return Err(error),
        }
        entry = if slot.process().tasks_since_overlap().is_some() { Entry::Rerun } else { Entry::Alone };
        reruns += 1;
    }
}

/// True if an idle process, in which no setup call has failed, can run the tasks of this one.
fn has_idle_alternative(host: &PythonHost, process: &Process) -> bool {
    let fits = |other: &Arc<Process>| other.allocation == process.allocation && !other.setup.has_failures();
    host.processes_on(process.worker.node).iter().any(|other| fits(other) && host.is_idle(other))
}

/// Checks that the process of a pinned input has the devices of the current task, if that requests any.
fn check_devices(process: &Process) -> Result<(), HostError> {
    let (needed, available) = (process.worker.current_allocation().devices, &process.allocation.devices);
    if needed.is_empty() || needed == *available {
        return Ok(());
    }
    Err(HostError::State(format!(
        "the task takes {} GPU, but an input cannot be pickled and stays in a process with {}: request the same number \
         for both tasks, or return a value that can be pickled",
        needed.len(),
        available.len()
    )))
}

/// The kind of process for an immediate rerun, if other tasks may have caused the previous process to exit.
fn rerun_requirement(error: HostError, slot: &Slot) -> Result<ProcessRequirement, HostError> {
    match error {
        HostError::Ended { .. } | HostError::OverLimit(_) if slot.was_shared() => Ok(ProcessRequirement::Isolated),
        HostError::OverLimit(over) if over.is_crowded_out => Ok(ProcessRequirement::WithMemory(over.nbytes)),
        error => Err(error),
    }
}
