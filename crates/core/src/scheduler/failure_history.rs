//! The latest task failures, which outlast their tasks and jobs, for the dashboard.

use std::collections::VecDeque;

use crate::failure::TaskFailure;
use crate::ids::{Term, Time};
use crate::query::{FailurePage, RecentFailure};

use super::pool::WorkerPool;

/// The number of failures that are kept.
pub(super) const FAILURES_MAX: usize = 100;
/// The maximum size of a failure's message, in bytes.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// A ring buffer of failures, which are numbered from 0.
#[derive(Debug, Default)]
pub(super) struct FailureHistory {
    /// The number of the next failure.
    end: u64,
    failures: VecDeque<RecentFailure>,
}

impl FailureHistory {
    pub(super) fn add(&mut self, failure: &TaskFailure, at: Time, pool: &WorkerPool) {
        if self.failures.len() >= FAILURES_MAX {
            self.failures.pop_front();
        }
        let mut message = describe(failure, pool);
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        let traceback = failure.cause.traceback().map(str::to_owned);
        self.failures.push_back(RecentFailure { task: failure.task, at, message, traceback });
        self.end += 1;
    }

    /// The failures that are kept, from number `since` on.
    pub(super) fn page(&self, since: u64, term: Term, now: Time) -> FailurePage {
        let skipped = (self.failures.len() as u64).saturating_sub(self.end.saturating_sub(since));
        let failures = self.failures.iter().skip(skipped as usize).cloned().collect();
        FailurePage { term, now, end: self.end, failures }
    }
}

/// The message of a failure, with the name of its worker in place of the node's id.
pub(super) fn describe(failure: &TaskFailure, pool: &WorkerPool) -> String {
    let worker = failure.node.and_then(|node| pool.iter().find(|(_, worker)| worker.info.node == node));
    match worker {
        Some((_, worker)) => {
            format!("task {} ({}) on {} {}", failure.name, failure.task, worker.info.name, failure.cause)
        }
        None => failure.to_string(),
    }
}
