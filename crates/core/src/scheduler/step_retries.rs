//! Retries of fused tasks, whose steps each have the task's number of retries.
//!
//! A retry runs all steps again. The task has used as many retries as the step that has failed most often.

use std::collections::BTreeMap;

use crate::fixed::FixedMap;
use crate::ids::TaskId;

/// The maximum number of failed steps that are told apart in one task. Failures of further ones each use a retry.
const STEPS_MAX: usize = 1024;

/// The failed steps of unfinished tasks.
#[derive(Debug, Default)]
pub(super) struct StepRetries(FixedMap<TaskId, FailedSteps>);

#[derive(Debug, Default)]
struct FailedSteps {
    /// The step of the failure that the worker is about to report.
    announced: Option<u32>,
    /// The number of retries that each step has used.
    used: BTreeMap<u32, u16>,
}

impl StepRetries {
    pub(super) fn announce(&mut self, task: TaskId, step: u32) {
        self.0.entry(task).or_default().announced = Some(step);
    }

    /// The step in which the task's current attempt has failed, if it has steps.
    pub(super) fn take_announced(&mut self, task: TaskId) -> Option<u32> {
        self.0.get_mut(&task)?.announced.take()
    }

    /// Counts a retry of this step. True if another step has already made the task use that many.
    pub(super) fn count(&mut self, task: TaskId, step: u32) -> bool {
        let used = &mut self.0.entry(task).or_default().used;
        if used.len() == STEPS_MAX && !used.contains_key(&step) {
            return false;
        }
        let most = used.values().copied().max().unwrap_or(0);
        let own = used.entry(step).or_default();
        *own = own.saturating_add(1);
        *own <= most
    }

    pub(super) fn forget_task(&mut self, task: TaskId) {
        if !self.0.is_empty() {
            self.0.remove(&task);
        }
    }
}
