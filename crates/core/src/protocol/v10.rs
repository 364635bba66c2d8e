//! The conversions between the current protocol and protocol 10, whose types are the released ones.
//!
//! Protocol 10 encodes some messages as other variants with a reserved value. The public functions that build and
//! recognize these encodings are released too, so they stay. Starling itself calls them only here, except for
//! those of [`FailureCause`].

use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use smallvec::SmallVec;

use crate::explain::{Explanation, Obstacle, ObstacleKind, Why};
use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, JobId, KindId, NodeId, TaskId, WorkerId};
use crate::label::Label;
use crate::ledger::{Entry, KeptLabels};
use crate::query::{Query, Report};
use crate::scaling::Demand;
use crate::scheduler::{Effects, Event};
use crate::share::{JobShare, Weight};
use crate::wire::{FromClient, FromWorker, KeptName, PinKind, ToClient, ToWorker};
use crate::worker::Effect;

use super::{
    ClientMessage, ClientReply, Envelope, Input, LedgerEntry, ObstacleReason, Outputs, StateReason, TaskExplanation,
    WorkerEffect, WorkerMessage, WorkerObstacle, WorkerOrder,
};

/// A sentinel that no real task has: no job has this many tasks.
const RESERVED_TASK: TaskId = TaskId::new(JobId(u32::MAX), u32::MAX);
/// A sentinel that no real request has: clients count their tokens from 0.
const RESERVED_TOKEN: u64 = u64::MAX;
/// A sentinel that no real function is expected to have: function ids are hashes.
const RESERVED_KIND: KindId = KindId(u64::MAX);
/// The `resource` of an [`ObstacleKind::InUse`] that needs none of it, for [`ObstacleReason::Avoided`].
const AVOIDED: &str = "avoided";
/// The same for [`ObstacleReason::Quarantined`].
const QUARANTINED: &str = "quarantined";
/// The `data` of a [`FailureCause::Raised`] that stands for the end of a process.
const PROCESS_ENDED: &[u8] = &[5];

impl Envelope for ClientMessage {
    type V10 = FromClient;

    fn from_v10(message: FromClient) -> ClientMessage {
        match message {
            _ if let Some(nodes) = message.as_shrink() => ClientMessage::Shrink { nodes },
            _ if let Some((job, weight)) = message.as_set_weight() => ClientMessage::SetWeight { job, weight },
            _ if let Some((token, job)) = message.as_cancel_any_job() => ClientMessage::CancelAnyJob { token, job },
            FromClient::Query { token, query: Query::SHARES } => ClientMessage::Shares { token },
            FromClient::Query { token, ref query } if let Some(target_us) = query.as_demand() => {
                ClientMessage::Demand { token, target_us }
            }
            FromClient::Scattered { job, values } if values.is_empty() => ClientMessage::OfferResend { job },
            other => ClientMessage::Base(other),
        }
    }

    fn into_v10(self) -> Option<FromClient> {
        Some(match self {
            ClientMessage::Base(message) => message,
            ClientMessage::Shrink { nodes } => FromClient::shrink(nodes),
            ClientMessage::SetWeight { job, weight } => FromClient::set_weight(job, weight),
            ClientMessage::CancelAnyJob { token, job } => FromClient::cancel_any_job(token, job),
            ClientMessage::Shares { token } => FromClient::Query { token, query: Query::SHARES },
            ClientMessage::Demand { token, target_us } => FromClient::Query { token, query: Query::demand(target_us) },
            ClientMessage::Exchanges { token } => FromClient::WhoHas { token, tasks: Vec::new() },
            ClientMessage::OfferResend { job } => FromClient::Scattered { job, values: Vec::new() },
            _ => return None,
        })
    }
}

impl Envelope for ClientReply {
    type V10 = ToClient;

    fn from_v10(message: ToClient) -> ClientReply {
        match message {
            ToClient::Report { token, ref report } if let Some(shares) = report.as_shares() => {
                ClientReply::Shares { token, shares }
            }
            ToClient::Report { token, ref report } if let Some(demand) = report.as_demand() => {
                ClientReply::Demand { token, demand: Box::new(demand) }
            }
            ToClient::Explained { token, explanation } => {
                ClientReply::Explained { token, explanation: explanation.into() }
            }
            other => ClientReply::Base(other),
        }
    }

    fn into_v10(self) -> Option<ToClient> {
        Some(match self {
            ClientReply::Base(message) => message,
            ClientReply::Shares { token, shares } => ToClient::Report { token, report: Report::shares(&shares) },
            ClientReply::Demand { token, demand } => ToClient::Report { token, report: Report::demand(&demand) },
            ClientReply::Explained { token, explanation } => {
                ToClient::Explained { token, explanation: explanation.into() }
            }
            _ => return None,
        })
    }
}

impl From<Explanation> for TaskExplanation {
    fn from(Explanation { task, name, why }: Explanation) -> TaskExplanation {
        let convert = |obstacles: Vec<Obstacle>| {
            obstacles
                .into_iter()
                .map(|Obstacle { worker, what }| WorkerObstacle { worker, reason: what.into() })
                .collect()
        };
        let why = match why {
            Why::Queued { queue_len, next, obstacles, more } => {
                StateReason::Queued { queue_len, next, obstacles: convert(obstacles), more }
            }
            Why::NoWorker { obstacles, more } => StateReason::NoWorker { obstacles: convert(obstacles), more },
            other => StateReason::Base(other),
        };
        TaskExplanation { task, name, why }
    }
}

impl From<TaskExplanation> for Explanation {
    fn from(TaskExplanation { task, name, why }: TaskExplanation) -> Explanation {
        let convert = |obstacles: Vec<WorkerObstacle>| {
            obstacles
                .into_iter()
                .map(|WorkerObstacle { worker, reason }| Obstacle { worker, what: reason.into() })
                .collect()
        };
        let why = match why {
            StateReason::Base(why) => why,
            StateReason::Queued { queue_len, next, obstacles, more } => {
                Why::Queued { queue_len, next, obstacles: convert(obstacles), more }
            }
            StateReason::NoWorker { obstacles, more } => Why::NoWorker { obstacles: convert(obstacles), more },
        };
        Explanation { task, name, why }
    }
}

impl From<ObstacleKind> for ObstacleReason {
    fn from(kind: ObstacleKind) -> ObstacleReason {
        match kind {
            ObstacleKind::InUse { resource, needed: 0, .. } if resource == AVOIDED => ObstacleReason::Avoided,
            ObstacleKind::InUse { resource, needed: 0, .. } if resource == QUARANTINED => ObstacleReason::Quarantined,
            other => ObstacleReason::Base(other),
        }
    }
}

impl From<ObstacleReason> for ObstacleKind {
    fn from(reason: ObstacleReason) -> ObstacleKind {
        let resource = match reason {
            ObstacleReason::Base(kind) => return kind,
            ObstacleReason::Avoided => AVOIDED,
            ObstacleReason::Quarantined => QUARANTINED,
        };
        ObstacleKind::InUse { resource: resource.to_owned(), needed: 0, left: 0 }
    }
}

impl FailureCause {
    /// The failure of a task whose process died while the worker kept running. The scheduler counts it like a lost
    /// worker, and runs the task again.
    pub fn process_ended(message: String) -> FailureCause {
        FailureCause::Raised { message, data: Bytes::from_static(PROCESS_ENDED) }
    }

    /// True for the failure of [`FailureCause::process_ended`].
    pub fn is_process_ended(&self) -> bool {
        matches!(self, FailureCause::Raised { data, .. } if data == PROCESS_ENDED)
    }
}

impl Envelope for WorkerMessage {
    type V10 = FromWorker;

    fn from_v10(message: FromWorker) -> WorkerMessage {
        match message {
            _ if let Some((task, kind)) = message.as_pin() => WorkerMessage::Pin { task, kind },
            FromWorker::Failed { task, attempt, failure } => WorkerMessage::failed(task, attempt, failure),
            other => WorkerMessage::Base(other),
        }
    }

    fn into_v10(self) -> Option<FromWorker> {
        Some(match self {
            WorkerMessage::Base(message) => message,
            WorkerMessage::ExchangeEvents(_) => return None,
            WorkerMessage::Pin { task, kind } => FromWorker::pin(task, kind),
            WorkerMessage::Fingerprint(_) | WorkerMessage::FailedStep { .. } => return None,
            WorkerMessage::ProcessEnded { task, attempt, name, node, message } => {
                let failure = TaskFailure { task, name, node, cause: FailureCause::process_ended(message) };
                FromWorker::Failed { task, attempt, failure }
            }
        })
    }

    fn is_in_v11(&self) -> bool {
        !matches!(self, WorkerMessage::FailedStep { .. })
    }
}

impl WorkerMessage {
    /// The message for a failure. Tasks report theirs by the released [`FailureCause`], which has no variant for the
    /// end of a process.
    pub(crate) fn failed(task: TaskId, attempt: Attempt, failure: TaskFailure) -> WorkerMessage {
        let has_ended = failure.cause.is_process_ended();
        match failure {
            TaskFailure { name, node, cause: FailureCause::Raised { message, .. }, .. } if has_ended => {
                WorkerMessage::ProcessEnded { task, attempt, name, node, message }
            }
            failure => FromWorker::Failed { task, attempt, failure }.into(),
        }
    }
}

impl Envelope for WorkerOrder {
    type V10 = ToWorker;

    fn from_v10(message: ToWorker) -> WorkerOrder {
        WorkerOrder::Base(message)
    }

    fn into_v10(self) -> Option<ToWorker> {
        match self {
            WorkerOrder::Base(message) => Some(message),
            WorkerOrder::Discard { .. }
            | WorkerOrder::LetCallFinish { .. }
            | WorkerOrder::LetWriteFinish { .. }
            | WorkerOrder::Warning { .. }
            | WorkerOrder::Trace { .. }
            | WorkerOrder::StopCalls { .. } => None,
            // The scheduler expands the shuffle reads of such a worker.
            WorkerOrder::DescribeSet { .. } | WorkerOrder::UpdateSet { .. } | WorkerOrder::ForgetSet { .. } => None,
        }
    }
}

/// The entry with the same encoding.
impl From<Entry> for LedgerEntry {
    fn from(entry: Entry) -> LedgerEntry {
        match entry {
            Entry::Founded(term) => LedgerEntry::Founded(term),
            Entry::JobsBelow(job) => LedgerEntry::JobsBelow(job),
            Entry::Keep(kept) => LedgerEntry::Keep(kept),
            Entry::Forget(name) => LedgerEntry::Forget(name),
            Entry::Coordinate(steps) => LedgerEntry::Coordinate(steps),
            Entry::Actor(spec) => LedgerEntry::Actor(spec),
            Entry::ForgetActor(name) => LedgerEntry::ForgetActor(name),
            Entry::Label(labels) => LedgerEntry::Label(labels),
        }
    }
}

impl Envelope for LedgerEntry {
    type V10 = Entry;

    fn from_v10(entry: Entry) -> LedgerEntry {
        let Entry::Label(labels) = entry else { return entry.into() };
        match split_weight(labels) {
            (labels, Some(weight)) => LedgerEntry::WeightedLabel(labels, weight),
            (labels, None) => LedgerEntry::Label(labels),
        }
    }

    fn into_v10(self) -> Option<Entry> {
        Some(match self {
            LedgerEntry::Founded(term) => Entry::Founded(term),
            LedgerEntry::JobsBelow(job) => Entry::JobsBelow(job),
            LedgerEntry::Keep(kept) => Entry::Keep(kept),
            LedgerEntry::Forget(name) => Entry::Forget(name),
            LedgerEntry::Coordinate(steps) => Entry::Coordinate(steps),
            LedgerEntry::Actor(spec) => Entry::Actor(spec),
            LedgerEntry::ForgetActor(name) => Entry::ForgetActor(name),
            LedgerEntry::Label(labels) => Entry::Label(labels),
            LedgerEntry::WeightedLabel(labels, weight) => Entry::Label(with_weight(labels, weight)),
            _ => return None,
        })
    }
}

impl Envelope for Input {
    type V10 = Event;

    fn from_v10(event: Event) -> Input {
        match event {
            Event::Tick => Input::Tick,
            Event::WorkerJoined { worker, info } => Input::WorkerJoined { worker, info, protocol: 10 },
            Event::WorkerLost { worker } => Input::WorkerLost { worker, blames_tasks: true },
            Event::FromWorker { worker, message: FromWorker::NotAcquired { task: RESERVED_TASK } } => {
                Input::WorkerLost { worker, blames_tasks: false }
            }
            Event::FromWorker { worker, message } => {
                Input::FromWorker { worker, message: WorkerMessage::from_v10(message) }
            }
            Event::ClientJoined { client } => Input::ClientJoined { client },
            Event::ClientLost { client } => Input::ClientLost { client },
            Event::FromClient { client, message } => {
                Input::FromClient { client, message: ClientMessage::from_v10(message) }
            }
            Event::Restored(kept) => Input::Restored(kept),
            Event::Recovered => Input::Recovered,
            Event::Logged(entry) => Input::Logged(LedgerEntry::from_v10(entry)),
            Event::NotLogged { entry, problem } => {
                Input::NotLogged { entry: LedgerEntry::from_v10(entry), problem, was_proposed: true }
            }
            Event::RestoredLabels(labels) => restored_labels(labels),
            Event::OfProtocol(version) => Input::OfProtocol(version),
        }
    }

    fn into_v10(self) -> Option<Event> {
        Some(match self {
            Input::Tick => Event::Tick,
            Input::WorkerJoined { worker, info, .. } => Event::WorkerJoined { worker, info },
            Input::WorkerLost { worker, blames_tasks: true } => Event::WorkerLost { worker },
            Input::WorkerLost { worker, .. } => Event::FromWorker { worker, message: FromWorker::LOST_WITHOUT_BLAME },
            Input::FromWorker { worker, message } => Event::FromWorker { worker, message: message.into_v10()? },
            Input::ClientJoined { client } => Event::ClientJoined { client },
            Input::ClientLost { client } => Event::ClientLost { client },
            Input::FromClient { client, message } => Event::FromClient { client, message: message.into_v10()? },
            Input::Restored(kept) => Event::Restored(kept),
            Input::RestoredLabels { labels, weight } => {
                Event::RestoredLabels(weight.into_iter().fold(labels, with_weight))
            }
            Input::Recovered => Event::Recovered,
            Input::Logged(entry) => Event::Logged(entry.into_v10()?),
            Input::NotLogged { entry, problem, .. } => Event::NotLogged { entry: entry.into_v10()?, problem },
            Input::OfProtocol(version) => Event::OfProtocol(version),
            _ => return None,
        })
    }
}

impl Outputs {
    /// Empties these outputs, and appends those that protocol 10 can express to `effects`.
    pub(crate) fn drain_into_v10(&mut self, effects: &mut Effects) {
        let Outputs { to_workers, to_clients, to_log, warnings } = self;
        effects.to_workers.extend(to_workers.drain(..).filter_map(|(to, message)| Some((to, message.into_v10()?))));
        effects.to_clients.extend(to_clients.drain(..).filter_map(|(to, message)| Some((to, message.into_v10()?))));
        effects.to_log.extend(to_log.drain(..).filter_map(LedgerEntry::into_v10));
        warnings.clear();
    }
}

impl WorkerEffect {
    pub(crate) fn into_v10(self) -> Option<Effect> {
        match self {
            WorkerEffect::Base(effect) => Some(effect),
            WorkerEffect::ToScheduler(message) => message.into_v10().map(Effect::ToScheduler),
        }
    }
}

impl FromWorker {
    /// The worker is lost, and that does not count against its tasks. No worker sends this: the caller of the scheduler
    /// puts it before [`Event::WorkerLost`].
    pub const LOST_WITHOUT_BLAME: FromWorker = FromWorker::NotAcquired { task: RESERVED_TASK };

    /// An output is pinned to state on this worker. Sent before the task's completion, and again before each inventory.
    /// With `None` the state is lost, and the worker drops the output.
    pub fn pin(task: TaskId, kind: Option<PinKind>) -> FromWorker {
        let code = match kind {
            None => 0,
            Some(PinKind::Local) => 1,
            Some(PinKind::Handle) => 2,
        };
        FromWorker::InputsMissing { task, attempt: Attempt(code), missing: vec![(RESERVED_TASK, SmallVec::new())] }
    }

    /// The arguments of [`FromWorker::pin`]; `None` for other messages.
    pub fn as_pin(&self) -> Option<(TaskId, Option<PinKind>)> {
        let FromWorker::InputsMissing { task, attempt, missing } = self else { return None };
        match (&missing[..], attempt.0) {
            ([(RESERVED_TASK, _)], 0) => Some((*task, None)),
            ([(RESERVED_TASK, _)], 1) => Some((*task, Some(PinKind::Local))),
            ([(RESERVED_TASK, _)], 2) => Some((*task, Some(PinKind::Handle))),
            _ => None,
        }
    }
}

impl FromClient {
    /// Lets workers leave as [`FromClient::Retire`] does, without an answer. The last workers may leave too, if no
    /// worker has a task or an output. Otherwise a request for all workers is ignored.
    pub fn shrink(nodes: Vec<NodeId>) -> FromClient {
        FromClient::Forget { token: RESERVED_TOKEN, name: KeptName::DataSet(pack(&nodes)) }
    }

    /// The argument of [`FromClient::shrink`]; `None` for other messages.
    pub fn as_shrink(&self) -> Option<Vec<NodeId>> {
        let FromClient::Forget { token: RESERVED_TOKEN, name: KeptName::DataSet(packed) } = self else { return None };
        unpack(packed)
    }

    /// Sets the weight of one of the client's jobs, without an answer. Sent again after [`FromClient::Resume`].
    pub fn set_weight(job: JobId, weight: Weight) -> FromClient {
        FromClient::Unreachable { task: RESERVED_TASK, holders: vec![WorkerId(job.0), WorkerId(weight.get())] }
    }

    /// The arguments of [`FromClient::set_weight`]; `None` for other messages.
    pub fn as_set_weight(&self) -> Option<(JobId, Weight)> {
        let FromClient::Unreachable { task: RESERVED_TASK, holders } = self else { return None };
        let [job, weight] = holders[..] else { return None };
        Some((JobId(job.0), weight.0.try_into().ok()?))
    }

    /// As [`FromClient::CancelJob`], for the job of any client. Answered by [`ToClient::Done`]
    /// with the number of cancelled tasks.
    pub fn cancel_any_job(token: u64, job: JobId) -> FromClient {
        FromClient::Replicate { token, tasks: vec![RESERVED_TASK], copies: job.0 }
    }

    /// The arguments of [`FromClient::cancel_any_job`]; `None` for other messages.
    pub fn as_cancel_any_job(&self) -> Option<(u64, JobId)> {
        let FromClient::Replicate { token, tasks, copies } = self else { return None };
        (tasks[..] == [RESERVED_TASK]).then_some((*token, JobId(*copies)))
    }
}

/// Appends a sentinel label that encodes the job's weight.
fn with_weight(mut labels: Arc<KeptLabels>, weight: Weight) -> Arc<KeptLabels> {
    Arc::make_mut(&mut labels).labels.push(Label { function: RESERVED_KIND, text: pack(&weight) });
    labels
}

/// The inverse of [`with_weight`].
fn split_weight(mut labels: Arc<KeptLabels>) -> (Arc<KeptLabels>, Option<Weight>) {
    let weight = labels.labels.last().filter(|last| last.function == RESERVED_KIND).and_then(|last| unpack(&last.text));
    if weight.is_some() {
        Arc::make_mut(&mut labels).labels.pop();
    }
    (labels, weight)
}

/// The input for labels as [`Ledger`](crate::ledger::Ledger) has them.
pub(super) fn restored_labels(labels: Arc<KeptLabels>) -> Input {
    let (labels, weight) = split_weight(labels);
    Input::RestoredLabels { labels, weight }
}

impl Query {
    /// Asks for the weight and usage of every job. Answered by [`Report::shares`].
    pub const SHARES: Query = Query::HasWhat { worker: WorkerId(0), job: None, after: Some(RESERVED_TASK) };

    /// Asks how many workers would finish the known tasks in this time, which is rounded up to milliseconds. Answered
    /// by [`Report::demand`].
    pub fn demand(target_us: u64) -> Query {
        let target_ms = u32::try_from(target_us.div_ceil(1000)).unwrap_or(u32::MAX);
        Query::Processing { worker: WorkerId(target_ms), job: None, after: Some(RESERVED_TASK) }
    }

    /// The argument of [`Query::demand`]; `None` for other queries.
    pub fn as_demand(&self) -> Option<u64> {
        let Query::Processing { worker, after: Some(RESERVED_TASK), .. } = self else { return None };
        Some(u64::from(worker.0) * 1000)
    }
}

impl Report {
    /// The weight and usage of every job.
    pub fn shares(shares: &[JobShare]) -> Report {
        Report::Tasks { tasks: vec![(RESERVED_TASK, pack(&shares))], more: true }
    }

    /// The argument of [`Report::shares`]; `None` for other reports.
    pub fn as_shares(&self) -> Option<Vec<JobShare>> {
        let Report::Tasks { tasks, more: true } = self else { return None };
        let [(RESERVED_TASK, packed)] = &tasks[..] else { return None };
        unpack(packed)
    }

    /// The demand for workers. It knows nothing of actors.
    pub fn demand(demand: &Demand) -> Report {
        Report::Tasks { tasks: vec![(RESERVED_TASK, pack(demand))], more: false }
    }

    /// The argument of [`Report::demand`]; `None` for other reports.
    pub fn as_demand(&self) -> Option<Demand> {
        let Report::Tasks { tasks, more: false } = self else { return None };
        let [(RESERVED_TASK, packed)] = &tasks[..] else { return None };
        unpack(packed)
    }
}

/// Encodes a value with postcard, as a string with one character per byte.
fn pack(value: &impl Serialize) -> String {
    // These values have nothing that postcard refuses.
    postcard::to_stdvec(value).unwrap_or_default().into_iter().map(char::from).collect()
}

fn unpack<T: DeserializeOwned>(packed: &str) -> Option<T> {
    let bytes: Vec<u8> = packed.chars().map(u8::try_from).collect::<Result<_, _>>().ok()?;
    postcard::from_bytes(&bytes).ok()
}
