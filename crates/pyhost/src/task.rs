//! The one task that runs every Python function, and the one that returns a Python value.

use std::ops::ControlFlow;
use std::sync::Arc;

use starling_client::CurrentNode;
use starling_core::failure::FailureCause;
use starling_runtime::executor::current_task;
use starling_runtime::parts::Parts;
use starling_runtime::task::{Call, Entries, Future, Linked, TaskArgs, TaskDef, inventory};
use starling_runtime::value::Value;

use crate::error::HostError;
use crate::outcome::Outcome;
use crate::plugins::sync::catch_up;
use crate::pool::{Need, PythonHost};
use crate::slot::Slot;
use crate::state::results::Reference;
use crate::value::PyValue;
use crate::worker::PythonWorker;

/// Takes a call, which only Python understands, and the outputs that it refers to. For a task that takes parts of
/// outputs, the number of the part follows, and these outputs ([`call`]).
pub(crate) static PYTHON: TaskDef = TaskDef {
    name: "starling::python",
    signature: "(call: PyValue, inputs: Vec<PyValue>) -> PyValue",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(run), items: None },
};

inventory::submit! { Linked(&PYTHON) }

/// Returns its argument. The ledger keeps the calls of a data set, and so a value that is wrapped in this one.
static VALUE: TaskDef = TaskDef {
    name: "starling::python_value",
    signature: "(value: PyValue) -> PyValue",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(|args| Ok(Value::live(PyValue::clone(&*args.shared(0)?)))), items: None },
};

inventory::submit! { Linked(&VALUE) }

/// The largest number of times that a task runs again within one try.
const RERUNS_MAX: usize = 8;

type TaskResult = Result<Value, FailureCause>;

/// The part of some outputs that a task takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TakenPart {
    pub(crate) number: u32,
    /// The number of parts that these outputs have.
    pub(crate) of: u32,
    /// The number of these outputs, which are the first inputs.
    pub(crate) outputs: usize,
}

/// A call with its inputs.
pub(crate) fn call(call: PyValue, mut inputs: Vec<Future<PyValue>>, part: Option<TakenPart>) -> Call<PyValue> {
    let calling = Call::new(&PYTHON).arg::<PyValue>(call);
    let Some(part) = part else { return calling.arg::<Vec<PyValue>>(inputs) };
    // The inputs that are taken in parts have to be the last ones.
    let others = inputs.split_off(part.outputs.min(inputs.len()));
    let from = others.len();
    let calling = calling.arg::<Vec<PyValue>>(others).arg::<u32>(part.number);
    let calling = inputs.into_iter().fold(calling, |calling, output| calling.arg::<PyValue>(output));
    calling.part(part.number as usize, part.of as usize, from)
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
    match run_given().map_err(HostError::into_cause)? {
        ControlFlow::Break(result) => result,
        ControlFlow::Continue(need) => {
            let (call, inputs) = arguments(args)?;
            run_in_slot(&call, &inputs, need).map_err(HostError::into_cause)?
        }
    }
}

/// Turns the outcome of a task into its result, and gives its slot back.
fn finish(outcome: Outcome, slot: Slot, host: &PythonHost) -> TaskResult {
    let result = match outcome {
        Outcome::Returned(value) => match Reference::of(&value) {
            Some(reference) => reference.pin(value, &slot).map_err(HostError::into_cause),
            None => Ok(Value::live(value)),
        },
        Outcome::Split(parts) => Ok(Value::live(Parts::live(parts))),
        Outcome::Raised { message, data } => Err(FailureCause::Raised { message, data }),
    };
    host.after_task(slot);
    result
}

/// The call of a task, and the inputs in the order in which the call numbers them.
pub(crate) fn arguments(args: &mut TaskArgs) -> Result<(Arc<PyValue>, Vec<Arc<PyValue>>), FailureCause> {
    let call: Arc<PyValue> = args.shared(0)?;
    let mut inputs = parts(args)?;
    inputs.extend(args.list_shared::<PyValue>(1)?);
    Ok((call, inputs))
}

/// The parts that the task takes, which are its first inputs for Python.
fn parts(args: &mut TaskArgs) -> Result<Vec<Arc<PyValue>>, FailureCause> {
    if args.len() <= 2 {
        return Ok(Vec::new());
    }
    let number = *args.shared::<u32>(2)?;
    let damaged = |message: String| FailureCause::Codec { message };
    let outputs = 3..args.len();
    let parts = outputs.map(|at| {
        let part = args.shared::<Parts>(at)?.get::<PyValue>(number as usize);
        part.map_err(|error| damaged(error.to_string()))?
            .ok_or_else(|| damaged(format!("an input has no part {number}")))
    });
    parts.collect()
}

/// The outcome of the current task if a process was given it before its turn. The task still has to run if none was, or
/// if that process ended before it had begun the task, or with other tasks in it.
fn run_given() -> Result<ControlFlow<TaskResult, Need>, HostError> {
    let host = PythonHost::get()?;
    let _place = host.enter()?;
    let given = current_task().and_then(|current| host.take_given(current.task, current.attempt));
    let Some((mut slot, number)) = given else { return Ok(ControlFlow::Continue(Need::Any)) };
    match slot.run_given(number, host) {
        Ok(Some(outcome)) => Ok(ControlFlow::Break(finish(outcome, slot, host))),
        Ok(None) => Ok(ControlFlow::Continue(Need::Any)),
        Err(error) => need_after(error, &slot).map(ControlFlow::Continue),
    }
}

fn run_in_slot(call: &PyValue, inputs: &[Arc<PyValue>], mut need: Need) -> Result<TaskResult, HostError> {
    let host = PythonHost::get()?;
    let node = CurrentNode::get().ok_or(HostError::NoPython)?;
    let _place = host.enter()?;
    // If the input is on another worker, Python raises the error that says so. Threads share all inputs.
    let pinned = Reference::among(inputs).filter(|it| it.node == node.node() && PythonHost::threads().is_none());
    if pinned.is_some() {
        catch_up(host, &node, &PythonWorker::of(&node))?;
    }
    let mut reruns = 0;
    loop {
        // If a run fails or unwinds, its slot is dropped, which gives the task up.
        let mut slot = pinned.map_or_else(|| host.take(&node, need), |reference| reference.take_process(host))?;
        match slot.set_up().and_then(|()| slot.run(call, inputs, Some(host).filter(|_| need != Need::Own))) {
            Ok(outcome) => return Ok(finish(outcome, slot, host)),
            Err(error) if reruns < RERUNS_MAX && pinned.is_none() => need = need_after(error, &slot)?,
            Err(error) => return Err(error),
        }
        reruns += 1;
    }
}

/// The process in which a task runs again at once, if its last one may have ended by the fault of other tasks.
fn need_after(error: HostError, slot: &Slot) -> Result<Need, HostError> {
    match error {
        HostError::Ended { .. } | HostError::OverLimit(_) if slot.was_shared() => Ok(Need::Own),
        HostError::OverLimit(over) if over.is_crowded_out => Ok(Need::Room(over.nbytes)),
        error => Err(error),
    }
}
