//! The failures of fire-and-forget tasks, which a client keeps until `wait_for_nested` reports them.
//!
//! A node's client submits the nested tasks of all other clients, so each failure is kept under its task's
//! [origin](starling_runtime::task::current_origin).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::ids::{JobId, TaskId};
use starling_runtime::task::ClientError;

use super::JobClient;

/// The largest number of origins whose failures a client keeps. The oldest failure makes room.
const ORIGINS_MAX: usize = 1024;

/// The first failure of each origin, since later ones may follow from it, and the time of its latest failure.
pub(super) struct UnawaitedFailures {
    connected_at: Instant,
    by_origin: BTreeMap<JobId, (Instant, TaskFailure)>,
}

/// Selects the failures that concern a waiting client.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FailureClaim {
    /// The job of the waiting client.
    job: JobId,
    /// The jobs of the nodes. A task that was submitted outside a task's own thread has one of these as its origin, so
    /// its failure may concern any client that was connected at the time.
    shared_jobs: Vec<JobId>,
    connected_for: Duration,
}

impl Default for UnawaitedFailures {
    fn default() -> UnawaitedFailures {
        UnawaitedFailures { connected_at: Instant::now(), by_origin: BTreeMap::new() }
    }
}

impl UnawaitedFailures {
    pub(super) fn add(&mut self, origin: JobId, task: TaskId, error: &ClientError) {
        let failure = match error {
            ClientError::Failed(failure) => failure.clone(),
            error => {
                let cause = FailureCause::Error { message: error.to_string(), sources: Vec::new() };
                TaskFailure { task, name: "a fire-and-forget task".to_owned(), node: None, cause }
            }
        };
        let now = Instant::now();
        self.by_origin.entry(origin).and_modify(|(failed_at, _)| *failed_at = now).or_insert((now, failure));
        if self.by_origin.len() > ORIGINS_MAX
            && let Some((&oldest, _)) = self.by_origin.iter().min_by_key(|(_, (failed_at, _))| *failed_at)
        {
            self.by_origin.remove(&oldest);
        }
    }

    /// Removes the claimed failures, and returns one of them.
    fn take(&mut self, claim: &FailureClaim) -> Option<TaskFailure> {
        let mut taken = self.by_origin.remove(&claim.job);
        for job in &claim.shared_jobs {
            if self.by_origin.get(job).is_some_and(|(failed_at, _)| failed_at.elapsed() <= claim.connected_for) {
                taken = taken.or(self.by_origin.remove(job));
            }
        }
        taken.map(|(_, failure)| failure)
    }
}

impl JobClient {
    /// The claim of this client, in a cluster whose nodes have these jobs.
    pub(crate) fn failure_claim(&self, shared_jobs: Vec<JobId>) -> FailureClaim {
        let connected_for = self.lock().unawaited_failures.connected_at.elapsed();
        FailureClaim { job: self.job, shared_jobs, connected_for }
    }

    /// Forgets the claimed failures of this client's fire-and-forget tasks, and returns one of them.
    pub(crate) fn take_unawaited_failure(&self, claim: &FailureClaim) -> Option<TaskFailure> {
        self.lock().unawaited_failures.take(claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(job: u32, shared_jobs: &[u32], connected_for: Duration) -> FailureClaim {
        FailureClaim { job: JobId(job), shared_jobs: shared_jobs.iter().copied().map(JobId).collect(), connected_for }
    }

    fn add(failures: &mut UnawaitedFailures, origin: u32) {
        let task = TaskId::new(JobId(0), origin);
        failures.add(JobId(origin), task, &ClientError::Unreachable(task));
    }

    #[test]
    fn a_failure_of_a_shared_job_concerns_only_the_clients_of_its_time() {
        let mut failures = UnawaitedFailures::default();
        add(&mut failures, 7);
        std::thread::sleep(Duration::from_millis(2));
        assert_eq!(failures.take(&claim(1, &[], Duration::MAX)), None);
        assert_eq!(failures.take(&claim(1, &[7], Duration::ZERO)), None);
        assert!(failures.take(&claim(1, &[7], Duration::MAX)).is_some());
        assert_eq!(failures.take(&claim(7, &[7], Duration::MAX)), None);
    }

    #[test]
    fn the_oldest_failure_makes_room() {
        let mut failures = UnawaitedFailures::default();
        (0..=ORIGINS_MAX as u32).for_each(|origin| add(&mut failures, origin));
        assert_eq!(failures.by_origin.len(), ORIGINS_MAX);
        assert_eq!(failures.take(&claim(0, &[], Duration::ZERO)), None);
    }
}
