//! The stages of a statement, and the reuse of identical stages.
//!
//! The main query and each scalar subquery are separate plans, whose stages share one numbering. A stage that is
//! identical to an earlier one gets the same number, and is submitted once for all its consumers:
//!
//! ```text
//!  WITH v AS (SELECT k, sum(x) AS s FROM t GROUP BY k)
//!  SELECT * FROM v WHERE s = (SELECT max(s) FROM v)
//!
//!  subquery    0 scan t, sum by k  ->  1 sum by k, maximum  ->  2 maximum
//!  main query  0                   ->  3 sum by k, compare
//! ```
//!
//! Two stages are identical if their encoded plans are equal and [`is_repeatable`]. Exchanges are encoded as stage
//! numbers. Subqueries run first, and leave their shared outputs in the [`Statement`] for later plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use parking_lot::Mutex;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use super::dynamic_filters::remove_unused_dynamic_filters;
use super::explain::QueryMetrics;
use super::repeatable::is_repeatable;
use super::stages::{stage_body, task_count};
use crate::codec::round_trip::check_round_trip;
use crate::codec::{self, EncodedPlan};
use crate::exec::exchange::ExchangeSourceExec;
use crate::exec::stored::StoredExec;

/// The outputs of stages, by the stages' numbers.
pub(crate) type StageOutputs = BTreeMap<u32, Vec<Future<Parts>>>;

/// A fragment of a plan that runs as one task per partition.
#[derive(Debug)]
pub(crate) struct QueryStage {
    /// The number of the stage in the statement. It reads only stages with lower numbers.
    pub(crate) number: u32,
    /// The stage's plan. A `RepartitionExec` at its root defines how each output is split into parts.
    pub(crate) plan: Arc<dyn ExecutionPlan>,
    /// The serialized plan. Empty for a persisted table.
    pub(crate) encoded: EncodedPlan,
    /// The number of tasks.
    pub(crate) tasks: usize,
    /// The outputs of a persisted table. The plan is then a [`StoredExec`] only.
    pub(crate) stored: Option<Arc<Vec<Future<Parts>>>>,
    /// The stages whose outputs it reads.
    pub(crate) inputs: BTreeSet<u32>,
    /// The stages that read its outputs.
    readers: Mutex<BTreeSet<u32>>,
    /// The number of the statement's plans that read its outputs.
    consumer_plans: AtomicUsize,
}

impl QueryStage {
    /// The plan that the tasks run: without the repartition at its root.
    pub(crate) fn body(&self) -> &Arc<dyn ExecutionPlan> {
        stage_body(&self.plan)
    }

    /// The number of parts in each output, without the part for metrics.
    pub(crate) fn parts(&self) -> usize {
        match Arc::ptr_eq(self.body(), &self.plan) {
            true => 1,
            false => self.plan.output_partitioning().partition_count(),
        }
    }

    /// The numbers of the stages that read its outputs.
    pub(crate) fn readers(&self) -> Vec<u32> {
        self.readers.lock().iter().copied().collect()
    }

    fn is_same(&self, encoded: &EncodedPlan, stored: Option<&Arc<Vec<Future<Parts>>>>) -> bool {
        match (&self.stored, stored) {
            (None, None) => self.encoded.is_same(encoded),
            (Some(left), Some(right)) => Arc::ptr_eq(left, right),
            _ => false,
        }
    }
}

/// The stages of all plans of a statement, and what they share while they run.
#[derive(Debug, Default)]
pub(crate) struct Statement {
    /// Indexed by stage number.
    stages: Mutex<Vec<Arc<QueryStage>>>,
    /// The outputs that other plans of the statement have yet to read. A plan holds the lock while it submits its
    /// stages, so that concurrent plans see each other's outputs.
    pub(crate) shared_outputs: tokio::sync::Mutex<SharedOutputs>,
    /// Filled as stages finish, if metrics are enabled.
    pub(crate) metrics: Arc<QueryMetrics>,
    has_metrics: AtomicBool,
    /// True if joins wait for the sizes of their inputs, and spill those that are too large. Set before any plan runs.
    pub(crate) expects_large_inputs: AtomicBool,
}

impl Statement {
    /// Adds a stage and returns its number, or the number of an identical earlier stage.
    ///
    /// # Errors
    /// A node of the plan cannot be sent to workers.
    pub(crate) fn add(&self, plan: Arc<dyn ExecutionPlan>, context: &TaskContext) -> Result<u32> {
        let plan = remove_unused_dynamic_filters(plan)?;
        let stored = plan.downcast_ref::<StoredExec>().map(|stored| Arc::clone(&stored.outputs));
        let encoded = if stored.is_some() { EncodedPlan::none() } else { codec::encode(&plan)? };
        if stored.is_none() {
            // Equal encodings imply equal plans only if the encoding is lossless.
            check_round_trip(&plan, &encoded, context)?;
        }
        let identical = self.stages.lock().iter().find(|stage| stage.is_same(&encoded, stored.as_ref())).cloned();
        if let Some(identical) = identical
            && is_repeatable(&plan)?
        {
            return Ok(identical.number);
        }
        let mut inputs = BTreeSet::new();
        plan.apply(|node| {
            inputs.extend(node.downcast_ref::<ExchangeSourceExec>().map(|source| source.exchange));
            Ok(TreeNodeRecursion::Continue)
        })?;
        let tasks = task_count(&plan);
        let (readers, consumer_plans) = (Mutex::default(), AtomicUsize::new(0));
        let mut stages = self.stages.lock();
        let number = stages.len() as u32;
        stages.push(Arc::new(QueryStage { number, plan, encoded, tasks, stored, inputs, readers, consumer_plans }));
        Ok(number)
    }

    /// The stages of a plan whose rows are the outputs of stage `last`. Called once for each plan that runs.
    pub(crate) fn plan(&self, last: u32) -> PlanStages {
        let stages = self.stages.lock();
        let mut needed = BTreeSet::from([last]);
        // The stages whose outputs this plan reads, given that earlier plans have run.
        let mut read = needed.clone();
        let mut plan = PlanStages::default();
        for stage in stages.iter().rev().filter(|stage| stage.number <= last) {
            if !needed.contains(&stage.number) {
                continue;
            }
            needed.extend(&stage.inputs);
            plan.all.push(Arc::clone(stage));
            if read.contains(&stage.number) && stage.consumer_plans.fetch_add(1, Ordering::Relaxed) == 0 {
                read.extend(&stage.inputs);
                plan.new_stages.insert(stage.number);
            }
        }
        plan.all.reverse();
        for stage in plan.new_stages() {
            for input in plan.all.iter().filter(|input| stage.inputs.contains(&input.number)) {
                input.readers.lock().insert(stage.number);
            }
        }
        plan
    }

    /// Makes the tasks of all stages report metrics.
    pub(crate) fn enable_metrics(&self) {
        self.has_metrics.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_metrics(&self) -> bool {
        self.has_metrics.load(Ordering::Relaxed)
    }
}

/// The stages that one plan of a statement needs.
#[derive(Debug, Default)]
pub(crate) struct PlanStages {
    /// In the order of their numbers. The outputs of the last one are the plan's partitions.
    all: Vec<Arc<QueryStage>>,
    /// The numbers of the stages that no earlier plan runs.
    new_stages: BTreeSet<u32>,
}

impl PlanStages {
    /// The stages that no earlier plan of the statement runs.
    pub(crate) fn new_stages(&self) -> impl Iterator<Item = &Arc<QueryStage>> {
        self.all.iter().filter(|stage| self.new_stages.contains(&stage.number))
    }

    pub(crate) fn last(&self) -> Option<&Arc<QueryStage>> {
        self.all.last()
    }

    pub(crate) fn get(&self, number: u32) -> Option<&Arc<QueryStage>> {
        let index = self.all.binary_search_by_key(&number, |stage| stage.number).ok()?;
        self.all.get(index)
    }

    /// Claims the shared outputs that this plan reads. Returns them with the stages that remain to be submitted, in
    /// dependency order.
    pub(crate) fn claim_shared_outputs(
        &self,
        shared_outputs: &mut SharedOutputs,
    ) -> (StageOutputs, Vec<&Arc<QueryStage>>) {
        let (mut outputs, mut missing) = (StageOutputs::new(), Vec::new());
        let mut read: BTreeSet<u32> = self.last().map(|last| last.number).into_iter().collect();
        for stage in self.all.iter().rev() {
            if !read.contains(&stage.number) {
                continue;
            }
            if let Some(shared) = shared_outputs.take(stage) {
                outputs.insert(stage.number, shared);
            } else {
                read.extend(&stage.inputs);
                missing.push(stage);
            }
        }
        missing.reverse();
        (outputs, missing)
    }
}

/// The outputs that several plans of a statement read. They are held until the last consumer claims them, or the
/// statement is dropped.
#[derive(Debug, Default)]
pub(crate) struct SharedOutputs {
    /// For each stage, its outputs and the number of remaining consumers. An entry stays at zero consumers, so that a
    /// re-executed plan scans its tables again.
    stages: BTreeMap<u32, (Vec<Future<Parts>>, usize)>,
}

impl SharedOutputs {
    /// Stores the outputs of a newly submitted stage, if other plans read them.
    pub(crate) fn share(&mut self, stage: &QueryStage, outputs: &[Future<Parts>]) {
        let other_consumers = stage.consumer_plans.load(Ordering::Relaxed).saturating_sub(1);
        if other_consumers > 0 {
            self.stages.entry(stage.number).or_insert_with(|| (outputs.to_vec(), other_consumers));
        }
    }

    fn take(&mut self, stage: &QueryStage) -> Option<Vec<Future<Parts>>> {
        let (outputs, readers) = self.stages.get_mut(&stage.number)?;
        *readers = readers.checked_sub(1)?;
        Some(if *readers == 0 { std::mem::take(outputs) } else { outputs.clone() })
    }
}

#[cfg(test)]
mod tests;
