//! The one task that runs every Python function.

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
use crate::pool::PythonHost;
use crate::value::PyValue;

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

/// Whether a task may share its process with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Company {
    Any,
    /// Another task may have ended the last process of this one. Alone, it fails only by its own fault.
    Alone,
}

fn run(args: &mut TaskArgs) -> Result<Value, FailureCause> {
    let outcome = match run_given().map_err(HostError::into_cause)? {
        ControlFlow::Break(outcome) => outcome,
        ControlFlow::Continue(company) => {
            let (call, inputs) = arguments(args)?;
            run_in_slot(&call, &inputs, company).map_err(HostError::into_cause)?
        }
    };
    match outcome {
        Outcome::Returned(value) => Ok(Value::live(value)),
        Outcome::Split(parts) => Ok(Value::live(Parts::live(parts))),
        Outcome::Raised { message, data } => Err(FailureCause::Raised { message, data }),
    }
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
fn run_given() -> Result<ControlFlow<Outcome, Company>, HostError> {
    let host = PythonHost::get()?;
    let _place = host.enter()?;
    let given = current_task().and_then(|current| host.take_given(current.task, current.attempt));
    let Some((mut slot, number)) = given else { return Ok(ControlFlow::Continue(Company::Any)) };
    match slot.run_given(number, host) {
        Ok(Some(outcome)) => {
            host.put_back(slot);
            Ok(ControlFlow::Break(outcome))
        }
        Ok(None) => Ok(ControlFlow::Continue(Company::Any)),
        Err(HostError::Ended { .. }) if slot.was_shared() => Ok(ControlFlow::Continue(Company::Alone)),
        Err(error) => Err(error),
    }
}

fn run_in_slot(call: &PyValue, inputs: &[Arc<PyValue>], company: Company) -> Result<Outcome, HostError> {
    let host = PythonHost::get()?;
    let node = CurrentNode::get().ok_or(HostError::NoPython)?;
    let _place = host.enter()?;
    // If a run fails or unwinds, its slot is dropped, which gives the task up.
    if company == Company::Any {
        let mut slot = host.take(&node)?;
        match slot.run(call, inputs, Some(host)) {
            Err(HostError::Ended { .. }) if slot.was_shared() => {}
            outcome => return outcome.inspect(|_| host.put_back(slot)),
        }
    }
    let mut slot = host.start(&node)?;
    slot.run(call, inputs, None).inspect(|_| host.put_back(slot))
}
