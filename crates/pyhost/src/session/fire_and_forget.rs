//! `fire_and_forget`: tasks that run to completion even if the client releases them or exits.

use std::sync::Arc;

use starling_runtime::task::{Future, FutureStatus};

use super::{ClientLocation, Session};
use crate::value::PyValue;

impl Session {
    /// Skips numbers that are not tasks of this client's job: those have finished, or belong to a data set.
    pub(super) fn fire_and_forget(self: &Arc<Session>, numbers: &[u64]) {
        let cluster = self.cluster();
        let mut with_scattered_inputs = Vec::new();
        for (futures, lineage) in numbers.iter().filter_map(|number| self.inputs(&[*number]).ok()) {
            for future in futures {
                if self.location == ClientLocation::WithWorkers {
                    self.hold_until_finished(future);
                } else if cluster.fire_and_forget(future.clone()).is_ok() && lineage.is_some() {
                    with_scattered_inputs.push((future, lineage.clone()));
                }
            }
        }
        if with_scattered_inputs.is_empty() {
            return;
        }
        // The scheduler may still ask for the scattered values, also after this session has ended.
        self.runtime.spawn(async move {
            for (future, _lineage) in with_scattered_inputs {
                let _ = future.wait().await;
            }
        });
    }

    /// Holds a task on a cluster that shuts down with this session. Logs its failure, unless the shutdown caused it.
    fn hold_until_finished(self: &Arc<Session>, future: Future<PyValue>) {
        let session = Arc::downgrade(self);
        self.runtime.spawn(async move {
            if let Err(error) = future.wait().await
                && future.status() == FutureStatus::Error
                && session.strong_count() > 0
            {
                tracing::error!(%error, "a fire-and-forget task has failed");
            }
        });
    }
}
