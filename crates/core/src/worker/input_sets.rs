//! The [input sets](crate::protocol::INPUT_SET) that the scheduler has described. A shuffle read's assignment is
//! expanded on arrival, so the rest of the worker sees only the members.

use std::sync::Arc;

use crate::fixed::FixedMap;
use crate::ids::TaskId;
use crate::protocol::{SetMember, expand_assignment};
use crate::wire::Assignment;

use super::Worker;

/// The members of each known set.
#[derive(Debug, Default)]
pub(super) struct InputSets(FixedMap<TaskId, Arc<Vec<SetMember>>>);

impl InputSets {
    pub(super) fn insert(&mut self, set: TaskId, members: Arc<Vec<SetMember>>) {
        self.0.insert(set, members);
    }

    pub(super) fn update(&mut self, set: TaskId, changed: &[SetMember]) {
        let changed: FixedMap<u32, &SetMember> = changed.iter().map(|member| (member.index, member)).collect();
        for member in self.0.get_mut(&set).map(Arc::make_mut).into_iter().flatten() {
            if let Some(current) = changed.get(&member.index) {
                member.clone_from(current);
            }
        }
    }

    pub(super) fn remove(&mut self, set: TaskId) {
        self.0.remove(&set);
    }

    pub(super) fn expand(&self, mut assignment: Assignment) -> Assignment {
        if !self.0.is_empty() {
            expand_assignment(&mut assignment, |set| self.0.get(&set).map(|members| members.as_slice()));
        }
        assignment
    }
}

impl Worker {
    /// The number of known input sets.
    pub fn input_sets_len(&self) -> usize {
        self.input_sets.0.len()
    }
}
