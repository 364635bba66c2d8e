//! Counts how often a message has outlived the process that was handling it.
//!
//! A process that is killed cannot say why. So before a message is tried again, its entity commits a mark, which only
//! the end of the handler removes. Messages that are tried for the first time need no such commit.
//!
//! A handler that mostly waits is likely to be running when its process is killed for another reason. So it gets more
//! attempts.

use serde::{Deserialize, Serialize};

use crate::ids::MessageId;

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
}

impl Suspicions {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Marks an attempt by `process`. Returns false if there have been too many.
    pub(crate) fn mark(&mut self, suspect: Suspect, process: u64, now_ms: u64) -> bool {
        let (lost, attempts_max) = self.lost_attempts(&suspect, process);
        if lost < attempts_max {
            let expiry_ms = now_ms.saturating_add(RETENTION_MS);
            self.insert(Mark { suspect, process, attempts: lost + 1, attempts_max, expiry_ms });
        }
        lost < attempts_max
    }

    /// Returns whether the message is set aside if its next attempt is lost too.
    pub(crate) fn is_last_attempt(&self, suspect: &Suspect, process: u64) -> bool {
        let (lost, attempts_max) = self.lost_attempts(suspect, process);
        lost + 1 == attempts_max
    }

    /// Their number, and its limit. A process that is still here was not ended by its attempt.
    fn lost_attempts(&self, suspect: &Suspect, process: u64) -> (u8, u8) {
        let lost = |mark: &Mark| (mark.attempts.saturating_sub(u8::from(mark.process == process)), mark.attempts_max);
        self.0.iter().find(|mark| mark.suspect == *suspect).map_or((0, MARKED_ATTEMPTS_MAX), lost)
    }

    /// Notes that loading has crashed a process. Otherwise each further message would crash another.
    pub(crate) fn pause_loading(&mut self, version: u32, now_ms: u64) {
        let expiry_ms = now_ms.saturating_add(LOAD_PAUSE_MINUTES * 60_000);
        self.insert(Mark { suspect: Suspect::Load(version), process: 0, attempts: 0, attempts_max: 0, expiry_ms });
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
            true => (mark.attempts, mark.process) = (mark.attempts.saturating_sub(1), 0),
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
    use super::*;

    #[test]
    fn only_attempts_whose_process_has_ended_count() {
        let (mut suspicions, suspect) = (Suspicions::default(), || Suspect::Reminder("r".to_owned()));
        assert!([1, 1, 1, 2].into_iter().all(|process| suspicions.mark(suspect(), process, 0)));
        assert!(suspicions.excuse(&suspect(), 2, true) && suspicions.mark(suspect(), 3, 0));
        assert!(suspicions.mark(Suspect::Reminder("other".to_owned()), 4, 0));
        assert!(!suspicions.mark(suspect(), 4, 0));
        suspicions.expire(suspicions.expiry_ms().unwrap());
        assert!(suspicions.is_empty());
        let waits =
            |process: &u64| suspicions.mark(suspect(), *process, 0) && suspicions.excuse(&suspect(), *process, false);
        assert_eq!((1..100).take_while(waits).count(), 10);
    }
}
