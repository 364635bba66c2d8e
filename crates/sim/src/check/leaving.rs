//! A worker that the scheduler lets go takes no data with it, unless no other worker can take over or a fault
//! intervenes.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::{TaskId, WorkerId};
use starling_core::scheduler::Scheduler;

/// The workers that leave.
#[derive(Debug, Default)]
pub(crate) struct LeavingWorkers {
    /// The workers whose departure was requested.
    requested: BTreeSet<WorkerId>,
    /// The workers that were let go, with the number of faults until then; `None` for one that had to take data with
    /// it.
    granted: BTreeMap<WorkerId, Option<u64>>,
    /// True once a worker was let go with data that nobody could take over.
    has_lost: bool,
}

impl LeavingWorkers {
    /// Notes a request that this worker leaves.
    pub(crate) fn ask(&mut self, worker: WorkerId) {
        self.requested.insert(worker);
    }

    pub(crate) fn is_granted(&self, worker: WorkerId) -> bool {
        self.granted.contains_key(&worker)
    }

    /// Returns true once a worker was let go with data that nobody could take over.
    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost
    }

    /// Checks that the scheduler may let this worker go. With `is_new` the scheduler may not know all data of the
    /// worker yet: the last worker then takes it along.
    pub(crate) fn grant(
        &mut self,
        scheduler: &Scheduler,
        worker: WorkerId,
        faults: u64,
        is_new: bool,
    ) -> Result<(), String> {
        let Some(view) = scheduler.worker(worker) else { return Err(format!("{worker:?} is let go, but is unknown")) };
        if !self.requested.contains(&worker) {
            return Err(format!("{worker:?} is let go without a request"));
        }
        let is_clean = view.outputs == 0 && view.processing == 0;
        let is_alone =
            scheduler.workers().iter().all(|view| view.worker == worker || self.requested.contains(&view.worker));
        if !is_clean && !is_alone {
            return Err(format!("{worker:?} is let go with {} tasks and {} outputs", view.processing, view.outputs));
        }
        self.has_lost |= !is_clean;
        let takes_nothing = is_clean && !(is_new && is_alone);
        self.granted.insert(worker, takes_nothing.then_some(faults));
        Ok(())
    }

    /// Checks the loss of a worker: if it was let go and no fault came since, no output may be lost with it.
    pub(crate) fn check_lost(&self, scheduler: &Scheduler, worker: WorkerId, faults: u64) -> Result<(), String> {
        let Some(Some(faults_then)) = self.granted.get(&worker) else { return Ok(()) };
        if *faults_then != faults {
            return Ok(());
        }
        let only_here = |task: &TaskId| scheduler.who_has(*task).len() < 2;
        // A value that a client has just put there may be lost.
        let is_put = |task: &TaskId| scheduler.explain(*task).name == "scattered value";
        match scheduler.has_what(worker).into_iter().find(|task| only_here(task) && !is_put(task)) {
            Some(task) => Err(format!("{worker:?} was let go and takes the output of {task} with it")),
            None => Ok(()),
        }
    }
}
