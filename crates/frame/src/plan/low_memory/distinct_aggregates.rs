//! Rewrites distinct aggregates, such as `count(DISTINCT a), count(DISTINCT b)`, to grouping sets. Their accumulators
//! hold all distinct values in memory and cannot spill. A grouping can spill, and is partitioned across workers:
//!
//! ```text
//!  group by g: count(DISTINCT a), sum(DISTINCT b), max(c)
//!
//!  group by g: count(a) of set 1,  sum(b) of set 2,  max(max_c) of set 3
//!    group by grouping sets (g, a), (g, b), (g):  max(c) as max_c
//! ```

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{Column, ScalarValue};
use datafusion::error::Result;
use datafusion::functions_aggregate::min_max::max_udaf;
use datafusion::logical_expr::expr::{AggregateFunction, AggregateFunctionParams};
use datafusion::logical_expr::{Aggregate, Expr, GroupingSet, LogicalPlan, LogicalPlanBuilder, lit, when};

/// The supported functions. They ignore NULL, and `max` can pass their single result per group through.
const SUPPORTED_FUNCTIONS: [&str; 5] = ["count", "sum", "avg", "min", "max"];

/// The largest number of columns in a grouping id.
const COLUMNS_MAX: usize = 32;

/// Rewrites the aggregates of a plan so that distinct values are grouped first.
pub(super) fn rewrite_distinct_aggregates(plan: LogicalPlan) -> Result<LogicalPlan> {
    let grouped = plan.transform_up(|node| match &node {
        LogicalPlan::Aggregate(aggregate) => match DistinctSplit::of(aggregate) {
            Some(split) => Ok(Transformed::yes(split.plan(aggregate)?)),
            None => Ok(Transformed::no(node)),
        },
        _ => Ok(Transformed::no(node)),
    });
    grouped.data()
}

/// The parts of an aggregate that is rewritten.
struct DistinctSplit {
    /// The expressions whose distinct values are aggregated.
    values: Vec<Expr>,
    /// One for each function of the aggregate.
    functions: Vec<SplitFunction>,
}

enum SplitFunction {
    /// Aggregates the distinct values of one expression, by its index.
    Distinct { function: AggregateFunction, value: usize },
    /// Aggregates all rows of a group.
    AllRows(AggregateFunction),
}

impl DistinctSplit {
    /// `None` if no function has `DISTINCT`, or a function is not in [`SUPPORTED_FUNCTIONS`].
    fn of(aggregate: &Aggregate) -> Option<DistinctSplit> {
        let mut split = DistinctSplit { values: Vec::new(), functions: Vec::new() };
        if aggregate.group_expr.iter().any(|expr| matches!(expr, Expr::GroupingSet(_))) {
            return None;
        }
        for expr in &aggregate.aggr_expr {
            let Expr::AggregateFunction(function) = expr.clone().unalias() else { return None };
            let AggregateFunctionParams { args, distinct, filter, order_by, null_treatment } = &function.params;
            if !SUPPORTED_FUNCTIONS.contains(&function.func.name()) || !order_by.is_empty() || null_treatment.is_some()
            {
                return None;
            }
            if !distinct {
                split.functions.push(SplitFunction::AllRows(function));
                continue;
            }
            let [arg] = &args[..] else { return None };
            let value = match filter {
                None => arg.clone(),
                Some(filter) => when((**filter).clone(), arg.clone()).end().ok()?,
            };
            let existing = split.values.iter().position(|existing| *existing == value);
            let position = existing.unwrap_or(split.values.len());
            if existing.is_none() {
                split.values.push(value);
            }
            split.functions.push(SplitFunction::Distinct { function, value: position });
        }
        let columns = split.values.len() + aggregate.group_expr.len();
        (!split.values.is_empty() && columns <= COLUMNS_MAX).then_some(split)
    }

    fn plan(&self, aggregate: &Aggregate) -> Result<LogicalPlan> {
        let column =
            |kind: &str, position: usize| Expr::Column(Column::new_unqualified(format!("__{kind}_{position}")));
        let name = |kind: &str, position: usize| format!("__{kind}_{position}");
        let with_aliases = |exprs: &[Expr], kind: &str| -> Vec<Expr> {
            exprs
                .iter()
                .enumerate()
                .map(|(position, expr)| expr.clone().unalias().alias(name(kind, position)))
                .collect()
        };
        let columns =
            |count: usize, kind: &str| -> Vec<Expr> { (0..count).map(|position| column(kind, position)).collect() };
        let (groups, values) = (aggregate.group_expr.len(), self.values.len());

        // Alias every expression, so that names cannot collide.
        let mut projection = with_aliases(&aggregate.group_expr, "group");
        projection.extend(with_aliases(&self.values, "value"));
        let mut plain_aggregates = Vec::new();
        for (position, function) in self.functions.iter().enumerate() {
            let SplitFunction::AllRows(function) = function else { continue };
            let mut function = function.clone();
            for (index, arg) in function.params.args.iter_mut().enumerate() {
                if !matches!(arg, Expr::Literal(..)) {
                    let name = format!("__arg_{position}_{index}");
                    projection.push(std::mem::replace(arg, Expr::Column(Column::new_unqualified(&name))).alias(name));
                }
            }
            if let Some(filter) = &mut function.params.filter {
                let name = format!("__filter_{position}");
                projection
                    .push(std::mem::replace(&mut **filter, Expr::Column(Column::new_unqualified(&name))).alias(name));
            }
            plain_aggregates.push(Expr::AggregateFunction(function).alias(name("whole", position)));
        }

        let set = |value: Option<usize>| -> Vec<Expr> {
            columns(groups, "group").into_iter().chain(value.map(|value| column("value", value))).collect()
        };
        let mut sets: Vec<Vec<Expr>> = (0..values).map(|value| set(Some(value))).collect();
        sets.extend((!plain_aggregates.is_empty()).then(|| set(None)));
        let sets = Expr::GroupingSet(GroupingSet::GroupingSets(sets));
        let input = LogicalPlanBuilder::from(Arc::clone(&aggregate.input)).project(projection)?.build()?;
        let grouped = LogicalPlan::Aggregate(Aggregate::try_new(Arc::new(input), vec![sets], plain_aggregates)?);

        // The id has a bit for each grouping column that a set leaves out. The last column has the lowest bit.
        let all_bits = (1_u64 << values) - 1;
        let id_type = Aggregate::grouping_id_type(groups + values, 0);
        let is_set = |value: Option<usize>| -> Result<Expr> {
            let id = value.map_or(all_bits, |value| all_bits & !(1 << (values - 1 - value)));
            let id = ScalarValue::UInt64(Some(id)).cast_to(&id_type)?;
            Ok(Expr::Column(Column::new_unqualified(Aggregate::INTERNAL_GROUPING_ID)).eq(lit(id)))
        };
        let outer = self.functions.iter().enumerate().map(|(position, function)| {
            let function = match function {
                SplitFunction::Distinct { function, value } => {
                    let mut function = function.clone();
                    function.params.distinct = false;
                    function.params.args = vec![column("value", *value)];
                    function.params.filter = Some(Box::new(is_set(Some(*value))?));
                    function
                }
                // Each group has one value.
                SplitFunction::AllRows(_) => {
                    let filter = Some(Box::new(is_set(None)?));
                    AggregateFunction::new_udf(
                        crate::semantics::corrected_aggregate(max_udaf()),
                        vec![column("whole", position)],
                        false,
                        filter,
                        Vec::new(),
                        None,
                    )
                }
            };
            Ok(Expr::AggregateFunction(function).alias(name("out", position)))
        });
        let outer = outer.collect::<Result<Vec<_>>>()?;
        let outer = Aggregate::try_new(Arc::new(grouped), columns(groups, "group"), outer)?;

        // The output has the names and order of the original aggregate.
        let outputs = columns(groups, "group").into_iter().map(Ok).chain(self.functions.iter().enumerate().map(
            |(position, function)| {
                let output = column("out", position);
                match function {
                    // Without rows there is no group, and the count would be NULL. DataFusion recognizes that this form
                    // is never NULL, which the plans above rely on.
                    SplitFunction::AllRows(function) if function.func.name() == "count" => {
                        when(output.clone().is_not_null(), output).otherwise(lit(0_i64))
                    }
                    _ => Ok(output),
                }
            },
        ));
        let outputs = outputs
            .zip(aggregate.schema.iter())
            .map(|(output, (qualifier, field))| Ok(output?.alias_qualified(qualifier.cloned(), field.name())));
        LogicalPlanBuilder::from(LogicalPlan::Aggregate(outer)).project(outputs.collect::<Result<Vec<_>>>()?)?.build()
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::util::pretty::pretty_format_batches;
    use datafusion::physical_plan::collect;
    use datafusion::physical_planner::{DefaultPhysicalPlanner, PhysicalPlanner};
    use datafusion::prelude::SessionContext;

    use super::*;

    async fn rows(context: &SessionContext, plan: LogicalPlan) -> String {
        let frame = context.execute_logical_plan(plan).await.unwrap();
        pretty_format_batches(&frame.collect().await.unwrap()).unwrap().to_string()
    }

    #[tokio::test]
    async fn results_match_the_original_distinct_aggregates() {
        let context = SessionContext::new();
        let table = "CREATE TABLE t AS SELECT value % 3 AS g, value % 17 AS a, concat('x', value % 5) AS b,
                     CASE WHEN value % 4 = 0 THEN NULL ELSE value % 10 END AS c FROM generate_series(1, 500)";
        context.sql(table).await.unwrap().collect().await.unwrap();
        let queries = [
            "SELECT count(DISTINCT a), count(DISTINCT b) FROM t",
            "SELECT count(DISTINCT c), count(*), sum(a), min(b) FROM t",
            "SELECT g, count(DISTINCT a), count(DISTINCT c), count(*), avg(a), max(b) FROM t GROUP BY g ORDER BY g",
            "SELECT g + 1 AS h, sum(DISTINCT c), count(DISTINCT b) FILTER (WHERE a > 8), count(c) FILTER (WHERE a > 8) FROM t
             GROUP BY g + 1 HAVING count(DISTINCT a) > 1 ORDER BY h",
            "SELECT b, avg(DISTINCT a + c), count(DISTINCT a + c), count(DISTINCT c) FROM t GROUP BY b ORDER BY b",
            "SELECT count(DISTINCT a), count(DISTINCT b), count(*), max(a) FROM t WHERE a < 0",
            "SELECT g, count(DISTINCT a), count(DISTINCT b) FROM t WHERE a < 0 GROUP BY g",
        ];
        for query in queries {
            let plan = context.state().create_logical_plan(query).await.unwrap();
            let plan = context.state().optimize(&plan).unwrap();
            let grouped = rewrite_distinct_aggregates(plan.clone()).unwrap();
            assert!(grouped.display_indent().to_string().contains("GROUPING SETS"), "{}", grouped.display_indent());
            assert_eq!(rows(&context, grouped).await, rows(&context, plan).await, "{query}");
        }
    }

    #[tokio::test]
    async fn rewritten_counts_stay_non_nullable() {
        let context = SessionContext::new();
        let query = "SELECT max(n), sum(d), sum(e) FROM (
                       SELECT value % 3 AS g, count(*) AS n, count(DISTINCT value % 17) AS d, count(DISTINCT value % 5) AS e
                       FROM generate_series(1, 500) GROUP BY value % 3) x";
        let state = context.state();
        let plan = state.optimize(&state.create_logical_plan(query).await.unwrap()).unwrap();
        let grouped = rewrite_distinct_aggregates(plan.clone()).unwrap();
        assert!(grouped.display_indent().to_string().contains("GROUPING SETS"), "{}", grouped.display_indent());
        // The client plans such a query without optimizing it again.
        let grouped = DefaultPhysicalPlanner::default().create_physical_plan(&grouped, &state).await.unwrap();
        let batches = collect(grouped, context.task_ctx()).await.unwrap();
        assert_eq!(pretty_format_batches(&batches).unwrap().to_string(), rows(&context, plan).await);
    }

    #[tokio::test]
    async fn unsupported_aggregates_are_unchanged() {
        let context = SessionContext::new();
        for query in [
            "SELECT array_agg(DISTINCT column1), count(DISTINCT column2) FROM (VALUES (1, 2)) t",
            "SELECT count(column1), sum(column2) FROM (VALUES (1, 2)) t",
        ] {
            let plan = context.state().create_logical_plan(query).await.unwrap();
            assert_eq!(rewrite_distinct_aggregates(plan.clone()).unwrap(), plan);
        }
    }
}
