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

fn cost(outcome: &Outcome) -> u64 {
    ENTRY_BYTES + if let Outcome::Value(value) = outcome { value.len() as u64 } else { 0 }
}

impl CoordinationSession {
    /// The size of the remembered results, in bytes.
    pub(super) fn nbytes(&self) -> u64 {
        self.answers.values().map(|(_, outcome)| cost(outcome)).sum()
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
        let added = cost(&outcome);
        self.answers.insert(number, (self.last_seq, outcome));
        (self.last_seq, added)
    }

    /// Forgets that a lease was granted, because it has ended and the session may not know of the grant yet.
    pub(super) fn forget_grant(&mut self, token: u64) {
        for (_, outcome) in self.answers.values_mut().filter(|(_, outcome)| *outcome == Outcome::Granted(token)) {
            *outcome = Outcome::TimedOut;
        }
    }

    /// Discards the results that the session has acknowledged, and returns the number of freed bytes.
    pub(super) fn acknowledge(&mut self, seen: u64) -> u64 {
        let mut freed = 0;
        self.answers.retain(|_, (seq, outcome)| {
            let is_kept = *seq > seen;
            freed += if is_kept { 0 } else { cost(outcome) };
            is_kept
        });
        freed
    }
}
