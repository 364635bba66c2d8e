//! The replicated state of one session: its leases, and the cached results that deduplicate resent requests.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ask::{LeaseName, Outcome};
use super::state::ENTRY_BYTES;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CoordinationSession {
    /// The unacknowledged results by request number, each with its sequence number.
    answers: BTreeMap<u64, (u64, Outcome)>,
    /// The last sequence number.
    last_seq: u64,
    /// All and only the session's leases.
    pub(super) leases: BTreeSet<(LeaseName, u64)>,
}

fn entry_bytes(outcome: &Outcome) -> u64 {
    ENTRY_BYTES + if let Outcome::Value(value) = outcome { value.len() as u64 } else { 0 }
}

impl CoordinationSession {
    /// The size of the cached results, in bytes.
    pub(super) fn nbytes(&self) -> u64 {
        self.answers.values().map(|(_, outcome)| entry_bytes(outcome)).sum()
    }

    pub(super) fn answer(&self, number: u64) -> Option<(u64, Outcome)> {
        self.answers.get(&number).cloned()
    }

    pub(super) fn answers_len(&self) -> usize {
        self.answers.len()
    }

    /// Caches the result of a request. Returns its sequence number, and its size in bytes.
    pub(super) fn cache_result(&mut self, number: u64, outcome: Outcome) -> (u64, u64) {
        self.last_seq += 1;
        let added = entry_bytes(&outcome);
        self.answers.insert(number, (self.last_seq, outcome));
        (self.last_seq, added)
    }

    /// Replaces the cached grant of an expired lease by a timeout, since the session may not have received it yet.
    pub(super) fn forget_grant(&mut self, token: u64) {
        for (_, outcome) in self.answers.values_mut().filter(|(_, outcome)| *outcome == Outcome::Granted(token)) {
            *outcome = Outcome::TimedOut;
        }
    }

    /// Discards the results that the session has acknowledged, and returns the number of freed bytes.
    pub(super) fn acknowledge(&mut self, acknowledged_seq: u64) -> u64 {
        let mut freed = 0;
        self.answers.retain(|_, (seq, outcome)| {
            let is_unacknowledged = *seq > acknowledged_seq;
            freed += if is_unacknowledged { 0 } else { entry_bytes(outcome) };
            is_unacknowledged
        });
        freed
    }
}
