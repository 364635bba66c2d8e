//! Runs one task: loads its inputs from the store, calls the user's function, catches panics, and stores the output.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use starling_core::failure::FailureCause;
use starling_core::wire::INLINE_RESULT_BYTES_MAX;
use starling_core::worker::{Event, Execution, Outcome};

use super::claim::{ExecutionClaim, ExecutionOutcome, StopPayload};
use crate::message;
use crate::parts::fingerprint_of;
use crate::profile::in_task;
use crate::store::Store;
use crate::task::{OriginScope, TaskArgs, Tasks};
use crate::value::{CodecError, Sizes, Value};

/// Runs one task from its inputs in the store to its output in the store. Stores nothing if the task was cancelled
/// meanwhile. `None` if it was abandoned.
pub(super) fn run(
    execution: &Execution,
    store: &Store,
    claim: &ExecutionClaim,
    on_fingerprint: impl FnOnce(u64),
) -> Option<Event> {
    let started = Instant::now();
    let mut name = "";
    // All of this may run the user's code: the task itself, and the code that encodes or drops its values.
    let computed = catch_panic(|| compute(execution, store, &mut name));
    let claim_outcome = claim.end();
    let computed = if claim_outcome == ExecutionOutcome::Completed {
        computed
    } else {
        // The task was abandoned, so neither its output nor a panic in its `Drop` is reported.
        let _ = catch_panic(|| {
            drop(computed);
            Ok(())
        });
        Err(FailureCause::Cancelled)
    };
    if claim_outcome == ExecutionOutcome::Abandoned {
        return None;
    }
    if let Some(fingerprint) = computed.as_ref().ok().and_then(|output| fingerprint_of(&output.value)) {
        on_fingerprint(fingerprint);
    }
    let stored = computed.and_then(|TaskOutput { value, sizes, inline }| {
        catch_panic(|| Ok(store.insert_measured(execution.task, value, sizes)?))?;
        Ok((sizes.nbytes, inline))
    });
    let outcome = match stored {
        Ok((nbytes, inline)) => Outcome::Stored { nbytes, inline },
        Err(cause) => Outcome::Failed { name: name.to_owned(), cause: cause.shortened() },
    };
    // 0 would mean that the task was not run.
    let run_us = (started.elapsed().as_micros() as u64).max(1);
    Some(Event::Executed { task: execution.task, attempt: execution.attempt, run_us, outcome })
}

/// The output of a task, before it is stored.
struct TaskOutput {
    value: Value,
    sizes: Sizes,
    /// The encoded value, if it was requested and is small.
    inline: Option<Bytes>,
}

fn compute(execution: &Execution, store: &Store, name: &mut &'static str) -> Result<TaskOutput, FailureCause> {
    let task = Tasks::linked().get(execution.kind).ok_or(FailureCause::UnknownKind)?;
    *name = task.def.name;
    let mut args = load_args(execution, store)?;
    let _origin = OriginScope::enter(args.origin.unwrap_or(execution.task.job));
    let value = in_task(execution.kind, || (task.entries.call)(&mut args))?;
    // Cache decoded inputs, so that each is decoded once rather than once per dependent task.
    for decoded in args.into_decoded() {
        if let Some(&input) = execution.inputs.get(decoded.number as usize) {
            store.replace_decoded(input, &decoded.encoded, decoded.live);
        }
    }
    // Size estimation runs user code, so it happens here, where the task can still be abandoned.
    let sizes = value.sizes().map_err(|error| {
        if let CodecError::TooDeep { .. } = error {
            // Dropping the value could overflow the stack and abort the node.
            std::mem::forget(value.clone());
        }
        codec_failure(error)
    })?;
    let inline = if execution.inline_result { encode_small(&value, sizes.nbytes)? } else { None };
    Ok(TaskOutput { value, sizes, inline })
}

/// The arguments of a task: its payload, and its inputs in the store.
pub(super) fn load_args(execution: &Execution, store: &Store) -> Result<TaskArgs, FailureCause> {
    let mut inputs = execution.inputs.iter().enumerate().map(|(index, &input)| {
        let missing = || FailureCause::Codec { message: format!("input {input} is not in the store") };
        let value = match execution.part.filter(|part| part.covers(index)) {
            Some(part) => store.get_part(input, part.index)?,
            None => store.get(input)?,
        };
        value.ok_or_else(missing)
    });
    let values = inputs.by_ref().collect::<Result<Vec<Value>, _>>();
    // Keep reading after a failure, so that the store detects all lost inputs and they are recomputed together.
    inputs.for_each(drop);
    let values = values?;
    store.count_partition(execution, &values);
    Ok(TaskArgs::new(&execution.payload, values)?.with_input_tasks(&execution.inputs))
}

/// The encoded value, if it is small enough to inline in the task's completion report.
fn encode_small(value: &Value, nbytes: u64) -> Result<Option<Bytes>, FailureCause> {
    // Skip encoding if the size estimate is several times the limit.
    if nbytes > 4 * INLINE_RESULT_BYTES_MAX as u64 {
        return Ok(None);
    }
    let encoded = value.encode().map_err(codec_failure)?;
    let bytes = message::to_vec(&encoded).map_err(codec_failure)?;
    Ok((bytes.len() <= INLINE_RESULT_BYTES_MAX).then(|| bytes.into()))
}

fn codec_failure(error: impl std::fmt::Display) -> FailureCause {
    FailureCause::Codec { message: error.to_string() }
}

thread_local! {
    /// The source location of this thread's last panic, recorded by the hook while user code runs under
    /// [`catch_panic`].
    static PANIC_LOCATION: RefCell<Option<String>> = const { RefCell::new(None) };
    static IN_TASK: Cell<bool> = const { std::cell::Cell::new(false) };
}

static ARE_TASK_PANICS_SILENT: AtomicBool = AtomicBool::new(false);

/// Keeps the panics of tasks from the previous panic hook, which would print them. It is for the command line, whose
/// users get them from their client.
#[doc(hidden)]
pub fn silence_task_panics() {
    ARE_TASK_PANICS_SILENT.store(true, Ordering::Relaxed);
}

/// Installs a panic hook that records the location of a task's panic for the client, and then calls the previous hook.
pub(super) fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let is_in_task = IN_TASK.get();
            if is_in_task {
                PANIC_LOCATION.set(info.location().map(ToString::to_string));
            }
            if !(is_in_task && ARE_TASK_PANICS_SILENT.load(Ordering::Relaxed)) {
                previous_hook(info);
            }
        }));
    });
}

/// Runs code of this crate in the middle of a task. A panic there is a bug of this crate, and is printed.
pub(super) fn outside_task(f: impl FnOnce()) {
    let was_in_task = IN_TASK.replace(false);
    f();
    IN_TASK.set(was_in_task);
}

/// Runs user code, and turns a panic into the task's failure.
fn catch_panic<T>(user_code: impl FnOnce() -> Result<T, FailureCause>) -> Result<T, FailureCause> {
    IN_TASK.set(true);
    let outcome = catch_unwind(AssertUnwindSafe(user_code));
    IN_TASK.set(false);
    outcome.unwrap_or_else(|payload| {
        if payload.is::<StopPayload>() {
            return Err(FailureCause::Cancelled);
        }
        Err(FailureCause::Panicked { message: panic_message(&*payload), location: PANIC_LOCATION.take() })
    })
}

fn panic_message(payload: &(dyn Any + Send)) -> String {
    if let Some(text) = payload.downcast_ref::<&'static str>() {
        (*text).to_owned()
    } else if let Some(text) = payload.downcast_ref::<String>() {
        text.clone()
    } else {
        "a value that is not a string".to_owned()
    }
}
