//! Coalesces the key columns of `USING` and `NATURAL` outer joins.
//!
//! DataFusion keeps the keys of both sides. It resolves a bare `id` to the first of them, and `*` to the one whose
//! table sorts first. An outer join may have NULL in either. So the join gets one more column, which is first in both
//! orders:
//!
//! ```text
//!  a FULL JOIN b USING (id)   ->   "(a, b)".id = coalesce(a.id, b.id),  a.id, a.x,  b.id, b.y
//! ```
//!
//! DataFusion treats columns as one key only if a single `USING` join names them all. A *scaffold* is such a join with
//! an empty relation. It exists only while names are resolved.

mod bare_keys;

use std::mem;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{Column, NullEquality, TableReference, not_impl_err};
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::functions::expr_fn::coalesce;
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::utils::expand_wildcard;
use datafusion::logical_expr::{Expr, Join, JoinConstraint, JoinType, LogicalPlan, LogicalPlanBuilder, Projection};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, JoinOperator, TableFactor, TableWithJoins};

use crate::recursion;
use crate::sql::syntax_tree::{Rewriter, visit};
use bare_keys::{BareKeys, KeyMarker};

/// The aliases that mark a join for [`UsingJoins`], in a `SELECT` without and with `*`.
const MARK: &str = "\0using";
const MARK_WILDCARD: &str = "\0using *";

/// Plans a statement, and corrects the keys of its `USING` joins.
pub(super) async fn plan_with_keys(state: &SessionState, mut statement: Statement) -> Result<LogicalPlan> {
    let mut joins = JoinMarker::default();
    visit(&mut statement, &mut joins)?;
    if !joins.has_marked {
        return state.statement_to_plan(statement).await;
    }
    visit(&mut statement, &mut KeyMarker::default())?;
    let (mut state, keys) = (Box::new(state.clone()), Arc::new(BareKeys::default()));
    state.register_relation_planner(Arc::new(UsingJoins { keys: Arc::clone(&keys) }))?;
    state.register_expr_planner(keys)?;
    remove_scaffolds(state.statement_to_plan(statement).await?)
}

/// Puts each `USING` join in marked parentheses, since a relation planner sees no other joins.
#[derive(Default)]
struct JoinMarker {
    has_marked: bool,
}

impl JoinMarker {
    fn mark_joins(&mut self, from: &mut TableWithJoins, mark: &str) {
        self.mark_nested(&mut from.relation, mark);
        for mut join in mem::take(&mut from.joins) {
            self.mark_nested(&mut join.relation, mark);
            let is_using = is_using(&join.join_operator);
            from.joins.push(join);
            if is_using {
                self.has_marked = true;
                let placeholder = TableFactor::TableFunction { expr: ast::Expr::value(ast::Value::Null), alias: None };
                let joined = mem::replace(from, TableWithJoins { relation: placeholder, joins: Vec::new() });
                let alias = ast::TableAlias { explicit: true, name: mark.into(), columns: Vec::new(), at: None };
                from.relation = TableFactor::NestedJoin { table_with_joins: Box::new(joined), alias: Some(alias) };
            }
        }
    }

    fn mark_nested(&mut self, relation: &mut TableFactor, mark: &str) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = relation {
            recursion::grow_stack(|| self.mark_joins(table_with_joins, mark));
        }
    }
}

impl Rewriter for JoinMarker {
    fn leave_select(&mut self, select: &mut ast::Select) -> Result<()> {
        let has_wildcard = select.projection.iter().any(|item| matches!(item, ast::SelectItem::Wildcard(_)));
        let mark = if has_wildcard { MARK_WILDCARD } else { MARK };
        select.from.iter_mut().for_each(|from| self.mark_joins(from, mark));
        Ok(())
    }
}

fn has_using(from: &TableWithJoins) -> bool {
    let nests_using = |relation: &TableFactor| match relation {
        TableFactor::NestedJoin { table_with_joins, .. } => recursion::grow_stack(|| has_using(table_with_joins)),
        _ => false,
    };
    from.joins.iter().any(|join| is_using(&join.join_operator) || nests_using(&join.relation))
        || nests_using(&from.relation)
}

fn is_using(operator: &JoinOperator) -> bool {
    use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    match operator {
        Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on) | FullOuter(on) => {
            matches!(on, ast::JoinConstraint::Using(_) | ast::JoinConstraint::Natural)
        }
        _ => false,
    }
}

/// Plans the joins that [`JoinMarker`] has marked.
#[derive(Debug)]
struct UsingJoins {
    keys: Arc<BareKeys>,
}

impl RelationPlanner for UsingJoins {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let TableFactor::NestedJoin { table_with_joins, alias: Some(alias) } = relation else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let plan = recursion::grow_stack(|| context.plan(TableFactor::NestedJoin { table_with_joins, alias: None }))?;
        let planned = match (plan, alias.name.value.as_str()) {
            (LogicalPlan::Join(join), mark @ (MARK | MARK_WILDCARD)) => {
                let keys: Vec<_> = join.on.iter().filter_map(|(left, _)| left.try_as_col().cloned()).collect();
                let plan = merge_keys(join, mark == MARK_WILDCARD)?;
                keys.iter().for_each(|key| self.keys.insert(plan.schema().columns_with_unqualified_name(&key.name)));
                PlannedRelation::new(plan, None)
            }
            (plan, MARK | MARK_WILDCARD) => PlannedRelation::new(plan, None),
            (plan, _) => PlannedRelation::new(with_single_keys(plan)?, Some(alias)),
        };
        Ok(RelationPlanning::Planned(Box::new(planned)))
    }
}

/// The columns of `(a JOIN b USING (id)) AS t` are those of `*`, since `a.id` and `b.id` have no names outside.
fn with_single_keys(plan: LogicalPlan) -> Result<LogicalPlan> {
    let columns = expand_wildcard(plan.schema(), &plan, None)?;
    if columns.len() == plan.schema().fields().len() {
        return Ok(plan);
    }
    Projection::try_new(columns, Arc::new(plan)).map(LogicalPlan::Projection)
}

fn merge_keys(mut join: Join, has_wildcard: bool) -> Result<LogicalPlan> {
    let columns = join.schema.columns();
    let keys = join.on.iter().filter_map(|(left, right)| left.try_as_col().cloned().zip(right.try_as_col().cloned()));
    let keys: Vec<(Column, Column)> = keys.collect();
    let is_key = |column: &Column| keys.iter().any(|(left, _)| left.name == column.name);
    let needs_column = match join.join_type {
        JoinType::Full | JoinType::Right => true,
        join_type => {
            let is_shadowed = |(left, _): &(Column, Column)| {
                join.right.schema().columns().iter().any(|right| right.name == left.name && right < left)
            };
            join_type == JoinType::Left && has_wildcard && keys.iter().any(is_shadowed)
        }
    };
    let is_chain = columns.iter().filter(|column| is_key(column)).count() > 2 * keys.len();
    if keys.is_empty() || !(needs_column || is_chain) {
        return Ok(LogicalPlan::Join(join));
    }
    if needs_column && join.filter.is_some() {
        return not_impl_err!("an outer join with USING of a list view, a union or run-end encoded values: use ON");
    }
    let mut exprs = Vec::new();
    for column in columns {
        let key = keys.iter().find(|(left, _)| *left == column);
        exprs.extend(key.filter(|_| needs_column).map(|(left, right)| merged_key(left, right, join.join_type)));
        // Only one merged key may be left.
        let is_replaced = is_key(&column) && is_merged(&column) && (needs_column || key.is_none());
        if !is_replaced {
            exprs.push(Expr::Column(column));
        }
    }
    join.join_constraint = JoinConstraint::On;
    let mut plan = LogicalPlan::Join(join);
    if needs_column || exprs.len() < plan.schema().fields().len() {
        plan = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?);
    }
    let key_columns = plan.schema().columns().into_iter().filter(is_key).collect();
    add_scaffold(plan, key_columns)
}

fn merged_key(left: &Column, right: &Column, join_type: JoinType) -> Expr {
    let value = match join_type {
        JoinType::Full => coalesce(vec![left.clone().into(), right.clone().into()]),
        JoinType::Right => right.clone().into(),
        _ => left.clone().into(),
    };
    let [left_table, right_table] = [left, right].map(|key| key.relation.as_ref().map_or("", TableReference::table));
    value.alias_qualified(Some(TableReference::bare(format!("({left_table}, {right_table})"))), &left.name)
}

fn is_merged(column: &Column) -> bool {
    column.relation.as_ref().is_some_and(|table| table.table().starts_with('('))
}

fn add_scaffold(plan: LogicalPlan, keys: Vec<Column>) -> Result<LogicalPlan> {
    Ok(LogicalPlan::Join(Join {
        schema: Arc::clone(plan.schema()),
        left: Arc::new(plan),
        right: Arc::new(LogicalPlanBuilder::empty(true).build()?),
        on: keys.into_iter().map(|key| (key.clone().into(), key.into())).collect(),
        filter: None,
        join_type: JoinType::Inner,
        join_constraint: JoinConstraint::Using,
        null_equality: NullEquality::NullEqualsNothing,
        null_aware: false,
    }))
}

/// The plan without scaffolds. No other `USING` join has a side without columns.
fn remove_scaffolds(plan: LogicalPlan) -> Result<LogicalPlan> {
    let removed = plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Join(Join { left, right, join_constraint: JoinConstraint::Using, .. })
            if right.schema().fields().is_empty() =>
        {
            Ok(Transformed::yes(Arc::unwrap_or_clone(left)))
        }
        node => Ok(Transformed::no(node)),
    });
    removed.data()
}
