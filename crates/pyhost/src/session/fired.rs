//! Tasks that run to their end, even if the client releases them or ends.

use super::Session;

impl Session {
    /// Passes over numbers without a task of this client's job: those have ended, or belong to a data set.
    pub(super) fn fire_and_forget(&self, numbers: &[u64]) {
        let cluster = self.cluster();
        let mut with_values = Vec::new();
        for (futures, lineage) in numbers.iter().filter_map(|number| self.inputs(&[*number]).ok()) {
            for future in futures {
                if cluster.fire_and_forget(future.clone()).is_ok() && lineage.is_some() {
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
}
