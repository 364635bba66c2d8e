//! What callers were told, and the checks of that against the final states.

use std::collections::{BTreeMap, BTreeSet};

use starling_entities::{EntityError, Epoch};

use super::EntityReport;
use super::workload::{Journal, KEYS, sets_reminder};

/// The calls of a run.
#[derive(Default)]
pub(super) struct History {
    /// False once the callers must stop.
    pub(super) is_open: bool,
    keys: [KeyHistory; KEYS],
    last_number: u64,
    pub(super) report: EntityReport,
    /// The first violation that an answer has shown.
    pub(super) violation: Option<String>,
}

#[derive(Default)]
struct KeyHistory {
    /// The sender of each number that may be in the journal.
    senders: BTreeMap<u64, u64>,
    /// The number at each position that a caller has seen.
    positions: BTreeMap<usize, u64>,
    /// The numbers of tells that a flush has confirmed.
    flushed: Vec<u64>,
    /// The greatest count that the room has answered in each epoch.
    visits: BTreeMap<Epoch, u64>,
}

/// What had been answered when a call began. Its own answer must not be older.
#[derive(Clone, Copy)]
pub(super) struct Observed {
    length: usize,
    visit: Option<(Epoch, u64)>,
}

impl History {
    pub(super) fn count(&mut self, name: &'static str) {
        *self.report.entry(name).or_default() += 1;
    }

    fn check(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(violation);
        }
    }

    pub(super) fn observed(&self, key: usize) -> Observed {
        let KeyHistory { positions, visits, .. } = &self.keys[key];
        Observed {
            length: positions.last_key_value().map_or(0, |(position, _)| position + 1),
            visit: visits.last_key_value().map(|(epoch, count)| (*epoch, *count)),
        }
    }

    /// A new number, which is greater than all earlier ones.
    pub(super) fn begin_append(&mut self, key: usize, sender: u64) -> u64 {
        self.last_number += 1;
        self.keys[key].senders.insert(self.last_number, sender);
        self.last_number
    }

    pub(super) fn end_append(
        &mut self,
        key: usize,
        number: u64,
        before: Observed,
        outcome: Result<Option<usize>, EntityError>,
    ) {
        if outcome.as_ref().map_or_else(|error| !error.may_be_applied(), Option::is_none) {
            self.keys[key].senders.remove(&number);
        }
        let Some(position) = self.answer("append", outcome).flatten() else { return };
        self.check(position >= before.length, || format!("journal {key}: {number} was put before an earlier answer"));
        self.observe(key, position, number);
    }

    pub(super) fn end_flush(&mut self, key: usize, number: u64) {
        self.count("flush");
        self.keys[key].flushed.push(number);
    }

    pub(super) fn end_read(&mut self, key: usize, before: Observed, outcome: Result<Journal, EntityError>) {
        let Some(Journal { numbers, .. }) = self.answer("read", outcome) else { return };
        let length = numbers.len();
        self.check(length >= before.length, || {
            format!("journal {key}: a read went back from {} to {length}", before.length)
        });
        numbers.into_iter().enumerate().for_each(|(position, number)| self.observe(key, position, number));
    }

    /// A room may start again from nothing, but a former owner must not answer after the next one has.
    pub(super) fn end_visit(&mut self, key: usize, before: Observed, outcome: Result<(Epoch, u64), EntityError>) {
        let Some((epoch, count)) = self.answer("visit", outcome) else { return };
        self.check(Some((epoch, count)) > before.visit, || {
            format!("room {key}: {epoch:?} answered {count} after {:?}", before.visit)
        });
        let greatest = self.keys[key].visits.entry(epoch).or_default();
        *greatest = count.max(*greatest);
    }

    /// Counts an outcome. Faults may cause timeouts, and no other errors.
    fn answer<T>(&mut self, name: &'static str, outcome: Result<T, EntityError>) -> Option<T> {
        match &outcome {
            Ok(_) => self.count(name),
            Err(EntityError::Deadline { .. } | EntityError::Unavailable(_)) => self.count("timeout"),
            Err(error) => self.check(false, || format!("an unexpected error: {error}")),
        }
        outcome.ok()
    }

    fn observe(&mut self, key: usize, position: usize, number: u64) {
        let first = *self.keys[key].positions.entry(position).or_insert(number);
        self.check(first == number, || format!("journal {key}: position {position} had {first}, and then {number}"));
    }

    /// Checks the final state of a journal, once all reminders are due.
    pub(super) fn check_final(&mut self, key: usize, journal: Journal) {
        self.end_read(key, self.observed(key), Ok(journal.clone()));
        let lost = self.keys[key].flushed.iter().copied().find(|number| !journal.numbers.contains(number));
        self.check(lost.is_none(), || format!("journal {key}: {lost:?} was flushed, and lost"));
        let mut last_of_sender = BTreeMap::new();
        for number in &journal.numbers {
            let sender = self.keys[key].senders.get(number).copied();
            self.check(sender.is_some(), || format!("journal {key}: {number} was refused, and applied"));
            let previous = last_of_sender.insert(sender, *number);
            self.check(previous < Some(*number), || {
                format!("journal {key}: {number} follows {previous:?} of its sender")
            });
        }
        let expected: BTreeSet<u64> = journal.numbers.iter().copied().filter(|number| sets_reminder(*number)).collect();
        let mut reminded = journal.reminded;
        reminded.sort_unstable();
        reminded.iter().for_each(|_| self.count("reminder"));
        self.check(expected.iter().eq(&reminded), || {
            format!("journal {key}: the reminders {expected:?} fired as {reminded:?}")
        });
    }
}
