//! Input sets: one record that stands for many outputs, so that M shuffle writes and B shuffle reads have M + B edges.
//!
//! A set is submitted as a task of the kind [`INPUT_SET`], whose inputs are its *members*. It never runs, and has no
//! output. A *shuffle read* names sets as its last inputs, and is a short form of the task that names all their members
//! there. Its payload lacks the last arguments, which are these members.
//!
//! The long form is restored as late as possible: by the shuffle read's worker, or by whoever sends the shuffle read to
//! a node of protocol 10.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::fixed::FixedMap;
use crate::ids::{Attempt, KindId, TaskId, WorkerId};
use crate::ledger::{ENTRY_BYTES_MAX, KeptEntry};
use crate::spec::{PartOf, TaskSpec};
use crate::wire::{Assignment, InputAt};

/// The kind of an input set. Every scheduler of protocol 11 knows it.
pub const INPUT_SET: KindId = KindId(u64::from_be_bytes(*b"inputset"));

/// The name under which input sets are displayed.
pub const INPUT_SET_NAME: &str = "input set";

/// The variant of an argument that is an input, in the runtime's encoding of a payload.
const INPUT_ARGUMENT: u8 = 1;

/// An upper bound of the bytes that a member adds to the long form of a shuffle read.
const MEMBER_BYTES_MAX: usize = 10;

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
    pub holders: SmallVec<[WorkerId; 2]>,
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

/// Rewrites submitted shuffle reads to their long form, for a scheduler of protocol 10.
#[derive(Debug, Default)]
pub struct SetExpansion {
    members: FixedMap<TaskId, Vec<u32>>,
}

impl SetExpansion {
    /// True if one of these tasks is a set or a shuffle read.
    pub fn applies_to(&self, tasks: &[TaskSpec]) -> bool {
        tasks.iter().any(|spec| spec.kind == INPUT_SET || self.member_count(spec) > 0)
    }

    /// Remembers the task if it is a set, and expands it if it is a shuffle read of sets that came before.
    pub fn expand(&mut self, mut spec: TaskSpec) -> TaskSpec {
        if spec.kind == INPUT_SET {
            self.members.insert(spec.task, spec.inputs.to_vec());
        } else if self.member_count(&spec) > 0 {
            let mut payload = spec.payload.to_vec();
            for input in std::mem::take(&mut spec.inputs) {
                let Some(members) = self.members.get(&TaskId::new(spec.task.job, input)) else {
                    spec.inputs.push(input);
                    continue;
                };
                for member in members {
                    append_argument(&mut payload, spec.inputs.len());
                    spec.inputs.push(*member);
                }
            }
            spec.payload = payload.into();
        }
        spec
    }

    /// Forgets a task that no later task will name.
    pub fn forget(&mut self, task: TaskId) {
        self.members.remove(&task);
    }

    fn member_count(&self, spec: &TaskSpec) -> usize {
        let sets = spec.inputs.iter().filter_map(|input| self.members.get(&TaskId::new(spec.task.job, *input)));
        sets.map(Vec::len).sum()
    }

    /// The same persisted tasks without sets; `None` if they would not fit into a ledger entry.
    pub fn expand_entry(entry: &KeptEntry) -> Option<KeptEntry> {
        let (mut expansion, mut tasks, mut members) = (SetExpansion::default(), Vec::new(), 0);
        for spec in &entry.tasks {
            members += expansion.member_count(spec);
            if members * MEMBER_BYTES_MAX > ENTRY_BYTES_MAX / 2 {
                return None;
            }
            tasks.extend(Some(expansion.expand(spec.clone())).filter(|spec| spec.kind != INPUT_SET));
        }
        Some(KeptEntry { tasks, ..entry.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::JobId;
    use crate::spec::TaskOptions;
    use crate::wire::KeptName;

    fn spec(index: u32, kind: KindId, inputs: impl IntoIterator<Item = u32>) -> TaskSpec {
        let (task, payload) = (TaskId::new(JobId(0), index), Bytes::from_static(&[9]));
        TaskSpec { task, kind, payload, inputs: inputs.into_iter().collect(), options: TaskOptions::default() }
    }

    fn entry(tasks: Vec<TaskSpec>) -> KeptEntry {
        let job = JobId(0);
        KeptEntry { name: KeptName::Job(job), job, label: String::new(), tasks, values: Vec::new(), wanted: Vec::new() }
    }

    #[test]
    fn the_long_form_has_an_input_and_an_argument_for_each_member() {
        let (sets, read) = ([spec(301, INPUT_SET, 1..101), spec(302, INPUT_SET, 101..301)], [0, 301, 302]);
        let tasks = sets.into_iter().chain([spec(303, KindId(1), read)]).collect();
        let [read] = &SetExpansion::expand_entry(&entry(tasks)).unwrap().tasks[..] else { panic!("a set is left") };
        let arguments = (1..301_u32).flat_map(|position| postcard::to_stdvec(&(1_u8, position)).unwrap());
        assert_eq!(read.inputs.to_vec(), Vec::from_iter(0..301));
        assert_eq!(read.payload, Vec::from_iter([9].into_iter().chain(arguments)));
    }

    #[test]
    fn an_entry_that_would_be_too_large_is_not_expanded() {
        let set = spec(1_000_000, INPUT_SET, 0..1_000_000);
        assert_eq!(SetExpansion::expand_entry(&entry(vec![set, spec(1_000_001, KindId(1), [1_000_000])])), None);
    }
}
