//! Writes a shuffled join as the files of Dask's partitions, with one exchange.
//!
//! The inputs are partitioned as Dask's shuffle partitions them, so a task has all rows of its files. It joins them,
//! sorts them into pandas' order, and streams them into the files. The query is therefore planned for one partition,
//! over placeholders, which are then replaced by the partitioned inputs.
//!
//! ```text
//!  left input  -> by partition --\
//!  right input -> by partition ----> join -> number the rows -> sort -> files
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{DFSchema, ScalarValue, SplitPoint, not_impl_err, plan_datafusion_err};
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, TableType};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{
    EquivalenceProperties, LexOrdering, Partitioning, PhysicalExpr, PhysicalSortExpr, RangePartitioning,
};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use serde::Deserialize;

use super::partition_files::{PartitionFiles, PartitionFilesExec};
use super::request::with_wrapping_integers;
use crate::Frames;
use crate::async_methods::forward;
use crate::exec::exchange::{ExchangeRead, ExchangeSourceExec};
use crate::exec::failure::from_client_error;
use crate::exec::mesh_exec::{MeshExec, MeshSession, expect_large_inputs};
use crate::persist::{no_cluster_error, run_subqueries};
use crate::plan::low_memory::build_side::can_swap;
use crate::plan::low_memory::{PARTITIONS_MAX, bytes_read};
use crate::plan::statement::Statement;
use crate::read::tables::with_temporary_tables;
use crate::semantics::OpaqueExec;
use crate::sql::plan_text_in;

type Plan = Arc<dyn ExecutionPlan>;

/// What a write has besides its query, which reads only `inputs`, and combines only rows of the same partition.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct JoinWrite {
    /// By the name of their table in the query.
    inputs: BTreeMap<String, JoinInput>,
    files: PartitionFiles,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct JoinInput {
    sql: String,
    /// An expression over its columns: the number of each row's partition.
    partition: String,
}

impl JoinWrite {
    /// Plans the write of the query `sql`. `state` has the tables that the inputs read.
    pub(super) async fn plan(&self, frames: &Frames, state: &SessionState, sql: &str) -> Result<Plan> {
        let tasks = self.files.count.min((PARTITIONS_MAX as u32).max(frames.cluster().nthreads())).max(1);
        let (mut inputs, mut tables) = (Vec::new(), Vec::new());
        for (number, (name, input)) in (0..).zip(&self.inputs) {
            let (state, plan) = plan_query(frames, state, &input.sql, |_| ()).await?;
            expect_large_inputs(&plan, frames.cluster())?;
            let plan = without_stages(run_subqueries(plan, &state).await?)?;
            tables.push((
                name.clone(),
                Arc::new(Placeholder { number, schema: plan.schema() }) as Arc<dyn TableProvider>,
            ));
            let partitioning = self.partitioning(&state, &input.partition, &plan.schema(), tasks)?;
            // A sort does nothing if its input seems to be sorted.
            inputs.push(Arc::new(OpaqueExec::new(Arc::new(RepartitionExec::try_new(plan, partitioning)?))) as Plan);
        }
        let mut state = Box::new(state.clone());
        with_temporary_tables(&mut state, tables).await?;
        let (_, plan) = plan_query(frames, &state, sql, |state| {
            let options = state.config_mut().options_mut();
            options.execution.target_partitions = 1;
            options.optimizer.enable_join_dynamic_filter_pushdown = false;
        })
        .await?;
        let plan = without_stages(plan)?.transform_up(|node| with_partitions(node, &inputs, tasks as usize)).data()?;
        Ok(Arc::new(PartitionFilesExec::new(plan, self.files.clone(), tasks)))
    }

    /// Sends each row to the task that writes its partition.
    fn partitioning(&self, state: &SessionState, key: &str, schema: &SchemaRef, tasks: u32) -> Result<Partitioning> {
        let schema = Arc::new(DFSchema::try_from(Arc::clone(schema))?);
        // Some functions, such as `arrow_cast`, cannot run until they are simplified.
        let simplifier = ExprSimplifier::new(SimplifyContext::builder().with_schema(Arc::clone(&schema)).build());
        let key = simplifier.simplify(simplifier.coerce(state.create_logical_expr(key, &schema)?, &schema)?)?;
        let key = PhysicalSortExpr::new_default(state.create_physical_expr(key, &schema)?);
        let starts = (1..tasks).map(|task| self.files.partitions_of(task, tasks).start);
        let points = starts.map(|start| SplitPoint::new(vec![ScalarValue::from(start)])).collect();
        Ok(Partitioning::Range(RangePartitioning::try_new(LexOrdering::from([key]), points)?))
    }
}

/// Runs the plan of a write, and waits until all files are complete.
pub(super) async fn run_join_write(frames: &Frames, state: &SessionState, plan: Plan) -> Result<()> {
    let session = state.config().get_extension::<MeshSession>().ok_or_else(no_cluster_error)?;
    // Compressed files can hide the size of their rows, and this join must wait for all stages in any case.
    let statement = Arc::new(Statement::default());
    statement.expects_large_inputs.store(frames.cluster().memory_per_thread().is_some(), Ordering::Relaxed);
    let stages = MeshExec::try_new(&plan, &session, state.config_options(), &statement)?;
    let (outputs, _) = stages.start(state.config_options(), None).await?;
    // The outputs have no rows. Unlike waiting for each, this also waits for tasks that are repeated after their end.
    Box::pin(frames.cluster().gather(&outputs)).await.map(drop).map_err(from_client_error)
}

async fn plan_query(
    frames: &Frames,
    state: &SessionState,
    sql: &str,
    configure: impl FnOnce(&mut SessionState),
) -> Result<(Box<SessionState>, Plan)> {
    let frame = Box::pin(plan_text_in(frames, Box::new(state.clone()), sql, None)).await?;
    let (state, logical) = with_wrapping_integers(frame).into_parts();
    let mut state = Box::new(state);
    configure(&mut state);
    let plan = Box::pin(state.create_physical_plan(&logical)).await?;
    Ok((state, plan))
}

/// The plan as it was before it was cut into stages.
fn without_stages(plan: Plan) -> Result<Plan> {
    let plan = plan.transform_down(|node| {
        let original = node.downcast_ref::<MeshExec>().map(|stages| Arc::clone(stages.original_plan()));
        Ok(original.map_or_else(|| Transformed::no(node), Transformed::yes))
    });
    plan.data()
}

/// Makes an operator that was planned for one partition run on each of `count`. Its inputs already do.
fn with_partitions(node: Plan, inputs: &[Plan], count: usize) -> Result<Transformed<Plan>> {
    let node: Plan = if let Some(placeholder) = node.downcast_ref::<ExchangeSourceExec>() {
        let input = inputs.get(placeholder.exchange as usize);
        Arc::clone(input.ok_or_else(|| plan_datafusion_err!("the write has too few inputs"))?)
    } else if let Some(join) = node.downcast_ref::<HashJoinExec>() {
        if bytes_read(join.left()) > bytes_read(join.right()) && can_swap(join) {
            join.swap_inputs(PartitionMode::Partitioned)?
        } else {
            join.builder().with_partition_mode(PartitionMode::Partitioned).recompute_properties().build_exec()?
        }
    } else if let Some(sort) = node.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_none()) {
        Arc::new(SortExec::new(sort.expr().clone(), Arc::clone(sort.input())).with_preserve_partitioning(true))
    } else if node.is::<EmptyExec>() {
        Arc::new(EmptyExec::new(node.schema()).with_partitions(count))
    } else {
        node
    };
    if node.output_partitioning().partition_count() != count || node.fetch().is_some() {
        return not_impl_err!("{} cannot run on each partition of a join", node.name());
    }
    Ok(Transformed::yes(node))
}

/// A table that stands for one partition of an input.
#[derive(Debug)]
struct Placeholder {
    number: u32,
    schema: SchemaRef,
}

impl Placeholder {
    async fn plan_read(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Plan> {
        let (unordered, single) = (EquivalenceProperties::new(self.schema()), Partitioning::UnknownPartitioning(1));
        let leaf = Arc::new(ExchangeSourceExec::new(self.number, 1, ExchangeRead::Part, unordered, single));
        let Some(columns) = projection else { return Ok(leaf) };
        let columns = columns.iter().map(|index| {
            let name = self.schema.field(*index).name();
            ProjectionExpr { expr: Arc::new(Column::new(name, *index)) as Arc<dyn PhysicalExpr>, alias: name.clone() }
        });
        Ok(Arc::new(ProjectionExec::try_new(columns.collect::<Vec<_>>(), leaf)?))
    }
}

impl TableProvider for Placeholder {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    forward!(scan => Placeholder::plan_read);
}
