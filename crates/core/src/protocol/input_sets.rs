//! Input sets: one record that stands for many outputs, so that M shuffle writes and B shuffle reads have M + B edges.
//!
//! A set is submitted as a task of the kind [`INPUT_SET`], whose inputs are its *members*. It never runs, and has no
//! output. A *shuffle read* names sets as its last inputs, and is a short form of the task that names all their members
//! there. Its payload lacks the last arguments, which are these members.
//!
//! The shuffle read's worker restores the long form. So does the scheduler, for the released methods that return
//! messages of protocol 10.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::ids::{Attempt, KindId, TaskId, WorkerId};
use crate::spec::PartOf;
use crate::wire::{Assignment, InputAt};

/// The kind of an input set.
pub const INPUT_SET: KindId = KindId(u64::from_be_bytes(*b"inputset"));

/// The name under which input sets are displayed.
pub const INPUT_SET_NAME: &str = "input set";

/// The variant of an argument that is an input, in the runtime's encoding of a payload.
const INPUT_ARGUMENT: u8 = 1;

/// A member of an input set, as workers know it. The fields are those of [`InputAt`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetMember {
    /// The task's index in the set's job.
    pub index: u32,
    /// The attempt that computed the output.
    pub attempt: Attempt,
    /// The size of the whole output in bytes.
    pub nbytes: u64,
    /// The workers that hold the output.
    pub holders: SmallVec<WorkerId, 2>,
}

/// Replaces the sets among an assignment's inputs by their members. `members_of` returns `None` for other inputs.
pub(crate) fn expand_assignment<'a>(
    assignment: &mut Assignment,
    members_of: impl Fn(TaskId) -> Option<&'a [SetMember]>,
) {
    if assignment.inputs.iter().all(|input| members_of(input.task).is_none()) {
        return;
    }
    let (mut inputs, mut payload) = (Vec::new(), assignment.payload.to_vec());
    for input in std::mem::take(&mut assignment.inputs) {
        let Some(members) = members_of(input.task) else {
            inputs.push(input);
            continue;
        };
        inputs.reserve(members.len());
        for SetMember { index, attempt, nbytes, holders } in members {
            append_argument(&mut payload, inputs.len());
            let nbytes = PartOf::share(assignment.part, inputs.len(), *nbytes);
            let task = TaskId::new(input.task.job, *index);
            inputs.push(InputAt { task, nbytes, attempt: *attempt, holders: holders.clone() });
        }
    }
    (assignment.inputs, assignment.payload) = (inputs, Bytes::from(payload));
}

/// Appends the argument that refers to the input at this position, which is a varint.
fn append_argument(payload: &mut Vec<u8>, mut position: usize) {
    payload.push(INPUT_ARGUMENT);
    while position >= 0x80 {
        payload.push(position as u8 | 0x80);
        position >>= 7;
    }
    payload.push(position as u8);
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn an_argument_is_encoded_as_by_postcard() {
        for position in [0, 127, 128, 300, 1_000_000] {
            let mut payload = Vec::new();
            append_argument(&mut payload, position);
            assert_eq!(payload, postcard::to_stdvec(&(INPUT_ARGUMENT, position)).unwrap());
        }
    }
}
