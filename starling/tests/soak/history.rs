//! What the writers of one journal were told, and the check of its state against that.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::{ChangeId, Outcome, Run};

/// The outcomes of a journal's changes. A change whose writer was killed before its report has none.
#[derive(Clone, Default)]
pub(crate) struct History(BTreeMap<ChangeId, Outcome>);

/// A broken promise.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    Lost(ChangeId),
    Repeated(ChangeId),
    /// The change was applied after a later one of its writer, and both were acknowledged.
    Reordered(ChangeId),
    /// The change was applied, although its error says that it was not handled.
    AppliedDespiteRefusal(ChangeId),
}

impl History {
    pub(crate) fn record(&mut self, change: ChangeId, outcome: Outcome) {
        self.0.insert(change, outcome);
    }

    /// The number of changes with each outcome.
    pub(crate) fn summary(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for outcome in self.0.values() {
            *counts.entry(format!("{outcome:?}")).or_default() += 1;
        }
        counts
    }

    /// Checks a state that was read after all of these outcomes.
    pub(crate) fn find_violations(&self, runs: &[Run]) -> Vec<Violation> {
        let (mut violations, mut applied, mut last_acknowledged) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        for Run { writer, numbers } in runs {
            for number in numbers.clone() {
                let change = ChangeId { writer: *writer, number };
                if !applied.insert(change) {
                    violations.push(Violation::Repeated(change));
                    continue;
                }
                match self.0.get(&change) {
                    Some(Outcome::Acknowledged) => {
                        if last_acknowledged.insert(*writer, number).is_some_and(|last| last > number) {
                            violations.push(Violation::Reordered(change));
                        }
                    }
                    Some(Outcome::Refused(_)) => violations.push(Violation::AppliedDespiteRefusal(change)),
                    Some(Outcome::Unknown(_)) | None => {}
                }
            }
        }
        for (change, outcome) in &self.0 {
            if *outcome == Outcome::Acknowledged && !applied.contains(change) {
                violations.push(Violation::Lost(*change));
            }
        }
        violations
    }
}

#[test]
fn the_check_finds_each_kind_of_violation() {
    let change = |number| ChangeId { writer: 1, number };
    let mut history = History::default();
    (0..4).for_each(|number| history.record(change(number), Outcome::Acknowledged));
    history.record(change(4), Outcome::Unknown(String::new()));
    history.record(change(5), Outcome::Refused(String::new()));
    let run = |numbers| Run { writer: 1, numbers };

    assert_eq!(history.find_violations(&[run(0..4)]), []);
    assert_eq!(history.find_violations(&[run(0..5)]), []);
    assert_eq!(history.find_violations(&[run(0..3)]), [Violation::Lost(change(3))]);
    assert_eq!(history.find_violations(&[run(0..4), run(3..4)]), [Violation::Repeated(change(3))]);
    assert_eq!(history.find_violations(&[run(1..4), run(0..1)]), [Violation::Reordered(change(0))]);
    assert_eq!(history.find_violations(&[run(0..6)]), [Violation::AppliedDespiteRefusal(change(5))]);
}
