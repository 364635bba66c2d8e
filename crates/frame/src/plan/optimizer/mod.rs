//! The query planner and physical optimizer rules for distributed execution. They keep joins correct across tasks,
//! filter rows early, and move plans to the workers.

mod duplicate_columns;
mod join_graph;
mod join_order;
mod row_filters;
mod semi_joins;

use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::sink::DataSinkExec;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::execution::context::QueryPlanner;
use datafusion::logical_expr::{JoinType, LogicalPlan};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_plan::analyze::AnalyzeExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, PartitionMode};
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::memory::LazyMemoryExec;
use datafusion::physical_plan::placeholder_row::PlaceholderRowExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::streaming::StreamingTableExec;
use datafusion::physical_plan::work_table::WorkTableExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};
use datafusion::physical_planner::{DefaultPhysicalPlanner, PhysicalPlanner};
use starling_client::Cluster;

use super::low_memory::LowMemoryConfig;
use super::single_partition::SinglePartitionExec;
use super::stages::with_local_limit;
use super::statement::Statement;
use super::width::with_present_slots;
use crate::async_methods::forward;
use crate::exec::mesh_exec::{MeshExec, MeshSession, skips_bad_rows};
use crate::exec::value_size::{BoundedCapacities, with_checked_projections};
use crate::notes::NoteScope;
use crate::read::parquet_adapter::with_row_selections;
use crate::recursion;
use crate::semantics::{
    CaseSafeProjectionPushdown, GuardedArithmetic, InexactFloatBounds, NanSafePruning, SingleWindowLimitPushdown,
    SoundOrderings, SoundTopK, compute_shared_ctes,
};
use crate::write::client_sink::with_staged_sinks;
use crate::write::exec::WriteExec;
use crate::write::existing;
use crate::write::partitioned::stringify_partition_values;
use duplicate_columns::WithBarriers;
use join_order::JoinOrder;
use row_filters::RowFilters;
pub(crate) use semi_joins::SemiJoinsFirst;

/// DataFusion's planner. For `EXPLAIN ANALYZE` it makes the stages report metrics, since an optimizer rule does not see
/// the statement.
#[derive(Debug)]
pub(crate) struct MeshPlanner;

impl MeshPlanner {
    async fn plan_statement(&self, logical: &LogicalPlan, session: &dyn Session) -> Result<Arc<dyn ExecutionPlan>> {
        let depth = recursion::plan_depth(logical)?;
        let resized = state_and_cluster(session).and_then(|(state, cluster)| with_present_slots(state, &cluster));
        let session: &dyn Session = match resized.as_deref() {
            Some(state) => state,
            None => session,
        };
        let plan = match existing::check_target(logical, session).await? {
            Some((copy, replaced)) => existing::with_replacement(
                recursion::with_statement_stack(depth, plan_within_memory(&copy, session)).await?,
                replaced,
            )?,
            None => {
                let explained = existing::strip_option_from_explain(logical)?;
                recursion::with_statement_stack(
                    depth,
                    plan_within_memory(explained.as_ref().unwrap_or(logical), session),
                )
                .await?
            }
        };
        if plan.is::<AnalyzeExec>() {
            plan.apply(|node| {
                let Some(distributed) = node.downcast_ref::<MeshExec>() else { return Ok(TreeNodeRecursion::Continue) };
                distributed.statement().enable_metrics();
                Ok(TreeNodeRecursion::Jump)
            })?;
        }
        with_staged_sinks(stringify_partition_values(plan, logical, session)?, logical)
    }
}

impl QueryPlanner for MeshPlanner {
    forward!(create_physical_plan => MeshPlanner::plan_statement);
}

/// Creates the physical plan, and replans in low-memory mode if the input is large for the workers' memory.
async fn plan_within_memory(logical: &LogicalPlan, session: &dyn Session) -> Result<Arc<dyn ExecutionPlan>> {
    let with_shared_ctes = compute_shared_ctes(logical, session).await?;
    let logical = with_shared_ctes.as_ref().unwrap_or(logical);
    let planner = DefaultPhysicalPlanner::default();
    let plan = planner.create_physical_plan(logical, session).await?;
    let Some((state, cluster)) = state_and_cluster(session) else { return Ok(plan) };
    // The plan of an `EXPLAIN` is only a string, without the scans of the explained query.
    let explained = match logical {
        LogicalPlan::Explain(explain) => Some(planner.create_physical_plan(&explain.plan, session).await?),
        _ => None,
    };
    let Some(low_memory) = LowMemoryConfig::of(explained.as_ref().unwrap_or(&plan), state, &cluster) else {
        return Ok(plan);
    };
    let (state, logical) = low_memory.session(state, logical)?;
    planner.create_physical_plan(&logical, &state).await
}

/// `None` for a session that is not Starling's, or whose client has been shut down.
fn state_and_cluster(session: &dyn Session) -> Option<(&SessionState, Cluster)> {
    let state = session.as_any().downcast_ref::<SessionState>()?;
    Some((state, session.config().get_extension::<MeshSession>()?.cluster.upgrade()?))
}

/// The optimizer rules: DataFusion's, with [`JoinOrder`], [`SplitJoins`], [`RowFilters`] and [`OntoMesh`] among them.
pub(crate) fn rules(session: MeshSession) -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    for rule in rules.iter_mut().filter(|rule| rule.name().starts_with("FilterPushdown")) {
        *rule = Arc::new(WithBarriers(Arc::clone(rule)));
    }
    for rule in rules.iter_mut().filter(|rule| rule.name() == "LimitPushPastWindows") {
        *rule = Arc::new(SingleWindowLimitPushdown(Arc::clone(rule)));
    }
    for rule in rules.iter_mut().filter(|rule| rule.name() == "ProjectionPushdown") {
        *rule = Arc::new(CaseSafeProjectionPushdown(Arc::clone(rule)));
    }
    let after = rules.iter().position(|rule| rule.name() == "join_selection").map_or(0, |index| index + 1);
    rules.insert(after, Arc::new(JoinOrder));
    rules.insert(after + 1, Arc::new(SplitJoins));
    let before = rules.iter().position(|rule| rule.name() == "EnsureRequirements").unwrap_or(rules.len());
    rules.insert(before, Arc::new(SoundOrderings));
    let after = rules.iter().position(|rule| rule.name() == "LimitAggregation").map_or(rules.len(), |index| index + 1);
    rules.insert(after, Arc::new(SoundTopK));
    rules.insert(0, Arc::new(GuardedArithmetic));
    rules.insert(0, Arc::new(InexactFloatBounds));
    rules.push(Arc::new(NanSafePruning));
    rules.push(Arc::new(BoundedCapacities));
    rules.push(Arc::new(RowFilters));
    rules.push(Arc::new(OntoMesh { session }));
    rules
}

/// Corrects `CollectLeft` joins that output unmatched left rows, which are known only after the whole right side has
/// been probed. Partitions in one process share the match bitmap, but tasks do not. So such hash joins become
/// partitioned, and other joins get their right side in one partition.
#[derive(Debug)]
struct SplitJoins;

/// True if the output depends on which left rows have no match.
fn depends_on_unmatched_left(join: JoinType) -> bool {
    matches!(join, JoinType::Left | JoinType::Full | JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark)
}

impl SplitJoins {
    fn split(plan: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
        if let Some(series) = plan.downcast_ref::<LazyMemoryExec>()
            && plan.output_ordering().is_some()
        {
            // The encoding loses the order of its rows, so the rest of the plan must not rely on it.
            let unordered = LazyMemoryExec::try_new(plan.schema(), series.generators().clone())?;
            return Ok(Transformed::yes(Arc::new(unordered)));
        }
        if let Some(join) = plan.downcast_ref::<HashJoinExec>()
            && *join.partition_mode() == PartitionMode::CollectLeft
            && depends_on_unmatched_left(*join.join_type())
        {
            if !join.null_aware {
                let partitioned = join.builder().with_partition_mode(PartitionMode::Partitioned).recompute_properties();
                return Ok(Transformed::yes(partitioned.build_exec()?));
            }
            return with_single_right(&plan, Arc::clone(join.left()), Arc::clone(join.right()));
        }
        if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>()
            && depends_on_unmatched_left(*join.join_type())
        {
            return with_single_right(&plan, Arc::clone(join.left()), Arc::clone(join.right()));
        }
        Ok(Transformed::no(plan))
    }
}

fn with_single_right(
    join: &Arc<dyn ExecutionPlan>,
    left: Arc<dyn ExecutionPlan>,
    right: Arc<dyn ExecutionPlan>,
) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    if right.is::<SinglePartitionExec>() {
        return Ok(Transformed::no(Arc::clone(join)));
    }
    let right = Arc::new(SinglePartitionExec::new(right));
    Ok(Transformed::yes(replace_children_if_necessary(Arc::clone(join), vec![left, right])?))
}

impl PhysicalOptimizerRule for SplitJoins {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_up(SplitJoins::split).data()
    }

    fn name(&self) -> &str {
        "split_joins"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Moves the plan to the cluster. The client runs the last merge of partitions itself, since it needs the rows anyway.
#[derive(Debug)]
struct OntoMesh {
    session: MeshSession,
}

impl OntoMesh {
    fn distribute(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        options: &ConfigOptions,
        statement: &Arc<Statement>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        match WriteExec::try_new(&plan, &self.session, options, statement) {
            Ok(Some(distributed)) => return Ok(Arc::new(distributed)),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!("the client writes the files: {}", summarize_error(&error));
                tracing::debug!(%error, "the plan of a write cannot be sent to workers");
            }
        }
        if runs_in_client(&plan) {
            let gathers = plan.is::<SortPreservingMergeExec>() || plan.is::<CoalescePartitionsExec>();
            let rows = plan.fetch().filter(|_| gathers);
            // The first child of a node with subqueries needs their results, so it runs last.
            let mut children = plan.children();
            children.rotate_left(1);
            let distributed =
                children.into_iter().map(|child| self.distribute(with_local_limit(child, rows), options, statement));
            let mut distributed = distributed.collect::<Result<Vec<_>>>()?;
            distributed.rotate_right(1);
            return replace_children_if_necessary(Arc::clone(&plan), distributed);
        }
        if !needs_workers(&plan) {
            return with_checked_projections(plan);
        }
        match MeshExec::try_new(&plan, &self.session, options, statement) {
            Ok(distributed) => Ok(Arc::new(distributed)),
            Err(error) => {
                tracing::warn!("the query runs in the client: {}", summarize_error(&error));
                if skips_bad_rows(&plan) {
                    NoteScope::current().watch_client_plan(&plan);
                }
                tracing::debug!(%error, "the plan of a query cannot be sent to workers");
                with_checked_projections(with_row_selections(plan)?)
            }
        }
    }
}

/// True if this node runs in the client, with its input on the cluster. Scalar subqueries run before the main plan,
/// which is sent with their results.
fn runs_in_client(plan: &Arc<dyn ExecutionPlan>) -> bool {
    if plan.is::<DataSinkExec>() || plan.is::<ScalarSubqueryExec>() {
        return true;
    }
    if plan.is::<SortPreservingMergeExec>() || plan.is::<CoalescePartitionsExec>() {
        return plan.children().iter().any(|child| child.output_partitioning().partition_count() > 1);
    }
    let is_limit_or_projection = plan.is::<GlobalLimitExec>() || plan.is::<ProjectionExec>();
    is_limit_or_projection
        && plan.output_partitioning().partition_count() == 1
        && plan.children().into_iter().all(runs_in_client)
}

/// True if the plan reads a table, files or a table function. Workers are not needed for constants, for the work table
/// of a recursive query, or for client-side streams such as `information_schema`.
fn needs_workers(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let children = plan.children();
    if children.is_empty() {
        let is_constant = plan.is::<EmptyExec>() || plan.is::<PlaceholderRowExec>();
        return !is_constant && !plan.is::<StreamingTableExec>() && !plan.is::<WorkTableExec>();
    }
    plan.is::<DataSourceExec>() || children.into_iter().any(needs_workers)
}

/// Summarizes in one line why workers cannot run a plan. DataFusion's errors may contain the whole plan.
fn summarize_error(error: &DataFusionError) -> String {
    const CHARS_MAX: usize = 200;
    let text = match error {
        DataFusionError::Context(message, _) | DataFusionError::NotImplemented(message) => message.clone(),
        error => error.strip_backtrace(),
    };
    text.lines().next().unwrap_or_default().chars().take(CHARS_MAX).collect()
}

impl PhysicalOptimizerRule for OntoMesh {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        self.distribute(plan, options, &Arc::default())
    }

    fn name(&self) -> &str {
        "onto_mesh"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::{SessionConfig, SessionContext};

    use super::*;
    use crate::codec::encode;
    use crate::plan::stages::split_into_stages;

    const RECURSIVE: &str =
        "WITH RECURSIVE r AS (SELECT 1 AS n UNION ALL SELECT n + 1 FROM r WHERE n < 9) SELECT sum(n) FROM r";

    /// DataFusion's own plan of a query, with a table `t`.
    async fn plan(query: &str) -> Arc<dyn ExecutionPlan> {
        let context = SessionContext::new_with_config(SessionConfig::new().with_information_schema(true));
        context.sql("CREATE TABLE t AS SELECT 1 AS n").await.unwrap();
        context.sql(query).await.unwrap().create_physical_plan().await.unwrap()
    }

    #[tokio::test]
    async fn only_statements_that_read_tables_need_workers() {
        for query in ["SELECT 1", "SHOW TABLES", "SHOW ALL", RECURSIVE] {
            assert!(!needs_workers(&plan(query).await), "{query}");
        }
        for query in ["SELECT n FROM t", "SELECT table_name, n FROM information_schema.tables, t"] {
            assert!(needs_workers(&plan(query).await), "{query}");
        }
    }

    #[tokio::test]
    async fn the_reason_for_a_query_in_the_client_is_one_line_without_the_plan() {
        let error = encode(&plan("SHOW TABLES").await).unwrap_err();
        assert_eq!(summarize_error(&error), "workers cannot run StreamingTableExec");
        let error = split_into_stages(&plan(RECURSIVE).await, |_| Ok(0)).unwrap_err();
        assert_eq!(summarize_error(&error), "workers cannot run recursive queries");
        let error = DataFusionError::Internal(format!("Plan: {}", "x".repeat(1_000)));
        assert_eq!(summarize_error(&error).chars().count(), 200);
    }
}
