//! The inputs and outputs of the machines' `apply` methods.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{Attempt, ClientId, TaskId, Time, WorkerId};
use crate::ledger::{KeptEntry, KeptLabels};
use crate::record::Ending;
use crate::share::Weight;
use crate::wire::WorkerInfo;
use crate::worker::{self, PinChange};

use super::{BuildInfo, ClientMessage, ClientReply, KindDifference, LedgerEntry, WorkerMessage, WorkerOrder};

/// An input of the scheduler. Recordings contain these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Input {
    /// Some time has passed. Sent about every [`TICK_US`](crate::scheduler::TICK_US) microseconds.
    Tick,
    /// A worker has registered under a fresh id. `protocol` is that of the worker's link.
    WorkerJoined { worker: WorkerId, info: WorkerInfo, protocol: u32 },
    /// A worker is gone: its link closed, or membership declared its node dead. If `blames_tasks` is false, the loss
    /// does not count against the worker's tasks.
    WorkerLost { worker: WorkerId, blames_tasks: bool },
    /// A worker has sent a message.
    FromWorker { worker: WorkerId, message: WorkerMessage },
    /// A client has connected under a fresh id.
    ClientJoined { client: ClientId },
    /// A client has disconnected, which releases the results of its jobs.
    ClientLost { client: ClientId },
    /// A client has sent a message.
    FromClient { client: ClientId, message: ClientMessage },
    /// The ledger keeps these outputs. A new scheduler receives this before any other input.
    Restored(Arc<KeptEntry>),
    /// The labels of the tasks that the ledger keeps under a name. A new scheduler receives this before
    /// [`Input::Recovered`]. `weight` is that of the tasks' job, unless it is the default.
    RestoredLabels { labels: Arc<KeptLabels>, weight: Option<Weight> },
    /// The ledger has these fire-and-forget tasks. A new scheduler receives this before [`Input::Recovered`].
    RestoredFireAndForget(Arc<KeptEntry>),
    /// The recovery is over: the previous scheduler's workers and clients have had time to reconnect.
    Recovered,
    /// A quorum has recorded this entry in the ledger.
    Logged(LedgerEntry),
    /// The ledger has not recorded an entry. If the entry `was_proposed`, the quorum may still agree on it.
    NotLogged { entry: LedgerEntry, problem: String, was_proposed: bool },
    /// The following inputs were recorded under this earlier protocol, and must be replayed with its rules. The
    /// [reader](crate::record::Reader) of a recording emits this first.
    OfProtocol(u32),
    /// Precedes the [`Input::WorkerJoined`] of a worker whose functions differ from the scheduler's. Since protocol 15.
    WorkerKinds { worker: WorkerId, difference: KindDifference },
    /// Precedes the [`Input::WorkerJoined`] of a worker that has announced its build. Since protocol 16.
    WorkerBuild { worker: WorkerId, build: Arc<BuildInfo> },
}

/// An item of a recording.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InputItem {
    /// The scheduler received this input at this time.
    Input(Time, Input),
    /// The recording ended at this time.
    Ended(Time, Ending),
}

/// The outputs of the scheduler, in order. The caller groups messages by receiver and sends each group as a batch.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outputs {
    /// Messages to workers.
    pub to_workers: Vec<(WorkerId, WorkerOrder)>,
    /// Messages to clients.
    pub to_clients: Vec<(ClientId, ClientReply)>,
    /// Entries for the ledger. Each is answered by [`Input::Logged`] or [`Input::NotLogged`].
    pub to_log: Vec<LedgerEntry>,
    /// Warnings for the log of the scheduler's node.
    pub warnings: Vec<String>,
}

/// An input of the worker.
#[derive(Debug)]
pub enum WorkerEvent {
    /// An event of the worker's own node.
    Base(worker::Event),
    /// The scheduler has sent a message.
    FromScheduler(WorkerOrder),
    /// An output was pinned to this worker, or unpinned.
    Pin(PinChange),
    /// A running task has produced an output with a fingerprint.
    Fingerprint(super::OutputFingerprint),
    /// A running task begins the step with this number, which has a time limit and retries of its own.
    #[allow(missing_docs, reason = "the variant describes its fields")]
    Step { task: TaskId, attempt: Attempt, step: u32 },
}

/// An output of the worker.
#[derive(Debug)]
pub enum WorkerEffect {
    /// An action for the worker's node, or one of the base messages to the scheduler.
    Base(worker::Effect),
    /// Sends a message to the scheduler immediately.
    ToScheduler(WorkerMessage),
}

/// The outputs of the worker, in order.
#[derive(Debug, Default)]
pub struct WorkerEffects(pub Vec<WorkerEffect>);

impl WorkerEffects {
    pub(crate) fn push(&mut self, effect: impl Into<WorkerEffect>) {
        self.0.push(effect.into());
    }

    pub(crate) fn extend(&mut self, effects: impl IntoIterator<Item: Into<WorkerEffect>>) {
        self.0.extend(effects.into_iter().map(Into::into));
    }
}

impl From<worker::Effect> for WorkerEffect {
    fn from(effect: worker::Effect) -> WorkerEffect {
        WorkerEffect::Base(effect)
    }
}

impl From<WorkerMessage> for WorkerEffect {
    fn from(message: WorkerMessage) -> WorkerEffect {
        WorkerEffect::ToScheduler(message)
    }
}
