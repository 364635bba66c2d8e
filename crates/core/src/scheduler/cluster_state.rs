//! The core scheduling state: tasks, workers and queues. Placement, send-ahead and work stealing are its methods.
//!
//! Clients, replica transfers and persisted outputs belong to the [`Scheduler`](super::Scheduler).

use crate::ids::{Attempt, TaskId, Time};

use super::Config;
use super::classes::{ClassId, ClassTable};
use super::client_builds::PoolBuilds;
use super::edited_tasks::RefusalTimers;
use super::failures::FailureTracker;
use super::fair_share::CompetingJobs;
use super::input_sets::SetTable;
use super::job_queues::JobQueues;
use super::kinds::KindTable;
use super::pins::PinTable;
use super::placement::PlacementScratch;
use super::pool::{PoolSlot, WorkerPool};
use super::queue::ReadyQueue;
use super::record::{JobTable, QueueId};
use super::rules::Rules;
use super::stealing::WorkStealing;
use super::stranded::BuildChanges;

/// The tasks, the workers, and the queues between them.
#[derive(Debug)]
pub(super) struct ClusterState {
    /// The time of the last event. Monotonic.
    pub(super) now: Time,
    pub(super) kinds: KindTable,
    pub(super) jobs: JobTable,
    /// The number of known tasks.
    pub(super) live: u64,
    pub(super) attempts: AttemptNumbers,
    pub(super) pool: WorkerPool,
    pub(super) classes: ClassTable,
    pub(super) build_changes: BuildChanges,
    pub(super) pool_builds: PoolBuilds,
    pub(super) refusals: RefusalTimers,
    pub(super) pins: PinTable,
    pub(super) sets: SetTable,
    pub(super) failures: FailureTracker,
    /// All and only the tasks in the root queue.
    pub(super) roots: JobQueues,
    pub(super) competing_jobs: CompetingJobs,
    /// All and only the tasks in state no-worker.
    pub(super) unrunnable: ReadyQueue,
    pub(super) pending: PendingWork,
    pub(super) placement: PlacementScratch,
    pub(super) stealing: WorkStealing,
    pub(super) may_send_ahead: bool,
    pub(super) rules: Rules,
}

/// Work lists that are processed before the current event ends. Empty between events.
#[derive(Debug, Default)]
pub(super) struct PendingWork {
    /// Tasks that have become ready.
    pub(super) ready: Vec<TaskId>,
    /// The first queued tasks of idle jobs, which may [overtake](super::fair_share) the tasks of other jobs.
    pub(super) overtaking: Vec<TaskId>,
    /// Tasks that may not be needed any more.
    pub(super) unneeded: Vec<TaskId>,
    /// Workers that may have capacity.
    pub(super) with_capacity: Vec<PoolSlot>,
    /// Newly assigned tasks with their workers. Their dependents may be sent ahead.
    pub(super) ahead: Vec<(TaskId, PoolSlot)>,
    /// Workers with capacity for more sent-ahead tasks.
    pub(super) with_ahead_capacity: Vec<PoolSlot>,
}

/// High-water marks of attempt numbers that no task record holds.
#[derive(Debug, Default)]
pub(super) struct AttemptNumbers {
    /// New attempts are numbered above this one.
    pub(super) after: Attempt,
    /// The last attempt of any task whose job was closed.
    pub(super) closed: Attempt,
}

impl ClusterState {
    /// Creates the state of a cluster without tasks or workers.
    pub(super) fn new(config: Config) -> ClusterState {
        ClusterState {
            now: Time::default(),
            kinds: KindTable::new(config.kinds),
            jobs: JobTable::default(),
            live: 0,
            attempts: AttemptNumbers::default(),
            pool: WorkerPool::new(config.saturation_us.max(1)),
            classes: ClassTable::default(),
            build_changes: BuildChanges::default(),
            pool_builds: PoolBuilds::default(),
            refusals: RefusalTimers::default(),
            pins: PinTable::default(),
            sets: SetTable::default(),
            failures: FailureTracker::default(),
            roots: JobQueues::default(),
            competing_jobs: CompetingJobs::default(),
            unrunnable: ReadyQueue::default(),
            pending: PendingWork::default(),
            placement: PlacementScratch::default(),
            stealing: WorkStealing::new(config.stealing),
            may_send_ahead: config.send_ahead,
            rules: Rules::default(),
        }
    }

    /// A queue, and the job table that is needed to recognize its stale entries.
    pub(super) fn queue_mut(&mut self, queue_id: QueueId) -> Option<(&mut JobQueues, &JobTable)> {
        let queue = match queue_id {
            QueueId::Roots => &mut self.roots,
            QueueId::Worker(slot) => &mut self.pool.get_mut(slot)?.queue,
            QueueId::Class(class) => &mut self.classes.get_mut(class)?.queue,
        };
        Some((queue, &self.jobs))
    }

    /// Updates the lists of queues with tasks. Call this after a change of the queue.
    pub(super) fn queue_changed(&mut self, queue_id: QueueId) {
        match queue_id {
            QueueId::Roots => {}
            QueueId::Worker(slot) => self.pool.queue_changed(slot),
            QueueId::Class(class) => self.classes.queue_changed(class),
        }
    }

    /// True if every worker may run any number of tasks of this class.
    pub(super) fn runs_anywhere(&self, class: ClassId) -> bool {
        self.classes.is_met_by_all(class, self.pool.len())
    }

    /// True if this worker may run any number of tasks of this class.
    pub(super) fn is_unrestricted_on(&self, class: ClassId, slot: PoolSlot) -> bool {
        self.classes
            .get(class)
            .is_none_or(|class| class.requirements.are_only_capabilities() && class.is_eligible(slot))
    }

    /// The expected run time of a task multiplied by its slots, in microseconds, at least 1.
    pub(super) fn slot_time_us(&self, task: TaskId) -> u32 {
        let Some(record) = self.jobs.get(task) else { return 1 };
        self.kinds.expected_us(record.kind, self.rules).saturating_mul(self.classes.slots(record.class))
    }
}

impl PendingWork {
    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty()
            && self.overtaking.is_empty()
            && self.unneeded.is_empty()
            && self.with_capacity.is_empty()
            && self.ahead.is_empty()
            && self.with_ahead_capacity.is_empty()
    }
}
