//! Tasks that run to their end, even if the client releases them or ends.

use std::sync::Arc;

use starling_runtime::task::{Future, FutureStatus};

use super::{Session, Whereabouts};
use crate::value::PyValue;

impl Session {
    /// Passes over numbers without a task of this client's job: those have ended, or belong to a data set.
    pub(super) fn fire_and_forget(self: &Arc<Session>, numbers: &[u64]) {
        let cluster = self.cluster();
        let mut with_values = Vec::new();
        for (futures, lineage) in numbers.iter().filter_map(|number| self.inputs(&[*number]).ok()) {
            for future in futures {
                if self.whereabouts == Whereabouts::WithWorkers {
                    self.hold_until_end(future);
                } else if cluster.fire_and_forget(future.clone()).is_ok() && lineage.is_some() {
                    with_values.push((future, lineage.clone()));
                }
            }
        }
        if with_values.is_empty() {
            return;
        }
        // The scheduler may still ask for the scattered values, also after this session has ended.
        self.runtime.spawn(async move {
            for (future, _lineage) in with_values {
                let _ = future.wait().await;
            }
        });
    }

    /// Holds a task of a cluster that ends with this session. Its failure is logged, unless that end has caused it.
    fn hold_until_end(self: &Arc<Session>, future: Future<PyValue>) {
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
