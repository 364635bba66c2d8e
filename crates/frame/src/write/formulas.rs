//! CSV formula injection: escapes strings such as `=1+1`, which a spreadsheet would evaluate.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{Column, plan_err};
use datafusion::error::Result;
use datafusion::functions::expr_fn::{left, ltrim};
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, Projection, binary_expr, cast, lit, when};
use datafusion::prelude::DataFrame;

/// The option of `COPY`, with DataFusion's prefix.
const OPTION: &str = "format.escape_formulas";

/// The characters with which a formula can begin, also after spaces.
const FORMULA_STARTS: [char; 7] = ['=', '+', '-', '@', '\t', '\r', '\n'];

/// Returns the frame with `'` before each string and column name that a spreadsheet would take for a formula: those
/// that begin with `=`, `+`, `-`, `@`, a tab or a line break, also after spaces. Numbers stay as they are.
///
/// # Errors
/// Two columns would get the same name.
pub fn escape_formulas(frame: DataFrame) -> Result<DataFrame> {
    // These must stay the roots of their plans, and return no rows of tables.
    if let LogicalPlan::Explain(_) | LogicalPlan::Analyze(_) | LogicalPlan::Copy(_) | LogicalPlan::Dml(_) =
        frame.logical_plan()
    {
        return Ok(frame);
    }
    let (state, plan) = frame.into_parts();
    Ok(DataFrame::new(state, escape_columns(Arc::new(plan), &[])?))
}

/// Replaces the option `escape_formulas` of a `COPY` by a projection.
pub(crate) fn apply_copy_option(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut copy = match plan {
        LogicalPlan::Copy(copy) => copy,
        LogicalPlan::Explain(_) | LogicalPlan::Analyze(_) => {
            return plan.map_children(|child| apply_copy_option(child).map(Transformed::yes)).data();
        }
        _ => return Ok(plan),
    };
    match copy.options.remove(OPTION).map(|value| value.to_ascii_lowercase()).as_deref() {
        None | Some("false") => {}
        Some("true") if copy.file_type.get_ext() == "csv" => {
            copy.input = Arc::new(escape_columns(copy.input, &copy.partition_by)?)
        }
        Some("true") => return plan_err!("escape_formulas is an option of CSV files: leave it out, or write CSV"),
        Some(other) => return plan_err!("escape_formulas is {other}; it may be true or false"),
    }
    Ok(LogicalPlan::Copy(copy))
}

/// `partition_columns` name folders, and stay as they are.
fn escape_columns(input: Arc<LogicalPlan>, partition_columns: &[String]) -> Result<LogicalPlan> {
    let columns = input.schema().iter().map(|(table, field)| {
        let (column, name) = (Expr::Column(Column::from((table, field))), field.name());
        if partition_columns.contains(name) {
            return Ok(column);
        }
        let column = if has_strings(field.data_type()) { escape_strings(column)? } else { column };
        let prefix = if name.trim_start_matches(' ').starts_with(FORMULA_STARTS) { "'" } else { "" };
        Ok(column.alias_qualified(table.cloned(), format!("{prefix}{name}")))
    });
    let columns = columns.collect::<Result<_>>()?;
    Ok(LogicalPlan::Projection(Projection::try_new(columns, input)?))
}

fn has_strings(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => has_strings(values),
        DataType::RunEndEncoded(_, values) => has_strings(values.data_type()),
        other => other.is_string(),
    }
}

fn escape_strings(column: Expr) -> Result<Expr> {
    let string = cast(column, DataType::Utf8View);
    let starts = FORMULA_STARTS.iter().map(|start| lit(start.to_string())).collect();
    let is_formula = left(ltrim(vec![string.clone()]), lit(1_i64)).in_list(starts, false);
    when(is_formula, binary_expr(lit("'"), Operator::StringConcat, string.clone())).otherwise(string)
}
