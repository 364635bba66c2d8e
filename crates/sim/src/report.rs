//! Coverage counters, which show that the seeds exercise the rare cases.

use std::collections::BTreeMap;

use starling_core::failure::FailureCause;
use starling_core::protocol::ClientReply;
use starling_core::wire::{FromWorker, ResultAt, ToClient, ToWorker};

/// The counts of a successful run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimReport {
    /// The number of simulated events.
    pub events: u64,
    /// The number of submitted tasks.
    pub tasks: u64,
    /// The number of injected faults.
    pub faults: u64,
    /// The number of messages and events by name.
    pub counts: BTreeMap<&'static str, u64>,
}

impl SimReport {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &SimReport) {
        self.events += other.events;
        self.tasks += other.tasks;
        self.faults += other.faults;
        for (name, count) in &other.counts {
            *self.counts.entry(name).or_default() += count;
        }
    }

    pub(crate) fn count(&mut self, name: &'static str) {
        self.count_many(name, 1);
    }

    pub(crate) fn count_many(&mut self, name: &'static str, count: u64) {
        *self.counts.entry(name).or_default() += count;
    }
}

pub(crate) fn to_worker_counter(message: &ToWorker) -> &'static str {
    match message {
        ToWorker::Worker { .. } => "peer",
        ToWorker::WorkerGone { .. } => "peer-gone",
        ToWorker::Compute(_) => "compute",
        ToWorker::Cancel { .. } => "cancel",
        ToWorker::Free { .. } => "free",
        ToWorker::Steal { .. } => "steal",
        ToWorker::Acquire { .. } => "acquire",
        ToWorker::Leave => "leave",
        ToWorker::List { .. } => "list",
    }
}

pub(crate) fn from_worker_counter(message: &FromWorker) -> &'static str {
    match message {
        FromWorker::Finished { .. } => "finished",
        FromWorker::Failed { .. } => "failed",
        FromWorker::InputsMissing { .. } => "inputs-missing",
        FromWorker::Inventory(inventory) if !inventory.running.is_empty() => "still-running",
        FromWorker::Inventory(inventory) if !inventory.outputs.is_empty() => "still-here",
        FromWorker::Inventory(_) => "inventory",
        FromWorker::Replica { .. } => "replica",
        FromWorker::StealAnswer { given: true, .. } => "stolen",
        FromWorker::StealAnswer { given: false, .. } => "steal-refused",
        FromWorker::Suspended { .. } => "suspended",
        FromWorker::Resumed { .. } => "resumed",
        FromWorker::NotAcquired { .. } => "not-acquired",
        FromWorker::Status(status) if status.paused => "paused",
        FromWorker::Status(_) => "status",
        FromWorker::Leaving => "leaving",
        FromWorker::Stopping { .. } => "stopping",
    }
}

pub(crate) fn to_client_counter(reply: &ClientReply) -> &'static str {
    let message = match reply {
        ClientReply::Base(message) => message,
        ClientReply::Explained { .. } => return "explained",
        ClientReply::Shares { .. } => return "shares",
        _ => return "other",
    };
    match message {
        ToClient::Rejected { .. } => "rejected",
        ToClient::Recomputing { .. } => "recomputing",
        ToClient::Finished { result: ResultAt::Inline(_), .. } => "inline",
        ToClient::Failed { failure, .. } => match failure.cause {
            FailureCause::WorkersLost { .. } => "workers-lost",
            FailureCause::DataLost { .. } => "data-lost",
            FailureCause::TimedOut { .. } => "timed-out",
            FailureCause::Cancelled => "cancelled",
            FailureCause::Store { .. } => "store-full",
            _ => "task-failed",
        },
        ToClient::Done { problem, .. } if problem.is_empty() => "done",
        ToClient::Done { .. } => "not-done",
        _ => "other",
    }
}
