//! What callers were told, and the checks of that against the final states.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::ids::NodeId;
use starling_entities::{EntityError, Epoch};
use tokio::time::Instant;

use super::EntityReport;
use super::workload::{Journal, KEYS, copy_target, sets_reminder};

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
    /// A node with the old program that the cluster must wait for, even while it is briefly absent.
    pub(super) old_host: Option<NodeId>,
    /// The time for which it was down or cut off.
    pub(super) old_host_absence: Duration,
    pub(super) backup: Option<Backup>,
    /// True if a dead letter was delivered again, and so out of order.
    pub(super) has_retried: bool,
    /// True once bits have flipped. A call may then fail if no intact copy can be reached.
    pub(super) has_damage: bool,
    /// The time until which a clone and its original may both have a lease. The leader takes each for a restart of the other,
    /// so only the mesh, which lets one of them in, keeps a room from having two owners.
    pub(super) clone_lease_ends_at: Option<Instant>,
    explosions: BTreeMap<String, u8>,
}

/// A backup, and the lengths that the journals had when it began.
pub(super) struct Backup {
    pub(super) file: Vec<u8>,
    pub(super) lengths: [usize; KEYS],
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

    pub(super) fn check(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(violation);
        }
    }

    pub(super) fn observed(&self, key: usize) -> Observed {
        let KeyHistory { positions, visits, .. } = &self.keys[key];
        let has_one_owner = self.clone_lease_ends_at.is_none_or(|ends_at| ends_at < Instant::now());
        Observed {
            length: positions.last_key_value().map_or(0, |(position, _)| position + 1),
            visit: visits.last_key_value().filter(|_| has_one_owner).map(|(epoch, count)| (*epoch, *count)),
        }
    }

    pub(super) fn lengths(&self) -> [usize; KEYS] {
        std::array::from_fn(|key| self.observed(key).length)
    }

    /// Continues from a journal of a restored or recovered cluster. If it has a least length, it must agree with all
    /// answers. Otherwise it may come from a deposed leader's log.
    pub(super) fn rewind(&mut self, key: usize, numbers: &[u64], length_min: Option<usize>) {
        if let Some(length_min) = length_min {
            self.check(numbers.len() >= length_min, || {
                format!("journal {key}: a new cluster has {} of {length_min}", numbers.len())
            });
            numbers.iter().enumerate().for_each(|(position, number)| self.observe(key, position, *number));
        }
        let KeyHistory { senders, positions, flushed, .. } = &mut self.keys[key];
        *senders = numbers.iter().map(|number| (*number, senders.get(number).copied().unwrap_or(*number))).collect();
        *positions = numbers.iter().copied().enumerate().collect();
        flushed.clear();
    }

    /// Lets callers use the new cluster.
    pub(super) fn reopen(&mut self) {
        (self.is_open, self.old_host, self.backup) = (true, None, None);
        self.explosions.clear();
    }

    /// Returns whether a mine is to crash its process.
    pub(super) fn explode(&mut self, key: &str, count_max: u8) -> bool {
        if self.is_open {
            let count = *self.explosions.entry(key.to_owned()).and_modify(|count| *count += 1).or_insert(1);
            self.check(count <= count_max, || format!("mine {key} has crashed {count} processes"));
            self.count("explosion");
        }
        self.is_open
    }

    /// Returns the count of a note. No new version may be hosted while an old host can return.
    pub(super) fn end_touch(&mut self, outcome: Result<(u32, u64), EntityError>) -> Option<u64> {
        if self.old_host.is_none() && matches!(outcome, Err(EntityError::Load(_))) {
            return None;
        }
        let (version, count) = self.answer("touch", outcome)?;
        self.check(version == 1 || self.old_host.is_none(), || {
            "a version was hosted that a host cannot read".to_owned()
        });
        Some(count)
    }

    /// A handler has acted on a number after its commit.
    pub(super) fn end_effect(&mut self, key: usize, position: usize, number: u64) {
        self.count("effect");
        self.observe(key, position, number);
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

    /// Counts an outcome. Faults may cause timeouts, end handlers, and delay a call until its entity refuses it. They
    /// cause no other errors.
    fn answer<T>(&mut self, name: &'static str, outcome: Result<T, EntityError>) -> Option<T> {
        match &outcome {
            Ok(_) => self.count(name),
            Err(EntityError::Deadline { .. } | EntityError::Unavailable(_)) => self.count("timeout"),
            Err(EntityError::Full) => self.count("refused"),
            Err(EntityError::Crashed(_) | EntityError::Interrupted(_)) => self.count("interrupted"),
            Err(EntityError::Load(reason)) if self.has_damage && reason.contains("intact copy") => {
                self.count("damaged")
            }
            Err(EntityError::Uncertain(_)) if name == "visit" => self.count("interrupted"),
            Err(error) => self.check(false, || format!("an unexpected error: {error}")),
        }
        outcome.ok()
    }

    fn observe(&mut self, key: usize, position: usize, number: u64) {
        let first = *self.keys[key].positions.entry(position).or_insert(number);
        self.check(first == number, || format!("journal {key}: position {position} had {first}, and then {number}"));
    }

    /// Checks the final states, once all reminders are due and all posts are delivered.
    pub(super) fn check_final(&mut self, journals: &[Journal]) {
        for (key, journal) in journals.iter().enumerate() {
            self.check_journal(key, journal.clone());
            let mut unexplained = journal.copies.clone();
            for source in journals {
                let posted =
                    Vec::from_iter(source.numbers.iter().copied().filter(|number| copy_target(*number) == Some(key)));
                let mut handled = Vec::from_iter(unexplained.extract_if(.., |number| posted.contains(number)));
                if self.has_retried {
                    handled.sort_by_key(|number| posted.iter().position(|other| other == number));
                }
                handled.iter().for_each(|_| self.count("post"));
                self.check(handled == posted, || {
                    format!("journal {key}: the posts {posted:?} were handled as {handled:?}")
                });
            }
            self.check(unexplained.is_empty(), || {
                format!("journal {key}: no stored change has posted {unexplained:?}")
            });
        }
    }

    fn check_journal(&mut self, key: usize, journal: Journal) {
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
