//! Tests of the conversion of explanations, and of the stored forms of the ledger.

use std::sync::Arc;

use serde::Serialize;

use crate::explain::{Explanation, Obstacle, ObstacleKind, Why};
use crate::ids::{JobId, KindId, TaskId};
use crate::label::Label;
use crate::ledger::{KeptEntry, KeptLabels, Ledger};
use crate::share::Weight;
use crate::wire::KeptName;

use super::*;

const JOB: JobId = JobId(7);
const TASK: TaskId = TaskId::new(JOB, 3);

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

/// The labels with the weight 5, as they are stored.
fn weighted_labels() -> Arc<KeptLabels> {
    labels(&[Label { function: KindId(u64::MAX), text: "\u{5}".to_owned() }])
}

#[test]
fn the_obstacles_in_explanations_convert_both_ways() {
    let in_use = |resource: &str, needed| ObstacleKind::InUse { resource: resource.to_owned(), needed, left: 0 };
    for (reason, what) in [
        (ObstacleReason::Avoided, in_use("avoided", 0)),
        (ObstacleReason::Quarantined, in_use("quarantined", 0)),
        (ObstacleReason::Base(in_use("avoided", 1_000)), in_use("avoided", 1_000)),
    ] {
        assert_eq!(ObstacleReason::from(what.clone()), reason);
        let obstacles = vec![WorkerObstacle { worker: "w".into(), reason }];
        let why = StateReason::Queued { queue_len: 2, next: None, obstacles, more: 1 };
        let sent = TaskExplanation { task: TASK, name: "f".into(), why };
        let why =
            Why::Queued { queue_len: 2, next: None, obstacles: vec![Obstacle { worker: "w".into(), what }], more: 1 };
        assert_eq!(Explanation::from(sent), Explanation { task: TASK, name: "f".into(), why });
    }
}

#[test]
fn a_snapshot_has_the_weight_as_a_label_and_opens_without_the_later_fields() {
    let mut ledger = LedgerState::default();
    ledger.apply(LedgerEntry::Keep(kept(&[0])));
    ledger.apply(LedgerEntry::WeightedLabel(labels(&[]), weight()));
    let first_part: Ledger = postcard::from_bytes(&encode(&ledger)).unwrap();
    assert_eq!(Vec::from_iter(first_part.labels.values()), [&weighted_labels()]);

    let opened: LedgerState = postcard::from_bytes(&encode(&first_part)).unwrap();
    let labels = Input::RestoredLabels { labels: labels(&[]), weight: Some(weight()) };
    assert_eq!((opened.restored(), opened.protocol()), (vec![Input::Restored(kept(&[0])), labels], 10));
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

#[test]
fn the_first_use_of_protocol_16_changes_only_the_protocol_and_for_good() {
    let mut ledger = LedgerState::default();
    ledger.apply(LedgerEntry::DiscardActor("a".to_owned()));
    let (before, entry) = (encode(&ledger), LedgerEntry::Protocol16Used { feature: "change feeds".to_owned() });
    assert_eq!(entry.readable_in(&ledger), None);
    ledger.apply(entry);
    ledger.apply(LedgerEntry::DiscardActor("a".to_owned()));
    let after = encode(&ledger);
    assert_eq!(postcard::from_bytes::<LedgerState>(&after).unwrap().protocol(), V16);
    let changes: Vec<_> = before.iter().zip(&after).filter(|(old, new)| old != new).collect();
    assert_eq!((changes, before.len()), (vec![(&15, &16)], after.len()));
}
