//! Lineage: keeps the scattered values that an output depends on, for as long as it may have to be recomputed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use starling_client::ResendableValue;
use starling_client::coordination::LockGuard;

/// A scattered value, the lease of a [share](super::shared_futures), or the lineages of several inputs.
#[derive(Default)]
pub(super) struct Lineage {
    _value: Option<Arc<RetainedValue>>,
    _lease: Option<Box<LockGuard>>,
    inputs: Vec<Arc<Lineage>>,
}

impl Lineage {
    pub(super) fn of_value(value: Arc<RetainedValue>) -> Arc<Lineage> {
        Arc::new(Lineage { _value: Some(value), _lease: None, inputs: Vec::new() })
    }

    pub(super) fn of_lease(lease: LockGuard) -> Arc<Lineage> {
        Arc::new(Lineage { _value: None, _lease: Some(Box::new(lease)), inputs: Vec::new() })
    }

    /// Merges the lineages of a task's inputs. `None` if the task depends on no scattered value.
    pub(super) fn of_inputs(mut inputs: Vec<Arc<Lineage>>) -> Option<Arc<Lineage>> {
        inputs.sort_unstable_by_key(Arc::as_ptr);
        inputs.dedup_by_key(|input| Arc::as_ptr(input));
        if inputs.len() > 1 { Some(Arc::new(Lineage { _value: None, _lease: None, inputs })) } else { inputs.pop() }
    }
}

impl Drop for Lineage {
    /// Does not recurse, since a chain may be as long as a job.
    fn drop(&mut self) {
        while let Some(input) = self.inputs.pop() {
            if let Some(mut last) = Arc::into_inner(input) {
                self.inputs.append(&mut last.inputs);
            }
        }
    }
}

/// The client's remaining memory budget for scattered values, in bytes.
pub(super) struct RetentionBudget(AtomicU64);

impl RetentionBudget {
    pub(super) fn new(nbytes: u64) -> Arc<RetentionBudget> {
        Arc::new(RetentionBudget(AtomicU64::new(nbytes)))
    }
}

/// A scattered value, with its part of the budget.
pub(super) struct RetainedValue {
    pub(super) value: Arc<ResendableValue>,
    /// `None` if it did not fit. Then it is kept only until workers have it.
    budget: Option<Arc<RetentionBudget>>,
}

impl RetainedValue {
    pub(super) fn new(value: Arc<ResendableValue>, budget: &Arc<RetentionBudget>) -> Arc<RetainedValue> {
        let reserved = budget
            .0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |remaining| remaining.checked_sub(value.nbytes()));
        Arc::new(RetainedValue { value, budget: reserved.is_ok().then(|| Arc::clone(budget)) })
    }

    /// True if the client keeps the value after workers have it.
    pub(super) fn is_retained(&self) -> bool {
        self.budget.is_some()
    }
}

impl Drop for RetainedValue {
    fn drop(&mut self) {
        if let Some(budget) = &self.budget {
            budget.0.fetch_add(self.value.nbytes(), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_with_one_source_shares_its_lineage() {
        let source = Arc::new(Lineage::default());
        let lineage = Lineage::of_inputs(vec![Arc::clone(&source); 3]).unwrap();
        assert!(Arc::ptr_eq(&lineage, &source) && Lineage::of_inputs(Vec::new()).is_none());
    }

    #[test]
    fn a_long_chain_retains_its_root_and_drops_without_recursion() {
        let first = Arc::new(Lineage::default());
        let root = Arc::downgrade(&first);
        let last =
            (0..1_000_000).fold(first, |previous, _| Lineage::of_inputs(vec![previous, Arc::default()]).unwrap());
        assert_eq!(root.strong_count(), 1);
        drop(last);
        assert_eq!(root.strong_count(), 0);
    }
}
