//! The metrics of exchanges: what workers count, and the scheduler's totals.
//!
//! In an exchange, each *shuffle write* has an output with parts, and each *shuffle read* takes one part of all writes.
//! The fields `cut` and `join`, whose names recordings and the dashboard's API have, mean a write and a read.

use serde::{Deserialize, Serialize};

use crate::ids::{JobId, TaskId};

/// Bytes of an exchange that a worker has counted since its last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum ExchangeEvent {
    /// Parts for this shuffle read have arrived from other workers.
    Fetched { join: TaskId, nbytes: u64 },
    /// This shuffle read has started, with parts of this total size.
    Loaded { join: TaskId, nbytes: u64 },
    /// The output of this shuffle write, or a fetched part of it, was written to disk.
    Spilled { cut: TaskId, nbytes: u64 },
}

/// The totals of one exchange. The two sides of a merge count as one, and a *partition* is the input of one shuffle
/// read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExchangeStats {
    /// The job.
    pub job: JobId,
    /// The index of the first shuffle write, which identifies the exchange in its job.
    pub first_cut: u32,
    /// The label or function of the shuffle reads.
    pub name: String,
    /// The number of shuffle writes.
    pub sources: u32,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of partitions whose shuffle read has started.
    pub partitions_loaded: u32,
    /// The total size of these partitions, in bytes.
    pub nbytes: u64,
    /// The bytes of parts that went from one worker to another, including those that went again.
    pub sent_bytes: u64,
    /// The bytes of shuffle writes and of fetched parts that were written to disk.
    pub spilled_bytes: u64,
    /// The size of the largest partition, in bytes.
    pub largest_bytes: u64,
    /// The median size of a partition, in bytes. Above 1,024 partitions it is that of a sample.
    pub median_bytes: u64,
}
