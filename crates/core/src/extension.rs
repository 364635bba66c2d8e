//! Messages that travel inside other ones.
//!
//! Users may match the enums of [`wire`](crate::wire) and [`query`](crate::query) exhaustively, so these get no new
//! variants. Each message here is an existing variant with a reserved value. Only this module knows the encodings.

use serde::Serialize;
use serde::de::DeserializeOwned;
use smallvec::SmallVec;

use crate::ids::{Attempt, JobId, KindId, NodeId, TaskId, WorkerId};
use crate::label::Label;
use crate::query::{Query, Report};
use crate::scaling::Demand;
use crate::share::{JobShare, Weight};
use crate::wire::{FromClient, FromWorker, KeptName, PinKind};

/// No job has so many tasks.
const RESERVED_TASK: TaskId = TaskId::new(JobId(u32::MAX), u32::MAX);
/// Clients count their tokens from 0.
const RESERVED_TOKEN: u64 = u64::MAX;
/// The ids of functions are hashes.
const RESERVED_KIND: KindId = KindId(u64::MAX);

impl FromWorker {
    /// The worker is lost, and that does not count against its tasks. No worker sends this: the scheduler's node puts it
    /// before [`WorkerLost`](crate::scheduler::Event::WorkerLost).
    pub const LOST_WITHOUT_BLAME: FromWorker = FromWorker::NotAcquired { task: RESERVED_TASK };

    /// True for [`FromWorker::LOST_WITHOUT_BLAME`].
    pub(crate) fn is_lost_without_blame(&self) -> bool {
        matches!(self, FromWorker::NotAcquired { task: RESERVED_TASK })
    }

    /// An output stands for state on this worker. Sent before the task's end, and again before each inventory.
    /// With `None` the state is gone, and the worker drops the output.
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

    /// As [`FromClient::CancelJob`], for the job of any client. Answered by [`ToClient::Done`](crate::wire::ToClient::Done)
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

impl Label {
    /// The weight of a kept job, as the last of its [labels in the ledger](crate::ledger::KeptLabels).
    pub(crate) fn weight(weight: Weight) -> Label {
        Label { function: RESERVED_KIND, text: pack(&weight) }
    }

    /// The argument of [`Label::weight`]; `None` for other labels.
    pub(crate) fn as_weight(&self) -> Option<Weight> {
        (self.function == RESERVED_KIND).then(|| unpack(&self.text))?
    }
}

impl Query {
    /// Asks for the weight and usage of every job. Answered by [`Report::shares`].
    pub const SHARES: Query = Query::HasWhat { worker: WorkerId(0), job: None, after: Some(RESERVED_TASK) };

    /// Asks how many workers would finish the known tasks in this time, which is rounded up to milliseconds. Answered by
    /// [`Report::demand`].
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

/// A value's postcard, with a character for each byte.
fn pack(value: &impl Serialize) -> String {
    // These values have nothing that postcard refuses.
    postcard::to_stdvec(value).unwrap_or_default().into_iter().map(char::from).collect()
}

fn unpack<T: DeserializeOwned>(packed: &str) -> Option<T> {
    let bytes: Vec<u8> = packed.chars().map(u8::try_from).collect::<Result<_, _>>().ok()?;
    postcard::from_bytes(&bytes).ok()
}
