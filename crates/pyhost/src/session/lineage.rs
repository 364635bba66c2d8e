//! The client's values that an output comes from. They are kept as long as it may have to be computed again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use starling_client::ResendableValue;
use starling_client::coordination::LockGuard;

/// A scattered value, the lease of a [share](super::shared_futures), or the lineages of several inputs.
#[derive(Default)]
pub(super) struct Lineage {
    _value: Option<Arc<KeptValue>>,
    _lease: Option<Box<LockGuard>>,
    inputs: Vec<Arc<Lineage>>,
}

impl Lineage {
    pub(super) fn of_value(value: Arc<KeptValue>) -> Arc<Lineage> {
        Arc::new(Lineage { _value: Some(value), _lease: None, inputs: Vec::new() })
    }

    pub(super) fn of_lease(lease: LockGuard) -> Arc<Lineage> {
        Arc::new(Lineage { _value: None, _lease: Some(Box::new(lease)), inputs: Vec::new() })
    }

    /// The lineage of a task whose inputs have these. `None` if it comes from no value.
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

/// The bytes that a client has left for values that it keeps.
pub(super) struct Budget(AtomicU64);

impl Budget {
    pub(super) fn new(nbytes: u64) -> Arc<Budget> {
        Arc::new(Budget(AtomicU64::new(nbytes)))
    }
}

/// A scattered value, with its part of the budget.
pub(super) struct KeptValue {
    pub(super) value: Arc<ResendableValue>,
    /// `None` if it did not fit. Then it is kept only until workers have it.
    budget: Option<Arc<Budget>>,
}

impl KeptValue {
    pub(super) fn new(value: Arc<ResendableValue>, budget: &Arc<Budget>) -> Arc<KeptValue> {
        let taken =
            budget.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(value.nbytes()));
        Arc::new(KeptValue { value, budget: taken.is_ok().then(|| Arc::clone(budget)) })
    }

    /// True if the client keeps the value after workers have it.
    pub(super) fn stays(&self) -> bool {
        self.budget.is_some()
    }
}

impl Drop for KeptValue {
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
    fn a_chain_of_a_million_keeps_its_beginning_and_costs_no_stack() {
        let first = Arc::new(Lineage::default());
        let kept = Arc::downgrade(&first);
        let last = (0..1_000_000).fold(first, |before, _| Lineage::of_inputs(vec![before, Arc::default()]).unwrap());
        assert_eq!(kept.strong_count(), 1);
        drop(last);
        assert_eq!(kept.strong_count(), 0);
    }
}
