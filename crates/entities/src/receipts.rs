//! An entity's memory of the messages that it has handled, by which a resent message is applied only once.
//!
//! A sender's messages arrive in order, so one sequence number for each sender identifies all duplicates. Outcomes are
//! needed only to answer them.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::EntityError;
use crate::ids::MessageId;

/// The encoded answer of a handler, or the reason why there is none.
pub(crate) type Outcome = Result<Bytes, Box<EntityError>>;

/// The largest size of an entity's outcomes. Above it, those of the sender with the most are dropped, oldest first.
const OUTCOME_BYTES_MAX: usize = 1024 * 1024;
/// The time after a sender's last deadline for which its outcomes are kept.
const OUTCOME_RETENTION_MS: u64 = 10_000;
/// The same for its sequence number. The clocks of two owners of an entity must differ by less.
const SENDER_RETENTION_MS: u64 = 600_000;

/// The receipts of one entity. They are committed with its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipts {
    senders: Vec<SenderReceipts>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SenderReceipts {
    sender: u64,
    /// The sequence number of the last handled message.
    last: u64,
    /// The latest deadline of any handled message, as Unix time.
    deadline_ms: u64,
    /// The outcomes that the sender may not have yet, by ascending sequence number.
    outcomes: VecDeque<(u64, Outcome)>,
    /// The total size of `outcomes`.
    bytes: usize,
}

impl Receipts {
    /// The outcome of a message that must not be handled again. `None` for a new message.
    pub(crate) fn find(&self, id: MessageId) -> Option<Outcome> {
        let receipts = self.senders.iter().find(|receipts| receipts.sender == id.sender)?;
        (id.sequence <= receipts.last).then(|| {
            match receipts.outcomes.binary_search_by_key(&id.sequence, |(sequence, _)| *sequence) {
                Ok(index) => receipts.outcomes[index].1.clone(),
                Err(_) => Err(Box::new(EntityError::Uncertain("the entity no longer had its answer".to_owned()))),
            }
        })
    }

    /// Records the outcome of a new message or replaces that of the last one, and drops the sender's outcomes before `first_unanswered`.
    pub(crate) fn insert(&mut self, id: MessageId, first_unanswered: u64, deadline_ms: u64, outcome: Outcome) {
        let index = self.senders.iter().position(|receipts| receipts.sender == id.sender).unwrap_or_else(|| {
            // Most entities have one sender with one outcome, and there may be millions of entities.
            self.senders.reserve_exact(1);
            let outcomes = VecDeque::with_capacity(1);
            self.senders.push(SenderReceipts { sender: id.sender, last: 0, deadline_ms, outcomes, bytes: 0 });
            self.senders.len() - 1
        });
        let receipts = &mut self.senders[index];
        while receipts.outcomes.front().is_some_and(|(sequence, _)| *sequence < first_unanswered) {
            receipts.drop_oldest();
        }
        if let Some((_, interim)) = receipts.outcomes.pop_back_if(|(sequence, _)| *sequence == id.sequence) {
            receipts.bytes = receipts.bytes.saturating_sub(size_of_outcome(&interim));
        }
        (receipts.last, receipts.deadline_ms) = (id.sequence, receipts.deadline_ms.max(deadline_ms));
        receipts.bytes = receipts.bytes.saturating_add(size_of_outcome(&outcome));
        receipts.outcomes.push_back((id.sequence, outcome));
        while self.bytes() > OUTCOME_BYTES_MAX {
            self.senders
                .iter_mut()
                .max_by_key(|receipts| receipts.bytes)
                .into_iter()
                .for_each(SenderReceipts::drop_oldest);
        }
    }

    /// Keeps the receipts of a sender whose tells have got a later deadline. Returns whether they have changed.
    pub(crate) fn extend(&mut self, sender: u64, deadline_ms: u64) -> bool {
        let is_outdated = |receipts: &&mut SenderReceipts| {
            receipts.sender == sender && deadline_ms.saturating_sub(receipts.deadline_ms) > OUTCOME_RETENTION_MS / 2
        };
        self.senders.iter_mut().find(is_outdated).map(|receipts| receipts.deadline_ms = deadline_ms).is_some()
    }

    /// Drops what no sender can ask for any more.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.senders.retain_mut(|receipts| {
            let age_ms = now_ms.saturating_sub(receipts.deadline_ms);
            if age_ms >= OUTCOME_RETENTION_MS {
                (receipts.outcomes, receipts.bytes) = (VecDeque::new(), 0);
            }
            age_ms < SENDER_RETENTION_MS
        });
    }

    /// The time at which the last receipt expires. `None` if there is none.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        self.senders.iter().map(|receipts| receipts.deadline_ms.saturating_add(SENDER_RETENTION_MS)).max()
    }

    /// The approximate size of the outcomes.
    pub(crate) fn bytes(&self) -> usize {
        self.senders.iter().fold(0, |sum, receipts| sum.saturating_add(receipts.bytes))
    }
}

impl SenderReceipts {
    fn drop_oldest(&mut self) {
        let dropped = self.outcomes.pop_front().map_or(self.bytes, |(_, outcome)| size_of_outcome(&outcome));
        self.bytes = self.bytes.saturating_sub(dropped);
    }
}

pub(crate) fn size_of_outcome(outcome: &Outcome) -> usize {
    16 + match outcome {
        Ok(answer) => answer.len(),
        Err(error) => postcard::experimental::serialized_size(error).unwrap_or(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(sender: u64, sequence: u64) -> MessageId {
        MessageId { sender, sequence }
    }

    fn answer(bytes: usize) -> Outcome {
        Ok(vec![7; bytes].into())
    }

    fn is_uncertain(outcome: Option<Outcome>) -> bool {
        matches!(outcome, Some(Err(error)) if matches!(*error, EntityError::Uncertain(_)))
    }

    #[test]
    fn a_duplicate_gets_the_first_outcome_until_the_sender_has_it() {
        let mut receipts = Receipts::default();
        receipts.insert(id(1, 5), 5, 0, answer(1));
        receipts.insert(id(1, 9), 5, 0, answer(2));
        assert_eq!([id(1, 5), id(1, 10), id(2, 5)].map(|id| receipts.find(id)), [Some(answer(1)), None, None]);
        receipts.insert(id(1, 10), 9, 0, answer(3));
        assert!(is_uncertain(receipts.find(id(1, 5))));
        assert_eq!(receipts.find(id(1, 9)), Some(answer(2)));
    }

    #[test]
    fn large_outcomes_are_dropped_but_still_not_applied_again() {
        let mut receipts = Receipts::default();
        receipts.insert(id(1, 1), 1, 0, answer(1));
        receipts.insert(id(2, 1), 1, 0, answer(OUTCOME_BYTES_MAX));
        assert_eq!(receipts.find(id(1, 1)), Some(answer(1)));
        assert!(is_uncertain(receipts.find(id(2, 1))));
    }

    #[test]
    fn a_sender_is_remembered_longer_than_its_outcomes() {
        let mut receipts = Receipts::default();
        receipts.insert(id(1, 1), 1, 1_000, answer(1));
        receipts.expire(1_000 + OUTCOME_RETENTION_MS);
        assert!(is_uncertain(receipts.find(id(1, 1))));
        receipts.expire(receipts.expiry_ms().unwrap());
        assert_eq!(receipts, Receipts::default());
    }
}
