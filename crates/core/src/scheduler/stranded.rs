//! Fails the tasks that the [builds](super::builds) of the workers cannot run, where waiting would only hide a mistake.
//!
//! Those are tasks of built-in functions, tasks that name their workers, and tasks that have tried each build for a
//! function that they call. Other tasks wait for the next deploy. Nothing fails while workers come and go.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::Time;
use crate::protocol::Outputs;

use super::Scheduler;
use super::builds::Build;
use super::classes::Class;
use super::cluster_state::ClusterState;
use super::transitions::is_unrunnable;

/// The time in which a worker that has left may return, or further ones may follow one that has joined.
pub(super) const SETTLING_US: u64 = 5_000_000;
/// The time between two searches.
pub(super) const REVIEW_INTERVAL_US: u64 = 250_000;

/// The changes of a pool that has had a worker of another build than the scheduler's.
#[derive(Debug, Default)]
pub(super) struct BuildChanges {
    /// `None` until there is such a worker.
    settles_at: Option<Time>,
    review_at: Time,
}

impl BuildChanges {
    /// Notes that a worker of this build has joined or left.
    pub(super) fn note(&mut self, now: Time, build: &Build) {
        if self.settles_at.is_some() || !build.missing.is_empty() || !build.extra.is_empty() {
            self.note_difference(now);
        }
    }

    /// Notes a change of a pool that has several builds.
    pub(super) fn note_difference(&mut self, now: Time) {
        self.settles_at = Some(Time(now.0.saturating_add(SETTLING_US)));
    }

    /// True if a worker of another build may be about to join.
    pub(super) fn are_recent(&self, now: Time) -> bool {
        self.settles_at.is_some_and(|settles_at| now < settles_at)
    }
}

impl Scheduler {
    pub(super) fn fail_stranded_tasks(&mut self, effects: &mut Outputs) {
        let ClusterState { now, build_changes, unrunnable, .. } = &mut self.cluster;
        let is_due = build_changes.settles_at.is_some_and(|settles_at| *now >= settles_at.max(build_changes.review_at));
        if !is_due || unrunnable.is_empty() || self.recovery.is_in_progress {
            return;
        }
        build_changes.review_at = Time(now.0.saturating_add(REVIEW_INTERVAL_US));
        for failure in self.cluster.stranded_failures() {
            self.fail(failure.task, Arc::new(failure), effects);
        }
    }
}

impl ClusterState {
    fn stranded_failures(&self) -> Vec<TaskFailure> {
        let stranded: BTreeMap<_, _> = self.classes.iter().filter(|(_, class)| self.is_stranded(class)).collect();
        if stranded.is_empty() {
            return Vec::new();
        }
        let mut failures = Vec::new();
        for task in self.unrunnable.entries().filter(|task| is_unrunnable(&self.jobs, *task)) {
            let Some(record) = self.jobs.get(task) else { continue };
            let Some(class) = stranded.get(&record.class) else { continue };
            let cause = match &class.needs.complaint {
                Some(message) => FailureCause::Error { message: message.to_string(), sources: Vec::new() },
                None => FailureCause::UnknownKind,
            };
            let function = class.needs.function.map_or(record.kind, |function| function.number());
            failures.push(TaskFailure { task, name: self.kinds.name(function), node: None, cause });
        }
        failures.sort_by_key(|failure| failure.task);
        failures
    }

    fn is_stranded(&self, class: &Class) -> bool {
        let is_built_in = class.needs.function.is_some_and(|function| self.kinds.is_built_in(function.number()));
        let is_pinned = !class.requirements.workers.is_empty() && !class.requirements.allow_other_workers;
        if !(is_built_in || is_pinned || class.needs.has_tried_builds()) {
            return false;
        }
        let mut allowed = self.pool.iter().filter(|(_, worker)| !is_pinned || class.is_named(&worker.info)).peekable();
        allowed.peek().is_some() && allowed.all(|(_, worker)| !class.needs.are_met_by(&worker.build))
    }
}
