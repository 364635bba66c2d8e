//! Tests of the conversions between protocols 10 and 11, and of the encoding of the ledger.

use std::fmt::Debug;
use std::sync::Arc;

use serde::Serialize;

use crate::explain::{Explanation, Obstacle, ObstacleKind, Why};
use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, JobId, KindId, NodeId, TaskId, WorkerId};
use crate::label::Label;
use crate::ledger::{Entry, KeptEntry, KeptLabels, Ledger};
use crate::query::{Query, Report};
use crate::scaling::Demand;
use crate::scheduler::Event;
use crate::share::{JobShare, Weight};
use crate::wire::{FromClient, FromWorker, KeptName, PinKind, ToClient};

use super::*;

const JOB: JobId = JobId(7);
const TASK: TaskId = TaskId::new(JOB, 3);

#[track_caller]
fn assert_converts<M: Envelope<V10: Clone + Debug + PartialEq> + Clone + Debug + PartialEq>(new: M, old: M::V10) {
    assert_eq!(new.clone().into_v10(), Some(old.clone()));
    assert_eq!(M::from_v10(old), new);
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap()
}

fn weight() -> Weight {
    5.try_into().unwrap()
}

fn kept(wanted: &[u32]) -> Arc<KeptEntry> {
    let (name, label) = (KeptName::Job(JOB), "job".to_owned());
    Arc::new(KeptEntry { name, job: JOB, label, tasks: Vec::new(), values: Vec::new(), wanted: wanted.to_vec() })
}

fn labels(more: &[Label]) -> Arc<KeptLabels> {
    let labels = [&[Label { function: KindId(1), text: "load".to_owned() }], more].concat();
    Arc::new(KeptLabels { name: KeptName::Job(JOB), job: JOB, labels, tasks: vec![(0, 0)] })
}

/// The labels with the weight 5, as protocol 10 writes them.
fn weighted_labels() -> Arc<KeptLabels> {
    labels(&[Label { function: KindId(u64::MAX), text: "\u{5}".to_owned() }])
}

#[test]
fn the_messages_of_clients_convert_both_ways() {
    let (token, job, nodes) = (9, JOB, vec![NodeId([200; 32])]);
    assert_converts(ClientMessage::Shrink { nodes: nodes.clone() }, FromClient::shrink(nodes));
    assert_converts(ClientMessage::SetWeight { job, weight: weight() }, FromClient::set_weight(job, weight()));
    assert_converts(ClientMessage::CancelAnyJob { token, job }, FromClient::cancel_any_job(token, job));
    assert_converts(ClientMessage::Shares { token }, FromClient::Query { token, query: Query::SHARES });
    let query = Query::demand(4_000);
    assert_converts(ClientMessage::Demand { token, target_us: 4_000 }, FromClient::Query { token, query });
    assert_converts(ClientMessage::OfferResend { job }, FromClient::Scattered { job, values: Vec::new() });
    let base_message = FromClient::Replicate { token, tasks: vec![TASK], copies: 2 };
    assert_converts(ClientMessage::Base(base_message.clone()), base_message);
    assert_eq!(ClientMessage::FireAndForget { tasks: vec![TASK] }.into_v10(), None);
}

#[test]
fn replies_convert_both_ways() {
    let (token, shares, demand) = (9, vec![JobShare { job: JOB, ..JobShare::default() }], Demand::default());
    let report = Report::shares(&shares);
    assert_converts(ClientReply::Shares { token, shares }, ToClient::Report { token, report });
    let report = Report::demand(&demand);
    assert_converts(ClientReply::Demand { token, demand: Box::new(demand) }, ToClient::Report { token, report });
    assert_eq!(ClientReply::Warning { text: "look".to_owned() }.into_v10(), None);
}

#[test]
fn the_obstacles_in_explanations_convert_both_ways() {
    let in_use = |resource: &str, needed| ObstacleKind::InUse { resource: resource.to_owned(), needed, left: 0 };
    for (reason, what) in [
        (ObstacleReason::Avoided, in_use("avoided", 0)),
        (ObstacleReason::Quarantined, in_use("quarantined", 0)),
        (ObstacleReason::Base(in_use("avoided", 1_000)), in_use("avoided", 1_000)),
    ] {
        let obstacles = vec![WorkerObstacle { worker: "w".into(), reason }];
        let why = StateReason::Queued { queue_len: 2, next: None, obstacles, more: 1 };
        let new =
            ClientReply::Explained { token: 9, explanation: TaskExplanation { task: TASK, name: "f".into(), why } };
        let why =
            Why::Queued { queue_len: 2, next: None, obstacles: vec![Obstacle { worker: "w".into(), what }], more: 1 };
        assert_converts(
            new,
            ToClient::Explained { token: 9, explanation: Explanation { task: TASK, name: "f".into(), why } },
        );
    }
}

#[test]
fn the_messages_of_workers_convert_both_ways() {
    for kind in [None, Some(PinKind::Local), Some(PinKind::Handle)] {
        assert_converts(WorkerMessage::Pin { task: TASK, kind }, FromWorker::pin(TASK, kind));
    }
    let (task, attempt, node) = (TASK, Attempt(2), Some(NodeId([1; 32])));
    let failure = TaskFailure { task, name: "f".into(), node, cause: FailureCause::process_ended("killed".into()) };
    let ended = WorkerMessage::ProcessEnded { task, attempt, name: "f".into(), node, message: "killed".into() };
    assert_converts(ended, FromWorker::Failed { task, attempt, failure });
}

#[test]
fn a_loss_without_blame_and_a_weight_convert_both_ways() {
    let (worker, message) = (WorkerId(4), FromWorker::LOST_WITHOUT_BLAME);
    assert_converts(Input::WorkerLost { worker, blames_tasks: false }, Event::FromWorker { worker, message });
    assert_converts(LedgerEntry::WeightedLabel(labels(&[]), weight()), Entry::Label(weighted_labels()));
    let restored = Input::RestoredLabels { labels: labels(&[]), weight: Some(weight()) };
    assert_converts(restored, Event::RestoredLabels(weighted_labels()));
}

#[test]
fn released_entries_keep_their_encoding() {
    for entry in starling_testing::fuzzing::generate_values::<Entry>() {
        assert_eq!(encode(&LedgerEntry::from(entry.clone())), encode(&entry));
        assert_eq!(LedgerEntry::from(entry).protocol(), 10);
    }
}

#[test]
fn snapshots_open_in_both_protocols() {
    let entries = [Entry::Keep(kept(&[0])), Entry::Label(weighted_labels())];
    let mut old = Ledger::default();
    entries.into_iter().for_each(|entry| old.apply(entry));
    let new: LedgerState = postcard::from_bytes(&encode(&old)).unwrap();
    let labels = Input::RestoredLabels { labels: labels(&[]), weight: Some(weight()) };
    assert_eq!((new.restored(), new.protocol()), (vec![Input::Restored(kept(&[0])), labels], 10));
    assert_eq!(postcard::from_bytes::<Ledger>(&encode(&new)).unwrap(), old);
}

#[test]
fn entries_have_their_old_form_until_the_ledger_has_a_new_one() {
    let mut ledger = LedgerState::default();
    let (weighted, fire_and_forget) =
        (LedgerEntry::WeightedLabel(labels(&[]), weight()), LedgerEntry::FireAndForget(kept(&[0])));
    assert_eq!(weighted.readable_in(&ledger), Some(LedgerEntry::Label(weighted_labels())));
    assert_eq!(fire_and_forget.readable_in(&ledger), None);
    ledger.apply(fire_and_forget.clone());
    assert_eq!(
        (weighted.readable_in(&ledger), fire_and_forget.readable_in(&ledger)),
        (Some(weighted), Some(fire_and_forget))
    );
}

#[test]
fn the_ledger_forgets_fired_tasks_as_they_end() {
    let mut ledger = LedgerState::default();
    ledger.apply(LedgerEntry::FireAndForget(kept(&[0, 1, 2])));
    ledger.apply(LedgerEntry::FireAndForgetFinished(JOB, vec![2, 0, 9]));
    let mut ledger: LedgerState = postcard::from_bytes(&encode(&ledger)).unwrap();
    assert_eq!((ledger.restored(), ledger.protocol()), (vec![Input::RestoredFireAndForget(kept(&[1]))], V11));
    ledger.apply(LedgerEntry::FireAndForgetFinished(JOB, vec![1]));
    assert_eq!(ledger.restored(), []);
}
