//! The display-only plan for `EXPLAIN`. Each stage is nested under the exchange that reads it, with the metrics that
//! its tasks have reported.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::metrics::{Count, Metric, MetricValue, MetricsSet};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use parking_lot::Mutex;

use super::node_macros::fixed_node_methods;
use super::statement::{PlanStages, QueryStage};
use crate::exec::exchange::ExchangeSourceExec;
use crate::exec::metrics::StageMetrics;

/// The metrics of a statement's stages by their numbers, filled as their tasks report.
#[derive(Debug, Default)]
pub(crate) struct QueryMetrics {
    stages: Mutex<BTreeMap<u32, StageMetrics>>,
}

impl QueryMetrics {
    pub(crate) fn set(&self, stage: u32, metrics: StageMetrics) {
        self.stages.lock().insert(stage, metrics);
    }

    fn of<T>(&self, stage: u32, read: impl FnOnce(&StageMetrics) -> T) -> Option<T> {
        self.stages.lock().get(&stage).map(read)
    }
}

/// Builds the display tree of a plan, with its last stage at the root. A stage is expanded once, in the first plan
/// that runs it. Other consumers show only its number.
pub(crate) fn explain_stages(stages: &PlanStages, metrics: &Arc<QueryMetrics>) -> Result<Arc<dyn ExecutionPlan>> {
    let last = stages.last().ok_or_else(|| DataFusionError::Internal("a plan has no stages".to_owned()))?;
    let unexpanded = stages.new_stages().map(|stage| stage.number).collect();
    Ok(ExplainBuilder { stages, unexpanded, metrics }.stage(last))
}

struct ExplainBuilder<'a> {
    stages: &'a PlanStages,
    unexpanded: BTreeSet<u32>,
    metrics: &'a Arc<QueryMetrics>,
}

impl ExplainBuilder<'_> {
    fn stage(&mut self, stage: &Arc<QueryStage>) -> Arc<dyn ExecutionPlan> {
        let mut children = Vec::new();
        if self.unexpanded.remove(&stage.number) {
            let body = self.node(stage.number, stage.body(), &mut 0);
            children.push(match Arc::ptr_eq(stage.body(), &stage.plan) {
                true => body,
                false => self.wrap_node(&stage.plan, vec![body], ExplainedNode::Partitioner),
            });
        }
        self.wrap_node(&stage.plan, children, ExplainedNode::Stage(Arc::clone(stage)))
    }

    fn node(&mut self, stage: u32, plan: &Arc<dyn ExecutionPlan>, index: &mut u32) -> Arc<dyn ExecutionPlan> {
        let node = ExplainedNode::Operator { stage, index: *index };
        *index += 1;
        let mut children: Vec<_> = plan.children().into_iter().map(|child| self.node(stage, child, index)).collect();
        let stages = self.stages;
        if let Some(source) = plan.downcast_ref::<ExchangeSourceExec>()
            && self.unexpanded.contains(&source.exchange)
            && let Some(read) = stages.get(source.exchange)
        {
            children.push(self.stage(read));
        }
        self.wrap_node(plan, children, node)
    }

    fn wrap_node(
        &self,
        plan: &Arc<dyn ExecutionPlan>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        node: ExplainedNode,
    ) -> Arc<dyn ExecutionPlan> {
        Arc::new(ExplainedExec { plan: Arc::clone(plan), children, node, metrics: Arc::clone(self.metrics) })
    }
}

/// The kind of a node in the display plan.
#[derive(Debug)]
enum ExplainedNode {
    Stage(Arc<QueryStage>),
    Operator {
        stage: u32,
        index: u32,
    },
    /// The node that splits the outputs of a stage into parts.
    Partitioner,
}

#[derive(Debug)]
struct ExplainedExec {
    plan: Arc<dyn ExecutionPlan>,
    children: Vec<Arc<dyn ExecutionPlan>>,
    node: ExplainedNode,
    metrics: Arc<QueryMetrics>,
}

impl DisplayAs for ExplainedExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ExplainedNode::Stage(stage) = &self.node else { return self.plan.fmt_as(format, f) };
        write!(f, "StageExec: stage={}, tasks={}, parts={}", stage.number, stage.tasks, stage.parts())?;
        match stage.readers() {
            readers if readers.len() > 1 => write!(f, ", readers={readers:?}"),
            _ => Ok(()),
        }
    }
}

impl ExecutionPlan for ExplainedExec {
    fn name(&self) -> &str {
        match self.node {
            ExplainedNode::Stage(_) => "StageExec",
            _ => self.plan.name(),
        }
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.plan.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.children.iter().collect()
    }

    fixed_node_methods!();

    fn execute(&self, _: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        Err(DataFusionError::Internal("a display-only plan cannot be executed".to_owned()))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        match &self.node {
            ExplainedNode::Partitioner => None,
            ExplainedNode::Operator { stage, index } => self.metrics.of(*stage, |metrics| metrics.operator(*index)),
            ExplainedNode::Stage(stage) => self.metrics.of(stage.number, |metrics| {
                let mut set = MetricsSet::new();
                let counts =
                    [("output_rows", metrics.rows), ("output_bytes", metrics.nbytes), ("tasks_told", metrics.tasks)];
                for (name, value) in counts {
                    let count = Count::new();
                    count.add(value as usize);
                    set.push(Arc::new(Metric::new(MetricValue::Count { name: name.into(), count }, None)));
                }
                set
            }),
        }
    }
}
