//! The cores and the memory limit that the workers of a default `LocalCluster` share.

use starling_actors::{MeshOptions, NodeConfig, NodeError};
use starling_core::allocation::declare_shared_cores;
use starling_runtime::store::SharedLimit;

/// What one worker would have alone. Each of the workers has a share of the threads, but a task may use everything.
pub(super) struct SharedMachine {
    limit: SharedLimit,
    limit_bytes: u64,
    cores: u32,
    workers: u32,
}

impl SharedMachine {
    /// Divides the configuration of a single worker among this many.
    pub(super) fn divide(config: &mut NodeConfig, workers: usize) -> Result<SharedMachine, NodeError> {
        let workers = u32::try_from(workers).unwrap_or(u32::MAX).max(1);
        let cores = config.nthreads.max(workers);
        config.nthreads = cores / workers;
        declare_shared_cores(&mut config.resources, cores);
        Ok(SharedMachine {
            limit: SharedLimit::start(&config.memory)?,
            limit_bytes: config.memory.limit,
            cores,
            workers,
        })
    }

    /// The threads of the initial worker with this number. The first ones get the remainder.
    pub(super) fn threads_of(&self, number: usize) -> u32 {
        self.cores / self.workers + u32::from(number < (self.cores % self.workers) as usize)
    }

    /// The memory limit that a worker with this many threads announces.
    pub(super) fn share_bytes(&self, threads: u32) -> u64 {
        self.limit_bytes / u64::from(self.cores) * u64::from(threads)
    }

    pub(super) fn mesh_options(&self, threads: u32) -> MeshOptions {
        MeshOptions::default().shared_limit(self.limit.clone(), self.share_bytes(threads))
    }

    /// Deletes the spill files, after the workers have stopped.
    pub(super) async fn close(&self) {
        let limit = self.limit.clone();
        // This fails only if the runtime shuts down first.
        let _ = tokio::task::spawn_blocking(move || limit.close()).await;
    }
}
