//! The calls of Python tasks that finish although a failure or an interrupt has made their tasks unneeded.

use starling_core::ids::{NodeId, TaskId};
use starling_runtime::task::ClientError;

use super::Cluster;

impl Cluster {
    /// From now on, a running Python task finishes its call when it becomes unneeded. A scheduler of protocol 15 allows
    /// that only after a failure, or the release of one of these tasks.
    #[doc(hidden)]
    pub fn let_calls_finish(&self, tasks: &[TaskId]) {
        self.client.let_calls_finish(tasks);
    }

    /// Names Python tasks that call a known writer. If one is cancelled or released during that call, it finishes it.
    #[doc(hidden)]
    pub fn let_writes_finish(&self, tasks: &[TaskId]) {
        self.client.let_writes_finish(tasks);
    }

    /// Cancels the tasks that are finishing their calls. Does not wait.
    #[doc(hidden)]
    pub fn stop_calls(&self) {
        self.client.stop_calls();
    }

    /// The workers that were told to finish a call since this was last asked.
    #[doc(hidden)]
    pub async fn finishing_workers(&self) -> Result<Vec<NodeId>, ClientError> {
        self.client.finishing_workers().await
    }
}
