//! The scheduler machine. It decides which task runs on which worker, and when.
//!
//! The scheduler never reads a payload, never sees a value and never waits. It checks every message against its records
//! and ignores what does not fit, so a late, duplicated or wrong message changes nothing.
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
//! From every state a task is forgotten when its client does not hold it and no known task names it as an input. Until
//! then its description is kept, because a lost output may have to be computed again from the beginning.
//!
//! **Order.** The user's priority decides first, then the shares of jobs, then the order of submission, then the
//! [order](crate::order) within a submission. The only user of unfinished inputs takes their place in the order, so that
//! a chain is followed to its end even if its links were submitted level by level. Tasks without inputs wait in one queue, the roots. Workers get only as many of
//! them as keep their threads busy for a while, so that few tasks are begun at a time. A task whose inputs are finished
//! goes at once to the worker that has to fetch the fewest bytes, and among equal ones to the least busy. If that
//! worker is full, the task waits in its queue. A worker with room takes from its own queue first, then from the roots,
//! and then, if it is running dry, from the longest queue of another worker; a root with a higher user priority goes
//! before all of these. So begun work is finished before new work begins, and no worker idles while a task is queued.
//! A task also counts as a root if its inputs are *common*: few, small, and taken by so many tasks that every worker
//! will have them, such as a function or its settings.
//!
//! **Requirements.** Tasks that need resources or certain workers are placed among the workers that fit. They wait in a
//! queue of their own class, so that they do not hold up other tasks. Capabilities that all workers have are no
//! requirement.
//!
//! **Phases.** A processing task may have been sent ahead of its inputs (`ahead`), or be asked back for an idle worker
//! (`steal`). It is suspended while it waits for tasks that it has submitted itself.
//!
//! - [`view`], `report`, `progress`, `explain`, `demand`: answers to questions about the scheduler's state.
//! - `board`: the tasks and workers, with the decisions that depend on these alone: `place`, `ahead` and `steal`.
//! - `record`: the tasks' records; `queue`: ready tasks; `pool`: the workers; `kinds`: the functions, and `labels`: the
//!   labels of their tasks; `classes`: the requirements.
//! - `shares`: the choice between jobs; `usage`: the threads that a job uses; `job_queues`: ready tasks by job.
//! - `recover`: jobs that clients resume; `take_up`: the tasks of these jobs; `inventory`: outputs and tasks that
//!   workers have from before; `keep`: outputs that are kept without a client; `fired`: tasks that outlive their client.
//! - `submit`: the messages of clients; `admit`: the limit on known tasks; `retry`: failed tasks that run again;
//!   `resend`: scattered values that their clients send again; `workers`: joining, leaving and the messages of workers.
//! - `transitions`: the consequences of a change of state; `place`: the choice of a worker; `ahead`: tasks that are
//!   sent before their inputs; `steal`: tasks that are asked back; `moves`: copies on request, and workers that leave;
//!   `copies`: the upkeep of replicas; `listing`: the outputs that workers list in the registry.
//! - `failures`: the workers that retries avoid, and those that are quarantined; `returns`: retries that go back to
//!   a worker that they avoid.
//! - `stream`: the records of the task stream; `rules`: the rules that differ between protocols.
//! - `invariants`: the conditions that hold between events.

mod admit;
mod ahead;
mod board;
mod classes;
mod copies;
mod demand;
mod explain;
mod failures;
mod fired;
mod invariants;
mod inventory;
mod job_queues;
mod keep;
mod kinds;
mod labels;
mod listing;
mod moves;
mod pins;
mod place;
mod pool;
mod progress;
mod queue;
mod record;
mod recover;
mod report;
mod resend;
mod retry;
mod returns;
mod rules;
mod shares;
mod steal;
mod stream;
mod submit;
mod take_up;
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
use crate::ledger::{Entry, KeptEntry, KeptLabels};
use crate::protocol::{ClientReply, Envelope, Input, Outputs, WorkerOrder};
use crate::wire::{FromClient, FromWorker, KindInfo, ToClient, ToWorker, WorkerInfo};

use self::admit::Admission;
use self::board::Board;
use self::copies::Copies;
use self::fired::FiredJobs;
use self::inventory::Orphans;
use self::keep::KeptOutputs;
use self::labels::ClientLabels;
use self::listing::PendingListings;
use self::moves::Moves;
use self::record::{JobTable, NOBODY};
use self::recover::Recovery;
use self::resend::Resending;
use self::rules::Rules;
use self::stream::StreamRecorder;
pub use self::stream::{PAGE_RECORDS_MAX, RECORDS_MAX};
pub use self::view::{JobView, StateCounts, TaskState, WorkerView};

/// An event that the scheduler reacts to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Some time has passed. Sent about every [`TICK_US`] microseconds.
    Tick,
    /// A worker has registered under a fresh id.
    WorkerJoined {
        /// The worker's id, which no worker had before.
        worker: WorkerId,
        /// The worker's description of itself.
        info: WorkerInfo,
    },
    /// A worker is gone: its link closed, or membership declared its node dead.
    WorkerLost {
        /// The worker.
        worker: WorkerId,
    },
    /// A worker has sent a message.
    FromWorker {
        /// The worker.
        worker: WorkerId,
        /// The message.
        message: FromWorker,
    },
    /// A client has connected under a fresh id.
    ClientJoined {
        /// The client's id, which no client had before.
        client: ClientId,
    },
    /// A client is gone, so nobody wants the results of its jobs.
    ClientLost {
        /// The client.
        client: ClientId,
    },
    /// A client has sent a message.
    FromClient {
        /// The client.
        client: ClientId,
        /// The message.
        message: FromClient,
    },
    /// The ledger keeps these outputs. A new scheduler hears of them before anything else.
    Restored(Arc<KeptEntry>),
    /// The recovery is over: workers and clients from before have had time to report.
    Recovered,
    /// A quorum has recorded this entry in the ledger.
    Logged(Entry),
    /// The ledger has not recorded an entry.
    NotLogged {
        /// The entry.
        entry: Entry,
        /// The reason, for people.
        problem: String,
    },
    /// The tasks that the ledger keeps under a name have these labels. A new scheduler hears of them before
    /// [`Event::Recovered`].
    RestoredLabels(Arc<KeptLabels>),
    /// The following events are those of a scheduler that spoke this earlier version of the protocol, and have to be
    /// decided on as it did. The [reader](crate::record::Reader) of its record puts this before them.
    OfProtocol(u32),
}

/// The messages and ledger entries that the scheduler wants to send, in order. The caller groups messages by receiver
/// and sends each group as a batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Messages to workers.
    pub to_workers: Vec<(WorkerId, ToWorker)>,
    /// Messages to clients.
    pub to_clients: Vec<(ClientId, ToClient)>,
    /// Entries for the ledger. Each is answered by [`Event::Logged`] or [`Event::NotLogged`].
    pub to_log: Vec<Entry>,
}

/// The time between two [`Event::Tick`]s, in microseconds.
pub const TICK_US: u64 = 50_000;

/// The settings of a scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The functions in this binary, and so in every worker that may join. A submission that names another function is
    /// refused.
    pub kinds: Vec<KindInfo>,
    /// The number of workers or processes that may be lost while they run a task before the task is given up.
    pub allowed_failures: u32,
    /// The saturation: the amount of work that each thread of a worker is given in advance, in microseconds. Run times
    /// are estimated from earlier tasks of the same function. A larger value hides longer round trips; a smaller one
    /// leaves more tasks to be placed later.
    pub saturation_us: u64,
    /// The largest number of tasks that the scheduler knows at a time; 0 for no limit. Further submissions wait.
    pub tasks_max: u64,
    /// True if a task may be sent to the worker that computes its inputs before they are finished.
    pub send_ahead: bool,
    /// True if idle workers get tasks that wait at busy ones.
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
    fn tell_worker(&mut self, worker: WorkerId, message: impl Into<WorkerOrder>) {
        self.to_workers.push((worker, message.into()));
    }

    fn tell_client(&mut self, client: ClientId, message: impl Into<ClientReply>) {
        if client != NOBODY {
            self.to_clients.push((client, message.into()));
        }
    }
}

/// The scheduler machine, described in the module's text.
#[derive(Debug)]
pub struct Scheduler {
    term: Term,
    allowed_failures: u32,
    /// The number of the next submission.
    submission: u32,
    /// The connected clients and their jobs.
    clients: BTreeMap<ClientId, Vec<JobId>>,
    admission: Admission,
    board: Board,
    /// The copies that are being made, and the workers that are about to leave.
    moves: Moves,
    copies: Copies,
    listing: PendingListings,
    labels: ClientLabels,
    /// The jobs that clients and the ledger restore.
    recovery: Recovery,
    /// The outputs and tasks that workers have of unknown tasks.
    orphans: Orphans,
    kept_outputs: KeptOutputs,
    fired: FiredJobs,
    resending: Resending,
    stream: StreamRecorder,
    /// Reused by [`Scheduler::handle`], and empty between events.
    outputs: Outputs,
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
            admission: Admission::new(config.tasks_max),
            board: Board::new(config),
            moves: Moves::default(),
            copies: Copies::default(),
            listing: PendingListings::default(),
            labels: ClientLabels::default(),
            recovery: Recovery::default(),
            orphans: Orphans::default(),
            kept_outputs: KeptOutputs::default(),
            fired: FiredJobs::default(),
            resending: Resending::default(),
            stream: StreamRecorder::default(),
            outputs: Outputs::default(),
            #[cfg(debug_assertions)]
            unchecked: 0,
        }
    }

    /// Sets the scheduler's term of office, which its clients are told.
    pub fn in_term(mut self, term: Term) -> Scheduler {
        self.term = term;
        self.board.attempts.after = Attempt::first_of(term);
        self
    }

    /// Makes the scheduler recover from a ledger, with job ids reserved up to [`Scheduler::jobs_below`]. First come the
    /// kept outputs ([`Event::Restored`]), then the reports of workers and clients, until [`Event::Recovered`].
    pub fn recovering(mut self) -> Scheduler {
        self.kept_outputs.reserve();
        self.recovery.is_under_way = true;
        self
    }

    /// Sets the id of the first job. No earlier scheduler may have used it, so that remains of earlier jobs are not
    /// taken for this scheduler's.
    pub fn first_job(mut self, job: JobId) -> Scheduler {
        self.board.jobs = JobTable::starting_at(job);
        self
    }

    /// Handles an event and appends its effects. The cost of a task's event depends neither on the number of tasks nor
    /// on that of workers, only on the number of different requirements that queued tasks have.
    pub fn handle(&mut self, now: Time, event: Event, effects: &mut Effects) {
        let mut outputs = std::mem::take(&mut self.outputs);
        self.apply(now, Input::from_v10(event), &mut outputs);
        outputs.drain_into_v10(effects);
        self.outputs = outputs;
    }

    /// The latest protocol that all registered workers speak; `None` without workers.
    #[doc(hidden)]
    pub fn workers_protocol(&self) -> Option<u32> {
        self.board.pool.iter().map(|(_, worker)| worker.protocol).min()
    }

    /// As [`Scheduler::handle`], in the current protocol.
    #[doc(hidden)]
    pub fn apply(&mut self, now: Time, input: Input, effects: &mut Outputs) {
        self.board.now = self.board.now.max(now);
        match input {
            Input::Tick => {
                self.drop_old_orphans(effects);
                self.look_at_refused(effects);
                self.tell_listed(effects);
                self.log_fired_ends(effects);
                self.board.review_returns(effects);
                self.board.review_failures(effects);
            }
            Input::WorkerJoined { worker, info, protocol } => self.on_worker_joined(worker, info, protocol, effects),
            Input::WorkerLost { worker, blames_tasks } => self.on_worker_lost(worker, blames_tasks, effects),
            Input::FromWorker { worker, message } => self.on_worker_message(worker, message, effects),
            Input::ClientJoined { client } => self.on_client_joined(client, effects),
            Input::ClientLost { client } => self.on_client_lost(client, effects),
            Input::FromClient { client, message } => self.on_client_message(client, message, effects),
            Input::Restored(kept) => self.on_restored(kept),
            Input::RestoredLabels { labels, weight } => {
                self.recovery.labels.insert(labels.name.clone(), (labels, weight));
            }
            Input::RestoredFired(entry) => self.fired.restored.push(entry),
            Input::Recovered => self.on_recovered(effects),
            Input::Logged(entry) => self.on_logged(&entry, effects),
            Input::NotLogged { entry, problem, was_proposed } => {
                self.on_not_logged(&entry, &problem, was_proposed, effects);
            }
            Input::OfProtocol(version) => self.board.rules = Rules::of_protocol(version),
        }
        self.settle(effects);
        self.close_fired_jobs(effects);
        self.board.place_ready(effects);
        self.board.fill(effects);
        self.admit_backlogs(effects);
        self.board.send_ahead(effects);
        self.board.steal(effects);
        self.keep_up_copies(effects);
        self.let_retired_go(effects);
        self.ask_for_values(effects);
        #[cfg(debug_assertions)]
        self.check_sometimes();
    }

    /// Checks the invariants after every event while there are few tasks, and ever less often as there are more, so
    /// that the cost of the checks per event stays the same.
    #[cfg(debug_assertions)]
    fn check_sometimes(&mut self) {
        self.unchecked += 1;
        if self.unchecked > self.counts().total() / CHECKED_EACH_MAX {
            self.unchecked = 0;
            self.check_invariants();
        }
    }
}

/// The number of tasks up to which a debug build checks the invariants after every event.
#[cfg(debug_assertions)]
const CHECKED_EACH_MAX: u64 = 50;
