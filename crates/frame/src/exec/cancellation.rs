//! Cooperative cancellation of operators.
//!
//! DataFusion's operators yield only where they read a source, so a cross join of small inputs could run for hours
//! after its task was cancelled. A wrapper around every operator checks for cancellation before each batch. `EXPLAIN`
//! and downcasts see the original operators.
//!
//! The wrapper also compacts the input batches of sorts, with [`compact_batch`].

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::common::Statistics;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{RecordBatchStream, SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{
    ChildStats, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, ReplaceChildrenOptions, StatisticsArgs,
    replace_children_if_necessary,
};
use futures::future::{Either, select};
use futures::{Stream, StreamExt};
use starling_runtime::executor::Cancellation;

use crate::plan::low_memory::compact::compact_batch;

/// Wraps all operators of a plan, so that they stop when the current task is cancelled.
pub(crate) fn with_cancellation(plan: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    wrap_operators(plan, false, &Cancellation::current())
}

/// `feeds_sort` is true if the plan's parent is a sort.
fn wrap_operators(
    plan: &Arc<dyn ExecutionPlan>,
    feeds_sort: bool,
    cancellation: &Cancellation,
) -> Result<Arc<dyn ExecutionPlan>> {
    let is_sort = plan.is::<SortExec>();
    let children: Vec<_> =
        plan.children().into_iter().map(|child| wrap_operators(child, is_sort, cancellation)).collect::<Result<_>>()?;
    let inner =
        if children.is_empty() { Arc::clone(plan) } else { replace_children_if_necessary(Arc::clone(plan), children)? };
    Ok(Arc::new(CancellableExec { inner, feeds_sort, cancellation: cancellation.clone() }))
}

/// The error of a cancelled operator. It is never reported.
fn cancelled_error() -> DataFusionError {
    DataFusionError::Execution("the task was cancelled".to_owned())
}

/// Waits for `work`, or until the current task is cancelled.
pub(crate) async fn unless_cancelled<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let cancellation = Cancellation::current();
    match select(pin!(cancellation.cancelled()), pin!(work)).await {
        Either::Left(_) => Err(cancelled_error()),
        Either::Right((outcome, _)) => outcome,
    }
}

#[derive(Debug)]
struct CancellableExec {
    inner: Arc<dyn ExecutionPlan>,
    feeds_sort: bool,
    cancellation: Cancellation,
}

impl CancellableExec {
    fn with_inner(&self, inner: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        Arc::new(CancellableExec { inner, feeds_sort: self.feeds_sort, cancellation: self.cancellation.clone() })
    }
}

impl DisplayAs for CancellableExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.fmt_as(format, f)
    }
}

/// Forwards the methods that a plan needs to run. It is not optimized again.
impl ExecutionPlan for CancellableExec {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn downcast_delegate(&self) -> Option<&dyn ExecutionPlan> {
        Some(&*self.inner)
    }

    fn schema(&self) -> SchemaRef {
        self.inner.schema()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.inner.properties()
    }

    fn dynamic_expressions_produced(&self) -> Vec<Arc<dyn PhysicalExpr>> {
        self.inner.dynamic_expressions_produced()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        self.inner.maintains_input_order()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.inner.children()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.inner.apply_expressions(visit)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
        options: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self.with_inner(Arc::clone(&self.inner).replace_children(children, options)?))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self.with_inner(replace_children_if_necessary(Arc::clone(&self.inner), children)?))
    }

    fn reset_state(self: Arc<Self>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self.with_inner(Arc::clone(&self.inner).reset_state()?))
    }

    fn with_new_state(&self, state: Arc<dyn std::any::Any + Send + Sync>) -> Option<Arc<dyn ExecutionPlan>> {
        self.inner.with_new_state(state).map(|inner| self.with_inner(inner))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let batches = self.inner.execute(partition, context)?;
        Ok(Box::pin(CancellableStream {
            batches,
            feeds_sort: self.feeds_sort,
            cancellation: self.cancellation.clone(),
        }))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.inner.metrics()
    }

    fn statistics_from_inputs(&self, inputs: &[Arc<Statistics>], args: &StatisticsArgs) -> Result<Arc<Statistics>> {
        self.inner.statistics_from_inputs(inputs, args)
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        self.inner.child_stats_requests(partition)
    }

    fn fetch(&self) -> Option<usize> {
        self.inner.fetch()
    }
}

struct CancellableStream {
    batches: SendableRecordBatchStream,
    feeds_sort: bool,
    cancellation: Cancellation,
}

impl Stream for CancellableStream {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<RecordBatch>>> {
        if self.cancellation.is_cancelled() {
            return Poll::Ready(Some(Err(cancelled_error())));
        }
        match self.batches.poll_next_unpin(context) {
            Poll::Ready(Some(Ok(batch))) if self.feeds_sort => {
                Poll::Ready(Some(compact_batch(batch).map_err(Into::into)))
            }
            polled => polled,
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.batches.size_hint()
    }
}

impl RecordBatchStream for CancellableStream {
    fn schema(&self) -> SchemaRef {
        self.batches.schema()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc::sync_channel;
    use std::time::{Duration, Instant};

    use datafusion::physical_plan::{collect, displayable};
    use datafusion::prelude::{SessionConfig, SessionContext};
    use starling_core::failure::FailureCause;
    use starling_core::ids::{Attempt, JobId, TaskId};
    use starling_core::worker::{Event, Execution, Outcome};
    use starling_macros::task;
    use starling_runtime::executor::Executor;
    use starling_runtime::store::Store;

    use super::*;
    use crate::exec::node::with_runtime;

    async fn plan_of(query: &str) -> Result<(Arc<dyn ExecutionPlan>, Arc<TaskContext>)> {
        let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(2));
        Ok((context.sql(query).await?.create_physical_plan().await?, context.task_ctx()))
    }

    static HAS_STARTED: AtomicBool = AtomicBool::new(false);

    /// Runs a join without a condition that takes hours.
    #[task(crate = starling_runtime, json = false)]
    fn counts_for_hours() -> Result<u64> {
        with_runtime(|runtime| {
            runtime.block_on(async {
                let rows = "range(3000) a, range(3000) b, range(3000) c, range(3000) d";
                let (plan, context) =
                    plan_of(&format!("SELECT count(*) FROM {rows} WHERE (a.value * b.value + c.value) % 7 = d.value"))
                        .await?;
                let plan = with_cancellation(&plan)?;
                HAS_STARTED.store(true, Ordering::Release);
                Ok::<u64, DataFusionError>(collect(plan, context).await?.len() as u64)
            })
        })?
    }

    #[test]
    fn a_join_without_a_condition_ends_when_its_task_is_cancelled() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (sender, events) = sync_channel(10);
        let on_event = move |event| sender.send(event).unwrap();
        let executor = Executor::start(1, Store::unlimited(), runtime.handle().clone(), None, on_event).unwrap();
        let parts = counts_for_hours::task().into_parts().unwrap();
        let (task, attempt) = (TaskId::new(JobId(0), 0), Attempt(1));
        let execution = Execution {
            task,
            attempt,
            kind: parts.def.kind(),
            payload: parts.payload.into(),
            inputs: Default::default(),
            part: None,
            inline_result: false,
            user_priority: 0,
        };
        executor.execute(execution).unwrap();
        let deadline = Instant::now() + Duration::from_secs(120);
        while !HAS_STARTED.load(Ordering::Acquire) {
            assert!(Instant::now() < deadline, "the query has not begun");
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(executor.cancel(task, attempt).is_none(), "it runs");
        let Event::Executed { outcome, .. } = events.recv_timeout(Duration::from_secs(120)).unwrap() else {
            panic!("expected an Executed event")
        };
        assert!(matches!(outcome, Outcome::Failed { cause: FailureCause::Cancelled, .. }), "{outcome:?}");
    }

    #[tokio::test]
    async fn a_wrapped_plan_keeps_its_display_results_and_metrics() {
        let query =
            "SELECT count(*) AS n, sum(a.value) AS total FROM range(100) a JOIN range(50) b ON a.value = b.value";
        let (plan, context) = plan_of(query).await.unwrap();
        let wrapped = with_cancellation(&plan).unwrap();
        let display = |plan: &Arc<dyn ExecutionPlan>| displayable(&**plan).indent(true).to_string();
        assert_eq!(display(&wrapped), display(&plan));
        let batches = collect(Arc::clone(&wrapped), Arc::clone(&context)).await.unwrap();
        assert_eq!(wrapped.metrics().and_then(|metrics| metrics.output_rows()), Some(1));
        let (unwrapped, context) = plan_of(query).await.unwrap();
        assert_eq!(batches, collect(unwrapped, context).await.unwrap());
    }
}
