//! Decodes the events in recordings of protocols 6 to 10. Nothing writes them any more.
//!
//! Those protocols had no envelopes. They encoded some messages as a base message with a reserved value.

use std::sync::Arc;

use serde::Deserialize;

use crate::coordination::Step;
use crate::directory::ActorSpec;
use crate::ids::{ClientId, JobId, TaskId, Term, WorkerId};
use crate::ledger::{KeptEntry, KeptLabels};
use crate::protocol::stored_weight::{split_weight, unpack};
use crate::protocol::{ClientMessage, Input, LedgerEntry, WorkerMessage};
use crate::query::Query;
use crate::wire::{FromClient, FromWorker, KeptName, PinKind, WorkerInfo};

/// A sentinel that no real task has: no job has this many tasks.
const RESERVED_TASK: TaskId = TaskId::new(JobId(u32::MAX), u32::MAX);
/// A sentinel that no real request has: clients count their tokens from 0.
const RESERVED_TOKEN: u64 = u64::MAX;

/// A recorded event. [`Input`] describes the variants.
#[derive(Debug, Deserialize)]
pub(super) enum Event {
    Tick,
    WorkerJoined { worker: WorkerId, info: WorkerInfo },
    WorkerLost { worker: WorkerId },
    FromWorker { worker: WorkerId, message: FromWorker },
    ClientJoined { client: ClientId },
    ClientLost { client: ClientId },
    FromClient { client: ClientId, message: FromClient },
    Restored(Arc<KeptEntry>),
    Recovered,
    Logged(Entry),
    NotLogged { entry: Entry, problem: String },
    RestoredLabels(Arc<KeptLabels>),
    OfProtocol(u32),
}

/// A ledger entry in a recording of protocol 10 or earlier. It is public for the test of layouts.
#[derive(Debug, Deserialize)]
#[allow(missing_docs, reason = "`LedgerEntry` describes the variants")]
pub enum Entry {
    Founded(Term),
    JobsBelow(JobId),
    Keep(Arc<KeptEntry>),
    Forget(KeptName),
    Coordinate(Arc<Vec<Step>>),
    Actor(Arc<ActorSpec>),
    ForgetActor(String),
    Label(Arc<KeptLabels>),
}

/// Converts a recorded event to the input with the same meaning.
pub(super) fn decode_event(event: Event) -> Input {
    match event {
        Event::Tick => Input::Tick,
        Event::WorkerJoined { worker, info } => Input::WorkerJoined { worker, info, protocol: 10 },
        Event::WorkerLost { worker } => Input::WorkerLost { worker, blames_tasks: true },
        Event::FromWorker { worker, message: FromWorker::NotAcquired { task: RESERVED_TASK } } => {
            Input::WorkerLost { worker, blames_tasks: false }
        }
        Event::FromWorker { worker, message } => Input::FromWorker { worker, message: decode_worker_message(message) },
        Event::ClientJoined { client } => Input::ClientJoined { client },
        Event::ClientLost { client } => Input::ClientLost { client },
        Event::FromClient { client, message } => Input::FromClient { client, message: decode_client_message(message) },
        Event::Restored(kept) => Input::Restored(kept),
        Event::Recovered => Input::Recovered,
        Event::Logged(entry) => Input::Logged(decode_entry(entry)),
        Event::NotLogged { entry, problem } => {
            Input::NotLogged { entry: decode_entry(entry), problem, was_proposed: true }
        }
        Event::RestoredLabels(labels) => {
            let (labels, weight) = split_weight(labels);
            Input::RestoredLabels { labels, weight }
        }
        Event::OfProtocol(version) => Input::OfProtocol(version),
    }
}

fn decode_client_message(message: FromClient) -> ClientMessage {
    match message {
        FromClient::Forget { token: RESERVED_TOKEN, name: KeptName::DataSet(ref packed) }
            if let Some(nodes) = unpack(packed) =>
        {
            ClientMessage::Shrink { nodes }
        }
        FromClient::Unreachable { task: RESERVED_TASK, ref holders }
            if let [job, weight] = holders[..]
                && let Ok(weight) = weight.0.try_into() =>
        {
            ClientMessage::SetWeight { job: JobId(job.0), weight }
        }
        FromClient::Replicate { token, ref tasks, copies } if tasks[..] == [RESERVED_TASK] => {
            ClientMessage::CancelAnyJob { token, job: JobId(copies) }
        }
        FromClient::Query {
            token,
            query: Query::HasWhat { worker: WorkerId(0), job: None, after: Some(RESERVED_TASK) },
        } => ClientMessage::Shares { token },
        FromClient::Query {
            token,
            query: Query::Processing { worker: WorkerId(target_ms), after: Some(RESERVED_TASK), .. },
        } => ClientMessage::Demand { token, target_us: u64::from(target_ms) * 1000 },
        FromClient::Scattered { job, values } if values.is_empty() => ClientMessage::OfferResend { job },
        other => ClientMessage::Base(other),
    }
}

fn decode_worker_message(message: FromWorker) -> WorkerMessage {
    /// The kinds of pins, by the attempt that encodes them.
    const PIN_KINDS: [Option<PinKind>; 3] = [None, Some(PinKind::Local), Some(PinKind::Handle)];
    match message {
        FromWorker::InputsMissing { task, attempt, ref missing }
            if let [(RESERVED_TASK, _)] = missing[..]
                && let Some(&kind) = PIN_KINDS.get(attempt.0 as usize) =>
        {
            WorkerMessage::Pin { task, kind }
        }
        FromWorker::Failed { task, attempt, failure } => WorkerMessage::failed(task, attempt, failure),
        other => WorkerMessage::Base(other),
    }
}

fn decode_entry(entry: Entry) -> LedgerEntry {
    match entry {
        Entry::Founded(term) => LedgerEntry::Founded(term),
        Entry::JobsBelow(job) => LedgerEntry::JobsBelow(job),
        Entry::Keep(kept) => LedgerEntry::Keep(kept),
        Entry::Forget(name) => LedgerEntry::Forget(name),
        Entry::Coordinate(steps) => LedgerEntry::Coordinate(steps),
        Entry::Actor(spec) => LedgerEntry::Actor(spec),
        Entry::ForgetActor(name) => LedgerEntry::ForgetActor(name),
        Entry::Label(labels) => match split_weight(labels) {
            (labels, Some(weight)) => LedgerEntry::WeightedLabel(labels, weight),
            (labels, None) => LedgerEntry::Label(labels),
        },
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;
    use crate::failure::{FailureCause, TaskFailure};
    use crate::ids::{Attempt, KindId, NodeId};
    use crate::label::Label;

    const JOB: JobId = JobId(7);
    const TASK: TaskId = TaskId::new(JOB, 3);
    const WORKER: WorkerId = WorkerId(4);

    /// Decodes the event at this position of [`Event`], with these fields.
    fn decode(position: u8, fields: impl Serialize) -> Input {
        decode_event(postcard::from_bytes(&postcard::to_stdvec(&(position, fields)).unwrap()).unwrap())
    }

    #[test]
    fn reserved_values_of_clients_are_decoded() {
        let (client, token, job, after) = (ClientId(2), 9, JOB, Some(RESERVED_TASK));
        let packed_nodes = KeptName::DataSet(format!("\u{1}{}", "\u{c8}".repeat(32)));
        let replicate = FromClient::Replicate { token, tasks: vec![TASK], copies: 2 };
        for (recorded, message) in [
            (
                FromClient::Forget { token: u64::MAX, name: packed_nodes },
                ClientMessage::Shrink { nodes: vec![NodeId([200; 32])] },
            ),
            (
                FromClient::Unreachable { task: RESERVED_TASK, holders: vec![WorkerId(7), WorkerId(5)] },
                ClientMessage::SetWeight { job, weight: 5.try_into().unwrap() },
            ),
            (
                FromClient::Replicate { token, tasks: vec![RESERVED_TASK], copies: 7 },
                ClientMessage::CancelAnyJob { token, job },
            ),
            (
                FromClient::Query { token, query: Query::HasWhat { worker: WorkerId(0), job: None, after } },
                ClientMessage::Shares { token },
            ),
            (
                FromClient::Query { token, query: Query::Processing { worker: WorkerId(4), job: None, after } },
                ClientMessage::Demand { token, target_us: 4_000 },
            ),
            (FromClient::Scattered { job, values: Vec::new() }, ClientMessage::OfferResend { job }),
            (replicate.clone(), ClientMessage::Base(replicate)),
        ] {
            assert_eq!(decode(6, (client, recorded)), Input::FromClient { client, message });
        }
    }

    #[test]
    fn reserved_values_of_workers_are_decoded() {
        let (worker, task) = (WORKER, TASK);
        for (code, kind) in [(0, None), (1, Some(PinKind::Local)), (2, Some(PinKind::Handle))] {
            let missing = vec![(RESERVED_TASK, Default::default())];
            let recorded = FromWorker::InputsMissing { task, attempt: Attempt(code), missing };
            assert_eq!(
                decode(3, (worker, recorded)),
                Input::FromWorker { worker, message: WorkerMessage::Pin { task, kind } }
            );
        }

        let (attempt, node) = (Attempt(2), Some(NodeId([1; 32])));
        let cause = FailureCause::Raised { message: "killed".into(), data: vec![5].into() };
        let recorded =
            FromWorker::Failed { task, attempt, failure: TaskFailure { task, name: "f".into(), node, cause } };
        let message = WorkerMessage::ProcessEnded { task, attempt, name: "f".into(), node, message: "killed".into() };
        assert_eq!(decode(3, (worker, recorded)), Input::FromWorker { worker, message });

        let recorded = FromWorker::NotAcquired { task: RESERVED_TASK };
        assert_eq!(decode(3, (worker, recorded)), Input::WorkerLost { worker, blames_tasks: false });
    }

    #[test]
    fn a_recorded_worker_speaks_protocol_10() {
        let info = WorkerInfo::default();
        assert_eq!(decode(1, (WORKER, &info)), Input::WorkerJoined { worker: WORKER, info, protocol: 10 });
    }

    #[test]
    fn a_sentinel_label_is_decoded_as_a_weight() {
        let kept = |labels| Arc::new(KeptLabels { name: KeptName::Job(JOB), job: JOB, labels, tasks: Vec::new() });
        let recorded = kept(vec![Label { function: KindId(u64::MAX), text: "\u{5}".to_owned() }]);
        let (labels, weight) = (kept(Vec::new()), 5.try_into().unwrap());
        let logged = Input::Logged(LedgerEntry::WeightedLabel(labels.clone(), weight));
        assert_eq!(decode(9, LedgerEntry::Label(recorded.clone())), logged);
        assert_eq!(decode(11, recorded), Input::RestoredLabels { labels, weight: Some(weight) });
    }
}
