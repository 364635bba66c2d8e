//! Batching: runs many small calls in one task.
//!
//! Each task costs some microseconds of scheduling and a round trip. For calls cheaper than that, one task per batch
//! runs them in sequence and returns the list of their outputs.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_core::ids::KindId;
use starling_core::protocol::missing_inner_function;

use super::{Call, CallParts, ClientError, Entries, Input, Linked, TaskArgs, TaskDef, Tasks};
use crate::executor::stop_if_cancelled;
use crate::value::Value;
use crate::value::checked::ListEncoder;

/// One call of a batch.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct BatchedCall {
    kind: KindId,
    payload: Bytes,
    /// The number of the batch's inputs that belong to this call. They follow those of the calls before it.
    inputs: u32,
}

static BATCH: TaskDef = TaskDef {
    name: "starling::batch",
    signature: "(calls: Vec<Call<R>>) -> Vec<R>",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(run), items: None },
};

inventory::submit! { Linked(&BATCH) }

/// Calls that each run a batch of calls, and the functions of all these calls.
pub type Batches<R> = (Vec<Call<Vec<R>>>, Vec<&'static TaskDef>);

/// Groups calls into batches of `batch_size`, in order, and also returns the functions that they call. A batch inherits
/// the priority, retries, timeout and requirements of its first call.
///
/// # Errors
/// The error of the first call that cannot be submitted.
pub fn batches<R>(calls: impl IntoIterator<Item = Call<R>>, batch_size: usize) -> Result<Batches<R>, ClientError> {
    let mut defs: Vec<&'static TaskDef> = Vec::new();
    let mut batches = Vec::new();
    let mut calls = calls.into_iter().map(Call::into_parts).peekable();
    while calls.peek().is_some() {
        let batch = calls.by_ref().take(batch_size.max(1)).collect::<Result<Vec<CallParts>, _>>()?;
        for parts in &batch {
            // Nearly always all calls are of one function.
            if !defs.iter().any(|def| std::ptr::eq(*def, parts.def)) {
                defs.push(parts.def);
            }
        }
        batches.push(batch_call(batch));
    }
    Ok((batches, defs))
}

fn batch_call<R>(batch: Vec<CallParts>) -> Call<Vec<R>> {
    let first = batch.first().cloned();
    let mut inputs: Vec<Input> = Vec::new();
    let mut inner = Vec::with_capacity(batch.len());
    for parts in batch {
        let count = parts.inputs.len() as u32;
        inner.push(BatchedCall { kind: parts.def.kind(), payload: parts.payload.into(), inputs: count });
        inputs.extend(parts.inputs);
    }
    let call = Call::new(&BATCH).calling(inner.iter().map(|call| call.kind));
    let call = call.arg::<Vec<BatchedCall>>(inner).with_inputs(inputs);
    first.iter().fold(call, Call::with_options_of)
}

/// Runs the calls in their order. The first that fails fails the batch. When the batch is cancelled, no further call
/// begins.
fn run(args: &mut TaskArgs) -> Result<Value, FailureCause> {
    let calls: Arc<Vec<BatchedCall>> = args.shared(0)?;
    // The scheduler then tries a worker of another build, so no call must have run.
    let mut kinds = calls.chunk_by(|left, right| left.kind == right.kind).map(|group| group[0].kind);
    if let Some(kind) = kinds.find(|kind| Tasks::linked().get(*kind).is_none()) {
        return Err(missing_inner_function(kind));
    }
    let codec_failure = |message: String| FailureCause::Codec { message };
    let mut outputs = ListEncoder::new(calls.len()).map_err(|error| codec_failure(error.to_string()))?;
    let mut start = 0;
    for (inner, position) in calls.iter().zip(1..) {
        stop_if_cancelled();
        let end = start + inner.inputs as usize;
        let inputs = args
            .inputs()
            .get(start..end)
            .ok_or_else(|| codec_failure(format!("call {position} lacks inputs")))?
            .to_vec();
        start = end;
        let task = Tasks::linked().get(inner.kind).ok_or(FailureCause::UnknownKind)?;
        let output = TaskArgs::new(&inner.payload, inputs)
            .and_then(|mut args| (task.entries.call)(&mut args))
            .map_err(|cause| add_call_context(cause, task.def.name, position, calls.len()))?;
        match output {
            Value::Live(live) => outputs.push(live).map_err(|error| codec_failure(error.to_string()))?,
            Value::Encoded(encoded) if encoded.buffers.is_empty() => outputs.push_postcard(&encoded.head),
            Value::Encoded(_) => {
                return Err(codec_failure(format!("{} gives an encoded value with buffers", task.def.name)));
            }
        }
    }
    outputs.finish().map(Value::Encoded).map_err(|error| codec_failure(error.to_string()))
}

/// Adds the call's index to a failure's message, if it has one.
fn add_call_context(cause: FailureCause, name: &str, position: usize, count: usize) -> FailureCause {
    let with_context = |message: String| format!("call {position} of {count}, of {name}: {message}");
    match cause {
        FailureCause::Error { message, sources } => FailureCause::Error { message: with_context(message), sources },
        FailureCause::Codec { message } => FailureCause::Codec { message: with_context(message) },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Buffer;

    static BYTES: TaskDef = TaskDef {
        name: "crate::bytes",
        signature: "(length: u64) -> (u64, Buffer)",
        version: 0,
        json: None,
        entries: || Entries {
            call: Arc::new(|args| {
                let length: u64 = args.owned(0)?;
                if length == 13 {
                    return Err(FailureCause::Error { message: "no".into(), sources: Vec::new() });
                }
                Ok(Value::live((length, Buffer::from(vec![length as u8; length as usize]))))
            }),
            items: None,
        },
    };

    inventory::submit! { Linked(&BYTES) }

    fn batched(lengths: &[u64], batch_size: usize) -> Vec<Result<Value, FailureCause>> {
        let calls = lengths.iter().map(|length| Call::<(u64, Buffer)>::new(&BYTES).arg::<u64>(*length).retries(3));
        let (batches, defs) = batches(calls, batch_size).unwrap();
        assert!(defs.iter().all(|def| std::ptr::eq(*def, &BYTES)) && defs.len() <= 1);
        let run_one = |batch: Call<Vec<(u64, Buffer)>>| {
            let parts = batch.into_parts().unwrap();
            assert_eq!(parts.options.retries, 3);
            run(&mut TaskArgs::new(&parts.payload, Vec::new()).unwrap())
        };
        batches.into_iter().map(run_one).collect()
    }

    #[test]
    fn a_batch_returns_the_list_of_outputs_including_buffers() {
        let outputs = batched(&[1, 0, 3, 2, 5], 2);
        let lists = outputs.into_iter().map(|output| output.unwrap().get::<Vec<(u64, Buffer)>>().unwrap());
        let lengths: Vec<Vec<(u64, usize)>> =
            lists.map(|list| list.iter().map(|(length, bytes)| (*length, bytes.len())).collect()).collect();
        assert_eq!(lengths, [vec![(1, 1), (0, 0)], vec![(3, 3), (2, 2)], vec![(5, 5)]]);
        assert!(batched(&[], 2).is_empty());
        assert_eq!(batched(&[1, 2], 0).len(), 2);
    }

    #[test]
    fn a_batch_fails_with_the_index_of_the_first_failing_call() {
        let outputs = batched(&[1, 13, 2, 4], 2);
        let Err(FailureCause::Error { message, .. }) = &outputs[0] else { panic!("it did not fail") };
        assert_eq!(message, "call 2 of 2, of crate::bytes: no");
        assert!(outputs[1].is_ok());
    }
}
