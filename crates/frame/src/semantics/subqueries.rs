//! Three-valued logic for `IN`, `ANY` and `ALL` with a subquery.
//!
//! DataFusion's mark join reports only whether a row has a match. That suffices where NULL and false both drop the row.
//! Elsewhere this rule plans the joins itself:
//!
//! ```text
//!  x op ANY (S)   true   if `x op y` for a row y of S
//!                 NULL   otherwise, if S has a NULL, or if x is NULL and S has a row
//!                 false  otherwise
//! ```
//!
//! `IN` is `= ANY`, and `ALL` is the negation of `ANY` with the opposite operator. The same joins answer these and
//! `EXISTS` in select lists and in the arguments of aggregates, where DataFusion has no plan for them.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{Column, ScalarValue, not_impl_datafusion_err, not_impl_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::functions_aggregate::expr_fn::bool_or;
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison, SetQuantifier};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Expr, ExprSchemable, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, binary_expr, col, lit,
};
use datafusion::optimizer::decorrelate::PullUpCorrelatedExpr;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};

use super::null_context::NullContext;
use super::single_row::{AggregateRow, selects_aggregate};
use super::{has_expr, output_columns, rewrite_bottom_up};
use crate::recursion;

/// The alias of a rewritten subquery's output column.
const ITEM: &str = "__item";

/// The first rule of each pass of the optimizer, so that it also sees the conditions of joins that have become filters.
#[derive(Debug)]
pub(super) struct ThreeValuedSubqueries;

impl OptimizerRule for ThreeValuedSubqueries {
    fn name(&self) -> &str {
        "three_valued_subqueries"
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        rewrite_bottom_up(plan, |node| rewrite_node(node, config.alias_generator()))
    }
}

fn rewrite_node(node: LogicalPlan, aliases: &AliasGenerator) -> Result<Transformed<LogicalPlan>> {
    let (input, null_context) = match &node {
        LogicalPlan::Filter(filter) => (&filter.input, NullContext::Conjunct),
        LogicalPlan::Projection(projection) => (&projection.input, NullContext::Value),
        LogicalPlan::Aggregate(aggregate) => (&aggregate.input, NullContext::Value),
        LogicalPlan::Window(window) => (&window.input, NullContext::Value),
        LogicalPlan::Join(join)
            if join.join_type == JoinType::Inner && has_expr(&node, |expr| matches!(expr, Expr::SetComparison(_)))? =>
        {
            // DataFusion's own rule for `ANY` and `ALL` comes before this condition can become a filter.
            let mut join = join.clone();
            let Some(condition) = join.filter.take() else { return Ok(Transformed::no(node)) };
            let filter = LogicalPlanBuilder::from(LogicalPlan::Join(join)).filter(condition)?.build()?;
            return rewrite_node(filter, aliases);
        }
        _ => return Ok(Transformed::no(node)),
    };
    if !has_expr(&node, |expr| matches!(expr, Expr::InSubquery(_) | Expr::SetComparison(_) | Expr::Exists(_)))? {
        return Ok(Transformed::no(node));
    }
    let mut joins = SubqueryJoins { input: Arc::clone(input), aliases };
    let (columns, names) = (output_columns(&node), NamePreserver::new(&node));
    let mut rewrite_named = |expr: Expr| {
        let name = names.save(&expr);
        Ok(joins.rewrite(expr, null_context)?.update_data(|expr| name.restore(expr)))
    };
    let rewritten = node.map_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(&mut rewrite_named),
        expr => rewrite_named(expr),
    })?;
    if !rewritten.transformed {
        return Ok(rewritten);
    }
    let node = rewritten.data.map_children(|_| Ok(Transformed::yes(LogicalPlan::clone(&joins.input))))?.data;
    LogicalPlanBuilder::from(node.recompute_schema()?).project(columns)?.build().map(Transformed::yes)
}

/// The input of a node, with the joins that its subqueries have needed so far.
struct SubqueryJoins<'a> {
    input: Arc<LogicalPlan>,
    aliases: &'a AliasGenerator,
}

impl SubqueryJoins<'_> {
    fn rewrite(&mut self, expr: Expr, null_context: NullContext) -> Result<Transformed<Expr>> {
        if matches!(&expr, Expr::Not(inner) if is_planned_correctly(inner, true, null_context)) {
            return Ok(Transformed::no(expr));
        }
        let operand_context = null_context.for_operands(&expr);
        let is_null_observable = null_context == NullContext::Value;
        expr.map_children(|child| recursion::grow_stack(|| self.rewrite(child, operand_context)))?.transform_data(
            |expr| {
                let (value, is_negated) = match expr {
                    expr if is_planned_correctly(&expr, false, null_context) => return Ok(Transformed::no(expr)),
                    Expr::Exists(Exists { subquery, negated }) => (self.exists(&subquery)?, negated),
                    Expr::InSubquery(InSubquery { expr, subquery, negated }) => {
                        (self.any(*expr, Operator::Eq, subquery, is_null_observable || negated)?, negated)
                    }
                    Expr::SetComparison(SetComparison { expr, subquery, op, quantifier }) => match quantifier {
                        SetQuantifier::Any => (self.any(*expr, op, subquery, is_null_observable)?, false),
                        SetQuantifier::All => {
                            let opposite =
                                op.negate().ok_or_else(|| not_impl_datafusion_err!("{op} ALL with a subquery"))?;
                            (self.any(*expr, opposite, subquery, true)?, true)
                        }
                    },
                    expr => return Ok(Transformed::no(expr)),
                };
                Ok(Transformed::yes(if is_negated { !value } else { value }))
            },
        )
    }

    fn exists(&mut self, subquery: &Subquery) -> Result<Expr> {
        match AggregateRow::of(&subquery.subquery)? {
            Some(row) => Ok(row.exists),
            None => self.mark(&DecorrelatedSubquery::new(subquery, true)?, |_| None),
        }
    }

    /// Unless `is_null_observable` is set, the result may be false instead of NULL.
    fn any(&mut self, value: Expr, op: Operator, subquery: Subquery, is_null_observable: bool) -> Result<Expr> {
        if let Some(row) = AggregateRow::of(&subquery.subquery)?
            && let [item] = row.values.as_slice()
        {
            return Ok(row.exists.and(binary_expr(value, op, item.clone())));
        }
        if value.contains_outer() {
            return not_impl_err!(
                "a column of the outer query before IN, ANY or ALL in a subquery: write it as a join"
            );
        }
        let value = self.compute_once(value)?;
        let rows = DecorrelatedSubquery::new(&subquery, false)?;
        let has_match = self.mark(&rows, |item| Some(binary_expr(value.clone(), op, item)))?;
        if !(is_null_observable && (value.nullable(self.input.schema())? || rows.item.nullable(rows.plan.schema())?)) {
            return Ok(has_match);
        }
        let (has_null, has_row) = if rows.correlation.is_empty() {
            let name = self.aliases.next("__has_null");
            let summary = [bool_or(rows.item.is_null()).alias(&name)];
            let summary = LogicalPlanBuilder::from(rows.plan).aggregate(Vec::<Expr>::new(), summary)?.build()?;
            self.input = Arc::new(LogicalPlanBuilder::from(Arc::clone(&self.input)).cross_join(summary)?.build()?);
            (col(&name).is_true(), col(&name).is_not_null())
        } else {
            (self.mark(&rows, |item| Some(item.is_null()))?, self.mark(&rows, |_| None)?)
        };
        Ok(has_match.or(has_null.or(value.is_null().and(has_row)).and(lit(ScalarValue::Boolean(None)))))
    }

    /// Adds a column for a value that must not be repeated, or cannot stand in the condition of a join.
    fn compute_once(&mut self, value: Expr) -> Result<Expr> {
        if !(value.is_volatile() || value.contains_scalar_subquery()) {
            return Ok(value);
        }
        let name = self.aliases.next("__operand");
        let columns = output_columns(&self.input).into_iter().chain([value.alias(&name)]);
        self.input = Arc::new(LogicalPlanBuilder::from(Arc::clone(&self.input)).project(columns)?.build()?);
        Ok(col(name))
    }

    /// Adds a mark column that is true if the subquery has a row whose item satisfies the condition.
    fn mark(&mut self, rows: &DecorrelatedSubquery, condition: impl FnOnce(Expr) -> Option<Expr>) -> Result<Expr> {
        let alias = self.aliases.next("__correlated_sq");
        let mut right = LogicalPlanBuilder::from(Arc::clone(&rows.plan)).alias(alias.as_str())?;
        let requalify = |expr: &Expr| {
            let requalified = expr.clone().transform_up(|part| match &part {
                Expr::Column(column) if rows.inner_columns.contains(column) => {
                    let schema = rows.plan.schema();
                    let index = schema.maybe_index_of_column(column);
                    let index = index.or_else(|| schema.index_of_column_by_name(None, &column.name));
                    let index = index.ok_or_else(unsupported_correlation)?;
                    Ok(Transformed::yes(Expr::from(right.schema().qualified_field(index))))
                }
                _ => Ok(Transformed::no(part)),
            });
            requalified.data()
        };
        let correlation = rows.correlation.iter().map(requalify).collect::<Result<Vec<_>>>()?;
        let filter = conjunction(condition(requalify(&rows.item)?).into_iter().chain(correlation));
        if filter.is_none() {
            right = right.limit(0, Some(1))?;
        }
        let left = LogicalPlanBuilder::from(Arc::clone(&self.input));
        let joined = left.join_on(right.build()?, JoinType::LeftMark, [filter.unwrap_or(lit(true))])?;
        self.input = Arc::new(joined.build()?);
        Ok(Expr::Column(Column::new(Some(alias), "mark")))
    }
}

/// True for a subquery that is left to DataFusion.
fn is_planned_correctly(expr: &Expr, is_under_not: bool, null_context: NullContext) -> bool {
    let is_correlated = |subquery: &Subquery| !subquery.outer_ref_columns.is_empty();
    match expr {
        _ if null_context == NullContext::Value => false,
        Expr::Exists(Exists { subquery, .. }) | Expr::InSubquery(InSubquery { subquery, .. })
            if is_correlated(subquery) && selects_aggregate(&subquery.subquery) =>
        {
            false
        }
        Expr::Exists(_) => true,
        // DataFusion's mark join fails for a column without a table, and all its joins for some casts.
        Expr::InSubquery(InSubquery { subquery, negated, .. }) if *negated == is_under_not => {
            let has_table = subquery.subquery.schema().iter().all(|(table, _)| table.is_some());
            (null_context == NullContext::Conjunct || has_table)
                && !(is_correlated(subquery) && alias_cast(&subquery.subquery).is_some())
        }
        // The null-aware anti join has one key, and is chosen only for nullable columns, not for nullable expressions.
        Expr::InSubquery(test) => {
            null_context == NullContext::Conjunct
                && !is_correlated(&test.subquery)
                && matches!(*test.expr, Expr::Column(_))
        }
        _ => false,
    }
}

/// The plan with an alias for the cast that it selects; `None` if it selects something else. A cast has the name of
/// its column, which a condition on the outer row may need beside it.
fn alias_cast(plan: &LogicalPlan) -> Option<Result<LogicalPlan>> {
    let LogicalPlan::Projection(projection) = plan else { return None };
    let [cast @ Expr::Cast(_)] = projection.expr.as_slice() else { return None };
    let input = LogicalPlanBuilder::from(Arc::clone(&projection.input));
    Some(input.project([cast.clone().alias(ITEM)]).and_then(LogicalPlanBuilder::build))
}

/// A subquery with its correlated predicates pulled out.
struct DecorrelatedSubquery {
    plan: Arc<LogicalPlan>,
    /// The column that the subquery selects.
    item: Expr,
    /// The correlated predicates.
    correlation: Vec<Expr>,
    /// The columns in `item` and `correlation` that belong to the subquery.
    inner_columns: Vec<Column>,
}

impl DecorrelatedSubquery {
    fn new(subquery: &Subquery, is_exists: bool) -> Result<DecorrelatedSubquery> {
        let mut pull_up = PullUpCorrelatedExpr::new().with_exists_sub_query(is_exists);
        let plan =
            alias_cast(&subquery.subquery).transpose()?.unwrap_or_else(|| LogicalPlan::clone(&subquery.subquery));
        let item = plan.schema().columns().into_iter().next();
        let plan = Arc::new(plan.rewrite(&mut pull_up).data()?);
        if !pull_up.can_pull_up {
            return Err(unsupported_correlation());
        }
        let inner_columns = pull_up.correlated_subquery_cols_map.into_values().flatten().chain(item.clone()).collect();
        let item = item.map_or(lit(true), Expr::Column);
        Ok(DecorrelatedSubquery { plan, item, correlation: pull_up.join_filters, inner_columns })
    }
}

fn unsupported_correlation() -> DataFusionError {
    not_impl_datafusion_err!(
        "this subquery of IN, ANY, ALL or EXISTS refers to the outer query elsewhere than in its WHERE, or below a \
         LIMIT, UNION or aggregate: write it as a join"
    )
}
