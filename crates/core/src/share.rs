//! Job weights and usage, for weighted fair sharing.

use serde::{Deserialize, Serialize};

use crate::ids::JobId;

/// A job's weight. Jobs whose tasks have the same priority share the threads in proportion to their weights. The
/// default is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u32")]
pub struct Weight(u32);

impl Weight {
    /// The largest weight.
    pub const MAX: Weight = Weight(1_000);

    /// The weight as a number, at least 1.
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl Default for Weight {
    fn default() -> Weight {
        Weight(1)
    }
}

impl TryFrom<u32> for Weight {
    type Error = WeightError;

    fn try_from(weight: u32) -> Result<Weight, WeightError> {
        if (1..=Weight::MAX.0).contains(&weight) { Ok(Weight(weight)) } else { Err(WeightError(weight)) }
    }
}

/// A number is outside of the range of weights. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not a weight: use an integer from 1 to {max}", max = Weight::MAX.get())]
pub struct WeightError(u32);

/// A job's use of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobShare {
    /// The job.
    pub job: JobId,
    /// The job's weight.
    pub weight: Weight,
    /// The number of threads that the job uses, estimated over about two seconds.
    pub threads: f64,
    /// The run time of the job's tasks that have finished under this scheduler, in microseconds.
    pub run_us: u64,
}
