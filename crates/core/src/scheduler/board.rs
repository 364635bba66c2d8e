//! The tasks and workers, with all decisions that depend on these alone.
//!
//! Clients, copies in progress and kept outputs belong to the [`Scheduler`](super::Scheduler).

use crate::ids::{Attempt, TaskId, Time};

use super::Config;
use super::classes::{ClassId, Classes};
use super::failures::Failures;
use super::job_queues::JobQueues;
use super::kinds::Kinds;
use super::pins::Pins;
use super::place::PlacementScratch;
use super::pool::{PoolSlot, WorkerPool};
use super::queue::ReadyQueue;
use super::record::{JobTable, QueuedAt};
use super::rules::Rules;
use super::shares::Contenders;
use super::steal::Stealing;

/// The tasks, the workers, and the queues between them.
#[derive(Debug)]
pub(super) struct Board {
    /// The time of the last event. It never runs backwards.
    pub(super) now: Time,
    pub(super) kinds: Kinds,
    pub(super) jobs: JobTable,
    /// The number of known tasks.
    pub(super) live: u64,
    pub(super) attempts: AttemptNumbers,
    pub(super) pool: WorkerPool,
    pub(super) classes: Classes,
    pub(super) pins: Pins,
    pub(super) failures: Failures,
    /// All and only the tasks in state queued at the roots.
    pub(super) roots: JobQueues,
    pub(super) contenders: Contenders,
    /// All and only the tasks in state no-worker.
    pub(super) parked: ReadyQueue,
    pub(super) due: DueWork,
    pub(super) placement: PlacementScratch,
    pub(super) stealing: Stealing,
    pub(super) may_send_ahead: bool,
    pub(super) rules: Rules,
}

/// Tasks and workers that must be looked at before the event ends. Empty between events.
#[derive(Debug, Default)]
pub(super) struct DueWork {
    /// Tasks that have become ready.
    pub(super) ready: Vec<TaskId>,
    /// Tasks that were queued while their jobs were idle.
    pub(super) overtaking: Vec<TaskId>,
    /// Tasks that may not be needed any more.
    pub(super) unneeded: Vec<TaskId>,
    /// Workers that may have room.
    pub(super) with_room: Vec<PoolSlot>,
    /// Tasks that were sent, with their workers. Tasks that depend on them may be sent ahead.
    pub(super) ahead: Vec<(TaskId, PoolSlot)>,
    /// Workers that have room for tasks ahead of their inputs.
    pub(super) with_room_ahead: Vec<PoolSlot>,
}

/// The highest attempt numbers, as far as the records do not show them.
#[derive(Debug, Default)]
pub(super) struct AttemptNumbers {
    /// The number after which the scheduler counts attempts.
    pub(super) after: Attempt,
    /// The last attempt of any task whose job was closed.
    pub(super) closed: Attempt,
}

impl Board {
    /// Creates a board without tasks and workers.
    pub(super) fn new(config: Config) -> Board {
        Board {
            now: Time::default(),
            kinds: Kinds::new(config.kinds),
            jobs: JobTable::default(),
            live: 0,
            attempts: AttemptNumbers::default(),
            pool: WorkerPool::new(config.saturation_us.max(1)),
            classes: Classes::default(),
            pins: Pins::default(),
            failures: Failures::default(),
            roots: JobQueues::default(),
            contenders: Contenders::default(),
            parked: ReadyQueue::default(),
            due: DueWork::default(),
            placement: PlacementScratch::default(),
            stealing: Stealing::new(config.stealing),
            may_send_ahead: config.send_ahead,
            rules: Rules::default(),
        }
    }

    /// A queue, and the records that tell which of its entries are stale.
    pub(super) fn queue_mut(&mut self, at: QueuedAt) -> Option<(&mut JobQueues, &JobTable)> {
        let queue = match at {
            QueuedAt::Roots => &mut self.roots,
            QueuedAt::Worker(slot) => &mut self.pool.get_mut(slot)?.queue,
            QueuedAt::Class(class) => &mut self.classes.get_mut(class)?.queue,
        };
        Some((queue, &self.jobs))
    }

    /// Updates the lists of queues with tasks. Call this after a change of the queue.
    pub(super) fn queue_changed(&mut self, at: QueuedAt) {
        match at {
            QueuedAt::Roots => {}
            QueuedAt::Worker(slot) => self.pool.queue_changed(slot),
            QueuedAt::Class(class) => self.classes.queue_changed(class),
        }
    }

    /// True if every worker may run any number of tasks of this class.
    pub(super) fn runs_anywhere(&self, class: ClassId) -> bool {
        self.classes.is_open_to(class, self.pool.len())
    }

    /// True if this worker may run any number of tasks of this class.
    pub(super) fn runs_freely_at(&self, class: ClassId, slot: PoolSlot) -> bool {
        self.classes
            .get(class)
            .is_none_or(|class| class.requirements.are_only_capabilities() && class.is_eligible(slot))
    }

    /// The expected run time of a task with this function or label, in microseconds, at least 1.
    pub(super) fn expected_us(&self, kind: u32) -> u32 {
        self.kinds.expected_us(kind, self.rules)
    }
}

impl DueWork {
    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty()
            && self.overtaking.is_empty()
            && self.unneeded.is_empty()
            && self.with_room.is_empty()
            && self.ahead.is_empty()
            && self.with_room_ahead.is_empty()
    }
}
