//! Counts how often a message has outlived the process that was handling it.
//!
//! A process that is killed cannot say why. So before a message is tried again, its entity commits a mark, which only
//! the end of the handler removes. Messages that are tried for the first time need no such commit.
//!
//! A handler that mostly waits is likely to be running when its process is killed for another reason. So it gets more
//! attempts.
//!
//! An attempt is also lost with a session or a leader. It is taken back once its process is seen to run. A process that
//! stays silent may have gone down with its machine, so such attempts count only towards the higher limit.

use serde::{Deserialize, Serialize};

use crate::ids::MessageId;
use crate::roster::Process;

/// The number of marked attempts after which a message is set aside. One attempt without a mark precedes them.
pub(crate) const MARKED_ATTEMPTS_MAX: u8 = 2;
/// That number once the handler was seen to wait.
const WAITING_ATTEMPTS_MAX: u8 = 10;
/// The largest number of marks of an entity, and the time for which one is kept. Its sender may have given up.
const MARKS_MAX: usize = 16;
const RETENTION_MS: u64 = 24 * 3_600_000;
/// The time for which an entity is not loaded after that has crashed a process.
pub(crate) const LOAD_PAUSE_MINUTES: u64 = 10;

/// The marks of one entity. They are committed with its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspicions(Vec<Mark>);

/// A call, a post, a reminder, or the loading of the state by a version of the type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Suspect {
    Message(MessageId),
    Reminder(String),
    Load(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark {
    suspect: Suspect,
    /// The process that has made the last attempt.
    process: u64,
    attempts: u8,
    attempts_max: u8,
    /// Unix time.
    expiry_ms: u64,
    /// The processes of those attempts that are not known to have ended. The record stores them separately.
    #[serde(skip)]
    unconfirmed: Vec<Process>,
}

/// What has become of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Running,
    Ended,
    Unresponsive,
    /// One of the others is likely to be known within seconds.
    Undecided,
}

impl Mark {
    fn new(suspect: Suspect) -> Mark {
        Mark {
            suspect,
            process: 0,
            attempts: 0,
            attempts_max: MARKED_ATTEMPTS_MAX,
            expiry_ms: 0,
            unconfirmed: Vec::new(),
        }
    }
}

impl Suspicions {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn unconfirmed(&self) -> Vec<Vec<Process>> {
        self.0.iter().map(|mark| mark.unconfirmed.clone()).collect()
    }

    pub(crate) fn set_unconfirmed(&mut self, unconfirmed: Vec<Vec<Process>>) {
        for (mark, processes) in self.0.iter_mut().zip(unconfirmed) {
            mark.unconfirmed = processes;
        }
    }

    /// Takes back the attempts whose processes still run. Returns false while the next [mark](Suspicions::mark) depends
    /// on a fate that is undecided.
    pub(crate) fn review(&mut self, suspect: &Suspect, fate_of: impl Fn(Process) -> Fate) -> bool {
        let Some(mark) = self.0.iter_mut().find(|mark| mark.suspect == *suspect) else { return true };
        let mut is_decided = true;
        for process in std::mem::take(&mut mark.unconfirmed) {
            match fate_of(process) {
                Fate::Running => mark.attempts = mark.attempts.saturating_sub(1),
                Fate::Ended => {}
                Fate::Unresponsive => mark.unconfirmed.push(process),
                Fate::Undecided => {
                    mark.unconfirmed.push(process);
                    is_decided = false;
                }
            }
        }
        is_decided || mark.attempts < mark.attempts_max
    }

    /// Marks an attempt, after a [review](Suspicions::review). Returns false if there have been too many.
    pub(crate) fn mark(&mut self, suspect: Suspect, process: Process, now_ms: u64) -> bool {
        let mut mark = self.find(&suspect).cloned().unwrap_or_else(|| Mark::new(suspect));
        let crashes = usize::from(mark.attempts).saturating_sub(mark.unconfirmed.len());
        if crashes >= mark.attempts_max.into() || mark.attempts >= WAITING_ATTEMPTS_MAX {
            return false;
        }
        mark.attempts += 1;
        mark.process = process.number;
        mark.unconfirmed.push(process);
        mark.expiry_ms = now_ms.saturating_add(RETENTION_MS);
        self.insert(mark);
        true
    }

    /// Returns whether the message may be set aside if its next attempt is lost too.
    pub(crate) fn is_last_attempt(&self, suspect: &Suspect) -> bool {
        self.find(suspect).is_some_and(|mark| mark.attempts.saturating_add(1) >= mark.attempts_max)
    }

    fn find(&self, suspect: &Suspect) -> Option<&Mark> {
        self.0.iter().find(|mark| mark.suspect == *suspect)
    }

    /// Notes that loading has crashed a process. Otherwise each further message would crash another.
    pub(crate) fn pause_loading(&mut self, version: u32, now_ms: u64) {
        let expiry_ms = now_ms.saturating_add(LOAD_PAUSE_MINUTES * 60_000);
        self.insert(Mark { expiry_ms, ..Mark::new(Suspect::Load(version)) });
    }

    pub(crate) fn is_loading_paused(&self, version: u32, now_ms: u64) -> bool {
        self.0.iter().any(|mark| mark.suspect == Suspect::Load(version) && mark.expiry_ms > now_ms)
    }

    fn insert(&mut self, mark: Mark) {
        self.remove(&mark.suspect);
        self.0.drain(..(self.0.len() + 1).saturating_sub(MARKS_MAX));
        self.0.push(mark);
    }

    /// Takes back the attempt of this process if it is about to be cancelled, or else notes that it waits. Returns
    /// whether there was one.
    pub(crate) fn excuse(&mut self, suspect: &Suspect, process: u64, is_cancelled: bool) -> bool {
        let Some(mark) = self.0.iter_mut().find(|mark| mark.suspect == *suspect && mark.process == process) else {
            return false;
        };
        match is_cancelled {
            true => {
                mark.attempts = mark.attempts.saturating_sub(1);
                mark.process = 0;
                mark.unconfirmed.retain(|other| other.number != process);
            }
            false => mark.attempts_max = WAITING_ATTEMPTS_MAX,
        }
        true
    }

    /// Returns whether there was a mark.
    pub(crate) fn remove(&mut self, suspect: &Suspect) -> bool {
        self.0.extract_if(.., |mark| mark.suspect == *suspect).count() > 0
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|mark| mark.expiry_ms > now_ms);
    }

    /// The time at which the last mark expires.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        self.0.iter().map(|mark| mark.expiry_ms).max()
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::NodeId;

    use super::*;
    use crate::record::Record;

    /// The number of attempts that a message gets, up to 100, if each is lost and its process has this fate.
    fn count_attempts(fate: Fate, during_attempt: fn(&mut Suspicions, &Suspect, u64)) -> usize {
        let suspect = Suspect::Reminder("r".to_owned());
        let mut record = Record::default();
        let attempt = |&number: &u64| {
            let process = Process { node: NodeId::default(), number };
            let suspicions = &mut record.suspicions;
            let is_allowed = suspicions.review(&suspect, |_| fate) && suspicions.mark(suspect.clone(), process, 0);
            during_attempt(suspicions, &suspect, number);
            record = Record::decode(&record.encode().unwrap()).unwrap();
            is_allowed
        };
        (1..=100).take_while(attempt).count()
    }

    #[test]
    fn only_attempts_whose_process_has_ended_count_as_crashes() {
        let fates = [Fate::Ended, Fate::Undecided, Fate::Unresponsive, Fate::Running];
        assert_eq!(fates.map(|fate| count_attempts(fate, |_, _, _| {})), [2, 2, 10, 100]);
    }

    #[test]
    fn a_handler_that_waits_gets_more_attempts_and_a_cancelled_one_does_not_count() {
        assert_eq!(count_attempts(Fate::Ended, |marks, suspect, number| _ = marks.excuse(suspect, number, false)), 10);
        assert_eq!(count_attempts(Fate::Ended, |marks, suspect, number| _ = marks.excuse(suspect, number, true)), 100);
    }
}
