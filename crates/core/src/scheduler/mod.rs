//! The scheduler state machine. It decides which task runs on which worker, and when.
//!
//! The scheduler never reads an argument, never sees a value and never blocks. It validates every message against its
//! state and ignores those that do not match, so a late, duplicate or invalid message changes nothing.
//!
//! ```text
//!                 +------------------------------ an input is lost ----+
//!                 v                                                    |
//! released --> waiting --> queued ------> processing --> memory        |
//!    ^            |    \-> no-worker --/      |    |       | |          |
//!    |            |                           |    |       | +- lost --+ (waiting, or released if nobody needs it)
//!    |            +---- a failed input -------+----+--> erred
//!    +------------------- nobody needs it any more --------+
//! ```
//! From any state, a task is forgotten once its client has released it and no known task depends on it. Until then its
//! specification is kept, because a lost output may have to be recomputed from its lineage.
//!
//! **Priority.** Tasks are ordered by user priority, then by their job's fair share, then by submission, then by the
//! [graph order](crate::order) within a submission. The sole dependent of unfinished inputs inherits their priority, so
//! a chain runs depth-first even if it was submitted level by level.
//!
//! **Placement.** Tasks without inputs wait in the root queue. A worker gets only enough of them to keep its threads
//! busy briefly, which prevents root task overproduction. A task also counts as a root if its inputs are *common*: few,
//! small, and with so many dependents that every worker will fetch them, like a function or its settings. Any other
//! ready task goes to the worker that has to fetch the fewest bytes, with ties going to the least busy. If that worker
//! is saturated, the task waits in the worker's queue. A worker with free capacity pulls from its own queue, then from
//! the root queue, and then, if it is nearly idle, from the longest queue of another worker; a root with a higher user
//! priority precedes all of these. Work in progress thus finishes before new work starts, and no worker idles while a
//! task is queued.
//!
//! **Restrictions.** Tasks that need resources or specific workers are placed among the eligible workers. They wait in
//! a queue per requirement class, so that they do not block other tasks. A capability that all workers have is not a
//! restriction. A function that some worker lacks is such a capability, and so is the build of a task's client.
//!
//! **Phases.** A processing task may have been sent ahead of its inputs, have a steal request pending, or be suspended
//! while it waits for tasks that it submitted (like Dask's `secede`).
//!
//! - State: `cluster_state` (tasks, workers and queues), `record` (task and job records), `pool` (workers), `queue` and
//!   `job_queues` (ready tasks), `kinds` and `labels` (functions), `builds` and `stranded` (other functions), `classes`
//!   (restrictions), `pins` (worker-bound outputs), `input_sets` (the inputs of an exchange).
//! - The client's code: `client_builds` (where it runs), `edited_tasks` (when no worker has it).
//! - Messages: `clients`, `workers`, `admission` (backpressure), `retry` (manual retries), `resend` (lost scattered
//!   values).
//! - Scheduling: `transitions`, `placement`, `send_ahead`, `stealing`, `fair_share`, `usage`.
//! - Task failures: `failures` (retry placement and quarantine), `retry_fallback`, `step_retries` (fused tasks),
//!   `finishing` (the running neighbours of a failed task).
//! - Data: `transfers` (replicate, rebalance, retire), `replication`, `listing` (the registry), `persisted_outputs`,
//!   `fire_and_forget`.
//! - Outputs that differ when they are recomputed: `fingerprints`, `repetition`.
//! - Failover: `recovery` (reconnecting clients), `restore` (their tasks), `inventory` (reconnecting workers).
//! - Introspection: [`view`], `report`, `progress`, `outcomes`, `explain`, `demand`, `exchanges`, `failure_history`,
//!   `stream` (the task stream).
//! - `rules`: behaviour that differs between protocol versions; `invariants`: the checks that hold between events.

mod admission;
mod builds;
mod classes;
mod client_builds;
mod clients;
mod cluster_state;
mod demand;
mod devices;
mod edited_tasks;
mod exchanges;
mod explain;
mod failure_history;
mod failures;
mod fair_share;
mod fingerprints;
mod finishing;
mod fire_and_forget;
mod input_sets;
mod invariants;
mod inventory;
mod job_queues;
mod kinds;
mod labels;
mod listing;
mod outcomes;
mod persisted_outputs;
mod pins;
mod placement;
mod pool;
mod progress;
mod queue;
mod record;
mod recovery;
mod repetition;
mod replication;
mod report;
mod resend;
mod restore;
mod retry;
mod retry_fallback;
mod rules;
mod send_ahead;
mod stealing;
mod step_retries;
mod stranded;
mod stream;
mod transfers;
mod transitions;
mod usage;
pub mod view;
mod workers;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{Attempt, ClientId, JobId, Term, Time, WorkerId};
use crate::protocol::{BuildInfo, ClientReply, Input, KindDifference, Outputs, WorkerOrder};
use crate::wire::KindInfo;

use self::admission::AdmissionControl;
use self::cluster_state::ClusterState;
use self::exchanges::ExchangeTable;
use self::failure_history::FailureHistory;
use self::fingerprints::FingerprintTable;
use self::fire_and_forget::FireAndForgetJobs;
use self::inventory::OrphanTable;
use self::labels::ClientLabels;
use self::listing::PendingListings;
use self::persisted_outputs::PersistedOutputs;
use self::record::{JobTable, NO_CLIENT};
use self::recovery::RecoveryState;
use self::replication::ReplicationQueue;
use self::resend::ResendState;
use self::rules::Rules;
use self::stream::StreamRecorder;
pub use self::stream::{PAGE_RECORDS_MAX, RECORDS_MAX};
use self::transfers::TransferTable;
pub use self::view::{JobView, StateCounts, TaskState, WorkerView};

/// The time between two [`Input::Tick`]s, in microseconds.
pub const TICK_US: u64 = 50_000;

/// The settings of a scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The functions in this binary. A submission is refused if it names a function that is neither here nor on a
    /// worker.
    pub kinds: Vec<KindInfo>,
    /// The number of workers or processes that may die while running a task before the task is marked as erred.
    pub allowed_failures: u32,
    /// The saturation: the amount of work that each thread of a worker is given in advance, in microseconds. Run times
    /// are estimated from earlier tasks of the same function. A larger value hides longer round trips; a smaller one
    /// leaves more tasks to be placed later.
    pub saturation_us: u64,
    /// The maximum number of tasks that the scheduler knows at a time; 0 for no limit. Further submissions wait.
    pub tasks_max: u64,
    /// True if a task may be sent to the worker that computes its inputs before they are finished.
    pub send_ahead: bool,
    /// True to enable work stealing.
    pub stealing: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            kinds: Vec::new(),
            allowed_failures: 3,
            saturation_us: 10_000,
            tasks_max: 0,
            send_ahead: true,
            stealing: true,
        }
    }
}

impl Outputs {
    fn send_to_worker(&mut self, worker: WorkerId, message: impl Into<WorkerOrder>) {
        self.to_workers.push((worker, message.into()));
    }

    fn send_to_client(&mut self, client: ClientId, message: impl Into<ClientReply>) {
        if client != NO_CLIENT {
            self.to_clients.push((client, message.into()));
        }
    }
}

/// The scheduler state machine. See the [module documentation](self).
#[derive(Debug)]
pub struct Scheduler {
    term: Term,
    allowed_failures: u32,
    /// The number of the next submission.
    submission: u32,
    /// The connected clients and their jobs.
    clients: BTreeMap<ClientId, Vec<JobId>>,
    /// The functions of the worker that joins next, unless they are those of this binary.
    announced_kinds: Option<(WorkerId, KindDifference)>,
    /// The build of the worker that joins next, if it has announced one.
    announced_build: Option<(WorkerId, Arc<BuildInfo>)>,
    /// The builds that the connected clients have declared.
    client_builds: BTreeMap<ClientId, Arc<BuildInfo>>,
    admission: AdmissionControl,
    cluster: ClusterState,
    /// Replica transfers in flight, and retiring workers.
    transfers: TransferTable,
    replication: ReplicationQueue,
    listing: PendingListings,
    labels: ClientLabels,
    /// The jobs that clients and the ledger restore.
    recovery: RecoveryState,
    /// Outputs and executions that workers report for unknown tasks.
    orphans: OrphanTable,
    persisted_outputs: PersistedOutputs,
    fire_and_forget: FireAndForgetJobs,
    fingerprints: FingerprintTable,
    resending: ResendState,
    stream: StreamRecorder,
    failure_history: FailureHistory,
    exchanges: ExchangeTable,
    /// The number of events since the last check of the invariants.
    #[cfg(debug_assertions)]
    unchecked: u64,
}

impl Scheduler {
    /// Creates a scheduler without workers, clients and jobs.
    pub fn new(config: Config) -> Scheduler {
        Scheduler {
            term: Term::default(),
            allowed_failures: config.allowed_failures,
            submission: 0,
            clients: BTreeMap::new(),
            announced_kinds: None,
            announced_build: None,
            client_builds: BTreeMap::new(),
            admission: AdmissionControl::new(config.tasks_max),
            cluster: ClusterState::new(config),
            transfers: TransferTable::default(),
            replication: ReplicationQueue::default(),
            listing: PendingListings::default(),
            labels: ClientLabels::default(),
            recovery: RecoveryState::default(),
            orphans: OrphanTable::default(),
            persisted_outputs: PersistedOutputs::default(),
            fire_and_forget: FireAndForgetJobs::default(),
            fingerprints: FingerprintTable::default(),
            resending: ResendState::default(),
            stream: StreamRecorder::default(),
            failure_history: FailureHistory::default(),
            exchanges: ExchangeTable::default(),
            #[cfg(debug_assertions)]
            unchecked: 0,
        }
    }

    /// Sets the scheduler's election term, which is reported to its clients.
    pub fn in_term(mut self, term: Term) -> Scheduler {
        self.term = term;
        self.cluster.attempts.after = Attempt::first_of(term);
        self
    }

    /// Makes the scheduler recover from a ledger, with job ids reserved up to [`Scheduler::jobs_below`]. First come the
    /// persisted outputs ([`Input::Restored`]), then the reports of workers and clients, until [`Input::Recovered`].
    pub fn recovering(mut self) -> Scheduler {
        self.persisted_outputs.reserve();
        self.recovery.is_in_progress = true;
        self
    }

    /// Sets the id of the first job. No earlier scheduler may have used it, so that leftovers of earlier jobs are not
    /// mistaken for this scheduler's.
    pub fn first_job(mut self, job: JobId) -> Scheduler {
        self.cluster.jobs = JobTable::starting_at(job);
        self
    }

    /// The latest protocol that all registered workers speak; `None` without workers.
    pub fn workers_protocol(&self) -> Option<u32> {
        self.cluster.pool.iter().map(|(_, worker)| worker.protocol).min()
    }

    /// Handles an input and appends its outputs. The cost of a task event is independent of the number of tasks and
    /// workers; it depends only on the number of distinct requirements among queued tasks.
    pub fn apply(&mut self, now: Time, input: Input, effects: &mut Outputs) {
        self.cluster.now = self.cluster.now.max(now);
        match input {
            Input::Tick => {
                self.drop_expired_orphans(effects);
                self.drop_expired_fingerprints();
                self.retry_replication(effects);
                self.send_listings(effects);
                self.log_fire_and_forget_completions(effects);
                self.fail_stranded_tasks(effects);
                self.review_edited_tasks(effects);
                self.cluster.review_sets();
                self.cluster.review_fallbacks(effects);
                self.cluster.review_failures(effects);
                self.cluster.steal_device_tasks(effects);
            }
            Input::WorkerKinds { worker, difference } => self.announced_kinds = Some((worker, difference)),
            Input::WorkerBuild { worker, build } => self.announced_build = Some((worker, build)),
            Input::WorkerJoined { worker, info, protocol } => self.on_worker_joined(worker, info, protocol, effects),
            Input::WorkerLost { worker, blames_tasks } => self.on_worker_lost(worker, blames_tasks, effects),
            Input::FromWorker { worker, message } => self.on_worker_message(worker, message, effects),
            Input::ClientJoined { client } => self.on_client_joined(client, effects),
            Input::ClientLost { client } => self.on_client_lost(client, effects),
            Input::FromClient { client, message } => self.on_client_message(client, message, effects),
            Input::Restored(entry) => self.on_restored(entry),
            Input::RestoredLabels { labels, weight } => {
                self.recovery.labels.insert(labels.name.clone(), (labels, weight));
            }
            Input::RestoredFireAndForget(entry) => self.fire_and_forget.restored.push(entry),
            Input::Recovered => self.on_recovered(effects),
            Input::Logged(entry) => self.on_logged(&entry, effects),
            Input::NotLogged { entry, problem, was_proposed } => {
                self.on_not_logged(&entry, &problem, was_proposed, effects);
            }
            Input::OfProtocol(version) => self.cluster.rules = Rules::for_protocol(version),
        }
        self.release_unneeded(effects);
        self.close_fire_and_forget_jobs(effects);
        self.cluster.place_ready(effects);
        self.cluster.fill_workers(effects);
        self.admit_backlogs(effects);
        self.cluster.send_ahead(effects);
        self.cluster.steal(effects);
        self.maintain_replicas(effects);
        self.finish_drained_retirements(effects);
        self.request_missing_values(effects);
        #[cfg(debug_assertions)]
        self.check_periodically();
    }

    /// Checks the invariants after every event while there are few tasks, and less often as their number grows, so that
    /// the amortized cost is constant.
    #[cfg(debug_assertions)]
    fn check_periodically(&mut self) {
        self.unchecked += 1;
        if self.unchecked > self.counts().total() / ALWAYS_CHECK_TASKS_MAX {
            self.unchecked = 0;
            self.check_invariants();
        }
    }
}

/// The number of tasks up to which a debug build checks the invariants after every event.
#[cfg(debug_assertions)]
const ALWAYS_CHECK_TASKS_MAX: u64 = 50;
