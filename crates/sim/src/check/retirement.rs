//! Graceful retirement: a worker that is allowed to leave loses no data, unless no other worker can take over or a
//! fault intervenes.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::{TaskId, WorkerId};
use starling_core::scheduler::Scheduler;

/// The state of retiring workers.
#[derive(Debug, Default)]
pub(crate) struct RetirementCheck {
    /// The workers whose departure was requested.
    requested: BTreeSet<WorkerId>,
    /// The workers allowed to leave, with the fault count at that time; `None` if data loss was unavoidable.
    granted: BTreeMap<WorkerId, Option<u64>>,
    /// True once a worker has retired with data that no other worker could accept.
    has_lost_data: bool,
}

impl RetirementCheck {
    /// Records a request to retire this worker.
    pub(crate) fn request(&mut self, worker: WorkerId) {
        self.requested.insert(worker);
    }

    pub(crate) fn is_granted(&self, worker: WorkerId) -> bool {
        self.granted.contains_key(&worker)
    }

    /// Returns true once a worker has retired with data that no other worker could accept.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.has_lost_data
    }

    /// Checks that the scheduler may allow this worker to leave. A new scheduler (`is_after_failover`) may not yet know
    /// all of the worker's data, which is then lost with the last worker.
    pub(crate) fn grant(
        &mut self,
        scheduler: &Scheduler,
        worker: WorkerId,
        faults: u64,
        is_after_failover: bool,
    ) -> Result<(), String> {
        let Some(view) = scheduler.worker(worker) else {
            return Err(format!("{worker:?} is allowed to leave, but is unknown"));
        };
        if !self.requested.contains(&worker) {
            return Err(format!("{worker:?} is allowed to leave without a request"));
        }
        let is_drained = view.outputs == 0 && view.processing == 0;
        let is_last_worker =
            scheduler.workers().iter().all(|view| view.worker == worker || self.requested.contains(&view.worker));
        if !is_drained && !is_last_worker {
            return Err(format!(
                "{worker:?} is allowed to leave with {} tasks and {} outputs",
                view.processing, view.outputs
            ));
        }
        self.has_lost_data |= !is_drained;
        let is_lossless = is_drained && !(is_after_failover && is_last_worker);
        self.granted.insert(worker, is_lossless.then_some(faults));
        Ok(())
    }

    /// Checks a worker's exit: if it retired and no fault has occurred since, no output may be lost.
    pub(crate) fn check_lost(&self, scheduler: &Scheduler, worker: WorkerId, faults: u64) -> Result<(), String> {
        let Some(Some(faults_at_grant)) = self.granted.get(&worker) else { return Ok(()) };
        if *faults_at_grant != faults {
            return Ok(());
        }
        let is_sole_copy = |task: &TaskId| scheduler.who_has(*task).len() < 2;
        // A value that a client has just scattered there may be lost.
        let is_scattered = |task: &TaskId| scheduler.explain(*task).name == "scattered value";
        match scheduler.has_what(worker).into_iter().find(|task| is_sole_copy(task) && !is_scattered(task)) {
            Some(task) => Err(format!("{worker:?} retired with the only copy of {task}")),
            None => Ok(()),
        }
    }
}
