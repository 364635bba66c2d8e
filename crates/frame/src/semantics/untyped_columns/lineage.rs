//! Follows the untyped columns of CSV tables through a logical plan.
//!
//! Metadata of fields would travel by itself, but also through casts and into the files that a query writes.

use std::collections::HashMap;
use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, DFSchema};
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery, TableScan};

use crate::read::csv::{CsvTable, UntypedColumn};
use crate::recursion::grow_stack;

/// An untyped column, with its name in its table.
pub(super) type Origin = (String, UntypedColumn);

/// The functions that return one of their arguments, perhaps trimmed or from another row.
const FORWARDING_FUNCTIONS: [&str; 12] = [
    "coalesce",
    "nvl",
    "nullif",
    "btrim",
    "ltrim",
    "rtrim",
    "any_value",
    "first_value",
    "last_value",
    "nth_value",
    "lag",
    "lead",
];

/// The columns and subqueries whose values come unconverted from an untyped column.
#[derive(Clone, Default)]
pub(super) struct Lineage {
    columns: HashMap<Column, Origin>,
    subqueries: Vec<(Arc<LogicalPlan>, Origin)>,
}

impl Lineage {
    /// The lineage of a node's output. `scope` has the columns of all `inputs`, and the node's subqueries.
    pub(super) fn of_output(node: &LogicalPlan, inputs: &[Lineage], scope: &Lineage) -> Result<Lineage> {
        match node {
            LogicalPlan::TableScan(scan) => Ok(Lineage::of_scan(scan)),
            _ if scope.is_empty() => Ok(Lineage::default()),
            LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::RecursiveQuery(_) => {
                Ok(Lineage::by_position(node, inputs))
            }
            _ => Lineage::by_name(node, scope),
        }
    }

    fn of_scan(scan: &TableScan) -> Lineage {
        let mut lineage = Lineage::default();
        if let Ok(provider) = source_as_provider(&scan.source)
            && let Some(table) = provider.downcast_ref::<CsvTable>()
        {
            for (name, untyped) in table.untyped_columns() {
                let column = Column::new(Some(scan.table_name.clone()), name);
                lineage.columns.insert(column, (name.clone(), untyped.clone()));
            }
        }
        lineage
    }

    /// For a node whose columns are those of each input, under other names.
    fn by_position(node: &LogicalPlan, inputs: &[Lineage]) -> Lineage {
        let input_columns: Vec<Vec<Column>> = node.inputs().iter().map(|input| input.schema().columns()).collect();
        let mut lineage = Lineage::default();
        for (index, output) in node.schema().columns().into_iter().enumerate() {
            let sources = inputs.iter().zip(&input_columns);
            let origin = common_origin(sources.map(|(input, columns)| input.columns.get(columns.get(index)?)));
            lineage.columns.extend(origin.map(|origin| (output, origin.clone())));
        }
        lineage
    }

    /// For a node whose columns are named after its expressions, or keep the names of its inputs.
    fn by_name(node: &LogicalPlan, scope: &Lineage) -> Result<Lineage> {
        let mut computed = HashMap::new();
        node.apply_expressions(|expr| {
            let (relation, name) = expr.qualified_name();
            computed.insert(Column::new(relation, name), scope.origin(expr));
            Ok(TreeNodeRecursion::Continue)
        })?;
        let mut lineage = Lineage::default();
        for output in node.schema().columns() {
            let origin = computed.get(&output).copied().unwrap_or_else(|| scope.columns.get(&output));
            lineage.columns.extend(origin.map(|origin| (output, origin.clone())));
        }
        Ok(lineage)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.columns.is_empty() && self.subqueries.is_empty()
    }

    /// Adds the columns of an input. They hide those of outer queries with the same names.
    pub(super) fn add_input(&mut self, schema: &DFSchema, input: &Lineage) {
        self.columns.retain(|column, _| !schema.has_column(column));
        self.columns.extend(input.columns.clone());
    }

    /// Adds a subquery, whose output has the lineage `output`.
    pub(super) fn add_subquery(&mut self, subquery: &Subquery, output: &Lineage) {
        if let [column] = &subquery.subquery.schema().columns()[..]
            && let Some(origin) = output.columns.get(column)
        {
            self.subqueries.push((Arc::clone(&subquery.subquery), origin.clone()));
        }
    }

    pub(super) fn of_subquery(&self, subquery: &Subquery) -> Option<&Origin> {
        self.subqueries.iter().find(|(plan, _)| Arc::ptr_eq(plan, &subquery.subquery)).map(|(_, origin)| origin)
    }

    /// The untyped column from which the values of an expression come.
    pub(super) fn origin(&self, expr: &Expr) -> Option<&Origin> {
        let (name, args) = match expr {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => return self.columns.get(column),
            Expr::Alias(alias) => return self.origin_of_any([&*alias.expr]),
            Expr::ScalarSubquery(subquery) => return self.of_subquery(subquery),
            Expr::Case(case) => {
                let results = case.when_then_expr.iter().map(|(_, result)| result).chain(&case.else_expr);
                return self.origin_of_any(results.map(|result| &**result));
            }
            Expr::ScalarFunction(call) => (call.name(), &call.args),
            Expr::AggregateFunction(call) => (call.func.name(), &call.params.args),
            Expr::WindowFunction(call) => (call.fun.name(), &call.params.args),
            _ => return None,
        };
        FORWARDING_FUNCTIONS.contains(&name).then(|| self.origin_of_any(args))?
    }

    /// The origin of a value that is one of these expressions. Constants, such as a default, do not count.
    fn origin_of_any<'a>(&self, exprs: impl IntoIterator<Item = &'a Expr>) -> Option<&Origin> {
        let variables = exprs.into_iter().filter(|expr| !matches!(expr, Expr::Literal(..)));
        grow_stack(|| common_origin(variables.map(|expr| self.origin(expr))))
    }
}

/// The origin of values from several sources. One source of numbers or dates decides, but only all can make it blank.
fn common_origin<'a>(sources: impl Iterator<Item = Option<&'a Origin>>) -> Option<&'a Origin> {
    let (mut blank, mut are_all_blank) = (None, true);
    for source in sources {
        match source {
            Some((_, UntypedColumn::Values { .. })) => return source,
            Some((_, UntypedColumn::Unsampled)) => blank = source,
            Some((_, UntypedColumn::Blank)) => blank = blank.or(source),
            None => are_all_blank = false,
        }
    }
    blank.filter(|_| are_all_blank)
}
