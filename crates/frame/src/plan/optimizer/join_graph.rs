//! The join graph of adjacent inner joins, and join enumeration by dynamic programming.
//!
//! The columns of all inputs are numbered consecutively, and expressions refer to these global column numbers. A set of
//! inputs is a bitmask.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::arrow::datatypes::{FieldRef, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{JoinSide, NullEquality};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::JoinType;
use datafusion::physical_expr::expressions::{CastExpr, Column};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, conjunction_opt};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{HashJoinExec, HashJoinExecBuilder, PartitionMode};
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};

use crate::plan::cardinality::{
    ColumnEstimate, DEFAULT_SELECTIVITY, PlanEstimate, ROWS_MIN, column_index, join_column_origin, join_selectivity,
};
use crate::plan::movable::is_movable;
use crate::recursion;

/// The maximum number of inputs. Each additional input triples the search time.
const INPUTS_MAX: usize = 10;

/// The cost of a build-side row, relative to an output row.
const BUILD_COST: f64 = 2.0;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;
type InputSet = usize;

/// A join tree, decomposed into inputs and predicates.
pub(super) struct JoinGraph {
    original: Plan,
    inputs: Vec<Plan>,
    /// Each column, with the input that has it.
    columns: Vec<(FieldRef, InputSet)>,
    /// Equijoin keys. Each expression refers to one input.
    keys: Vec<[Expr; 2]>,
    /// The non-equijoin predicates.
    filters: Vec<Expr>,
    /// The output columns of the original plan.
    outputs: Vec<Expr>,
    /// For each connected set of several inputs, one side of its cheapest top-level join.
    splits: Vec<Option<InputSet>>,
}

/// A plan, with the global numbers of its columns.
struct NumberedPlan {
    plan: Plan,
    columns: Vec<usize>,
}

impl JoinGraph {
    /// `None` unless the plan is an inner join of three or more inputs with enough statistics, or a projection of one.
    /// With a projection, the joins carry only the columns that it needs.
    pub(super) fn of(plan: &Plan) -> Result<Option<JoinGraph>> {
        let (joins, outputs): (_, Vec<Expr>) = match plan.downcast_ref::<ProjectionExec>() {
            Some(projection) => (projection.input(), projection.projection_expr().expr_iter().collect()),
            None if inner_join(plan).is_some() => {
                let columns = plan.schema();
                (
                    plan,
                    columns
                        .fields()
                        .iter()
                        .enumerate()
                        .map(|(position, field)| Arc::new(Column::new(field.name(), position)) as _)
                        .collect(),
                )
            }
            None => return Ok(None),
        };
        if !outputs.iter().all(is_movable) {
            return Ok(None);
        }
        let mut graph = JoinGraph {
            original: Arc::clone(plan),
            inputs: Vec::new(),
            columns: Vec::new(),
            keys: Vec::new(),
            filters: Vec::new(),
            outputs: Vec::new(),
            splits: Vec::new(),
        };
        let Some(columns) = graph.add(joins)?.filter(|_| graph.inputs.len() >= 3) else { return Ok(None) };
        let outputs = outputs.iter().map(|output| to_global_columns(output, &columns)).collect::<Result<_>>()?;
        let Some(rows) = graph.estimate_subsets() else { return Ok(None) };
        let splits = graph.best_splits(&rows);
        Ok(splits.last().copied().flatten().map(|_| JoinGraph { outputs, splits, ..graph }))
    }

    /// Adds a plan's inputs and predicates to the graph, and returns its columns; `None` if there are too many inputs.
    fn add(&mut self, plan: &Plan) -> Result<Option<Vec<Expr>>> {
        if let Some(projection) =
            plan.downcast_ref::<ProjectionExec>().filter(|projection| is_trivial_projection(projection))
        {
            let Some(input_columns) = recursion::grow_stack(|| self.add(projection.input()))? else { return Ok(None) };
            return projection
                .expr()
                .iter()
                .map(|projected| to_global_columns(&projected.expr, &input_columns))
                .collect::<Result<_>>()
                .map(Some);
        }
        let Some(join) = inner_join(plan) else {
            if self.inputs.len() == INPUTS_MAX {
                return Ok(None);
            }
            let (first, input) = (self.columns.len(), 1 << self.inputs.len());
            self.columns.extend(plan.schema().fields().iter().map(|field| (Arc::clone(field), input)));
            self.inputs.push(Arc::clone(plan));
            return Ok(Some((first..self.columns.len()).map(|number| self.column(number, number)).collect()));
        };
        let Some(left) = recursion::grow_stack(|| self.add(join.left()))? else { return Ok(None) };
        let Some(right) = recursion::grow_stack(|| self.add(join.right()))? else { return Ok(None) };
        let column = |(side, position): (JoinSide, usize)| {
            Arc::clone(if side == JoinSide::Left { &left[position] } else { &right[position] })
        };
        for (left_key, right_key) in join.on() {
            self.keys.push([to_global_columns(left_key, &left)?, to_global_columns(right_key, &right)?]);
        }
        if let Some(filter) = join.filter() {
            let columns: Vec<_> = filter
                .column_indices()
                .iter()
                .map(|column_index| column((column_index.side, column_index.index)))
                .collect();
            self.filters.push(to_global_columns(filter.expression(), &columns)?);
        }
        Ok(Some((0..plan.schema().fields().len()).map(|position| column(join_column_origin(join, position))).collect()))
    }

    /// A reference to global column `number` at position `index`.
    fn column(&self, number: usize, index: usize) -> Expr {
        Arc::new(Column::new(self.columns[number].0.name(), index))
    }

    /// Rewrites the global column numbers of an expression to positions in `columns`.
    fn localize(&self, expr: &Expr, columns: &[usize]) -> Result<Expr> {
        map_columns(expr, |number| Ok(self.column(number, position_of(number, columns)?)))
    }

    fn inputs_of(&self, expr: &Expr) -> InputSet {
        collect_columns(expr).iter().fold(0, |inputs, column| inputs | self.columns[column.index()].1)
    }

    /// The estimated row count for each set of inputs; `None` if all tables are small or statistics are missing.
    fn estimate_subsets(&self) -> Option<Vec<f64>> {
        let inputs = self.inputs.iter().map(PlanEstimate::of).collect::<Option<Vec<_>>>()?;
        let combined =
            PlanEstimate { rows: 1.0, columns: inputs.iter().flat_map(|input| input.columns.clone()).collect() };
        if combined.columns.iter().all(|column| column.table_rows < ROWS_MIN) {
            return None;
        }
        let mut pairs = BTreeMap::<InputSet, Vec<(ColumnEstimate, ColumnEstimate)>>::new();
        for key in &self.keys {
            let mut ends = key.each_ref().map(|end| (self.inputs_of(end), combined.column(end)));
            // A key without statistics may have few distinct values, so that a join on it alone explodes.
            if ends.iter().any(|(input, column)| !input.is_power_of_two() || column.bounds.is_none()) {
                return None;
            }
            ends.sort_by_key(|(input, _)| *input);
            pairs.entry(ends[0].0 | ends[1].0).or_default().push((ends[0].1, ends[1].1));
        }
        let factors = inputs.iter().enumerate().map(|(position, input)| (1 << position, input.rows));
        let factors = factors.chain(pairs.iter().map(|(pair, keys)| (*pair, join_selectivity(keys))));
        let factors: Vec<_> =
            factors.chain(self.filters.iter().map(|term| (self.inputs_of(term), DEFAULT_SELECTIVITY))).collect();
        let rows = |set: InputSet| {
            factors.iter().filter(|(term, _)| term & !set == 0).map(|(_, factor)| factor).product::<f64>()
        };
        Some((0..1 << inputs.len()).map(|set| rows(set).max(1.0)).collect())
    }

    /// Finds the cheapest split of each set from the costs of its subsets.
    fn best_splits(&self, rows: &[f64]) -> Vec<Option<InputSet>> {
        let pairs: Vec<InputSet> =
            self.keys.iter().map(|[one, other]| self.inputs_of(one) | self.inputs_of(other)).collect();
        let (mut costs, mut splits) = (vec![f64::INFINITY; rows.len()], vec![None; rows.len()]);
        for set in 1..rows.len() {
            if set.is_power_of_two() {
                costs[set] = 0.0;
            }
            let parts = std::iter::successors(Some(set), |part| Some((part - 1) & set).filter(|part| *part > 0));
            for (part, rest) in parts.map(|part| (part, set & !part)).filter(|(part, rest)| part < rest) {
                let cost = costs[part] + costs[rest] + rows[set] + BUILD_COST * rows[part].min(rows[rest]);
                if cost < costs[set] && pairs.iter().any(|pair| pair & part != 0 && pair & rest != 0) {
                    (costs[set], splits[set]) = (cost, Some(part));
                }
            }
        }
        splits
    }

    /// Builds the joins in their best order. `input` and `join` may replace each input or join with an equivalent plan.
    pub(super) fn build_joins(
        &self,
        input: impl Fn(&Plan) -> Result<Plan>,
        join: impl Fn(HashJoinExec) -> Result<Plan>,
    ) -> Result<Plan> {
        let joined = self.join_set(self.splits.len() - 1, &input, &join)?;
        let schema = self.original.schema();
        let outputs = self.outputs.iter().zip(schema.fields());
        let outputs =
            outputs.map(|(expr, field)| Ok(ProjectionExpr::new(self.localize(expr, &joined.columns)?, field.name())));
        let plan: Plan = Arc::new(ProjectionExec::try_new(outputs.collect::<Result<Vec<_>>>()?, joined.plan)?);
        // A join merges the metadata of its sides, in which the order may matter.
        Ok(if plan.schema() == schema { plan } else { Arc::clone(&self.original) })
    }

    fn join_set(
        &self,
        set: InputSet,
        input: &dyn Fn(&Plan) -> Result<Plan>,
        join: &dyn Fn(HashJoinExec) -> Result<Plan>,
    ) -> Result<NumberedPlan> {
        let Some(part) = self.splits[set] else {
            let columns = (0..self.columns.len()).filter(|number| self.columns[*number].1 == set).collect();
            return Ok(NumberedPlan { plan: input(&self.inputs[set.trailing_zeros() as usize])?, columns });
        };
        let rest = set & !part;
        let (left, right) = (self.join_set(part, input, join)?, self.join_set(rest, input, join)?);
        let mut on = Vec::new();
        for [one, other] in self.keys.iter().flat_map(|[one, other]| [[one, other], [other, one]]) {
            if self.inputs_of(one) & part != 0 && self.inputs_of(other) & rest != 0 {
                on.push((self.localize(one, &left.columns)?, self.localize(other, &right.columns)?));
            }
        }
        let joined_columns = [&left.columns[..], &right.columns[..]].concat();
        let needed = self.needed_above(set);
        let mut projected: Vec<usize> =
            (0..joined_columns.len()).filter(|position| needed.contains(&joined_columns[*position])).collect();
        if projected.is_empty() {
            projected.push(0);
        }
        let columns = projected.iter().map(|position| joined_columns[*position]).collect();
        let filter = self.filter_between(part, rest, &left, &right)?;
        let builder = HashJoinExecBuilder::new(left.plan, right.plan, on, JoinType::Inner)
            .with_filter(filter)
            .with_projection(Some(projected))
            .with_partition_mode(PartitionMode::CollectLeft);
        Ok(NumberedPlan { plan: join(builder.build()?)?, columns })
    }

    /// The columns needed above the join of `set`: outputs, and columns of predicates that involve other inputs.
    fn needed_above(&self, set: InputSet) -> BTreeSet<usize> {
        let conditions = self.keys.iter().map(|key| &key[..]).chain(self.filters.chunks(1));
        let pending_conditions = conditions.filter(|exprs| exprs.iter().any(|expr| self.inputs_of(expr) & !set != 0));
        pending_conditions
            .flatten()
            .chain(&self.outputs)
            .flat_map(collect_columns)
            .map(|column| column.index())
            .collect()
    }

    /// The predicates that first become applicable at the join of `part` and `rest`.
    fn filter_between(
        &self,
        part: InputSet,
        rest: InputSet,
        left: &NumberedPlan,
        right: &NumberedPlan,
    ) -> Result<Option<JoinFilter>> {
        let is_applied = |inputs: InputSet, set: InputSet| inputs & !set == 0 && !set.is_power_of_two();
        let becomes_applicable =
            |inputs| is_applied(inputs, part | rest) && !is_applied(inputs, part) && !is_applied(inputs, rest);
        let applicable = self.filters.iter().filter(|filter| becomes_applicable(self.inputs_of(filter)));
        let Some(filter) = conjunction_opt(applicable.cloned()) else { return Ok(None) };
        let referenced: BTreeSet<usize> = collect_columns(&filter).iter().map(Column::index).collect();
        let positions = |side: &NumberedPlan| -> Vec<usize> {
            (0..side.columns.len()).filter(|position| referenced.contains(&side.columns[*position])).collect()
        };
        let (lefts, rights) = (positions(left), positions(right));
        let columns = lefts
            .iter()
            .map(|position| left.columns[*position])
            .chain(rights.iter().map(|position| right.columns[*position]));
        let columns: Vec<usize> = columns.collect();
        let schema = Schema::new(columns.iter().map(|number| Arc::clone(&self.columns[*number].0)).collect::<Vec<_>>());
        let indices = JoinFilter::build_column_indices(lefts, rights);
        Ok(Some(JoinFilter::new(self.localize(&filter, &columns)?, indices, Arc::new(schema))))
    }
}

/// The plan as an inner join, if it may be reordered.
fn inner_join(plan: &Plan) -> Option<&HashJoinExec> {
    plan.downcast_ref::<HashJoinExec>().filter(|join| {
        let is_plain_inner =
            *join.join_type() == JoinType::Inner && join.null_equality() == NullEquality::NullEqualsNothing;
        let keys = join.on().iter().flat_map(|(left, right)| [left, right]);
        is_plain_inner
            && plan.fetch().is_none()
            && keys.chain(join.filter().map(JoinFilter::expression)).all(is_movable)
    })
}

/// True if a projection only selects columns, or casts the columns of a join, as for keys of different types.
fn is_trivial_projection(projection: &ProjectionExec) -> bool {
    let is_cast = |expr: &Expr| expr.downcast_ref::<CastExpr>().is_some_and(|cast| cast.expr().is::<Column>());
    let mut joins = projection.input();
    while let Some(inner) = joins.downcast_ref::<ProjectionExec>() {
        joins = inner.input();
    }
    projection
        .expr()
        .iter()
        .all(|projected| projected.expr.is::<Column>() || is_cast(&projected.expr) && inner_join(joins).is_some())
}

/// Rewrites an expression over a plan's columns to global column numbers, given those of the plan's `columns`.
fn to_global_columns(expr: &Expr, columns: &[Expr]) -> Result<Expr> {
    map_columns(expr, |position| Ok(Arc::clone(&columns[position])))
}

fn position_of(number: usize, columns: &[usize]) -> Result<usize> {
    let missing = || DataFusionError::Internal("a join lacks a column that is needed above it".to_owned());
    columns.iter().position(|column| *column == number).ok_or_else(missing)
}

/// Replaces each column reference with `column(index)`.
fn map_columns(expr: &Expr, column: impl Fn(usize) -> Result<Expr>) -> Result<Expr> {
    let replaced = Arc::clone(expr).transform_up(|expr| {
        Ok(match column_index(&expr) {
            Some(position) => Transformed::yes(column(position)?),
            None => Transformed::no(expr),
        })
    });
    replaced.data()
}
