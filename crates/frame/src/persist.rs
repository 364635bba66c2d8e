//! Persisted frames, which are computed once and cached on the workers.

use std::sync::Arc;

use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, collect, execute_stream_partitioned};
use datafusion::prelude::{DataFrame, SessionContext};
use futures::TryStreamExt;
use starling_runtime::parts::Parts;
use starling_runtime::task::Future;

use crate::exec::mesh_exec::{MeshExec, MeshSession};
use crate::exec::stored::StoredTable;
use crate::notes::NoteScope;
use crate::plan::labels::QueryTitle;
use starling_frame_common::FrameError;
use starling_frame_common::batches::Batches;

/// Keeps the rows of a frame in the cluster.
pub trait Persist {
    /// Computes the frame and registers it as the table `name` of the session, in place of an earlier one. Returns a
    /// frame of the table, without waiting for the computation.
    ///
    /// The partitions stay in the workers' memory, or on their disks when memory is short. Partitions of a lost worker
    /// are computed again. All are released when the table is deregistered and no frame uses it. A table in the
    /// client's own session keeps the client alive until it is deregistered or the cluster is shut down.
    ///
    /// ```no_run
    /// # use starling_frame::{Frames, FrameError, Persist};
    /// # async fn run(frames: Frames) -> Result<(), FrameError> {
    /// let big = frames.sql("SELECT * FROM posts WHERE score > 10").await?.persist("popular").await?;
    /// let tags = frames.sql("SELECT tags, count(*) FROM popular GROUP BY tags").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`FrameError::Query`] if the frame cannot be planned, or its session has no cluster.
    fn persist(self, name: &str) -> impl std::future::Future<Output = Result<DataFrame, FrameError>> + Send;
}

impl Persist for DataFrame {
    async fn persist(self, name: &str) -> Result<DataFrame, FrameError> {
        let (state, plan) = self.into_parts();
        let plan = state.create_physical_plan(&plan).await?;
        let (outputs, plan) = compute_and_store(plan, &state).await?;
        let table = StoredTable::new(plan.schema(), outputs, plan.output_ordering().cloned());
        // Reject duplicate column names before the old table is deregistered.
        DFSchema::try_from(plan.schema())?;
        let context = SessionContext::new_with_state(state);
        context.deregister_table(name)?;
        context.register_table(name, Arc::new(table))?;
        Ok(context.table(name).await?)
    }
}

pub(crate) fn no_cluster_error() -> DataFusionError {
    DataFusionError::Plan("the frame's session has no cluster".to_owned())
}

/// Runs the plan's scalar subqueries, and returns the plan below them, which refers to their results.
pub(crate) async fn run_subqueries(
    plan: Arc<dyn ExecutionPlan>,
    state: &SessionState,
) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(subqueries) = plan.downcast_ref::<ScalarSubqueryExec>() else { return Ok(plan) };
    let empty = Arc::new(EmptyExec::new(plan.schema()));
    let run = ScalarSubqueryExec::new(empty, subqueries.subqueries().to_vec(), subqueries.results().clone());
    collect(Arc::new(run), state.task_ctx()).await?;
    Ok(Arc::clone(subqueries.input()))
}

/// Runs a plan, and keeps the outputs on the workers.
pub(crate) async fn compute_and_store(
    plan: Arc<dyn ExecutionPlan>,
    state: &SessionState,
) -> Result<(Vec<Future<Parts>>, Arc<dyn ExecutionPlan>)> {
    let session = state.config().get_extension::<MeshSession>().ok_or_else(no_cluster_error)?;
    let plan = run_subqueries(plan, state).await?;
    // Reuse the plan's statement, which may hold stage outputs that the subqueries have computed.
    let mut statement = Arc::default();
    let original_plan = plan.transform_down(|node| {
        Ok(match node.downcast_ref::<MeshExec>() {
            Some(distributed) => {
                statement = Arc::clone(distributed.statement());
                Transformed::yes(Arc::clone(distributed.original_plan()))
            }
            None => Transformed::no(node),
        })
    });
    let original_plan = original_plan.data()?;
    if let Ok(distributed) = MeshExec::try_new(&original_plan, &session, state.config_options(), &statement) {
        let query = state.config().get_extension::<QueryTitle>();
        let (outputs, skipped_rows) = distributed.start(state.config_options(), query).await?;
        if NoteScope::current().is_collecting() {
            skipped_rows.await?;
        }
        return Ok((outputs, original_plan));
    }
    let cluster = session.cluster.upgrade().ok_or_else(no_cluster_error)?;
    let mut outputs = Vec::new();
    for partition in execute_stream_partitioned(Arc::clone(&original_plan), state.task_ctx())? {
        let batches = Batches::new(partition.try_collect().await?);
        let output = cluster.scatter(Parts::live([batches])).await;
        outputs.push(output.map_err(|error| DataFusionError::External(Box::new(error)))?);
    }
    Ok((outputs, original_plan))
}
