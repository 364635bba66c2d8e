//! Computes a CTE with a volatile function once for all its uses. DataFusion copies a CTE's plan to each use.
//!
//! 1. [`CteUses`] marks the copies with an alias. They stay in the plan, where parameters can still be filled in.
//! 2. [`scan_shared`] replaces each by a scan, so that the optimizer moves no filter into it.
//! 3. [`compute_shared_ctes`] stores the rows on the workers, each time that the statement runs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{TableReference, not_impl_err};
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, SubqueryAlias, TableSource, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{DefaultPhysicalPlanner, PhysicalPlanner};
use datafusion::sql::planner::IdentNormalizer;
use datafusion::sql::sqlparser::ast::{self, VisitorMut};

use super::{has_expr, output_columns};
use crate::persist::store;
use crate::stored::StoredTable;

/// The prefix of the alias that marks the copies of a CTE. The CTE's id follows.
const MARK: &str = "__shared_cte_";

/// Counts the definitions and uses of the names of a statement's CTEs.
pub(super) struct CteUses {
    normalizer: IdentNormalizer,
    /// Without those that are `NOT MATERIALIZED`, which PostgreSQL's dialect allows.
    definitions: HashMap<String, usize>,
    uses: HashMap<String, usize>,
}

impl VisitorMut for CteUses {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<()> {
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            if cte.materialized != Some(ast::CteAsMaterialized::NotMaterialized) {
                *self.definitions.entry(self.normalizer.normalize(cte.alias.name.clone())).or_default() += 1;
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, relation: &mut ast::ObjectName) -> ControlFlow<()> {
        if let [ast::ObjectNamePart::Identifier(name)] = relation.0.as_slice() {
            *self.uses.entry(self.normalizer.normalize(name.clone())).or_default() += 1;
        }
        ControlFlow::Continue(())
    }
}

impl CteUses {
    pub(super) fn new(options: &ConfigOptions) -> CteUses {
        let normalizer = IdentNormalizer::new(options.sql_parser.enable_ident_normalization);
        CteUses { normalizer, definitions: HashMap::new(), uses: HashMap::new() }
    }

    /// Marks the copies of volatile CTEs with several uses in the statement's plan.
    pub(super) fn mark_shared(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        // Views bring the marks of other statements along. A CTE has a larger id than those that it reads.
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let reused = self.definitions.iter().filter(|(name, count)| self.uses.get(*name) > Some(*count));
        let reused: HashSet<&str> = reused.map(|(name, _)| name.as_str()).collect();
        if reused.is_empty() {
            return Ok(plan);
        }
        let mut ids = HashMap::new();
        let marked = plan.transform_up_with_subqueries(|node| match node {
            LogicalPlan::SubqueryAlias(cte) if reused.contains(cte.alias.table()) && is_volatile(&cte.input)? => {
                if !cte.input.all_out_ref_exprs().is_empty() {
                    return not_impl_err!(
                        "the CTE {} has a volatile function, refers to an outer query and is used more than once: \
                         move it to the outer query, or repeat its text if its uses may differ",
                        cte.alias
                    );
                }
                let id = ids.entry(cte.clone()).or_insert_with(|| NEXT_ID.fetch_add(1, Ordering::Relaxed));
                let mark = TableReference::bare(format!("{MARK}{id}"));
                LogicalPlanBuilder::from(cte.input).alias(mark)?.alias(cte.alias)?.build().map(Transformed::yes)
            }
            node => Ok(Transformed::no(node)),
        });
        marked.data()
    }
}

fn marked_id(node: &LogicalPlan) -> Option<u64> {
    let LogicalPlan::SubqueryAlias(alias) = node else { return None };
    alias.alias.table().strip_prefix(MARK)?.parse().ok()
}

/// True if the plan calls a volatile function outside of shared CTEs.
fn is_volatile(plan: &LogicalPlan) -> Result<bool> {
    let end = plan.apply_with_subqueries(|node| {
        Ok(match marked_id(node) {
            Some(_) => TreeNodeRecursion::Jump,
            None if has_expr(node, Expr::is_volatile_node)? => TreeNodeRecursion::Stop,
            None => TreeNodeRecursion::Continue,
        })
    })?;
    Ok(end == TreeNodeRecursion::Stop)
}

/// Replaces the node by a scan if it is a marked copy.
pub(super) fn scan_shared(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let (Some(id), LogicalPlan::SubqueryAlias(SubqueryAlias { alias, input, .. })) = (marked_id(&node), &node) else {
        return Ok(Transformed::no(node));
    };
    let table = SharedCte { id, plan: Arc::clone(input) };
    LogicalPlanBuilder::scan(alias.clone(), provider_as_source(Arc::new(table)), None)?.build().map(Transformed::yes)
}

/// Submits the shared CTEs of a plan, and returns the plan that reads their outputs; `None` if nothing is to compute.
pub(crate) async fn compute_shared_ctes(plan: &LogicalPlan, session: &dyn Session) -> Result<Option<LogicalPlan>> {
    let Some(state) = session.as_any().downcast_ref::<SessionState>() else { return Ok(None) };
    let mut ctes = BTreeMap::new();
    find_shared(plan, &mut ctes)?;
    if ctes.is_empty() || matches!(plan, LogicalPlan::Explain(_)) {
        return Ok(None);
    }
    let mut stored = BTreeMap::new();
    for (id, cte) in ctes {
        let physical = state.create_physical_plan(&read_stored(&cte, &stored)?).await?;
        let (outputs, physical) = Box::pin(store(physical, state)).await?;
        stored.insert(id, provider_as_source(Arc::new(StoredTable::new(physical.schema(), outputs, None))));
    }
    read_stored(plan, &stored).map(Some)
}

fn find_shared(plan: &LogicalPlan, ctes: &mut BTreeMap<u64, Arc<LogicalPlan>>) -> Result<TreeNodeRecursion> {
    plan.apply_with_subqueries(|node| match SharedCte::scanned_by(node) {
        Some(cte) if ctes.insert(cte.id, Arc::clone(&cte.plan)).is_none() => find_shared(&cte.plan, ctes),
        _ => Ok(TreeNodeRecursion::Continue),
    })
}

fn read_stored(plan: &LogicalPlan, stored: &BTreeMap<u64, Arc<dyn TableSource>>) -> Result<LogicalPlan> {
    let replaced = plan.clone().transform_up_with_subqueries(|mut node| {
        let source = SharedCte::scanned_by(&node).and_then(|cte| stored.get(&cte.id));
        let (Some(source), LogicalPlan::TableScan(scan)) = (source, &mut node) else {
            return Ok(Transformed::no(node));
        };
        scan.source = Arc::clone(source);
        Ok(Transformed::yes(node))
    });
    replaced.data()
}

/// A CTE that is not computed yet.
#[derive(Clone, Debug)]
struct SharedCte {
    id: u64,
    plan: Arc<LogicalPlan>,
}

impl SharedCte {
    fn scanned_by(node: &LogicalPlan) -> Option<SharedCte> {
        let LogicalPlan::TableScan(scan) = node else { return None };
        source_as_provider(&scan.source).ok()?.downcast_ref::<SharedCte>().cloned()
    }
}

#[async_trait]
impl TableProvider for SharedCte {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.plan.schema().inner())
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    /// Only `EXPLAIN` gets here, which computes nothing. It shows the CTE's plan at each use.
    async fn scan(
        &self,
        session: &dyn Session,
        projection: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Some(state) = session.as_any().downcast_ref::<SessionState>() else {
            return not_impl_err!("a shared CTE in another session than that of its statement");
        };
        let mut columns = output_columns(&self.plan);
        if let Some(projection) = projection {
            columns = projection.iter().map(|index| columns[*index].clone()).collect();
        }
        let plan = state.optimize(&LogicalPlanBuilder::from(Arc::clone(&self.plan)).project(columns)?.build()?)?;
        // The physical rules run later, on the whole plan.
        let plain = SessionStateBuilder::new_from_existing(state.clone());
        let plain = Box::new(plain.with_physical_optimizer_rules(Vec::new()).build());
        DefaultPhysicalPlanner::default().create_physical_plan(&plan, &*plain).await
    }
}
