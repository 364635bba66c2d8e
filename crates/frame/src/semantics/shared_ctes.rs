//! Materializes a volatile CTE once for all its references. DataFusion inlines a CTE at each reference.
//!
//! 1. [`mark_uses`] marks the uses in the statement, and [`SharedUses`] their copies in the plan, with an alias. They
//!    stay there while parameters can still be filled in.
//! 2. [`scan_shared`] replaces each by a scan, so that the optimizer moves no filter into it.
//! 3. [`compute_shared_ctes`] stores the rows on the workers, each time that the statement runs.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::cte_worktable::CteWorkTable;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{TableReference, not_impl_err};
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, SubqueryAlias, TableSource, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_planner::{DefaultPhysicalPlanner, PhysicalPlanner};
use datafusion::sql::parser::Statement;
use datafusion::sql::planner::IdentNormalizer;
use datafusion::sql::sqlparser::ast::{self, TableFactor};

use super::{has_expr, output_columns};
use crate::async_methods::forward;
use crate::exec::stored::StoredTable;
use crate::persist::compute_and_store;
use crate::sql::syntax_tree::{Rewriter, visit};

/// The prefix of the table hint and the alias that mark the uses of a CTE. The CTE's id follows.
const MARKER_PREFIX: &str = "__shared_cte_";

/// Adds a table hint to each use of a CTE that is read more than once.
pub(super) fn mark_uses(statement: &mut Statement, options: &ConfigOptions) -> Result<()> {
    // Ids are process-wide, because views carry marks from other statements. A CTE's id exceeds those of its inputs.
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    let normalizer = IdentNormalizer::new(options.sql_parser.enable_ident_normalization);
    let mut uses = CteUses { normalizer, scopes: Vec::new(), reads: Vec::new(), ids: Vec::new() };
    visit(statement, &mut uses)?;
    uses.ids = uses.reads.drain(..).map(|reads| (reads > 1).then(|| NEXT_ID.fetch_add(1, Ordering::Relaxed))).collect();
    if uses.ids.iter().any(Option::is_some) { visit(statement, &mut uses) } else { Ok(()) }
}

/// Resolves the names of CTEs. The first walk counts their uses, and the second marks them.
struct CteUses {
    normalizer: IdentNormalizer,
    /// The current query and its enclosing queries.
    scopes: Vec<CteScope>,
    /// How often each CTE is read, in the order in which their definitions end.
    reads: Vec<usize>,
    /// In the same order, the ids of those that are read more than once. Empty in the first walk.
    ids: Vec<Option<u64>>,
}

struct CteScope {
    /// The names of the query's CTEs that are not fully visited yet, in reverse order. They are visited before its
    /// other subqueries. `None` for a CTE that is `NOT MATERIALIZED`, which PostgreSQL's dialect allows.
    pending: Vec<Option<String>>,
    /// The visited CTEs, with their indices in `reads`.
    defined: HashMap<String, usize>,
    is_recursive: bool,
}

impl Rewriter for CteUses {
    fn enter_query(&mut self, query: &mut ast::Query) -> Result<()> {
        let pending = query.with.iter().flat_map(|with| &with.cte_tables).rev().map(|cte| {
            let may_share = cte.materialized != Some(ast::CteAsMaterialized::NotMaterialized);
            may_share.then(|| self.normalizer.normalize(cte.alias.name.clone()))
        });
        let is_recursive = query.with.as_ref().is_some_and(|with| with.recursive);
        self.scopes.push(CteScope { pending: pending.collect(), defined: HashMap::new(), is_recursive });
        Ok(())
    }

    fn leave_query(&mut self, _: &mut ast::Query) -> Result<()> {
        self.scopes.pop();
        if let Some(outer) = self.scopes.last_mut()
            && let Some(name) = outer.pending.pop().flatten()
        {
            outer.defined.insert(name, self.reads.len());
            self.reads.push(0);
        }
        Ok(())
    }

    fn enter_table(&mut self, table: &mut TableFactor) -> Result<()> {
        let TableFactor::Table { name, args: None, with_hints, .. } = table else { return Ok(()) };
        let [ast::ObjectNamePart::Identifier(name)] = name.0.as_slice() else { return Ok(()) };
        let name = self.normalizer.normalize(name.clone());
        let mut is_in_recursion = false;
        for scope in self.scopes.iter().rev() {
            is_in_recursion |= scope.is_recursive && !scope.pending.is_empty();
            if let Some(&index) = scope.defined.get(&name) {
                // Each iteration of a recursive CTE reads its tables again.
                self.reads[index] += if is_in_recursion { 2 } else { 1 };
                if let Some(Some(id)) = self.ids.get(index) {
                    with_hints.push(ast::Expr::value(ast::Value::Placeholder(format!("{MARKER_PREFIX}{id}"))));
                }
                break;
            }
        }
        Ok(())
    }
}

/// Plans the marked uses. Only those of a volatile CTE keep their mark.
#[derive(Debug)]
pub(super) struct SharedUses;

impl RelationPlanner for SharedUses {
    fn plan_relation(
        &self,
        mut relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let Some((mark, alias)) = take_mark(&mut relation) else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let plan = match context.plan(relation)? {
            LogicalPlan::SubqueryAlias(cte) if is_volatile(&cte.input)? => {
                if reads_outer_rows(&cte.input)? {
                    return not_impl_err!(
                        "the CTE {} has a volatile function, refers to an outer query and is used more than once: \
                         move it to the outer query, or repeat its text if its uses may differ",
                        cte.alias
                    );
                }
                LogicalPlanBuilder::from(cte.input).alias(TableReference::bare(mark))?.alias(cte.alias)?.build()?
            }
            plan => plan,
        };
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

/// Takes the mark and the alias from a marked use.
fn take_mark(relation: &mut TableFactor) -> Option<(String, Option<ast::TableAlias>)> {
    let TableFactor::Table { with_hints, alias, .. } = relation else { return None };
    let mark = with_hints
        .pop_if(|hint| matches!(hint, ast::Expr::Value(value) if value.to_string().starts_with(MARKER_PREFIX)))?;
    Some((mark.to_string(), alias.take()))
}

/// True if the plan reads a column of an enclosing query, or the work table of an enclosing recursive CTE.
fn reads_outer_rows(plan: &LogicalPlan) -> Result<bool> {
    let traversal = plan.apply(|node| {
        let is_outer = match node {
            LogicalPlan::Subquery(_) | LogicalPlan::RecursiveQuery(_) => return Ok(TreeNodeRecursion::Jump),
            LogicalPlan::TableScan(scan) => {
                source_as_provider(&scan.source).is_ok_and(|table| table.downcast_ref::<CteWorkTable>().is_some())
            }
            node => node.contains_outer_reference(),
        };
        Ok(if is_outer { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(traversal == TreeNodeRecursion::Stop)
}

fn marked_id(node: &LogicalPlan) -> Option<u64> {
    let LogicalPlan::SubqueryAlias(alias) = node else { return None };
    alias.alias.table().strip_prefix(MARKER_PREFIX)?.parse().ok()
}

/// True if the plan calls a volatile function outside of shared CTEs.
fn is_volatile(plan: &LogicalPlan) -> Result<bool> {
    let traversal = plan.apply_with_subqueries(|node| {
        Ok(match marked_id(node) {
            Some(_) => TreeNodeRecursion::Jump,
            None if has_expr(node, Expr::is_volatile_node)? => TreeNodeRecursion::Stop,
            None => TreeNodeRecursion::Continue,
        })
    })?;
    Ok(traversal == TreeNodeRecursion::Stop)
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
    let mut materialized = BTreeMap::new();
    for (id, cte) in ctes {
        let physical = state.create_physical_plan(&scan_materialized(&cte, &materialized)?).await?;
        let (outputs, physical) = Box::pin(compute_and_store(physical, state)).await?;
        materialized.insert(id, provider_as_source(Arc::new(StoredTable::new(physical.schema(), outputs, None))));
    }
    scan_materialized(plan, &materialized).map(Some)
}

fn find_shared(plan: &LogicalPlan, ctes: &mut BTreeMap<u64, Arc<LogicalPlan>>) -> Result<TreeNodeRecursion> {
    plan.apply_with_subqueries(|node| match SharedCte::scanned_by(node) {
        Some(cte) if ctes.insert(cte.id, Arc::clone(&cte.plan)).is_none() => find_shared(&cte.plan, ctes),
        _ => Ok(TreeNodeRecursion::Continue),
    })
}

fn scan_materialized(plan: &LogicalPlan, materialized: &BTreeMap<u64, Arc<dyn TableSource>>) -> Result<LogicalPlan> {
    let replaced = plan.clone().transform_up_with_subqueries(|mut node| {
        let source = SharedCte::scanned_by(&node).and_then(|cte| materialized.get(&cte.id));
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

    /// Only reached by `EXPLAIN`, which materializes nothing. Shows the CTE's plan at each use.
    async fn plan_read(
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
        let without_rules = SessionStateBuilder::new_from_existing(state.clone());
        let without_rules = Box::new(without_rules.with_physical_optimizer_rules(Vec::new()).build());
        DefaultPhysicalPlanner::default().create_physical_plan(&plan, &*without_rules).await
    }
}

impl TableProvider for SharedCte {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.plan.schema().inner())
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    forward!(scan => SharedCte::plan_read);
}
