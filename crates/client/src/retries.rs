//! Restarts the computation of a collection after a part of its input was lost.

use starling_core::failure::{FailureCause, TaskFailure};
use starling_runtime::task::ClientError;

/// The maximum number of retries of a failed computation.
const RETRIES_MAX: u32 = 3;

/// Counts the retries of a computation.
///
/// A retry helps only if scattered data was lost with a worker. The cluster cannot recompute such data, but the client
/// still has it and scatters it again.
#[derive(Debug, Default)]
pub struct Retries {
    count: u32,
}

impl Retries {
    /// Returns true if the computation should be retried after `error`, and counts the retry.
    pub fn should_retry(&mut self, error: &ClientError) -> bool {
        let is_lost = matches!(error, ClientError::Failed(TaskFailure { cause: FailureCause::DataLost { .. }, .. }));
        if !is_lost || self.count == RETRIES_MAX {
            return false;
        }
        self.count += 1;
        let left = RETRIES_MAX - self.count;
        tracing::warn!(%error, left, "a collection is computed again because part of its input was lost");
        true
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{JobId, TaskId};

    use super::*;

    #[test]
    fn only_lost_data_is_retried_and_at_most_three_times() {
        let task = TaskId::new(JobId(1), 2);
        let failed = |cause| ClientError::Failed(TaskFailure { task, name: "map".into(), node: None, cause });
        let mut retries = Retries::default();
        assert!(!retries.should_retry(&failed(FailureCause::UnknownKind)));
        let lost = failed(FailureCause::DataLost { input: task });
        assert_eq!([(); 5].map(|()| retries.should_retry(&lost)), [true, true, true, false, false]);
    }
}
